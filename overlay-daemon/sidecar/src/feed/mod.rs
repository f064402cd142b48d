//! Shares subscriptions to the mesh among the subscriptions of applications.
//!
//! A *feed* is one subscription to the mesh, with a buffer of its last events. A *reader* is a subscription of an
//! application: a cursor in a feed that has its token and covers its topics.
//!
//! | Feed | Begins | Is received | Has the readers that |
//! | --- | --- | --- | --- |
//! | live | with new messages | as fast as the mesh sends | keep up |
//! | replay | at a position | as fast as its fastest reader reads | resume, or fell out of a buffer |
//!
//! The topics of a feed never change. A reader with other topics opens a live feed for all of them. Every reader moves
//! to the newest live feed of its token once that misses and repeats nothing, and a feed ends with its last reader.
//! If the task of a feed panics, its readers resume in a replay, and are not current until that has caught up.
//!
//! [`overlay_protocol::subscriber`] decides where a reader may join a feed, and what it gets. The tasks and wakers are here.

mod topics;
mod buffer;
mod upstream;
mod registry;
mod reader;

#[cfg(test)]
mod tests;

pub(super) use buffer::Item;
pub(super) use reader::{Next, Reader};
pub(super) use registry::{Feeds, Interest};
pub(super) use topics::Topics;
