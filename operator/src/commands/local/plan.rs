//! Plans the daemons of a run: names, addresses, directories and configuration files. Pure: it opens no
//! port and no file.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_api::build::{self, InvalidApplications, Layout, SOCKET_TOKEN, SidecarUser, names};
use overlay_api::resource::{FileMount, OverlayNode, Permissions};
use overlay_api::trust::Client;
use overlay_protocol::config::{Application, PeersConfig};
use overlay_protocol::identity::{SpiffeId, TenantId};

use super::growth::Growth;
use super::runtime_dir::daemon_dir;

/// The longest path of a Unix socket in bytes. See unix(7).
const MAX_SOCKET_PATH: usize = 107;
/// Time that a daemon gets to exit after its drain, as in a pod.
const GRACE_MARGIN: Duration = Duration::from_secs(5);

/// No load balancer needs time to notice a drain here. But daemons that are removed together must all have begun to stop
/// before the first ends, or those that still run make the mesh report a partition.
pub(super) const MAX_DRAIN_DELAY_MS: u64 = 500;

/// A sidecar knows this many daemons of its mesh. They are its arguments, so it need not restart when a larger mesh scales.
const SIDECAR_DAEMONS: usize = 3;

/// Gives a port to the mesh or sidecar with this path, for each index another one.
type PortOf<'a> = &'a mut dyn FnMut(&Path, usize) -> io::Result<u16>;

/// Valid manifests that cannot run on this machine.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PlanError {
    #[error(
        "OverlayNode {node}: metadata.name: the socket path {path} is longer than {MAX_SOCKET_PATH} bytes: \
         use a shorter name, namespace or XDG_RUNTIME_DIR"
    )]
    SocketPath { node: String, path: String },
    #[error("--trust-domain {trust_domain}: must be lowercase letters, digits, '-', '_' and '.'")]
    TrustDomain { trust_domain: String },
    #[error("OverlayNode {node}: {error}")]
    Applications { node: String, error: InvalidApplications },
    #[error("nothing to run: spec.replicas is 0 in every OverlayNode")]
    Nothing,
    #[error("not enough free ports on 127.0.0.1: {0}")]
    Ports(String),
    #[error("cannot write the configuration of OverlayNode {node} as TOML: {error}")]
    Toml { node: String, error: String },
}

/// A sidecar to run, with its files. It is a client of its mesh, with a certificate and key of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sidecar {
    pub(super) namespace: String,
    pub(super) name: String,
    /// The application that it is for. None for the one that all others share.
    pub(super) application: Option<String>,
    /// Its own identity.
    pub(super) identity: SpiffeId,
    /// The identity of the daemons, which accept its token.
    pub(super) mesh: SpiffeId,
    pub(super) tenants: Vec<TenantId>,
    pub(super) permissions: Permissions,
    pub(super) files: Vec<FileMount>,
    pub(super) directory: PathBuf,
    /// The token for applications.
    pub(super) token: PathBuf,
    /// Where other users get a copy of it.
    pub(super) shared_token: Option<PathBuf>,
    /// Where this machine reaches it.
    pub(super) listen: SocketAddr,
    /// Where it serves `/metrics`, with `spec.sidecar.metricsPort`.
    pub(super) metrics: Option<SocketAddr>,
    pub(super) arguments: Vec<String>,
    pub(super) variables: Vec<(&'static str, &'static str)>,
}

impl Sidecar {
    pub(super) fn url(&self) -> String {
        format!("http://{}", self.listen)
    }

    pub(super) fn metrics_url(&self) -> Option<String> {
        self.metrics.map(|address| format!("http://{address}/metrics"))
    }

    /// The folder that stands for `/` in the `mountPath` of its application's files.
    pub(super) fn files_root(&self) -> PathBuf {
        self.directory.join("files")
    }

    /// That folder, if the application has files.
    pub(super) fn files_if_any(&self) -> Option<PathBuf> {
        (!self.files.is_empty()).then(|| self.files_root())
    }

    pub(super) fn listen_on(&mut self, address: SocketAddr) {
        let planned = self.listen.to_string();
        self.arguments.iter_mut().filter(|it| **it == planned).for_each(|it| *it = address.to_string());
        self.listen = address;
        if address.ip().is_unspecified() {
            self.listen.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
    }
}

/// The hashes of a daemon's files, as its `/readyz` reports those that it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileHashes {
    pub(super) config: String,
    pub(super) peers: String,
}

