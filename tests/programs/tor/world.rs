//! Three daemons, each behind its own onion service and each a peer of the other two. All dial through one Tor
//! client.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{DaemonConfig, Peer, PeersConfig, Profile};
use overlay_protocol::identity::SpiffeId;
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::ports::free_ports;
use overlay_tests::programs;
use overlay_tests::subscriber::Subscriber;
use overlay_tests::tor::Network;
use overlay_tests::trust::{Authority, NODE};
use overlay_tests::wait::{self, Poll};
use serde_json::Value;

/// The daemons that run in every case.
pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
/// Name of the daemons that a case starts behind the fourth onion service.
pub(crate) const FOURTH: &str = "fourth";
/// Name of a daemon that a case starts. It is configured as a peer of `a`, which cannot dial it.
pub(crate) const LATE: &str = "late";

pub(crate) struct World {
    // Fields drop in this order: the daemons end before the network.
    daemons: Vec<Daemon>,
    /// Address to which the onion service of [`FOURTH`] forwards.
    pub(crate) fourth: SocketAddr,
    pub(crate) network: Network,
    authority: Arc<Authority>,
}

impl World {
    pub(crate) fn start() -> Result<Self> {
        let ports: [u16; NAMES.len() + 1] = free_ports()?;
        let addresses = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let network = Network::start(&addresses)?;
        let authority = Arc::new(Authority::new()?);
        let fourth = addresses[NAMES.len()];
        let mut world = Self { daemons: Vec::new(), fourth, network, authority };
        let profiles = [Profile::Macronode, Profile::Micronode].into_iter().cycle();
        for ((name, address), profile) in NAMES.iter().zip(addresses).zip(profiles) {
            let others = NAMES.iter().filter(|other| *other != name);
            let mut peers = others.map(|other| world.peer(other)).collect::<Result<Vec<_>>>()?;
            if *name == NAMES[0] {
                peers.push(unreachable_peer(LATE)?);
            }
            let socks = world.network.client().socks;
            let daemon = world.start_daemon(profile, name, peers, |config| {
                config.tor.socks = socks.to_string();
                config.tor.listen = Some(address);
            })?;
            world.daemons.push(daemon);
        }
        Ok(world)
    }

    /// Starts a daemon of the mesh.
    pub(crate) fn start_daemon(
        &self,
        profile: Profile,
        name: &str,
        peers: Vec<Peer>,
        change: impl FnOnce(&mut DaemonConfig),
    ) -> Result<Daemon> {
        let peers = PeersConfig::new(name, peers);
        let daemon = Daemon::start_in_mesh(profile, Arc::clone(&self.authority), peers, change)?;
        fs::write(token_file(&daemon), daemon.local_token()?)?;
        Ok(daemon)
    }

    /// The peer [`FOURTH`], by its onion service.
    pub(crate) fn fourth_peer(&self) -> Result<Peer> {
        peer(FOURTH, &self.network.onion(NAMES.len())?)
    }

    /// One of [`NAMES`] as a peer, by its onion service.
    pub(crate) fn peer(&self, name: &str) -> Result<Peer> {
        let index = NAMES.iter().position(|known| *known == name).with_context(|| format!("no daemon {name}"))?;
        peer(name, &self.network.onion(index)?)
    }

    pub(crate) fn daemons(&self) -> impl Iterator<Item = (&'static str, &Daemon)> {
        NAMES.into_iter().zip(&self.daemons)
    }
}

/// A peer that cannot be dialed and has to dial itself. Port 9 is reserved for the discard service.
pub(crate) fn unreachable_peer(name: &str) -> Result<Peer> {
    Ok(Peer { transport: Transport::Tcp, ..peer(name, "127.0.0.1:9")? })
}

fn peer(name: &str, address: &str) -> Result<Peer> {
    let identity: SpiffeId = NODE.parse()?;
    Ok(Peer { name: name.to_owned(), address: address.to_owned(), identity, transport: Transport::Tor })
}

/// Waits until a daemon has this number of peers.
pub(crate) fn wait_for_peers(daemon: &Daemon, count: usize) -> Result<()> {
    wait::until(&format!("{count} peers"), || {
        let (_, reason) = daemon.condition("peers")?;
        let has_peers = reason.starts_with(&format!("{count} of"));
        Ok(if has_peers { Poll::Ready(()) } else { Poll::Pending(daemon.process.log_tail()) })
    })
}

/// File with the token for local clients of a daemon.
pub(crate) fn token_file(daemon: &Daemon) -> PathBuf {
    daemon.folder().join("local-token")
}

/// The command `overlay-daemon` for the daemon with this socket.
pub(crate) fn command_at(socket: &Path, token: &Path, arguments: &[&str]) -> Result<Command> {
    let mut command = programs::command("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(programs::built("overlay-daemon")?).args(arguments);
    command.arg("--socket").arg(socket).arg("--token-file").arg(token).stdin(Stdio::null());
    Ok(command)
}

/// Runs `overlay-daemon` for a daemon. The command must succeed.
pub(crate) fn run(daemon: &Daemon, arguments: &[&str]) -> Result<Output> {
    let output = command_at(&daemon.socket(), &token_file(daemon), arguments)?.output()?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output)
}

/// Runs `overlay-daemon sub` for `count` messages, and waits until it is subscribed.
pub(crate) fn subscribe(daemon: &Daemon, topic: &str, count: usize) -> Result<Subscriber> {
    let arguments = ["sub", topic, "--count", &count.to_string(), "--output", "raw"];
    Subscriber::start(command_at(&daemon.socket(), &token_file(daemon), &arguments)?)
}

/// The sessions with peers, as `overlay-daemon status` shows them.
pub(crate) fn peer_sessions(daemon: &Daemon) -> Result<Vec<Value>> {
    let status: Value = serde_json::from_slice(&run(daemon, &["status", "--output", "json"])?.stdout)?;
    let sessions = status["sessions"].as_array().with_context(|| format!("no sessions in {status}"))?;
    Ok(sessions.iter().filter(|session| session["kind"] == "peer").cloned().collect())
}
