//! What every part of the engine works with: the time, the limits, the links, and what it has to report.

use super::events::{Key, ObjectStats, Warning};
use super::links::Links;
use super::removal::Removals;
use crate::config::ObjectLimits;
use crate::object::{Description, TTL_MS};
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

    pub(super) fn is_possible_expiry(&self, at_ms: u64) -> bool {
        (self.time.unix_ms + 1..self.time.unix_ms + MAX_SKEW_MS + TTL_MS.end()).contains(&at_ms)
    }
}
