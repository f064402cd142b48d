//! A subscription outlives its sessions: daemons restart, and the next daemon may repeat messages or have them in
//! another order. The application must still get each message once and in its publisher's order, or get a gap. This
//! module is the subscriber's end, which sees to that.
//!
//! Its rule is that a position never passes a message before that message, or a gap for it, was handed out.
//!
//! A [`SubscriptionState`] is one subscription to the mesh, from session to session. The client library is a shell
//! around it. The sidecar shares one subscription among many applications: it puts the events into a [`Buffer`], and
//! each application has a [`Reader`] in that buffer.

mod tables;
mod position;
mod start;
mod flows;
mod reader_flows;
mod doubt_reporter;
mod reassembly;
mod by_time;
mod subscription;
mod buffer;
mod reader;

#[cfg(test)]
mod tests;

pub use buffer::{Buffer, Cursor, Item, JoinPoint};
pub use position::{Position, PositionError};
pub use reader::{Read, Reader};
pub use reassembly::{InvalidEvent, Message};
pub use start::Start;
pub use subscription::{Event, SubscriptionState};
pub use tables::TableSizes;
