//! The StatefulSet, and the pods that it creates. Without `podOverrides`, they meet the restricted Pod Security
//! Standard.

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetUpdateStrategy};
use k8s_openapi::api::core::v1::{
    Capabilities, ConfigMapProjection, ConfigMapVolumeSource, Container, ContainerPort, EmptyDirVolumeSource, EnvVar,
    EnvVarSource, HTTPGetAction, KeyToPath, LocalObjectReference, ObjectFieldSelector, PodCertificateProjection,
    PodSecurityContext, PodSpec, PodTemplateSpec, Probe, ProjectedVolumeSource, SeccompProfile, SecretVolumeSource,
    SecurityContext, Volume, VolumeMount, VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use overlay_protocol::config::DaemonConfig;

use super::inputs::Inputs;
use super::labels::{self, metadata, selector};
use super::overrides::{self, OverrideError};
use super::{layout, names, spread, storage};
use crate::resource::{OverlayNode, PodMetadata, Resources, TlsSource};
use crate::trust::LEAF_LIFETIME;

/// User and group of the daemon, unless the cluster assigns them: the usual `nonroot` of images without a shell.
pub(super) const UID: i64 = 65_532;
/// Seconds that a daemon gets to exit after its drain, before the kubelet kills it.
const GRACE_MARGIN: u64 = 5;
/// Seconds that a daemon gets to answer its first probe.
const STARTUP_SECONDS: i32 = 120;

const CONFIG_VOLUME: &str = "config";
const TLS_VOLUME: &str = "tls";
const TOKEN_VOLUME: &str = "token";
const RUN_VOLUME: &str = "run";
/// Type of the key that the kubelet generates for a pod.
const KEY_TYPE: &str = "ED25519";

/// The StatefulSet. `restart_hash` annotates its pods, so that a new value restarts them.
///
/// # Errors
/// `spec.podOverrides` cannot be applied.
pub(super) fn stateful_set(inputs: &Inputs<'_>, restart_hash: &str) -> Result<StatefulSet, OverrideError> {
    let node = inputs.node;
    let name = names::name(node);
    let mut pod = pod(inputs);
    if let (Some(storage), Some(daemon)) = (&node.spec.storage, pod.containers.first_mut()) {
        pod.volumes.get_or_insert_default().extend(storage::volume(storage));
        daemon.volume_mounts.get_or_insert_default().push(mount(storage::VOLUME, layout::POD_STORAGE, false));
    }
    if let Some(overrides) = &node.spec.pod_overrides {
        pod = overrides::merge(pod, &overrides.spec)?;
    }
    // These come last, so that overrides can have an affinity and resources of their own.
    spread::add_anti_affinity(node, &mut pod);
    if let (Some(storage), Some(daemon)) = (&node.spec.storage, pod.containers.first_mut()) {
        storage::request_disk(storage, daemon);
    }
    Ok(StatefulSet {
        metadata: metadata(node, name.to_owned()),
        spec: Some(StatefulSetSpec {
            replicas: Some(node.spec.replicas),
            service_name: Some(names::peers_service(node)),
            // With `OrderedReady` the second pod would wait for the first to be ready, which needs peers.
            pod_management_policy: Some("Parallel".to_owned()),
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("RollingUpdate".to_owned()),
                rolling_update: None,
            }),
            selector: LabelSelector { match_labels: Some(selector(name)), ..Default::default() },
            template: PodTemplateSpec { metadata: Some(pod_metadata(node, restart_hash)), spec: Some(pod) },
            ..Default::default()
        }),
        ..Default::default()
    })
}

fn pod_metadata(node: &OverlayNode, restart_hash: &str) -> ObjectMeta {
    let PodMetadata { mut labels, mut annotations } = node.spec.pod_metadata.clone().unwrap_or_default();
    labels.extend(labels::labels(names::name(node)));
    annotations.insert(labels::RESTART_HASH.to_owned(), restart_hash.to_owned());
    annotations.insert("kubectl.kubernetes.io/default-container".to_owned(), names::CONTAINER.to_owned());
    ObjectMeta { labels: Some(labels), annotations: Some(annotations), ..Default::default() }
}

