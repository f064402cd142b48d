//! Keeps the new versions of ConfigMaps that share a pod in step. Such versions are *partners*.
//!
//! One commit adds a backend to one ConfigMap, and a route to that backend to another. A canary that has both proves nothing
//! about the route alone. So partners share their canaries, and neither takes a step before the other has passed too. If one
//! of them is rolled back, the other is observed again.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use overlay_client::ObjectName;

use super::facts::{Pod, PodReport, Policy};
use super::state::State;
use super::timing::MIN_OBSERVATION;
use super::trial::Trial;
use crate::status::FollowerStatus;
use crate::target::FollowerId;

/// A trial remembers so many withdrawn versions. A pod has no more items of `files`.
const MAX_WITHDRAWN: usize = 32;

/// The rollout of another ConfigMap of the same mesh.
#[derive(Clone, Debug)]
pub struct OtherRollout<'a> {
    /// Its settings.
    pub policy: Policy,
    /// What it has last saved.
    pub state: &'a State,
    /// What its followers report.
    pub reports: &'a [FollowerStatus],
    /// Whether it shares a pod with this rollout, or with a partner of it.
    pub shares_pods: bool,
}

/// The rollout's own settings, combined with those of its partners.
#[derive(Clone, Copy)]
pub(super) struct Partners<'a> {
    pub(super) own: &'a Policy,
    pub(super) others: &'a [OtherRollout<'a>],
}

impl<'a> Partners<'a> {
    /// The number of judged steps.
    pub(super) fn steps(self) -> usize {
        self.policies().map(|policy| policy.steps.len()).max().unwrap_or_default()
    }

    /// How many of so many pods have the new version during a step.
    pub(super) fn step_size(self, step: usize, pods: usize) -> usize {
        let steps = self.policies().filter_map(|policy| policy.steps.get(step));
        steps.map(|step| step.size(pods)).min().unwrap_or(1)
    }

    /// The time of a step, if the slowest probe takes this long.
    pub(super) fn observation_time(self, probe_time: Duration) -> Duration {
        let default = probe_time.saturating_add(MIN_OBSERVATION);
        self.policies().map(|policy| policy.observe.unwrap_or(default)).max().unwrap_or(default)
    }

    pub(super) fn is_canary(self, uid: &str) -> bool {
        self.active().any(|(_, trial)| trial.canaries.contains_key(uid))
    }

    /// The version of a partner that has passed fewer steps than these.
    pub(super) fn behind(self, steps: usize) -> Option<ObjectName> {
        self.active().find(|(_, trial)| trial.passed.max(trial.step) < steps).map(|(_, trial)| trial.content)
    }

    /// The partners' versions that are being tried.
    pub(super) fn versions(self) -> BTreeSet<ObjectName> {
        self.active().map(|(_, trial)| trial.content).collect()
    }

    pub(super) fn has_failed_one(self) -> bool {
        self.trials().any(|(_, trial)| trial.rollback.is_some())
    }

    /// Whether a partner has begun beside which this version was not tried. It has then noted this version's failure.
    pub(super) fn has_new_one(self, own: &Trial) -> bool {
        self.active().any(|(_, trial)| trial.down.is_some() && !own.partners.contains(&trial.content))
    }

    /// Notes the present partners in the trial. Returns whether the canaries get other files than before, which is not so if a
    /// partner has merely become stable.
    pub(super) fn update(self, own: &mut Trial) -> bool {
        let present = self.versions();
        let is_withdrawn = |version: &&ObjectName| {
            !present.contains(version) && self.others.iter().all(|other| other.state.stable != **version)
        };
        let has_changed =
            !present.is_subset(&own.partners) || own.partners.iter().any(|version| is_withdrawn(&version));
        own.withdrawn =
            own.partners.iter().chain(&own.withdrawn).filter(is_withdrawn).copied().take(MAX_WITHDRAWN).collect();
        own.partners = present;
        has_changed
    }

    /// A program may refuse to give up a withdrawn partner, because this version needs it. Such a pod proves nothing.
    pub(super) fn discount_stuck<'p>(self, own: &Trial, pods: &'p [Pod]) -> Cow<'p, [Pod]> {
        let is_stuck = |report: &&FollowerStatus| {
            report.content.is_some_and(|content| own.withdrawn.contains(&content))
                && report.content != report.selection.pinned
        };
        let stuck = self.others.iter().flat_map(|other| other.reports).filter(is_stuck);
        let stuck: BTreeSet<_> = stuck.map(|report| FollowerId::of(&report.application, &report.name)).collect();
        if stuck.is_empty() {
            return Cow::Borrowed(pods);
        }
        let mut pods = pods.to_vec();
        for pod in pods.iter_mut().filter(|pod| pod.report == PodReport::Applied && stuck.contains(&pod.follower)) {
            pod.report =
                PodReport::Pending(Some("it runs only beside a withdrawn version of another ConfigMap".to_owned()));
        }
        Cow::Owned(pods)
    }

    fn policies(self) -> impl Iterator<Item = &'a Policy> {
        self.active().map(|(policy, _)| policy).chain([self.own])
    }

    fn active(self) -> impl Iterator<Item = (&'a Policy, &'a Trial)> {
        self.trials().filter(|(_, trial)| trial.rollback.is_none())
    }

    fn trials(self) -> impl Iterator<Item = (&'a Policy, &'a Trial)> {
        let sharing = self.others.iter().filter(|other| other.shares_pods);
        sharing.filter_map(|other| Some((&other.policy, other.state.trial.as_ref()?)))
    }
}
