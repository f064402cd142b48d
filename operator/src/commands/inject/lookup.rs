//! Reads the objects that `inject` needs from the cluster. The results are cached, since many pods need the same
//! objects.
//!
//! `inject` does not build the sidecar: the operator publishes the container and its volumes in `status.sidecar` of the
//! OverlayNode.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{LimitRange, LimitRangeItem, LocalObjectReference, ServiceAccount};
use kube::api::ListParams;
use kube::{Api, Client};
use overlay_api::build::{config_maps, is_entry_pending, labels};
use overlay_api::k8s::client_error::{ConnectError, describe};
use overlay_api::k8s::cluster::ClusterArgs;
use overlay_api::k8s::{read, server_version};
use overlay_api::resource::{ApplicationFiles, OverlayNode, Resources, SidecarStatus, quantity_units};
use overlay_process::stderr::print_line;
use overlay_protocol::identity::TopicFilter;

use super::workload::Mesh;

/// How many times an OverlayNode is read until its status has the sidecar for a pod, once a second.
const ATTEMPTS: u32 = 120;

/// Why the sidecar for a label cannot be found.
#[derive(Debug, thiserror::Error)]
pub(super) enum LookupError {
    #[error("cannot connect to a cluster: {0}")]
    Client(#[source] ConnectError),
    #[error("cannot read OverlayNode {mesh} in namespace {namespace}: {}", describe(.source))]
    Request { namespace: String, mesh: String, source: kube::Error },
    #[error("cannot read the version of Kubernetes, which decides a pod's limits: {}", describe(.0))]
    Version(#[source] kube::Error),
    #[error(
        "OverlayNode {mesh} does not exist in namespace {namespace}: correct the label {}, or use --namespace. The label's value is the name of an OverlayNode",
        labels::SIDECAR
    )]
    NoMesh { namespace: String, mesh: String },
    #[error(
        "OverlayNode {mesh} in namespace {namespace} has no status.sidecar: set spec.sidecar, and look at `kubectl get overlaynode` for why no daemon is ready"
    )]
    NoSidecar { namespace: String, mesh: String },
    #[error(
        "the operator has not applied the latest change of spec.sidecar for ServiceAccount {application} to OverlayNode {mesh} in namespace {namespace}: see whether the operator runs and whether the mesh is paused or stalled, or revert that change"
    )]
    EntryPending { namespace: String, mesh: String, application: String },
}

/// The sidecar that an OverlayNode offers to applications, and the parts of its spec that affect an injection.
#[derive(Clone, Debug)]
pub(super) struct Offer {
    /// `status.sidecar`: the sidecar with the shared credentials, and what differs for each listed application.
    pub(super) sidecar: SidecarStatus,
    /// Whether `spec.sidecar.resources` has cpu or memory. Such amounts apply even in a BestEffort pod, where the
    /// default amounts are left out.
    pub(super) has_configured_resources: bool,
    /// The memory limit in `spec.sidecar.resources`, in bytes.
    pub(super) memory_limit: Option<u64>,
    /// The keys of the ConfigMaps that have a rollout. `inject` needs them only for its warnings about a pod.
    pub(super) rollouts: Vec<TopicFilter>,
    /// The OverlayNode as it was read.
    node: Arc<OverlayNode>,
}

impl Offer {
    /// None if `node` has no `status.sidecar`.
    fn of(node: OverlayNode) -> Option<Self> {
        let sidecar = node.status.as_ref()?.sidecar.clone()?;
        let with_rollout = config_maps(&node).iter().filter(|source| source.rollout.is_some());
        let configured = node.spec.sidecar.as_ref().and_then(|sidecar| sidecar.resources.as_ref());
        Some(Self {
            sidecar,
            has_configured_resources: configured.is_some_and(Resources::has_cpu_or_memory),
            memory_limit: configured.and_then(|resources| quantity_units(&resources.limits.get("memory")?.0)),
            rollouts: with_rollout.filter_map(|source| source.key.clone()).collect(),
            node: Arc::new(node),
        })
    }

