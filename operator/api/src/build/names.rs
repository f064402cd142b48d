//! Names of the objects, files and addresses that belong to an `OverlayNode`, in a cluster and on this
//! machine.

use overlay_protocol::identity::{NameError, SpiffeId};

use crate::resource::{OverlayNode, PeerTransport};

/// The namespace of a manifest that does not set one.
pub const DEFAULT_NAMESPACE: &str = "default";
/// The trust domain if the installation does not set one.
pub const DEFAULT_TRUST_DOMAIN: &str = "overlay.local";
/// The Secret with the installation's CA, in the operator's namespace.
pub const CA_SECRET: &str = "overlay-ca";
/// The Secret with the key that signs tokens, in the operator's namespace.
pub const TOKEN_ROOT_SECRET: &str = "overlay-token-root";
/// The Secret with the keys that sign now and the state of their rotation, in the operator's namespace.
pub const TRUST_SECRET: &str = "overlay-trust";
/// The signer name in PodCertificateRequests. The operator is this signer.
pub const SIGNER: &str = "overlay.rustyonions.io/mesh";
/// The name of the daemon's container.
pub const CONTAINER: &str = "overlay-daemon";
/// The name of the sidecar's container in the pods of applications.
pub const SIDECAR_CONTAINER: &str = "overlay-sidecar";
/// The name of the container that keeps the files of an application's pod.
pub const FILES_CONTAINER: &str = "overlay-files";
/// The name of the operator as a client of a mesh. Those of `auth.clients` have no dots.
pub const OPERATOR_CLIENT: &str = "operator.files";
/// The name that all sidecars of a mesh have as its client.
pub const SIDECAR_CLIENT: &str = "sidecar";
/// Name of the port for sessions over TCP.
pub const SESSION_PORT: &str = "overlay";
/// Name of the port for sessions over QUIC.
pub const QUIC_PORT: &str = "overlay-quic";
/// Name of the port to which an onion service forwards.
pub const TOR_PORT: &str = "overlay-tor";
/// Name of the port for metrics and probes.
pub const ADMIN_PORT: &str = "overlay-admin";
/// The configuration file that all daemons of a mesh share.
pub const CONFIG_FILE: &str = "overlay.toml";
/// The longest trust domain in bytes (SPIFFE-ID specification, section 2.1).
const MAX_TRUST_DOMAIN: usize = 255;

/// The OverlayNode's name. Its StatefulSet, ServiceAccount and client Service have the same name.
#[must_use]
pub fn name(node: &OverlayNode) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

/// The OverlayNode's namespace.
#[must_use]
pub fn namespace(node: &OverlayNode) -> &str {
    node.metadata.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE)
}

/// `NAMESPACE/NAME`, as messages name an OverlayNode.
#[must_use]
pub fn mesh_id(node: &OverlayNode) -> String {
    format!("{}/{}", namespace(node), name(node))
}

/// The number of daemons. 0 if `spec.replicas` is negative.
#[must_use]
pub fn replicas(node: &OverlayNode) -> u32 {
    u32::try_from(node.spec.replicas).unwrap_or(0)
}

/// Parses the value of `--trust-domain`.
///
/// # Errors
/// Says what a trust domain must look like.
pub fn trust_domain(text: &str) -> Result<String, String> {
    if text.len() <= MAX_TRUST_DOMAIN && SpiffeId::overlay_node(text, "namespace", "name").is_ok() {
        return Ok(text.to_owned());
    }
    Err(format!("must be 1 to {MAX_TRUST_DOMAIN} lowercase letters, digits, '.', '-' and '_', such as example.org"))
}

/// The SPIFFE ID that all daemons of the OverlayNode share.
///
/// # Errors
/// The trust domain, namespace or name has a character that a SPIFFE ID does not allow. The schema
/// rules this out for namespace and name.
pub fn identity(node: &OverlayNode, trust_domain: &str) -> Result<SpiffeId, NameError> {
    SpiffeId::overlay_node(trust_domain, namespace(node), name(node))
}

/// The SPIFFE ID of a client of the mesh with the identity `mesh`. An OverlayNode's name contains no dot, so no other one
/// has a client with the same ID.
///
/// # Errors
/// The client's name has a character that a SPIFFE ID does not allow.
pub fn client_identity(mesh: &SpiffeId, client: &str) -> Result<SpiffeId, NameError> {
    let (namespace, name) = mesh.as_str().rsplit_once("/overlaynode/").ok_or(NameError::Identity)?;
    format!("{namespace}/client/{name}.{client}").parse()
}

