//! A *cohort* is the pods of one workload, or with `newTemplates: Latest` those of one pod template.
//!
//! Steps count for each cohort, since a version may harm only one of them.

use std::time::Duration;

use super::canary_health::Verdict;
use super::facts::{Pod, PodReport};
use super::partners::Partners;
use super::template::Template;

pub(super) struct Cohort<'a> {
    pub(super) id: Template,
    /// Its name in messages.
    pub(super) workload: &'a str,
    /// Whether the rollout goes on without it. See `downtime`.
    pub(super) is_ignored: bool,
    /// Whether it gets no canary at present, so that it can recover from the last one.
    pub(super) is_recovering: bool,
    pub(super) canaries: Vec<(&'a Pod, Verdict)>,
    /// The pods of an unlisted template that have started with the new version, or are about to.
    pub(super) new_pods: Vec<(&'a Pod, Verdict)>,
    pub(super) others: Vec<&'a Pod>,
    /// The most canaries that it may have.
    pub(super) limit: usize,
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
            limit: 1,
            partners,
        }
    }

    pub(super) fn pods(&self) -> impl Iterator<Item = &'a Pod> {
        self.judged().map(|(pod, _)| *pod).chain(self.others.iter().copied())
    }

    /// The pods that have the new version, or are to get it.
    pub(super) fn judged(&self) -> impl Iterator<Item = &(&'a Pod, Verdict)> {
        self.canaries.iter().chain(&self.new_pods)
    }

    pub(super) fn has_ready_pod(&self) -> bool {
        self.pods().any(Pod::is_ready)
    }

    /// How many pods have been healthy with the new version for this long.
    pub(super) fn healthy_pods(&self, time: Duration) -> usize {
        self.judged().filter(|(_, verdict)| matches!(verdict, Verdict::Healthy(healthy) if *healthy >= time)).count()
    }

    /// Whether enough pods for this step have been healthy for this long.
    pub(super) fn passes(&self, step: usize, time: Duration) -> bool {
        self.healthy_pods(time) >= self.quorum(step)
    }

    /// Whether the step can't pass without further canaries.
    pub(super) fn is_short(&self, step: usize) -> bool {
        let hopeful = self.judged().filter(|(_, verdict)| !matches!(verdict, Verdict::Failed(_)));
        hopeful.count() < self.quorum(step)
    }

    /// How many more canaries the step asks for.
    pub(super) fn vacancies(&self, step: usize) -> usize {
        self.size(step).saturating_sub(self.judged().count())
    }

    fn quorum(&self, step: usize) -> usize {
        let size = self.size(step);
        size - size / 10
    }

    /// Standby pods never become ready, so only ready pods count. Those without a report do, or an outage of the mesh would
    /// lower the evidence that a step needs.
    fn size(&self, step: usize) -> usize {
        let ready = self.pods().filter(|pod| pod.is_ready() && pod.report != PodReport::Incapable).count();
        self.partners.step_size(step, ready).min(self.limit).max(1)
    }
}
