//! Checks that the pods of applications have the sidecar that their label asks for, and that new pods would get it.
//!
//! A sidecar is added only when a pod is created, so it can be missing or outdated. Pods are grouped by [`State`], and
//! each state gets one finding.
//!
//! The injection annotates the pod with a hash of the sidecar. The OverlayNode's `status.sidecar` has the hashes that
//! new pods would get, which reveals outdated sidecars.

use std::collections::BTreeMap;

use overlay_api::build::{SidecarUser, labels, names, sidecar_users};
use overlay_api::resource::OverlayNode;

use super::autoscalers;
use super::facts::{PodFacts, Workloads};
use super::report::{Report, short_list};

const ADD_APPLICATION: &str =
    "add their ServiceAccount to spec.sidecar.applications of the mesh, or remove their label";

/// Reports the state of the sidecar in the pods that have the label, and sidecars that ran out of memory.
pub(super) fn pods(workloads: &Workloads, report: &mut Report) {
    let Some(pods) = report.value_or_finding("list the pods of applications", &workloads.applications) else { return };
    if workloads.meshes.is_err() {
        return report.skipped("their meshes are not known");
    }
    // A workload may ask for a sidecar and have no pods, because they are refused. `templates` reports that.
    let has_templates = workloads.templates.as_ref().is_ok_and(|templates| !templates.is_empty());
    if pods.is_empty() && !has_templates {
        report.ok("no pod asks for a sidecar");
    }
    for (state, pods) in by_state(pods, workloads) {
        let named = |what| format!("pods {what}: {}", short_list(&pods));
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
            State::NoCredentials => report.error(
                named("that their mesh refuses, because it has no entry for them"),
                format!("{ADD_APPLICATION}; don't restart them before, since new pods get no sidecar"),
            ),
            State::NoMesh => report.error(named("whose mesh is missing or has no sidecar for them"), apply_mesh()),
        }
    }
    let killed: Vec<_> = pods.iter().filter(|pod| pod.was_out_of_memory).map(PodFacts::id).collect();
    if !killed.is_empty() {
        report.warning(
            format!("the sidecars of {} were killed for lack of memory", short_list(&killed)),
            "raise spec.sidecar.resources.limits.memory, and the namespace's LimitRange if it has one; then restart them",
        );
    }
}

/// Reports the workloads whose new pods can't get a sidecar. The chart's policy refuses such pods, so [`pods`] never
/// sees them.
pub(super) fn templates(workloads: &Workloads, report: &mut Report) {
    let Some(templates) = report.value_or_finding("list the workloads of applications", &workloads.templates) else {
        return;
    };
    // Without the meshes, every template would seem to lack its mesh. The failed listing is reported elsewhere.
    if workloads.meshes.is_err() {
        return;
    }
    for (state, names) in by_state(templates, workloads) {
        let refused = |why| format!("new pods of {} are refused, or get no sidecar: {why}", short_list(&names));
        match state {
            State::NoMesh => report.error(refused("their mesh is missing, not ready yet, or has none"), apply_mesh()),
            State::NoCredentials => report.error(refused("their mesh has no entry for them"), ADD_APPLICATION),
            // The other states depend on the annotation of an injected pod, which is not read for templates.
            _ => {}
        }
    }
}

/// Reports the HorizontalPodAutoscalers that can never scale out, because the idle injected containers lower the
/// utilization of their pods.
pub(super) fn autoscalers(workloads: &Workloads, report: &mut Report) {
    let Some(found) = report.value_or_finding("list HorizontalPodAutoscalers", &workloads.autoscalers) else { return };
    let pods: Vec<_> = workloads.applications.iter().flatten().filter_map(|pod| pod.scaled.as_ref()).collect();
    for autoscaler in found {
        autoscalers::judge(autoscaler, &pods, report);
    }
}

/// The advice for `State::NoMesh`.
fn apply_mesh() -> String {
    format!("apply the OverlayNode with spec.sidecar, or correct the label {}", labels::SIDECAR)
}

/// Groups the names of `pods` by their state.
fn by_state(pods: &[PodFacts], workloads: &Workloads) -> BTreeMap<State, Vec<String>> {
    let mut names: BTreeMap<State, Vec<String>> = BTreeMap::new();
    for pod in pods {
        names.entry(State::of(pod, workloads)).or_default().push(pod.id());
    }
    names
}

/// The state of a pod's sidecar. The report lists the states in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// The OverlayNode in the label does not exist, or offers no sidecar.
    NoMesh,
    /// The OverlayNode has no credentials for the pod's ServiceAccount.
    NoCredentials,
    /// The pod lacks the annotation, so neither the admission policy nor `inject` has processed it.
    Missing,
    /// The pod got no sidecar, because it uses `hostNetwork`.
    HostNetwork,
    /// A new pod with this ServiceAccount would get a different sidecar.
    Outdated,
    /// The OverlayNode is outside the one namespace that this command has read, so the sidecar can't be compared.
    Elsewhere,
    Current,
}

impl State {
    fn of(pod: &PodFacts, workloads: &Workloads) -> Self {
        let node = workloads.nodes().find(|node| pod.belongs_to(node));
        let offered = node.and_then(|node| node.status.as_ref()?.sidecar.as_ref());
        let (_, mesh_namespace) = names::resolve(&pod.mesh, &pod.namespace);
        // A mesh counts as missing only if its namespace was read.
        let was_listed = workloads.namespace.as_ref().is_none_or(|listed| listed == mesh_namespace);
        if offered.is_none() && was_listed {
            return Self::NoMesh;
        }
        if node.is_some_and(|node| !has_credentials(node, pod)) {
            return Self::NoCredentials;
        }

        let hash = match pod.sidecar.as_deref() {
            None => return Self::Missing,
            Some(labels::NO_SIDECAR_ON_HOST_NETWORK) => return Self::HostNetwork,
            Some(hash) => hash,
        };
        let Some(offered) = offered else { return Self::Elsewhere };
        let application = names::application(mesh_namespace, &pod.namespace, &pod.account);
        if hash == offered.latest_hash(&application) { Self::Current } else { Self::Outdated }
    }
}

/// Whether the mesh has credentials for this pod: those of its application, or the shared ones.
fn has_credentials(node: &OverlayNode, pod: &PodFacts) -> bool {
    // A user without an application stands for the shared credentials, which suit any ServiceAccount.
    let is_for_pod = |user: SidecarUser<'_>| {
        user.namespace() == pod.namespace && user.application.is_none_or(|entry| entry.service_account == pod.account)
    };
    sidecar_users(node).any(is_for_pod)
}
