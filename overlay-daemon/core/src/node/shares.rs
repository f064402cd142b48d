//! Divides the daemon's quota among applications, so that one that floods leaves the others theirs.
//!
//! Each application has a share, and all clients without a name have one together. Beyond its share, an application
//! may borrow while the daemon is less than half busy. So the other half is always there for requests within a share.

use crate::admission::{Backlog, Quota, RETRY_SOON_MS, Scope, TokenBucket};
use crate::application::ApplicationName;
use crate::config::{Application, DaemonConfig};
use crate::grant::Principal;
use crate::identity::SpiffeId;
use crate::status::{Reason, Rejection, Status};
use crate::time::Millis;

/// From this utilization of the daemon's queues on, nobody borrows.
const BORROW_BELOW_PERCENT: u8 = 50;

const SHARE_IN_FLIGHT: &str = "the application has too many requests in flight: raise the quota overlay.inflight \
                               (spec.limits.inflight), of which it has a share";
const SHARE_OF_RATE: &str = "the application makes too many requests a second: raise the quota overlay.rps \
                             (spec.limits.requestsPerSecond), of which it has a share";
const OWN_RATE: &str = "the application makes too many requests a second: raise its quota application.rps \
                        (requestsPerSecond in spec.sidecar.applications)";

/// What an application has done since it was configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplicationStats {
    /// None for all clients without a name.
    pub name: Option<ApplicationName>,
    /// Requests a second that are reserved for it.
    pub rps: u32,
    /// Requests that the quotas admitted.
    pub requests: u64,
    /// Rejections, in the order of [`Reason::ALL`].
    pub rejected: [u64; Reason::ALL.len()],
}

/// The share that a session uses. Daemons use none. Valid until the configuration changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ShareIndex(Option<usize>);

#[derive(Debug)]
struct Share {
    identity: Option<SpiffeId>,
    bucket: TokenBucket,
    /// Its rate is configured, so it borrows none.
    is_limited: bool,
    inflight: u32,
    stats: ApplicationStats,
}

/// The quota of all sessions together, and its shares: that of the clients without a name, then one for each
/// configured application.
#[derive(Debug)]
pub(super) struct SharedQuota {
    total: Quota,
    backlog: Backlog,
    /// The requests in flight that made progress before the last tick, however long they have waited.
    progressing: u32,
    shares: Vec<Share>,
    /// Requests in flight that are reserved for each share.
    reserved_inflight: u32,
}

impl SharedQuota {
    pub(super) fn new(config: &DaemonConfig, now: Millis) -> Self {
        let total = Quota::new(Scope::Daemon, config.overlay.rps, config.overlay.inflight, now);
        let mut quota =
            Self { total, backlog: Backlog::default(), progressing: 0, shares: Vec::new(), reserved_inflight: 0 };
        quota.handle_config(config, now);
        quota
    }

    /// Applies changed limits and applications. Call [`Self::assign`] for every session afterwards.
    pub(super) fn handle_config(&mut self, config: &DaemonConfig, now: Millis) {
        self.total.resize(Scope::Daemon, config.overlay.rps, config.overlay.inflight, now);
        let entries = || std::iter::once(None).chain(config.applications.iter().map(Some));
        let limit = |entry: Option<&Application>| entry.and_then(|application| application.rps);
        let divide = |total: u32, parts: usize| (total / u32::try_from(parts).unwrap_or(u32::MAX)).max(1);
        let rest = entries().filter_map(limit).fold(config.overlay.rps, u32::saturating_sub);
        let equal = divide(rest, entries().filter(|entry| limit(*entry).is_none()).count());
        // A quarter: with the half that may be borrowed, that is less than what makes a daemon shed writes.
        self.reserved_inflight = divide(config.overlay.inflight / 4, entries().count());
        let share = |entry: Option<&Application>| {
            let name = entry.map(|application| application.name.clone());
            let rps = limit(entry).unwrap_or(equal);
            let old = self.shares.iter().find(|share| share.stats.name == name);
            Share {
                identity: entry.map(|application| application.identity.clone()),
                bucket: old.map_or_else(|| TokenBucket::new(rps, rps, now), |old| old.bucket.resized(rps, rps, now)),
                is_limited: limit(entry).is_some(),
                inflight: 0,
                stats: ApplicationStats { name, rps, ..old.map(|old| old.stats.clone()).unwrap_or_default() },
            }
        };
        self.shares = entries().map(share).collect();
    }

    /// Finds the share of a session, and adds its requests in flight to it.
    pub(super) fn assign(&mut self, principal: &Principal, inflight: u32) -> ShareIndex {
        let index = ShareIndex(match principal {
            Principal::Local => Some(0),
            Principal::Certificate(identity) => identity
                .is_client()
                .then(|| self.shares.iter().position(|share| share.identity.as_ref() == Some(identity)).unwrap_or(0)),
        });
        if let Some(share) = self.share_mut(index) {
            share.inflight = share.inflight.saturating_add(inflight);
        }
        index
    }

