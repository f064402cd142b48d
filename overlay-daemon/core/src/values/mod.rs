//! Values: the newest content of each key, which every daemon has in memory. `docs/values-design.md` has the invariants,
//! and why they hold.
//!
//! The [`Engine`] stands beside gossip, and uses its links, its lanes and its doubt. A client keeps a [`View`].
//!
//! | Module | Decides |
//! | --- | --- |
//! | `entry`, `filters`, `store`, `notes` | what a version is, and in which order readers get entries and notes |
//! | `reports`, `purge`, `capacity`, `marks`, `table` | which entry wins, what fits, what ends, and which prefixes are complete |
//! | `wire`, `peer_record`, `client_record`, `write_record` | what is sent |
//! | `clock`, `currency`, `tally` | what time it is in the mesh, and whether the daemon is current |
//! | `inbound`, `outbound`, `replica` | what crosses a link, and when a write is confirmed |
//! | `stage`, `versioning`, `writer` | which version a write gets, and what it changes |
//! | `watcher`, `tenant`, `stats`, `engine` | what a client's stream gets next |
//! | `objects` | which objects are kept for large values |
//! | `interests`, `selection`, `holdings` | which keys a client copies, what its daemon knows of that, and which entries stay |
//! | `state`, `mirror`, `view` | what a client shows its application |
//! | `drafts`, `client_clock`, `write` | how a client writes, and repeats a write |

mod entry;
mod filters;
mod store;
mod wire;
mod notes;
mod reports;
mod purge;
mod capacity;
mod marks;
mod table;
mod peer_record;
mod client_record;
mod write_record;
mod clock;
mod currency;
mod tally;
mod inbound;
mod outbound;
mod replica;
mod stage;
mod versioning;
mod writer;
mod watcher;
mod tenant;
mod stats;
mod engine;
mod objects;
mod state;
mod interests;
mod selection;
mod holdings;
mod mirror;
mod client_clock;
mod view;
mod drafts;
mod write;

pub use client_record::{ClientVersion, KeyChange, Request, Scope, Standing, Unknown, Update};
pub use drafts::Drafts;
pub use engine::Engine;
pub use entry::{Entry, InvalidVersion, Kind, MAX_CONTENT_BYTES, MAX_CONTENT_TYPE_BYTES, NEVER, Stamp, Version};
pub use interests::{MAX_WATCHED_KEYS, ReadError, ReaderId};
pub use marks::Unfilled;
pub use mirror::{MOVE_MS, Mirror, Reader, StaleSession};
pub use objects::LEASE_MS;
pub use peer_record::RECORD_KIND;
pub use selection::{Mode, Step};
pub use state::{Answer, Change, State};
pub use stats::ValueStats;
pub use tenant::Caller;
pub use view::{MirrorId, View};
pub use watcher::Outboxes;
pub use wire::{Batch, Horizon};
pub use write::{Write, WriteError, WriteId, begin, handle_begun};
pub use writer::UNCONFIRMED;
