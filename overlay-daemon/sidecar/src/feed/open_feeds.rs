//! Reaches the buffers of all feeds, whatever their tokens.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use overlay_protocol::client::feeds::Feed as _;
use overlay_protocol::time::Time;

use super::upstream::Feed;

/// The open feeds. This list keeps none of them alive.
#[derive(Debug, Default)]
pub(crate) struct OpenFeeds(Mutex<Vec<Weak<Feed>>>);

impl OpenFeeds {
    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Feed>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, feed: &Arc<Feed>) {
        let mut feeds = self.lock();
        feeds.retain(|feed| feed.strong_count() > 0);
        feeds.push(Arc::downgrade(feed));
    }

    fn all(&self) -> Vec<Arc<Feed>> {
        self.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Evicts about `bytes` of recent messages. Readers that have not taken them read the history.
    pub(crate) fn evict(&self, mut bytes: usize) {
        for feed in self.all() {
            if bytes > 0 {
                bytes = bytes.saturating_sub(feed.buffer().shrink_by(bytes));
            }
        }
    }

    /// Tells the readers of each feed whose deadline has passed that they are not current.
    pub(super) fn expire(&self, time: Time) {
        for feed in self.all() {
            feed.buffer().expire(time);
        }
    }
}
