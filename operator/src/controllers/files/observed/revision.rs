//! Tells from pods alone which of them a rolling update is replacing. The operator may not read Deployments.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

/// The labels in which Deployments, and StatefulSets and DaemonSets, identify the template of a pod.
const TEMPLATE_LABELS: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];

/// One pod template of one workload. All pods without a controller have the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision {
    /// The kind of the pod's controller.
    pub(crate) kind: String,
    pub(crate) workload: String,
    pub(crate) template: String,
}

impl Revision {
    pub(crate) fn of(pod: &Pod) -> Self {
        let controller = pod.owner_references().iter().find(|owner| owner.controller == Some(true));
        let Some(controller) = controller else { return Self::default() };
        let template = TEMPLATE_LABELS.iter().find_map(|label| pod.labels().get(*label)).cloned().unwrap_or_default();
        // A Deployment names each ReplicaSet after itself and the template.
        let workload = controller.name.strip_suffix(&format!("-{template}")).unwrap_or(&controller.name);
        Self { kind: controller.kind.clone(), workload: workload.to_owned(), template }
    }

    pub(crate) fn is_job(&self) -> bool {
        self.kind == "Job"
    }
}

/// The revisions whose workload has a later one, given each pod's revision and time of creation. The oldest pod dates a
/// revision, since an old ReplicaSet still replaces the pods that it loses. A revision that `is_stuck` supersedes none.
pub(crate) fn superseded<'a>(
    pods: impl Iterator<Item = (&'a Revision, Timestamp)>,
    is_stuck: impl Fn(&Revision) -> bool,
) -> BTreeSet<&'a Revision> {
    let mut began: BTreeMap<&Revision, Timestamp> = BTreeMap::new();
    for (revision, created) in pods {
        let first = began.entry(revision).or_insert(created);
        *first = created.min(*first);
    }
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
