//! Writes a follower's [`Report`] to the mesh, where `value status` and the operator read it.
//!
//! A report has a lifetime, so that a killed follower drops out of the status. The reporter therefore writes when the
//! report changes, before it expires, and after the mesh has lost its data. A failed write never stops the follower.

use std::convert::Infallible;
use std::time::Duration;

use overlay_client::{SetOptions, Topic, ValueError, Values};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::options::{FollowOptions, Reload, ReportOptions};
use super::tracker::Tracked;
use crate::changes::is_permanent_rejection;
use crate::log::Log;
use crate::report::{
    ApplyOutcome, Author, ConfirmationKind, FORMAT, Report, SelectionReport, application_of, report_right,
};
use crate::retry::backoff;
use crate::timing::LONGEST_REPORT_PAUSE;

/// How long a follower that stops tries to remove its report.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(2);
/// The code of a rejection because the token lacks a permission.
const FORBIDDEN: u16 = 403;

pub(super) struct Reporter<'a> {
    values: &'a Values,
    follow_options: &'a FollowOptions,
    options: &'a ReportOptions,
    log: &'a Log,
    /// The key of the last attempted write, which `withdraw` deletes. None if there is nothing that it could delete.
    key_to_withdraw: Option<Topic>,
    /// When this follower first reported since the mesh last lost data, in Unix milliseconds by the mesh's clock.
    /// After such a loss, a reader of the status can't know how many reports are still missing, so it waits a while for
    /// them. That wait counts from the earliest `since_ms` of all reports.
    since_ms: Option<u64>,
    /// Whether a failure has been logged since the last successful write.
    has_warned: bool,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(
        values: &'a Values,
        follow_options: &'a FollowOptions,
        options: &'a ReportOptions,
        log: &'a Log,
    ) -> Self {
        Self { values, follow_options, options, log, key_to_withdraw: None, since_ms: None, has_warned: false }
    }

    /// Keeps the report current until the future is dropped.
    pub(super) async fn run(
        &mut self,
        mut outcomes: watch::Receiver<ApplyOutcome>,
        mut tracked: watch::Receiver<Tracked>,
    ) -> Infallible {
        // A write can't succeed before a daemon has answered the watch.
        let mut remembers_since = wait_for_state(&mut tracked, Tracked::has_daemon_answered).await.remembers_since;
        let mut backoff = backoff(LONGEST_REPORT_PAUSE);
        loop {
            let outcome = outcomes.borrow_and_update().clone();
            let selection = tracked.borrow().selector.report();
            let pause = match self.write(outcome, selection).await {
                Ok(()) => {
                    backoff.reset();
                    self.renewal_interval()
                }
                // No daemon has answered or confirmed the write in time, so retry soon. The tracker already warns about
                // an unreachable mesh.
                Err(ValueError::Unavailable(_) | ValueError::Unconfirmed(_)) => backoff.next_delay(),
                Err(error) => {
                    // If the mesh rejects the request or the token, it would reject the deletion in `withdraw` too.
                    if is_permanent_rejection(&error) {
                        self.key_to_withdraw = None;
                    }
                    self.warn_once(&error);
                    self.renewal_interval()
                }
            };
            let has_news =
                move |state: &Tracked| state.remembers_since != remembers_since || state.selector.report() != selection;
            tokio::select! {
                Ok(()) = outcomes.changed() => {}
                latest = wait_for_state(&mut tracked, has_news) => {
                    let has_lost_data = latest.remembers_since != remembers_since;
                    if has_lost_data {
                        self.since_ms = None;
                    }
                    remembers_since = latest.remembers_since;
                }
                () = sleep(pause) => {}
            }
        }
    }

    /// Less than half the lifetime, so that one renewal may fail. The jitter spreads followers that started together.
    fn renewal_interval(&self) -> Duration {
        self.options.ttl.mul_f64(0.33 + 0.12 * fastrand::f64())
    }

    /// Writes one report, and remembers its key for [`Self::withdraw`].
    async fn write(&mut self, outcome: ApplyOutcome, selection: SelectionReport) -> Result<(), ValueError> {
        // The report's key contains the application, which is taken from the prefix that the token may write reports
        // to. Reread the token each time, since a new token may name another prefix.
        let token = self.options.token.read().map_err(|error| ValueError::Invalid(error.to_string()))?;
        let author = Author { application: &application_of(&token), name: &self.options.name };
        let key = author.report_key(&self.follow_options.key, &self.follow_options.path);
        let key = key.ok_or_else(|| ValueError::Invalid("its name can't be a part of a key".to_owned()))?;
        let report = Report {
            format: FORMAT,
            key: self.follow_options.key.to_string(),
            outcome,
            selection,
            confirmation: Some(self.confirmation_kind()),
            since_ms: self.since_ms,
        };
        let content = serde_json::to_vec(&report).map_err(|error| ValueError::Invalid(error.to_string()))?;
        let options = SetOptions::default().with_content_type("application/json").with_ttl(self.options.ttl);
        // Remember the key first: a failed or cancelled write may still reach the mesh, and must be withdrawn.
        self.key_to_withdraw = Some(key.clone());
        // Reuse the session of an open watch, which saves a handshake.
        let value = self.values.clone().in_sessions_of_watches().set(&key, &content, options).await?;
        // The version of the stored value has the mesh's time of this write.
        if self.since_ms.is_none() {
            self.since_ms = Some(value.version().unix_ms());
        }
        self.has_warned = false;
        Ok(())
    }

    /// How this follower's program confirms versions.
    fn confirmation_kind(&self) -> ConfirmationKind {
        match self.follow_options.reload {
            Some(Reload::Notify(_)) => ConfirmationKind::Accepted,
            Some(Reload::Exec(_) | Reload::Signal(_)) => ConfirmationKind::Told,
            None => ConfirmationKind::Unasked,
        }
    }

    /// Warns once until a write succeeds again.
    fn warn_once(&mut self, error: &ValueError) {
        if self.has_warned {
            return;
        }
        self.has_warned = true;
        let cause = match error {
            ValueError::Rejected(rejection) if rejection.code == FORBIDDEN => {
                format!("add '{}' to values.write of its token", report_right("APPLICATION"))
            }
            error => error.to_string(),
        };
        self.log.warn(format!("this follower cannot report, so 'value status' does not know it: {cause}"));
    }

    /// Removes the report, so that no status waits for this follower. If that fails, the report expires.
    pub(super) async fn withdraw(&mut self) {
        if let Some(key) = self.key_to_withdraw.take() {
            let _ = timeout(WITHDRAW_TIMEOUT, self.values.delete(&key, SetOptions::default())).await;
        }
    }
}

/// Waits until the tracker's state meets `condition`, and returns that state. Never returns if the tracker has ended.
async fn wait_for_state(tracked: &mut watch::Receiver<Tracked>, condition: impl Fn(&Tracked) -> bool) -> Tracked {
    let state = tracked.wait_for(condition).await.map(|state| state.clone());
    match state {
        Ok(state) => state,
        Err(_) => std::future::pending().await,
    }
}
