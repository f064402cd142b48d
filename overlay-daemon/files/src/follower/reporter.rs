//! Writes a follower's [`Report`] to the mesh, where `value status` and the operator read it.
//!
//! A report has a lifetime, so that a killed follower drops out of the status. The reporter therefore writes when the
//! report changes, before it expires, and after the mesh has lost its data. A failed write never stops the follower.

use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use overlay_client::{SetOptions, Topic, ValueError, Values};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::options::{FollowOptions, Reload, ReportOptions};
use super::tracker::Tracked;
use crate::changes::is_mistake;
use crate::log::Log;
use crate::report::{Answer, ApplyOutcome, Author, FORMAT, Guidance, Report, application_of, report_right};
use crate::retry::Backoff;
use crate::timing::LONGEST_REPORT_PAUSE;

/// How long a follower that stops tries to remove its report.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Reporter<'a> {
    values: &'a Values,
    following: &'a FollowOptions,
    options: &'a ReportOptions,
    log: &'a Log,
    /// The key of the report that the mesh may have.
    written: Option<Topic>,
    /// When this follower first reported since the mesh last lost data: see [`Report::since_ms`].
    since_ms: Option<u64>,
    has_warned: bool,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(
        values: &'a Values,
        following: &'a FollowOptions,
        options: &'a ReportOptions,
        log: &'a Log,
    ) -> Self {
        Self { values, following, options, log, written: None, since_ms: None, has_warned: false }
    }

    /// Keeps the report current until the future is dropped.
    pub(super) async fn run(
        &mut self,
        mut outcomes: watch::Receiver<ApplyOutcome>,
        mut tracked: watch::Receiver<Tracked>,
    ) -> Infallible {
        // A write can't succeed before a daemon has answered the watch.
        let mut remembers_since = wait_for(&mut tracked, |tracked| tracked.remembers_since.is_some()).await;
        let mut backoff = Backoff::up_to(LONGEST_REPORT_PAUSE);
        loop {
            let outcome = outcomes.borrow_and_update().clone();
            let guidance = tracked.borrow().selector.guidance();
            let pause = match self.write(outcome, guidance).await {
                Ok(()) => {
                    backoff.reset();
                    self.renewal_interval()
                }
                // The tracker already warns about an unreachable mesh.
                Err(ValueError::Unavailable(_) | ValueError::Unconfirmed(_)) => backoff.next_pause(),
                Err(error) => {
                    self.warn_once(&error);
                    self.renewal_interval()
                }
            };
            // Write again when the report changes, the mesh loses data (`remembers_since` advances), or the pause ends.
            let has_news =
                move |now: &Tracked| now.remembers_since != remembers_since || now.selector.guidance() != guidance;
            tokio::select! {
                Ok(()) = outcomes.changed() => {}
                next = wait_for(&mut tracked, has_news) => {
                    let has_lost_data = next != remembers_since;
                    if has_lost_data {
                        self.since_ms = None;
                    }
                    remembers_since = next;
                }
                () = sleep(pause) => {}
            }
        }
    }

    /// Less than half the lifetime, so that one renewal may fail. The jitter spreads followers that started together.
    fn renewal_interval(&self) -> Duration {
        self.options.ttl.mul_f64(0.33 + 0.12 * fastrand::f64())
    }

    /// Writes one report. `outcome` is the result of applying the key. `guidance` tells the operator what this follower
    /// knows about [targets](crate::target) and the kubelet's volume.
    async fn write(&mut self, outcome: ApplyOutcome, guidance: Guidance) -> Result<(), ValueError> {
        // Reread the token each time, since a new token may name another prefix for reports.
        let token = self.options.token.read().map_err(|error| ValueError::Invalid(error.to_string()))?;
        let author = Author { application: &application_of(&token), name: &self.options.name };
        let key = author.report_key(&self.following.key, &self.following.path);
        let key = key.ok_or_else(|| ValueError::Invalid("its name can't be a part of a key".to_owned()))?;
        // `answer` says how the program confirms a version. Whether it has done so is in `outcome`.
        let answer = Some(match self.following.reload {
            Some(Reload::Notify(_)) => Answer::Accepted,
            Some(Reload::Exec(_) | Reload::Signal(_)) => Answer::Told,
            None => Answer::Unasked,
        });
        let report = Report {
            format: FORMAT,
            key: self.following.key.to_string(),
            outcome,
            guidance,
            answer,
            since_ms: self.since_ms,
        };
        let content = serde_json::to_vec(&report).map_err(|error| ValueError::Invalid(error.to_string()))?;
        let options = SetOptions::default().with_content_type("application/json").with_ttl(self.options.ttl);
        // Remember the key first: a failed or cancelled write may still reach the mesh, and must be withdrawn.
        self.written = Some(key.clone());
        let value = self.values.clone().in_sessions_of_watches().set(&key, &content, options).await?;
        self.since_ms.get_or_insert(value.version().unix_ms());
        self.has_warned = false;
        Ok(())
    }

    /// Warns once until a write succeeds again. Also cancels [`Self::withdraw`] if the deletion would be rejected.
    fn warn_once(&mut self, error: &ValueError) {
        // If the mesh rejects the request or the token, it would reject the deletion too.
        if is_mistake(error) {
            self.written = None;
        }
        if self.has_warned {
            return;
        }
        self.has_warned = true;
        let cause = match error {
            ValueError::Rejected(rejection) if rejection.code == 403 => {
                format!("add '{}' to values.write of its token", report_right("APPLICATION"))
            }
            error => error.to_string(),
        };
        self.log.warn(format!("this follower cannot report, so 'value status' does not know it: {cause}"));
    }

    /// Removes the report, so that no status waits for this follower. If that fails, the report expires.
    pub(super) async fn withdraw(&mut self) {
        if let Some(key) = self.written.take() {
            let _ = timeout(WITHDRAW_TIMEOUT, self.values.delete(&key, SetOptions::default())).await;
        }
    }
}

/// Waits for a condition, and returns [`Tracked::remembers_since`]. Never returns if the tracker has ended.
async fn wait_for(tracked: &mut watch::Receiver<Tracked>, condition: impl Fn(&Tracked) -> bool) -> Option<SystemTime> {
    let changed = tracked.wait_for(condition).await.map(|tracked| tracked.remembers_since);
    match changed {
        Ok(remembers_since) => remembers_since,
        Err(_) => std::future::pending().await,
    }
}
