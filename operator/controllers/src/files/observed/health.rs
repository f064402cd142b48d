//! Judges whether a change of its files has harmed a pod's program. Performs no I/O.
//!
//! A program can accept a new version and then fail on it, but programs also fail for other reasons. For example, a
//! crash three seconds after the change is probably caused by it, and a crash after two hours is not. So a failure is
//! blamed on a version only if the program has run with it for at most [`ATTRIBUTION_WINDOW`].
//!
//! The rules use only times that the kubelet records, so a new leader comes to the same result as the previous leader.

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::vitals::{Crash, Vitals};
use crate::files::timing::{ATTRIBUTION_WINDOW, MIN_RECOVERY};

/// The health of a program since a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health<'a> {
    Healthy,
    /// The program has started after the change, and is not ready yet.
    Starting,
    /// The program has started after the change, and has not become ready in time.
    NeverReady,
    /// The program has turned unready soon after it got the version.
    TurnedUnready,
    /// The program turned unready before the change, or long after it.
    OtherwiseUnready,
    /// This container has crashed soon after it got the version, and has not recovered.
    Crashing(&'a str),
    /// Like `Crashing`, in a pod that was already unready before the change. The crash may have an older cause, so the
    /// status excuses it if another pod of the same template is healthy.
    StillCrashing(&'a str),
}

impl Vitals {
    /// Judges the time from `changed_at`, when the files have changed, until `now`.
    pub(crate) fn health(&self, changed_at: Timestamp, now: Timestamp) -> Health<'_> {
        // Crashes come first, because a container may be ready between two of them.
        let was_unready = self.unready_since.is_some_and(|since| since < changed_at);
        if let Some(crash) = &self.last_crash
            && crash.counts_against(changed_at, self.min_recovery(), now)
        {
            let container = &crash.container;
            return if was_unready { Health::StillCrashing(container) } else { Health::Crashing(container) };
        }

        let Some(unready_since) = self.unready_since else { return Health::Healthy };
        if was_unready {
            return Health::OtherwiseUnready;
        }
        // No container runs, and no crash counts against the version. So nothing ties the trouble to the change.
        let Some(started) = self.started else { return Health::OtherwiseUnready };
        // The program has not been ready since its start. It gets `ATTRIBUTION_WINDOW` to become ready.
        let is_unready_since_start = unready_since <= started;
        if is_unready_since_start {
            let is_overdue = now.duration_since(started) > ATTRIBUTION_WINDOW;
            return if is_overdue { Health::NeverReady } else { Health::Starting };
        }
        // The program was ready first. It has run with the version since the change, or since a later start.
        let healthy_time = unready_since.duration_since(started.max(changed_at));
        if healthy_time > ATTRIBUTION_WINDOW { Health::OtherwiseUnready } else { Health::TurnedUnready }
    }

    /// Whether the program has run too briefly to prove that a version works on which other pods have failed.
    ///
    /// The successor of a pod in a crash loop looks healthy until its own first crash.
    pub(crate) fn has_just_started(&self, now: Timestamp) -> bool {
        self.started.is_some_and(|started| now.duration_since(started) < self.min_recovery())
    }

    /// The time, possibly in the future, at which this pod proves that the program can start with the changed files.
    /// None if the program has started before the change.
    ///
    /// A program that survives a reload may still be unable to start with the version. The status asks this of healthy
    /// pods. It does not blame the version for a pod of the same template that was created after the proof.
    pub(crate) fn start_is_proven_at(&self, changed_at: Timestamp) -> Option<Timestamp> {
        let started = self.started.filter(|started| *started > changed_at)?;
        started.checked_add(ATTRIBUTION_WINDOW).ok()
    }

    /// The least time that a container must run after a crash to count as recovered.
    ///
    /// A broken container keeps running until its liveness probe fails, so it must outlive that probe by a margin.
    fn min_recovery(&self) -> SignedDuration {
        ATTRIBUTION_WINDOW.min(self.liveness_delay + MIN_RECOVERY)
    }
}

impl Crash {
    /// Whether the change may have caused this crash, and the container has not recovered yet.
    fn counts_against(&self, changed_at: Timestamp, min_recovery: SignedDuration, now: Timestamp) -> bool {
        // Only the part of the run with the changed files counts.
        let time_to_crash = self.ended.duration_since(self.started.max(changed_at));
        if self.ended < changed_at || time_to_crash > ATTRIBUTION_WINDOW {
            return false;
        }
        // A container in a crash loop may be ready in each run. So the new run must last twice as long as it took the
        // previous run to crash.
        let recovery_time = min_recovery.max(time_to_crash * 2);
        self.restarted.is_none_or(|restarted| now.duration_since(restarted) < recovery_time)
    }
}

#[cfg(test)]
mod tests;
