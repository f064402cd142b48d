//! Starts a nats-server. It is a process, which stops when dropped.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use overlay_tests::process::Process;
use overlay_tests::trust::{Authority, NODE};
use overlay_tests::wait::{self, Poll};
use tempfile::TempDir;

/// A running nats-server.
pub(crate) struct Server {
    // Fields drop in this order: the process ends before its files are removed.
    pub(crate) process: Process,
    pub(crate) address: SocketAddr,
    /// Holds `ca.crt`, `tls.crt` and `tls.key`.
    _folder: TempDir,
}

fn folder(authority: &Authority) -> Result<TempDir> {
    let folder = tempfile::Builder::new().prefix("overlay-bench-").tempdir_in("/dev/shm")?;
    let (certificate, key) = authority.leaf_pem(NODE)?;
    fs::write(folder.path().join("tls.crt"), certificate)?;
    fs::write(folder.path().join("tls.key"), key)?;
    fs::write(folder.path().join("ca.crt"), authority.ca_pem())?;
    Ok(folder)
}

fn listening(mut process: Process, folder: TempDir, port: impl Fn(&str) -> Option<u16>) -> Result<Server> {
    let port = wait::until("a server to listen", || {
        process.check()?;
        Ok(port(&process.log()).map_or_else(|| Poll::Pending(process.log_tail()), Poll::Ready))
    })?;
    Ok(Server { process, address: SocketAddr::from(([127, 0, 0, 1], port)), _folder: folder })
}

/// Limits of nats-server above the load.
pub(crate) const NATS_RAISED: &str =
    "max_payload: 2MB\nmax_pending: 256MB\nmax_connections: 20000\nping_interval: \"1h\"\nwrite_deadline: \"30s\"\n";

/// The configuration with which nats-server takes its certificate from a folder.
pub(crate) fn nats_tls(folder: &str) -> String {
    format!("tls {{ cert_file: \"{folder}/tls.crt\", key_file: \"{folder}/tls.key\", timeout: 10 }}\n")
}

/// Starts nats-server. `more` gets its folder, and adds to its configuration.
pub(crate) fn nats_with(program: &Path, authority: &Authority, more: impl FnOnce(&str) -> String) -> Result<Server> {
    let folder = folder(authority)?;
    let ports = folder.path().join("ports");
    fs::create_dir(&ports)?;
    let config = format!("listen: \"127.0.0.1:-1\"\nports_file_dir: {:?}\n", ports.display().to_string(),);
    fs::write(folder.path().join("nats.conf"), config + &more(&folder.path().to_string_lossy()))?;
    let process = Process::start("nats-server", program, &folder.path().join("log"), |command| {
        command.arg("-c").arg(folder.path().join("nats.conf"));
    })?;
    listening(process, folder, |_| nats_port(&ports))
}

/// Reads the port from the file that nats-server writes once it listens: `{"nats": ["nats://127.0.0.1:PORT"]}`.
fn nats_port(ports: &Path) -> Option<u16> {
    let file = fs::read_dir(ports).ok()?.next()?.ok()?.path();
    let ports: serde_json::Value = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    let url = ports["nats"].as_array()?.first()?.as_str()?;
    url.rsplit(':').next()?.parse().ok()
}

/// Path of nats-server. `tests/bench` builds it.
pub(crate) fn nats_program() -> Result<PathBuf> {
    let path = std::env::var_os("OVERLAY_BENCH_NATS").context("OVERLAY_BENCH_NATS: run tests/bench")?;
    Ok(path.into())
}
