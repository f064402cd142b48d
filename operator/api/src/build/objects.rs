//! The objects that an `OverlayNode` owns.

use std::collections::BTreeMap;
use std::fmt::Display;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    ConfigMap, PodTemplateSpec, Secret, Service, ServiceAccount, ServicePort, ServiceSpec,
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use overlay_protocol::config::{DaemonConfig, NEWEST_FILE_SUFFIX};

use super::clients::client_secrets;
use super::inputs::{Credentials, Inputs, TlsSecret};
use super::labels::{self, metadata};
use super::network_policy::network_policy;
use super::overrides::OverrideError;
use super::secret::secret;
use super::{layout, names, stateful_set};
use crate::resource::{MAX_SMALL_MESH, OverlayNode, PullPolicy, TlsSource};

/// Most bytes of configuration in the ConfigMap. The API server accepts objects of 1 MiB.
pub const MAX_CONFIG: usize = 900 * 1024;

/// The owned objects. No `Debug`: they contain private keys.
pub struct Objects {
    /// NAME: the pods' ServiceAccount. Its token is not mounted.
    pub service_account: ServiceAccount,
    /// NAME-tls: the certificate and key that the pods share, if they do.
    pub tls: Option<Secret>,
    /// NAME-token: tokens, and the keys that verify tokens.
    pub token: Secret,
    /// NAME-config: the configuration files.
    pub config: ConfigMap,
    /// The credentials of clients. They come after the ConfigMap, which names them: see [`labels::CLIENT_SECRETS`].
    pub clients: Vec<Secret>,
    /// NAME-peers: a DNS name for every pod, and one for all. It includes unready pods, which need peers to become ready.
    pub peers: Service,
    /// NAME: the ready pods, for clients.
    pub client: Service,
    /// NAME: lets a node drain evict one pod at a time.
    pub disruption_budget: PodDisruptionBudget,
    /// NAME: who may connect to the pods, if the spec asks for it.
    pub network_policy: Option<NetworkPolicy>,
    /// NAME: the pods.
    pub stateful_set: StatefulSet,
}

/// The objects cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The configuration does not fit into a ConfigMap.
    #[error(
        "the configuration of {replicas} replicas has {bytes} bytes, but a ConfigMap holds at most {MAX_CONFIG}: lower spec.replicas or remove entries of spec.peers.static"
    )]
    ConfigTooLarge {
        /// Number of peers files.
        replicas: usize,
        /// Size of all files together.
        bytes: usize,
    },
    /// The configuration cannot be written as TOML.
    #[error("cannot write the configuration as TOML: {0}")]
    Toml(String),
    /// `spec.podOverrides` cannot be applied.
    #[error(transparent)]
    PodOverrides(#[from] OverrideError),
}

/// Builds all objects that the OverlayNode owns.
///
/// # Errors
/// See [`BuildError`].
pub fn objects(inputs: &Inputs<'_>) -> Result<Objects, BuildError> {
    let node = inputs.node;
    let restart_hash = restart_hash(inputs.config)?;
    let credentials = inputs.credentials;
    Ok(Objects {
        service_account: ServiceAccount {
            metadata: metadata(node, names::name(node).to_owned()),
            automount_service_account_token: Some(false),
            ..Default::default()
        },
        tls: tls_secret(node, credentials),
        token: token_secret(node, credentials),
        config: config_map(inputs)?,
        clients: client_secrets(node, credentials),
        peers: service(inputs, names::peers_service(node), true),
        client: client_service(inputs),
        disruption_budget: disruption_budget(node),
        network_policy: network_policy(inputs),
        stateful_set: stateful_set::stateful_set(inputs, &restart_hash)?,
    })
}

/// Builds only the Secrets.
#[must_use]
pub fn secrets(node: &OverlayNode, credentials: &Credentials) -> Vec<Secret> {
    let tls = tls_secret(node, credentials);
    tls.into_iter().chain([token_secret(node, credentials)]).chain(client_secrets(node, credentials)).collect()
}

/// Builds only the pod template, to compare it with the existing one.
///
/// # Errors
/// The configuration cannot be written as TOML, or `spec.podOverrides` cannot be applied.
pub fn pod_template(
    node: &OverlayNode,
    config: &DaemonConfig,
    image: &str,
    pull_policy: Option<PullPolicy>,
    source: TlsSource,
    cluster_assigns_user: bool,
) -> Result<PodTemplateSpec, BuildError> {
    let restart_hash = restart_hash(config)?;
    let credentials = &Credentials::default();
    let inputs = Inputs {
        node,
        config,
        peers: &[],
        operator_namespace: "",
        image,
        pull_policy,
        source,
        cluster_assigns_user,
        credentials,
    };
    Ok(stateful_set::stateful_set(&inputs, &restart_hash)?.spec.map(|spec| spec.template).unwrap_or_default())
}

fn restart_hash(config: &DaemonConfig) -> Result<String, BuildError> {
    config.restart_hash().map_err(|error| toml_error(&error))
}

fn toml_error(error: &dyn Display) -> BuildError {
    BuildError::Toml(error.to_string())
}

