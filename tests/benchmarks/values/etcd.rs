//! Three members of etcd with their files in memory and without TLS, and as much of its gRPC API as the benchmark needs.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use h2::client::SendRequest;
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::programs::{Kubernetes, Parts};
use overlay_tests::{http, local_mesh, wait};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::task::JoinSet;

use crate::wire::{Sender, Wire, dial};

const MEMBERS: usize = 3;
const WINDOW: u32 = 1 << 30;
/// The field `serializable` of a range is true.
const SERIALIZABLE: [u8; 2] = [7 << 3, 1];

/// A field of a protocol buffer that has bytes or a message.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![number << 3 | 2];
    let mut length = content.len();
    while length >= 128 {
        bytes.push(length as u8 | 128);
        length >>= 7;
    }
    [&bytes[..], &[length as u8], content].concat()
}

/// A message of gRPC.
fn message(content: &[u8]) -> Vec<u8> {
    [&[0][..], &(content.len() as u32).to_be_bytes(), content].concat()
}

/// The fields `key` and `range_end` for a prefix that ends with '/'.
fn range(prefix: &str) -> Vec<u8> {
    [field(1, prefix.as_bytes()), field(2, prefix.replace('/', "0").as_bytes())].concat()
}

fn put(key: &str, value: &str) -> Vec<u8> {
    [field(1, key.as_bytes()), field(2, value.as_bytes())].concat()
}

pub(super) struct Etcd {
    // Fields drop in this order: the processes end before their files are removed.
    connections: JoinSet<Result<()>>,
    members: Vec<Process>,
    addresses: Vec<SocketAddr>,
    /// The connections that all readers share, one with each member.
    shared: Vec<SendRequest<Bytes>>,
    _folder: TempDir,
}

impl Etcd {
    pub(super) fn start() -> Result<Self> {
        let program = Kubernetes::find(Parts::ControlPlane)?.program("etcd");
        let folder = local_mesh::runtime_folder()?;
        let ports = free_ports::<6>()?;
        let urls = ports.map(|port| format!("http://127.0.0.1:{port}"));
        let cluster = (0..MEMBERS).map(|index| format!("m{index}={}", urls[3 + index])).collect::<Vec<_>>().join(",");
        let start = |index: usize| {
            Process::start("etcd", &program, &folder.path().join(format!("log{index}")), |command| {
                command.arg(format!("--name=m{index}")).arg("--data-dir").arg(folder.path().join(index.to_string()));
                command.args([
                    "--initial-cluster",
                    &cluster,
                    "--unsafe-no-fsync",
                    "--log-level=error",
                    "--max-txn-ops=1000",
                ]);
                command.args(["--listen-client-urls", &urls[index], "--advertise-client-urls", &urls[index]]);
                command.args([
                    "--listen-peer-urls",
                    &urls[3 + index],
                    "--initial-advertise-peer-urls",
                    &urls[3 + index],
                ]);
            })
        };
        let members = (0..MEMBERS).map(start).collect::<Result<_>>()?;
        let addresses: Vec<_> = ports[..3].iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect();
        let is_healthy = |address: &SocketAddr| http::get(*address, "/health").is_ok_and(|answer| answer.status == 200);
        wait::until_true("etcd to have a leader", || Ok(addresses.iter().all(is_healthy)))?;
        Ok(Self { connections: JoinSet::new(), members, addresses, shared: Vec::new(), _folder: folder })
    }

    async fn handshake(&mut self, index: usize) -> Result<SendRequest<Bytes>> {
        let stream = dial(self.addresses[index % MEMBERS]).await?;
        let handshake = h2::client::Builder::new()
            .initial_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .handshake(stream);
        let (client, connection) = handshake.await?;
        self.connections.spawn(async { Ok(connection.await?) });
        Ok(client)
    }

    /// A wire on which each message calls `method`, with the next of `clients`. What comes back is the content of each
    /// answer, and `END` after it.
    fn caller(&mut self, clients: Vec<SendRequest<Bytes>>, method: &'static str) -> Wire {
        let (near, far) = duplex(1 << 20);
        self.connections.spawn(call(clients, method, far));
        Wire::new(near)
    }

