//! What is saved about one attempt at a new version.

use std::collections::{BTreeMap, BTreeSet};

use overlay_client::ObjectName;
use serde::{Deserialize, Serialize};

use super::facts::Pod;
use super::template::Template;
use crate::target::FollowerId;

/// The value of [`Trial::passed`] once the last step has passed.
pub(super) const ALL_STEPS: usize = 255;

/// One attempt at a new version. The members with a default are missing in the states of version 0.5.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) content: ObjectName,
    /// The index of the present step.
    pub(super) step: usize,
    /// How many steps have passed. It is ahead of `step` while the version waits for a partner.
    #[serde(default)]
    pub(super) passed: usize,
    /// By the pods' uids. After a rollback, these are the pods that have had the version.
    #[serde(rename = "chosen")]
    pub(super) canaries: BTreeMap<String, Baseline>,
    /// How often the canaries of each cohort were replaced in this step.
    #[serde(default)]
    pub(super) losses: BTreeMap<Template, u32>,
    /// The pods of unlisted templates that are still starting, and have another version than this one.
    #[serde(default)]
    pub(super) starting: BTreeSet<FollowerId>,
    /// The templates and workloads that have been down since before the change. None until the pods have been looked at.
    #[serde(default)]
    pub(super) down: Option<BTreeSet<Template>>,
    /// The new versions of other ConfigMaps that the canaries have, or had at the rollback.
    #[serde(default)]
    pub(super) partners: BTreeSet<ObjectName>,
    /// The versions of earlier partners that were rolled back or reverted.
    #[serde(default)]
    pub(super) withdrawn: BTreeSet<ObjectName>,
    /// Whether a failure gets a second attempt, because the first was made beside a partner that had failed before.
    #[serde(default)]
    pub(super) retries_alone: bool,
    #[serde(default)]
    pub(super) failures: BTreeMap<Template, Failure>,
    /// Why the version is taken from the canaries: the first of the failures that count.
    #[serde(rename = "failure")]
    pub(super) rollback: Option<String>,
}

/// A canary as it was when it was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Baseline {
    pub(super) follower: FollowerId,
    pub(super) ready_since: Option<i64>,
    pub(super) restarts: u32,
    #[serde(default)]
    pub(super) template: Option<Template>,
}

impl Baseline {
    pub(super) fn of(pod: &Pod) -> Self {
        Self {
            follower: pod.follower,
            ready_since: pod.ready_since,
            restarts: pod.restarts,
            template: Some(pod.template),
        }
    }
}

/// How the pods of one template have failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) reason: String,
    /// Whether these pods have started with the version. They keep it, so they may still recover.
    pub(super) is_at_start: bool,
}

impl Trial {
    pub(super) fn new(content: ObjectName) -> Self {
        Self {
            content,
            step: 0,
            passed: 0,
            canaries: BTreeMap::new(),
            losses: BTreeMap::new(),
            starting: BTreeSet::new(),
            down: None,
            partners: BTreeSet::new(),
            withdrawn: BTreeSet::new(),
            retries_alone: false,
            failures: BTreeMap::new(),
            rollback: None,
        }
    }

    pub(super) fn begin_step(&mut self, step: usize) {
        self.step = step;
        self.passed = step;
        self.losses.clear();
    }

    /// Begins again with the first step, after the cause of a rollback has gone.
    pub(super) fn resume(&mut self) {
        self.rollback = None;
        self.canaries.clear();
        self.begin_step(0);
    }

    /// None unless the pod is a canary at present.
    pub(super) fn baseline(&self, pod: &Pod) -> Option<Baseline> {
        if self.rollback.is_some() { None } else { self.canaries.get(&pod.uid).copied() }
    }

    pub(super) fn was_down(&self, cohort: Template) -> bool {
        self.down.as_ref().is_some_and(|down| down.contains(&cohort) || down.contains(&cohort.workload()))
    }
}
