//! The sidecar that gives an application access to a mesh: a native sidecar container, and what else the pod of the
//! application needs. Only the sidecar gets the private key.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use k8s_openapi::api::core::v1::{
    Container, ContainerPort, EnvVar, ExecAction, KeyToPath, LocalObjectReference, Probe, SeccompProfile,
    SecretVolumeSource, SecurityContext, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use overlay_protocol::identity::SpiffeId;

use super::clients::{SidecarUser, sidecar_users};
use super::files::application_files;
use super::stateful_set::{UID, mount, security_context};
use super::{layout, names};
use crate::resource::{
    ApplicationSidecar, ApplicationStatus, FileEntry, KeyExchange, OctetStream, OverlayNode, PullPolicy, Resources,
    Sidecar, SidecarStatus,
};

/// The name by which the chart's PodMonitor finds the port.
const METRICS_PORT: &str = "overlay-metrics";
/// Volume with the sidecar's certificate and key. It has the token too, so that the sidecar learns of withdrawn permissions.
const TLS_VOLUME: &str = "overlay-sidecar-tls";
/// Volume with the application's token.
const TOKEN_VOLUME: &str = "overlay-sidecar-token";
/// The volumes that a pod gets.
pub const SIDECAR_VOLUMES: [&str; 2] = [TLS_VOLUME, TOKEN_VOLUME];
/// The variables that the application's containers get.
pub const APPLICATION_VARIABLES: [&str; 2] = ["OVERLAY_URL", "OVERLAY_TOKEN_FILE"];
/// The sidecar's variable for `octetStream`.
const OCTET_STREAM: &str = "OVERLAY_OCTET_STREAM";
/// Where the application's containers find the token.
const TOKEN_PATH: &str = "/var/run/secrets/overlay.rustyonions.io";
/// Mode of the mounted files. Each volume is mounted only by containers that may read it, and these run as any user.
const FILE_MODE: i32 = 0o444;
/// Seconds in which the sidecar has to answer its first probe.
const STARTUP_SECONDS: i32 = 120;
/// What the sidecar requests by default.
const REQUESTS: [(&str, &str); 2] = [("cpu", "10m"), ("memory", "32Mi")];

/// What is added to the pods of applications, without any pods counted.
///
/// # Errors
/// None in practice: every field can be written as JSON.
pub fn sidecar(
    node: &OverlayNode,
    sidecar: &Sidecar,
    identity: &SpiffeId,
    image: &str,
    pull_policy: Option<PullPolicy>,
    cluster_assigns_user: bool,
) -> Result<SidecarStatus, serde_json::Error> {
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, sidecar.port));
    let pull_secrets = node.spec.image_pull_secrets.iter().map(|s| LocalObjectReference { name: s.name.clone() });
    let container = Container {
        env: sidecar.metrics_port.map(|port| vec![variable("OVERLAY_METRICS_LISTEN", format!("[::]:{port}"))]),
        image: Some(image.to_owned()),
        image_pull_policy: pull_policy.map(|policy| policy.as_str().to_owned()),
        security_context: Some(SecurityContext {
            run_as_user: (!cluster_assigns_user).then_some(UID),
            ..restricted_container()
        }),
        ..container(node, sidecar, identity, &addresses(node), listen)
    };
    let [url, token_file] = APPLICATION_VARIABLES;
    let env = vec![
        variable(url, format!("http://{listen}")),
        variable(token_file, format!("{TOKEN_PATH}/{}", layout::SOCKET_TOKEN)),
    ];
    for_users(node, container, pull_secrets.collect(), env)
}

/// The sidecar `previous`, for the applications and with the credentials of `node`. No pods are counted.
///
/// # Errors
/// As [`sidecar`].
pub fn sidecar_with_users_of(previous: &SidecarStatus, node: &OverlayNode) -> Result<SidecarStatus, serde_json::Error> {
    // The environment names the container's port.
    let SidecarStatus { container, image_pull_secrets, env, .. } = previous.clone();
    for_users(node, container, image_pull_secrets, env)
}

