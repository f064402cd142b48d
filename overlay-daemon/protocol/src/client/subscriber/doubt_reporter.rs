//! An application must be told when its subscription is not current. But every restart of a daemon interrupts
//! subscriptions for a moment, and warnings about that would be noise. So a doubt that a restart may cause is reported
//! only if it lasts for [`GRACE_MS`]. Any other is reported at once.
//!
//! A process that was frozen notices its doubt late. So no grace period lasts beyond the *deadline*, at which the last
//! answer of a daemon is too old for the promise.

use crate::counts::Cause;
use crate::doubt::{Doubt, GRACE_MS};
use crate::time::{Millis, Time};

/// The doubt that a subscription has, and the one that it reports.
#[derive(Debug)]
pub(super) struct DoubtReporter {
    actual: Option<Doubt>,
    reported: Option<Doubt>,
    /// When the grace period ends, if one is running.
    report_at: Option<Millis>,
    /// No grace period of a subscription that says that it is current ends later than this.
    pub(super) deadline: Millis,
}

impl DoubtReporter {
    /// The state of a subscription that no daemon has accepted yet.
    pub(super) fn new(time: Time) -> Self {
        let doubt = Some(Doubt { cause: Cause::Disconnected, since_unix_ms: time.unix_ms });
        Self { actual: doubt, reported: doubt, report_at: None, deadline: time.now }
    }

    pub(super) fn actual_cause(&self) -> Option<Cause> {
        self.actual.map(|doubt| doubt.cause)
    }

    pub(super) fn reported(&self) -> Option<Doubt> {
        self.reported
    }

    /// The subscription is current.
    pub(super) fn clear(&mut self) {
        self.actual = None;
        self.report_now();
    }

    /// The subscription is not current, and this cause has held for `age_ms`.
    pub(super) fn set(&mut self, cause: Cause, age_ms: u64, time: Time) {
        let cause_since = time.unix_ms.saturating_sub(age_ms);
        let since_unix_ms = match self.actual {
            None => cause_since,
            Some(before) if before.cause == cause => before.since_unix_ms,
            Some(before) => before.since_unix_ms.min(cause_since),
        };
        self.actual = Some(Doubt { cause, since_unix_ms });

        let may_be_restart =
            matches!(cause, Cause::Disconnected | Cause::Behind | Cause::Starting | Cause::UnknownPosition);
        if may_be_restart && self.reported.is_none() {
            self.report_at.get_or_insert(time.now.after(GRACE_MS).min(self.deadline));
            self.handle_timeout(time.now);
        } else {
            self.report_now();
        }
    }

    /// Reports the actual doubt without further delay.
    pub(super) fn report_now(&mut self) {
        self.reported = self.actual;
        self.report_at = None;
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.report_at
    }

    pub(super) fn handle_timeout(&mut self, now: Millis) {
        if self.report_at.is_some_and(|at| at <= now) {
            self.report_now();
        }
    }
}
