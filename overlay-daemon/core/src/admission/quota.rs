//! Limits on rates and on requests in flight (I-9). Checked before a request costs anything.

use overlay_protocol::config::Overlay;
use overlay_protocol::limits::utilization;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::{Setting, Status};
use overlay_protocol::time::Millis;
use overlay_protocol::token_bucket::TokenBucket;

pub(crate) const RETRY_SOON_MS: u64 = 50;

/// Whose requests a [`Quota`] limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Those of one session. Its limits can't exceed the daemon's, so one that has reached those can't be raised alone.
    Session {
        /// The daemon's limit on requests a second.
        daemon_rps: u32,
        /// The daemon's limit on requests in flight.
        daemon_inflight: u32,
    },
    /// Those of all sessions together.
    Daemon,
}

impl Scope {
    /// The scope of a session of a daemon with these limits.
    #[must_use]
    pub const fn session(overlay: &Overlay) -> Self {
        Self::Session { daemon_rps: overlay.rps, daemon_inflight: overlay.inflight }
    }

    const fn too_many_in_flight(self, limit: u32) -> Rejection {
        let (setting, message) = match self {
            Self::Session { daemon_inflight, .. } if limit >= daemon_inflight => (
                Setting::Inflight,
                "the session has too many requests in flight: raise the quota overlay.inflight (spec.limits.inflight), \
                 and then overlay.per_peer_inflight (spec.limits.perPeerInflight) if that is still too low",
            ),
            Self::Session { .. } => (
                Setting::PerPeerInflight,
                "the session has too many requests in flight: raise the quota overlay.per_peer_inflight \
                 (spec.limits.perPeerInflight)",
            ),
            Self::Daemon => (
                Setting::Inflight,
                "the daemon has too many requests in flight: raise the quota overlay.inflight (spec.limits.inflight)",
            ),
        };
        Rejection::retry_after(Status::QuotaExhausted, message, RETRY_SOON_MS).capped_by(setting)
    }

    const fn too_many_a_second(self, limit: u32, wait_ms: u64) -> Rejection {
        let (setting, message) = match self {
            Self::Session { daemon_rps, .. } if limit >= daemon_rps => (
                Setting::Rps,
                "the session makes too many requests a second: raise the quota overlay.rps \
                 (spec.limits.requestsPerSecond), and then overlay.per_peer_rps \
                 (spec.limits.perPeerRequestsPerSecond) if that is still too low",
            ),
            Self::Session { .. } => (
                Setting::PerPeerRps,
                "the session makes too many requests a second: raise the quota overlay.per_peer_rps \
                 (spec.limits.perPeerRequestsPerSecond)",
            ),
            Self::Daemon => (
                Setting::Rps,
                "the daemon gets too many requests a second: raise the quota overlay.rps \
                 (spec.limits.requestsPerSecond)",
            ),
        };
        Rejection::retry_after(Status::QuotaExhausted, message, wait_ms).capped_by(setting)
    }
}

/// Limits the requests of a session, or of the whole daemon: so many a second, and so many in flight.
///
/// Call [`Self::check_slot`] and [`Self::take_rate`] for a new request, [`Self::enter`] when it begins to wait, and
/// [`Self::leave`] when it is answered.
#[derive(Clone, Debug)]
pub struct Quota {
    scope: Scope,
    bucket: TokenBucket,
    rps: u32,
    inflight: u32,
    max_inflight: u32,
}

impl Quota {
    /// Creates a quota of `rps` requests a second, as many at once, and `max_inflight` in flight.
    #[must_use]
    pub fn new(scope: Scope, rps: u32, max_inflight: u32, now: Millis) -> Self {
        Self { scope, bucket: TokenBucket::new(rps, rps, now), rps, inflight: 0, max_inflight }
    }

    /// Changes the limits. Requests in flight stay counted.
    pub fn resize(&mut self, scope: Scope, rps: u32, max_inflight: u32, now: Millis) {
        self.scope = scope;
        self.rps = rps;
        self.bucket = self.bucket.resized(rps, rps, now);
        self.max_inflight = max_inflight;
    }

    /// Checks that another request may be in flight.
    ///
    /// # Errors
    /// 429, with the time to wait.
    pub fn check_slot(&self) -> Result<(), Rejection> {
        if self.inflight >= self.max_inflight {
            return Err(self.scope.too_many_in_flight(self.max_inflight));
        }
        Ok(())
    }

