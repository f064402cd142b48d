//! The entries of the key-value store, and the records in which they travel. A daemon and
//! [a client](crate::client::values) both build on them. `core/src/values/mod.rs` explains the words and the layers.

pub mod model;
pub mod records;

pub use model::bounds::CURRENT_MS;
pub use model::entry::{Entry, InvalidVersion, Kind, MAX_CONTENT_BYTES, MAX_CONTENT_TYPE_BYTES, NEVER, Stamp, Version};
pub use model::horizon::Horizon;
pub use model::marks::Unfilled;
pub use model::stats::ValueStats;
pub use model::wire::{Batch, BatchContents};
pub use records::client_record::{KeyChange, Request, Scope, Update};
pub use records::standing::{ClientVersion, Standing, Unknown};
pub use records::write_record::{UNCONFIRMED, WriteError};

pub use crate::object::LEASE_MS;
