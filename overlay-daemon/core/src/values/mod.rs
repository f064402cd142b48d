//! Values: a key-value store that every daemon has in memory, and that clients read, watch and write.
//!
//! There is no leader. Any daemon accepts a write, the higher version wins, and changes flood the mesh. The hard part
//! is to tell each reader honestly whether it may lack something. `docs/design/values.md` has the invariants, and why
//! they hold.
//!
//! These words are used throughout, and the module in brackets explains each:
//!
//! - An *entry* is a value, or a *tombstone* for a deleted or expired key. Its *version* is a *clock*, which is a
//!   timestamp with a counter, and a *tag*, which breaks ties. A *draft* is an entry as a client sends it, without its
//!   version (`model::entry`).
//! - A *tenant* is a separate set of keys (`server::tenant`).
//! - A *filter* is a key, or a prefix such as `flags/*` (`model::filters`).
//! - A store numbers its changes, and such a number is a *position* (`model::store`).
//! - The entry of a *large value* only names an [object](overlay_protocol::object). Its *content is lost* if no daemon has that
//!   object any more (`server::objects`). So is that of any value which only amnesia has ended (`storage::default_expiries`).
//! - A *source* is a program that has the authoritative data of a prefix. It writes all its keys at once, with a *fill*
//!   or a *replace* (`records::client_record`). That leaves a *mark*, an entry which says that the prefix is complete:
//!   a key without a value there is really absent, and not lost (`model::marks`). A prefix that is not complete is
//!   *unknown*.
//! - A replace also leaves a *cutoff*, which deletes all older keys of its prefix (`storage::notes`).
//! - A *purge* removes tombstones early, to free capacity. Its *fence* is a time. Writes with a version up to that time
//!   are refused, because the tombstone that would beat them may be gone (`storage::purge`).
//! - A daemon is *current* if it has every write that is older than 10 s (`freshness::currency`). A *doubt* says why it
//!   may not be.
//! - A daemon is *full* if it has dropped entries of its peers for lack of memory (`replication::replica`).
//! - The *time of the mesh* is the median of the clocks of a daemon and its peers (`freshness::clock`).
//! - A write is *confirmed* once a peer of the accepting daemon has it too (`replication`).
//! - A daemon's *standing* tells readers how far to trust it (`records::standing`). Its *horizon* is the part that says
//!   since when the mesh has lost no write. Values are only in memory, so older ones may be gone (`model::horizon`).
//! - The operator tells file followers in a *target* which version to have, and each says in a *report* which version
//!   it has applied. Both are values under reserved prefixes (`model::targets`, `model::reports`).
//!
//! A daemon has an [`Engine`], which talks to its peers over the same sessions as the gossip of messages. A client has
//! a [`View`](overlay_protocol::client::values::View), with everything that it knows of the values. The view's `Mirror`s
//! hold the keys that the client uses, and a daemon keeps them up to date. Both sides are state machines without I/O.
//!
//! Each folder is a layer, which uses only the layers before it. A client needs `model` and half of `records`, so
//! those are in [`overlay_protocol::values`].
//!
//! | Layer | Subject |
//! | --- | --- |
//! | `model` | The versions of keys, and the order in which readers get them |
//! | `storage` | A daemon's table: which entry wins, how much fits, and when entries expire |
//! | `records` | The records that daemons and clients exchange |
//! | `freshness` | The time of the mesh, and whether a daemon is current |
//! | `replication` | How the tables of daemons become equal, and when a write is confirmed |
//! | `writes` | How a daemon checks, versions and commits a client's write |
//! | `server` | The daemon's side of watches, and the engine that the rest of the daemon calls |

mod storage;
mod records;
mod freshness;
mod replication;
mod writes;
mod server;

pub use records::peer_record::RECORD_KIND;
pub use server::engine::Engine;
pub use server::tenant::Caller;
pub use server::watchers::Outboxes;
