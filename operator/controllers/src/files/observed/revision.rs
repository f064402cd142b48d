//! Finds the pods that a rolling update is replacing. Performs no I/O.
//!
//! A release may change the image and the ConfigMap together. If only the old pods fail on the new files, the release
//! is still good. The operator may not read Deployments, so it tells old from new by the pods alone: within a workload,
//! the pod template that has appeared last *supersedes* the others. A *revision* is one pod template of one workload.
//!
//! The status of a ConfigMap does not count the failure of a superseded pod against the new files. A rollout prefers
//! pods that are not superseded as canaries.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use overlay_api::k8s::owners;

/// The labels that identify the template of a pod. Deployments set the first, StatefulSets and DaemonSets the second.
const TEMPLATE_LABELS: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];

/// One pod template of one workload. All pods without a controller share the default value, so none of them
/// supersedes another.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision {
    /// The kind of the pod's controller. That is `ReplicaSet` for the pod of a Deployment.
    pub(crate) kind: String,
    /// The name of the Deployment, or else of the pod's controller.
    pub(crate) workload: String,
    /// The hash of the pod template. Empty if the controller sets none.
    pub(crate) template: String,
}

impl Revision {
    pub(crate) fn of(pod: &Pod) -> Self {
        let Some(controller) = owners::controller(pod) else { return Self::default() };
        let template = TEMPLATE_LABELS.iter().find_map(|label| pod.labels().get(*label)).cloned().unwrap_or_default();
        // A Deployment names its ReplicaSets NAME-HASH. Without the hash, all of them belong to one workload.
        let workload = controller.name.strip_suffix(&format!("-{template}")).unwrap_or(&controller.name);
        Self { kind: controller.kind.clone(), workload: workload.to_owned(), template }
    }

    /// Whether the pod belongs to a Job. Such a pod is never a canary. Its containers end and are retried by design, so
    /// its health says nothing about the files.
    pub(crate) fn is_job(&self) -> bool {
        self.kind == "Job"
    }
}

/// Returns the revisions whose workload has a later revision, given each pod's revision and creation time.
///
/// A revision for which `is_stuck` holds supersedes no other. The status uses that for an update whose pods have not
/// started within the default progress deadline of a Deployment: the old pods then stay, so their failures count. A
/// rollout treats no revision as stuck.
pub(crate) fn superseded<'a>(
    pods: impl Iterator<Item = (&'a Revision, Timestamp)>,
    is_stuck: impl Fn(&Revision) -> bool,
) -> BTreeSet<&'a Revision> {
    // A revision began when its oldest pod was created. The newest pod would mislead: during an update, the old
    // ReplicaSet still creates a pod for each one that it loses.
    let mut began: BTreeMap<&Revision, Timestamp> = BTreeMap::new();
    for (revision, created) in pods {
        let first = began.entry(revision).or_insert(created);
        *first = created.min(*first);
    }

    // Find when the latest revision of each workload began. All that began earlier are superseded.
    let workload = |revision: &'a Revision| (&revision.kind, &revision.workload);
    let mut latest = BTreeMap::new();
    for (&revision, &time) in began.iter().filter(|(revision, _)| !is_stuck(revision)) {
        let last = latest.entry(workload(revision)).or_insert(time);
        *last = time.max(*last);
    }
    began.retain(|revision, time| latest.get(&workload(revision)).is_some_and(|last| last > time));
    began.into_keys().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn revision(kind: &str, owner: &str, label: &str, template: &str) -> Revision {
        let owner = json!({ "kind": kind, "name": owner, "controller": true });
        let pod = json!({ "metadata": { "labels": { label: template }, "ownerReferences": [owner] } });
        Revision::of(&serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn only_a_later_template_of_the_same_workload_supersedes() {
        let deployed = |name, hash| revision("ReplicaSet", &format!("{name}-{hash}"), "pod-template-hash", hash);
        let stateful = |hash| revision("StatefulSet", "app", "controller-revision-hash", hash);
        for (by_age, expected) in [
            (vec![deployed("app", "x"), deployed("app", "x")], vec![]),
            (vec![deployed("app", "y"), deployed("app", "x")], vec!["y"]),
            (vec![deployed("app", "x"), deployed("app", "y"), deployed("app", "x")], vec!["x"]),
            (vec![Revision::default(), deployed("app", "x"), deployed("app-canary", "y"), stateful("app-z")], vec![]),
            (vec![stateful("app-x"), stateful("app-y")], vec!["app-x"]),
        ] {
            let times = (0..).map(|second| Timestamp::from_second(second).unwrap());
            let found = superseded(by_age.iter().zip(times), |_| false);
            assert_eq!(Vec::from_iter(found.iter().map(|old| old.template.as_str())), expected, "{by_age:?}");
        }
    }
}
