//! An rsync server without encryption, and clients that all start at the moment of a change.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::programs;
use overlay_tests::wait::{self, now};
use rustix::process::geteuid;

use super::arrival::ensure_equal;

pub(super) struct Rsync {
    _server: Process,
    root: PathBuf,
    address: SocketAddr,
    clients: usize,
}

impl Rsync {
    /// Starts a server for the subfolders of `root`.
    pub(super) fn start(root: &Path, clients: usize) -> Result<Self> {
        let address = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()?[0]));
        let config = root.join("rsyncd.conf");
        // Only a server that root has started changes its user.
        let user = if geteuid().is_root() { "uid = 0\ngid = 0\n" } else { "" };
        let settings = "use chroot = no\nreverse lookup = no\nlisten backlog = 128\nlog file = /dev/null\n";
        fs::write(&config, format!("{user}{settings}[files]\npath = {}\n", root.display()))?;
        let mut server = Process::start("rsync", Path::new("rsync"), &root.join("log"), |command| {
            command.args(["--daemon", "--no-detach", "--address=127.0.0.1"]).arg(format!("--port={}", address.port()));
            command.arg("--config").arg(&config);
        })?;
        let listens = || server.check().map(|()| TcpStream::connect(address).is_ok());
        wait::until_true("rsync to listen", listens).context("this benchmark needs rsync in the PATH")?;
        Ok(Self { _server: server, root: root.to_owned(), address, clients })
    }

    /// The arguments with which each client fetches a folder from this server.
    pub(super) fn sources(&self, original: &Path) -> Result<Vec<Vec<String>>> {
        let url = format!("rsync://{}/files/{}/", self.address, original.strip_prefix(&self.root)?.display());
        Ok(vec![vec![url]; self.clients])
    }
}

/// Starts a client for each source. Returns the milliseconds until the last one has ended.
pub(super) fn fetch_ms(sources: &[Vec<String>], original: &Path) -> Result<f64> {
    let folder = tempfile::tempdir()?;
    let copies: Vec<PathBuf> = (0..sources.len()).map(|index| folder.path().join(index.to_string())).collect();
    let began = now();
    let mut clients = Vec::new();
    for (source, copy) in sources.iter().zip(&copies) {
        let mut client = programs::command("rsync");
        client.args(["--recursive", "--whole-file"]).args(source).arg(copy).env_remove("RSYNC_PROXY");
        clients.push(client.stdin(Stdio::null()).spawn()?);
    }
    for mut client in clients {
        ensure!(client.wait()?.success(), "rsync has failed");
    }
    let elapsed = began.elapsed();
    copies.iter().try_for_each(|copy| ensure_equal(original, copy))?;
    Ok(elapsed.as_secs_f64() * 1e3)
}