/// Adds what depends on who uses the sidecar. What is not set must not change a hash: running pods would count as
/// outdated after an upgrade.
fn for_users(
    node: &OverlayNode,
    mut container: Container,
    image_pull_secrets: Vec<LocalObjectReference>,
    env: Vec<EnvVar>,
) -> Result<SidecarStatus, serde_json::Error> {
    let tls = [layout::TLS_CERTIFICATE, layout::TLS_KEY, layout::TLS_CA, layout::SOCKET_TOKEN];
    let volumes = |user| vec![volume(user, TLS_VOLUME, &tls), volume(user, TOKEN_VOLUME, &[layout::SOCKET_TOKEN])];
    let others = container.env.take().unwrap_or_default();
    let settings = |form: Option<OctetStream>| -> Vec<EnvVar> {
        let chosen = sidecar_variables(form).into_iter().map(|(name, value)| variable(name, value.to_owned()));
        others.iter().filter(|other| other.name != OCTET_STREAM).cloned().chain(chosen).collect()
    };
    let shared = settings(node.spec.sidecar.as_ref().and_then(|sidecar| sidecar.octet_stream));
    container.env = (!shared.is_empty()).then(|| shared.clone());
    let status = SidecarStatus {
        pods: 0,
        outdated_pods: 0,
        missing_pods: 0,
        message: None,
        hash: String::new(),
        container,
        volumes: sidecar_users(node).find(|user| user.application.is_none()).map(volumes).unwrap_or_default(),
        applications: Vec::new(),
        image_pull_secrets,
        env,
        volume_mounts: vec![mount(TOKEN_VOLUME, TOKEN_PATH, true)],
        derives_pod_limits: false,
    };
    let mut applications = Vec::new();
    for (user, name) in sidecar_users(node).filter_map(|user| Some((user, user.name()?))) {
        let mut own = SidecarStatus { volumes: volumes(user), ..status.clone() };
        let with_shared = hash(&(&name, &own))?;
        let env = settings(user.octet_stream());
        own.container.env = Some(env.clone());
        let sidecar = (env != shared).then_some(ApplicationSidecar { hash: hash(&(&name, &own))?, env });
        let with_files = user.application.filter(|application| !application.files.is_empty());
        let mut files = with_files.map(|application| application_files(node, application, &own));
        if let Some(files) = &mut files {
            let mut hashes = vec![hash(&(&name, &own, &files))?];
            hashes.extend(files.entries.iter().map(|entry| entry.hash.clone()));
            files.hash = hashes.join(FileEntry::SEPARATOR);
            // This changes nothing in a pod, so it stays out of the hash.
            files.spec = user.files().to_vec();
            for (entry, file) in files.entries.iter_mut().zip(user.files()) {
                entry.notify = file.notify.is_some();
            }
        }
        applications.push(ApplicationStatus { name, pods: 0, hash: with_shared, volumes: own.volumes, sidecar, files });
    }
    Ok(SidecarStatus { hash: hash(&status)?, applications, ..status })
}

/// The names and values of the variables that tell a sidecar of this choice.
#[must_use]
pub fn sidecar_variables(form: Option<OctetStream>) -> Vec<(&'static str, &'static str)> {
    match form {
        None => Vec::new(),
        Some(OctetStream::Base64) => vec![(OCTET_STREAM, "base64")],
        Some(OctetStream::Text) => vec![(OCTET_STREAM, "text")],
    }
}

fn variable(name: &str, value: String) -> EnvVar {
    EnvVar { name: name.to_owned(), value: Some(value), value_from: None }
}

fn hash(value: &impl serde::Serialize) -> Result<String, serde_json::Error> {
    Ok(blake3::hash(&serde_json::to_vec(value)?).to_hex()[..16].to_owned())
}

/// The arguments of `overlay-daemon` for a sidecar whose certificate and key are in `directory`.
#[must_use]
pub fn sidecar_arguments(
    node: &OverlayNode,
    identity: &SpiffeId,
    addresses: &[String],
    directory: &Path,
    listen: SocketAddr,
) -> Vec<String> {
    let key_exchange = match node.spec.tls.key_exchange {
        KeyExchange::RequireHybrid => "require-hybrid",
        KeyExchange::PreferHybrid => "prefer-hybrid",
        KeyExchange::Classical => "classical",
    };
    let file = |name: &str| directory.join(name).display().to_string();
    let mut arguments = vec!["sidecar".to_owned()];
    arguments.extend(addresses.iter().flat_map(|address| ["--connect".to_owned(), address.clone()]));
    for (option, value) in [
        ("--identity", identity.to_string()),
        ("--certificate", file(layout::TLS_CERTIFICATE)),
        ("--key", file(layout::TLS_KEY)),
        ("--ca", file(layout::TLS_CA)),
        ("--key-exchange", key_exchange.to_owned()),
        ("--listen", listen.to_string()),
    ] {
        arguments.extend([option.to_owned(), value]);
    }
    arguments
}

