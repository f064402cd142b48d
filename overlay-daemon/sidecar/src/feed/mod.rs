//! Shares subscriptions to the mesh among the subscriptions of applications.
//!
//! [`overlay_protocol::client::feeds`] decides which application reads which feed. The tasks, sessions and timers are
//! here. If the task of a feed panics, its readers resume in a replay, and are not current until that has caught up.

mod session_memory;
mod resources;
mod read_ahead;
mod upstream;
mod open_feeds;
mod registry;
mod reader;

#[cfg(test)]
mod tests;

pub(super) use open_feeds::OpenFeeds;
pub(super) use reader::{Next, Reader};
pub(super) use registry::FeedRegistry;
pub(super) use upstream::Item;
