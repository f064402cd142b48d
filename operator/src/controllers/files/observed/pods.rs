//! Keeps the list of the pods of one application.
//!
//! The operator's cache of pods has only their metadata, which has neither the ServiceAccount nor the phase.

use std::collections::BTreeMap;
use std::convert::Infallible;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::runtime::watcher::{self, Event};
use kube::{Api, ResourceExt};
use overlay_client::TopicFilter;
use tokio::sync::watch;

use super::availability::Availability;
use super::health::{Vitals, follower_was_oom_killed};
use super::revision::Revision;
use super::{ListedPod, Observed, Pods};
use crate::build::labels;
use crate::controllers::files::plan::{Plan, PlannedApplication};
use crate::k8s::retry;
use crate::log_target;
use crate::volume_use::{Safeguards, VolumeUse, overridden_isolation, rollout_warnings};

/// So many whole pods are in memory at a time while they are listed.
const PODS_PER_PAGE: u32 = 50;
/// A selector with a longer value of a label is refused.
const MAX_LABEL_VALUE: usize = 63;

/// Notes each change of the pods in `observed`.
pub(crate) async fn keep_listed(
    cluster: &kube::Client,
    plan: &Plan,
    application: &PlannedApplication,
    observed: &watch::Sender<Observed>,
) -> Infallible {
    let api = Api::namespaced(cluster.clone(), &application.namespace);
    let mut events = retry::watch(api, selection(plan, application)).boxed();
    let change = |apply: &mut dyn FnMut(&mut Pods)| {
        observed.send_modify(|observed| apply(observed.pods.entry(application.name.clone()).or_default()));
    };
    let mut listed = Pods::new();
    while let Some(event) = events.next().await {
        match event {
            Ok(Event::Init) => listed.clear(),
            Ok(Event::InitApply(pod)) => update(&mut listed, &pod, plan, application),
            Ok(Event::InitDone) => change(&mut |pods| *pods = std::mem::take(&mut listed)),
            Ok(Event::Apply(pod)) => change(&mut |pods| update(pods, &pod, plan, application)),
            Ok(Event::Delete(pod)) => change(&mut |pods| drop(pods.remove(&pod.name_any()))),
            Err(error) => {
                tracing::warn!(target: log_target::FILES_PODS, application = application.name, %error, "watch of pods failed, retrying")
            }
        }
    }
    std::future::pending().await
}

/// The pods as they are now. A watch may be behind without knowing it.
pub(crate) async fn list(cluster: &kube::Client, plan: &Plan, application: &PlannedApplication) -> kube::Result<Pods> {
    let api = Api::<Pod>::namespaced(cluster.clone(), &application.namespace);
    let watcher::Config { label_selector, field_selector, page_size, .. } = selection(plan, application);
    let mut request = ListParams { label_selector, field_selector, limit: page_size, ..ListParams::default() };
    let mut pods = Pods::new();
    loop {
        let page = api.list(&request).await?;
        for pod in &page.items {
            update(&mut pods, pod, plan, application);
        }
        request.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if request.continue_token.is_none() {
            return Ok(pods);
        }
    }
}

fn selection(plan: &Plan, application: &PlannedApplication) -> watcher::Config {
    let mut references = vec![format!("{}.{}", plan.node.name, plan.namespace())];
    // Pods in the namespace of the mesh may name it with or without that namespace.
    if application.namespace == plan.namespace() {
        references.retain(|reference| reference.len() <= MAX_LABEL_VALUE);
        references.push(plan.node.name.clone());
    }
    let account = &application.service_account;
    watcher::Config::default()
        .labels(&format!("{} in ({})", labels::SIDECAR, references.join(",")))
        .fields(&format!("spec.serviceAccountName={account},status.phase!=Succeeded"))
        .page_size(PODS_PER_PAGE)
}

/// A pod that is being deleted no longer counts. Its program may refuse anything while it stops.
fn update(pods: &mut Pods, pod: &Pod, plan: &Plan, application: &PlannedApplication) {
    if pod.metadata.deletion_timestamp.is_some() {
        pods.remove(&pod.name_any());
        return;
    }
    let annotation = pod.annotations().get(labels::SIDECAR_STATUS).cloned().unwrap_or_default();
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let listed = ListedPod {
        uid: pod.uid().unwrap_or_default(),
        uses: uses(pod, &annotation, plan, application),
        annotation,
        has_failed: phase == Some("Failed"),
        is_running: phase == Some("Running"),
        created: pod.creation_timestamp().map(|time| time.0).unwrap_or_default(),
        revision: Revision::of(pod),
        runs_to_completion: pod.spec.iter().flat_map(|spec| &spec.restart_policy).any(|policy| policy != "Always"),
        rollout_volumes: rollout_volumes(pod, plan),
        vitals: Vitals::of(pod),
        availability: Availability::of(pod),
        is_hanging: false,
        follower_was_oom_killed: follower_was_oom_killed(pod),
    };
    pods.insert(pod.name_any(), listed);
}

fn rollout_volumes(pod: &Pod, plan: &Plan) -> Vec<String> {
    let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes).flatten();
    let names = volumes.filter_map(|volume| Some(&volume.config_map.as_ref()?.name));
    // The names of the operator's ConfigMaps begin with that of the mesh.
    names.filter(|name| name.starts_with(&plan.node.name)).cloned().collect()
}

fn uses(
    pod: &Pod,
    annotation: &str,
    plan: &Plan,
    application: &PlannedApplication,
) -> BTreeMap<TopicFilter, VolumeUse> {
    let json = serde_json::json!({ "metadata": { "annotations": pod.annotations() }, "spec": pod.spec });
    let mut uses = BTreeMap::new();
    for (index, entry) in application.entries.iter().enumerate() {
        let Some(own_index) = entry.index_in(annotation) else { continue };
        let takeover = application.takeovers.iter().find(|takeover| takeover.entry == index);
        let safeguards = Safeguards { has_rollout: plan.candidate_key(&entry.key).is_some(), can_refuse: entry.notify };
        let mut found = VolumeUse::of(&json, own_index, takeover, safeguards);
        if safeguards.has_rollout && !Revision::of(pod).is_job() {
            found.warnings.extend(rollout_warnings(&json, own_index, safeguards));
        }
        found.warnings.extend(overridden_isolation(&json));
        uses.insert(entry.key.clone(), found);
    }
    uses
}