/// Where the pods of a template get their certificates from.
#[must_use]
pub fn tls_source_of(template: &PodTemplateSpec) -> TlsSource {
    let volumes = template.spec.iter().flat_map(|pod| pod.volumes.iter().flatten());
    let volumes = volumes.filter(|volume| volume.name == TLS_VOLUME);
    let mut projections =
        volumes.filter_map(|volume| volume.projected.as_ref()).flat_map(|p| p.sources.iter().flatten());
    let has_our_signer =
        |p: &VolumeProjection| p.pod_certificate.as_ref().is_some_and(|c| c.signer_name == names::SIGNER);
    if projections.any(has_our_signer) { TlsSource::PodCertificate } else { TlsSource::SelfManaged }
}

fn pod(inputs: &Inputs<'_>) -> PodSpec {
    let node = inputs.node;
    let drain_ms = inputs.config.drain.delay_ms.saturating_add(inputs.config.drain.timeout_ms);
    let grace = drain_ms.div_ceil(1_000).saturating_add(GRACE_MARGIN);
    let user = (!inputs.cluster_assigns_user).then_some(UID);
    let pull_secrets = node.spec.image_pull_secrets.iter().map(|s| LocalObjectReference { name: s.name.clone() });
    PodSpec {
        service_account_name: Some(names::name(node).to_owned()),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        termination_grace_period_seconds: i64::try_from(grace).ok(),
        security_context: Some(PodSecurityContext {
            run_as_non_root: Some(true),
            run_as_user: user,
            run_as_group: user,
            fs_group: user,
            fs_group_change_policy: Some("OnRootMismatch".to_owned()),
            seccomp_profile: Some(SeccompProfile { type_: "RuntimeDefault".to_owned(), localhost_profile: None }),
            ..Default::default()
        }),
        image_pull_secrets: non_empty(pull_secrets.collect()),
        node_selector: (!node.spec.node_selector.is_empty()).then(|| node.spec.node_selector.clone()),
        tolerations: non_empty(node.spec.tolerations.clone()),
        affinity: node.spec.affinity.clone(),
        topology_spread_constraints: non_empty(spread::constraints(node)),
        priority_class_name: node.spec.priority_class_name.clone(),
        containers: vec![container(inputs)],
        volumes: Some(volumes(node, inputs.source)),
        ..Default::default()
    }
}

fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

fn container(inputs: &Inputs<'_>) -> Container {
    let config = |file: &str| format!("{}/{file}", layout::POD_CONFIG);
    let arguments = [
        "run".to_owned(),
        "--config".to_owned(),
        config(names::CONFIG_FILE),
        "--peers".to_owned(),
        config(&names::peers_file("$(POD_NAME)")),
    ];
    Container {
        name: names::CONTAINER.to_owned(),
        image: Some(inputs.image.to_owned()),
        image_pull_policy: inputs.pull_policy.map(|policy| policy.as_str().to_owned()),
        command: Some(vec!["overlay-daemon".to_owned()]),
        args: Some(arguments.into()),
        env: Some(environment()),
        ports: Some(container_ports(inputs.config)),
        // A restart does not help a daemon without peers, so only readiness depends on them.
        startup_probe: Some(probe("/healthz", 1, STARTUP_SECONDS)),
        liveness_probe: Some(probe("/healthz", 10, 3)),
        readiness_probe: Some(probe("/readyz?joined", 2, 2)),
        resources: inputs.node.spec.resources.as_ref().map(Resources::to_container),
        security_context: Some(security_context()),
        volume_mounts: Some(vec![
            mount(CONFIG_VOLUME, layout::POD_CONFIG, true),
            mount(TLS_VOLUME, layout::POD_TLS, true),
            mount(TOKEN_VOLUME, layout::POD_TOKEN, true),
            mount(RUN_VOLUME, layout::POD_RUN, false),
        ]),
        ..Default::default()
    }
}

/// What a container with `overlay-daemon` may do.
pub(super) fn security_context() -> SecurityContext {
    SecurityContext {
        allow_privilege_escalation: Some(false),
        capabilities: Some(Capabilities { drop: Some(vec!["ALL".to_owned()]), add: None }),
        read_only_root_filesystem: Some(true),
        ..Default::default()
    }
}

fn environment() -> Vec<EnvVar> {
    let field = |name: &str, path: &str| EnvVar {
        name: name.to_owned(),
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector { field_path: path.to_owned(), api_version: None }),
            ..Default::default()
        }),
        ..Default::default()
    };
    vec![
        field("POD_NAME", "metadata.name"),
        // The second copy of a message or an object goes to a daemon on another node.
        field("OVERLAY_NODE_NAME", "spec.nodeName"),
        // Before Kubernetes 1.35, pods lack this label, and the variable is empty.
        field("OVERLAY_ZONE", &format!("metadata.labels['{}']", labels::ZONE)),
        // For `kubectl exec POD -- overlay-daemon pub`.
        EnvVar {
            name: "OVERLAY_TOKEN_FILE".to_owned(),
            value: Some(format!("{}/{}", layout::POD_TOKEN, layout::LOCAL_TOKEN)),
            ..Default::default()
        },
    ]
}

