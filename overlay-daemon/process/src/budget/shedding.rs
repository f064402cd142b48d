//! The rule that holds even if the count is wrong: **lasting work takes its next step only while what the process really
//! holds is within the budget.** Otherwise all such work waits, and [`Budget::shed`] frees memory until that is so again.
//!
//! A *step* is what a task does between two waits, and so one poll. Nobody knows whose the uncounted bytes are. So the
//! count chooses what to end, and the allocator's figure says when to stop.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use overlay_shared_state::ByteCounter;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::work::{Registry, Work};
use super::{Budget, CLOSE_TIME};

/// If nothing is left to end, work goes on for so long before the next attempt. Otherwise it would wait for ever.
const RESPITE: Duration = Duration::from_millis(25);

/// The work was ended to free memory. Its client may try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the memory budget is used up")]
pub struct Shed;

/// The state of the rule.
#[derive(Debug, Default)]
pub(super) struct Shedding {
    work: Registry,
    /// A step has found no room, and [`Budget::shed`] has not made any yet.
    is_due: AtomicBool,
    has_become_due: Notify,
    respite_until: Mutex<Option<Instant>>,
}

/// What an attempt to free memory has done.
enum Attempt {
    /// Memory is free, or will be as soon as another task has run.
    Freeing,
    /// What an earlier attempt has ended still holds its memory.
    Closing,
    NothingLeft,
}

impl Budget {
    /// Whether a step has to wait, because the process holds more than its budget.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        let shedding = &self.shedding;
        if shedding.is_due.load(Ordering::Relaxed) {
            return true;
        }
        let Some(limit) = self.limit() else { return false };
        let now = Instant::now();
        if let Some(mut measuring) = self.measuring()
            && measuring.heap.is_due(now)
        {
            self.read_heap(&mut measuring, limit, now);
        }
        if self.held() <= limit {
            return false;
        }
        let respite_until = *shedding.respite_until.lock().unwrap_or_else(PoisonError::into_inner);
        if respite_until.is_some_and(|until| now < until) {
            return false;
        }
        shedding.is_due.store(true, Ordering::Relaxed);
        shedding.has_become_due.notify_one();
        true
    }

    /// By how many bytes the process holds too much, by a new reading.
    fn read_overdraft(&self) -> u64 {
        let held = self.read_held();
        self.limit().map_or(0, |limit| held.saturating_sub(limit))
    }

    /// Frees memory whenever a step lacks room.
    pub(super) async fn shed(&self) -> Infallible {
        let shedding = &self.shedding;
        loop {
            shedding.has_become_due.notified().await;
            while let overdraft @ 1.. = self.read_overdraft() {
                match self.free(overdraft) {
                    Attempt::Freeing => yield_now().await,
                    Attempt::Closing => sleep(CLOSE_TIME).await,
                    Attempt::NothingLeft => {
                        let until = Some(Instant::now() + RESPITE);
                        *shedding.respite_until.lock().unwrap_or_else(PoisonError::into_inner) = until;
                        break;
                    }
                }
            }
            shedding.is_due.store(false, Ordering::Relaxed);
            shedding.work.wake_waiting();
        }
    }

    /// Frees the one thing that costs least to lose. A copy of values becomes a cache when its last watch has ended.
    fn free(&self, overdraft: u64) -> Attempt {
        if self.stalls.is_closing() {
            return Attempt::Closing;
        }
        if self.evict_some_cache(overdraft) {
            return Attempt::Freeing;
        }
        // Work whose client doesn't read is not polled, and would not notice its end. So stalls come before the wait for it.
        let has_evicted_stall = self.stalls.evict(1) > 0;
        if !has_evicted_stall && self.shedding.work.is_closing() {
            return Attempt::Closing;
        }
        if !has_evicted_stall && !self.shedding.work.end_largest() {
            return Attempt::NothingLeft;
        }
        self.count_disconnects(1);
        Attempt::Freeing
    }

    /// Evicts from the first kind of cache that has anything. False if none has.
    fn evict_some_cache(&self, bytes: u64) -> bool {
        let counted_before = self.counter.total();
        let has_freed = || self.counter.total() < counted_before;
        self.reclaimable.evict_expendable();
        if !has_freed() {
            self.reclaimable.evict(bytes);
        }
        if !has_freed() {
            self.reclaimable.evict_in_use(bytes);
        }
        has_freed()
    }

    fn poll_room(&self, work: &Work, cx: &Context<'_>) -> Poll<()> {
        if self.lacks_room() {
            work.wait(cx.waker());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn poll_room_or_end(&self, work: &Work, cx: &Context<'_>) -> Poll<Result<(), Shed>> {
        if work.is_ended(cx.waker()) {
            return Poll::Ready(Err(Shed));
        }
        self.poll_room(work, cx).map(Ok)
    }

    /// Runs work that several clients share. It waits for room, and is never ended: it goes with its last client.
    pub async fn run_shared<T>(&self, mut future: Pin<Box<impl Future<Output = T>>>) -> T {
        let work = self.shedding.work.begin(None);
        poll_fn(|cx| {
            ready!(self.poll_room(&work, cx));
            future.as_mut().poll(cx)
        })
        .await
    }

    /// Runs the work of one client, whose size is what `own_memory` counts.
    ///
    /// # Errors
    /// The work was ended. The caller must drop all that it holds for it, before it waits for anything.
    pub async fn run_sheddable<T>(
        &self,
        own_memory: &ByteCounter,
        mut future: Pin<Box<impl Future<Output = T>>>,
    ) -> Result<T, Shed> {
        let work = self.shedding.work.begin(Some(own_memory.clone()));
        poll_fn(|cx| {
            ready!(self.poll_room_or_end(&work, cx))?;
            future.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    /// Like [`Self::run_sheddable`], for the body of a response. The error makes the server reset the connection.
    pub fn sheddable_body<T, E, S>(
        self: &Arc<Self>,
        own_memory: &ByteCounter,
        parts: S,
    ) -> impl Stream<Item = Result<T, axum::BoxError>> + use<T, E, S>
    where
        E: Into<axum::BoxError>,
        S: Stream<Item = Result<T, E>>,
    {
        let budget = Arc::clone(self);
        let work = self.shedding.work.begin(Some(own_memory.clone()));
        let mut parts = Box::pin(parts);
        stream::poll_fn(move |cx| {
            ready!(budget.poll_room_or_end(&work, cx))?;
            parts.poll_next_unpin(cx).map_err(Into::into)
        })
    }
}

#[cfg(test)]
mod tests;
