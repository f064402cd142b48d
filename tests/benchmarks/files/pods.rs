//! Three daemons, and followers that each have a sidecar of their own, as in pods.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use overlay_tests::process::Process;
use overlay_tests::{objects, programs, wait};
use serde_json::Value;
use tempfile::TempDir;

use super::arrival::{self, ensure_equal};
use crate::fleet::Fleet;

/// The default cache of objects has no room for two versions of the large folder.
const SPEC: &str = "profile: Macronode, limits: {memory: 4Gi}, cache: {memory: 2Gi}";

pub(super) struct Pods {
    fleet: Fleet,
    sidecars: Vec<SocketAddr>,
    token_file: PathBuf,
}

/// A follower of one key in each pod.
pub(super) struct Following<'a> {
    // Fields drop in this order: the processes end before their files are removed.
    _followers: Vec<Process>,
    folder: TempDir,
    pods: &'a Pods,
    key: String,
}

impl Pods {
    pub(super) fn start(count: usize) -> Result<Self> {
        let mut fleet = Fleet::start(3, SPEC)?;
        let sidecars = fleet.start_sidecars(count, true)?;
        let token_file = fleet.mesh().event("ready")?["sidecars"][0]["token_file"].as_str().context("no token")?.into();
        Ok(Self { fleet, sidecars, token_file })
    }

    fn enter<'a>(&self, pod: usize, command: &'a mut Command) -> &'a mut Command {
        command.env_clear().env("OVERLAY_URL", format!("http://{}", self.sidecars[pod]));
        command.env("OVERLAY_TOKEN_FILE", &self.token_file)
    }

    /// Starts the followers, and waits until all have reported.
    pub(super) fn follow(&self, key: &str) -> Result<Following<'_>> {
        let program = programs::built("overlay-daemon")?;
        let folder = tempfile::tempdir()?;
        let mut followers = Vec::new();
        for pod in 0..self.sidecars.len() {
            followers.push(Process::start("follower", &program, &folder.path().join("log"), |command| {
                self.enter(pod, command).args(["value", "follow", key]).arg(folder.path().join(pod.to_string()));
            })?);
        }
        wait::until_true("the followers' reports", || {
            let mut status =
                objects::command(&self.fleet.daemons()[0].socket, &["value", "status", key, "-o", "json"])?;
            Ok(serde_json::from_str::<Value>(&objects::output(&mut status)?)?["pending"] == followers.len())
        })?;
        Ok(Following { _followers: followers, folder, pods: self, key: key.to_owned() })
    }
}

impl Following<'_> {
    /// The milliseconds from the start of `value sync` until the last follower has the files.
    pub(super) fn sync_ms(&self, original: &Path) -> Result<f64> {
        let copies: Vec<PathBuf> =
            (0..self.pods.sidecars.len()).map(|pod| self.folder.path().join(pod.to_string())).collect();
        // As in the kubelet's volume, the links to new entries come a moment after `..data`.
        let switched = |copy: &PathBuf| if original.is_dir() { copy.join("..data") } else { copy.clone() };
        let versions: Vec<PathBuf> = copies.iter().map(switched).collect();
        let mut sync = programs::daemon()?;
        self.pods.enter(0, &mut sync).args(["value", "sync", "--quiet"]).arg(original).arg(&self.key);
        let elapsed = arrival::measure(&mut sync, &versions)?.since_start_ms;
        versions.iter().try_for_each(|version| ensure_equal(original, version))?;
        Ok(elapsed)
    }

    /// Stops the followers and deletes their key, so that its content can be evicted for the next one.
    pub(super) fn delete(self) -> Result<()> {
        let socket = &self.pods.fleet.daemons()[0].socket;
        objects::output(&mut objects::command(socket, &["value", "delete", &self.key])?).map(drop)
    }
}
