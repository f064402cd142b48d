//! The subscriber's end of a subscription: where it is, what it has had, and whether it is current.
//!
//! A position never passes a message before that message, or a gap for it, was handed out.
//!
//! A [`Follower`] is one subscription to the mesh, from session to session. The client library is a shell around it. The
//! sidecar shares one among many applications: it puts the events into a [`Buffer`], and each application has a
//! [`Reader`].

mod position;
mod flows;
mod doubt;
mod reassembly;
mod by_time;
mod follower;
mod buffer;
mod reader;

#[cfg(test)]
mod tests;

pub use buffer::{Buffer, Cursor, Item, JoinPoint};
pub(crate) use doubt::GRACE_MS;
pub use doubt::{Doubt, SILENCE_MS};
pub use follower::{Event, Follower, Start};
pub use position::{Position, PositionError};
pub use reader::{Read, Reader};
pub use reassembly::{InvalidEvent, Message};
