//! The measured systems, with their default limits and timeouts. Clients use the loopback interface of their host.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use overlay_protocol::config::{DaemonConfig, Peer, PeersConfig, Profile};
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::network::{Host, Network};
use overlay_tests::process::Process;
use overlay_tests::trust::{Authority, NODE};
use overlay_tests::{programs, wait};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::fleet::{TOPIC, wait_until_listening};
use crate::nats_cluster::{CLIENT, NatsCluster};
use crate::wire::{Http, Sender, Wire, dial};

/// The port at which the servers reach each other.
const PEER_PORT: u16 = 9500;
/// The most requests that wait at the publisher's sidecar: twice as many as its session may have in flight.
const HTTP_CALLERS: usize = 64;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Overlay,
    Nats,
    TcpCopy,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Overlay, Self::Nats, Self::TcpCopy];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Overlay => "overlay-daemon",
            Self::Nats => "nats-server",
            Self::TcpCopy => "TCP copy",
        }
    }
}

/// A running system, which carries messages from the first host to the last.
pub(super) enum System {
    Overlay(Box<Mesh>),
    Nats { cluster: NatsCluster, last: usize },
    TcpCopy(TcpListener),
}

impl System {
    pub(super) fn start(kind: Kind, network: &Network, hosts: &[Host]) -> Result<Self> {
        let last = hosts.len() - 1;
        Ok(match kind {
            Kind::Overlay => Self::Overlay(Box::new(Mesh::start(network, hosts)?)),
            Kind::Nats => Self::Nats { cluster: NatsCluster::start_on(network, hosts, PEER_PORT)?, last },
            Kind::TcpCopy => Self::TcpCopy(network.on(hosts[last], || Ok(TcpListener::bind(address(hosts[last]))?))?),
        })
    }

    /// Call it on the first host.
    pub(super) async fn callers(&self) -> Result<Vec<Caller>> {
        Ok(match self {
            Self::Overlay(mesh) => {
                let caller = |_| Caller::Http { sidecar: mesh.publisher.address, token: mesh.token.clone() };
                (0..HTTP_CALLERS).map(caller).collect()
            }
            Self::Nats { cluster, .. } => vec![Caller::Nats(cluster.sender(0, TOPIC, false).await?)],
            Self::TcpCopy(listener) => vec![Caller::Tcp(Wire::new(dial(listener.local_addr()?).await?))],
        })
    }

    /// Call it on the last host, after [`Self::callers`].
    pub(super) async fn subscriber(&self) -> Result<Wire> {
        match self {
            Self::Overlay(mesh) => {
                let path = format!("/messages?topic={TOPIC}");
                Http(&mesh.token).events(mesh.subscriber.address, &path, "\"current\":true").await
            }
            Self::Nats { cluster, last } => cluster.subscribe(*last, TOPIC).await,
            Self::TcpCopy(listener) => {
                let (stream, _) = listener.accept()?;
                stream.set_nonblocking(true)?;
                Ok(Wire::new(tokio::net::TcpStream::from_std(stream)?))
            }
        }
    }
}

/// What a publisher is told.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    Accepted,
    /// The status 429.
    Throttled,
    Failed,
}

/// Publishes one message at a time.
pub(super) enum Caller {
    Http { sidecar: SocketAddr, token: String },
    Nats(Sender),
    Tcp(Wire),
}

impl Caller {
    pub(super) async fn publish(&mut self, text: &str) -> Result<Answer> {
        match self {
            Self::Http { sidecar, token } => return timeout(wait::DEADLINE, post(*sidecar, token, text)).await?,
            Self::Nats(sender) => sender.send(text).await?,
            Self::Tcp(wire) => wire.send(text).await?,
        }
        Ok(Answer::Accepted)
    }
}

