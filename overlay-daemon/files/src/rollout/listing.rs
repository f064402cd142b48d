//! Keeps the list of the pod templates whose pods start with the stable version, for `newTemplates: Latest`.
//!
//! A release brings an image that needs the new configuration, so its pods must start with the latest version. A pod that
//! replaces an evicted one must not start with a version that was rolled back. Their templates tell the two apart: a template
//! is listed once one of its pods is ready with the stable version, and stays listed until the template is replaced.

use std::collections::BTreeSet;

use super::facts::{Facts, Phase, Pod};
use super::state::State;
use super::template::{MAX_TEMPLATES, Template};
use super::trial::Trial;

/// The most starting pods that one target names. The others get their turn once these have switched.
const MAX_STARTING: usize = 200;

/// Which templates have pods.
pub(super) struct Templates {
    with_pods: BTreeSet<Template>,
    workloads_with_ready_pods: BTreeSet<Template>,
}

impl Templates {
    pub(super) fn of(pods: &[Pod]) -> Self {
        let live = pods.iter().filter(|pod| !matches!(pod.phase, Phase::Failed | Phase::Lost));
        let ready = pods.iter().filter(|pod| pod.is_ready());
        Self {
            with_pods: live.map(|pod| pod.template).collect(),
            workloads_with_ready_pods: ready.map(|pod| pod.template.workload()).collect(),
        }
    }

    pub(super) fn has_pods(&self, template: Template) -> bool {
        self.with_pods.contains(&template)
    }

    /// A workload that is scaled to zero is not replaced, since it may come back with the same template.
    pub(super) fn is_replaced(&self, template: Template) -> bool {
        !self.has_pods(template) && self.workloads_with_ready_pods.contains(&template.workload())
    }

    /// Adds a template to the list. A full list evicts a template without pods, such as that of a deleted workload.
    pub(super) fn add_to(&self, listed: &mut BTreeSet<Template>, template: Template) {
        if template.hash.is_none() || listed.contains(&template) {
            return;
        }
        if listed.len() >= MAX_TEMPLATES {
            let Some(&unused) = listed.iter().find(|listed| !self.has_pods(**listed)) else { return };
            listed.remove(&unused);
        }
        listed.insert(template);
    }
}

/// Updates the list, and the starting pods that are to switch to the latest version.
pub(super) fn update(state: &mut State, facts: &Facts<'_>) {
    if !facts.policy.starts_with_latest {
        state.listed = None;
        return;
    }
    let Some(pods) = facts.pods else { return };
    // While there are two versions, only the reports tell which of them a pod has.
    let has_one_version = state.trial.is_none();
    if !has_one_version && facts.doubt.is_some() {
        return;
    }

    let templates = Templates::of(pods);
    let listed = state.listed.get_or_insert_with(|| first_list(pods, &templates));
    listed.retain(|template| !templates.is_replaced(*template));
    for pod in pods.iter().filter(|pod| pod.is_ready()) {
        let has_stable = pod.applied == Some(state.stable) && pod.pinned.is_none();
        let is_unknown = pod.applied.is_none() && pod.pinned.is_none();
        if has_stable || (has_one_version && is_unknown) {
            templates.add_to(listed, pod.template);
        }
    }

    if let Some(trial) = &mut state.trial {
        let behind = pods.iter().filter(|pod| pod.report.obeys_targets() && pod.pinned != Some(trial.content));
        let starting = behind.filter(|pod| follows_latest(pod, listed, trial));
        trial.starting = starting.map(|pod| pod.follower).take(MAX_STARTING).collect();
    }
}

/// The list for a state that has none, because it is new or was lost.
///
/// A template may have been listed although none of its pods is ready with the stable version now: its only pod may be a
/// canary, or be starting. So each template is listed unless it belongs to a release.
fn first_list(pods: &[Pod], templates: &Templates) -> BTreeSet<Template> {
    let pinned: BTreeSet<_> = pods.iter().filter(|pod| pod.pinned.is_some()).map(|pod| pod.template).collect();
    let being_replaced = pods.iter().filter(|pod| pod.is_being_replaced);
    let updated_workloads: BTreeSet<_> = being_replaced.map(|pod| pod.template.workload()).collect();

    let mut listed = BTreeSet::new();
    for pod in pods {
        // The pods of a release may not have reported their pin yet.
        let replaces_others = !pod.is_being_replaced && updated_workloads.contains(&pod.template.workload());
        // A pod from before `Latest` can't be pinned. If it has never been ready, it may need the latest version.
        let awaits_latest = !pod.mounts_latest && !pod.was_ready;
        if !pinned.contains(&pod.template) && !replaces_others && !awaits_latest {
            templates.add_to(&mut listed, pod.template);
        }
    }
    listed
}

/// Whether a pod gets each change at once, as it would with a plain volume, since it has yet to start successfully.
pub(super) fn follows_latest(pod: &Pod, listed: &BTreeSet<Template>, trial: &Trial) -> bool {
    let is_unlisted = pod.mounts_latest && pod.template.hash.is_some() && !listed.contains(&pod.template);
    // A pod in a crash loop may be ready for a moment after each start.
    let is_crashing = pod.restarts > 0 && !pod.is_ready() && !trial.canaries.contains_key(&pod.uid);
    is_unlisted && (!pod.was_ready || is_crashing)
}
