//! The measured meshes.

use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use anyhow::Result;
use bytes::Bytes;
use overlay_protocol::control::Operation;
use overlay_tests::http;
use overlay_tests::local_mesh::{self, Daemon};
use overlay_tests::oap::LocalClient;
use overlay_tests::process::Process;
use overlay_tests::wait;
use tempfile::TempDir;

use crate::dialect::{Dialect, STREAM, TOPIC};
use crate::servers::peers_program;

/// Number of nodes.
pub(super) const NODES: usize = 32;

/// Nodes that carry messages to each other.
pub(super) trait Mesh {
    /// The protocol of [`Self::connect`].
    fn dialect(&self) -> Dialect;

    /// Opens a session with each node, which publishes and subscribes.
    fn connect(&self) -> Result<Vec<UnixStream>>;

    /// The process ids of the nodes.
    fn processes(&self) -> Result<Vec<u32>>;

    /// Messages that nodes received from each other and already had, so far.
    fn duplicates(&self) -> Result<u64>;

    /// Kills the first `count` nodes, and waits until they are back.
    fn restart(&mut self, count: usize) -> Result<()>;
}

/// Daemons under `overlay-operator local`.
pub(super) struct Daemons {
    mesh: local_mesh::Mesh,
    daemons: Vec<Daemon>,
}

impl Daemons {
    /// Starts them with the default configuration.
    pub(super) fn start() -> Result<Self> {
        let mesh = local_mesh::Mesh::start(&format!(
            "apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata: {{name: mesh}}\nspec: {{replicas: {NODES}}}\n"
        ))?;
        let daemons = mesh.ready()?;
        Ok(Self { mesh, daemons })
    }

    fn process_of(&self, daemon: &Daemon) -> Result<u32> {
        Ok(self.mesh.process_of(daemon)?.as_raw_pid().try_into()?)
    }
}

impl Mesh for Daemons {
    fn dialect(&self) -> Dialect {
        Dialect::Oap(Bytes::new())
    }

    fn connect(&self) -> Result<Vec<UnixStream>> {
        let connect = |daemon: &Daemon| {
            let mut client = LocalClient::local(&daemon.socket)?;
            for (stream, operation) in
                [(STREAM, Operation::publish(TOPIC.parse()?)), (STREAM + 2, Operation::subscribe(vec![TOPIC.parse()?]))]
            {
                let code = client.start(stream, &operation, daemon.token()?)?;
                anyhow::ensure!(code == 200, "{} answered {code} to START", daemon.name);
            }
            Ok(client.stream)
        };
        self.daemons.iter().map(connect).collect()
    }

    fn processes(&self) -> Result<Vec<u32>> {
        self.daemons.iter().map(|daemon| self.process_of(daemon)).collect()
    }

    fn duplicates(&self) -> Result<u64> {
        let of = |daemon: &Daemon| {
            Ok(http::metric_sum(&daemon.metrics()?, "overlay_gossip_duplicates_total").unwrap_or_default() as u64)
        };
        self.daemons.iter().map(of).sum()
    }

    fn restart(&mut self, count: usize) -> Result<()> {
        let killed = self.processes()?;
        for daemon in &self.daemons[..count] {
            local_mesh::kill(self.mesh.process_of(daemon)?)?;
        }
        for (daemon, killed) in self.daemons.iter().zip(killed).take(count) {
            wait::until_true("a killed daemon to be back", || {
                Ok(self.process_of(daemon).is_ok_and(|process| process != killed) && daemon.is_ready())
            })?;
        }
        Ok(())
    }
}

/// Nodes of iroh-gossip or gossipsub: the program in `tests/benchmarks/peers`.
pub(super) struct Peers {
    // Fields drop in this order: the processes end before their sockets are removed.
    nodes: Vec<Process>,
    protocol: &'static str,
    folder: TempDir,
}

impl Peers {
    /// Starts them. `protocol` is the first argument of that program.
    pub(super) fn start(protocol: &'static str) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("overlay-bench-").tempdir_in("/dev/shm")?;
        let mut peers = Self { nodes: Vec::new(), protocol, folder };
        for index in 0..NODES {
            peers.nodes.push(peers.start_node(index)?);
        }
        peers.wait_until_listening()?;
        Ok(peers)
    }

    fn start_node(&self, index: usize) -> Result<Process> {
        // Loopback addresses of this run alone.
        let run = std::process::id();
        let network = format!("{}.{}", 1 + run / 256 % 255, run % 256);
        Process::start(self.protocol, &peers_program()?, &self.folder.path().join("log"), |command| {
            command.args([self.protocol, &index.to_string(), &network]).arg(self.folder.path());
        })
    }

    fn socket(&self, index: usize) -> PathBuf {
        self.folder.path().join(index.to_string())
    }

    fn wait_until_listening(&mut self) -> Result<()> {
        for index in 0..NODES {
            let socket = self.socket(index);
            wait::until_true("a node to listen", || {
                self.nodes[index].check()?;
                Ok(UnixStream::connect(&socket).is_ok())
            })?;
        }
        Ok(())
    }
}

impl Mesh for Peers {
    fn dialect(&self) -> Dialect {
        Dialect::Floor
    }

    fn connect(&self) -> Result<Vec<UnixStream>> {
        (0..NODES).map(|index| Ok(UnixStream::connect(self.socket(index))?)).collect()
    }

    fn processes(&self) -> Result<Vec<u32>> {
        Ok(self.nodes.iter().map(Process::id).collect())
    }

    fn duplicates(&self) -> Result<u64> {
        let of = |index| {
            let mut count = [0; 8];
            UnixStream::connect(self.socket(index).with_extension("duplicates"))?.read_exact(&mut count)?;
            Ok(u64::from_be_bytes(count))
        };
        (0..NODES).map(of).sum()
    }

    fn restart(&mut self, count: usize) -> Result<()> {
        for node in &mut self.nodes[..count] {
            node.kill()?;
        }
        for index in 0..count {
            self.nodes[index] = self.start_node(index)?;
        }
        self.wait_until_listening()
    }
}
