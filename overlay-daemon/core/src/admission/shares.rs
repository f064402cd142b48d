//! Divides the daemon's quota among applications, so that a flood from one application can't starve the others.
//!
//! Each application has a *share*, and all unnamed clients have one share together. Beyond its share, an application
//! may *borrow* while the daemon is less than half busy. The other half is thus kept for requests within a share.
//!
//! For example, take 1,000 requests per second and two applications, of which the first is configured with 200. The
//! first gets 200 and can't borrow more. The second application and the unnamed clients get 400 each, and may borrow.
//!
//! The quota also limits the requests in flight, and all shares have the same number of slots reserved.
//!
//! Without any application, the quota is not *divided*: only the daemon's total limits apply, and the single share just
//! keeps the counters.
//!
//! A request passes `check_slot` and `take_rate`, as far as the rules for its kind demand. `enter` then takes its slot,
//! and `leave` frees it.

use overlay_protocol::application::ApplicationName;
use overlay_protocol::config::{Application, DaemonConfig};
use overlay_protocol::grant::Principal;
use overlay_protocol::identity::SpiffeId;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::report::Volume;
use overlay_protocol::status::{Reason, Setting, Status};
use overlay_protocol::time::Millis;
use overlay_protocol::token_bucket::TokenBucket;

use super::quota::{Quota, RETRY_SOON_MS, Scope, Stalls};
use super::throttle::Usages;

/// Borrowing is allowed only while the daemon's *utilization* is below this. That is the higher of two percentages: the
/// slots that are taken, and the fill of the least full outbox of a peer.
const BORROW_BELOW_PERCENT: u8 = 50;

const SHARE_IN_FLIGHT: &str = "the application has too many requests in flight: raise the quota overlay.inflight \
                               (spec.limits.inflight), of which it has a share";
const SHARE_OF_RATE: &str = "the application makes too many requests a second: raise the quota overlay.rps \
                             (spec.limits.requestsPerSecond), of which it has a share";
const OWN_RATE: &str = "the application makes too many requests a second: raise its quota application.rps \
                        (requestsPerSecond in spec.sidecar.applications)";

/// The counters of an application since it was configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplicationStats {
    /// None for all clients without a name.
    pub name: Option<ApplicationName>,
    /// Requests per second that are reserved for the application.
    pub rps: u32,
    /// Requests that the quotas admitted.
    pub requests: u64,
    /// Messages that the daemon has taken.
    pub published: Volume,
    /// Rejections, in the order of [`Reason::ALL`].
    pub rejected: [u64; Reason::ALL.len()],
}

/// The share that a session uses. Daemons use none. Valid until the configuration changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShareIndex(Option<usize>);

/// The position of the share of all unnamed clients.
const UNNAMED_SHARE: usize = 0;

#[derive(Debug)]
struct Share {
    /// None for the share of the unnamed clients.
    identity: Option<SpiffeId>,
    bucket: TokenBucket,
    /// The same rate for messages alone. Only this bucket goes into debt, so that subscriptions and reads go on.
    chunks: TokenBucket,
    /// Whether the application has a configured rate, which it can't exceed by borrowing.
    has_fixed_rate: bool,
    inflight: u32,
    usage: Usages,
    stats: ApplicationStats,
}

/// The quota of the whole daemon, and its shares.
#[derive(Debug)]
pub(crate) struct SharedQuota {
    /// The limits of the whole daemon on requests per second and in flight. They apply in addition to a share.
    total: Quota,
    /// Detects *stalled* requests, which stay in flight for a whole tick of one second.
    stalls: Stalls,
    /// How many requests in flight made progress before the last tick. These don't count as stalled. They are uploads
    /// of objects, which may take long, while the daemon is sending objects.
    progressing: u32,
    /// The share of the unnamed clients, followed by a share for each configured application.
    shares: Vec<Share>,
    /// Requests in flight that are reserved for each share.
    reserved_inflight: u32,
}

impl SharedQuota {
    pub(crate) fn new(config: &DaemonConfig, now: Millis) -> Self {
        let total = Quota::new(Scope::Daemon, config.overlay.rps, config.overlay.inflight, now);
        let mut quota =
            Self { total, stalls: Stalls::default(), progressing: 0, shares: Vec::new(), reserved_inflight: 0 };
        quota.handle_config(config, now);
        quota
    }

