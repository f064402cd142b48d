//! A *cohort* is the pods of one workload, or with `newTemplates: Latest` those of one pod template.
//!
//! A new version may harm only one cohort. So each cohort gets canaries of its own, and must pass each step by itself.
//! For example, a step of 20 % gives a cohort of 100 ready pods 20 canaries, and it passes when 18 of them have stayed
//! healthy.

use std::time::Duration;

use super::canary_health::Verdict;
use super::facts::{Pod, PodReport};
use super::partners::Partners;
use super::template::Template;

/// The pods of one cohort, by which version they have.
pub(super) struct Cohort<'a> {
    pub(super) id: Template,
    /// Its name in messages.
    pub(super) workload: &'a str,
    /// Whether the rollout goes on without it. See `downtime`.
    pub(super) is_ignored: bool,
    /// Whether it gets no canary at present, so that it can recover from the last one.
    pub(super) is_recovering: bool,
    /// The pods that were chosen to get the new version.
    pub(super) canaries: Vec<(&'a Pod, Verdict)>,
    /// The pods that start with the new version, because their template is not among those that start with the stable one.
    /// See `listing`.
    pub(super) new_pods: Vec<(&'a Pod, Verdict)>,
    /// The remaining pods, from which further canaries are chosen.
    pub(super) others: Vec<&'a Pod>,
    /// Its share of the limit on all canaries of a rollout.
    pub(super) max_canaries: usize,
    partners: Partners<'a>,
}

impl<'a> Cohort<'a> {
    pub(super) fn new(id: Template, workload: &'a str, partners: Partners<'a>) -> Self {
        Self {
            id,
            workload,
            is_ignored: false,
            is_recovering: false,
            canaries: Vec::new(),
            new_pods: Vec::new(),
            others: Vec::new(),
            max_canaries: 1,
            partners,
        }
    }

    pub(super) fn pods(&self) -> impl Iterator<Item = &'a Pod> {
        self.tested().map(|(pod, _)| *pod).chain(self.others.iter().copied())
    }

    /// The pods on which the new version is tested: the canaries and the new pods.
    pub(super) fn tested(&self) -> impl Iterator<Item = &(&'a Pod, Verdict)> {
        self.canaries.iter().chain(&self.new_pods)
    }

    pub(super) fn has_ready_pod(&self) -> bool {
        self.pods().any(Pod::is_ready)
    }

    /// How many pods have been healthy with the new version for this long.
    pub(super) fn healthy_pods(&self, time: Duration) -> usize {
        let is_healthy = |verdict: &Verdict| matches!(verdict, Verdict::Healthy(healthy_for) if *healthy_for >= time);
        self.tested().filter(|(_, verdict)| is_healthy(verdict)).count()
    }

    /// Whether enough pods for this step have been healthy for this long.
    pub(super) fn passes(&self, step: usize, time: Duration) -> bool {
        self.healthy_pods(time) >= self.quorum(step)
    }

    /// Whether the step can't pass without further canaries.
    pub(super) fn needs_canaries(&self, step: usize) -> bool {
        let not_failed = self.tested().filter(|(_, verdict)| !matches!(verdict, Verdict::Failed(_)));
        not_failed.count() < self.quorum(step)
    }

    /// How many more canaries the step asks for.
    pub(super) fn missing_canaries(&self, step: usize) -> usize {
        self.step_size(step).saturating_sub(self.tested().count())
    }

    /// How many pods must be healthy for the step to pass. A tenth may be missing, rounded down, since among many pods some
    /// restart for reasons of their own. `failures` allows for the same tenth.
    fn quorum(&self, step: usize) -> usize {
        let size = self.step_size(step);
        let tolerated = size / 10;
        size - tolerated
    }

    /// How many pods get the new version in this step. It is at least one.
    fn step_size(&self, step: usize) -> usize {
        let candidates = self.pods().filter(|pod| counts_for_steps(pod)).count();
        let wanted = self.partners.step_size(step, candidates);
        wanted.min(self.max_canaries).max(1)
    }
}

/// Whether a pod counts when a step is given as a percentage of the pods.
///
/// It must be ready, because a standby pod never becomes ready, and so could never pass. It must also be able to get a new
/// version. A pod that has sent no report still counts. Otherwise, an outage of the mesh would shrink the step, and a
/// version could pass with fewer canaries than the user has asked for.
fn counts_for_steps(pod: &Pod) -> bool {
    pod.is_ready() && pod.report != PodReport::Incapable
}
