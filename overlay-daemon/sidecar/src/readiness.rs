//! Whether the open subscriptions are current: for `GET /readyz`, the gauge and the log.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use overlay_formats::doubt::describe;
use overlay_process::stderr;
use overlay_protocol::counts::Cause;
use overlay_protocol::doubt::Doubt;

use super::metrics::Metrics;
use super::problem::Problem;

/// What one subscription counts as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Current,
    /// It is behind because it resumes, which is no news for the log.
    Resuming,
    InDoubt(Doubt),
}

impl Status {
    fn new(doubt: Option<Doubt>, is_resuming: bool) -> Self {
        match doubt {
            None => Self::Current,
            Some(Doubt { cause: Cause::Behind, .. }) if is_resuming => Self::Resuming,
            Some(doubt) => Self::InDoubt(doubt),
        }
    }

    fn cause(self) -> Option<Cause> {
        match self {
            Self::Current => None,
            Self::Resuming => Some(Cause::Behind),
            Self::InDoubt(doubt) => Some(doubt.cause),
        }
    }
}

/// Decides what the log says: each cause once, until all subscriptions are current again.
#[derive(Debug, Default)]
struct Log {
    current: usize,
    not_current: usize,
    logged: BTreeSet<Cause>,
}

impl Log {
    /// A subscription has opened, changed or closed. Returns the line for that, if any.
    fn handle_change(&mut self, before: Option<Status>, after: Option<Status>) -> Option<String> {
        if let Some(after) = after {
            *self.count(after) += 1;
        }
        if let Some(before) = before {
            *self.count(before) -= 1;
        }
        if let Some(Status::InDoubt(doubt)) = after {
            // No warning: scaling causes doubt for a moment. If it lasts, an alert fires.
            return self.logged.insert(doubt.cause).then(|| format!("subscriptions are {}", describe(doubt)));
        }
        let has_recovered = self.not_current == 0 && self.current > 0 && !std::mem::take(&mut self.logged).is_empty();
        has_recovered.then(|| "all subscriptions are current again".to_owned())
    }

    fn count(&mut self, status: Status) -> &mut usize {
        if status == Status::Current { &mut self.current } else { &mut self.not_current }
    }
}

/// The state of all open subscriptions.
#[derive(Debug)]
pub(super) struct Readiness {
    metrics: Arc<Metrics>,
    /// Its lock also guards the gauges, so that a subscription never counts for no cause between two.
    log: Mutex<Log>,
}

impl Readiness {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self { metrics, log: Mutex::default() }
    }

    /// The answer to `GET /readyz`.
    pub(super) fn check(&self) -> Result<&'static str, Problem> {
        let _guard = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        let fails = |cause: &Cause| self.metrics.not_current(*cause).get() > 0;
        Cause::ALL.into_iter().find(fails).map_or(Ok("ok\n"), |cause| {
            Err(Problem::unavailable(format!("a subscription is not current ({}): {}", cause.label(), cause.detail())))
        })
    }

    fn handle_change(&self, before: Option<Status>, after: Option<Status>) {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        for (status, change) in [(after, 1), (before, -1)] {
            if let Some(cause) = status.and_then(Status::cause) {
                self.metrics.not_current(cause).add(change);
            }
        }
        if let Some(line) = log.handle_change(before, after) {
            stderr::print_line(format_args!("{line}"));
        }
    }
}

/// Counts one subscription until it is dropped.
#[derive(Debug)]
pub(super) struct Member {
    readiness: Arc<Readiness>,
    status: Status,
}

impl Member {
    pub(super) fn new(readiness: Arc<Readiness>, doubt: Option<Doubt>) -> Self {
        let status = Status::new(doubt, true);
        readiness.handle_change(None, Some(status));
        Self { readiness, status }
    }

    pub(super) fn set(&mut self, doubt: Option<Doubt>, is_resuming: bool) {
        let before = std::mem::replace(&mut self.status, Status::new(doubt, is_resuming));
        self.readiness.handle_change(Some(before), Some(self.status));
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.readiness.handle_change(Some(self.status), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn doubt(cause: Cause) -> Option<Doubt> {
        Some(Doubt { cause, since_unix_ms: 0 })
    }

    #[test]
    fn every_cause_fails_the_check() {
        let readiness = Arc::new(Readiness::new(Arc::new(Metrics::new().unwrap())));
        for cause in Cause::ALL {
            let _member = Member::new(Arc::clone(&readiness), doubt(cause));
            assert!(readiness.check().is_err(), "{cause:?}");
        }
        assert!(readiness.check().is_ok());
    }

    #[test]
    fn the_log_names_a_cause_once_and_says_when_all_are_current() {
        let [current, resuming, cut] =
            [None, doubt(Cause::Behind), doubt(Cause::Partition)].map(|doubt| Some(Status::new(doubt, true)));
        let mut log = Log::default();
        for (before, after, want) in [
            (None, resuming, None),
            (resuming, current, None),
            (current, cut, Some("subscriptions")),
            (None, cut, None),
            (cut, current, None),
            (cut, current, Some("all")),
            (current, None, None),
        ] {
            let line = log.handle_change(before, after);
            assert_eq!(line.as_deref().and_then(|line| line.split([':', ' ']).next()), want);
        }
    }
}