    /// Applies changed limits and applications. Call [`Self::assign`] for every session afterwards.
    pub(crate) fn handle_config(&mut self, config: &DaemonConfig, now: Millis) {
        self.total.resize(Scope::Daemon, config.overlay.rps, config.overlay.inflight, now);

        // There is one entry for each share. None stands for the unnamed clients.
        let entries = || std::iter::once(None).chain(config.applications.iter().map(Some));
        let fixed_rps = |entry: Option<&Application>| entry.and_then(|application| application.rps);
        let divide = |total: u32, parts: usize| (total / u32::try_from(parts).unwrap_or(u32::MAX)).max(1);

        // Fixed rates are subtracted first. The other shares divide the remainder equally.
        let remaining_rps = entries().filter_map(fixed_rps).fold(config.overlay.rps, u32::saturating_sub);
        let flexible_shares = entries().filter(|entry| fixed_rps(*entry).is_none()).count();
        let equal_rps = divide(remaining_rps, flexible_shares);
        // Reserve only a quarter. Together with the half that may be borrowed, this stays below the load at which the
        // daemon begins to reject writes.
        self.reserved_inflight = divide(config.overlay.inflight / 4, entries().count());

        // An existing application keeps its token bucket and its counters.
        let share = |entry: Option<&Application>| {
            let name = entry.map(|application| application.name.clone());
            let rps = fixed_rps(entry).unwrap_or(equal_rps);
            let old = self.shares.iter().find(|share| share.stats.name == name);
            Share {
                identity: entry.map(|application| application.identity.clone()),
                bucket: old.map_or_else(|| TokenBucket::new(rps, rps, now), |old| old.bucket.resized(rps, rps, now)),
                chunks: old.map_or_else(|| TokenBucket::new(rps, rps, now), |old| old.chunks.resized(rps, rps, now)),
                has_fixed_rate: fixed_rps(entry).is_some(),
                // `assign` adds each session's requests again.
                inflight: 0,
                usage: old.map(|old| old.usage).unwrap_or_default(),
                stats: ApplicationStats { name, rps, ..old.map(|old| old.stats.clone()).unwrap_or_default() },
            }
        };
        self.shares = entries().map(share).collect();
    }

    /// Finds the share of a session, and adds its requests in flight to it.
    /// The session keeps the index for its later requests.
    pub(crate) fn assign(&mut self, principal: &Principal, inflight: u32) -> ShareIndex {
        let index = match principal {
            // A client on the Unix socket has no certificate, and so no identity that could name an application.
            Principal::Local => ShareIndex(Some(UNNAMED_SHARE)),
            Principal::Certificate(identity) if identity.is_client() => {
                let position = self.shares.iter().position(|share| share.identity.as_ref() == Some(identity));
                ShareIndex(Some(position.unwrap_or(UNNAMED_SHARE)))
            }
            // The certificate is a daemon's.
            Principal::Certificate(_) => ShareIndex(None),
        };
        if let Some(share) = self.share_mut(index) {
            share.inflight = share.inflight.saturating_add(inflight);
        }
        index
    }

    pub(crate) fn is_divided(&self) -> bool {
        self.shares.len() > 1
    }

    /// Checks that another request may be in flight. For `utilization`, see `BORROW_BELOW_PERCENT`.
    ///
    /// # Errors
    /// 429, with the time to wait.
    pub(crate) fn check_slot(&self, index: ShareIndex, utilization: u8) -> Result<(), Rejection> {
        let would_borrow = self.share(index).is_some_and(|share| share.inflight >= self.reserved_inflight);
        if self.is_divided() && would_borrow && utilization >= BORROW_BELOW_PERCENT {
            let rejection = Rejection::retry_after(Status::QuotaExhausted, SHARE_IN_FLIGHT, RETRY_SOON_MS);
            return Err(rejection.capped_by(Setting::Inflight));
        }
        self.total.check_slot()
    }

    /// Takes one token from the daemon's rate limit, and one from the share. For `utilization`, see
    /// `BORROW_BELOW_PERCENT`.
    ///
    /// # Errors
    /// 429, with the time to wait.
    pub(crate) fn take_rate(&mut self, index: ShareIndex, utilization: u8, now: Millis) -> Result<(), Rejection> {
        self.check_bucket(index, |share| &share.bucket, utilization, now)?;
        self.total.take_rate(now)?;
        // The share pays only once the daemon's limit has admitted the request.
        if let Some(share) = self.share_mut(index) {
            share.bucket.take(now);
        }
        Ok(())
    }

    /// Checks that a share has paid for its earlier messages.
    pub(crate) fn check_debt(&self, index: ShareIndex, utilization: u8, now: Millis) -> Result<(), Rejection> {
        self.check_bucket(index, |share| &share.chunks, utilization, now)
    }

    /// Like [`Self::check_debt`], after the last chunk of a message. That was admitted at its Begin, so only a real debt
    /// refuses it, and not an empty bucket. Otherwise, small messages would starve it.
    pub(crate) fn check_new_debt(&self, index: ShareIndex, utilization: u8, now: Millis) -> Result<(), Rejection> {
        let is_in_debt = self.share(index).is_some_and(|share| share.chunks.wait_for(0, now) > 0);
        if is_in_debt { self.check_debt(index, utilization, now) } else { Ok(()) }
    }

