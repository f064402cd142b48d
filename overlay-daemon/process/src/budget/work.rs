//! The lasting work that waits while memory is short, and that may be ended to free some.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use futures::task::AtomicWaker;
use overlay_shared_state::ByteCounter;

/// Sizes that differ by less count as equal. Among equals the newest ends first, so old and quiet clients are the last.
const SIZE_STEP: u64 = 16 << 10;

/// All lasting work, in the order in which it has begun. The limits on connections and sessions bound it.
#[derive(Debug, Default)]
pub(super) struct Registry(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    by_ticket: BTreeMap<u64, Arc<Entry>>,
    last_ticket: u64,
    /// How many were ended, and have not been dropped yet.
    closing: usize,
}

#[derive(Debug)]
struct Entry {
    /// What it counts for itself. None for work that clients share, which only waits.
    own_memory: Option<ByteCounter>,
    is_ended: AtomicBool,
    is_waiting: AtomicBool,
    waker: AtomicWaker,
}

fn lock(entries: &Mutex<Entries>) -> MutexGuard<'_, Entries> {
    entries.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Registry {
    pub(super) fn begin(&self, own_memory: Option<ByteCounter>) -> Work {
        let entry =
            Arc::new(Entry { own_memory, is_ended: false.into(), is_waiting: false.into(), waker: AtomicWaker::new() });
        let mut entries = lock(&self.0);
        entries.last_ticket += 1;
        let ticket = entries.last_ticket;
        entries.by_ticket.insert(ticket, Arc::clone(&entry));
        Work { entries: Arc::clone(&self.0), ticket, entry }
    }

    /// Whether work was ended, and still holds its memory.
    pub(super) fn is_closing(&self) -> bool {
        lock(&self.0).closing > 0
    }

    /// Ends the largest work. False if there is none.
    pub(super) fn end_largest(&self) -> bool {
        let mut entries = lock(&self.0);
        let open = entries.by_ticket.values().filter(|entry| !entry.is_ended.load(Ordering::Relaxed));
        let sized = open.filter_map(|entry| Some((entry.own_memory.as_ref()?.total() / SIZE_STEP, entry)));
        // Of several maxima, this returns the last one.
        let Some((_, largest)) = sized.max_by_key(|(size, _)| *size) else { return false };
        largest.is_ended.store(true, Ordering::Relaxed);
        largest.waker.wake();
        entries.closing += 1;
        true
    }

    pub(super) fn wake_waiting(&self) {
        for entry in lock(&self.0).by_ticket.values() {
            if entry.is_waiting.swap(false, Ordering::Relaxed) {
                entry.waker.wake();
            }
        }
    }
}

/// One piece of work in the registry. Drop it together with its memory.
#[derive(Debug)]
pub(super) struct Work {
    entries: Arc<Mutex<Entries>>,
    ticket: u64,
    entry: Arc<Entry>,
}

impl Work {
    /// Whether it has to end. If not, `waker` is woken when it has to.
    pub(super) fn is_ended(&self, waker: &Waker) -> bool {
        self.entry.waker.register(waker);
        self.entry.is_ended.load(Ordering::Relaxed)
    }

    /// Lets [`Registry::wake_waiting`] wake it.
    pub(super) fn wait(&self, waker: &Waker) {
        self.entry.waker.register(waker);
        self.entry.is_waiting.store(true, Ordering::Relaxed);
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        let mut entries = lock(&self.entries);
        entries.by_ticket.remove(&self.ticket);
        if self.entry.is_ended.load(Ordering::Relaxed) {
            entries.closing -= 1;
        }
    }
}
