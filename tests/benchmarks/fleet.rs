//! The processes: a mesh of `overlay-operator local`, and sidecars that share one identity and token, as the pods of an
//! application do. Messages are published through the operator's own sidecar, which is not measured.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use overlay_client::{Client, UnverifiedClaims};
use overlay_tests::local_mesh::{Daemon, Mesh};
use overlay_tests::process::Process;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{http, programs};

/// The limits of a spec that no benchmark reaches.
pub(crate) const RAISED_SPEC: &str = "profile: Macronode, values: {maxKeys: 1000000}, gossip: {burstFrames: 65536}, \
    limits: {requestsPerSecond: 1000000, perPeerRequestsPerSecond: 1000000, inflight: 10000, perPeerInflight: 1000}";
pub(crate) const TOPIC: &str = "news";
/// A payload is the number of its message, padded with zeros to this size.
pub(crate) const MESSAGE_BYTES: usize = 256;

/// A running mesh and its sidecars.
pub(crate) struct Fleet {
    sidecars: Vec<Process>,
    mesh: Mesh,
    daemons: Vec<Daemon>,
    daemon_ids: Vec<u32>,
    publisher: SocketAddr,
    /// The folder with the sidecars' certificate, key, CA and token.
    credentials: PathBuf,
    token: String,
}

impl Fleet {
    /// Starts a mesh. `spec` is in flow form, without braces.
    pub(crate) fn start(replicas: usize, spec: &str) -> Result<Self> {
        let mesh = Mesh::start(&format!(
            "apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {{name: mesh}}
spec:
  {{replicas: {replicas}, {spec}, drain: {{delay: 0s, timeout: 1s}},
  sidecar: {{publish: [{TOPIC}], subscribe: [{TOPIC}], values: {{read: ['*'], write: ['*']}}}}}}
"
        ))?;
        let daemons = mesh.ready()?;
        let id = |daemon| Ok(mesh.process_of(daemon)?.as_raw_pid().unsigned_abs());
        let daemon_ids = daemons.iter().map(id).collect::<Result<_>>()?;
        let ready = mesh.event("ready")?;
        let member = |name: &str| ready["sidecars"][0][name].as_str().with_context(|| format!("no {name} in {ready}"));
        let publisher = member("url")?.trim_start_matches("http://").parse()?;
        let token_file = Path::new(member("token_file")?);
        let credentials = token_file.parent().context("the token has no folder")?.to_owned();
        let token = fs::read_to_string(token_file)?.trim().to_owned();
        Ok(Self { sidecars: Vec::new(), mesh, daemons, daemon_ids, publisher, credentials, token })
    }

    /// Starts more sidecar processes, and returns where they listen. They take turns at the daemons, or each chooses by itself.
    pub(crate) fn start_sidecars(&mut self, count: usize, takes_turns: bool) -> Result<Vec<SocketAddr>> {
        let program = programs::built("overlay-daemon")?;
        let identity = UnverifiedClaims::of(self.token.as_bytes()).aud.context("the token has no audience")?;
        let first = self.sidecars.len();
        for index in first..first + count {
            let log = self.mesh.folder().join(format!("sidecar-{index}"));
            self.sidecars.push(Process::start("overlay-daemon sidecar", &program, &log, |command| {
                command.args(["sidecar", "--listen", "127.0.0.1:0", "--identity", &identity.to_string()]);
                let own =
                    self.daemons.iter().enumerate().filter(|(at, _)| !takes_turns || *at == index % self.daemons.len());
                command.args(own.map(|(_, daemon)| daemon).map(|daemon| format!("--connect={}", daemon.address)));
                for (option, file) in [("--certificate", "tls.crt"), ("--key", "tls.key"), ("--ca", "ca.crt")] {
                    command.arg(option).arg(self.credentials.join(file));
                }
            })?);
        }
        self.sidecars[first..].iter_mut().map(wait_until_listening).collect()
    }

    /// A client with the sidecars' credentials. Like a sidecar, it chooses its daemon at random.
    pub(crate) fn client(&self) -> Result<Client> {
        Ok(Client::remote(self.daemons.iter().map(|daemon| daemon.address.to_string()), &self.credentials)?)
    }

    /// Publishes a message, and waits until the mesh has accepted it.
    pub(crate) fn publish(&self, number: usize) -> Result<()> {
        let payload = format!("{number:0MESSAGE_BYTES$}");
        let answer = http::post(self.publisher, &format!("/topics/{TOPIC}"), &self.token, &payload)?;
        ensure!(answer.status < 300, "message {number} was not accepted: {}", answer.body);
        Ok(())
    }

    /// The sum of a metric over all daemons.
    pub(crate) fn metric(&self, name: &str) -> Result<f64> {
        let of = |daemon: &Daemon| http::metric_sum(&daemon.metrics()?, name).with_context(|| format!("no {name}"));
        self.daemons.iter().map(of).sum()
    }

    pub(crate) fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    pub(crate) fn daemons(&self) -> &[Daemon] {
        &self.daemons
    }

    pub(crate) fn sidecar_ids(&self) -> Vec<u32> {
        self.sidecars.iter().map(Process::id).collect()
    }

    pub(crate) fn daemon_ids(&self) -> &[u32] {
        &self.daemon_ids
    }

    pub(crate) fn token(&self) -> &str {
        &self.token
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        // All at once: dropping a process waits for its end.
        self.sidecars.iter().for_each(|sidecar| sidecar.signal(rustix::process::Signal::KILL));
    }
}

/// The address at which a sidecar that has just started listens.
pub(crate) fn wait_until_listening(sidecar: &mut Process) -> Result<SocketAddr> {
    wait::until("a sidecar to listen", || {
        sidecar.check()?;
        let log = sidecar.log();
        Ok(match log.split_once("listening on http://").and_then(|(_, rest)| rest.split_once('\n')) {
            Some((address, _)) => Poll::Ready(address.parse()?),
            None => Poll::Pending(log),
        })
    })
}
