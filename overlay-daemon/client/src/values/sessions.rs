//! The sessions in which requests for values are sent.
//!
//! A TLS handshake costs far more than a read, so a session goes back to a pool after its request. Each session carries one
//! request at a time.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::request_stream::RequestSession;
use super::shared_session::SharedSession;
use crate::connection::endpoint::AnySession;

/// How many requests run at a time. Further ones wait for a permit.
const MAX_SESSIONS: usize = 16;
/// A session that has been idle for this long is not used again, since its daemon is about to close it.
const MAX_IDLE: Duration = Duration::from_secs(10);

struct IdleSession {
    session: Box<AnySession>,
    since: Instant,
}

pub(super) struct SessionPool {
    idle: Mutex<Vec<IdleSession>>,
    /// There is at most one for each feed.
    shared: Mutex<Vec<SharedSession>>,
    /// A request holds one permit through all its attempts. That also bounds the number of idle sessions.
    pub(super) permits: Semaphore,
}

impl SessionPool {
    pub(super) fn new() -> Self {
        Self { idle: Mutex::default(), shared: Mutex::default(), permits: Semaphore::new(MAX_SESSIONS) }
    }

    /// Takes the most recently used session that is still open.
    pub(super) fn take(&self) -> Option<RequestSession> {
        self.close_expired();
        let mut idle = self.lock();
        while let Some(IdleSession { mut session, .. }) = idle.pop() {
            // An idle session has something to read only if its daemon has ended it. A write in such a session would
            // count as unconfirmed, although it has reached nobody.
            let has_ended = session.next().now_or_never().is_some();
            if !has_ended {
                return Some(RequestSession::Own(session));
            }
        }
        None
    }

    pub(super) fn put_back(&self, session: RequestSession) {
        if let RequestSession::Own(session) = session {
            self.lock().push(IdleSession { session, since: Instant::now() });
        }
    }

    /// Offers the session of a feed, until it ends.
    pub(super) fn share(&self, session: SharedSession) {
        self.open_shared_sessions().push(session);
    }

    /// Borrows the session of a feed that no other request uses.
    pub(super) fn borrow(&self) -> Option<RequestSession> {
        self.close_expired();
        self.open_shared_sessions().iter().find_map(SharedSession::try_borrow).map(RequestSession::Borrowed)
    }

    fn close_expired(&self) {
        self.lock().retain(|idle| idle.since.elapsed() < MAX_IDLE);
    }

    fn open_shared_sessions(&self) -> MutexGuard<'_, Vec<SharedSession>> {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.retain(|session| !session.has_ended());
        shared
    }

    /// Closes all idle sessions. Call it when a daemon has failed, since they are probably with the same one.
    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, Vec<IdleSession>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
