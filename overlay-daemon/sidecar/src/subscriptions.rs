//! How many subscriptions may be open.

use std::sync::Arc;

use overlay_client::TopicFilter;
use overlay_process::budget::{Budget, Priority};
use overlay_shared_state::{ByteCounter, CountedBytes};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::memory;
use super::problem::Problem;

/// Maximum number at the same time.
pub(super) const MAX_SUBSCRIPTIONS: u32 = 4_096;
/// A subscription counts once for each so many topics.
const TOPICS_PER_PERMIT: usize = 64;
/// Events are sent in batches only up to this many open subscriptions. With batches, the server holds about 64 KiB for
/// each client that doesn't read, which is too much for thousands of clients.
const MAX_WITH_BATCHES: usize = 64;

/// What a subscription, watch, list or long poll takes besides its connection and its topics or keys.
const SUBSCRIPTION_BYTES: usize = 2 << 10;
/// What a topic or key takes besides its text, which may be held twice.
const FILTER_BYTES: usize = 96;

/// The admission of one subscription, watch, list or long poll.
#[derive(Debug)]
pub(super) struct Permit {
    slots: OwnedSemaphorePermit,
    /// Counts all that the work shares with no other.
    pub(super) own_memory: ByteCounter,
    _memory: CountedBytes,
}

impl Permit {
    /// Whether the subscription may join its events to batches now.
    pub(super) fn may_batch(&self) -> bool {
        MAX_SUBSCRIPTIONS as usize - self.slots.semaphore().available_permits() <= MAX_WITH_BATCHES
    }
}

/// Bounds the open subscriptions. One more gets 503.
#[derive(Debug)]
pub(super) struct Subscriptions {
    permits: Arc<Semaphore>,
    budget: Arc<Budget>,
    pub(super) stopping: CancellationToken,
}

impl Subscriptions {
    /// With `stopping`, every client gets its position and loses its connection.
    pub(super) fn new(budget: Arc<Budget>, stopping: CancellationToken) -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_SUBSCRIPTIONS as usize)), budget, stopping }
    }

    pub(super) fn evict_and_admit<'a>(
        &self,
        filters: impl IntoIterator<Item = &'a TopicFilter>,
    ) -> Result<Permit, Problem> {
        let mut count = 0_usize;
        let mut bytes = SUBSCRIPTION_BYTES;
        for filter in filters {
            count += 1;
            bytes += FILTER_BYTES + 2 * filter.as_str().len();
        }
        let permits = u32::try_from(count.div_ceil(TOPICS_PER_PERMIT)).unwrap_or(u32::MAX);
        let slots = Arc::clone(&self.permits).try_acquire_many_owned(permits).map_err(|_| {
            Problem::unavailable(format!(
                "at most {MAX_SUBSCRIPTIONS} subscriptions can be open, and {TOPICS_PER_PERMIT} topics count as one"
            ))
        })?;
        drop(memory::evict_and_admit(&self.budget, Priority::Lasting, bytes)?);
        let own_memory = self.budget.counter().child();
        Ok(Permit { slots, _memory: own_memory.count(bytes), own_memory })
    }
}
