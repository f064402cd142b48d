//! What bounds the requests for values, and the sessions that mirrors lend to them. Other sessions come from the
//! client's pool.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Semaphore;

use super::request_stream::RequestSession;
use super::shared_session::SharedSession;

/// How many requests run at a time. Further ones wait for a permit.
const MAX_REQUESTS: usize = 16;

/// All clones of a client share this.
pub(crate) struct RequestSessions {
    /// There is at most one for each mirror.
    shared: Mutex<Vec<SharedSession>>,
    /// A request holds one permit through all its attempts.
    pub(super) permits: Semaphore,
}

impl Default for RequestSessions {
    fn default() -> Self {
        Self { shared: Mutex::default(), permits: Semaphore::new(MAX_REQUESTS) }
    }
}

impl RequestSessions {
    /// Offers the session of a mirror, until it ends.
    pub(super) fn share(&self, session: SharedSession) {
        self.open_shared_sessions().push(session);
    }

    /// Borrows the session of a mirror that no other request uses.
    pub(super) fn borrow(&self) -> Option<RequestSession> {
        self.open_shared_sessions().iter().find_map(SharedSession::try_borrow).map(RequestSession::Borrowed)
    }

    fn open_shared_sessions(&self) -> MutexGuard<'_, Vec<SharedSession>> {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.retain(|session| !session.has_ended());
        shared
    }
}

impl std::fmt::Debug for RequestSessions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RequestSessions").finish_non_exhaustive()
    }
}
