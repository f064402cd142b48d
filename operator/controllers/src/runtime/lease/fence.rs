//! Blocks writes to the API server while the operator does not hold the Lease of the leader election.
//!
//! The *fence* is a tower layer of the controllers' clients, so none of their writes can bypass it. Only the election
//! has a client without the fence, because the Lease must be written before the fence opens.
//!
//! A leader that is paused or cut off may not notice that another operator has taken over. So each renewal of the lease
//! opens the fence only until a deadline, 10 s after the renewal began. Other operators wait 15 s before they take
//! over.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hyper::{Method, Request};
use prometheus::IntCounter;
use tokio::time::Instant;
use tower::BoxError;
use tower::filter::{FilterLayer, Predicate};

/// The `open_until` of a fence that never closes.
const FOREVER: u64 = u64::MAX;

/// Lets writes pass until the lease may have expired.
pub(crate) struct WriteFence {
    /// The origin of `open_until`. An `Instant` can't be stored in an atomic, but its distance from this one can.
    started: Instant,
    /// When the fence closes, in milliseconds after `started`. With 0, the fence is always closed.
    open_until: AtomicU64,
    rejected: IntCounter,
}

/// The error of a blocked write.
#[derive(Debug, thiserror::Error)]
#[error("not sent: the lease may have expired, and another operator may be the leader")]
struct NotLeading;

impl WriteFence {
    /// A closed fence, which counts blocked writes in `rejected`.
    #[must_use]
    pub(crate) fn new(now: Instant, rejected: IntCounter) -> Self {
        Self { started: now, open_until: AtomicU64::new(0), rejected }
    }

    /// Lets writes pass until `until`.
    pub(super) fn open_until(&self, until: Instant) {
        self.open_until.store(self.millis_since_start(until), Ordering::Release);
    }

    /// Lets all writes pass, for an operator that runs without leader election.
    pub(crate) fn open_forever(&self) {
        self.open_until.store(FOREVER, Ordering::Release);
    }

    /// Blocks all writes.
    pub(super) fn close(&self) {
        self.open_until.store(0, Ordering::Release);
    }

    fn is_open(&self, now: Instant) -> bool {
        self.millis_since_start(now) < self.open_until.load(Ordering::Acquire)
    }

    /// Converts a time to the unit of `open_until`. An overflow yields less than `FOREVER`, which is reserved.
    fn millis_since_start(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.started).as_millis()).unwrap_or(FOREVER - 1)
    }

    /// Lets reads always pass, and writes while the fence is open.
    ///
    /// # Errors
    /// The request is a write, and the fence is closed.
    fn admit<B>(&self, request: Request<B>, now: Instant) -> Result<Request<B>, NotLeading> {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
        if is_read || self.is_open(now) {
            return Ok(request);
        }
        self.rejected.inc();
        Err(NotLeading)
    }
}

/// A client layer that sends every request through `fence`.
#[must_use]
pub(crate) fn layer(fence: &Arc<WriteFence>) -> FilterLayer<FencePredicate> {
    FilterLayer::new(FencePredicate(fence.clone()))
}

/// The predicate of [`layer`].
#[derive(Clone)]
pub(crate) struct FencePredicate(Arc<WriteFence>);

impl<B> Predicate<Request<B>> for FencePredicate {
    type Request = Request<B>;
    fn check(&mut self, request: Request<B>) -> Result<Request<B>, BoxError> {
        Ok(self.0.admit(request, Instant::now())?)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn writes_pass_while_the_lease_is_valid() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let fence = WriteFence::new(start, IntCounter::new("refused", "refused").unwrap());
        let passes = |method: Method, seconds| {
            let request = Request::builder().method(method).uri("/").body(()).unwrap();
            fence.admit(request, at(seconds)).is_ok()
        };
        let writes = [Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
        assert!(writes.iter().all(|w| !passes(w.clone(), 0)), "closed at first");
        assert!(passes(Method::GET, 0));
        fence.open_until(at(10));
        assert!(writes.iter().all(|w| passes(w.clone(), 9) && !passes(w.clone(), 10)));
        fence.open_until(at(12));
        assert!(passes(Method::PATCH, 11), "renewed");
        fence.close();
        assert!(!passes(Method::PATCH, 11) && passes(Method::GET, 11));
        fence.open_forever();
        assert!(passes(Method::PATCH, 1_000_000));
        assert_eq!(fence.rejected.get(), 9);
    }
}
