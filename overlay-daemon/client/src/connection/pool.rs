//! The sessions that wait for the next request for a value or an object.
//!
//! A TLS handshake costs far more than a read, so a session comes here after its request. It carries one request at a time,
//! so that none waits behind an object. An idle session has no stream. It therefore has no token's rights, and a daemon
//! that stops closes it without waiting. A full daemon closes it for a new client, unless the session is younger than that
//! daemon's handshake timeout.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use overlay_shared_state::{ByteCounter, CountedBytes};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::session::{AnySession, SESSION_BYTES};

/// With more idle sessions, the oldest is closed.
const MAX_IDLE_SESSIONS: usize = 16;
/// A session that has been idle for this long is closed, since its daemon is about to do that.
const MAX_IDLE: Duration = Duration::from_secs(10);

struct IdleSession {
    session: AnySession,
    expires_at: Instant,
    _memory: CountedBytes,
}

#[derive(Default)]
struct State {
    /// The oldest comes first.
    idle: VecDeque<IdleSession>,
    counter: ByteCounter,
    /// Has the task that closes expired sessions, while there are any to wait for.
    expiry: JoinSet<()>,
}

impl State {
    fn close_expired(&mut self) {
        let now = Instant::now();
        self.idle.retain(|idle| now < idle.expires_at);
    }

    fn close_oldest(&mut self, keep: usize) {
        let surplus = self.idle.len().saturating_sub(keep);
        self.idle.drain(..surplus);
    }
}

/// The idle sessions of a client and its clones.
#[derive(Clone, Default)]
pub(crate) struct SessionPool(Arc<Mutex<State>>);

impl SessionPool {
    /// Takes the most recently used session that is not known to have ended.
    pub(crate) fn take(&self) -> Option<AnySession> {
        let mut state = lock(&self.0);
        state.close_expired();
        while let Some(IdleSession { mut session, .. }) = state.idle.pop_back() {
            // A write in a session that has ended would count as unconfirmed, although it has reached nobody.
            if session.poll_idle().is_ok() {
                return Some(session);
            }
        }
        None
    }

    /// Keeps a session that has no open stream.
    pub(crate) fn put_back(&self, mut session: AnySession) {
        if session.poll_idle().is_err() {
            return;
        }
        let mut state = lock(&self.0);
        let _memory = state.counter.count(SESSION_BYTES);
        state.idle.push_back(IdleSession { session, expires_at: Instant::now() + MAX_IDLE, _memory });
        state.close_oldest(MAX_IDLE_SESSIONS);

        // The task may have ended with the runtime on which it ran.
        let _ended = state.expiry.try_join_next();
        if state.expiry.is_empty() {
            state.expiry.spawn(close_when_expired(Arc::downgrade(&self.0)));
        }
    }

    /// Closes all but the `keep` most recently used sessions.
    pub(crate) fn shrink_to(&self, keep: usize) {
        lock(&self.0).close_oldest(keep);
    }

    /// Counts the memory of the sessions that become idle from now on.
    pub(crate) fn count_in(&self, counter: &ByteCounter) {
        lock(&self.0).counter = counter.clone();
    }
}

impl fmt::Debug for SessionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionPool").finish_non_exhaustive()
    }
}

async fn close_when_expired(pool: Weak<Mutex<State>>) {
    while let Some(next_expiry) = close_expired(&pool) {
        sleep_until(next_expiry).await;
    }
}

/// Returns when the next session expires. If none is left, the next idle session gets a new task.
fn close_expired(pool: &Weak<Mutex<State>>) -> Option<Instant> {
    let pool = pool.upgrade()?;
    let mut state = lock(&pool);
    state.close_expired();
    if state.idle.is_empty() {
        // This aborts the calling task, which is about to end. Under the lock, `put_back` can't take it for a running one.
        state.expiry = JoinSet::new();
    }
    state.idle.front().map(|oldest| oldest.expires_at)
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ScriptedDaemon, connection};

    async fn add_session(pool: &SessionPool) -> ScriptedDaemon {
        let (stream, mut daemon) = connection(4_096);
        let (session, ()) = tokio::join!(AnySession::establish(Box::new(stream)), daemon.answer_hello(1));
        pool.put_back(session.unwrap());
        daemon
    }

    #[tokio::test(start_paused = true)]
    async fn idle_sessions_are_few_and_counted_and_end_without_another_request() {
        let pool = SessionPool::default();
        let counter = ByteCounter::default();
        pool.count_in(&counter);
        // The second round needs a new task.
        for _ in 0..2 {
            let began = Instant::now();
            let mut daemons = Vec::new();
            for _ in 0..MAX_IDLE_SESSIONS + 4 {
                daemons.push(add_session(&pool).await);
            }
            assert_eq!(counter.total(), (MAX_IDLE_SESSIONS * SESSION_BYTES) as u64);
            pool.shrink_to(1);
            assert_eq!(counter.total(), SESSION_BYTES as u64);

            let closed = tokio::time::timeout(6 * MAX_IDLE, daemons.last_mut().unwrap().receive()).await;
            assert!(closed.unwrap().is_none());
            assert_eq!((began.elapsed(), counter.total()), (MAX_IDLE, 0));
        }
    }
}