/// Name, protocol and number of each port of a pod.
pub(super) fn ports(config: &DaemonConfig) -> Vec<(&'static str, &'static str, u16)> {
    let mut ports = vec![(names::SESSION_PORT, "TCP", config.overlay.listen.port())];
    ports.extend(config.overlay.listen_quic.map(|quic| (names::QUIC_PORT, "UDP", quic.port())));
    ports.extend(config.tor.listen.map(|tor| (names::TOR_PORT, "TCP", tor.port())));
    ports.push((names::ADMIN_PORT, "TCP", config.observability.metrics.port()));
    ports
}

fn container_ports(config: &DaemonConfig) -> Vec<ContainerPort> {
    let port = |(name, protocol, number): (&str, &str, u16)| ContainerPort {
        name: Some(name.to_owned()),
        container_port: i32::from(number),
        protocol: Some(protocol.to_owned()),
        ..Default::default()
    };
    ports(config).into_iter().map(port).collect()
}

fn probe(path: &str, period: i32, failures: i32) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.to_owned()),
            port: IntOrString::String(names::ADMIN_PORT.to_owned()),
            ..Default::default()
        }),
        period_seconds: Some(period),
        timeout_seconds: Some(2),
        failure_threshold: Some(failures),
        ..Default::default()
    }
}

pub(super) fn mount(name: &str, path: &str, read_only: bool) -> VolumeMount {
    VolumeMount {
        name: name.to_owned(),
        mount_path: path.to_owned(),
        read_only: read_only.then_some(true),
        ..Default::default()
    }
}

/// Volumes are mounted as whole directories: the kubelet never refreshes a single mounted file
/// (`subPath`).
fn volumes(node: &OverlayNode, source: TlsSource) -> Vec<Volume> {
    let secret = |volume: &str, secret: String| Volume {
        name: volume.to_owned(),
        secret: Some(SecretVolumeSource { secret_name: Some(secret), default_mode: Some(0o440), ..Default::default() }),
        ..Default::default()
    };
    vec![
        Volume {
            name: CONFIG_VOLUME.to_owned(),
            config_map: Some(ConfigMapVolumeSource { name: names::config_map(node), ..Default::default() }),
            ..Default::default()
        },
        match source {
            TlsSource::PodCertificate => pod_certificate(node),
            TlsSource::SelfManaged => secret(TLS_VOLUME, names::tls_secret(node)),
        },
        secret(TOKEN_VOLUME, names::token_secret(node)),
        Volume {
            name: RUN_VOLUME.to_owned(),
            empty_dir: Some(EmptyDirVolumeSource {
                medium: Some("Memory".to_owned()),
                size_limit: Some(Quantity("1Mi".to_owned())),
            }),
            ..Default::default()
        },
    ]
}

/// A volume with the pod's own key and certificate, and the CA from the ConfigMap. The kubelet generates
/// the key and requests the certificate from the operator.
fn pod_certificate(node: &OverlayNode) -> Volume {
    let certificate = PodCertificateProjection {
        signer_name: names::SIGNER.to_owned(),
        key_type: KEY_TYPE.to_owned(),
        credential_bundle_path: Some(layout::TLS_BUNDLE.to_owned()),
        max_expiration_seconds: i32::try_from(LEAF_LIFETIME.as_secs()).ok(),
        ..Default::default()
    };
    let ca = layout::TLS_CA.to_owned();
    let authorities = ConfigMapProjection {
        name: names::config_map(node),
        items: Some(vec![KeyToPath { key: ca.clone(), path: ca, mode: None }]),
        optional: None,
    };
    let sources = vec![
        VolumeProjection { pod_certificate: Some(certificate), ..Default::default() },
        VolumeProjection { config_map: Some(authorities), ..Default::default() },
    ];
    Volume {
        name: TLS_VOLUME.to_owned(),
        projected: Some(ProjectedVolumeSource { default_mode: Some(0o440), sources: Some(sources) }),
        ..Default::default()
    }
}