    /// A [`Self::caller`] with a new connection to one member.
    async fn connect(&mut self, index: usize, method: &'static str) -> Result<Wire> {
        let client = self.handshake(index).await?;
        Ok(self.caller(vec![client], method))
    }

    pub(super) async fn sender(&mut self, key: &'static str) -> Result<Sender> {
        let encode = Box::new(move |text: &str| message(&put(key, text)));
        Ok(Sender { wire: self.connect(0, "KV/Put").await?, encode, confirmation: "END" })
    }

    pub(super) fn process_ids(&self) -> Vec<u32> {
        self.members.iter().map(Process::id).collect()
    }

    /// Reads the keys that it is given. As with etcd's Go client, the readers share a connection with each member, and
    /// the members take turns. A member answers without asking its leader.
    pub(super) async fn reader(&mut self, confirmation: &'static str) -> Result<Sender> {
        for index in self.shared.len()..MEMBERS {
            let connection = self.handshake(index).await?;
            self.shared.push(connection);
        }
        let encode = Box::new(|key: &str| message(&[field(1, key.as_bytes()), SERIALIZABLE.to_vec()].concat()));
        Ok(Sender { wire: self.caller(self.shared.clone(), "KV/Range"), encode, confirmation })
    }

    pub(super) async fn watch(&mut self, index: usize, prefix: &str) -> Result<Wire> {
        let mut wire = self.connect(index, "Watch/Watch").await?;
        wire.send(message(&field(1, &range(prefix)))).await?;
        // The field `created` is true.
        wire.expect("\x18\x01").await?;
        Ok(wire)
    }

    /// Sets keys, and waits until every member has them.
    pub(super) async fn fill(&mut self, values: &[(String, String)]) -> Result<()> {
        let mut wire = self.connect(0, "KV/Txn").await?;
        for part in values.chunks(1_000) {
            let operations: Vec<u8> =
                part.iter().flat_map(|(key, value)| field(2, &field(2, &put(key, value)))).collect();
            wire.send(message(&operations)).await?;
            wire.expect("END").await?;
        }
        // A member answers a linearizable read only after it has caught up with its leader.
        for index in 0..MEMBERS {
            let mut wire = self.connect(index, "KV/Range").await?;
            wire.send(message(&field(1, b"any"))).await?;
            wire.expect("END").await?;
        }
        Ok(())
    }

    /// The range with which a client of etcd begins before it watches. The member answers without asking its leader.
    pub(super) async fn list(&mut self, prefix: &str) -> Result<Wire> {
        let mut wire = self.connect(1, "KV/Range").await?;
        wire.send(message(&[range(prefix), SERIALIZABLE.to_vec()].concat())).await?;
        Ok(wire)
    }
}

async fn call(clients: Vec<SendRequest<Bytes>>, method: &str, mut pipe: DuplexStream) -> Result<()> {
    for turn in 0.. {
        let client = clients[turn % clients.len()].clone();
        let mut content = vec![0; pipe.read_u8().await.and(pipe.read_u32().await)? as usize];
        pipe.read_exact(&mut content).await?;
        let request = ::http::Request::post(format!("http://etcd/etcdserverpb.{method}"))
            .header("content-type", "application/grpc");
        let (answer, mut body) =
            client.ready().await?.send_request(request.header("te", "trailers").body(())?, false)?;
        body.send_data(message(&content).into(), !method.starts_with("Watch"))?;
        let mut answer = answer.await?.into_body();
        while let Some(bytes) = answer.data().await {
            let bytes = bytes?;
            answer.flow_control().release_capacity(bytes.len())?;
            pipe.write_all(&bytes).await?;
        }
        answer
            .trailers()
            .await?
            .filter(|trailers| trailers["grpc-status"] == "0")
            .context("etcd has refused a request")?;
        pipe.write_all(b"END").await?;
    }
    Ok(())
}
