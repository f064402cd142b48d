//! Decides what a workload that was down before the change means for a rollout.
//!
//! A workload that can't be scheduled must not keep a change from all others. But a workload whose database is unreachable for
//! a minute must still be able to stop a harmful change. So a workload is ignored only if its pods are Pending, or have been
//! down for six minutes. It decides again as soon as a pod is ready.
//!
//! Such a workload gets a canary all the same, since the change may be the cure. That canary can't fail by time. It may be the
//! new version that keeps it down, though, so after six minutes it gets the stable version back for as long.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_client::ObjectName;

use super::canary_health::Verdict;
use super::cohort::Cohort;
use super::facts::{Phase, Pod};
use super::template::{MAX_TEMPLATES, Template};
use super::timing::{DEADLINE, SAME_COMMIT};
use super::trial::Trial;

/// What a leader remembers about the cohorts that are down.
#[derive(Clone, Debug, Default)]
pub(super) struct Downtime {
    /// The workloads that were down at the last look before the change. The same commit may replace all their pods.
    before_change: BTreeSet<Template>,
    /// When this leader has first looked at the new version.
    changed_at: Option<Duration>,
    /// Until when each cohort stays without a canary.
    recovers_until: BTreeMap<Template, Duration>,
    /// The cohorts that have been down for six minutes, and not because of the new version.
    broken: BTreeSet<Template>,
}

impl Downtime {
    /// Looks at the pods while the ConfigMap has the stable version.
    pub(super) fn before_change(pods: &[Pod]) -> Self {
        let mut down: BTreeSet<_> =
            pods.iter().filter(|pod| is_in_trouble(pod)).map(|pod| pod.template.workload()).collect();
        for pod in pods.iter().filter(|pod| pod.is_ready()) {
            down.remove(&pod.template.workload());
        }
        Self { before_change: down, ..Self::default() }
    }

    /// Finds the cohorts that are down without the `latest` version. If a whole workload is, the result names that too, so
    /// that it also holds for the next template.
    pub(super) fn find_down(&mut self, cohorts: &[Cohort<'_>], latest: ObjectName) -> BTreeSet<Template> {
        let is_down = |cohort: &&Cohort<'_>| {
            let has_latest = !cohort.canaries.is_empty() || cohort.pods().any(|pod| pod.pinned == Some(latest));
            !cohort.has_ready_pod() && !has_latest && cohort.pods().any(is_established)
        };
        let mut down = std::mem::take(&mut self.before_change);
        for cohort in cohorts.iter().filter(is_down) {
            let mut siblings = cohorts.iter().filter(|other| other.id.is_sibling_of(cohort.id));
            down.insert(cohort.id);
            if cohort.pods().any(is_in_trouble) && !siblings.any(Cohort::has_ready_pod) {
                down.insert(cohort.id.workload());
            }
        }
        down.into_iter().take(MAX_TEMPLATES).collect()
    }

    /// Marks the cohorts that are ignored, and takes the version from overdue canaries.
    pub(super) fn review(&mut self, trial: &mut Trial, cohorts: &mut [Cohort<'_>], now: Duration) {
        if let Some(down) = &mut trial.down {
            for cohort in cohorts.iter().filter(|cohort| cohort.has_ready_pod()) {
                down.remove(&cohort.id);
                down.remove(&cohort.id.workload());
            }
        }
        self.recovers_until.retain(|id, until| now < *until && trial.was_down(*id));
        self.broken.retain(|id| trial.was_down(*id) && cohorts.iter().any(|cohort| cohort.id == *id));

        // The successor of a pod that was down is Pending for a moment too, and must still get its say.
        let age_of_change = now - *self.changed_at.get_or_insert(now);
        let stuck =
            cohorts.iter().flat_map(Cohort::pods).filter(|pod| pod.phase == Phase::Pending && pod.age >= age_of_change);
        let stuck: BTreeSet<_> = stuck.map(|pod| pod.template.workload()).collect();

        for cohort in cohorts {
            if !trial.was_down(cohort.id) {
                continue;
            }
            if cohort.canaries.iter().any(|(_, verdict)| matches!(verdict, Verdict::Overdue(_))) {
                self.recovers_until.insert(cohort.id, now + DEADLINE);
                for (pod, _) in cohort.canaries.drain(..) {
                    trial.canaries.remove(&pod.uid);
                    cohort.others.push(pod);
                }
            }
            if self.is_broken(cohort) {
                self.broken.insert(cohort.id);
            }
            let is_pending =
                stuck.contains(&cohort.id.workload()) && cohort.pods().all(|pod| pod.phase == Phase::Pending);
            cohort.is_ignored = self.broken.contains(&cohort.id) || is_pending;
            cohort.is_recovering = self.is_recovering(cohort.id);
        }
    }

    fn is_recovering(&self, cohort: Template) -> bool {
        self.recovers_until.contains_key(&cohort)
    }

    fn is_broken(&self, cohort: &Cohort<'_>) -> bool {
        let is_long_down = |pod: &Pod| pod.downtime >= DEADLINE;
        let has_pod_without_change = cohort.canaries.len() < cohort.pods().count() && !self.is_recovering(cohort.id);
        let has_never_worked = cohort.pods().all(|pod| !pod.was_ready);
        cohort.pods().all(is_long_down) && (has_pod_without_change || has_never_worked)
    }
}

/// Whether an unready pod excuses the next template of its workload too. One that is merely starting does not.
fn is_in_trouble(pod: &Pod) -> bool {
    is_established(pod) && (pod.phase != Phase::Starting || pod.downtime >= DEADLINE)
}

/// A younger pod may have come with the change.
fn is_established(pod: &Pod) -> bool {
    pod.age >= SAME_COMMIT && pod.phase != Phase::Failed
}
