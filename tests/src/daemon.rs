//! One real daemon, and what can be observed of it from outside: admin HTTP, log, connections, memory
//! and CPU time.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_protocol::config::{self, DaemonConfig, PeersConfig, Profile};
use overlay_protocol::grant::LOCAL_SUBJECT;
use overlay_protocol::transport::Transport;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::Process;
use crate::tls_options::TlsOptions;
use crate::trust::{Authority, NODE};
use crate::wait::{self, Poll};
use crate::{http, programs};

/// Timeouts of a daemon, unless a test sets them: none of them ends anything during a test.
const NEVER_MS: u64 = 600_000;

/// A running daemon.
pub struct Daemon {
    // Fields drop in this order: the process ends before its files are removed.
    /// The process.
    pub process: Process,
    folder: TempDir,
    home: TempDir,
    /// The CA and token root that the daemon trusts.
    pub authority: Arc<Authority>,
    /// Address of the TCP listener.
    pub address: SocketAddr,
    quic: Option<SocketAddr>,
    onion: Option<SocketAddr>,
    /// Address of the admin HTTP server.
    pub admin: SocketAddr,
}

impl Daemon {
    /// Starts a daemon and waits until it is ready. `change` edits the default configuration of the
    /// profile. Amnesia is on for a Micronode and off for a Macronode.
    ///
    /// # Errors
    /// The daemon does not start. The error contains its log.
    pub fn start(profile: Profile, change: impl FnOnce(&mut DaemonConfig)) -> Result<Self> {
        Self::start_through(profile, &[], change)
    }

