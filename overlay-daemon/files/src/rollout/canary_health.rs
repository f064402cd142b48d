//! Judges one pod that has the new version. None of this is saved, so a new leader begins the times again.

use std::time::Duration;

use super::facts::{Phase, Pod, PodReport};
use super::timing::DEADLINE;
use super::trial::Baseline;

/// How a pod fares with the new version. Each text is the rest of a sentence about the pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The pod has been ready with the version for this long.
    Healthy(Duration),
    /// The text says what is missing.
    Awaited(String),
    /// It has been missing for too long.
    Overdue(String),
    /// The pod has lost its node, or has not reported for so long that another pod takes its place.
    Lost,
    /// The text says how.
    Failed(String),
}

/// The times of one pod. Call [`CanaryHealth::observe`] before each verdict.
#[derive(Clone, Debug, Default)]
pub(super) struct CanaryHealth {
    /// A failure counts even if the pod recovers.
    failure: Option<String>,
    applied_at: Option<Duration>,
    reporting_since: Option<Duration>,
    refusing_since: Option<Duration>,
    silent_since: Option<Duration>,
    healthy_since: Option<Duration>,
    /// The pod at the last look.
    last_seen: Option<Baseline>,
}

impl CanaryHealth {
    pub(super) fn restart_observation(&mut self) {
        self.healthy_since = None;
        self.reporting_since = None;
    }

    /// `report` is None while reports can't be had. A canary can then fail, but no time counts for or against it.
    pub(super) fn observe(&mut self, pod: &Pod, report: Option<&PodReport>, now: Duration) {
        let lasting = |since: Option<Duration>, holds: bool| holds.then(|| since.unwrap_or(now));
        let has_applied = report == Some(&PodReport::Applied);
        if has_applied {
            self.applied_at.get_or_insert(now);
        }
        // A pod in a crash loop may be ready at every look.
        if self.last_seen != Some(Baseline::of(pod)) {
            self.last_seen = Some(Baseline::of(pod));
            self.healthy_since = None;
        }
        // A ready pod that loses the version, as after a network partition, gets its time to take it again.
        if self.healthy_since.is_some() && pod.is_ready() && !has_applied {
            self.reporting_since = None;
        }
        self.healthy_since = lasting(self.healthy_since, has_applied && pod.is_ready() && !pod.is_hanging);
        self.reporting_since = lasting(self.reporting_since, report.is_some_and(PodReport::obeys_targets));
        self.refusing_since = lasting(self.refusing_since, matches!(report, Some(PodReport::Refused(_))));
        self.silent_since = lasting(self.silent_since, report.is_some_and(|report| !report.obeys_targets()));
    }

    /// Judges a pod that has started with the version. Such a pod can't fail by itself, since it has nothing to go back to.
    pub(super) fn judge_new_pod(&self, pod: &Pod, now: Duration) -> Verdict {
        match self.healthy_since {
            Some(since) => Verdict::Healthy(now - since),
            None => Verdict::Awaited(what_is_missing(pod)),
        }
    }

    /// Judges a canary. A refusal counts once it has lasted for `refusal_grace`.
    pub(super) fn judge_canary(
        &mut self,
        pod: &Pod,
        baseline: Baseline,
        refusal_grace: Duration,
        now: Duration,
    ) -> Verdict {
        let has_lasted = |since: Option<Duration>, time| since.is_some_and(|since| now - since >= time);
        if self.failure.is_none() && pod.phase != Phase::Lost {
            self.failure = match &pod.report {
                PodReport::Refused(reason) if has_lasted(self.refusing_since, refusal_grace) => {
                    Some(format!("refused it: {reason}"))
                }
                _ => self.harm(pod, baseline, now),
            };
        }
        if let Some(failure) = &self.failure {
            Verdict::Failed(failure.clone())
        } else if pod.phase == Phase::Lost || has_lasted(self.silent_since, DEADLINE) {
            Verdict::Lost
        } else if self.healthy_since.is_none() && has_lasted(self.reporting_since, DEADLINE) {
            Verdict::Overdue(what_is_missing(pod))
        } else {
            self.judge_new_pod(pod, now)
        }
    }

    fn harm(&self, pod: &Pod, baseline: Baseline, now: Duration) -> Option<String> {
        // The trouble of a pod that was unready may be what the new version is about to mend.
        let was_ready_since = baseline.ready_since?;
        let harm = if pod.phase == Phase::Failed {
            "failed"
        } else if pod.restarts > baseline.restarts {
            "crashed"
        } else if pod.ready_since.is_none_or(|since| since > was_ready_since) {
            "turned unready"
        } else if pod.is_hanging {
            return Some("failed its liveness probe".to_owned());
        } else {
            return None;
        };
        Some(match self.applied_at.filter(|time| *time < now) {
            Some(applied_at) => format!("{harm} {}s after it", (now - applied_at).as_secs()),
            None => format!("{harm} after it was chosen"),
        })
    }
}

fn what_is_missing(pod: &Pod) -> String {
    match &pod.report {
        // The follower only sees that the program does not run.
        PodReport::Applied | PodReport::Pending(_) if pod.restarts > 0 && !pod.is_ready() => {
            "has crashed, and is not ready".to_owned()
        }
        PodReport::Applied => "is not ready".to_owned(),
        PodReport::Pending(Some(reason)) | PodReport::Refused(reason) => format!("has not applied it ({reason})"),
        PodReport::Pending(None) => "has not applied it".to_owned(),
        PodReport::Missing | PodReport::Incapable => "has not reported".to_owned(),
    }
}