    /// Whether the operator has yet to apply a change of the entry of `application`.
    fn is_pending(&self, application: &str) -> bool {
        !self.node.is_spec_applied() && is_entry_pending(&self.node, &self.sidecar, application)
    }

    /// Whether applying `manifest` would change the entry of `application`, and so make this offer outdated.
    pub(super) fn is_changed_by(&self, manifest: &Mesh, application: &str) -> bool {
        let Some(changed) = manifest.applied_to(&self.node) else { return false };
        let differs = |node| is_entry_pending(node, &self.sidecar, application);
        // If the stored entry differs from the offer too, then applying it again would not help.
        differs(&changed) && !differs(&self.node)
    }

    /// The sidecar with the credentials and settings of one application. None if the OverlayNode doesn't list `name`.
    pub(super) fn sidecar_of(&self, name: &str) -> Option<SidecarStatus> {
        let application = self.sidecar.applications.iter().find(|application| application.name == name)?;
        let mut sidecar = self.sidecar.clone();
        sidecar.hash = application.latest_hash().to_owned();
        sidecar.volumes = application.volumes.clone();
        if let Some(settings) = &application.sidecar {
            sidecar.container.env = Some(settings.env.clone());
        }
        if let Some(resources) = application.files.as_ref().and_then(|files| files.sidecar_resources.clone()) {
            sidecar.container.resources = Some(resources);
        }
        Some(sidecar)
    }

    /// The container that writes an application's `files`, and its volumes. None if the application has no files.
    pub(super) fn files_of(&self, name: &str) -> Option<ApplicationFiles> {
        let application = self.sidecar.applications.iter().find(|application| application.name == name)?;
        application.files.clone()
    }

    /// Whether there are credentials for the pods of the mesh's namespace that belong to no listed application.
    pub(super) fn has_shared_credentials(&self) -> bool {
        // These volumes have the shared credentials. Each listed application has its own volumes instead.
        !self.sidecar.volumes.is_empty()
    }
}

/// A client with a cache. Keys are a namespace, or a namespace and a name.
pub(super) struct Lookup {
    client: Client,
    offers: BTreeMap<(String, String), Offer>,
    ranges: BTreeMap<String, Vec<LimitRangeItem>>,
    pull_secrets: BTreeMap<(String, String), Option<Vec<LocalObjectReference>>>,
    derives_pod_limits: Option<bool>,
}

impl Lookup {
    pub(super) async fn connect(cluster: &ClusterArgs) -> Result<Self, LookupError> {
        let client = cluster.client().await.map_err(LookupError::Client)?;
        Ok(Self {
            client,
            offers: BTreeMap::new(),
            ranges: BTreeMap::new(),
            pull_secrets: BTreeMap::new(),
            derives_pod_limits: None,
        })
    }

    pub(super) fn default_namespace(&self) -> &str {
        self.client.default_namespace()
    }

    /// The offer of the OverlayNode `mesh`, with the latest entry of `application`. It may wait two minutes for that.
    pub(super) async fn offer(&mut self, namespace: &str, mesh: &str, application: &str) -> Result<Offer, LookupError> {
        let key = (namespace.to_owned(), mesh.to_owned());
        if let Some(offer) = self.offers.get(&key).filter(|offer| !offer.is_pending(application)) {
            return Ok(offer.clone());
        }
        let offer = self.wait_for_offer(namespace.to_owned(), mesh.to_owned(), application).await?;
        if !offer.node.is_spec_applied() {
            print_line(format_args!(
                "warning: the latest change of OverlayNode {mesh} is not applied yet, so its sidecar may be outdated: run \
                 inject again when the OverlayNode is ready"
            ));
        }
        self.offers.insert(key, offer.clone());
        Ok(offer)
    }

