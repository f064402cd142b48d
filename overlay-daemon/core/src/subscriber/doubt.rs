//! Whether a subscription is current, and when it says that it is not.

use crate::counts::Cause;
use crate::time::{Millis, Time};

/// Without any frame for so many milliseconds, a subscription is not current. Its client pings after 5 s.
pub const SILENCE_MS: u64 = 7_500;
/// Milliseconds for which a subscription keeps quiet about what every restart of a daemon causes.
pub(crate) const GRACE_MS: u64 = 1_500;

/// Why a subscription may lack messages that were accepted more than 10 s ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The present cause.
    pub cause: Cause,
    /// Since when it is not current, in milliseconds since 1970.
    pub since_unix_ms: u64,
}

/// The doubt that a subscription has, and the one that it reports.
#[derive(Debug)]
pub(super) struct DoubtState {
    actual: Option<Doubt>,
    reported: Option<Doubt>,
    /// When `actual` is reported, if it is not yet.
    report_at: Option<Millis>,
}

/// Whether a subscription works as well as its mesh allows.
fn is_settled(doubt: Option<Doubt>) -> bool {
    doubt.is_none_or(|doubt| doubt.cause == Cause::OlderPeer)
}

impl DoubtState {
    /// The state of a subscription that no daemon has accepted yet.
    pub(super) fn new(time: Time) -> Self {
        let doubt = Some(Doubt { cause: Cause::Disconnected, since_unix_ms: time.unix_ms });
        Self { actual: doubt, reported: doubt, report_at: None }
    }

    pub(super) fn actual(&self) -> Option<Cause> {
        self.actual.map(|doubt| doubt.cause)
    }

    pub(super) fn reported(&self) -> Option<Doubt> {
        self.reported
    }

    /// Sets the cause, and for how many milliseconds it has held.
    pub(super) fn set(&mut self, doubt: Option<(Cause, u64)>, time: Time) {
        let before = self.actual;
        self.actual = doubt.map(|(cause, for_ms)| {
            let since = time.unix_ms.saturating_sub(for_ms);
            let since_unix_ms = match before {
                Some(before) if before.cause == cause => before.since_unix_ms,
                Some(before) if before.cause != Cause::OlderPeer => before.since_unix_ms.min(since),
                _ => since,
            };
            Doubt { cause, since_unix_ms }
        });
        let may_pass = matches!(
            self.actual(),
            Some(Cause::Disconnected | Cause::Behind | Cause::Starting | Cause::UnknownPosition)
        );
        if may_pass && is_settled(self.reported) {
            self.report_at.get_or_insert(time.now.after(GRACE_MS));
            self.handle_timeout(time.now);
        } else {
            self.report();
        }
    }

    /// Reports the actual doubt without further delay.
    pub(super) fn report(&mut self) {
        (self.reported, self.report_at) = (self.actual, None);
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.report_at
    }

    pub(super) fn handle_timeout(&mut self, now: Millis) {
        if self.report_at.is_some_and(|at| at <= now) {
            self.report();
        }
    }
}