/// The SPIFFE ID of a client in the namespace of `mesh` that belongs to no mesh. Only its token ties it to one.
///
/// # Errors
/// As [`client_identity`].
pub fn namespace_client_identity(mesh: &SpiffeId, client: &str) -> Result<SpiffeId, NameError> {
    let (namespace, _) = mesh.as_str().rsplit_once("/overlaynode/").ok_or(NameError::Identity)?;
    format!("{namespace}/client/{client}").parse()
}

/// The name of the daemon with this ordinal. Its pod has the same name.
#[must_use]
pub fn daemon(node: &OverlayNode, ordinal: u32) -> String {
    format!("{}-{ordinal}", name(node))
}

/// The headless Service whose DNS names the daemons and the sidecars dial.
#[must_use]
pub fn peers_service(node: &OverlayNode) -> String {
    format!("{}-peers", name(node))
}

/// The ConfigMap with the daemons' configuration files.
#[must_use]
pub fn config_map(node: &OverlayNode) -> String {
    format!("{}-config", name(node))
}

/// The Secret with the certificate and key that the pods share.
#[must_use]
pub fn tls_secret(node: &OverlayNode) -> String {
    format!("{}-tls", name(node))
}

/// The Secret with the daemons' tokens, and the keys that verify tokens.
#[must_use]
pub fn token_secret(node: &OverlayNode) -> String {
    format!("{}-token", name(node))
}

/// The Secret with the certificate, key and token of the sidecars.
#[must_use]
pub fn sidecar_secret(node: &OverlayNode) -> String {
    format!("{}-sidecar", name(node))
}

/// The Secret with the certificate, key and token of a client.
#[must_use]
pub fn client_secret(node: &OverlayNode, client: &str) -> String {
    format!("{}-client-{client}", name(node))
}

/// What labels in the namespace `from` call the OverlayNode: NAME, or NAME.NAMESPACE as in DNS.
#[must_use]
pub fn reference(node: &OverlayNode, from: &str) -> String {
    if from == namespace(node) { name(node).to_owned() } else { format!("{}.{}", name(node), namespace(node)) }
}

/// Name and namespace of the OverlayNode that a [`reference()`] in the namespace `from` stands for.
#[must_use]
pub fn resolve<'a>(reference: &'a str, from: &'a str) -> (&'a str, &'a str) {
    reference.split_once('.').unwrap_or((reference, from))
}

/// The name of the application whose pods run in `namespace` as `account`, for a mesh in `mesh_namespace`.
#[must_use]
pub fn application(mesh_namespace: &str, namespace: &str, account: &str) -> String {
    if namespace == mesh_namespace { account.to_owned() } else { format!("{namespace}/{account}") }
}

/// The address of the ready daemons, for clients.
#[must_use]
pub fn client_address(node: &OverlayNode) -> String {
    format!("{}.{}.svc:{}", name(node), namespace(node), node.spec.transports.tcp.port)
}

/// The name that resolves to the address of each daemon's pod, ready or not, with the port for clients.
#[must_use]
pub fn daemons_address(node: &OverlayNode) -> String {
    format!("{}.{}.svc:{}", peers_service(node), namespace(node), node.spec.transports.tcp.port)
}

/// The file that lists the peers of `daemon`.
#[must_use]
pub fn peers_file(daemon: &str) -> String {
    format!("peers-{daemon}.toml")
}

/// The address at which its peers dial the daemon with this ordinal.
#[must_use]
pub fn pod_address(node: &OverlayNode, ordinal: u32) -> String {
    let port = match node.spec.peers.transport {
        PeerTransport::Tcp | PeerTransport::Tor => node.spec.transports.tcp.port,
        PeerTransport::Quic => node.spec.transports.quic.port,
    };
    format!("{}.{}.{}.svc:{port}", daemon(node, ordinal), peers_service(node), namespace(node))
}

/// The ConfigMap with the stable version of the ConfigMap `config_map`, which is rolled out to `key`.
#[must_use]
pub fn stable_copy(mesh: &str, config_map: &str, key: &str) -> String {
    format!("{mesh}-stable-{}", rollout_hash(config_map, key))
}

/// The ConfigMap that lists the pod templates which start with the stable version of that rollout.
#[must_use]
pub fn template_list(mesh: &str, config_map: &str, key: &str) -> String {
    format!("{mesh}-templates-{}", rollout_hash(config_map, key))
}

fn rollout_hash(config_map: &str, key: &str) -> String {
    blake3::hash(format!("{config_map}/{key}").as_bytes()).to_hex()[..8].to_owned()
}
