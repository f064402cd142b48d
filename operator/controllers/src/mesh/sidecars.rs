//! Builds `status.sidecar`: the sidecar that new pods of applications get, and how many running pods have it.
//!
//! A pod keeps the sidecar with which it was created. If a typo in `spec.image` reached new pods, they would never start,
//! not even after the spec is corrected. So an image is handed out only once it is *proven*: a daemon was ready with it.
//!
//! The sidecar runs the same image as the daemons. Injection copies the sidecar from the status into each new pod whose
//! label asks for it, and annotates the pod with the sidecar's hash. That annotation later shows whether the pod is
//! outdated.

use std::collections::BTreeMap;
use std::sync::Arc;

use kube::ResourceExt;
use overlay_api::build::{self, Inputs, labels, names};
use overlay_api::resource::{OverlayNode, SidecarStatus};
use overlay_api::short_list::short_list;
use overlay_protocol::identity::SpiffeId;

use crate::application_pod::ApplicationPod;
use crate::dereference::{PodCounts, Reader};
use crate::problem::Problem;

/// The most pods that the message names for each cause.
const MAX_NAMED: usize = 3;

/// How a pod's sidecar compares with the one that new pods get. The message lists the states in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// The pod has the sidecar that new pods get.
    Current,
    /// The pod has the shared credentials, although its ServiceAccount is listed.
    BeforeEntry,
    /// The pod has the credentials of an entry, or the shared ones, and these were removed from the spec.
    EntryRemoved,
    /// The pod has the right credentials, but an earlier sidecar or an earlier version of its entry.
    Outdated,
    /// The pod was created without injection.
    Missing,
    /// The pod got no sidecar, because it uses the network of its node.
    HostNetwork,
}

impl State {
    /// `application` is the name that an entry for the pod's ServiceAccount would have.
    fn of(pod: &ApplicationPod, application: &str, status: &SidecarStatus) -> Self {
        match pod.annotations().get(labels::SIDECAR_STATUS) {
            None => return Self::Missing,
            Some(hash) if hash == status.latest_hash(application) => return Self::Current,
            Some(text) if text == labels::NO_SIDECAR_ON_HOST_NETWORK => return Self::HostNetwork,
            Some(_) => {}
        }
        let listed = status.applications.iter().find(|listed| listed.name == application);
        let volumes = listed.map_or(&status.volumes, |listed| &listed.volumes);
        let offered = volumes.iter().find_map(|volume| volume.secret.as_ref()?.secret_name.as_deref());
        let has_other_secret = pod.secret().is_some_and(|secret| Some(secret) != offered);
        match listed {
            Some(_) if has_other_secret => Self::BeforeEntry,
            None if has_other_secret => Self::EntryRemoved,
            _ => Self::Outdated,
        }
    }

    /// The cause and the remedy, worded to follow "pods".
    fn advice(self) -> Option<&'static str> {
        Some(match self {
            Self::Current => return None,
            Self::BeforeEntry => {
                "that were admitted before the operator had applied their entry in spec.sidecar.applications, and so lack \
                 its credentials and files: restart them. If the sidecar is in their manifest, run overlay-operator inject \
                 on that again, and apply it"
            }
            Self::EntryRemoved => {
                "whose credentials were removed from spec.sidecar: add these again, or restart the pods to give them \
                 the shared permissions. If there are none for their namespace, remove their label instead, since they \
                 would not start again"
            }
            Self::Outdated => {
                "that lack a change of their entry, such as new files, or have an older sidecar: restart them, for \
                 instance with kubectl rollout restart. If the sidecar is in their manifest, run overlay-operator inject on \
                 that again, and apply it"
            }
            Self::Missing => {
                "without a sidecar: create them again. If that does not help, injection is off in this cluster or \
                 namespace, and overlay-operator inject adds the sidecar to their manifest"
            }
            Self::HostNetwork => "without a sidecar, because they use hostNetwork: remove hostNetwork, or the label",
        })
    }
}

/// The sidecar of a mesh whose spec was applied. None if the spec has no sidecar, or no image is proven yet.
///
/// # Errors
/// As [`build::sidecar`].
pub(super) fn for_new_pods(
    reader: &Reader,
    inputs: &Inputs<'_>,
    identity: &SpiffeId,
    daemons: PodCounts,
) -> Result<Option<SidecarStatus>, Problem> {
    let node = inputs.node;
    let Some(sidecar) = &node.spec.sidecar else { return Ok(None) };
    let latest = build::sidecar(node, sidecar, identity, inputs.image, inputs.pull_policy, inputs.cluster_assigns_user);
    // The image is proven once a daemon of the StatefulSet's latest revision is ready.
    let status = latest.and_then(|latest| handed_out(node, latest, daemons.has_ready_update));
    let status = status.map_err(|error| Problem::invalid_spec(&error))?;
    Ok(status.map(|status| with_counts(reader, node, status)))
}

