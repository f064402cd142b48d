//! A pool that makes room for new entries.

use std::collections::BTreeMap;

use crate::sync::{Arc, Mutex, lock};

/// A fixed-size pool that evicts its oldest entry when full.
///
/// Each entry has a value `T` and a notice `N`. Dropping the notice tells the owner of the entry that it was evicted: use,
/// for example, the sender of a channel. Clones share the pool.
pub struct EvictingPool<N, T>(Arc<Mutex<Entries<N, T>>>);

struct Entries<N, T> {
    next_id: u64,
    /// By rising id, so the oldest is first.
    by_id: BTreeMap<u64, Slot<N, T>>,
}

struct Slot<N, T> {
    _notice: N,
    value: T,
}

/// An entry of an [`EvictingPool`]. Dropping it removes the entry, if it was not evicted.
pub struct PoolEntry<N, T> {
    pool: EvictingPool<N, T>,
    id: u64,
}

impl<N, T> EvictingPool<N, T> {
    /// Adds an entry, and evicts the oldest ones above `capacity`. Without a `value`, evicts the
    /// oldest entry and takes over its value. Returns None if the pool is empty.
    #[must_use]
    pub fn insert(&self, capacity: usize, notice: N, value: Option<T>) -> Option<PoolEntry<N, T>> {
        let mut evicted = Vec::new();
        let mut entries = lock(&self.0);
        let value = match value {
            Some(value) => value,
            None => {
                let (_, Slot { _notice, value }) = entries.by_id.pop_first()?;
                drop(_notice);
                value
            }
        };
        while entries.by_id.len() >= capacity.max(1) {
            evicted.extend(entries.by_id.pop_first());
        }
        let id = entries.next_id;
        entries.next_id = id.wrapping_add(1);
        entries.by_id.insert(id, Slot { _notice: notice, value });
        drop(entries);
        drop(evicted); // after the lock, since dropping a notice wakes its owner
        Some(PoolEntry { pool: self.clone(), id })
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        lock(&self.0).by_id.len()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn remove(&self, id: u64) -> Option<Slot<N, T>> {
        lock(&self.0).by_id.remove(&id)
    }
}

impl<N, T> PoolEntry<N, T> {
    /// Removes the entry, and returns its value. None if it was evicted.
    #[must_use]
    pub fn take(self) -> Option<T> {
        self.pool.remove(self.id).map(|slot| slot.value)
    }
}

impl<N, T> Drop for PoolEntry<N, T> {
    fn drop(&mut self) {
        drop(self.pool.remove(self.id));
    }
}

impl<N, T> Clone for EvictingPool<N, T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<N, T> Default for EvictingPool<N, T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Entries { next_id: 0, by_id: BTreeMap::new() })))
    }
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use crate::sync::{AtomicBool, AtomicU64, Ordering};
    use loom::thread;

    /// A value that counts how many of its kind exist.
    struct Counted(Arc<AtomicU64>);

    impl Counted {
        fn new(count: &Arc<AtomicU64>) -> Self {
            count.fetch_add(1, Ordering::AcqRel);
            Self(Arc::clone(count))
        }
    }

    impl Drop for Counted {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::AcqRel);
        }
    }

    struct Notice(Arc<AtomicBool>);

    impl Drop for Notice {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Release);
        }
    }

    fn notice() -> (Notice, Arc<AtomicBool>) {
        let dropped = Arc::new(AtomicBool::new(false));
        (Notice(Arc::clone(&dropped)), dropped)
    }

    /// The owner of the oldest entry takes its value while a new entry without a value evicts it. Exactly one of them gets
    /// it.
    #[test]
    fn a_value_has_one_owner() {
        loom::model(|| {
            let count = Arc::new(AtomicU64::new(0));
            let pool = EvictingPool::default();
            let (oldest, is_dropped) = notice();
            let entry = pool.insert(2, oldest, Some(Counted::new(&count))).unwrap();
            let newcomer = thread::spawn({
                let pool = pool.clone();
                move || pool.insert(2, notice().0, None).and_then(PoolEntry::take)
            });
            let kept = entry.take();
            let taken = newcomer.join().unwrap();
            assert!(kept.is_some() != taken.is_some());
            assert!(is_dropped.load(Ordering::Acquire), "the entry has ended, so its notice is dropped");
            assert_eq!(count.load(Ordering::Acquire), 1);
            drop((kept, taken));
            assert_eq!((count.load(Ordering::Acquire), pool.len()), (0, 0));
        });
    }

    /// Entries are added and dropped at the same time in a pool for one.
    #[test]
    fn the_pool_never_exceeds_its_capacity() {
        loom::model(|| {
            let count = Arc::new(AtomicU64::new(0));
            let pool = EvictingPool::default();
            let first = pool.insert(1, notice().0, Some(Counted::new(&count))).unwrap();
            let second = thread::spawn({
                let pool = pool.clone();
                let value = Counted::new(&count);
                move || {
                    let entry = pool.insert(1, notice().0, Some(value)).unwrap();
                    assert!(pool.len() <= 1);
                    drop(entry);
                }
            });
            let third = pool.insert(1, notice().0, Some(Counted::new(&count))).unwrap();
            assert!(pool.len() <= 1);
            drop(first);
            drop(third);
            second.join().unwrap();
            assert_eq!((count.load(Ordering::Acquire), pool.len()), (0, 0));
        });
    }
}
