//! Finds the workloads whose new pods ask for a sidecar.
//!
//! The admission policy refuses a pod whose sidecar it can't add, for example because that mesh does not exist. No such
//! pod is ever created, so only the workload's pod template shows the mistake.

use kube::api::{DynamicObject, GroupVersionKind};
use kube::{Client, ResourceExt};
use overlay_api::build::labels;
use overlay_api::k8s::owners;

use super::facts::PodFacts;
use super::request::{Known, list, untyped};

/// A kind of workload.
struct Kind {
    group: &'static str,
    kind: &'static str,
    /// A label selector that narrows the list. Empty lists all objects of the kind.
    selector: &'static str,
    /// The JSON pointer to the pod template.
    pointer: &'static str,
}

/// The kinds that are searched. ReplicaSets stand in for Deployments and for custom kinds that own ReplicaSets.
///
/// A Deployment gives its ReplicaSets the labels of their pods, so the API server can filter ReplicaSets. The other
/// kinds may have the label only in their template, which a selector does not see.
const KINDS: [Kind; 5] = [
    Kind { group: "apps", kind: "ReplicaSet", selector: labels::SIDECAR, pointer: "/spec/template" },
    Kind { group: "apps", kind: "StatefulSet", selector: "", pointer: "/spec/template" },
    Kind { group: "apps", kind: "DaemonSet", selector: "", pointer: "/spec/template" },
    Kind { group: "batch", kind: "Job", selector: "", pointer: "/spec/template" },
    Kind { group: "batch", kind: "CronJob", selector: "", pointer: "/spec/jobTemplate/spec/template" },
];

/// Returns the pod template of each workload that asks for a sidecar, in one namespace or in all.
///
/// A template is returned as `PodFacts`, so that the checks for pods apply to it too. Only the namespace, the mesh, the
/// ServiceAccount and a name such as `Deployment/cart` are set.
pub(super) async fn templates(client: &Client, namespace: Option<&str>) -> Known<Vec<PodFacts>> {
    let mut all = Vec::new();
    for Kind { group, kind, selector, pointer } in KINDS {
        let api = untyped(client, namespace, &GroupVersionKind::gvk(group, "v1", kind));
        all.extend(list(api, selector, |workload| template(&workload, kind, pointer)).await?);
    }
    // A Deployment may have several ReplicaSets, and a CronJob several Jobs. These have their owner's `id`,
    // which is the namespace and name. Keep one of them, unless they differ in their mesh or ServiceAccount.
    let identity = |template: &PodFacts| (template.id(), template.mesh.clone(), template.account.clone());
    all.sort_by_key(identity);
    all.dedup_by_key(|template| identity(template));
    Ok(all)
}

/// Reads the pod template at `pointer`. None if the template lacks the sidecar label, or the workload creates no pods.
fn template(workload: &DynamicObject, kind: &str, pointer: &str) -> Option<PodFacts> {
    let spec = &workload.data["spec"];
    let template = workload.data.pointer(pointer)?;
    let mut conditions = workload.data["status"]["conditions"].as_array().into_iter().flatten();
    let has_ended = conditions.any(|c| c["status"] == "True" && (c["type"] == "Complete" || c["type"] == "Failed"));
    // These create no pods: a finished Job, a workload that is scaled to zero (such as an old ReplicaSet), a suspended
    // Job or CronJob, and a workload that is being deleted.
    if has_ended || spec["replicas"] == 0 || spec["suspend"] == true || workload.metadata.deletion_timestamp.is_some() {
        return None;
    }
    // Name the object that the user has written: the Deployment, and not its ReplicaSet.
    let name = match owners::controller(workload) {
        Some(owner) => format!("{}/{}", owner.kind, owner.name),
        None => format!("{kind}/{}", workload.name_any()),
    };
    Some(PodFacts {
        namespace: workload.namespace()?,
        name,
        mesh: template["metadata"]["labels"][labels::SIDECAR].as_str()?.to_owned(),
        account: template["spec"]["serviceAccountName"].as_str().unwrap_or("default").to_owned(),
        ..PodFacts::default()
    })
}
