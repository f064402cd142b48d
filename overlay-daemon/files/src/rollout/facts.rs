//! What a decision is made from.

use std::time::Duration;

use overlay_client::ObjectName;

use super::template::Template;
use crate::status::{FollowerState, FollowerStatus};
use crate::target::FollowerId;

/// Everything but the saved state.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// The user's settings.
    pub policy: &'a Policy,
    /// The user's ConfigMap.
    pub request: &'a Request,
    /// The pods whose programs would get a change, without those that run to completion. None until they are listed.
    pub pods: Option<&'a [Pod]>,
    /// Why the pods' reports say nothing about the ConfigMap's content.
    pub doubt: Option<&'a str>,
    /// A monotonic time with any beginning.
    pub now: Duration,
}

/// How a content is rolled out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The steps that are judged. After the last, the content is stable.
    pub steps: Vec<Step>,
    /// The time of a step. By default, the pods' probes decide.
    pub observe: Option<Duration>,
    /// Whether `newTemplates` is `Latest`.
    pub starts_with_latest: bool,
}

impl Policy {
    /// The cohort in which the pods of this template count.
    pub(super) fn cohort_of(&self, template: Template) -> Template {
        if self.starts_with_latest { template } else { template.workload() }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self { steps: vec![Step::Pods(1), Step::Percent(25)], observe: None, starts_with_latest: false }
    }
}

/// How many pods of each workload have the new version during a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// So many, or all if there are fewer.
    Pods(usize),
    /// This share, rounded up.
    Percent(usize),
}

impl Step {
    pub(super) fn size(self, pods: usize) -> usize {
        let size = match self {
            Self::Pods(count) => count,
            Self::Percent(percent) => (pods * percent).div_ceil(100),
        };
        size.min(pods)
    }
}

/// What the user's ConfigMap asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Its content.
    pub content: ObjectName,
    /// The hash of the annotation that makes the content stable at once. Only a new value counts.
    pub skip: Option<ObjectName>,
    /// The same for the annotation that gives a failed content another attempt.
    pub retry: Option<ObjectName>,
}

/// A pod that follows the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// Its name in messages.
    pub name: String,
    /// It tells the pod from a successor with the same name.
    pub uid: String,
    /// Its name in a target.
    pub follower: FollowerId,
    /// The name of its Deployment or the like.
    pub workload: String,
    /// Its workload and its pod template.
    pub template: Template,
    /// Whether it has the volumes with which it can start with the latest version.
    pub mounts_latest: bool,
    /// The time since its creation.
    pub age: Duration,
    /// Whether its workload already has pods of a later template.
    pub is_being_replaced: bool,
    /// How far it has come.
    pub phase: Phase,
    /// When it last turned ready, by its node's clock. A later time shows that it was unready while nobody looked.
    pub ready_since: Option<i64>,
    /// For how long it has been unready. Zero if it is ready.
    pub downtime: Duration,
    /// Whether it has ever been ready.
    pub was_ready: bool,
    /// Whether the kubelet is stopping a container that has failed its liveness probe. Its status shows that only later.
    pub is_hanging: bool,
    /// How often its own containers have restarted.
    pub restarts: u32,
    /// How long its slowest probe may take to notice a failure.
    pub probe_time: Duration,
    /// What its follower says about the new version.
    pub report: PodReport,
    /// The last version that its follower has applied.
    pub applied: Option<ObjectName>,
    /// The version that it has in place of the stable one, because its template is not listed.
    pub pinned: Option<ObjectName>,
}

impl Pod {
    pub(super) fn is_ready(&self) -> bool {
        self.ready_since.is_some()
    }
}

/// How far a pod has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Its program has not started.
    Pending,
    /// Its program can't start, because the follower refuses the stable version, as for a missing key of `items`.
    Blocked,
    /// Its program runs, and has neither been ready nor crashed yet.
    Starting,
    /// Its program has been ready, or has crashed.
    Running,
    /// Its node does not answer, or has shut down.
    Lost,
    /// It has ended for good.
    Failed,
}

/// What a follower says about the new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodReport {
    /// It has no report.
    Missing,
    /// It obeys no targets, because its token has no room for the right to read them.
    Incapable,
    /// It has not applied the new version, perhaps for this reason.
    Pending(Option<String>),
    /// It has applied the new version.
    Applied,
    /// It has refused the new version, for this reason.
    Refused(String),
}

impl PodReport {
    /// Reads a status that was judged against the key of the new version.
    #[must_use]
    pub fn of(follower: Option<&FollowerStatus>) -> Self {
        let Some(follower) = follower else { return Self::Missing };
        match follower.state {
            _ if follower.selection.targets.is_none() => Self::Incapable,
            FollowerState::Pending => Self::Pending(follower.reason.clone()),
            FollowerState::Applied => Self::Applied,
            FollowerState::Refused => Self::Refused(follower.reason.clone().unwrap_or_default()),
        }
    }

    pub(super) fn obeys_targets(&self) -> bool {
        !matches!(self, Self::Missing | Self::Incapable)
    }
}
