//! A run of `overlay-operator local --output json`, and the clients that a user runs beside it.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::process::Process;
use crate::profile;
use crate::programs;
use crate::subscriber::Subscriber;
use crate::wait::{self, Poll};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_protocol::config::Profile;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;

/// A daemon, as the event `ready` describes it.
#[derive(Clone, Debug, Deserialize)]
pub struct Daemon {
    /// Name of its pod.
    pub name: String,
    /// Namespace of its mesh.
    pub namespace: String,
    /// Its Unix socket.
    pub socket: PathBuf,
    /// Address of its TCP listener.
    pub address: SocketAddr,
    /// Address of its admin HTTP server.
    pub admin: SocketAddr,
}

impl Daemon {
    /// A file of the daemon's runtime folder, such as `overlay.toml` or `trust/ca.crt`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.socket.with_file_name(name)
    }

    /// The token for local clients, as START carries it.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn token(&self) -> Result<Bytes> {
        Ok(Bytes::from(fs::read_to_string(self.file("token"))?.trim().to_owned()))
    }

    ///
    /// # Errors
    /// The admin server does not answer.
    pub fn metrics(&self) -> Result<String> {
        Ok(crate::http::get(self.admin, "/metrics")?.body)
    }

    /// The hash of the running `config` or `peers`, from `/readyz`.
    ///
    /// # Errors
    /// The admin server does not answer, or names no such hash.
    pub fn running_hash(&self, which: &str) -> Result<String> {
        let body: Value = serde_json::from_str(&crate::http::get(self.admin, "/readyz")?.body)?;
        Ok(body[which].as_str().with_context(|| format!("no {which} in {body}"))?.to_owned())
    }

    /// Waits until the [hash](Self::running_hash) of `which` is no longer `old`.
    ///
    /// # Errors
    /// That does not happen.
    pub fn wait_for_change(&self, which: &str, old: &str) -> Result<()> {
        wait::until_true(&format!("another {which} to run"), || Ok(self.running_hash(which)? != old))
    }

    /// The ids of its sessions with peers. A newer session has a higher id.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub fn peer_sessions(&self) -> Result<Vec<u64>> {
        let status = crate::status::report(&self.socket, None)?;
        let sessions = status["sessions"].as_array().context("no sessions")?;
        let with_peers = sessions.iter().filter(|session| session["kind"] == "peer");
        Ok(with_peers.filter_map(|session| session["id"].as_u64()).collect())
    }

    /// Whether `/readyz` answers 200. Wait for it, never assert it.
    pub fn is_ready(&self) -> bool {
        crate::http::get(self.admin, "/readyz").is_ok_and(|answer| answer.status == 200)
    }
}

/// A run of the operator, with a runtime folder of its own.
pub struct Mesh {
    // Fields drop in this order: the operator ends before its files are removed.
    /// The operator.
    pub operator: Process,
    folder: TempDir,
    /// For `spec.storage`.
    disk: TempDir,
    runs: usize,
}

/// The manifest of one mesh. `spec` is in flow form, without braces. Timeouts are longer than any pause of a
/// busy machine, and short enough to notice that a peer over QUIC was killed.
pub fn one_mesh(name: &str, profile: Profile, spec: &str) -> String {
    let profile = profile::manifest(profile);
    format!(
        "apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {{name: {name}}}
spec:
  {{{profile}, {spec}, drain: {{delay: 0s, timeout: 1s}},
  limits: {{timeouts: {{handshake: 30s, read: 30s, write: 30s, idle: 30s}}}}}}
"
    )
}

/// A private folder in memory, like `XDG_RUNTIME_DIR`.
///
/// # Errors
/// It cannot be created.
pub fn runtime_folder() -> Result<TempDir> {
    tempfile::Builder::new().prefix("overlay-test-").tempdir_in("/dev/shm").context("a folder in /dev/shm")
}

impl Mesh {
    /// Runs a manifest.
    ///
    /// # Errors
    /// The operator cannot be started.
    pub fn start(manifest: &str) -> Result<Self> {
        let folder = runtime_folder()?;
        let file = write_manifest(folder.path(), manifest)?;
        Self::start_in(folder, &file)
    }

