//! What the rules need from the program that runs them: the feeds that are open, and a way to open another.

use std::ops::DerefMut;
use std::sync::Arc;

use super::shared_buffer::SharedBuffer;
use super::topics::Topics;
use crate::client::subscriber::{JoinPoint, Position, Start, TableSizes};
use crate::doubt::Doubt;

/// An open feed. It ends when it is dropped.
pub trait Feed {
    /// What an application gets of a message.
    type Body: Clone;
    /// Why a feed can't be opened, or has failed for good.
    type Error: Clone;

    /// The topics that it asks for.
    fn topics(&self) -> &Topics;

    /// Where a replay begins. None for a live feed.
    fn replay_from(&self) -> Option<&Position>;

    /// Locks its buffer.
    fn buffer(&self) -> impl DerefMut<Target = SharedBuffer<Self::Body, Self::Error>>;

    /// A reader has begun to wait. A replay is received only while [one does](SharedBuffer::has_demand), and a little beyond.
    fn handle_demand(&self);

    /// Newer live feeds have taken its place, and its buffer is closed. Its session must end now, although it has readers.
    fn handle_retirement(&self);

    /// Whether it began with new messages.
    fn is_live(&self) -> bool {
        self.replay_from().is_none()
    }
}

/// A feed, and the place at which a subscription joins it.
pub type Place<F> = (Arc<F>, JoinPoint);

/// The feed that is to be opened.
#[derive(Debug)]
pub struct FeedRequest {
    /// Its topics.
    pub topics: Topics,
    /// Where it begins. [`Start::Now`] makes it a live feed.
    pub start: Start,
    /// Its doubt until a daemon answers.
    pub doubt: Doubt,
    /// Whether [`FeedProvider::shared`] is to list it.
    pub is_shared: bool,
}

/// The feeds of one token. A subscription joins no others, so it gets nothing that a daemon has not granted to its token.
pub trait FeedProvider {
    /// A feed.
    type Feed: Feed;

    /// The sizes of the sidecar's tables.
    fn sizes(&self) -> TableSizes;

    /// The shared feeds that somebody still holds, oldest first.
    fn shared(&self) -> Vec<Arc<Self::Feed>>;

    /// Opens a feed, and also returns the place at its start.
    ///
    /// # Errors
    /// A live feed gets no session. A replay waits for one instead.
    fn open(&mut self, request: FeedRequest) -> Result<Place<Self::Feed>, <Self::Feed as Feed>::Error>;
}