/// Where a sidecar finds the daemons. It resolves the names for each connection, and tries all their
/// addresses in random order.
///
/// The pods' own addresses let it avoid a daemon that is dead or cut off. The client Service still works while DNS
/// caches the addresses of replaced pods, and it favours no daemon.
fn addresses(node: &OverlayNode) -> Vec<String> {
    vec![names::client_address(node), names::daemons_address(node)]
}

fn container(
    node: &OverlayNode,
    sidecar: &Sidecar,
    identity: &SpiffeId,
    addresses: &[String],
    listen: SocketAddr,
) -> Container {
    let program = names::CONTAINER.to_owned();
    let probe = [&program, "sidecar", "--probe", "--listen", &listen.to_string()].map(str::to_owned);
    Container {
        name: names::SIDECAR_CONTAINER.to_owned(),
        command: Some(vec![program]),
        args: Some(sidecar_arguments(node, identity, addresses, Path::new(layout::POD_TLS), listen)),
        ports: sidecar.metrics_port.map(|container_port| {
            vec![ContainerPort { name: Some(METRICS_PORT.to_owned()), container_port, ..Default::default() }]
        }),
        // A native sidecar: it starts before the application, and doesn't keep a Job from completing.
        restart_policy: Some("Always".to_owned()),
        // The application starts when the sidecar listens. Other probes could take it out of service.
        startup_probe: Some(Probe {
            exec: Some(ExecAction { command: Some(probe.into()) }),
            period_seconds: Some(1),
            timeout_seconds: Some(5),
            failure_threshold: Some(STARTUP_SECONDS),
            ..Default::default()
        }),
        resources: Some(resources(sidecar).to_container()),
        volume_mounts: Some(vec![mount(TLS_VOLUME, layout::POD_TLS, true)]),
        ..Default::default()
    }
}

/// The restricted Pod Security Standard, whatever the rest of the pod allows itself.
fn restricted_container() -> SecurityContext {
    SecurityContext {
        run_as_non_root: Some(true),
        seccomp_profile: Some(SeccompProfile { type_: "RuntimeDefault".to_owned(), localhost_profile: None }),
        ..security_context()
    }
}

/// `spec.sidecar.resources`, with requests for cpu and memory.
fn resources(sidecar: &Sidecar) -> Resources {
    let mut resources = sidecar.resources.clone().unwrap_or_default();
    for (name, quantity) in REQUESTS {
        resources.request_by_default(name, Quantity(quantity.to_owned()));
    }
    resources
}

