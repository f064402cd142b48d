//! The state that tasks of a daemon share without a channel: four small types with a lock or an atomic. None has a
//! task, a socket or a clock, so [loom](https://docs.rs/loom) can check every interleaving of their users.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.

mod sync;
mod read_control;
mod byte_counter;
mod evicting_pool;
mod generation_cache;

pub use byte_counter::{ByteCounter, CountedBytes};
pub use evicting_pool::{EvictingPool, PoolEntry};
pub use generation_cache::GenerationCache;
pub use read_control::ReadControl;
