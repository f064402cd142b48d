//! Finds the workloads whose new pods ask for a sidecar.

use kube::api::{DynamicObject, GroupVersionKind};
use kube::{Client, ResourceExt};

use super::facts::Member;
use super::request::{Known, list, untyped};
use crate::build::labels;

/// API group, kind, the labels that narrow the list, and where the spec of the pods is. ReplicaSets have the labels of
/// their pods, and stand for Deployments and for the kinds of other controllers.
const KINDS: [(&str, &str, &str, &str); 5] = [
    ("apps", "ReplicaSet", labels::SIDECAR, "/spec/template"),
    ("apps", "StatefulSet", "", "/spec/template"),
    ("apps", "DaemonSet", "", "/spec/template"),
    ("batch", "Job", "", "/spec/template"),
    ("batch", "CronJob", "", "/spec/jobTemplate/spec/template"),
];

/// A [`Member`] for each, with a name such as `Deployment/cart`.
pub(super) async fn templates(client: &Client, namespace: Option<&str>) -> Known<Vec<Member>> {
    let mut all = Vec::new();
    for (group, kind, selector, path) in KINDS {
        let api = untyped(client, namespace, &GroupVersionKind::gvk(group, "v1", kind));
        all.extend(list(api, selector, |workload| template(&workload, kind, path)).await?);
    }
    all.sort_by_key(|one| (one.id(), one.mesh.clone(), one.account.clone()));
    all.dedup_by_key(|one| (one.id(), one.mesh.clone(), one.account.clone()));
    Ok(all)
}

/// None for a workload that creates no pods with the label.
fn template(workload: &DynamicObject, kind: &str, path: &str) -> Option<Member> {
    let spec = &workload.data["spec"];
    let template = workload.data.pointer(path)?;
    let mut conditions = workload.data["status"]["conditions"].as_array().into_iter().flatten();
    let has_ended = conditions.any(|c| c["status"] == "True" && (c["type"] == "Complete" || c["type"] == "Failed"));
    if has_ended || spec["replicas"] == 0 || spec["suspend"] == true || workload.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let owner = workload.owner_references().iter().find(|owner| owner.controller == Some(true));
    let (kind, name) = owner.map_or((kind, workload.name_any()), |owner| (&owner.kind, owner.name.clone()));
    Some(Member {
        namespace: workload.namespace()?,
        name: format!("{kind}/{name}"),
        mesh: template["metadata"]["labels"][labels::SIDECAR].as_str()?.to_owned(),
        account: template["spec"]["serviceAccountName"].as_str().unwrap_or("default").to_owned(),
        ..Member::default()
    })
}