/// The sidecar that the status has already, with current counts. For a mesh whose spec is not applied, because the mesh
/// is paused or waits for its turn to upgrade.
pub(super) fn unchanged(reader: &Reader, node: &OverlayNode) -> Option<SidecarStatus> {
    let status = node.status.as_ref()?.sidecar.clone()?;
    Some(with_counts(reader, node, status))
}

/// Counts the pods of the mesh's applications into `status`.
fn with_counts(reader: &Reader, node: &OverlayNode, mut status: SidecarStatus) -> SidecarStatus {
    match reader.caches.applications(node) {
        Ok(pods) => count_pods(&mut status, names::namespace(node), pods.iter().map(Arc::as_ref)),
        Err(unseen) => {
            if let Some(previous) = node.status.as_ref().and_then(|status| status.sidecar.as_ref()) {
                keep_counts(&mut status, previous);
            }
            status.message = Some(format!("the counts may be outdated, because the operator cannot list {unseen}"));
        }
    }
    status
}

fn keep_counts(status: &mut SidecarStatus, previous: &SidecarStatus) {
    status.pods = previous.pods;
    status.outdated_pods = previous.outdated_pods;
    status.missing_pods = previous.missing_pods;
    for application in &mut status.applications {
        // An application's own count has only the pods with its latest sidecar.
        let same = previous.applications.iter().find(|old| old.latest_hash() == application.latest_hash());
        application.pods = same.map_or(0, |old| old.pods);
    }
}

/// The sidecar that new pods get: `latest`, unless its image is new and not yet proven. They then get the previous
/// container, or no sidecar if there was none before.
fn handed_out(
    node: &OverlayNode,
    latest: SidecarStatus,
    is_proven: bool,
) -> Result<Option<SidecarStatus>, serde_json::Error> {
    // A wrong pull policy or pull secret can keep a pod from starting too, so a change of either also needs proof.
    let image_source = |SidecarStatus { container, image_pull_secrets, .. }: &SidecarStatus| {
        (container.image.clone(), container.image_pull_policy.clone(), image_pull_secrets.clone())
    };
    let is_default_image =
        node.spec.image.iter().all(|i| i.repository.is_none() && i.tag.is_none() && i.digest.is_none());
    Ok(match node.status.as_ref().and_then(|status| status.sidecar.as_ref()) {
        Some(previous) if !is_proven && image_source(previous) != image_source(&latest) => {
            // Keep the previous container, but for the applications of the current spec.
            Some(build::sidecar_with_users_of(previous, node)?)
        }
        // The image is proven, or is the one that new pods get already.
        Some(_) => Some(latest),
        // This is the mesh's first sidecar. A mesh without replicas has no daemon that could prove an image. Such a
        // mesh gets a sidecar only with the operator's default image, which can't have a typo from the spec.
        None => (is_proven || (node.spec.replicas == 0 && is_default_image)).then_some(latest),
    })
}