    /// Takes one request from the limit on requests a second.
    ///
    /// # Errors
    /// 429, with the time to wait.
    pub fn take_rate(&mut self, now: Millis) -> Result<(), Rejection> {
        if !self.bucket.take(now) {
            return Err(self.scope.too_many_a_second(self.rps, self.bucket.wait_ms(now)));
        }
        Ok(())
    }

    /// Whether a request may start that stays in flight for as long as its sender likes. Such requests get
    /// half of the limit.
    ///
    /// # Errors
    /// 429, with the time to wait.
    pub fn admit_long(&self) -> Result<(), Rejection> {
        if self.inflight >= self.max_inflight.div_ceil(2) {
            Err(self.scope.too_many_in_flight(self.max_inflight))
        } else {
            Ok(())
        }
    }

    /// Whether at most half of a burst is used up.
    #[must_use]
    pub fn has_spare_rate(&self, now: Millis) -> bool {
        self.bucket.wait_for_half(now) == 0
    }

    /// Counts one more request in flight.
    pub fn enter(&mut self) {
        self.inflight = self.inflight.saturating_add(1);
    }

    /// Counts `requests` fewer in flight.
    pub fn leave(&mut self, requests: u32) {
        self.inflight = self.inflight.saturating_sub(requests);
    }

    /// The number of requests in flight.
    #[must_use]
    pub fn inflight(&self) -> u32 {
        self.inflight
    }

    /// How much of the in-flight limit is used, 0 to 100.
    #[must_use]
    pub fn utilization(&self) -> u8 {
        self.utilization_without(0)
    }

    /// The utilization if `requests` fewer were in flight.
    #[must_use]
    pub fn utilization_without(&self, requests: u32) -> u8 {
        utilization(self.inflight.saturating_sub(requests).into(), self.max_inflight.into())
    }
}

/// Counts the requests in flight that have waited for a whole tick, as if they were answered in their order.
///
/// A client that sends as fast as it may keeps the limit on requests in flight used up, although each is answered at
/// once. The quota deals with that. Only requests that wait show that the daemon is overloaded.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    /// The requests that were in flight at the last tick, and still are.
    from_last_tick: u32,
    /// Those among them that were in flight at the tick before, too.
    overdue: u32,
}

impl Stalls {
    pub(crate) fn handle_tick(&mut self, inflight: u32) {
        self.overdue = self.from_last_tick.min(inflight);
        self.from_last_tick = inflight;
    }

    pub(crate) fn handle_answered(&mut self, requests: u32) {
        self.from_last_tick = self.from_last_tick.saturating_sub(requests);
        self.overdue = self.overdue.saturating_sub(requests);
    }

    pub(crate) fn has_overdue(&self) -> bool {
        self.overdue > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: Scope = Scope::Session { daemon_rps: 500, daemon_inflight: 500 };

    #[test]
    fn a_rejection_names_the_field_to_raise() {
        for (scope, rps, inflight, field) in [
            (SESSION, 0, 1, "overlay.per_peer_rps"),
            (SESSION, 1, 0, "overlay.per_peer_inflight"),
            (Scope::Session { daemon_rps: 0, daemon_inflight: 500 }, 0, 1, "overlay.rps"),
            (Scope::Session { daemon_rps: 500, daemon_inflight: 0 }, 1, 0, "overlay.inflight"),
            (Scope::Daemon, 0, 1, "overlay.rps"),
            (Scope::Daemon, 1, 0, "overlay.inflight"),
        ] {
            let mut quota = Quota::new(scope, rps, inflight, Millis(0));
            let rejection = quota.check_slot().and(quota.take_rate(Millis(0))).unwrap_err();
            assert_eq!(rejection.setting.map(Setting::key), Some(field));
            assert!(rejection.message.contains(&format!(": raise the quota {field}")), "{rejection:?}");
        }
    }

    #[test]
    fn requests_in_flight_are_limited() {
        let mut quota = Quota::new(SESSION, 100, 2, Millis(0));
        for _ in 0..2 {
            assert!(quota.check_slot().is_ok());
            quota.enter();
        }
        assert_eq!(quota.check_slot().unwrap_err().status.code(), 429);
        assert_eq!((quota.inflight(), quota.utilization()), (2, 100));
        quota.leave(1);
        assert!(quota.check_slot().is_ok());
    }
}
