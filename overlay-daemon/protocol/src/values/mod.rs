//! The client's half of values, the key-value store that every daemon has in memory. `core/src/values/mod.rs` explains
//! the words and the layers of both halves.
//!
//! A client has a [`View`], with everything that it knows of the values. The daemon builds on [`model`] and [`records`].

pub mod model;
pub mod records;
mod cache;
mod client;

pub use cache::interests::{MAX_WATCHED_KEYS, ReadError, ReaderId};
pub use cache::mirror::reading::Reader;
pub use cache::mirror::{MOVE_MS, Mirror, StaleSession};
pub use cache::selection::{Mode, Step};
pub use cache::state::{Answer, Change, State};
pub use client::drafts::Drafts;
pub use client::view::{MirrorId, View};
pub use client::write::{Write, WriteError, WriteId, begin, handle_begun};
pub use model::bounds::CURRENT_MS;
pub use model::entry::{Entry, InvalidVersion, Kind, MAX_CONTENT_BYTES, MAX_CONTENT_TYPE_BYTES, NEVER, Stamp, Version};
pub use model::horizon::Horizon;
pub use model::marks::Unfilled;
pub use model::stats::ValueStats;
pub use model::wire::{Batch, BatchContents};
pub use records::client_record::{KeyChange, Request, Scope, Update};
pub use records::standing::{ClientVersion, Standing, Unknown};
pub use records::write_record::UNCONFIRMED;

pub use crate::object::LEASE_MS;
