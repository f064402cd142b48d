//! The connections whose clients don't take what was written for them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

/// The stalled connections, in the order in which they have stalled. The limit on connections bounds them.
#[derive(Debug, Default)]
pub(super) struct Stalls(Arc<Registry>);

#[derive(Debug, Default)]
struct Registry {
    queue: Mutex<Queue>,
    /// Counts the evicted connections too, until they have closed. Each write reads this, and needs no lock for it.
    len: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    /// The connections that are not evicted, by their tickets.
    wakers: BTreeMap<u64, Waker>,
    last_ticket: u64,
}

impl Registry {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Stalls {
    pub(super) fn len(&self) -> usize {
        self.0.len.load(Ordering::Relaxed)
    }

    /// Whether a connection is evicted, and has not closed yet.
    pub(super) fn is_closing(&self) -> bool {
        self.len() > 0 && self.0.queue().wakers.len() < self.len()
    }

    pub(super) fn begin(&self) -> Stall {
        let mut queue = self.0.queue();
        queue.last_ticket += 1;
        let ticket = queue.last_ticket;
        queue.wakers.insert(ticket, Waker::noop().clone());
        self.0.len.fetch_add(1, Ordering::Relaxed);
        Stall { registry: Arc::clone(&self.0), ticket }
    }

    /// Evicts the oldest connections until `wanted` are about to close. Returns how many this call has evicted.
    pub(super) fn evict(&self, wanted: u64) -> u64 {
        let mut queue = self.0.queue();
        let closing = (self.len() - queue.wakers.len()) as u64;
        let mut evicted = 0;
        while closing + evicted < wanted
            && let Some((_, waker)) = queue.wakers.pop_first()
        {
            waker.wake();
            evicted += 1;
        }
        evicted
    }
}

/// A connection's place among the stalled ones.
#[derive(Debug)]
pub(crate) struct Stall {
    registry: Arc<Registry>,
    ticket: u64,
}

impl Stall {
    /// Whether the connection has to close. If not, `waker` is woken when it has to.
    pub(crate) fn is_evicted(&self, waker: &Waker) -> bool {
        let mut queue = self.registry.queue();
        let Some(registered) = queue.wakers.get_mut(&self.ticket) else { return true };
        registered.clone_from(waker);
        false
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        let mut queue = self.registry.queue();
        queue.wakers.remove(&self.ticket);
        self.registry.len.fetch_sub(1, Ordering::Relaxed);
    }
}
