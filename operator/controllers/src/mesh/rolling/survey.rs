//! Takes a snapshot of a mesh, from which the other modules decide without any further I/O.
//!
//! Neither Kubernetes nor the daemons know enough alone. An unready pod may hold an overloaded daemon with data, and a
//! running pod may be on a node that is gone. A [`Member`] combines the state of a pod with the report of its daemon.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use overlay_api::build::{labels, names};
use overlay_api::daemon_admin::values::ValueReport;
use overlay_api::k8s::pods::{is_ready, is_terminating};
use overlay_api::resource::OverlayNode;

use crate::dereference::Reader;
use crate::mesh::daemons::{self, Report};
use crate::problem::Problem;

/// How long a pod may take to become ready or to terminate, before the operator assumes that it won't. This is shorter
/// than the 90 s for which a new daemon waits for sessions with all running peers (`JOIN_TIMEOUT_MS`).
const TRANSITION_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// A pod that is coming or going.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transition {
    /// The pod was created less than [`TRANSITION_TIMEOUT`] ago, and is not ready yet.
    Created,
    /// The pod is being deleted.
    Terminating,
    /// The pod should have terminated more than [`TRANSITION_TIMEOUT`] ago, as happens on a lost node.
    StuckTerminating,
}

/// One ordinal of a StatefulSet, with or without a pod.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    /// The name of the pod.
    pub name: String,
    /// None if there is no pod, or if it is being deleted.
    pub pod: Option<Pod>,
    /// None if the pod is neither coming nor going, or if there is no pod.
    pub transition: Option<Transition>,
    /// Kubernetes says that the daemon runs, so it may hold messages.
    pub is_running: bool,
    /// The daemon is ready, which implies that it has the recent messages of its peers.
    pub is_ready: bool,
    /// The daemon is not ready, and either doesn't run or has run for less than [`TRANSITION_TIMEOUT`]. That includes a
    /// missing or terminating pod.
    pub is_starting: bool,
    /// The daemon's container has been restarted in this pod.
    pub has_crashed: bool,
    /// Kubernetes has marked the pod as unready, although its kubelet last said that the daemon is ready. That happens
    /// when the kubelet stops reporting: the control plane then updates the pod's condition, but not its containers.
    pub is_on_lost_node: bool,
    /// The daemon was asked for its report, and did not answer. It is not asked if its pod is missing, if its container
    /// has not started, or if its pod is terminating and is not the last one.
    pub is_silent: bool,
    /// None if the daemon is silent, or was not asked.
    pub report: Option<Report>,
}

impl Member {
    /// `response` is the daemon's entry in [`daemons::Responses`].
    fn new(name: String, pod: Option<Pod>, response: Option<Option<Report>>, now: Timestamp) -> Self {
        let is_recent = |time: Timestamp| now.duration_since(time) < TRANSITION_TIMEOUT;
        let is_silent = response == Some(None);
        // A missing or terminating pod counts as starting, because Kubernetes waits for its replacement.
        let without_pod = Self { name, is_starting: true, is_silent, report: response.flatten(), ..Self::default() };
        let Some(pod) = pod else { return without_pod };
        // `deletionTimestamp` is the end of the grace period. It may be in the future, which counts as recent too.
        if let Some(deadline) = &pod.metadata.deletion_timestamp {
            let transition = if is_recent(deadline.0) { Transition::Terminating } else { Transition::StuckTerminating };
            return Self { transition: Some(transition), ..without_pod };
        }

        let is_ready = is_ready(&pod);
        let is_new = pod.creation_timestamp().is_some_and(|time| is_recent(time.0));
        let container = daemons::container_status(&pod);
        let running = container.and_then(|container| container.state.as_ref()?.running.as_ref());
        let started_at = running.and_then(|running| running.started_at.as_ref());
        Self {
            transition: (is_new && !is_ready).then_some(Transition::Created),
            is_running: is_ready || running.is_some(),
            is_ready,
            is_starting: !is_ready && started_at.is_none_or(|time| is_recent(time.0)),
            has_crashed: container.is_some_and(|container| container.restart_count > 0),
            is_on_lost_node: !is_ready && container.is_some_and(|container| container.ready),
            pod: Some(pod),
            ..without_pod
        }
    }

    /// Whether the daemon takes part in the mesh.
    ///
    /// A daemon that doesn't answer may only be busy, so it counts as alive unless its node is lost too.
    pub(super) fn is_alive(&self) -> bool {
        let is_gone = self.is_on_lost_node && self.is_silent;
        self.is_running && !is_gone
    }

    pub(super) fn is_in_transition(&self) -> bool {
        self.transition.is_some()
    }

    /// Whether the pod is in a transition that can be expected to end by itself.
    pub(super) fn will_settle(&self) -> bool {
        matches!(self.transition, Some(Transition::Created | Transition::Terminating))
    }

    /// The number of peers with which the daemon has a session. None if the daemon is silent, or was not asked.
    pub(super) fn sessions(&self) -> Option<usize> {
        Some(self.report?.sessions)
    }

    /// Whether the daemon is known to keep any object.
    pub(super) fn keeps_objects(&self) -> bool {
        self.report.is_some_and(|report| report.kept_objects > 0)
    }

    /// Whether the daemon is known to have the only copy of an object.
    pub(super) fn has_only_copies(&self) -> bool {
        self.report.is_some_and(|report| report.only_copies > 0)
    }

    /// What the daemon says about its values. None if the daemon is silent, or was not asked.
    pub(super) fn values(&self) -> Option<ValueReport> {
        Some(self.report?.values)
    }

    /// The hash of the settings that the daemon reads only when it starts, such as its tenants.
    /// The gate for values compares these hashes, because a daemon with other settings may lack a tenant's values.
    pub(super) fn restart_hash(&self) -> Option<&String> {
        self.pod.as_ref()?.annotations().get(labels::RESTART_HASH)
    }
}

/// The members of the mesh, indexed by ordinal. There are at least `replicas` of them, and more while pods
/// with higher ordinals still exist.
///
/// # Errors
/// The pods cannot be listed.
pub(super) async fn members(reader: &Reader, node: &OverlayNode, replicas: usize) -> Result<Vec<Member>, Problem> {
    let name = names::name(node);
    let pods = reader.pods(names::namespace(node), name).await?;
    // A terminating daemon is asked only if it is the last one, since no other could report what is lost with it.
    let asked: Vec<&Pod> = pods.iter().filter(|pod| !is_terminating(pod) || pods.len() == 1).collect();
    let mut reports = daemons::reports(node, &asked).await;

    let mut pods_by_ordinal = BTreeMap::new();
    for pod in pods {
        if let Some(ordinal) = ordinal_of(&pod, name) {
            pods_by_ordinal.insert(ordinal, pod);
        }
    }
    let ordinals_in_use = pods_by_ordinal.last_key_value().map_or(0, |(highest, _)| highest + 1);

    let now = Timestamp::now();
    let mut members = Vec::new();
    for ordinal in 0..replicas.max(ordinals_in_use) {
        let pod_name = format!("{name}-{ordinal}");
        let pod = pods_by_ordinal.remove(&ordinal);
        let response = reports.remove(&pod_name);
        members.push(Member::new(pod_name, pod, response, now));
    }
    Ok(members)
}

fn ordinal_of(pod: &Pod, set_name: &str) -> Option<usize> {
    let pod_name = pod.name_any();
    let digits = pod_name.strip_prefix(set_name)?.strip_prefix('-')?;
    digits.parse::<u16>().ok().map(usize::from)
}
