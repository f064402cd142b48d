//! What a daemon does with [objects](overlay_protocol::object).
//!
//! An object is too large to gossip to every daemon, yet any daemon must be able to serve it, and the loss of one
//! daemon must not lose it. So two daemons, its *keepers*, hold an object for its lifetime. Any other daemon searches
//! the mesh when a client asks for it, fetches it piece by piece as in BitTorrent, and holds it as a *cache* for a
//! while.
//!
//! The [`Engine`] stands beside the [`Node`](crate::node::Node), and the shell runs it on a thread of its own, so that
//! no message waits for a hash or a disk. The node owns sessions and tokens. It passes on what happens on the streams
//! of objects as [`Event`]s, and carries out the engine's [`Command`]s. The engine knows a peer only by its *peer
//! streams*: one for each tenant, which the node opens and closes.
//!
//! | Question | Modules |
//! | --- | --- |
//! | Which peers are there, which objects were removed, and which ones do values name? | `peer_streams`, `removal`, `named` |
//! | Does an object fit, and where are its bytes? | `copies` |
//! | Where is an object, and what do all daemons say about it? | `search`, `census`, `roll_call` |
//! | Which pieces cross which peer stream? | `swarm`, `receive`, `send`, `pass_through` |
//! | Which two daemons keep it? | `role`, `keepers`, `audit` |
//! | When may the object of a value be evicted, and when is it lost? | `leases`, `losses` |
//! | What does a client's stream get next? | `lookup`, `upload`, `client`, `clients` |

mod events;
mod key;
mod peer_streams;
mod removal;
mod named;
mod context;
mod pieces;
mod swarm;
mod role;
mod copies;
mod search;
mod census;
mod roll_call;
mod pass_through;
mod state;
mod receive;
mod send;
mod leases;
mod keepers;
mod audit;
mod losses;
mod lookup;
mod upload;
mod client;
mod clients;
mod stats;
mod engine;

pub use copies::{Disk, LaterFormat};
pub use engine::{Engine, Outcome};
pub use events::{Command, Event, Naming, ObjectStats, Peers, Purpose, StreamId, Warning};
pub(crate) use pieces::to_ranges;

#[cfg(test)]
mod tests;