    /// Whether any application is configured.
    pub(super) fn is_divided(&self) -> bool {
        self.shares.len() > 1
    }

    /// Checks that another request may be in flight. `utilization` is that of the daemon's queues.
    ///
    /// # Errors
    /// 429, with the time to wait.
    pub(super) fn check_slot(&self, index: ShareIndex, utilization: u8) -> Result<(), Rejection> {
        let would_borrow = self.share(index).is_some_and(|share| share.inflight >= self.reserved_inflight);
        if self.is_divided() && would_borrow && utilization >= BORROW_BELOW_PERCENT {
            return Err(Rejection::retry_after(Status::QuotaExhausted, SHARE_IN_FLIGHT, RETRY_SOON_MS));
        }
        self.total.check_slot()
    }

    /// Takes a request that counts `cost` times for its share. `utilization` is that of the daemon's queues.
    ///
    /// # Errors
    /// 429, with the time to wait.
    pub(super) fn take_rate(
        &mut self,
        index: ShareIndex,
        cost: u32,
        utilization: u8,
        now: Millis,
    ) -> Result<(), Rejection> {
        let is_divided = self.is_divided();
        let Some(share) = index.0.and_then(|index| self.shares.get_mut(index)) else {
            return self.total.take_rate(now);
        };
        let cost = cost.min(share.stats.rps);
        let wait_ms = share.bucket.wait_for(cost, now);
        if is_divided && wait_ms > 0 {
            let may_borrow = !share.is_limited && utilization < BORROW_BELOW_PERCENT && self.total.has_spare_rate(now);
            if !may_borrow {
                let message = if share.is_limited { OWN_RATE } else { SHARE_OF_RATE };
                return Err(Rejection::retry_after(Status::QuotaExhausted, message, wait_ms));
            }
        }
        self.total.take_rate(now)?;
        for _ in 0..cost {
            share.bucket.take(now);
        }
        Ok(())
    }

    pub(super) fn count_request(&mut self, index: ShareIndex) {
        if let Some(share) = self.share_mut(index) {
            share.stats.requests += 1;
        }
    }

    /// As [`Quota::admit_long`], but an application always gets what is reserved for it.
    pub(super) fn admit_long(&self, index: ShareIndex) -> Result<(), Rejection> {
        let is_reserved = self.share(index).is_some_and(|share| share.inflight < self.reserved_inflight);
        if self.is_divided() && is_reserved { Ok(()) } else { self.total.admit_long() }
    }

    /// Counts one more request in flight.
    pub(super) fn enter(&mut self, index: ShareIndex) {
        self.total.enter();
        if let Some(share) = self.share_mut(index) {
            share.inflight = share.inflight.saturating_add(1);
        }
    }

    /// Counts `requests` fewer in flight.
    pub(super) fn leave(&mut self, index: ShareIndex, requests: u32) {
        self.total.leave(requests);
        self.backlog.handle_answered(requests);
        if let Some(share) = self.share_mut(index) {
            share.inflight = share.inflight.saturating_sub(requests);
        }
    }

    /// A second has passed, in which `progressing` of the requests in flight have made progress.
    pub(super) fn handle_tick(&mut self, progressing: u32) {
        self.progressing = progressing;
        self.backlog.handle_tick(self.total.inflight().saturating_sub(progressing));
    }

    /// How much of the limit on requests in flight is used while some have waited for a tick, in percent. The newer ones
    /// count too, so that the daemon can shed writes before it is unready.
    pub(super) fn stalled_utilization(&self) -> u8 {
        if self.backlog.has_overdue() { self.total.utilization_without(self.progressing) } else { 0 }
    }

    pub(super) fn count_rejection(&mut self, index: ShareIndex, reason: Reason) {
        if let Some(count) = self.share_mut(index).and_then(|share| share.stats.rejected.get_mut(reason as usize)) {
            *count += 1;
        }
    }

    pub(super) fn total(&self) -> &Quota {
        &self.total
    }

    pub(super) fn name(&self, index: ShareIndex) -> Option<&ApplicationName> {
        self.share(index)?.stats.name.as_ref()
    }

    pub(super) fn stats(&self) -> impl Iterator<Item = &ApplicationStats> {
        self.shares.iter().map(|share| &share.stats)
    }

    fn share(&self, index: ShareIndex) -> Option<&Share> {
        self.shares.get(index.0?)
    }

    fn share_mut(&mut self, index: ShareIndex) -> Option<&mut Share> {
        self.shares.get_mut(index.0?)
    }
}
