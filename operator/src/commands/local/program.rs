//! The programs of a run: daemons, and sidecars for applications on this machine.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::child::ChildSpec;
use super::plan::{Daemon, Sidecar};
use super::probe::Probe;
use super::tether;

/// A sidecar's time from SIGTERM to SIGKILL.
const SIDECAR_GRACE: Duration = Duration::from_secs(5);

/// A program to run and to keep running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Daemon(Daemon),
    Sidecar(Sidecar),
}

impl Program {
    pub(super) fn namespace(&self) -> &str {
        match self {
            Self::Daemon(daemon) => &daemon.namespace,
            Self::Sidecar(sidecar) => &sidecar.namespace,
        }
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::Daemon(daemon) => &daemon.name,
            Self::Sidecar(sidecar) => &sidecar.name,
        }
    }

    pub(super) fn daemon(&self) -> Option<&Daemon> {
        match self {
            Self::Daemon(daemon) => Some(daemon),
            Self::Sidecar(_) => None,
        }
    }

    pub(super) fn sidecar(&self) -> Option<&Sidecar> {
        match self {
            Self::Daemon(_) => None,
            Self::Sidecar(sidecar) => Some(sidecar),
        }
    }

    /// The directory of its files, which no other program has.
    pub(super) fn directory(&self) -> &Path {
        match self {
            Self::Daemon(daemon) => &daemon.directory,
            Self::Sidecar(sidecar) => &sidecar.directory,
        }
    }

    /// Whether the program must restart to get the settings of `next`. A running program picks up all other changes by
    /// reloading its files.
    pub(super) fn needs_restart(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::Daemon(old), Self::Daemon(new)) => old.restart_hash != new.restart_hash,
            (Self::Sidecar(old), Self::Sidecar(new)) => {
                old.arguments != new.arguments || old.variables != new.variables
            }
            _ => true,
        }
    }

    /// How to find out whether it is ready.
    pub(super) fn probe(&self) -> Probe {
        match self {
            Self::Daemon(daemon) => Probe::Daemon(daemon.admin),
            Self::Sidecar(sidecar) => Probe::Sidecar(sidecar.listen),
        }
    }

    /// Describes the child process that runs this program. `id` identifies the program within the run, and becomes
    /// `ChildSpec::daemon` for a sidecar too. `executable` is the path of `overlay-daemon`.
    pub(super) fn child(&self, id: usize, executable: &Path) -> ChildSpec {
        let (arguments, grace) = match self {
            Self::Daemon(daemon) => (run_arguments(daemon), daemon.grace),
            Self::Sidecar(sidecar) => {
                let arguments = sidecar.arguments.iter().map(OsString::from).collect();
                (arguments, SIDECAR_GRACE)
            }
        };
        let variables = self.sidecar().map(|sidecar| sidecar.variables.clone()).unwrap_or_default();
        // The wrapper makes the kernel kill the child if this process is killed.
        let (program, arguments) = tether::wrap([executable.into()].into_iter().chain(arguments));
        ChildSpec { daemon: id, program, arguments, variables, grace }
    }

    /// Returns the address for clients, the address that serves metrics, and a daemon's Unix socket, in this order.
    pub(super) fn addresses(&self) -> (SocketAddr, Option<SocketAddr>, Option<&Path>) {
        match self {
            Self::Daemon(daemon) => (daemon.address, Some(daemon.admin), Some(&daemon.socket)),
            Self::Sidecar(sidecar) => (sidecar.listen, sidecar.metrics, None),
        }
    }
}

fn run_arguments(daemon: &Daemon) -> Vec<OsString> {
    let config = daemon.config_file.clone().into();
    let peers = daemon.peers_file.clone().into();
    vec!["run".into(), "--config".into(), config, "--peers".into(), peers]
}
