//! Metadata of the objects that an `OverlayNode` owns: labels, annotations and the owner reference.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Resource;

use super::names;
use crate::resource::OverlayNode;

/// Label: the OverlayNode that an object belongs to.
pub const NAME: &str = "overlay.rustyonions.io/name";
/// Label of an application's pod: the OverlayNode whose sidecar it gets.
pub const SIDECAR: &str = "overlay.rustyonions.io/sidecar";
/// Label of a client's pod: the OverlayNode whose NetworkPolicy admits it.
pub const CLIENT: &str = "overlay.rustyonions.io/client";
/// Annotation of an application's pod: the `hash` in `status.sidecar` when it got its sidecar, or why it got none.
pub const SIDECAR_STATUS: &str = "overlay.rustyonions.io/sidecar-status";
/// Annotation of a pod whose `shareProcessNamespace: false` was overridden for a signal.
pub const PROCESS_SHARING: &str = "overlay.rustyonions.io/process-sharing";
/// The value of [`SIDECAR_STATUS`] for pods that share the network of their node: everything there could use the
/// sidecar, and two of them would need the same port.
pub const NO_SIDECAR_ON_HOST_NETWORK: &str = "none, because the pod uses hostNetwork";
/// Annotation of the ConfigMap: the names of the Secrets that the OverlayNode's clients have. It tells which ones to
/// delete, since the operator may not list Secrets.
pub const CLIENT_SECRETS: &str = "overlay.rustyonions.io/client-secrets";
/// Annotation of the ConfigMap: the name of the OverlayNode's NetworkPolicy, for the same purpose.
pub const NETWORK_POLICY: &str = "overlay.rustyonions.io/network-policy";
/// Annotation of the StatefulSet while old CAs are to be dropped: the CA that has certified all of its pods.
pub const CERTIFIED_BY: &str = "overlay.rustyonions.io/certified-by";
/// Kubernetes' standard label for the program that manages an object.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The value of [`MANAGED_BY`], and the field manager for server-side apply.
pub const OPERATOR: &str = "overlay-operator";
/// Pod template annotation: the hash of the settings that a running daemon cannot reload. A new value
/// makes the StatefulSet restart the pods.
pub const RESTART_HASH: &str = "overlay.rustyonions.io/restart-hash";
/// The label with the zone of a Kubernetes node. From Kubernetes 1.35 on, a pod gets it when it is scheduled.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// The label with the revision of the template from which a StatefulSet has created a pod.
pub const POD_REVISION: &str = "controller-revision-hash";
/// Pod annotation: the hash of the configuration last written for the pod, and a counter. A new value
/// makes the kubelet refresh the pod's volumes at once instead of within two minutes.
pub const CONFIG_HASH: &str = "overlay.rustyonions.io/config-hash";

/// The labels of every object that belongs to the OverlayNode `name`.
#[must_use]
pub fn labels(name: &str) -> BTreeMap<String, String> {
    let mut labels = selector(name);
    for (key, value) in [
        ("app.kubernetes.io/component", "daemon"),
        ("app.kubernetes.io/instance", name),
        ("app.kubernetes.io/part-of", "overlay"),
        (MANAGED_BY, OPERATOR),
    ] {
        labels.insert(key.to_owned(), value.to_owned());
    }
    labels
}

/// The labels that select its pods. A StatefulSet's selector is immutable, so they must never change.
#[must_use]
pub fn selector(name: &str) -> BTreeMap<String, String> {
    [("app.kubernetes.io/name", "overlay-daemon"), (NAME, name)]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

/// [`selector`] in the syntax of `kubectl -l`.
#[must_use]
pub fn selector_text(name: &str) -> String {
    selector(name).iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// Selects the pods of `pod_namespace` that ask for the sidecar of this mesh.
pub fn sidecar_selector(mesh: &str, mesh_namespace: &str, pod_namespace: &str) -> String {
    const MAX_LABEL_VALUE: usize = 63;

    let mut values = vec![format!("{mesh}.{mesh_namespace}")];
    // Pods in the namespace of the mesh may name it with or without that namespace.
    if pod_namespace == mesh_namespace {
        // No pod can have a value that is too long, and such a value would make the whole selector invalid.
        values.retain(|value| value.len() <= MAX_LABEL_VALUE);
        values.push(mesh.to_owned());
    }
    format!("{SIDECAR} in ({})", values.join(","))
}

/// Metadata of the owned object `name`.
pub(super) fn metadata(node: &OverlayNode, name: String) -> ObjectMeta {
    // Without `blockOwnerDeletion`, which would need a permission for `overlaynodes/finalizers`.
    let owner: Option<OwnerReference> = node.controller_owner_ref(&());
    ObjectMeta {
        name: Some(name),
        namespace: node.metadata.namespace.clone(),
        labels: Some(labels(names::name(node))),
        owner_references: owner.map(|o| vec![o]),
        ..Default::default()
    }
}
