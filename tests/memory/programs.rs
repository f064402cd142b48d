//! Starts daemons and sidecars, in a container or beside it.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use overlay_protocol::config::{DaemonConfig, Peer, PeersConfig, Profile};
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::process::Process;
use overlay_tests::programs::{built, repository};
use overlay_tests::trust::{Authority, NODE};
use overlay_tests::wait::{self, Poll};
use tempfile::TempDir;

use crate::MIB;
use crate::bodies::Events;
use crate::container::Container;
use crate::exchange::{Body, Exchange};
use crate::pace;
use crate::sessions::CLIENT;

const PRODUCTION_PAGE: &str = "charts/overlay-operator/docs/production.md";

/// The bytes of the container that the manual recommends for a profile with its default budget.
pub(crate) fn recommended_container(profile: Profile) -> Result<usize> {
    let page = fs::read_to_string(repository().join(PRODUCTION_PAGE))?;
    let row = page.lines().find_map(|line| line.strip_prefix(&format!("| {profile:?} |")));
    let size = row.and_then(|cells| cells.split('|').nth(1)).map(str::trim);
    let mebibytes = size.and_then(|size| size.strip_suffix("Mi")?.parse::<usize>().ok());
    Ok(mebibytes.with_context(|| format!("{PRODUCTION_PAGE} names no container in Mi for a {profile:?}"))? * MIB)
}

/// Starts a daemon in a container.
pub(crate) fn confined_daemon(container: &Container, profile: Profile) -> Result<Daemon> {
    confined_daemon_with(container, profile, |_| ())
}

/// Starts a daemon with other limits in a container.
pub(crate) fn confined_daemon_with(
    container: &Container,
    profile: Profile,
    limits: impl FnOnce(&mut DaemonConfig),
) -> Result<Daemon> {
    let daemon = Daemon::start_through(profile, &container.cgroup.launcher(), |config| {
        remove_time_from_limits(config);
        limits(config);
    })?;
    container.cgroup.ensure_confines(daemon.process.id())?;
    Ok(daemon)
}

/// Starts a second daemon outside the container, and waits until the two are a mesh.
pub(crate) fn peer_of(daemon: &Daemon, profile: Profile) -> Result<Daemon> {
    let peers = |own_name: &str, name: &str, other: &Daemon| {
        let address = other.address.to_string();
        let peer = Peer { name: name.to_owned(), address, identity: NODE.parse()?, transport: Transport::Tcp };
        anyhow::Ok(PeersConfig::new(own_name, vec![peer]))
    };
    let authority = Arc::clone(&daemon.authority);
    let peer = Daemon::start_in_mesh(profile, authority, peers("peer", "target", daemon)?, remove_time_from_limits)?;
    replace(&daemon.folder().join("peers.toml"), peers("target", "peer", &peer)?.to_toml()?)?;
    for member in [daemon, &peer] {
        wait::until_true("the daemons to connect", || Ok(member.metric("overlay_peers_connected")? == 1.0))?;
    }
    Ok(peer)
}

/// Starts a daemon that has capacity for all that a sidecar asks of it.
pub(crate) fn large_daemon() -> Result<Daemon> {
    daemon_with(&[])
}

/// Like [`large_daemon`], but with `sources`.
pub(crate) fn daemon_with(sources: &[TopicFilter]) -> Result<Daemon> {
    Daemon::start(Profile::Macronode, |config| {
        remove_time_from_limits(config);
        config.values.sources = sources.to_vec();
    })
}

/// Kills a daemon, and starts an empty one with `sources` at the same address.
pub(crate) fn restart(daemon: &mut Daemon, sources: &[TopicFilter]) -> Result<()> {
    daemon.process.kill()?;
    let peers = PeersConfig::new("target", Vec::new());
    *daemon = Daemon::start_in_mesh(Profile::Macronode, Arc::clone(&daemon.authority), peers, |config| {
        remove_time_from_limits(config);
        config.values.sources = sources.to_vec();
        config.overlay.listen = daemon.address;
    })?;
    Ok(())
}

/// A token with all permissions, which differs for each `number`.
pub(crate) fn numbered_token(daemon: &Daemon, number: usize) -> Result<String> {
    let mut claims = Authority::claims(CLIENT)?;
    claims.exp += 1_000 * number as u64;
    Ok(String::from_utf8(daemon.authority.token(&claims)?.to_vec())?)
}