    /// Runs a manifest file.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_file(file: &Path) -> Result<Self> {
        Self::start_in(runtime_folder()?, file)
    }

    fn start_in(folder: TempDir, file: &Path) -> Result<Self> {
        let disk = tempfile::tempdir()?;
        let operator = start_operator(folder.path(), disk.path(), 0, file)?;
        Ok(Self { operator, folder, disk, runs: 1 })
    }

    /// Runs a manifest in the same folder, after the operator has ended.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn restart(&mut self, manifest: &str) -> Result<()> {
        let file = write_manifest(self.folder.path(), manifest)?;
        self.operator = start_operator(self.folder.path(), self.disk.path(), self.runs, &file)?;
        self.runs += 1;
        Ok(())
    }

    /// The command of a second operator in the same folder.
    ///
    /// # Errors
    /// The programs are not built.
    pub fn second_operator(&self, manifest: &str) -> Result<Command> {
        let file = self.folder.path().join("second.yaml");
        fs::write(&file, manifest)?;
        let mut command = programs::operator()?;
        command.arg("local").arg(file).env("XDG_RUNTIME_DIR", self.folder.path()).stdin(Stdio::null());
        Ok(command)
    }

    /// A folder for files of the test.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Waits until all daemons are ready, and returns them.
    ///
    /// # Errors
    /// They do not become ready.
    pub fn ready(&self) -> Result<Vec<Daemon>> {
        let event = self.event("ready")?;
        ensure!(self.events()?.first() == Some(&event), "`ready` is not the first event");
        Ok(serde_json::from_value(event["daemons"].clone())?)
    }

    /// Waits until each daemon has all its peers and is current, and returns the daemons. A ready daemon may have only its
    /// first peer, and may still be catching up.
    ///
    /// # Errors
    /// That does not happen.
    pub fn whole(&self) -> Result<Vec<Daemon>> {
        let daemons = self.ready()?;
        for daemon in &daemons {
            wait::until_true(&format!("{} to have all its peers and be current", daemon.name), || {
                let Ok(metrics) = daemon.metrics() else { return Ok(false) };
                let value = |name| crate::http::metric_sum(&metrics, name).context(name);
                let has_all_peers = value("overlay_peers_connected")? == value("overlay_peers_configured")?;
                Ok(has_all_peers && value("overlay_not_current")? == 0.0)
            })?;
        }
        Ok(daemons)
    }

    /// Waits for the first event of a kind.
    ///
    /// # Errors
    /// There is none.
    pub fn event(&self, kind: &str) -> Result<Value> {
        wait::until(&format!("the event {kind}"), || {
            let events = self.events()?;
            Ok(match events.iter().find(|event| event["event"] == kind) {
                Some(event) => Poll::Ready(event.clone()),
                None => Poll::Pending(format!("{events:?}\n{}", self.operator.log_tail())),
            })
        })
    }

    /// The events so far.
    ///
    /// # Errors
    /// An event is not JSON.
    pub fn events(&self) -> Result<Vec<Value>> {
        let text = fs::read_to_string(self.folder.path().join(format!("events-{}", self.runs - 1)))?;
        let complete = text.rfind('\n').map_or("", |end| &text[..end]);
        complete.lines().map(|line| serde_json::from_str(line).with_context(|| format!("not JSON: {line}"))).collect()
    }

    /// The current process of a daemon.
    ///
    /// # Errors
    /// It does not run.
    pub fn process_of(&self, daemon: &Daemon) -> Result<Pid> {
        let config = format!("--config\0{}", daemon.socket.with_file_name("").display());
        let is_daemon =
            |pid: &i32| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.contains(&config));
        let mut all = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        all.find(is_daemon).and_then(Pid::from_raw).context("the daemon does not run")
    }

    /// Ends a daemon with a signal, and waits until its next process is ready.
    ///
    /// # Errors
    /// It does not run, or does not come back.
    pub fn restart_daemon(&self, daemon: &Daemon, signal: Signal) -> Result<()> {
        let old = self.process_of(daemon)?;
        kill_process(old, signal)?;
        self.wait_for_successor(daemon, old)
    }

    /// Waits until a daemon is ready in another process than `old`.
    ///
    /// # Errors
    /// It does not come back.
    pub fn wait_for_successor(&self, daemon: &Daemon, old: Pid) -> Result<()> {
        wait::until_true("the daemon to be back", || {
            Ok(self.process_of(daemon).is_ok_and(|new| new != old) && daemon.is_ready())
        })
    }

    /// Returns the id of a session with `daemon`'s only peer that nothing will replace.
    ///
    /// Both daemons dial when they start, and the slower dial may replace the first session at any time. So `daemon`
    /// gets an address at which nothing listens, and the peer starts again.
    ///
    /// # Errors
    /// The peer does not come back.
    pub fn lasting_session(&self, daemon: &Daemon, peer: &Daemon) -> Result<u64> {
        let path = daemon.file(&format!("peers-{}.toml", daemon.name));
        let text = fs::read_to_string(&path)?;
        let old = daemon.running_hash("peers")?;
        crate::files::replace(&path, text.replace(&peer.address.to_string(), "127.0.0.1:1"))?;
        daemon.wait_for_change("peers", &old)?;

        let earlier = daemon.peer_sessions()?;
        self.restart_daemon(peer, Signal::KILL)?;
        wait::until("one new session with the peer", || {
            Ok(match daemon.peer_sessions()?.as_slice() {
                [id] if !earlier.contains(id) => Poll::Ready(*id),
                others => Poll::Pending(format!("{others:?}")),
            })
        })
    }

    /// Replaces the manifest of a mesh that runs.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn edit(&self, manifest: &str) -> Result<()> {
        write_manifest(self.folder.path(), manifest).map(drop)
    }

    /// Whether the run has left no file behind.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn runtime_is_empty(&self) -> Result<bool> {
        Ok(!self.root().try_exists()?)
    }

    fn root(&self) -> PathBuf {
        self.folder.path().join("overlay")
    }

    /// Runs `overlay-daemon pub`.
    ///
    /// # Errors
    /// The command fails.
    pub fn publish(&self, at: &Daemon, topic: &str, message: &[&str]) -> Result<()> {
        let output = programs::daemon()?
            .args(["pub", topic])
            .args(message)
            .arg("--socket")
            .arg(&at.socket)
            .stdin(Stdio::null())
            .output()?;
        ensure!(output.status.success(), "pub: {}: {}", output.status, String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Runs `overlay-daemon sub` for `count` messages, and waits until it is subscribed.
    ///
    /// # Errors
    /// The command ends before.
    pub fn subscribe(&self, at: &Daemon, topic: &str, count: u32) -> Result<Subscriber> {
        let count = count.to_string();
        let mut command = programs::command("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).arg(programs::built("overlay-daemon")?);
        command.args(["sub", topic, "--count", &count, "--output", "raw", "--socket"]).arg(&at.socket);
        Subscriber::start(command)
    }

    /// Publishes a message at one daemon and receives it at another.
    ///
    /// # Errors
    /// The message does not arrive.
    pub fn deliver(&self, from: &Daemon, to: &Daemon, topic: &str, message: &str) -> Result<()> {
        let subscriber = self.subscribe(to, topic, 1)?;
        self.publish(from, topic, &[message])?;
        let received = subscriber.finish()?;
        ensure!(received == message.as_bytes(), "received {:?}", String::from_utf8_lossy(&received));
        Ok(())
    }

    /// Publishes a file of 1 MiB, and returns its content.
    ///
    /// # Errors
    /// The daemon doesn't accept it.
    pub fn publish_mebibyte(&self, at: &Daemon, topic: &str) -> Result<Vec<u8>> {
        let file = self.folder().join("mebibyte");
        let bytes: Vec<u8> = (0_u32..1 << 18).flat_map(|n| n.wrapping_mul(0x9e37_79b9).to_le_bytes()).collect();
        ensure!(bytes.len() == 1 << 20);
        fs::write(&file, &bytes)?;
        self.publish(at, topic, &["--file", &file.to_string_lossy()])?;
        Ok(bytes)
    }

    /// [`Self::deliver`] for a file of 1 MiB.
    ///
    /// # Errors
    /// As [`Self::deliver`].
    pub fn deliver_mebibyte(&self, from: &Daemon, to: &Daemon) -> Result<()> {
        let subscriber = self.subscribe(to, "files", 1)?;
        let bytes = self.publish_mebibyte(from, "files")?;
        let received = subscriber.finish()?;
        ensure!(received == bytes, "received {} other bytes", received.len());
        Ok(())
    }
}

fn write_manifest(folder: &Path, manifest: &str) -> Result<PathBuf> {
    let file = folder.join("mesh.yaml");
    fs::write(&file, manifest)?;
    Ok(file)
}

fn start_operator(folder: &Path, disk: &Path, run: usize, file: &Path) -> Result<Process> {
    let events = File::create(folder.join(format!("events-{run}")))?;
    let program = programs::built("overlay-operator")?;
    Process::start("overlay-operator local", &program, &folder.join(format!("log-{run}")), |command| {
        command.arg("local").arg(file).args(["--output", "json"]);
        command.env("XDG_RUNTIME_DIR", folder).env("TMPDIR", disk).stdout(events);
    })
}

/// Sends SIGKILL.
///
/// # Errors
/// The process has ended.
pub fn kill(process: Pid) -> Result<()> {
    Ok(kill_process(process, Signal::KILL)?)
}

/// Whether a process runs. A zombie does not.
pub fn is_alive(process: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.as_raw_pid())).unwrap_or_default();
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    state.is_some_and(|state| !"ZX".contains(state))
}
