//! Values: the newest content of each key, which every daemon has in memory. `docs/values-design.md` has the invariants,
//! and why they hold.
//!
//! The [`Engine`] stands beside gossip, and uses its links, its lanes and its doubt. A client keeps a [`View`].
//!
//! | Module | Decides |
//! | --- | --- |
//! | `entry`, `store` | what a version is, and in which order readers get the entries |
//! | `wire`, `peer_record`, `client_record` | what is sent |
//! | `table` | which entry wins, what fits, what expires, and which prefixes are complete |
//! | `clock`, `currency`, `tally` | what time it is in the mesh, and whether the daemon is current |
//! | `inbound`, `outbound`, `replica` | what crosses a link, and when a write is confirmed |
//! | `writer`, `watcher`, `engine` | what a client's stream gets next |
//! | `mirror`, `view` | what a client shows its application |

mod entry;
mod store;
mod wire;
mod peer_record;
mod client_record;
mod table;
mod clock;
mod currency;
mod tally;
mod inbound;
mod outbound;
mod replica;
mod writer;
mod watcher;
mod engine;
mod objects;
mod mirror;
mod view;

pub use client_record::{Request, Standing, Unknown, Update, stamps};
pub use engine::{Engine, Outboxes, ValueStats};
pub use entry::{Entry, Kind, MAX_CONTENT_BYTES, MAX_CONTENT_TYPE_BYTES, NEVER, Stamp, Version};
pub use mirror::{Change, MOVE_MS, Mirror, Reader, State, TooSlow};
pub use objects::LEASE_MS;
pub use peer_record::RECORD_KIND;
pub use view::{MirrorId, View};
pub use wire::{Batch, Horizon};
pub use writer::UNCONFIRMED;