/// A daemon to run, with its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Daemon {
    pub(super) namespace: String,
    /// The name that its pod would have.
    pub(super) name: String,
    /// The identity that all daemons of the OverlayNode share.
    pub(super) identity: SpiffeId,
    /// Index of its OverlayNode in the input of [`plan`].
    pub(super) node: usize,
    pub(super) directory: PathBuf,
    /// Subdirectory for certificates, keys and the token for peers.
    pub(super) trust: PathBuf,
    pub(super) socket: PathBuf,
    /// The token for clients, beside the socket.
    pub(super) token: PathBuf,
    pub(super) config_file: PathBuf,
    pub(super) config: String,
    /// It changes with the settings that a running daemon does not apply.
    pub(super) restart_hash: String,
    pub(super) peers_file: PathBuf,
    pub(super) peers: String,
    pub(super) hashes: FileHashes,
    /// Whether the peers files name it as a newcomer.
    pub(super) is_newcomer: bool,
    pub(super) address: SocketAddr,
    pub(super) admin: SocketAddr,
    /// Time from SIGTERM to SIGKILL.
    pub(super) grace: Duration,
}

/// The number of daemons and sidecars of all `nodes`.
pub(super) fn program_count(nodes: &[OverlayNode]) -> usize {
    count(nodes) + nodes.iter().flat_map(sidecar_users).count()
}

/// A sidecar needs a daemon.
fn sidecar_users(node: &OverlayNode) -> impl Iterator<Item = SidecarUser<'_>> {
    build::sidecar_users(node).filter(|user| names::replicas(user.node) > 0)
}

/// The number of daemons of all `nodes`.
fn count(nodes: &[OverlayNode]) -> usize {
    nodes.iter().map(|node| names::replicas(node) as usize).sum()
}

/// Plans the daemons of all `nodes`, in order. Their directories are in `root`. Each daemon gets one port
/// for sessions, and one for metrics and probes.
pub(super) fn plan(
    nodes: &[OverlayNode],
    growth: &Growth,
    root: &Path,
    trust_domain: &str,
    port_of: PortOf<'_>,
) -> Result<Vec<Daemon>, PlanError> {
    if count(nodes) == 0 {
        return Err(PlanError::Nothing);
    }
    let mut daemons = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let identity = identity(node, trust_domain)?;
        let mesh = daemon_dir(root, names::namespace(node), names::name(node));
        let mut pair = |n| Ok((loopback(port_of(&mesh, 2 * n))?, loopback(port_of(&mesh, 2 * n + 1))?));
        let addresses: Vec<_> = (0..names::replicas(node) as usize).map(&mut pair).collect::<Result<_, PlanError>>()?;
        let address_of = |other| addresses.get(other as usize).map(|(at, _)| at.to_string()).unwrap_or_default();
        let peers =
            build::peers_configs(node, growth.first_newcomer(node), &identity, |_| identity.clone(), address_of);
        for (peers, at) in peers.iter().zip(&addresses) {
            daemons.push(plan_daemon(node, index, &identity, peers, *at, root)?);
        }
    }
    Ok(daemons)
}

pub(super) fn applications(node: &OverlayNode, identity: &SpiffeId) -> Result<Vec<Application>, PlanError> {
    build::applications(node, identity).map_err(|error| PlanError::Applications { node: names::mesh_id(node), error })
}

pub(super) fn identity(node: &OverlayNode, trust_domain: &str) -> Result<SpiffeId, PlanError> {
    names::identity(node, trust_domain).map_err(|_| PlanError::TrustDomain { trust_domain: trust_domain.to_owned() })
}

/// Plans a sidecar for each application, and one for all others.
pub(super) fn sidecars(
    nodes: &[OverlayNode],
    daemons: &[Daemon],
    root: &Path,
    port_of: PortOf<'_>,
) -> Result<Vec<Sidecar>, PlanError> {
    let mut sidecars = Vec::new();
    let users = nodes.iter().enumerate().flat_map(|(index, node)| sidecar_users(node).map(move |user| (index, user)));
    for (index, user @ SidecarUser { node, .. }) in users {
        let mut replicas = daemons.iter().filter(|daemon| daemon.node == index).peekable();
        let Some(first) = replicas.peek() else {
            continue;
        };
        let namespace = user.namespace();
        let mesh = first.identity.clone();
        let name = user.secret();
        // Named after the mesh, so that the next run finds it if this one is killed.
        let application = user.name().map(|name| format!(".{}", name.replace('/', "_"))).unwrap_or_default();
        let directory = daemon_dir(root, names::namespace(node), &(names::sidecar_secret(node) + &application));
        let Client { id: identity, permissions } = sidecar_client(user, &mesh)?;
        let addresses: Vec<String> = replicas.take(SIDECAR_DAEMONS).map(|daemon| daemon.address.to_string()).collect();
        let listen = loopback(port_of(&directory, 0))?;
        let has_metrics = node.spec.sidecar.as_ref().is_some_and(|sidecar| sidecar.metrics_port.is_some());
        let metrics = if has_metrics { Some(loopback(port_of(&directory, 1))?) } else { None };
        let mut arguments = build::sidecar_arguments(node, &mesh, &addresses, &directory, listen);
        if let Some(address) = metrics {
            arguments.push(format!("--metrics-listen={address}"));
        }
        sidecars.push(Sidecar {
            arguments,
            variables: build::sidecar_variables(user.octet_stream()),
            namespace: namespace.to_owned(),
            name,
            application: user.name(),
            identity,
            mesh,
            tenants: node.spec.auth.tenants.clone(),
            permissions: permissions.into_owned(),
            files: user.files().to_vec(),
            token: directory.join(SOCKET_TOKEN),
            shared_token: None,
            directory,
            listen,
            metrics,
        });
    }
    Ok(sidecars)
}

