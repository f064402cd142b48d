//! Five daemons that are all peers of each other, and their sidecars. Each process has a host of its own.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{self, DaemonConfig, Peer, PeersConfig, Profile};
use overlay_protocol::transport::Transport;
use overlay_tests::network::{Host, Network};
use overlay_tests::process::Process;
use overlay_tests::trust::{Authority, NODE};
use overlay_tests::wait::{self, Poll};
use overlay_tests::{http, programs};
use rustix::process::Signal;

/// SPIFFE id of the sidecars.
const CLIENT: &str = "spiffe://overlay.test/ns/test/client/application";
/// The port for sessions at a daemon, and for applications at a sidecar.
const SERVICE_PORT: u16 = 9500;
const METRICS_PORT: u16 = 9600;

/// Where a host serves sessions or applications.
pub(crate) fn service(host: Host) -> SocketAddr {
    (host.address(), SERVICE_PORT).into()
}

fn admin(host: Host) -> SocketAddr {
    (host.address(), METRICS_PORT).into()
}

/// The sample of a gauge for one reason.
pub(crate) fn gauge(host: Host, name: &str, reason: &str) -> Result<f64> {
    http::sample(&http::get(admin(host), "/metrics")?.body, name, &format!("reason=\"{reason}\""))
}

/// A daemon or a sidecar.
struct Member {
    host: Host,
    name: String,
    program: PathBuf,
    arguments: Vec<String>,
    process: Option<Process>,
}

pub(crate) struct Mesh {
    // Fields drop in this order: the processes end before their network.
    members: Vec<Member>,
    pub(crate) network: Network,
    pub(crate) daemons: [Host; 5],
    /// Allows applications everything.
    pub(crate) token: String,
    authority: Authority,
    /// Has a folder and a log for each member.
    folder: PathBuf,
}

impl Mesh {
    /// Starts the daemons, and waits until the mesh is whole.
    pub(crate) fn start(mut network: Network, folder: &Path) -> Result<Self> {
        let mut host = || network.add_host();
        let daemons = [host()?, host()?, host()?, host()?, host()?];
        let authority = Authority::new()?;
        let token = String::from_utf8(authority.token(&Authority::claims(CLIENT)?)?.into())?;
        let mut mesh = Self { members: Vec::new(), network, daemons, token, authority, folder: folder.to_owned() };
        daemons.into_iter().try_for_each(|daemon| mesh.add_daemon(daemon))?;
        mesh.wait_until_whole()?;
        Ok(mesh)
    }

    fn add_daemon(&mut self, host: Host) -> Result<()> {
        let name = |daemon: Host| format!("daemon-{}", daemon.address().octets()[2]);
        let identity = |daemon: Host| format!("{NODE}/pod/{}", name(daemon));
        let folder = self.write_credentials(&name(host), &identity(host))?;
        let file = |name: &str| folder.join(name);
        fs::write(file("keys.json"), self.authority.jwks())?;
        fs::write(file("peer"), self.authority.token(&Authority::claims(NODE)?)?)?;
        let key_exchange = config::KeyExchange::RequireHybrid;
        let tls = config::Tls { certificate: file("tls.crt"), key: file("tls.key"), ca: file("ca.crt"), key_exchange };
        let token = config::Token { keys: file("keys.json"), file: file("peer") };
        let mut config =
            DaemonConfig::with_defaults(Profile::Micronode, service(host), admin(host), tls, token, file("socket"));
        config.values.sources = vec!["revoked/*".parse()?];
        fs::write(file("overlay.toml"), config.to_toml()?)?;
        let peer = |peer: Host| {
            let address = service(peer).to_string();
            Ok(Peer { name: name(peer), address, identity: identity(peer).parse()?, transport: Transport::Tcp })
        };
        let peers = self.daemons_except(&[host]).into_iter().map(peer).collect::<Result<_>>()?;
        fs::write(file("peers.toml"), PeersConfig::new(name(host), peers).to_toml()?)?;
        self.add(host, name(host), "run --config overlay.toml --peers peers.toml")
    }

    /// Starts a sidecar that knows all daemons, and has a route only to those in `reachable`.
    pub(crate) fn add_sidecar(&mut self, reachable: &[Host]) -> Result<Host> {
        let host = self.network.add_host()?;
        let name = format!("sidecar-{}", host.address().octets()[2]);
        self.write_credentials(&name, CLIENT)?;
        self.route(host, reachable)?;
        let listen = format!("--listen {} --metrics-listen {}", service(host), admin(host));
        let connect = self.daemons.map(|daemon| format!("--connect {}", service(daemon))).join(" ");
        let tls = format!("--identity {NODE} --certificate tls.crt --key tls.key --ca ca.crt");
        self.add(host, name, &format!("sidecar {listen} {connect} {tls}"))?;
        Ok(host)
    }

