//! The programs of a run: daemons, and sidecars for applications on this machine.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::child::ChildSpec;
use super::plan::{Daemon, Sidecar};
use super::probe::Probe;

/// Time that a sidecar gets to exit.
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

    /// How to find out whether it is ready.
    pub(super) fn probe(&self) -> Probe {
        match self {
            Self::Daemon(daemon) => Probe::Daemon(daemon.admin),
            Self::Sidecar(sidecar) => Probe::Sidecar(sidecar.listen),
        }
    }

    /// The child process of the member `index`. `program` is the path of `overlay-daemon`.
    pub(super) fn child(&self, index: usize, program: &Path) -> ChildSpec {
        let (arguments, directory, grace) = match self {
            Self::Daemon(daemon) => (run_arguments(daemon), &daemon.directory, daemon.grace),
            Self::Sidecar(sidecar) => {
                let arguments = sidecar.arguments.iter().map(OsString::from).collect();
                (arguments, &sidecar.directory, SIDECAR_GRACE)
            }
        };
        let variables = self.sidecar().map(|sidecar| sidecar.variables.clone()).unwrap_or_default();
        ChildSpec {
            daemon: index,
            program: program.to_owned(),
            arguments,
            variables,
            directory: directory.clone(),
            grace,
        }
    }

    /// Its address, and those of a daemon's admin server and socket.
    pub(super) fn addresses(&self) -> (SocketAddr, Option<SocketAddr>, Option<&Path>) {
        match self {
            Self::Daemon(daemon) => (daemon.address, Some(daemon.admin), Some(&daemon.socket)),
            Self::Sidecar(sidecar) => (sidecar.listen, None, None),
        }
    }
}

fn run_arguments(daemon: &Daemon) -> Vec<OsString> {
    let (config, peers) = (daemon.config_file.clone().into(), daemon.peers_file.clone().into());
    vec!["run".into(), "--config".into(), config, "--peers".into(), peers]
}
