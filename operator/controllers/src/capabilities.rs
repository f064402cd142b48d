//! Finds out whether the cluster supports certificates for single pods (PodCertificateRequests), and whether it
//! assigns the user ids of pods, as OpenShift does.
//!
//! Both decide the daemons' pod template, and a wrong guess gives pods that never start. Without pod certificates, the
//! daemons share a certificate in a Secret. A cluster that assigns user ids rejects pods that name other ones.
//!
//! With pod certificates, a kubelet creates a PodCertificateRequest that names a *signer*, and that signer issues the
//! certificate. The operator is the signer `SIGNER`. So the API server must serve these requests, RBAC must let the
//! operator sign, and the kubelet must be new enough.
//!
//! Also finds out whether the cluster derives pod-level limits. The admission policy needs that, and can't ask for it.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec};
use kube::api::{Api, PostParams};
use kube::{Client, Resource};
use overlay_api::build::names::SIGNER;
use overlay_api::k8s::read::empty_response;
use overlay_api::k8s::server_version;
use tokio::time::Instant;

use crate::k8s::certificate_request::PodCertificateRequest;
use crate::k8s::nodes::NodeList;

/// How long an answer is reused.
const MAX_AGE: Duration = Duration::from_secs(1);
/// The first kubelet that requests pod certificates with the stable version of the API.
const FIRST_KUBELET: (u32, u32) = (1, 37);

/// The API group of OpenShift's SecurityContextConstraints, which assign a range of user ids to each namespace.
const OPENSHIFT_GROUP: &str = "security.openshift.io";

/// What the cluster supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Capabilities {
    /// The API server serves PodCertificateRequests.
    pub serves_requests: bool,
    /// The operator may sign for [`SIGNER`].
    pub may_sign: bool,
    /// Whether the kubelets can request certificates.
    pub kubelets: Kubelets,
}

/// Whether the kubelets can request certificates for their pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kubelets {
    /// The cluster has no nodes, the operator may not list them, or it has not listed them because it cannot sign.
    Unknown,
    /// At least one cannot: pods that need it would never start there.
    SomeUnsupported,
    /// All can. Only then does the certificate source `Auto` choose pod certificates.
    AllSupported,
}

impl Kubelets {
    /// Decides by the `kubeletVersion` of every node.
    #[must_use]
    fn new<'a>(versions: impl IntoIterator<Item = &'a str>) -> Self {
        let mut kubelets = Self::Unknown;
        for version in versions {
            if !is_supported(version) {
                return Self::SomeUnsupported;
            }
            kubelets = Self::AllSupported;
        }
        kubelets
    }
}

/// Whether a kubelet of this version, such as `v1.37.2-gke.1`, can request pod certificates.
/// Versions that cannot be parsed count as unsupported.
fn is_supported(version: &str) -> bool {
    let mut numbers = version.strip_prefix('v').unwrap_or(version).split('.').map(|part| part.parse::<u32>().ok());
    let Some(major) = numbers.next().flatten() else { return false };
    let Some(minor) = numbers.next().flatten() else { return false };
    (major, minor) >= FIRST_KUBELET
}

/// Queries the cluster's capabilities and caches them for [`MAX_AGE`].
pub(crate) struct CapabilityCache {
    client: Client,
    nodes: Arc<NodeList>,
    latest: Mutex<Option<Cached<Arc<Capabilities>>>>,
    /// Whether the cluster assigns the users of pods. A true answer never expires.
    assigns_users: Mutex<Option<Cached<bool>>>,
    /// Whether the cluster derives pod-level limits. A true answer never expires, so that the answers of old and new API
    /// servers don't alternate during an upgrade.
    derives_pod_limits: Mutex<Option<Cached<bool>>>,
}

#[derive(Clone, Copy)]
struct Cached<T> {
    value: T,
    read_at: Instant,
}

impl CapabilityCache {
    #[must_use]
    pub(crate) fn new(client: Client, nodes: Arc<NodeList>) -> Self {
        Self {
            client,
            nodes,
            latest: Mutex::new(None),
            assigns_users: Mutex::new(None),
            derives_pod_limits: Mutex::new(None),
        }
    }

