//! Finds the partners of a rollout: the other rollouts that change files in the same pods. Performs no I/O.
//!
//! Partners advance together, so a rollout waits while the state of a possible partner is unknown.

use std::collections::BTreeSet;

use overlay_client::TopicFilter;
use overlay_files::rollout::OtherRollout;

use crate::files::observed::{ListedPod, Observed};
use crate::files::plan::{Plan, PlannedConfigMap};

/// Describes all rollouts of the mesh except that of `key`, and marks its partners.
///
/// The judge needs the others too. A former partner's state shows whether its version became stable or was withdrawn,
/// and its reports show which pods still have a withdrawn version. A rollout whose state is unknown is left out here,
/// and `reason_to_wait` covers it.
pub(super) fn other_rollouts<'a>(plan: &Plan, key: &TopicFilter, observed: &'a Observed) -> Vec<OtherRollout<'a>> {
    let partners = partner_keys(key, observed);
    let describe = |other: &PlannedConfigMap| {
        Some(OtherRollout {
            policy: other.rollout.as_ref()?.policy(),
            state: observed.rollout_state(&other.destination)?,
            reports: observed.followers(&other.destination),
            shares_pods: partners.contains(&other.destination),
        })
    };
    plan.config_maps.iter().filter(|other| other.destination != *key).filter_map(describe).collect()
}

/// Returns `key`, and the keys with a new version that share pods with it, directly or through each other.
///
/// A *new version* is one that is being rolled out or was rolled back. `key` counts even if its saved state has no new
/// version yet, because the caller is about to decide on one.
fn partner_keys<'a>(key: &'a TopicFilter, observed: &'a Observed) -> BTreeSet<&'a TopicFilter> {
    let is_changing = |other: &TopicFilter| {
        other == key || observed.rollout_state(other).is_some_and(|state| state.new_version().is_some())
    };
    // A combination is the set of changing keys that one pod mounts. Replicas have the same combination. Pods that are
    // meant to end, such as those of a Job, take no part in a rollout, and a failed pod runs no program.
    let mut combinations = BTreeSet::new();
    for pod in observed.all_pods().filter(|pod| !pod.runs_to_completion && !pod.has_failed) {
        let mounted = pod.uses.iter().filter(|(key, volume)| !volume.is_unmounted && is_changing(key));
        combinations.insert(mounted.map(|(key, _)| key).collect::<BTreeSet<_>>());
    }
    // Take the transitive closure: if A waits for B, and B for C, then A must not go on without C either.
    let mut partners = BTreeSet::from([key]);
    while let Some(overlapping) =
        combinations.iter().find(|keys| !keys.is_disjoint(&partners) && !keys.is_subset(&partners))
    {
        partners.extend(overlapping);
    }
    partners
}

/// Returns a reason to wait if `key` shares a pod with a rollout whose state is unknown. Canaries may still have that
/// rollout's new version. The same holds if a partner's pods are unknown, since they may have further partners.
pub(super) fn reason_to_wait(plan: &Plan, key: &TopicFilter, observed: &Observed) -> Option<String> {
    for other in plan.config_maps.iter().filter(|other| other.rollout.is_some() && other.destination != *key) {
        // Without a stable copy, there is no saved state to wait for. `has_copy` lacks the key until the operator has
        // looked for the copy, which counts as unknown.
        let has_no_copy = observed.has_copy.get(&other.destination) == Some(&false);
        let is_unknown = observed.rollout_state(&other.destination).is_none() && !has_no_copy;
        let has_both = |pod: &ListedPod| pod.uses.contains_key(key) && pod.uses.contains_key(&other.destination);
        if is_unknown && observed.all_pods().any(has_both) {
            return Some(format!(
                "the same pods have ConfigMap {}, and the state of its rollout is unknown",
                other.name
            ));
        }
    }
    for unlisted in plan.applications.iter().filter(|application| !observed.pods.contains_key(&application.name)) {
        if partner_keys(key, observed).into_iter().any(|other| other != key && unlisted.entry(other).is_some()) {
            return Some(format!(
                "the pods of {} take part in a related rollout, and are not listed yet",
                unlisted.name
            ));
        }
    }
    None
}
