//! Collects the warnings about one key that pods follow, such as a mount that gets no updates. Performs no I/O.
//!
//! The warnings go into the key's item of `status.files`, and don't change the key's state.
//!
//! A hundred replicas have the same warning, and their names keep changing. So each warning appears once, and names a
//! workload. Pods that come and go then cause no writes of the status.

use std::collections::BTreeMap;

use overlay_api::resource::{Warning, WarningKind};
use overlay_client::TopicFilter;

use crate::files::observed::Observed;
use crate::files::plan::Plan;
use crate::problem::quote;

const MAX_WARNINGS: usize = 5;
/// The rest of a sentence that begins with a workload's name.
const SINGLE_REPLICA: &str = "has one replica, which is its own canary, so a harmful change reaches all of it";

/// Returns at most [`MAX_WARNINGS`] warnings.
pub(super) fn warnings(plan: &Plan, key: &TopicFilter, observed: &Observed) -> Vec<Warning> {
    // Maps each warning to the first workload that has it. A pod without a controller stands for itself.
    let mut owners: BTreeMap<&Warning, &str> = BTreeMap::new();
    for (name, pod) in observed.pods.values().flatten().filter(|(_, pod)| !pod.has_failed) {
        let owner = if pod.revision.workload.is_empty() { name } else { &pod.revision.workload };
        for warning in pod.uses.get(key).iter().flat_map(|volume| &volume.warnings) {
            owners.entry(warning).or_insert(owner);
        }
    }
    let mut warnings = Vec::new();
    // A failure to write the template list does not stop the rollout, so it is a warning.
    if let Some(failure) = observed.rollouts.get(key).and_then(|rollout| rollout.list_failure.as_ref()) {
        let problem = format!("pods of new templates may start with the stable version, since {failure}");
        warnings.push(Warning::without_remedy(WarningKind::MissedChanges, problem));
    }
    for (warning, owner) in owners {
        warnings.push(Warning { problem: format!("{owner} {}", warning.problem), ..warning.clone() });
    }
    if plan.has_rollout(key)
        && let Some(workload) = single_replica(key, observed)
    {
        warnings.push(Warning::new(WarningKind::WeakSafeguards, format!("{workload} {SINGLE_REPLICA}"), "run two"));
    }
    // A problem may quote a pod or the API server.
    let bounded = |warning: Warning| Warning { problem: quote(&warning.problem), ..warning };
    warnings.into_iter().take(MAX_WARNINGS).map(bounded).collect()
}

/// The name of a Deployment or StatefulSet that has only one pod with this key. That pod has to be the canary, so
/// a rollout can't protect the workload. If there are several such workloads, only the first is returned.
fn single_replica<'a>(key: &TopicFilter, observed: &'a Observed) -> Option<&'a str> {
    for pods in observed.pods.values() {
        let mut replicas = BTreeMap::<_, usize>::new();
        for pod in pods.values().filter(|pod| !pod.has_failed) {
            let kind = pod.revision.kind.as_str();
            let mounts_key = pod.uses.get(key).is_some_and(|volume| !volume.is_unmounted);
            if mounts_key && matches!(kind, "ReplicaSet" | "StatefulSet") {
                *replicas.entry((kind, pod.revision.workload.as_str())).or_default() += 1;
            }
        }
        for ((_kind, workload), count) in replicas {
            if count == 1 {
                return Some(workload);
            }
        }
    }
    None
}
