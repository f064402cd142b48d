//! Keeps the content of recently read large values, so that a repeated read costs the daemons nothing.
//!
//! An object's name is the hash of its content, so nothing here gets stale. But nothing checks a token either. So a content
//! is served only for a value that the caller has just looked up, and never for `/objects`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use lru::LruCache;
use overlay_client::{ObjectError, ObjectName, ObjectReader};
use overlay_shared_state::{ByteCounter, CountedBytes};

/// A larger content streams through.
const MAX_CONTENT_BYTES: u64 = 1 << 20;
/// The contents may take an eighth of the sidecar's memory limit, within these bounds.
const MIN_CAPACITY_BYTES: u64 = 4 << 20;
const MAX_CAPACITY_BYTES: u64 = 16 << 20;

#[derive(Debug)]
pub(crate) struct ContentCache {
    /// `capacity` bounds it.
    contents: Mutex<LruCache<ObjectName, Arc<Content>>>,
    capacity: AtomicU64,
    /// All contents in memory, including those that are being loaded.
    used: ByteCounter,
    counter: ByteCounter,
}

/// A content, which takes its share of the capacity until nobody uses it any more.
#[derive(Debug)]
pub(super) struct Content {
    bytes: Vec<u8>,
    _capacity: CountedBytes,
    _memory: CountedBytes,
}

/// A response's use of a content.
struct Borrowed(Arc<Content>);

impl AsRef<[u8]> for Borrowed {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl ContentCache {
    pub(crate) fn new(counter: &ByteCounter) -> Self {
        Self {
            contents: Mutex::new(LruCache::unbounded()),
            capacity: AtomicU64::new(MAX_CAPACITY_BYTES),
            used: ByteCounter::default(),
            counter: counter.clone(),
        }
    }

    pub(crate) fn handle_memory_limit(&self, limit: Option<u64>) {
        let capacity = (limit.unwrap_or(u64::MAX) / 8).clamp(MIN_CAPACITY_BYTES, MAX_CAPACITY_BYTES);
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    pub(super) fn get(&self, name: ObjectName) -> Option<Bytes> {
        Some(Bytes::from_owner(Borrowed(Arc::clone(self.contents().get(&name)?))))
    }

    /// An empty content with capacity for `size` bytes, for which the least recently used ones are evicted. None if that is
    /// too large, or if the others are in use.
    pub(super) fn evict_and_reserve(&self, size: u64) -> Option<Content> {
        if !(1..=MAX_CONTENT_BYTES).contains(&size) {
            return None;
        }
        let mut contents = self.contents();
        while self.used.total() + size > self.capacity.load(Ordering::Relaxed) {
            evict_one(&mut contents)?;
        }
        let bytes = usize::try_from(size).ok()?;
        Some(Content {
            bytes: Vec::with_capacity(bytes),
            _capacity: self.used.count(bytes),
            _memory: self.counter.count(bytes),
        })
    }

    /// How many of the `wanted` bytes [`Self::evict`] could free.
    pub(crate) fn evictable_bytes(&self, wanted: u64) -> u64 {
        let contents = self.contents();
        let unused = contents.iter().filter(|(_, content)| Arc::strong_count(content) == 1);
        unused.map(|(_, content)| content.bytes.capacity() as u64).sum::<u64>().min(wanted)
    }

    /// Evicts the least recently used contents until `bytes` are free, or the others are in use.
    pub(crate) fn evict(&self, mut bytes: u64) {
        let mut contents = self.contents();
        while bytes > 0
            && let Some(freed) = evict_one(&mut contents)
        {
            bytes = bytes.saturating_sub(freed as u64);
        }
    }

    /// Reads a whole object into the content that was reserved for its size, and keeps it. The reader verifies each piece.
    pub(super) async fn load(&self, mut content: Content, mut reader: ObjectReader) -> Result<Bytes, ObjectError> {
        while let Some(piece) = reader.next_bytes().await? {
            content.bytes.extend_from_slice(&piece);
        }
        Ok(self.keep(reader.info().name, content))
    }

    /// Drops `content` if another request has been quicker.
    fn keep(&self, name: ObjectName, content: Content) -> Bytes {
        Bytes::from_owner(Borrowed(Arc::clone(self.contents().get_or_insert(name, || Arc::new(content)))))
    }

    fn contents(&self) -> MutexGuard<'_, LruCache<ObjectName, Arc<Content>>> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Evicts the least recently used content that no response holds, and returns its size.
fn evict_one(contents: &mut LruCache<ObjectName, Arc<Content>>) -> Option<usize> {
    let (&unused, _) = contents.iter().rev().find(|(_, content)| Arc::strong_count(content) == 1)?;
    Some(contents.pop(&unused)?.bytes.capacity())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_contents_that_no_response_holds_are_evicted() {
        let counter = ByteCounter::default();
        let cache = ContentCache::new(&counter);
        cache.handle_memory_limit(Some(32 << 20));
        let name = |number: u8| ObjectName::of(&[number]);
        let keep = |number| Some(cache.keep(name(number), cache.evict_and_reserve(MAX_CONTENT_BYTES)?));
        assert!(cache.evict_and_reserve(MAX_CONTENT_BYTES + 1).is_none());
        for number in 0..5 {
            keep(number).unwrap();
            cache.get(name(0)).unwrap();
        }
        assert!(cache.get(name(1)).is_none());

        let responses = [0, 2, 3, 4].map(|number| cache.get(name(number)).unwrap());
        assert!(keep(5).is_none() && cache.get(name(0)).is_some());
        drop(responses);
        let _response = keep(5).unwrap();
        cache.evict(1);
        assert_eq!(counter.total(), 3 * MAX_CONTENT_BYTES);
        cache.evict(u64::MAX);
        assert_eq!(counter.total(), MAX_CONTENT_BYTES);
    }

    #[test]
    fn the_capacity_follows_the_memory_limit() {
        for (limit_mib, contents) in [(Some(16), 4), (Some(64), 8), (Some(1_024), 16), (None, 16)] {
            let cache = ContentCache::new(&ByteCounter::default());
            cache.handle_memory_limit(limit_mib.map(|mib: u64| mib << 20));
            let loading: Vec<_> = std::iter::from_fn(|| cache.evict_and_reserve(MAX_CONTENT_BYTES)).collect();
            assert_eq!(loading.len(), contents, "with {limit_mib:?} MiB");
        }
    }
}
