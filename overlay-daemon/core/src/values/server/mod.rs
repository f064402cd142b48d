//! The daemon's side of watches, and the engine that the rest of the daemon calls.

mod watcher;
mod watch_index;
pub(super) mod watchers;
pub(super) mod tenant;
mod tenants;
mod report_eviction;
mod objects;
pub(super) mod stats;
pub(super) mod engine;
