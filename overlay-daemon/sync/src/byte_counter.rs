//! A sum of bytes that several tasks contribute to.

use crate::sync::{Arc, AtomicU64, Ordering};

/// Counts the bytes that several tasks hold: here, the buffers of all readers, and the frames that wait for the hub.
#[derive(Clone, Debug)]
pub struct ByteCounter(Arc<Sum>);

#[derive(Debug)]
struct Sum {
    bytes: AtomicU64,
    /// Another counter that includes these bytes.
    parent: Option<ByteCounter>,
}

impl Default for ByteCounter {
    fn default() -> Self {
        Self(Arc::new(Sum { bytes: AtomicU64::new(0), parent: None }))
    }
}

impl ByteCounter {
    /// The number of bytes.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// A new counter, whose bytes this one includes.
    #[must_use]
    pub fn child(&self) -> Self {
        Self(Arc::new(Sum { bytes: AtomicU64::new(0), parent: Some(self.clone()) }))
    }

    fn add(&self, change: u64) {
        self.0.bytes.fetch_add(change, Ordering::Relaxed);
        if let Some(parent) = &self.0.parent {
            parent.add(change);
        }
    }

    /// Adds a part of `bytes`.
    #[must_use]
    pub fn count(&self, bytes: usize) -> CountedBytes {
        let mut counted = CountedBytes { counter: self.clone(), bytes: 0 };
        counted.set(bytes);
        counted
    }
}

/// A part of the sum. Subtracted when it is dropped.
#[derive(Debug)]
pub struct CountedBytes {
    counter: ByteCounter,
    bytes: u64,
}

impl CountedBytes {
    /// Changes the size of the part.
    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        // Wraps around for a part that shrinks, as the addition does.
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if change != 0 {
            self.counter.add(change);
        }
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use loom::thread;

    /// A reader's buffer grows and is dropped, while the hub drops a frame.
    #[test]
    fn the_sum_is_never_too_low_and_ends_at_zero() {
        loom::model(|| {
            let counter = ByteCounter::default();
            let mut buffer = counter.count(10);
            let frame = counter.count(100);
            let reader = thread::spawn(move || {
                buffer.set(30);
                drop(buffer);
            });
            let bytes = counter.total();
            assert!((100..=100 + 10 + 30).contains(&bytes), "{bytes}");
            drop(frame);
            assert!(counter.total() <= 10 + 30, "the sum does not wrap");
            reader.join().unwrap();
            assert_eq!(counter.total(), 0);
        });
    }
}
