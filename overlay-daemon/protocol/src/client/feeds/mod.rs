//! A sidecar shares its subscriptions to the mesh among the subscriptions of applications. This module decides which
//! application reads which of them. The sidecar adds tasks and sessions, and the simulator its own.
//!
//! A *feed* is one subscription to the mesh, with a buffer of its last events. A [`Subscription`] of an application reads
//! one feed at a time, which has its token and covers its topics.
//!
//! | Feed | Begins | Is received | Has the subscriptions that |
//! | --- | --- | --- | --- |
//! | live | with new messages | as fast as the mesh sends | keep up |
//! | replay | at a position | as fast as its fastest reader reads | resume, or fell out of a buffer |
//!
//! The topics of a feed never change. A subscription with other topics opens a live feed for all of them. Every
//! subscription moves to the newest live feed of its token once it may [join](crate::client::subscriber::Buffer::seek)
//! that, and a feed ends with its last reader. A token has at most [`MAX_LIVE`] live feeds: a further one *retires* the
//! oldest.

mod topics;
mod interest;
mod shared_buffer;
mod turn;
mod shell;
mod registry;
mod subscription;

pub use interest::Interest;
pub use registry::MAX_LIVE;
pub use shared_buffer::{End, MIN_BYTES, SharedBuffer};
pub use shell::{Feed, FeedProvider, FeedRequest, Place};
pub use subscription::{Next, Subscription};
pub use topics::Topics;
pub use turn::ReplayTurn;
