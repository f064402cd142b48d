//! What a daemon does with [objects](overlay_protocol::object).
//!
//! An object is too large to gossip to every daemon, yet any daemon must be able to serve it, and the loss of one
//! daemon must not lose it. So two daemons, its *keepers*, hold an object for its lifetime. Any other daemon searches
//! the mesh when a client asks for it, fetches it piece by piece as in BitTorrent, and holds a *cached copy* for a
//! while.
//!
//! The [`Engine`] stands beside the [`Daemon`](crate::daemon::Daemon), and the shell runs it on a thread of its own, so
//! that no message waits for a hash or a disk. The `Daemon` owns sessions and tokens. It passes on what happens on the
//! streams of objects as [`Event`]s, and carries out the engine's [`Command`]s. The engine knows a peer only by its
//! *peer streams*: one for each tenant, which the `Daemon` opens and closes.
//!
//! Each module depends only on those above it:
//!
//! | Module | Question |
//! | --- | --- |
//! | `model` | What goes into the engine, and what comes out? |
//! | `context` | Which peers are there, which objects were removed, and which ones do values name? |
//! | `copies` | Does an object fit, where are its bytes, and which pieces does it still lack? |
//! | `discovery` | Where is an object, and does any daemon have it at all? |
//! | `pass_through` | How is an object served that this daemon does not store? |
//! | `state` | What do the modules below share? |
//! | `transfer` | Which pieces cross which peer stream? |
//! | `retention` | Which two daemons keep an object, for how long, and when is it lost? |
//! | `requests` | What does a client's stream get next? |
//! | `stats`, `engine` | What does the shell call? |

mod model;
mod context;
mod copies;
mod discovery;
mod pass_through;
mod state;
mod transfer;
mod retention;
mod requests;
mod stats;
mod engine;

pub use copies::{Disk, LaterFormat};
pub use engine::{Engine, Outcome};
pub use model::events::{Command, Event, Naming, Peers, Purpose, StreamId, Warning};
pub(crate) use model::pieces::to_ranges;

#[cfg(test)]
mod tests;
