//! Collects the warnings about one followed key. Performs no I/O.

use std::collections::BTreeMap;

use overlay_client::TopicFilter;

use crate::controllers::files::observed::Observed;
use crate::controllers::files::plan::Plan;
use crate::controllers::problem::quote;

const MAX_WARNINGS: usize = 5;
const SINGLE_REPLICA: &str = "has one replica, which is its own canary, so a harmful change reaches all of it: run two";

/// They name workloads, so that pods which come and go cause no writes.
pub(crate) fn warnings(plan: &Plan, key: &TopicFilter, observed: &Observed) -> Vec<String> {
    let mut owners: BTreeMap<&str, &str> = BTreeMap::new();
    for (name, pod) in observed.pods.values().flatten().filter(|(_, pod)| !pod.has_failed) {
        let owner = if pod.revision.workload.is_empty() { name } else { &pod.revision.workload };
        for warning in pod.uses.get(key).iter().flat_map(|found| &found.warnings) {
            owners.entry(warning).or_insert(owner);
        }
    }
    let mut warnings = Vec::new();
    if let Some(failure) = observed.rollouts.get(key).and_then(|news| news.list_failure.as_ref()) {
        warnings.push(format!("pods of new templates may start with the stable version, since {failure}"));
    }
    warnings.extend(owners.iter().map(|(warning, owner)| format!("{owner} {warning}")));
    if plan.candidate_key(key).is_some() {
        warnings.extend(single_replica(key, observed).map(|workload| format!("{workload} {SINGLE_REPLICA}")));
    }
    warnings.iter().take(MAX_WARNINGS).map(|warning| quote(warning)).collect()
}

/// The name of a Deployment or StatefulSet that has only one pod with this key.
fn single_replica<'a>(key: &TopicFilter, observed: &'a Observed) -> Option<&'a str> {
    let mut replicas = BTreeMap::<_, usize>::new();
    for (application, pods) in &observed.pods {
        for pod in pods.values().filter(|pod| !pod.has_failed && pod.uses.get(key).is_some_and(|it| !it.is_unmounted)) {
            *replicas.entry((application, pod.revision.kind.as_str(), pod.revision.workload.as_str())).or_default() +=
                1;
        }
    }
    let single =
        replicas.into_iter().find(|((_, kind, _), pods)| *pods == 1 && ["ReplicaSet", "StatefulSet"].contains(kind));
    single.map(|((_, _, workload), _)| workload)
}