    /// Charges a share for the chunks of a published message. A share that may borrow gets into no debt.
    pub(crate) fn charge_chunks(&mut self, index: ShareIndex, chunks: u32, utilization: u8, now: Millis) {
        let may_borrow = self.share(index).is_some_and(|share| self.may_borrow(share, utilization, now));
        let Some(share) = self.share_mut(index) else { return };
        // The request has paid for the first one.
        for _ in 1..chunks {
            share.bucket.take(now);
        }
        if !may_borrow {
            share.chunks.charge(chunks, now);
        }
    }

    fn check_bucket(
        &self,
        index: ShareIndex,
        bucket: fn(&Share) -> &TokenBucket,
        utilization: u8,
        now: Millis,
    ) -> Result<(), Rejection> {
        // The session of another daemon has no share.
        let Some(share) = self.share(index) else { return Ok(()) };
        let wait_ms = bucket(share).wait_ms(now);
        if wait_ms == 0 || self.may_borrow(share, utilization, now) {
            return Ok(());
        }
        let (setting, message) =
            if share.has_fixed_rate { (Setting::ApplicationRps, OWN_RATE) } else { (Setting::Rps, SHARE_OF_RATE) };
        Err(Rejection::retry_after(Status::QuotaExhausted, message, wait_ms).capped_by(setting))
    }

    fn may_borrow(&self, share: &Share, utilization: u8, now: Millis) -> bool {
        let has_spare_capacity = utilization < BORROW_BELOW_PERCENT && self.total.has_spare_rate(now);
        !self.is_divided() || (!share.has_fixed_rate && has_spare_capacity)
    }

    /// What an application has recently published. None for unnamed clients, which have nothing in common.
    pub(crate) fn usage_mut(&mut self, index: ShareIndex) -> Option<&mut Usages> {
        let share = self.share_mut(index).filter(|share| share.identity.is_some())?;
        Some(&mut share.usage)
    }

    /// Counts an admitted request for the application's metrics.
    pub(crate) fn count_request(&mut self, index: ShareIndex) {
        if let Some(share) = self.share_mut(index) {
            share.stats.requests += 1;
        }
    }

    /// Admits a request that may stay in flight for long: within the share's reserve, or else while less than half of
    /// the daemon's slots are taken. The other half is kept for short requests.
    ///
    /// An example is a message in chunks, whose client decides how long it keeps the slot. `check_slot` applies as
    /// well.
    pub(crate) fn admit_long(&self, index: ShareIndex) -> Result<(), Rejection> {
        let is_reserved = self.share(index).is_some_and(|share| share.inflight < self.reserved_inflight);
        if self.is_divided() && is_reserved { Ok(()) } else { self.total.admit_long() }
    }

    pub(crate) fn enter(&mut self, index: ShareIndex) {
        self.total.enter();
        if let Some(share) = self.share_mut(index) {
            share.inflight = share.inflight.saturating_add(1);
        }
    }

    pub(crate) fn leave(&mut self, index: ShareIndex, requests: u32) {
        self.total.leave(requests);
        self.stalls.handle_answered(requests);
        if let Some(share) = self.share_mut(index) {
            share.inflight = share.inflight.saturating_sub(requests);
        }
    }

    /// Updates the detection of stalls, once a second. `progressing` requests in flight have made progress meanwhile.
    pub(crate) fn handle_tick(&mut self, progressing: u32) {
        self.progressing = progressing;
        self.stalls.handle_tick(self.total.inflight().saturating_sub(progressing));
    }

    /// The utilization of the limit on requests in flight, in percent, or 0 unless some request has waited for a whole
    /// tick. Newer requests count too, so that the daemon can shed writes before it becomes unready.
    ///
    /// Taken slots alone show no overload: a fast client keeps them all taken, although each request is answered at
    /// once.
    pub(crate) fn stalled_utilization(&self) -> u8 {
        if self.stalls.has_overdue() { self.total.utilization_without(self.progressing) } else { 0 }
    }

    pub(crate) fn count_published(&mut self, index: ShareIndex, size: u32) {
        if let Some(share) = self.share_mut(index) {
            share.stats.published.add_message(size);
        }
    }

    pub(crate) fn count_rejection(&mut self, index: ShareIndex, reason: Reason) {
        if let Some(count) = self.share_mut(index).and_then(|share| share.stats.rejected.get_mut(reason as usize)) {
            *count += 1;
        }
    }

    pub(crate) fn total(&self) -> &Quota {
        &self.total
    }

    pub(crate) fn name(&self, index: ShareIndex) -> Option<&ApplicationName> {
        self.share(index)?.stats.name.as_ref()
    }

    pub(crate) fn stats(&self) -> impl Iterator<Item = &ApplicationStats> {
        self.shares.iter().map(|share| &share.stats)
    }

    fn share(&self, index: ShareIndex) -> Option<&Share> {
        self.shares.get(index.0?)
    }

    fn share_mut(&mut self, index: ShareIndex) -> Option<&mut Share> {
        self.shares.get_mut(index.0?)
    }
}
