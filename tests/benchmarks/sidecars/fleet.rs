//! The processes: a mesh of `overlay-operator local`, and sidecars that share one identity and token, as the pods of an
//! application do. Messages are published through the operator's own sidecar, which is not measured.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use overlay_client::{Client, UnverifiedClaims};
use overlay_core::config::{DEFAULT_LISTEN, Overlay, Profile};
use overlay_tests::local_mesh::{Daemon, Mesh};
use overlay_tests::process::Process;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{http, programs};

use super::usage::Activity;

pub(super) const DAEMONS: usize = 5;
pub(super) const TOPIC: &str = "news";
/// A payload is the number of its message, padded with zeros to this size.
pub(super) const MESSAGE_BYTES: usize = 256;

/// A running mesh and its sidecars.
pub(super) struct Fleet {
    sidecars: Vec<Process>,
    mesh: Mesh,
    daemons: Vec<Daemon>,
    daemon_ids: Vec<u32>,
    max_sessions: usize,
    publisher: SocketAddr,
    /// The folder with the sidecars' certificate, key, CA and token.
    credentials: PathBuf,
    token: String,
}

impl Fleet {
    /// Starts a mesh that has room for so many sidecars, even without one of its daemons.
    pub(super) fn start(sidecars: usize) -> Result<Self> {
        let default = Overlay::defaults(Profile::Micronode, DEFAULT_LISTEN).max_sessions as usize;
        let max_sessions = default.max(2 * sidecars / DAEMONS);
        let mesh = Mesh::start(&format!(
            "apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {{name: mesh}}
spec:
  replicas: {DAEMONS}
  sidecar: {{publish: [{TOPIC}], subscribe: [{TOPIC}]}}
  limits: {{maxSessions: {max_sessions}}}
  drain: {{delay: 0s, timeout: 1s}}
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
        Ok(Self { sidecars: Vec::new(), mesh, daemons, daemon_ids, max_sessions, publisher, credentials, token })
    }

    /// Starts more sidecar processes, and returns where they listen.
    pub(super) fn start_sidecars(&mut self, count: usize) -> Result<Vec<SocketAddr>> {
        let program = programs::built("overlay-daemon")?;
        let identity = UnverifiedClaims::of(self.token.as_bytes()).aud.context("the token has no audience")?;
        let first = self.sidecars.len();
        for index in first..first + count {
            let log = self.mesh.folder().join(format!("sidecar-{index}"));
            self.sidecars.push(Process::start("overlay-daemon sidecar", &program, &log, |command| {
                command.args(["sidecar", "--listen", "127.0.0.1:0", "--identity", &identity.to_string()]);
                command.args(self.daemons.iter().map(|daemon| format!("--connect={}", daemon.address)));
                for (option, file) in [("--certificate", "tls.crt"), ("--key", "tls.key"), ("--ca", "ca.crt")] {
                    command.arg(option).arg(self.credentials.join(file));
                }
            })?);
        }
        self.sidecars[first..].iter_mut().map(wait_until_listening).collect()
    }

    /// A client with the sidecars' credentials. Like a sidecar, it chooses its daemon at random.
    pub(super) fn client(&self) -> Result<Client> {
        Ok(Client::remote(self.daemons.iter().map(|daemon| daemon.address.to_string()), &self.credentials)?)
    }

    /// Publishes a message, and waits until the mesh has accepted it.
    pub(super) fn publish(&self, number: usize) -> Result<()> {
        let payload = format!("{number:0MESSAGE_BYTES$}");
        let answer = http::post(self.publisher, &format!("/topics/{TOPIC}"), &self.token, &payload)?;
        ensure!(answer.status < 300, "message {number} was not accepted: {}", answer.body);
        Ok(())
    }

    /// The sum of a metric over all daemons.
    pub(super) fn metric(&self, name: &str) -> Result<f64> {
        let of = |daemon: &Daemon| http::metric_sum(&daemon.metrics()?, name).with_context(|| format!("no {name}"));
        self.daemons.iter().map(of).sum()
    }

    pub(super) fn activity(&self) -> Result<Activity> {
        Activity::of(&self.sidecar_ids(), &self.daemon_ids)
    }

    pub(super) fn sidecar_ids(&self) -> Vec<u32> {
        self.sidecars.iter().map(Process::id).collect()
    }

    pub(super) fn daemon_ids(&self) -> &[u32] {
        &self.daemon_ids
    }

    pub(super) fn max_sessions(&self) -> usize {
        self.max_sessions
    }

    pub(super) fn token(&self) -> &str {
        &self.token
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        // All at once: dropping a process waits for its end.
        self.sidecars.iter().for_each(|sidecar| sidecar.signal(rustix::process::Signal::KILL));
    }
}

fn wait_until_listening(sidecar: &mut Process) -> Result<SocketAddr> {
    wait::until("a sidecar to listen", || {
        sidecar.check()?;
        let log = sidecar.log();
        Ok(match log.split_once("listening on http://").and_then(|(_, rest)| rest.split_once('\n')) {
            Some((address, _)) => Poll::Ready(address.parse()?),
            None => Poll::Pending(log),
        })
    })
}