/// Each request has its own connection, since a sidecar may close one when it refuses a message.
async fn post(sidecar: SocketAddr, token: &str, text: &str) -> Result<Answer> {
    let headers = format!("host: sidecar\r\nconnection: close\r\nauthorization: Bearer {token}");
    let request = format!("POST /topics/{TOPIC} HTTP/1.1\r\n{headers}\r\ncontent-length: {}\r\n\r\n{text}", text.len());
    let mut stream = dial(sidecar).await?;
    let (mut reader, mut writer) = stream.split();
    let mut response = Vec::new();
    // A refusal may come before the body is written, and a reset may follow it. So only the status counts.
    let _ = tokio::join!(writer.write_all(request.as_bytes()), reader.read_to_end(&mut response));
    Ok(match response.split(|byte| *byte == b' ').nth(1) {
        Some(b"200") => Answer::Accepted,
        Some(b"429") => Answer::Throttled,
        _ => Answer::Failed,
    })
}

fn address(host: Host) -> SocketAddr {
    (host.address(), PEER_PORT).into()
}

/// Micronodes that are all peers of each other. The first and the last have a sidecar.
pub(super) struct Mesh {
    publisher: Sidecar,
    subscriber: Sidecar,
    daemons: Vec<Daemon>,
    token: String,
}

impl Mesh {
    fn start(network: &Network, hosts: &[Host]) -> Result<Self> {
        let authority = Arc::new(Authority::new()?);
        let mut daemons = Vec::new();
        for host in hosts {
            daemons.push(network.on(*host, || start_daemon(&authority, *host, hosts))?);
        }
        let peers = hosts.len() - 1;
        for daemon in &daemons {
            wait::until_true("all peers", || Ok(daemon.metric("overlay_peers_connected")? as usize == peers))?;
        }
        let sidecar = |index: usize| network.on(hosts[index], || Sidecar::start(&daemons[index]));
        let token = String::from_utf8(daemons[0].token(CLIENT)?.into()).context("the token")?;
        Ok(Self { publisher: sidecar(0)?, subscriber: sidecar(hosts.len() - 1)?, daemons, token })
    }
}

impl Drop for Mesh {
    /// Kills the processes, since each would drain for seconds.
    fn drop(&mut self) {
        let daemons = self.daemons.iter().map(|daemon| &daemon.process);
        for process in daemons.chain([&self.publisher.process, &self.subscriber.process]) {
            process.signal(Signal::KILL);
        }
    }
}

fn start_daemon(authority: &Arc<Authority>, host: Host, hosts: &[Host]) -> Result<Daemon> {
    let name = |host: Host| format!("daemon-{}", host.address().octets()[2]);
    let mut peers = Vec::new();
    for &peer in hosts.iter().filter(|peer| **peer != host) {
        let address = address(peer).to_string();
        peers.push(Peer { name: name(peer), address, identity: NODE.parse()?, transport: Transport::Tcp });
    }
    let peers = PeersConfig::new(name(host), peers);
    Daemon::start_in_mesh(Profile::Micronode, Arc::clone(authority), peers, |config| {
        // This restores the timeouts, which tests turn off.
        let DaemonConfig { tls, token, unix, .. } = config.clone();
        let admin = (host.address(), 0).into();
        *config = DaemonConfig::with_defaults(Profile::Micronode, address(host), admin, tls, token, unix.socket);
    })
}

struct Sidecar {
    process: Process,
    address: SocketAddr,
}

impl Sidecar {
    fn start(daemon: &Daemon) -> Result<Self> {
        let folder = daemon.folder();
        let (certificate, key) = daemon.authority.leaf_pem(CLIENT)?;
        fs::write(folder.join("client.crt"), certificate)?;
        fs::write(folder.join("client.key"), key)?;
        let program = programs::built("overlay-daemon")?;
        let mut process = Process::start("overlay-daemon sidecar", &program, &folder.join("sidecar.log"), |command| {
            command.args(["sidecar", "--listen", "127.0.0.1:0", "--connect", &daemon.address.to_string()]);
            command.args(["--identity", NODE, "--certificate", "client.crt", "--key", "client.key", "--ca", "ca.crt"]);
            command.current_dir(folder);
        })?;
        let address = wait_until_listening(&mut process)?;
        Ok(Self { process, address })
    }
}
