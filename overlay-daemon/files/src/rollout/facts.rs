//! The inputs of a rollout's decision: the user's settings, the user's ConfigMap, and the pods.

use std::time::Duration;

use overlay_client::ObjectName;

use super::template::Template;
use crate::status::{FollowerState, FollowerStatus};
use crate::target::FollowerId;

/// All inputs of one decision, apart from the saved state.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// The user's settings.
    pub policy: &'a Policy,
    /// The user's ConfigMap.
    pub request: &'a Request,
    /// The pods whose programs would get a new version, except those that run to completion, such as a Job's. None
    /// until the operator has listed the pods.
    pub pods: Option<&'a [Pod]>,
    /// Why the pods' reports can't be used to judge the latest version at present. None if they can.
    pub doubt: Option<&'a str>,
    /// The present time on a monotonic clock. Only differences between such times have a meaning.
    pub now: Duration,
}

/// The user's settings for the rollouts of one ConfigMap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The steps of a rollout, in order. Once the last one has passed, the new version becomes stable.
    pub steps: Vec<Step>,
    /// How long canaries must stay healthy for a step to pass. If None, the time is derived from the pods' probes.
    pub observe: Option<Duration>,
    /// Whether the pods of a new pod template start with the latest version instead of the stable one. This is the
    /// setting `newTemplates: Latest`.
    pub starts_with_latest: bool,
}

impl Policy {
    /// Identifies the *cohort* of this template's pods, the group that gets its own canaries and must pass each step.
    /// That is the template itself with `newTemplates: Latest`, and otherwise its whole workload.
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
    /// This number of pods, or all pods if there are fewer.
    Pods(usize),
    /// This percentage of the pods, rounded up.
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
    /// The hash of the ConfigMap's files, which identifies the latest version.
    pub content: ObjectName,
    /// The hash of the annotation `skip-rollout`. A new value makes the latest version stable at once.
    pub skip: Option<ObjectName>,
    /// The hash of the annotation `retry-rollout`. A new value gives a failed version another attempt.
    pub retry: Option<ObjectName>,
}

/// A pod whose follower keeps this ConfigMap's files up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// The pod's name, as messages show it.
    pub name: String,
    /// The pod's UID, which distinguishes it from a replacement with the same name.
    pub uid: String,
    /// The id by which a [target](crate::target) names the pod's follower.
    pub follower: FollowerId,
    /// The name of the pod's workload, such as a Deployment.
    pub workload: String,
    /// Its workload and its pod template.
    pub template: Template,
    /// Whether the pod was created with `newTemplates: Latest`, and so can start with the latest version.
    pub mounts_latest: bool,
    /// The time since its creation.
    pub age: Duration,
    /// Whether its workload already has pods of a later template.
    pub is_being_replaced: bool,
    /// Where the pod is in its lifecycle.
    pub phase: Phase,
    /// When the pod last turned ready, in Unix seconds by its node's clock. None while it is unready. If this time
    /// advances between two decisions, the pod was unready in between.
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
    /// The version that the pod keeps instead of the stable one, because its template is not on the list of those that
    /// start with the stable version. See `listing`.
    pub pinned: Option<ObjectName>,
}

impl Pod {
    pub(super) fn is_ready(&self) -> bool {
        self.ready_since.is_some()
    }
}

/// Where a pod is in its lifecycle. This differs from the `status.phase` of Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Its program has not started.
    Pending,
    /// Its program can't start, because the follower refuses the stable version. For example, that version may lack a
    /// file that the pod's ConfigMap volume lists in `items`.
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
    /// The follower has not reported.
    Missing,
    /// The follower can't obey targets, because the permission to read them does not fit into its token.
    Incapable,
    /// The follower has not applied the new version yet. The text is the reason, if it has given one.
    Pending(Option<String>),
    /// The follower has applied the new version.
    Applied,
    /// The follower has refused the new version, for this reason.
    Refused(String),
}

impl PodReport {
    /// Converts a follower's status, which must come from comparing its report with the new version.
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