/// Lets a daemon fill at the machine's speed, and stay full however long a case takes. All sizes keep their defaults.
fn remove_time_from_limits(config: &mut DaemonConfig) {
    config.overlay.rps = 1_000_000;
    config.overlay.per_peer_rps = 1_000_000;
    config.gossip.burst_frames = 65_536;
    config.gossip.dedupe_window_ms = 3_600_000;
}

/// Waits until the log of a server says where it listens.
pub(crate) fn listening_address(server: &mut Process) -> Result<SocketAddr> {
    let address = wait::until("the server to listen", || {
        server.check()?;
        let log = server.log();
        let address = log.lines().find_map(|line| line.strip_prefix("listening on http://"));
        Ok(address.map_or_else(|| Poll::Pending(log.clone()), |address| Poll::Ready(address.parse())))
    })?;
    Ok(address?)
}

/// A sidecar that reaches its daemon over TLS, as in a pod.
pub(crate) struct Sidecar {
    // Fields drop in this order: the process ends before its files are removed.
    pub(crate) process: Process,
    _folder: TempDir,
    pub(crate) address: SocketAddr,
    pub(crate) token: String,
}

impl Sidecar {
    pub(crate) fn confined(container: &Container, daemon: &Daemon) -> Result<Self> {
        let sidecar = Self::start(&container.cgroup.launcher(), daemon)?;
        container.cgroup.ensure_confines(sidecar.process.id())?;
        Ok(sidecar)
    }

    pub(crate) fn unconfined(daemon: &Daemon) -> Result<Self> {
        Self::start(&[], daemon)
    }

    pub(crate) fn start(launcher: &[&str], daemon: &Daemon) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let (certificate, key) = daemon.authority.leaf_pem(CLIENT)?;
        fs::write(folder.path().join("tls.crt"), certificate)?;
        fs::write(folder.path().join("tls.key"), key)?;
        fs::write(folder.path().join("ca.crt"), daemon.authority.ca_pem())?;
        let program = std::path::absolute(built("overlay-daemon")?)?;
        let mut process = Process::start("the sidecar", Path::new("env"), &folder.path().join("log"), |command| {
            command.current_dir(folder.path()).args(launcher).arg(program);
            command.args(["sidecar", "--listen", "127.0.0.1:0", "--connect", &daemon.address.to_string()]);
            command.args(["--identity", NODE, "--certificate", "tls.crt", "--key", "tls.key", "--ca", "ca.crt"]);
            command.env("OVERLAY_METRICS_LISTEN", "127.0.0.1:0");
        })?;
        let address = listening_address(&mut process)?;
        let token = String::from_utf8(daemon.token(CLIENT)?.to_vec())?;
        Ok(Self { process, _folder: folder, address, token })
    }

    /// Begins a request such as `GET /values/a`. `body` takes the response.
    pub(crate) fn begin<B: Body>(&self, request: &str, content: Bytes, body: B) -> Result<Exchange<B>> {
        self.begin_as(&self.token, request, "", content, body)
    }

    /// The same with another token, and further `headers`. Each of those ends with a line break.
    pub(crate) fn begin_as<B: Body>(
        &self,
        token: &str,
        request: &str,
        headers: &str,
        content: Bytes,
        body: B,
    ) -> Result<Exchange<B>> {
        let headers = format!("{headers}Authorization: Bearer {token}\r\nContent-Length: {}", content.len());
        let head = format!("{request} HTTP/1.0\r\nHost: {}\r\n{headers}\r\n\r\n", self.address);
        Exchange::begin(self.address, &head, content, body)
    }

    /// Begins a subscription with server-sent events.
    pub(crate) fn subscribe(&self, topic: &str) -> Result<Exchange<Events>> {
        self.begin(&format!("GET /messages?topic={topic}&positions=false"), Bytes::new(), Events::default())
    }

    /// Sends a request, and reads its whole response.
    pub(crate) fn call(&self, request: &str, content: Bytes) -> Result<Exchange<Vec<u8>>> {
        let mut exchange = self.begin(request, content, Vec::new())?;
        pace::promptly_until(request, std::slice::from_mut(&mut exchange), Exchange::has_ended)?;
        Ok(exchange)
    }

    /// Repeats a request until it succeeds, and returns the body of the response.
    pub(crate) fn insist(&self, request: &str, content: &Bytes) -> Result<Vec<u8>> {
        wait::until(request, || {
            let exchange = self.call(request, content.clone())?;
            Ok(exchange.cause().map_or(Poll::Ready(exchange.body), Poll::Pending))
        })
    }
}
