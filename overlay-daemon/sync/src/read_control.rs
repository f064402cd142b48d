//! What the hub tells the reader of a session.

use crate::sync::{AtomicBool, AtomicU64, Ordering};

/// Tells a session's reader whether HELLO was answered, until when it has to pause, and how many bytes the hub awaits. The
/// reader checks these before each frame, so they are atomics and not a channel.
#[derive(Debug)]
pub struct ReadControl {
    established: AtomicBool,
    paused_until: AtomicU64,
    awaited_bytes: AtomicU64,
}

impl Default for ReadControl {
    fn default() -> Self {
        Self { established: AtomicBool::new(false), paused_until: AtomicU64::new(0), awaited_bytes: AtomicU64::new(0) }
    }
}

impl ReadControl {
    /// HELLO was answered. Call this before the answer is sent: then a reader that gets the next frame sees it.
    pub fn set_established(&self) {
        self.established.store(true, Ordering::Release);
    }

    /// Whether HELLO was answered.
    #[must_use]
    pub fn is_established(&self) -> bool {
        self.established.load(Ordering::Acquire)
    }

    /// Pauses the reader until `ms`, in milliseconds on the caller's clock.
    pub fn pause_until(&self, ms: u64) {
        self.paused_until.store(ms, Ordering::Release);
    }

    /// The end of the last pause, or 0 if there was none.
    #[must_use]
    pub fn paused_until(&self) -> u64 {
        self.paused_until.load(Ordering::Acquire)
    }

    /// Sets how many bytes of admitted uploads have yet to arrive.
    pub fn set_awaited_bytes(&self, bytes: u64) {
        self.awaited_bytes.store(bytes, Ordering::Relaxed);
    }

    /// How many bytes of admitted uploads have yet to arrive. Their memory is reserved.
    #[must_use]
    pub fn awaited_bytes(&self) -> u64 {
        self.awaited_bytes.load(Ordering::Relaxed)
    }
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use crate::sync::Arc;
    use loom::thread;

    /// The hub sets both values and then lets the answer to HELLO be sent. The reader only knows of the answer from the
    /// network.
    #[test]
    fn a_frame_after_the_answer_finds_the_session_established() {
        loom::model(|| {
            let read_control = Arc::new(ReadControl::default());
            let answered = Arc::new(AtomicBool::new(false));
            let hub = thread::spawn({
                let read_control = Arc::clone(&read_control);
                let answered = Arc::clone(&answered);
                move || {
                    read_control.set_established();
                    read_control.pause_until(7);
                    answered.store(true, Ordering::Release); // a write to a socket
                }
            });
            assert!([0, 7].contains(&read_control.paused_until()));
            if answered.load(Ordering::Acquire) {
                assert!(read_control.is_established());
                assert_eq!(read_control.paused_until(), 7);
            }
            hub.join().unwrap();
        });
    }
}
