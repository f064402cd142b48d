//! A cache for results that depend on something that changes: here, verified signatures, which depend on the trusted
//! keys.

use std::hash::Hash;
use std::num::NonZeroUsize;

use lru::LruCache;

use crate::sync::{Arc, Mutex, lock};

/// An LRU cache that is cleared when its generation changes.
///
/// Clones share the cache. Times are in milliseconds, on a monotonic clock of the caller.
pub struct GenerationCache<K: Hash + Eq, V>(Arc<Mutex<Generation<K, V>>>);

struct Generation<K: Hash + Eq, V> {
    number: u64,
    /// Each value with the time of its last use.
    values: LruCache<K, (V, u64)>,
}

impl<K: Hash + Eq, V: Clone> GenerationCache<K, V> {
    /// Creates an empty cache for `capacity` values.
    #[must_use]
    pub fn new(capacity: NonZeroUsize) -> Self {
        Self(Arc::new(Mutex::new(Generation { number: 0, values: LruCache::new(capacity) })))
    }

    /// Returns the value of `key`, if it belongs to `generation`. A newer generation than the cache's clears it.
    #[must_use]
    pub fn get(&self, generation: u64, key: &K, now_ms: u64) -> Option<V> {
        let mut cache = lock(&self.0);
        if cache.number < generation {
            cache.number = generation;
            cache.values.clear();
        }
        if cache.number != generation {
            return None;
        }
        let (value, last_used) = cache.values.get_mut(key)?;
        *last_used = now_ms;
        Some(value.clone())
    }

    /// Adds a value, if `generation` is that of the cache.
    pub fn insert(&self, generation: u64, key: K, value: V, now_ms: u64) {
        let mut cache = lock(&self.0);
        if cache.number == generation {
            cache.values.put(key, (value, now_ms));
        }
    }

    /// Removes the values that were last used before `before_ms`.
    pub fn evict_unused(&self, before_ms: u64) {
        let mut cache = lock(&self.0);
        while cache.values.peek_lru().is_some_and(|(_, (_, last_used))| *last_used < before_ms) {
            cache.values.pop_lru();
        }
    }
}

impl<K: Hash + Eq, V> Clone for GenerationCache<K, V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;

    #[test]
    fn a_new_generation_clears_the_cache() {
        let cache = GenerationCache::new(NonZeroUsize::MIN);
        cache.insert(1, 'a', 0, 0); // ignored: the cache is at generation 0
        assert_eq!(cache.get(1, &'a', 0), None);
        cache.insert(1, 'a', 1, 0);
        assert_eq!((cache.get(1, &'a', 0), cache.get(2, &'a', 0)), (Some(1), None));
        cache.insert(1, 'a', 1, 0);
        cache.insert(2, 'a', 2, 0);
        assert_eq!((cache.get(1, &'a', 0), cache.get(2, &'a', 0)), (None, Some(2)), "old generations are ignored");
        cache.insert(2, 'b', 3, 0);
        assert_eq!((cache.get(2, &'a', 0), cache.get(2, &'b', 0)), (None, Some(3)), "there is room for one value");
    }

    #[test]
    fn unused_values_are_evicted() {
        let cache = GenerationCache::new(NonZeroUsize::MIN.saturating_add(2));
        assert_eq!(cache.get(1, &'a', 0), None);
        for (key, at) in [('a', 0), ('b', 1), ('c', 2)] {
            cache.insert(1, key, at, at);
        }
        assert_eq!(cache.get(1, &'a', 9), Some(0));
        cache.evict_unused(2);
        assert_eq!(['a', 'b', 'c'].map(|key| cache.get(1, &key, 9)), [Some(0), None, Some(2)]);
        cache.evict_unused(10);
        assert_eq!(['a', 'b', 'c'].map(|key| cache.get(1, &key, 9)), [None; 3]);
    }
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use crate::sync::{AtomicU64, Ordering};
    use loom::thread;

    /// Two sessions verify the same token, before and after the keys are replaced. A result for the old keys is never
    /// returned for the new ones.
    #[test]
    fn no_result_outlives_its_generation() {
        loom::model(|| {
            let cache = GenerationCache::new(NonZeroUsize::MIN);
            let keys = Arc::new(AtomicU64::new(1));
            let verify = {
                let cache = cache.clone();
                let keys = Arc::clone(&keys);
                move || {
                    let current = keys.load(Ordering::Acquire);
                    let result = cache.get(current, &(), 0).unwrap_or_else(|| {
                        cache.insert(current, (), current, 0);
                        current
                    });
                    assert_eq!(result, current);
                }
            };
            let session = thread::spawn(verify.clone());
            verify();
            keys.store(2, Ordering::Release);
            verify();
            session.join().unwrap();
            assert!(cache.get(2, &(), 0).is_none_or(|result| result == 2));
        });
    }
}