    /// Polls the OverlayNode. A new mesh gets `status.sidecar` only when its first daemon is ready, and an edit reaches
    /// the status only when the operator has applied it.
    async fn wait_for_offer(&self, namespace: String, mesh: String, application: &str) -> Result<Offer, LookupError> {
        let nodes = Api::<OverlayNode>::namespaced(self.client.clone(), &namespace);
        let mut has_outdated_offer = false;
        for attempt in 0..ATTEMPTS {
            let node = match read::get(&nodes, &mesh).await {
                Err(source) => return Err(LookupError::Request { namespace, mesh, source }),
                Ok(None) => return Err(LookupError::NoMesh { namespace, mesh }),
                Ok(Some(node)) => node,
            };
            let has_sidecar_in_spec = node.spec.sidecar.is_some();
            let is_stalled = node.is_spec_observed() && node.status.as_ref().is_some_and(|status| status.is("Stalled"));
            let is_blocked = node.spec.paused || is_stalled;
            let offer = Offer::of(node);
            has_outdated_offer = offer.is_some();
            let awaited = match offer {
                Some(offer) if !offer.is_pending(application) => return Ok(offer),
                // In these two cases, waiting would not help.
                Some(_) if is_blocked => break,
                None if !has_sidecar_in_spec => break,
                Some(_) => "the operator to apply the latest change",
                None => "a ready daemon",
            };
            if attempt == 0 {
                print_line(format_args!("waiting for {awaited} of OverlayNode {mesh}"));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        if has_outdated_offer {
            return Err(LookupError::EntryPending { namespace, mesh, application: application.to_owned() });
        }
        Err(LookupError::NoSidecar { namespace, mesh })
    }

    /// The rules of all LimitRanges of a namespace, to which the caller fits the resources of the injected containers.
    /// If they cannot be listed, prints a warning and returns no rules.
    pub(super) async fn limit_ranges(&mut self, namespace: &str) -> &[LimitRangeItem] {
        if !self.ranges.contains_key(namespace) {
            let listed =
                Api::<LimitRange>::namespaced(self.client.clone(), namespace).list(&ListParams::default()).await;
            let ranges = listed.map(|list| list.items).unwrap_or_else(|error| {
                print_line(format_args!(
                    "warning: cannot list the LimitRanges of namespace {namespace}, so the sidecar may not fit them: {error}"
                ));
                Vec::new()
            });
            let items = ranges.into_iter().filter_map(|range| range.spec).flat_map(|spec| spec.limits);
            self.ranges.insert(namespace.to_owned(), items.collect());
        }
        self.ranges.get(namespace).map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether the cluster derives pod-level limits. One that names no version is taken for a current one.
    pub(super) async fn derives_pod_limits(&mut self) -> Result<bool, LookupError> {
        if let Some(known) = self.derives_pod_limits {
            return Ok(known);
        }
        let answer = server_version::derives_pod_limits(&self.client).await.map_err(LookupError::Version)?;
        Ok(*self.derives_pod_limits.insert(answer.unwrap_or(true)))
    }

    /// The pull secrets of a ServiceAccount. None if it doesn't exist yet, or may not be read.
    ///
    /// Kubernetes gives them only to a pod that has none of its own. So a caller that adds the sidecar's pull secrets
    /// to such a pod must add these too.
    pub(super) async fn pull_secrets(&mut self, namespace: &str, account: &str) -> Option<Vec<LocalObjectReference>> {
        let key = (namespace.to_owned(), account.to_owned());
        if !self.pull_secrets.contains_key(&key) {
            let account = read::get(&Api::<ServiceAccount>::namespaced(self.client.clone(), namespace), account).await;
            let secrets = account.ok().flatten().map(|account| account.image_pull_secrets.unwrap_or_default());
            self.pull_secrets.insert(key.clone(), secrets);
        }
        self.pull_secrets.get(&key)?.clone()
    }
}