    /// [`Self::start`] with resource limits: options of prlimit(1), such as `--nofile=128`.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_limited(profile: Profile, limits: &[&str], change: impl FnOnce(&mut DaemonConfig)) -> Result<Self> {
        Self::start_through(profile, &[&["prlimit"], limits, &["--"]].concat(), change)
    }

    /// [`Self::start`] through another program. `wrapper` has the words before the daemon's command line.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_through(profile: Profile, wrapper: &[&str], change: impl FnOnce(&mut DaemonConfig)) -> Result<Self> {
        let peers = PeersConfig::new("target", Vec::new());
        Self::start_with(profile, wrapper, Arc::new(Authority::new()?), peers, change)
    }

    /// [`Self::start`] for a daemon of a mesh, with its name and peers. All daemons of the mesh share
    /// `authority`.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_in_mesh(
        profile: Profile,
        authority: Arc<Authority>,
        peers: PeersConfig,
        change: impl FnOnce(&mut DaemonConfig),
    ) -> Result<Self> {
        Self::start_with(profile, &[], authority, peers, change)
    }

    fn start_with(
        profile: Profile,
        wrapper: &[&str],
        authority: Arc<Authority>,
        peers: PeersConfig,
        change: impl FnOnce(&mut DaemonConfig),
    ) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("overlay-daemon-").tempdir_in("/dev/shm")?;
        let home = tempfile::Builder::new().prefix("overlay-daemon-").tempdir()?;
        let config = write_files(folder.path(), &authority, profile, &peers, change)?;
        let daemon = programs::built("overlay-daemon")?;
        let program = wrapper.first().map_or(daemon.as_path(), Path::new);
        let mut process = Process::start("overlay-daemon", program, &folder.path().join("log"), |command| {
            if let [_, arguments @ ..] = wrapper {
                command.args(arguments).arg(&daemon);
            }
            command.current_dir(home.path()).env("HOME", home.path()).env("TMPDIR", home.path());
            command.arg("run").arg("--config").arg(config).arg("--peers").arg(folder.path().join("peers.toml"));
        })?;
        let listening = wait::until("the daemon to listen", || {
            process.check()?;
            let log = process.log();
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let found = lines.find(|line| line["message"] == "listening");
            Ok(found.map_or_else(|| Poll::Pending(process.log_tail()), Poll::Ready))
        })?;
        let find = |name: &str| listening[name].as_str().map(|text| text.parse().map(reachable)).transpose();
        let quic = find("quic")?;
        let onion = find("onion")?;
        let required = |name: &str| find(name)?.with_context(|| format!("no {name} in {listening}"));
        let address = required("address")?;
        let admin = required("admin")?;
        let daemon = Self { process, folder, home, authority, address, quic, onion, admin };
        wait::until_true("the daemon to be ready", || Ok(daemon.is_ready()))?;
        Ok(daemon)
    }

    /// Address of the listener for a transport.
    ///
    /// # Errors
    /// The daemon has no such listener.
    pub fn listener(&self, transport: Transport) -> Result<SocketAddr> {
        match transport {
            Transport::Tcp => Ok(self.address),
            Transport::Quic => self.quic.context("the daemon does not listen for QUIC"),
            Transport::Tor => self.onion.context("the daemon does not listen for an onion service"),
        }
    }

    /// Folder of the configuration, keys, socket and log. It is in memory.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Working directory, home and temporary folder of the process. It is on disk and starts empty.
    #[must_use]
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Path of the Unix socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("socket")
    }

    /// TLS options that the daemon accepts, for a client with this SPIFFE id.
    ///
    /// # Errors
    /// `id` is no URI.
    pub fn tls_options(&self, id: &str) -> Result<TlsOptions> {
        TlsOptions::accepted(self.authority.ca_der(), self.authority.leaf(id)?)
    }

    /// A token that allows a local client everything.
    ///
    /// # Errors
    /// The token cannot be signed.
    pub fn local_token(&self) -> Result<Bytes> {
        self.token(LOCAL_SUBJECT)
    }

    /// A token that allows `subject` everything.
    ///
    /// # Errors
    /// The token cannot be signed.
    pub fn token(&self, subject: &str) -> Result<Bytes> {
        self.authority.token(&Authority::claims(subject)?)
    }

    /// Asserts that the process runs and answers, and that nothing in it panicked.
    ///
    /// # Errors
    /// It does not.
    pub fn assert_alive(&mut self) -> Result<()> {
        self.process.check()?;
        let log = self.process.log();
        for word in ["panicked at", "a task that never ends", "overflow"] {
            ensure!(!log.contains(word), "the log contains {word:?}:\n{}", self.process.log_tail());
        }
        ensure!(http::get(self.admin, "/healthz")?.status == 200, "/healthz");
        Ok(())
    }

    /// A condition of `/readyz`: whether it holds, and its reason.
    ///
    /// # Errors
    /// There is no such condition.
    pub fn condition(&self, name: &str) -> Result<(bool, String)> {
        let body: Value = serde_json::from_str(&http::get(self.admin, "/readyz")?.body)?;
        let conditions = body["conditions"].as_array().with_context(|| format!("no conditions in {body}"))?;
        let found = conditions.iter().find(|c| c["name"] == name).with_context(|| format!("no {name} in {body}"))?;
        Ok((found["ok"] == true, found["reason"].as_str().unwrap_or_default().to_owned()))
    }

    /// Whether `/readyz` answers 200. It also answers 503 while the machine is too busy to run the
    /// daemon: wait for it, never assert it.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        http::get(self.admin, "/readyz").is_ok_and(|answer| answer.status == 200)
    }

    /// The body of `/metrics`.
    ///
    /// # Errors
    /// The admin server does not answer.
    pub fn metrics(&self) -> Result<String> {
        Ok(http::get(self.admin, "/metrics")?.body)
    }

    /// The sum of a metric over its labels.
    ///
    /// # Errors
    /// There is no such metric.
    pub fn metric(&self, name: &str) -> Result<f64> {
        http::metric_sum(&self.metrics()?, name).with_context(|| format!("no metric {name}"))
    }

    /// `overlay_rejected_total` for a reason.
    ///
    /// # Errors
    /// There is no such series.
    pub fn rejected(&self, reason: &str) -> Result<f64> {
        http::sample(&self.metrics()?, "overlay_rejected_total", &format!("reason=\"{reason}\""))
    }

    /// Number of series in `/metrics`.
    ///
    /// # Errors
    /// The admin server does not answer.
    pub fn series_count(&self) -> Result<usize> {
        Ok(self.metrics()?.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).count())
    }

    /// Resident memory of the process, in KiB.
    ///
    /// # Errors
    /// The process has ended.
    pub fn resident_kib(&self) -> Result<u64> {
        self.process.resident_kib()
    }

    /// CPU time of the process.
    ///
    /// # Errors
    /// The process has ended.
    pub fn cpu_time(&self) -> Result<Duration> {
        self.process.cpu_time()
    }

    /// Connections that the daemon has accepted and not closed, over TCP and the Unix socket. They are
    /// read from the kernel's lists, as `/proc/PID/fd` of a process without core dumps needs root.
    ///
    /// # Errors
    /// The lists cannot be read.
    pub fn connections(&self) -> Result<usize> {
        let listener = format!(":{:04X}", self.address.port());
        let tcp = fs::read_to_string("/proc/net/tcp")?;
        let tcp = tcp.lines().skip(1).filter(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            // local_address, st (0A: LISTEN), inode (0: not accepted yet)
            fields.len() > 9 && fields[1].ends_with(&listener) && fields[3] != "0A" && fields[9] != "0"
        });
        let socket = self.socket();
        let socket = socket.to_string_lossy();
        let unix = fs::read_to_string("/proc/net/unix")?;
        let unix = unix.lines().skip(1).filter(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            // flags (00010000: listening), inode, path
            fields.len() > 7 && fields[7] == socket && fields[3] != "00010000" && fields[6] != "0"
        });
        Ok(tcp.count() + unix.count())
    }

    /// Waits until the daemon holds exactly `count` connections.
    ///
    /// # Errors
    /// It does not.
    pub fn wait_for_connections(&self, count: usize) -> Result<()> {
        wait::until(&format!("the daemon to hold {count} connections"), || {
            let held = self.connections()?;
            Ok(if held == count { Poll::Ready(()) } else { Poll::Pending(format!("it holds {held}")) })
        })
    }
}

