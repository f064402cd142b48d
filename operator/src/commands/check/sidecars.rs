//! Judges the pods of applications, and the workloads that create them.

use std::collections::BTreeMap;

use super::autoscalers;
use super::facts::{Member, Workloads};
use super::report::{Report, some_of};
use crate::api::OverlayNode;
use crate::build::{SidecarUser, labels, names, sidecar_users};

const ADD_ENTRY: &str = "add their ServiceAccount to spec.sidecar.applications of the mesh, or remove their label";

pub(super) fn pods(workloads: &Workloads, report: &mut Report) {
    let Some(pods) = report.known("list the pods of applications", &workloads.applications) else { return };
    if workloads.meshes.is_err() {
        return report.skipped("their meshes are not known");
    }
    if pods.is_empty() && !workloads.templates.as_ref().is_ok_and(|templates| !templates.is_empty()) {
        report.ok("no pod asks for a sidecar");
    }
    for (state, pods) in by_state(pods, workloads) {
        let named = |what| format!("pods {what}: {}", some_of(&pods));
        match state {
            State::Current => report.ok(format!("pods with the current sidecar: {}", pods.len())),
            State::Outdated => report.warning(
                named("with an older sidecar"),
                "restart them; if it is in their manifest, run `overlay-operator inject` on that again",
            ),
            State::Missing => report.error(
                named("without the sidecar that they ask for"),
                "create them again; if injection is off in the cluster or their namespace, use `overlay-operator inject`",
            ),
            State::Elsewhere => report.skipped(named("whose mesh is in another namespace")),
            State::HostNetwork => report.error(named("that get no sidecar"), "remove hostNetwork, or the label"),
            State::NoEntry => report.error(
                named("that their mesh refuses, because it has no entry for them"),
                format!("{ADD_ENTRY}; don't restart them before, since new pods get no sidecar"),
            ),
            State::NoMesh => report.error(named("whose mesh is missing or has no sidecar for them"), apply_mesh()),
        }
    }
    let killed: Vec<_> = pods.iter().filter(|pod| pod.was_out_of_memory).map(Member::id).collect();
    if !killed.is_empty() {
        report.warning(
            format!("the sidecars of {} were killed for lack of memory", some_of(&killed)),
            "raise spec.sidecar.resources.limits.memory, and the namespace's LimitRange if it has one; then restart them",
        );
    }
}

/// The chart's policy refuses pods that get no sidecar, so only their workloads show that they are missing.
pub(super) fn templates(workloads: &Workloads, report: &mut Report) {
    let Some(templates) = report.known("list the workloads of applications", &workloads.templates) else { return };
    for (state, names) in by_state(templates, workloads).into_iter().filter(|_| workloads.meshes.is_ok()) {
        let refused = |why| format!("new pods of {} are refused, or get no sidecar: {why}", some_of(&names));
        match state {
            State::NoMesh => report.error(refused("their mesh is missing, not ready yet, or has none"), apply_mesh()),
            State::NoEntry => report.error(refused("their mesh has no entry for them"), ADD_ENTRY),
            _ => {}
        }
    }
}

pub(super) fn autoscalers(workloads: &Workloads, report: &mut Report) {
    let Some(found) = report.known("list HorizontalPodAutoscalers", &workloads.autoscalers) else { return };
    let pods: Vec<_> = workloads.applications.iter().flatten().filter_map(|pod| pod.scaled.as_ref()).collect();
    for autoscaler in found {
        autoscalers::judge(autoscaler, &pods, report);
    }
}

fn apply_mesh() -> String {
    format!("apply the OverlayNode with spec.sidecar, or correct the label {}", labels::SIDECAR)
}

fn by_state(members: &[Member], workloads: &Workloads) -> BTreeMap<State, Vec<String>> {
    let mut names: BTreeMap<State, Vec<String>> = BTreeMap::new();
    for member in members {
        names.entry(State::of(member, workloads)).or_default().push(member.id());
    }
    names
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum State {
    NoMesh,
    NoEntry,
    Missing,
    HostNetwork,
    Outdated,
    Elsewhere,
    Current,
}

impl State {
    fn of(pod: &Member, workloads: &Workloads) -> Self {
        let node = workloads.nodes().find(|node| pod.belongs_to(node));
        let is_in_view =
            workloads.namespace.as_ref().is_none_or(|only| only == names::resolve(&pod.mesh, &pod.namespace).1);
        match (node.and_then(|node| node.status.as_ref()?.sidecar.as_ref()), pod.sidecar.as_deref()) {
            (None, _) if is_in_view => Self::NoMesh,
            _ if node.is_some_and(|node| !has_entry(node, pod)) => Self::NoEntry,
            (_, None) => Self::Missing,
            (_, Some(labels::NO_SIDECAR_ON_HOST_NETWORK)) => Self::HostNetwork,
            (None, _) => Self::Elsewhere,
            (Some(sidecar), Some(hash))
                if hash == sidecar.hash || sidecar.applications.iter().any(|own| own.latest_hash() == hash) =>
            {
                Self::Current
            }
            _ => Self::Outdated,
        }
    }
}

/// Whether the mesh has credentials for this pod: those of its application, or the shared ones.
fn has_entry(node: &OverlayNode, pod: &Member) -> bool {
    let is_for_pod = |user: SidecarUser<'_>| {
        user.namespace() == pod.namespace && user.application.is_none_or(|entry| entry.service_account == pod.account)
    };
    sidecar_users(node).any(is_for_pod)
}
