//! What every part of the engine works with: the time, the limits, the links, and what it has to report.

use super::events::{Key, ObjectStats, Warning};
use super::links::Links;
use super::names::Names;
use super::removal::Removals;
use crate::config::ObjectLimits;
use crate::identity::TenantId;
use crate::object::{Description, Need, TTL_MS};
use crate::status::{Rejection, Status};
use crate::time::Time;

/// How far another daemon's clock may be ahead. Later times are inventions, which could block a name for good.
pub(super) const MAX_SKEW_MS: u64 = 3_600_000;

pub(super) const STOPPING: Rejection = Rejection::retry_after(Status::Unavailable, "the daemon is stopping", 100);

#[derive(Debug)]
pub(super) struct Context {
    /// The time of the current call.
    pub(super) time: Time,
    pub(super) limits: ObjectLimits,
    pub(super) is_draining: bool,
    pub(super) links: Links,
    pub(super) removals: Removals,
    pub(super) names: Names,
    pub(super) warnings: Vec<Warning>,
    /// The counters among the statistics.
    pub(super) totals: ObjectStats,
}

impl Context {
    /// Whether an object of this tenant is within a possible lifetime, and was not removed.
    pub(super) fn is_alive(&self, key: Key, description: &Description) -> bool {
        let put_times = self.removals.removed_at_ms(key) + 1..self.time.unix_ms + MAX_SKEW_MS;
        put_times.contains(&description.put_at_ms) && self.is_possible_expiry(description.expires_at_ms)
    }

    /// Whether only values that are gone have kept an object until now. It then makes way for others.
    pub(super) fn is_spare(&self, key: Key, description: &Description) -> bool {
        let is_released = description.lease.is_some_and(|lease| lease.claim.need == Need::Released);
        is_released && description.promised_until_ms() <= self.time.unix_ms && !self.names.contains(key)
    }

    /// Whether this daemon and its peers can all answer a roll call, and no copy is about to leave with one of them.
    pub(super) fn is_settled(&self, tenant: TenantId) -> bool {
        !self.is_draining && self.links.are_settled(tenant)
    }

    pub(super) fn is_possible_expiry(&self, at_ms: u64) -> bool {
        (self.time.unix_ms + 1..self.time.unix_ms + MAX_SKEW_MS + TTL_MS.end()).contains(&at_ms)
    }
}
