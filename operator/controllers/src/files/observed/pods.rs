//! Watches and lists the pods of one application.
//!
//! The operator's general cache of pods has only metadata, without the ServiceAccount or the phase. So each application
//! with files has its own watch, which selects pods by the mesh's label and the ServiceAccount.

use std::convert::Infallible;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::runtime::watcher::{self, Event};
use kube::{Api, ResourceExt};
use overlay_api::build::labels;
use overlay_api::k8s::paging::Pages;
use overlay_api::k8s::pods::is_terminating;
use tokio::sync::watch;

use super::listed_pod::{ListedPod, Pods};
use super::state::Observed;
use crate::files::plan::{Plan, PlannedApplication};
use crate::k8s::retry;
use crate::log_target;

/// The number of whole pods that are in memory at a time during a list.
const PODS_PER_PAGE: u32 = 50;

/// Keeps the application's pods in `observed` up to date, until the future is dropped.
pub(crate) async fn keep_listed(
    cluster: &kube::Client,
    plan: &Plan,
    application: &PlannedApplication,
    observed: &watch::Sender<Observed>,
) -> Infallible {
    let api = Api::namespaced(cluster.clone(), &application.namespace);
    let mut events = retry::watch(api, selection(plan, application)).boxed();
    let modify_pods = |apply: &mut dyn FnMut(&mut Pods)| {
        observed.send_modify(|observed| apply(observed.pods.entry(application.name.clone()).or_default()));
    };
    // A new list replaces the known pods only when it is complete, so that readers never see a part of it.
    let mut listed = Pods::new();
    while let Some(event) = events.next().await {
        match event {
            Ok(Event::Init) => listed.clear(),
            Ok(Event::InitApply(pod)) => update(&mut listed, &pod, plan, application),
            Ok(Event::InitDone) => modify_pods(&mut |pods| *pods = std::mem::take(&mut listed)),
            Ok(Event::Apply(pod)) => modify_pods(&mut |pods| update(pods, &pod, plan, application)),
            Ok(Event::Delete(pod)) => modify_pods(&mut |pods| {
                pods.remove(&pod.name_any());
            }),
            Err(error) => {
                // The pods are unknown again, as before the first list.
                if retry::is_failed_list(&error) {
                    observed.send_if_modified(|observed| observed.pods.remove(&application.name).is_some());
                }
                tracing::warn!(
                    target: log_target::FILES_PODS,
                    application = application.name,
                    %error,
                    "watch of pods failed, retrying"
                )
            }
        }
    }
    // Never reached, because `retry::watch` never ends. This only satisfies the return type.
    std::future::pending().await
}

/// Lists the pods at the API server. A rollout calls this for decisions that cannot rely on the watch, which may lag
/// unnoticed.
pub(crate) async fn list(cluster: &kube::Client, plan: &Plan, application: &PlannedApplication) -> kube::Result<Pods> {
    let api = Api::<Pod>::namespaced(cluster.clone(), &application.namespace);
    let watcher::Config { label_selector, field_selector, page_size, .. } = selection(plan, application);
    let request = ListParams { label_selector, field_selector, limit: page_size, ..ListParams::default() };
    let mut pods = Pods::new();
    let mut pages = Pages::new(api, request);
    while let Some(page) = pages.next_page().await? {
        for pod in &page {
            update(&mut pods, pod, plan, application);
        }
    }
    Ok(pods)
}

/// Selects the application's pods that ask for this mesh and have not succeeded. Failed pods are included, because a
/// rollout must notice a canary that has failed.
fn selection(plan: &Plan, application: &PlannedApplication) -> watcher::Config {
    let account = &application.service_account;
    watcher::Config::default()
        .labels(&labels::sidecar_selector(&plan.node.name, plan.namespace(), &application.namespace))
        .fields(&format!("spec.serviceAccountName={account},status.phase!=Succeeded"))
        .page_size(PODS_PER_PAGE)
}

/// Adds, replaces or removes `pod` in `pods`.
fn update(pods: &mut Pods, pod: &Pod, plan: &Plan, application: &PlannedApplication) {
    // A terminating pod no longer counts, because its program may refuse any version while it stops.
    if is_terminating(pod) {
        pods.remove(&pod.name_any());
    } else {
        pods.insert(pod.name_any(), ListedPod::of(pod, plan, application));
    }
}
