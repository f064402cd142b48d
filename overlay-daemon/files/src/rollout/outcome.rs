//! Puts into words where a rollout stands.

use std::time::Duration;

use super::canary_health::Verdict;
use super::cohort::Cohort;
use super::facts::{Phase, Pod, PodReport};
use super::trial::Trial;
use crate::content::short_name;

/// Where a rollout stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The ConfigMap has the stable version.
    Stable,
    /// The step's time is not running, for this reason.
    Waiting(String),
    /// Enough pods are ready with the new version.
    Observing {
        /// Says which, and for how long they are observed.
        summary: String,
        /// The time of the step.
        time: Duration,
    },
    /// The new version has failed, for this reason.
    RolledBack(String),
}

impl Outcome {
    /// Describes a step that is under way, and takes this time.
    pub(super) fn of_step(trial: &Trial, cohorts: &[Cohort<'_>], time: Duration) -> Self {
        let (ignored, deciding): (Vec<_>, Vec<_>) = cohorts.iter().partition(|cohort| cohort.is_ignored);
        if let Some(lagging) = deciding.iter().find(|cohort| !cohort.passes(trial.step, Duration::ZERO)) {
            return Self::Waiting(obstacle(lagging));
        }
        let judged = deciding.iter().flat_map(|cohort| cohort.tested());
        let healthy: Vec<_> = judged.filter(|(_, verdict)| matches!(verdict, Verdict::Healthy(_))).collect();
        let who = match (&healthy[..], ignored.first()) {
            ([], Some(cohort)) => return Self::Waiting(obstacle(cohort)),
            ([], None) => {
                return Self::Waiting("no long-running pod could try it at present".to_owned());
            }
            ([(pod, _)], _) => format!("{} has", pod.name),
            _ => format!("{} pods have", healthy.len()),
        };
        let mut summary = format!("{who} {}, observing for {}s", short_name(trial.content), time.as_secs());
        if let Some(cohort) = ignored.first() {
            summary += &format!(". Pods of {} are ignored, since they were down before the change", cohort.workload);
        }
        Self::Observing { summary, time }
    }

    /// With `Stable`, names the field if the change seems to come with a new pod template.
    pub(super) fn mention_release(&mut self, trial: &Trial, pods: &[Pod]) {
        let (Self::Waiting(text) | Self::Observing { summary: text, .. } | Self::RolledBack(text)) = self else {
            return;
        };
        let is_of_release = |pod: &&Pod| {
            let cannot_start = pod.phase == Phase::Blocked || (!pod.was_ready && pod.restarts > 0);
            let succeeds_failed = trial.failures.keys().any(|failed| failed.is_sibling_of(pod.template));
            pod.is_being_replaced || succeeds_failed || (cannot_start && !trial.was_down(pod.template))
        };
        if let Some(Pod { workload, .. }) = pods.iter().find(is_of_release) {
            *text += &format!(
                ". New pods of {workload} start with the stable version: if a release needs the new one, set rollout.newTemplates to Latest"
            );
        }
    }
}

/// Why too few pods of a cohort are healthy with the new version.
pub(super) fn obstacle(cohort: &Cohort<'_>) -> String {
    for (pod, verdict) in cohort.tested() {
        match verdict {
            Verdict::Awaited(_) if pod.phase == Phase::Pending => return format!("{} has not started", pod.name),
            Verdict::Awaited(missing) | Verdict::Overdue(missing) => return format!("{} {missing}", pod.name),
            Verdict::Healthy(_) | Verdict::Lost | Verdict::Failed(_) => {}
        }
    }
    let workload = cohort.workload;
    let running: Vec<_> = cohort.pods().filter(|pod| matches!(pod.phase, Phase::Starting | Phase::Running)).collect();
    if cohort.is_recovering {
        format!("no pod of {workload} is ready, with or without it. It is tried again within six minutes")
    } else if running.iter().any(|pod| pod.report != PodReport::Incapable) {
        format!("too few pods of {workload} report: read the log of their container overlay-files")
    } else if !running.is_empty() {
        format!(
            "the pods of {workload} have too many rights to take part in a rollout: give them fewer, and restart them"
        )
    } else if cohort.pods().all(|pod| pod.phase == Phase::Lost) {
        format!("the pods of {workload} have lost their nodes")
    } else {
        format!("no pod of {workload} has started")
    }
}