/// Fills in the counts and the message of `status` from the running pods whose label asks for the sidecar.
fn count_pods<'a>(status: &mut SidecarStatus, mesh_namespace: &str, pods: impl Iterator<Item = &'a ApplicationPod>) {
    let to_i32 = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let mut names_by_state = BTreeMap::<State, Vec<String>>::new();
    let mut current_by_application = BTreeMap::<String, usize>::new();
    for pod in pods.filter(|pod| pod.metadata.deletion_timestamp.is_none()) {
        let application = pod.application(mesh_namespace);
        let state = State::of(pod, &application, status);
        if state == State::Current {
            *current_by_application.entry(application).or_default() += 1;
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        names_by_state.entry(state).or_default().push(names::application(mesh_namespace, namespace, &pod.name_any()));
    }
    // An application's own count has only the pods with its latest sidecar.
    for application in &mut status.applications {
        application.pods = to_i32(current_by_application.get(&application.name).copied().unwrap_or(0));
    }
    let count = |state: State| names_by_state.get(&state).map_or(0, Vec::len);
    let outdated = count(State::BeforeEntry) + count(State::EntryRemoved) + count(State::Outdated);
    status.pods = to_i32(count(State::Current) + outdated);
    status.outdated_pods = to_i32(outdated);
    status.missing_pods = to_i32(count(State::Missing) + count(State::HostNetwork));

    let mut parts = Vec::new();
    for (state, mut names) in names_by_state {
        let Some(advice) = state.advice() else { continue };
        // The cache has no order, and the same pods must give the same message.
        names.sort_unstable();
        parts.push(format!("pods {advice} ({}): {}", names.len(), short_list(&names, MAX_NAMED)));
    }
    status.message = (!parts.is_empty()).then(|| parts.join("; "));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn status() -> SidecarStatus {
        serde_json::from_value(json!({
            "pods": 0, "outdatedPods": 0, "missingPods": 0, "hash": "new", "container": { "name": "overlay-sidecar" },
            "volumes": [], "env": [], "volumeMounts": [],
        }))
        .unwrap()
    }

    fn pod(annotation: Option<&str>, deleted: bool) -> ApplicationPod {
        let annotations = annotation.map(|text| json!({ labels::SIDECAR_STATUS: text }));
        let deleted = deleted.then_some("2027-01-01T00:00:00Z");
        serde_json::from_value(json!({
            "metadata": { "name": "app", "namespace": "shop", "annotations": annotations, "deletionTimestamp": deleted },
            "spec": { "serviceAccountName": "cart" },
        }))
        .unwrap()
    }

    #[test]
    fn the_shared_sidecar_is_outdated_once_the_account_is_listed() {
        let pods = [pod(Some("new"), false), pod(Some("own"), false)];
        for (mesh_namespace, entry, expected) in [("shop", "cart", 1), ("hub", "shop/cart", 1), ("hub", "cart", 0)] {
            let mut status = status();
            let application = json!({ "name": entry, "pods": 0, "hash": "own", "volumes": [] });
            status.applications.push(serde_json::from_value(application).unwrap());
            count_pods(&mut status, mesh_namespace, pods.iter());
            assert_eq!([status.outdated_pods, status.applications[0].pods], [1, expected], "{entry}");
        }
    }

    #[test]
    fn an_outdated_pod_is_named_with_its_cause() {
        let volumes = |secret: &str| json!([{ "name": "overlay-sidecar-tls", "secret": { "secretName": secret } }]);
        let mut status = status();
        let cart = json!({ "name": "cart", "pods": 0, "hash": "own", "volumes": volumes("mesh-sidecar.cart") });
        status.applications.push(serde_json::from_value(cart).unwrap());
        for (account, secret, cause) in [
            ("cart", "mesh-sidecar", "admitted before the operator had applied their entry"),
            ("cart", "mesh-sidecar.cart", "lack a change of their entry"),
            ("gone", "mesh-sidecar.gone", "whose credentials were removed"),
            ("default", "mesh-sidecar", "whose credentials were removed"),
        ] {
            let pods = ["d", "b", "a", "c"].map(|name| {
                let metadata =
                    json!({ "name": name, "namespace": "shop", "annotations": { labels::SIDECAR_STATUS: "old" } });
                let spec = json!({ "serviceAccountName": account, "volumes": volumes(secret) });
                let mut pod: ApplicationPod =
                    serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
                pod.trim();
                pod
            });
            count_pods(&mut status, "shop", pods.iter());
            let message = status.message.as_deref().unwrap();
            assert!(message.contains(cause) && message.ends_with("(4): a, b, c and 1 more"), "{account}: {message}");
            assert_eq!(status.outdated_pods, 4);
        }
    }

    #[test]
    fn pods_are_counted_with_advice() {
        let host_network = Some(labels::NO_SIDECAR_ON_HOST_NETWORK);
        let table = [
            (vec![pod(Some("new"), false), pod(None, true)], [1, 0, 0], vec![]),
            (vec![pod(Some("new"), false), pod(Some("old"), false)], [2, 1, 0], vec!["older sidecar: restart them"]),
            (
                vec![pod(None, false), pod(None, false), pod(host_network, false)],
                [0, 0, 3],
                vec!["without a sidecar: create them again", "(2)", "hostNetwork", "(1)"],
            ),
        ];
        for (pods, counts, parts) in table {
            let mut status = status();
            count_pods(&mut status, "shop", pods.iter());
            assert_eq!([status.pods, status.outdated_pods, status.missing_pods], counts);
            let message = status.message.unwrap_or_default();
            assert!(
                parts.iter().all(|part| message.contains(part)) && message.is_empty() == parts.is_empty(),
                "{message}"
            );
        }
    }
}
