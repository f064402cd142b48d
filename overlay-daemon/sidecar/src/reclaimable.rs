//! What the sidecar keeps although no open work needs it, and what it gives up when its budget is short.

use std::sync::Arc;

use overlay_client::{Client, Values};
use overlay_process::budget::{self, Budget, Limits, TOLERATED_OVERDRAFT};
use overlay_shared_state::ByteCounter;
use tokio::time::Instant;

use super::feed::OpenFeeds;
use super::idempotency::Idempotency;
use super::values::{ContentCache, max_watched_bytes};

/// Evicts the contents of large values first, and then the copied values that nobody watches. While the mesh is unreachable
/// it evicts neither, since reads depend on them. The recent messages of feeds go last, and never for new work.
/// An idempotency key always stays for its whole time.
///
/// Idle sessions make way for any work, since a handshake replaces them. One stays, so that a full sidecar does not need a
/// handshake for each write.
pub(super) struct ReclaimableMemory {
    counter: ByteCounter,
    client: Client,
    values: Values,
    contents: Arc<ContentCache>,
    idempotency: Arc<Idempotency>,
    feeds: Arc<OpenFeeds>,
}

impl ReclaimableMemory {
    pub(super) fn new(
        counter: &ByteCounter,
        client: &Client,
        contents: Arc<ContentCache>,
        idempotency: Arc<Idempotency>,
        feeds: Arc<OpenFeeds>,
    ) -> Self {
        client.count_idle_sessions_in(counter);
        Self { counter: counter.clone(), client: client.clone(), values: client.values(), contents, idempotency, feeds }
    }
}

/// Counts the copied values in the budget.
pub(super) fn count_values(values: &Values, budget: &Arc<Budget>) {
    // The budget holds the values, so a strong reference would be a cycle.
    let weak = Arc::downgrade(budget);
    let excess = move || weak.upgrade().map_or(0, |budget| budget.excess().saturating_sub(TOLERATED_OVERDRAFT));
    let weak = Arc::downgrade(budget);
    let lacks_room = move || weak.upgrade().is_some_and(|budget| budget.lacks_room());
    values.count_in(budget.counter(), excess, lacks_room);
}

impl budget::Reclaimable for ReclaimableMemory {
    fn evictable_bytes(&self, wanted: u64) -> u64 {
        if !self.values.can_reload() {
            return 0;
        }
        let of_contents = self.contents.evictable_bytes(wanted);
        of_contents + self.values.evictable_bytes(wanted.saturating_sub(of_contents))
    }

    fn evict(&self, bytes: u64) {
        if !self.values.can_reload() {
            return;
        }
        let target = self.counter.total().saturating_sub(bytes);
        self.contents.evict(bytes);
        self.values.evict_reads(self.counter.total().saturating_sub(target));
    }

    fn evict_in_use(&self, bytes: u64) {
        self.feeds.evict(usize::try_from(bytes).unwrap_or(usize::MAX));
    }

    fn pass_bytes(&self) -> usize {
        usize::try_from(self.values.pass_bytes()).unwrap_or(usize::MAX)
    }

    fn evict_expendable(&self) {
        self.idempotency.forget_expired(Instant::now());
        self.client.close_spare_sessions();
    }

    fn handle_limits(&self, limits: Option<Limits>) {
        let process_limit = limits.map(|limits| limits.process);
        self.values.limit_watches(process_limit.map(max_watched_bytes));
        self.contents.handle_memory_limit(process_limit);
        self.idempotency.handle_memory_limit(process_limit);
    }
}
