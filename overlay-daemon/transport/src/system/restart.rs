//! Lets a lasting task start again after a panic, and tells a program when that doesn't help.
//!
//! tokio ends a task that panics, with all that the task owns. So each lasting task runs in [`catch_panic`], and its owner
//! starts it again. Nothing here ends the process: a program that wants to exit waits for [`crash_loop`].

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// The time from a panic to the next start, so that a task which always panics doesn't spin.
pub const DELAY: Duration = Duration::from_secs(1);
/// After this long without a panic, the program has recovered.
const RECOVERY: Duration = Duration::from_secs(10);
/// How long a program may fail to recover. An exit loses all that it has in memory, so it is the last resort.
const CRASH_LOOP_LIMIT: Duration = Duration::from_secs(60);

/// Wakes [`crash_loop`] after each panic that was caught.
static PANICS: Notify = Notify::const_new();

/// A task has panicked. The panic hook has already printed where.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a task has panicked")]
pub struct Panicked;

/// Tasks panic again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("tasks have kept panicking for {} s, and starting them again does not help", CRASH_LOOP_LIMIT.as_secs())]
pub struct CrashLoop;

/// Runs a lasting task to its end.
///
/// # Errors
/// The task panics. What it has borrowed may then be half updated.
pub async fn catch_panic<T>(task: impl Future<Output = T>) -> Result<T, Panicked> {
    let outcome = AssertUnwindSafe(task).catch_unwind().await;
    if outcome.is_err() {
        PANICS.notify_one();
    }
    outcome.map_err(|_| Panicked)
}

/// Runs the task that `start` returns, and a new one after each panic, until one ends by itself.
pub async fn after_panics<F: Future<Output = ()>>(mut start: impl FnMut() -> F) {
    while catch_panic(start()).await.is_err() {
        sleep(DELAY).await;
    }
}

/// Waits until the lasting tasks of this process have kept panicking for a minute. Call it once.
pub async fn crash_loop() -> CrashLoop {
    loop {
        PANICS.notified().await;
        let first = Instant::now();
        while timeout(RECOVERY, PANICS.notified()).await.is_ok() {
            if first.elapsed() >= CRASH_LOOP_LIMIT {
                return CrashLoop;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use super::*;

    /// Runs a task that panics so many times, and returns how often it has started.
    async fn starts_with(panics: u32) -> u32 {
        let starts = Cell::new(0);
        after_panics(|| async {
            starts.set(starts.get() + 1);
            assert!(starts.get() > panics, "on purpose");
        })
        .await;
        starts.get()
    }

    #[tokio::test(start_paused = true)]
    async fn only_panics_that_go_on_are_a_crash_loop() {
        let mut crash_loop = pin!(crash_loop());
        let recovering = async {
            for _ in 0..3 {
                assert_eq!(starts_with(50).await, 51);
                sleep(RECOVERY).await;
            }
        };
        tokio::select! {
            () = recovering => {}
            _ = &mut crash_loop => panic!("the task has recovered each time"),
        }
        tokio::select! {
            _ = starts_with(70) => panic!("the crash loop was not noticed"),
            _ = crash_loop => {}
        }
    }
}
