//! Values: a key-value store that every daemon has in memory, and that clients read, watch and write.
//!
//! There is no leader. Any daemon accepts a write, the higher version wins, and changes flood the mesh. The hard part
//! is to tell each reader honestly whether it may lack something. `docs/values-design.md` has the invariants, and why
//! they hold.
//!
//! These words are used throughout, and the module in brackets explains each:
//!
//! - An *entry* is a value or a tombstone, and a *draft* is an entry without its version (`entry`).
//! - A *source* is a program that has the original of a prefix. It writes all its keys at once, with a *fill* or a
//!   *replace* (`client_record`). That leaves a *mark*, which says that the prefix is complete (`marks`).
//! - A replace also leaves a *cutoff*, which deletes all older keys of its prefix (`notes`).
//! - A *purge* removes tombstones early. Writes up to its *fence* are refused (`purge`).
//! - A daemon's *standing* tells readers how far to trust it (`standing`). Its *horizon* is the part that says how far
//!   back the mesh remembers (`horizon`).
//!
//! A daemon has an [`Engine`], which shares gossip's links. A client has a [`View`]. The modules build on each other in
//! this order:
//!
//! | Modules | Subject |
//! | --- | --- |
//! | `targets`, `entry`, `filters`, `store`, `cursor`, `reports`, `wire` | versions of keys, and the order in which readers get them |
//! | `horizon`, `notes`, `marks`, `purge`, `capacity`, `report_shares`, `accounting`, `table` | which entry wins, what fits, and what expires |
//! | `hop_countdown`, `peer_record`, `standing`, `client_record`, `write_record` | what is sent |
//! | `promise`, `clock`, `catch_up`, `write_counts`, `currency` | the time of the mesh, and whether a daemon is current |
//! | `inbound`, `feed`, `outbound`, `link`, `peers`, `replica`, `purging`, `admission` | how tables become equal, and when a write is confirmed |
//! | `stage`, `versioning`, `storing`, `write_rights`, `commit`, `legacy_write`, `writer` | which version a write gets, and what it changes |
//! | `watcher`, `watch_index`, `watchers`, `tenant`, `tenants`, `report_eviction`, `objects`, `stats`, `engine` | the streams of clients, and the rest of the daemon |
//! | `state`, `interests`, `selection`, `mirror_entries`, `mirror` | a client's copy of the keys that it uses |
//! | `recent`, `client_clock`, `view`, `drafts`, `write` | what a client shows its application, and how it writes |

mod targets;
mod entry;
mod filters;
mod store;
mod cursor;
mod reports;
mod wire;

mod horizon;
mod notes;
mod marks;
mod purge;
mod capacity;
mod report_shares;
mod accounting;
mod table;

mod hop_countdown;
mod peer_record;
mod standing;
mod client_record;
mod write_record;

mod promise;
mod clock;
mod catch_up;
mod write_counts;
mod currency;

mod inbound;
mod feed;
mod outbound;
mod link;
mod peers;
mod replica;
mod purging;
mod admission;

mod stage;
mod versioning;
mod storing;
mod write_rights;
mod commit;
mod legacy_write;
mod writer;

mod watcher;
mod watch_index;
mod watchers;
mod tenant;
mod tenants;
mod report_eviction;
mod objects;
mod stats;
mod engine;

mod state;
mod interests;
mod selection;
mod mirror_entries;
mod mirror;

mod recent;
mod client_clock;
mod view;
mod drafts;
mod write;

pub use client_record::{KeyChange, Request, Scope, Update};
pub use drafts::Drafts;
pub use engine::Engine;
pub use entry::{Entry, InvalidVersion, Kind, MAX_CONTENT_BYTES, MAX_CONTENT_TYPE_BYTES, NEVER, Stamp, Version};
pub use horizon::Horizon;
pub use interests::{MAX_WATCHED_KEYS, ReadError, ReaderId};
pub use marks::Unfilled;
pub use mirror::reading::Reader;
pub use mirror::{MOVE_MS, Mirror, StaleSession};
pub use peer_record::RECORD_KIND;
pub use selection::{Mode, Step};
pub use standing::{ClientVersion, Standing, Unknown};
pub use state::{Answer, Change, State};
pub use stats::ValueStats;
pub use tenant::Caller;
pub use view::{MirrorId, View};
pub use watchers::Outboxes;
pub use wire::{Batch, BatchContents};
pub use write::{Write, WriteError, WriteId, begin, handle_begun};
pub use writer::UNCONFIRMED;

pub use crate::object::LEASE_MS;
