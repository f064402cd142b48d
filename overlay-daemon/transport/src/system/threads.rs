//! Runs calls that block, such as DNS lookups and file operations, on other threads.
//!
//! This replaces tokio's `spawn_blocking`, and with it `tokio::fs` and `tokio::io::stdin`. If no thread can start, as at
//! a pod's limit of pids, tokio panics. If it has a busy thread, it queues the call behind that one, which may never end.
//! Here, a call is accepted only when a thread is free for it. So nothing queues, and the callers bound the threads.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::sleep;

/// How long an idle thread waits for another call before it ends.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The time between two attempts to start a thread.
const RETRY_DELAY: Duration = Duration::from_millis(250);

static POOL: Mutex<Pool> = Mutex::new(Pool { idle_threads: 0, calls: VecDeque::new() });
static CALL_ADDED: Condvar = Condvar::new();

struct Pool {
    idle_threads: usize,
    /// The calls that an idle thread is about to take. There are at most `idle_threads`.
    calls: VecDeque<Box<dyn FnOnce() + Send>>,
}

/// Starts `work` at once. It runs to its end even if the future is dropped. The future fails if `work` panics.
///
/// # Errors
/// No thread is idle, and the system cannot start one.
pub fn start<T, W>(work: W) -> io::Result<impl Future<Output = io::Result<T>> + Send + use<T, W>>
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    Ok(submit(reserve_thread()?, work))
}

/// Like [`start`], but tries again until it has a thread. It calls `warn` after the first failure.
///
/// # Errors
/// `work` panics.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static, warn: fn(&io::Error)) -> io::Result<T> {
    let mut has_warned = false;
    let running = loop {
        match reserve_thread() {
            Ok(pool) => break submit(pool, work),
            Err(_) if has_warned => {}
            Err(error) => warn(&error),
        }
        has_warned = true;
        sleep(RETRY_DELAY).await;
    };
    running.await
}

/// Locks the pool, which then has an idle thread for one more call.
fn reserve_thread() -> io::Result<MutexGuard<'static, Pool>> {
    let mut pool = lock();
    if pool.calls.len() == pool.idle_threads {
        let started = thread::Builder::new().name("blocking".to_owned()).spawn(serve);
        started
            .map_err(|error| io::Error::other(format!("cannot start a thread, so check the limit of pids: {error}")))?;
        pool.idle_threads += 1;
    }
    Ok(pool)
}

fn submit<T, W>(mut pool: MutexGuard<'static, Pool>, work: W) -> impl Future<Output = io::Result<T>> + Send + use<T, W>
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    pool.calls.push_back(Box::new(move || {
        let result = catch_unwind(AssertUnwindSafe(work));
        // The thread counts as idle before the caller wakes, so that the caller's next call needs no second thread.
        lock().idle_threads += 1;
        if let Ok(output) = result {
            let _abandoned = sender.send(output);
        }
    }));
    drop(pool);
    CALL_ADDED.notify_one();
    async { receiver.await.map_err(|_| io::Error::other("a thread has panicked")) }
}

/// Runs calls until none has come for [`KEEP_ALIVE`].
fn serve() {
    loop {
        let waited = CALL_ADDED.wait_timeout_while(lock(), KEEP_ALIVE, |pool| pool.calls.is_empty());
        let (mut pool, _) = waited.unwrap_or_else(PoisonError::into_inner);
        pool.idle_threads -= 1;
        let Some(call) = pool.calls.pop_front() else { return };
        drop(pool);
        call();
    }
}

fn lock() -> MutexGuard<'static, Pool> {
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[tokio::test]
    async fn a_call_never_waits_behind_another() {
        let (sender, receiver) = sync_channel(0);
        let waiting = start(move || receiver.recv()).unwrap();
        run(move || sender.send(7), |_| ()).await.unwrap().unwrap();
        assert_eq!(waiting.await.unwrap(), Ok(7));
    }

    #[tokio::test]
    async fn a_panic_fails_only_its_own_call() {
        run::<()>(|| panic!("on purpose"), |_| ()).await.unwrap_err();
        assert_eq!(run(|| 7, |_| ()).await.unwrap(), 7);
    }
}