fn token_secret(node: &OverlayNode, credentials: &Credentials) -> Secret {
    let data = [
        (layout::TOKEN_KEYS, &credentials.token_keys),
        (layout::PEER_TOKEN, &credentials.peer_token),
        (layout::LOCAL_TOKEN, &credentials.local_token),
    ];
    secret(node, names::token_secret(node), "Opaque", data)
}

fn tls_secret(node: &OverlayNode, credentials: &Credentials) -> Option<Secret> {
    let empty = Vec::new();
    let (certificate, key) = match &credentials.tls_secret {
        TlsSecret::Absent => return None,
        // A Secret's type is immutable, and this type requires both entries.
        TlsSecret::Cleared => (&empty, &empty),
        TlsSecret::Present { certificate, key } => (certificate, key),
    };
    let data = [(layout::TLS_CERTIFICATE, certificate), (layout::TLS_KEY, key), (layout::TLS_CA, &credentials.ca)];
    Some(secret(node, names::tls_secret(node), "kubernetes.io/tls", data))
}

fn config_map(inputs: &Inputs<'_>) -> Result<ConfigMap, BuildError> {
    let mut data = BTreeMap::new();
    let files = inputs.config.to_files().map_err(|error| toml_error(&error))?;
    data.insert(names::CONFIG_FILE.to_owned(), files.common);
    if let Some(newest) = files.newest {
        data.insert(format!("{}{NEWEST_FILE_SUFFIX}", names::CONFIG_FILE), newest);
    }
    let is_large = names::replicas(inputs.node) > MAX_SMALL_MESH;
    for peers in inputs.peers {
        // A file with newcomers has up to twice the peers.
        let is_compact = is_large || !peers.newcomers.is_empty();
        let text = if is_compact { peers.to_compact_toml() } else { peers.to_toml() };
        data.insert(names::peers_file(&peers.name), text.map_err(|e| toml_error(&e))?);
    }
    if inputs.source == TlsSource::PodCertificate {
        // There is no Secret NAME-tls to hold it. The pods' certificate volume includes it from here.
        let ca = String::from_utf8_lossy(&inputs.credentials.ca).into_owned();
        data.insert(layout::TLS_CA.to_owned(), ca);
    }
    let bytes = data.iter().map(|(file, text)| file.len() + text.len()).sum();
    if bytes > MAX_CONFIG {
        return Err(BuildError::ConfigTooLarge { replicas: inputs.peers.len(), bytes });
    }
    let mut metadata = metadata(inputs.node, names::config_map(inputs.node));
    let clients: Vec<&str> = inputs.credentials.clients.iter().map(|client| client.secret.as_str()).collect();
    if !clients.is_empty() {
        metadata.annotations = Some([(labels::CLIENT_SECRETS.to_owned(), clients.join(","))].into());
    }
    if inputs.node.spec.network_policy.is_some() {
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(labels::NETWORK_POLICY.to_owned(), names::name(inputs.node).to_owned());
    }
    Ok(ConfigMap { metadata, data: Some(data), ..Default::default() })
}

fn client_service(inputs: &Inputs<'_>) -> Service {
    let mut service = service(inputs, names::name(inputs.node).to_owned(), false);
    if let (Some(settings), Some(spec)) = (inputs.node.spec.service.clone(), &mut service.spec) {
        spec.type_ = Some(settings.type_.as_str().to_owned());
        spec.load_balancer_source_ranges = Some(settings.load_balancer_source_ranges).filter(|all| !all.is_empty());
        service.metadata.annotations = Some(settings.annotations).filter(|all| !all.is_empty());
    }
    service
}

fn service(inputs: &Inputs<'_>, name: String, headless: bool) -> Service {
    let port = |(name, protocol, number): (&str, &str, u16)| ServicePort {
        name: Some(name.to_owned()),
        port: i32::from(number),
        protocol: Some(protocol.to_owned()),
        // Service meshes would guess it. They must pass sessions on as they are, so these are not called `tls`.
        app_protocol: Some(if name == names::ADMIN_PORT { "http".to_owned() } else { protocol.to_lowercase() }),
        target_port: Some(IntOrString::String(name.to_owned())),
        ..Default::default()
    };
    let ports = stateful_set::ports(inputs.config).into_iter();
    let ports = ports.filter(|(name, ..)| headless || *name != names::ADMIN_PORT).map(port).collect();
    Service {
        metadata: metadata(inputs.node, name),
        spec: Some(ServiceSpec {
            type_: Some("ClusterIP".to_owned()),
            ip_family_policy: Some("PreferDualStack".to_owned()),
            cluster_ip: headless.then(|| "None".to_owned()),
            publish_not_ready_addresses: headless.then_some(true),
            selector: Some(labels::selector(names::name(inputs.node))),
            ports: Some(ports),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn disruption_budget(node: &OverlayNode) -> PodDisruptionBudget {
    let name = names::name(node);
    PodDisruptionBudget {
        metadata: metadata(node, name.to_owned()),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(1)),
            selector: Some(LabelSelector { match_labels: Some(labels::selector(name)), ..Default::default() }),
            // Otherwise daemons that never become ready block every drain. The gate changes it while they hold something.
            unhealthy_pod_eviction_policy: Some("AlwaysAllow".to_owned()),
            ..Default::default()
        }),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests;