fn sidecar_client<'a>(user: SidecarUser<'a>, mesh: &SpiffeId) -> Result<Client<'a>, PlanError> {
    user.client(mesh).map(|client| client.client).map_err(|_| PlanError::TrustDomain { trust_domain: mesh.to_string() })
}

fn loopback(port: io::Result<u16>) -> Result<SocketAddr, PlanError> {
    port.map(|port| (Ipv4Addr::LOCALHOST, port).into()).map_err(|error| PlanError::Ports(error.to_string()))
}

fn plan_daemon(
    node: &OverlayNode,
    index: usize,
    identity: &SpiffeId,
    peers: &PeersConfig,
    (address, admin): (SocketAddr, SocketAddr),
    root: &Path,
) -> Result<Daemon, PlanError> {
    let namespace = names::namespace(node);
    let name = peers.name.clone();
    let directory = daemon_dir(root, namespace, &name);
    let trust = directory.join("trust");
    let layout = Layout::local(&directory, &trust, address, admin);
    if layout.socket.as_os_str().len() > MAX_SOCKET_PATH {
        return Err(PlanError::SocketPath { node: names::mesh_id(node), path: layout.socket.display().to_string() });
    }
    let mut config = build::daemon_config(node, &layout);
    let sidecars = sidecar_users(node).map(|user| sidecar_client(user, identity).map(|client| client.id));
    config.overlay.clients = Some(sidecars.collect::<Result<_, _>>()?);
    config.applications = applications(node, identity)?;
    config.drain.delay_ms = config.drain.delay_ms.min(MAX_DRAIN_DELAY_MS);
    let unwritable = |error: String| PlanError::Toml { node: names::mesh_id(node), error };
    Ok(Daemon {
        node: index,
        identity: identity.clone(),
        grace: Duration::from_millis(config.drain.delay_ms.saturating_add(config.drain.timeout_ms)) + GRACE_MARGIN,
        config_file: directory.join(names::CONFIG_FILE),
        config: config.to_toml().map_err(|e| unwritable(e.to_string()))?,
        restart_hash: config.restart_hash().map_err(|e| unwritable(e.to_string()))?,
        peers_file: directory.join(names::peers_file(&name)),
        peers: peers.to_toml().map_err(|e| unwritable(e.to_string()))?,
        hashes: FileHashes {
            config: config.hash().map_err(|e| unwritable(e.to_string()))?,
            peers: peers.hash().map_err(|e| unwritable(e.to_string()))?,
        },
        is_newcomer: peers.newcomers.contains(&name),
        token: directory.join(SOCKET_TOKEN),
        socket: layout.socket,
        namespace: namespace.to_owned(),
        name,
        directory,
        trust,
        address,
        admin,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use overlay_protocol::config;
    use std::collections::BTreeSet;

    const ROOT: &str = "/run/user/1000/overlay";

    fn node(namespace: &str, name: &str, replicas: i32) -> OverlayNode {
        serde_json::from_value(serde_json::json!({
            "apiVersion": "overlay.rustyonions.io/v1alpha1",
            "kind": "OverlayNode",
            "metadata": { "namespace": namespace, "name": name },
            "spec": { "replicas": replicas, "drain": { "delay": "1s", "timeout": "2s" } },
        }))
        .unwrap()
    }

    fn plan_all(nodes: &[OverlayNode]) -> Result<Vec<Daemon>, PlanError> {
        let mut ports = 20_000..;
        plan(nodes, &Growth::default(), Path::new(ROOT), "overlay.local", &mut |_, _| Ok(ports.next().unwrap()))
    }

    #[test]
    fn daemons_are_named_like_pods() {
        let daemons =
            plan_all(&[node("default", "mesh", 2), node("default", "none", 0), node("edge", "mesh", 1)]).unwrap();
        let want = [
            (0, "default", "mesh-0", "127.0.0.1:20000", "127.0.0.1:20001"),
            (0, "default", "mesh-1", "127.0.0.1:20002", "127.0.0.1:20003"),
            (2, "edge", "mesh-0", "127.0.0.1:20004", "127.0.0.1:20005"),
        ];
        assert_eq!(daemons.len(), want.len());
        for (daemon, (node, namespace, name, address, admin)) in daemons.iter().zip(want) {
            assert_eq!((daemon.node, daemon.namespace.as_str(), daemon.name.as_str()), (node, namespace, name));
            assert_eq!((daemon.address.to_string().as_str(), daemon.admin.to_string().as_str()), (address, admin));
            let directory = Path::new(ROOT).join(format!("{namespace}.{name}"));
            assert_eq!(daemon.socket, directory.join("overlay.sock"));
            assert_eq!(daemon.token, directory.join("token"), "clients look for it beside the socket");
            assert_eq!(daemon.grace, Duration::from_millis(7_500), "drain with a short delay, and 5 s");
        }
        let directories: BTreeSet<_> = daemons.iter().map(|d| &d.directory).collect();
        assert_eq!(directories.len(), daemons.len());
    }

    /// I-1: peers come from the configuration. Each OverlayNode is a separate mesh.
    #[test]
    fn configuration_files_are_valid_and_list_only_peers_of_the_same_mesh() {
        let daemons = plan_all(&[node("default", "mesh", 3), node("default", "other", 1)]).unwrap();
        let want: [&[&str]; 4] = [
            &["127.0.0.1:20002", "127.0.0.1:20004"],
            &["127.0.0.1:20000", "127.0.0.1:20004"],
            &["127.0.0.1:20000", "127.0.0.1:20002"],
            &[],
        ];
        for (daemon, want) in daemons.iter().zip(want) {
            let config = config::parse_daemon(&daemon.config).unwrap();
            assert_eq!((config.overlay.listen, config.observability.metrics), (daemon.address, daemon.admin));
            assert_eq!(
                (config.unix.socket.as_path(), config.tls.key.as_path()),
                (daemon.socket.as_path(), daemon.trust.join("tls.key").as_path())
            );
            let peers = config::parse_peers(&daemon.peers).unwrap();
            assert_eq!(peers.name, daemon.name);
            assert_eq!(peers.peers.iter().map(|p| p.address.as_str()).collect::<Vec<_>>(), want, "{}", daemon.name);
            assert!(peers.peers.iter().all(|p| p.identity == daemon.identity));
        }
    }

    #[test]
    fn a_sidecar_connects_to_the_daemons_of_its_mesh() {
        let mut with_sidecar = node("edge", "mesh", 2);
        with_sidecar.spec.sidecar = Some(serde_json::from_value(serde_json::json!({ "publish": ["*"] })).unwrap());
        let mut without_daemons = with_sidecar.clone();
        without_daemons.metadata.name = Some("none".into());
        without_daemons.spec.replicas = 0;
        let nodes = [node("default", "mesh", 1), with_sidecar, without_daemons];
        assert_eq!(program_count(&nodes), 4);
        let sidecars = sidecars(&nodes, &plan_all(&nodes).unwrap(), Path::new(ROOT), &mut |_, _| Ok(20_006)).unwrap();
        let [sidecar] = &sidecars[..] else { panic!("{sidecars:?}") };
        assert_eq!(sidecar.identity.as_str(), "spiffe://overlay.local/ns/edge/client/mesh.sidecar");
        assert_eq!(sidecar.listen.to_string(), "127.0.0.1:20006");
        let arguments = sidecar.arguments.join(" ");
        assert!(arguments.contains("--connect 127.0.0.1:20002 --connect 127.0.0.1:20004 --identity"), "{arguments}");
    }

    #[test]
    fn plans_that_cannot_run_are_errors_with_a_reason() {
        let long = "a".repeat(48);
        let table = [
            (plan_all(&[node("default", "mesh", 0)]), "spec.replicas is 0"),
            (plan_all(&[node(&"n".repeat(63), &long, 1)]), "longer than 107 bytes"),
            (
                plan(
                    &[node("default", "mesh", 1)],
                    &Growth::default(),
                    Path::new(ROOT),
                    "Not/A/Domain",
                    &mut |_, _| Ok(1),
                ),
                "--trust-domain Not/A/Domain",
            ),
        ];
        for (got, part) in table {
            let message = got.unwrap_err().to_string();
            assert!(message.contains(part), "{message}");
        }
    }
}