    /// Leaves a sidecar routes only to these daemons.
    pub(crate) fn route(&self, sidecar: Host, reachable: &[Host]) -> Result<()> {
        self.network.set_unreachable(sidecar, &self.daemons_except(reachable))
    }

    pub(crate) fn daemons_except(&self, excluded: &[Host]) -> Vec<Host> {
        self.daemons.into_iter().filter(|daemon| !excluded.contains(daemon)).collect()
    }

    fn write_credentials(&self, name: &str, identity: &str) -> Result<PathBuf> {
        let folder = self.folder.join(name);
        fs::create_dir(&folder)?;
        self.write_certificate(&folder, identity)?;
        Ok(folder)
    }

    /// Writes the files of a client's Secret.
    pub(crate) fn write_client_credentials(&self, folder: &Path) -> Result<()> {
        fs::write(folder.join("token"), &self.token)?;
        self.write_certificate(folder, CLIENT)
    }

    fn write_certificate(&self, folder: &Path, identity: &str) -> Result<()> {
        let (certificate, key) = self.authority.leaf_pem(identity)?;
        fs::write(folder.join("tls.crt"), certificate)?;
        fs::write(folder.join("tls.key"), key)?;
        fs::write(folder.join("ca.crt"), self.authority.ca_pem())?;
        Ok(())
    }

    fn add(&mut self, host: Host, name: String, arguments: &str) -> Result<()> {
        let arguments = arguments.split(' ').map(str::to_owned).collect();
        let program = programs::built("overlay-daemon")?;
        self.members.push(Member { host, name, program, arguments, process: None });
        self.launch(host)
    }

    /// Sets the program that a host runs from its next start on.
    pub(crate) fn set_program(&mut self, host: Host, program: &Path) -> Result<()> {
        let member = self.members.iter_mut().find(|member| member.host == host).context("no such member")?;
        program.clone_into(&mut member.program);
        Ok(())
    }

    /// Starts the program of a host, and waits until it answers.
    pub(crate) fn launch(&mut self, host: Host) -> Result<()> {
        let member = self.members.iter_mut().find(|member| member.host == host).context("no such member")?;
        ensure!(member.process.is_none(), "{} runs already", member.name);
        let folder = self.folder.join(&member.name);
        let log = self.folder.join(format!("{}.log", member.name));
        let started = self.network.start(host, &member.name, &member.program, &log, |command| {
            command.args(&member.arguments).current_dir(folder);
        })?;
        let process = member.process.insert(started);
        // A sidecar has `/healthz` on the applications' port, and a daemon beside its metrics.
        let health = if self.daemons.contains(&host) { admin(host) } else { service(host) };
        wait::until_true(&format!("{} to answer", member.name), || {
            process.check()?;
            Ok(http::get(health, "/healthz").is_ok())
        })
    }

    pub(crate) fn process(&self, host: Host) -> Result<&Process> {
        let member = self.members.iter().find(|member| member.host == host);
        member.and_then(|member| member.process.as_ref()).with_context(|| format!("nothing runs on {host:?}"))
    }

    /// Sends a signal that ends the process of a host, and waits until it has.
    pub(crate) fn end(&mut self, host: Host, signal: Signal) -> Result<()> {
        let member = self.members.iter_mut().find(|member| member.host == host);
        let mut process = member.and_then(|member| member.process.take()).context("nothing runs there")?;
        process.check()?;
        process.signal(signal);
        process.wait().map(drop)
    }

    /// Kills the process of a host, whose kernel then neither delivers what it has written nor closes its connections.
    pub(crate) fn power_cycle(&mut self, host: Host) -> Result<()> {
        self.network.reboot(host)?;
        self.end(host, Signal::KILL)
    }

    /// Fails if a process has ended by itself.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.members.iter_mut().filter_map(|member| member.process.as_mut()).try_for_each(Process::check)
    }

    /// Waits until each daemon is ready, and has a session with each other one.
    pub(crate) fn wait_until_whole(&mut self) -> Result<()> {
        wait::until("the mesh to be whole", || {
            self.check()?;
            for daemon in self.daemons {
                let peers = http::metric_sum(&http::get(admin(daemon), "/metrics")?.body, "overlay_peers_connected");
                let readiness = http::get(admin(daemon), "/readyz")?;
                if peers != Some(4.0) || readiness.status != 200 {
                    return Ok(Poll::Pending(format!("{daemon:?} has {peers:?} peers: {}", readiness.body)));
                }
            }
            Ok(Poll::Ready(()))
        })
    }
}

impl Drop for Mesh {
    /// Kills the processes, since each daemon would drain for seconds.
    fn drop(&mut self) {
        self.members
            .iter()
            .filter_map(|member| member.process.as_ref())
            .for_each(|process| process.signal(Signal::KILL));
    }
}