    /// Whether the cluster assigns the users and groups of pods, and rejects other ones.
    pub(crate) async fn assigns_users(&self) -> Result<bool, kube::Error> {
        let latest = *self.assigns_users.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Cached { value: assigns_users, read_at }) = latest
            && (assigns_users || read_at.elapsed() <= MAX_AGE)
        {
            return Ok(assigns_users);
        }
        // The cluster is taken for OpenShift if it serves that API group.
        let groups = self.client.list_api_groups().await?.groups;
        if groups.is_empty() {
            return Err(empty_response());
        }
        let is_served = groups.iter().any(|group| group.name == OPENSHIFT_GROUP);
        let mut latest = self.assigns_users.lock().unwrap_or_else(PoisonError::into_inner);
        // Stays true once it is: a group that is missing for a moment must not restart pods.
        let assigns_users = is_served || matches!(*latest, Some(Cached { value: true, .. }));
        *latest = Some(Cached { value: assigns_users, read_at: Instant::now() });
        Ok(assigns_users)
    }

    /// Whether the API server derives pod-level limits from those of a pod's containers.
    pub(crate) async fn derives_pod_limits(&self) -> Result<bool, kube::Error> {
        let latest = *self.derives_pod_limits.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Cached { value: derives, read_at }) = latest
            && (derives || read_at.elapsed() <= MAX_AGE)
        {
            return Ok(derives);
        }
        let derives = server_version::derives_pod_limits(&self.client).await?.ok_or_else(empty_response)?;
        *self.derives_pod_limits.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Cached { value: derives, read_at: Instant::now() });
        Ok(derives)
    }

    pub(crate) async fn get(&self) -> Result<Arc<Capabilities>, Arc<kube::Error>> {
        if let Some(Cached { value: capabilities, read_at }) =
            &*self.latest.lock().unwrap_or_else(PoisonError::into_inner)
            && read_at.elapsed() <= MAX_AGE
        {
            return Ok(capabilities.clone());
        }
        let serves_requests = serves_requests(&self.client).await?;
        let may_sign = serves_requests && may_sign(&self.client).await?;
        // There may be thousands of nodes: list them only if the answer matters.
        let kubelets = if may_sign { kubelets(&self.nodes).await? } else { Kubelets::Unknown };
        let capabilities = Arc::new(Capabilities { serves_requests, may_sign, kubelets });
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Cached { value: capabilities.clone(), read_at: Instant::now() });
        Ok(capabilities)
    }
}

/// Whether the API server serves PodCertificateRequests, in the version that the operator uses. The signer's
/// controller also polls this, and starts to watch the requests once they are served.
pub(crate) async fn serves_requests(client: &Client) -> Result<bool, kube::Error> {
    let version = PodCertificateRequest::api_version(&());
    match client.list_api_group_resources(&version).await {
        Ok(list) if list.group_version.is_empty() => Err(empty_response()),
        Ok(list) => Ok(list.resources.iter().any(|r| r.name == PodCertificateRequest::plural(&()))),
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Asks whether the operator may sign. The review is created but not stored, so this is no write.
async fn may_sign(client: &Client) -> Result<bool, kube::Error> {
    let text = |text: &str| Some(text.to_owned());
    let review = SelfSubjectAccessReview {
        spec: SelfSubjectAccessReviewSpec {
            resource_attributes: Some(ResourceAttributes {
                group: text("certificates.k8s.io"),
                resource: text("signers"),
                name: text(SIGNER),
                verb: text("sign"),
                ..Default::default()
            }),
            ..Default::default()
        },
        ..Default::default()
    };
    let answer = Api::<SelfSubjectAccessReview>::all(client.clone()).create(&PostParams::default(), &review).await?;
    answer.status.map(|status| status.allowed).ok_or_else(empty_response)
}

async fn kubelets(nodes: &NodeList) -> Result<Kubelets, Arc<kube::Error>> {
    match nodes.get(MAX_AGE).await {
        Ok(nodes) => Ok(Kubelets::new(nodes.values().map(|node| node.kubelet_version.as_str()))),
        Err(error) if matches!(&*error, kube::Error::Api(status) if status.is_forbidden()) => Ok(Kubelets::Unknown),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelets_from_1_37_request_certificates() {
        for (versions, want) in [
            (&[][..], Kubelets::Unknown),
            (&["v1.37.0"], Kubelets::AllSupported),
            (&["v1.37.2-gke.1+abc", "v1.38.0", "v2.0.0"], Kubelets::AllSupported),
            (&["v1.37.2", "v1.36.3"], Kubelets::SomeUnsupported),
            (&["v1.36.3", "v1.37.2"], Kubelets::SomeUnsupported),
            (&["v1.9.9"], Kubelets::SomeUnsupported),
            (&["v1.37.2", "unknown"], Kubelets::SomeUnsupported),
            (&[""], Kubelets::SomeUnsupported),
        ] {
            assert_eq!(Kubelets::new(versions.iter().copied()), want, "{versions:?}");
        }
    }
}