/// A volume with some files of a Secret. The pod starts without them too, and the sidecar waits. Only in another
/// namespace does the pod wait: there the Secret is written for the first one.
fn volume(user: SidecarUser<'_>, name: &str, files: &[&str]) -> Volume {
    let item = |file: &&str| KeyToPath { key: (*file).to_owned(), path: (*file).to_owned(), mode: None };
    Volume {
        name: name.to_owned(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(user.secret()),
            default_mode: Some(FILE_MODE),
            items: Some(files.iter().map(item).collect()),
            optional: Some(user.namespace() == names::namespace(user.node)),
        }),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(spec: Value) -> OverlayNode {
        serde_json::from_value(json!({
            "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode",
            "metadata": { "namespace": "shop", "name": "mesh" }, "spec": { "sidecar": spec },
        }))
        .unwrap()
    }

    fn build(spec: Value) -> SidecarStatus {
        let node = node(spec);
        let identity = names::identity(&node, "overlay.local").unwrap();
        sidecar(&node, node.spec.sidecar.as_ref().unwrap(), &identity, "daemon:1", None, false).unwrap()
    }

    #[test]
    fn only_the_sidecar_gets_the_key() {
        let status = build(json!({ "publish": ["*"], "port": 9999 }));
        let files = |volume: &Volume| -> Vec<String> {
            let items = volume.secret.as_ref().unwrap().items.as_ref().unwrap();
            items.iter().map(|item| item.key.clone()).collect()
        };
        assert_eq!(files(&status.volumes[0]), ["tls.crt", "tls.key", "ca.crt", "token"]);
        assert_eq!(files(&status.volumes[1]), ["token"]);
        assert_eq!(status.volume_mounts[0].name, status.volumes[1].name);
        assert_eq!(status.env[0].value.as_deref(), Some("http://127.0.0.1:9999"));
        let arguments = "sidecar --connect mesh.shop.svc:9500 --connect mesh-peers.shop.svc:9500 \
            --identity spiffe://overlay.local/ns/shop/overlaynode/mesh --certificate /etc/overlay/tls/tls.crt \
            --key /etc/overlay/tls/tls.key --ca /etc/overlay/tls/ca.crt --key-exchange require-hybrid \
            --listen 127.0.0.1:9999";
        assert_eq!(status.container.args.unwrap().join(" "), arguments);
    }

    #[test]
    fn cpu_and_memory_are_always_requested() {
        let quantities = |resources: Value| {
            let status = build(json!({ "publish": ["*"], "resources": resources }));
            serde_json::to_value(status.container.resources).unwrap()
        };
        assert_eq!(quantities(json!({})), json!({ "requests": { "cpu": "10m", "memory": "32Mi" } }));
        assert_eq!(
            quantities(json!({ "requests": { "cpu": "1" }, "limits": { "memory": "16Mi" } })),
            json!({ "requests": { "cpu": "1" }, "limits": { "memory": "16Mi" } }),
            "Kubernetes requests the limit"
        );
    }

    #[test]
    fn the_hash_changes_with_the_sidecar_only() {
        let hash = |spec| build(spec).hash;
        let first = hash(json!({ "publish": ["a"] }));
        assert_eq!(first, hash(json!({ "publish": ["b"], "subscribe": ["c"] })), "tokens are renewed in running pods");
        assert_eq!(first, hash(json!({ "publish": ["a"], "applications": [{ "serviceAccount": "b" }] })));
        assert_ne!(first, hash(json!({ "publish": ["a"], "port": 9581 })));
    }

    #[test]
    fn a_follower_gets_the_fields_of_its_files() {
        let files = |file| {
            let spec = json!({ "applications": [{ "serviceAccount": "b", "files": [file] }] });
            build(spec).applications.remove(0).files.unwrap()
        };
        let plain = files(json!({ "key": "a", "mountPath": "/a" }));
        let private = files(json!({ "key": "a", "mountPath": "/a", "mode": 0o600, "keepPrevious": false }));
        let entries: Value = serde_json::from_str(&private.container.command.unwrap()[4]).unwrap();
        assert_eq!(json!([entries[0]["mode"], entries[0]["keepPrevious"]]), json!(["640", false]));
        assert_ne!(plain.entries[0].hash, private.entries[0].hash, "a pod without the fields needs a restart");
    }

    #[test]
    fn an_earlier_container_serves_new_applications() {
        let named =
            |port: u16| json!({ "port": port, "applications": [{ "serviceAccount": "b", "octetStream": "Text" }] });
        let previous =
            SidecarStatus { pods: 3, ..build(json!({ "publish": ["a"], "port": 9000, "octetStream": "Base64" })) };
        assert_eq!(sidecar_with_users_of(&previous, &node(named(9001))).unwrap(), build(named(9000)));
    }

    #[test]
    fn an_applications_own_settings_have_their_own_hash() {
        let with = |shared: Value, own: Value| {
            build(json!({ "octetStream": shared, "applications": [{ "serviceAccount": "b", "octetStream": own }] }))
        };
        let [unset, own, inherited] =
            [with(Value::Null, Value::Null), with(Value::Null, "Text".into()), with("Text".into(), Value::Null)];
        assert_eq!((&unset.container.env, &unset.applications[0].sidecar), (&None, &None));
        assert_eq!((&own.hash, &own.applications[0].hash), (&unset.hash, &unset.applications[0].hash));
        assert_ne!(own.applications[0].latest_hash(), unset.applications[0].latest_hash());
        assert_eq!(own.applications[0].latest_hash(), inherited.applications[0].latest_hash(), "the pods are the same");
    }
}