/// Where clients on this machine reach a listener.
fn reachable(listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listener.port()).into() } else { listener }
}

/// Writes the files of a daemon and returns the path of `overlay.toml`.
fn write_files(
    folder: &Path,
    authority: &Authority,
    profile: Profile,
    peers: &PeersConfig,
    change: impl FnOnce(&mut DaemonConfig),
) -> Result<PathBuf> {
    let (certificate, key) = authority.leaf_pem(NODE)?;
    let peer_token = authority.token(&Authority::claims(NODE)?)?;
    for (name, text) in [
        ("tls.crt", certificate.as_bytes()),
        ("tls.key", key.as_bytes()),
        ("ca.crt", authority.ca_pem().as_bytes()),
        ("keys.json", authority.jwks().as_bytes()),
        ("peer", &peer_token),
    ] {
        fs::write(folder.join(name), text)?;
    }
    let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
    let tls = config::Tls {
        certificate: folder.join("tls.crt"),
        key: folder.join("tls.key"),
        ca: folder.join("ca.crt"),
        key_exchange: config::KeyExchange::RequireHybrid,
    };
    let token = config::Token { keys: folder.join("keys.json"), file: folder.join("peer") };
    let socket = folder.join("socket");
    let mut config = DaemonConfig::with_defaults(profile, loopback, loopback, tls, token, socket);
    config.overlay.amnesia = profile == Profile::Micronode;
    config.overlay.handshake_timeout_ms = NEVER_MS;
    config.overlay.read_timeout_ms = NEVER_MS;
    config.overlay.write_timeout_ms = NEVER_MS;
    config.overlay.idle_timeout_ms = NEVER_MS;
    // Dialing over Tor keeps its own handshake timeout: an attempt may hang.
    config.tor.read_timeout_ms = NEVER_MS;
    config.tor.write_timeout_ms = NEVER_MS;
    config.tor.idle_timeout_ms = NEVER_MS;
    config.drain = config::Drain { delay_ms: 0, timeout_ms: NEVER_MS };
    change(&mut config);
    fs::write(folder.join("peers.toml"), peers.to_toml()?)?;
    fs::write(folder.join("overlay.toml"), config.to_toml()?)?;
    Ok(folder.join("overlay.toml"))
}

/// Raises the limit of open files to its maximum, for this process and the daemons that it starts.
///
/// # Errors
/// The system call failed.
pub fn raise_open_files_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })?)
}
