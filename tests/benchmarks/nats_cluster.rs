//! A cluster of nats-servers, and its clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_tests::network::{Host, Network};
use overlay_tests::ports::free_ports;
use overlay_tests::tls_options::TlsOptions;
use overlay_tests::trust::Authority;
use overlay_tests::wait::{DEADLINE, now};
use rustls::crypto::aws_lc_rs::kx_group;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::servers::{self, NATS_RAISED, Server};
use crate::wire::{Sender, Wire, dial};

/// SPIFFE id of the load generator.
pub(crate) const CLIENT: &str = "spiffe://overlay.test/ns/test/client/bench";

/// What protects the connections with clients and between the servers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Security {
    Tls,
    Plain,
}

/// The TLS configuration of routes. It verifies nothing, since the certificates have no host names.
fn route_tls(folder: &str) -> String {
    let files = format!(r#"cert_file: "{folder}/tls.crt", key_file: "{folder}/tls.key", ca_file: "{folder}/ca.crt""#);
    format!("tls {{ {files}, insecure: true }}")
}

pub(crate) struct NatsCluster {
    servers: Vec<Server>,
    tls: Option<TlsConnector>,
}

impl NatsCluster {
    /// Starts three servers on loopback, with JetStream and raised limits.
    pub(crate) fn start(security: Security) -> Result<Self> {
        let authority = Authority::new()?;
        let program = servers::nats_program()?;
        let ports = free_ports::<3>()?;
        let routes: Vec<String> = ports.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
        let start = |port| {
            servers::nats_with(&program, &authority, |folder| {
                let (client_tls, route_tls) = match security {
                    Security::Tls => (servers::nats_tls(folder), route_tls(folder)),
                    Security::Plain => Default::default(),
                };
                format!(
                    "{NATS_RAISED}{client_tls}server_name: s{port}\n\
                     jetstream {{ store_dir: \"{folder}\", max_mem: 4GB }}\n\
                     cluster {{ name: c, listen: \"127.0.0.1:{port}\", routes: {routes:?}\n{route_tls} }}\n"
                )
            })
        };
        let mut offer = TlsOptions::accepted(authority.ca_der(), authority.leaf(CLIENT)?)?;
        offer.certificate = None;
        offer.groups = vec![kx_group::X25519];
        offer.alpn = Vec::new();
        Ok(Self {
            servers: ports.into_iter().map(start).collect::<Result<_>>()?,
            tls: (security == Security::Tls).then_some(Arc::new(offer.config()?).into()),
        })
    }

    /// Starts a server on each host, with the default limits and without JetStream. Only the routes have TLS. Clients
    /// must connect on the host of their server.
    pub(crate) fn start_on(network: &Network, hosts: &[Host], route_port: u16) -> Result<Self> {
        let authority = Authority::new()?;
        let program = servers::nats_program()?;
        let routes: Vec<String> = hosts.iter().map(|host| format!("nats://{}:{route_port}", host.address())).collect();
        let mut servers = Vec::new();
        for host in hosts {
            let listen = format!("{}:{route_port}", host.address());
            let config = |folder: &str| {
                format!("cluster {{ name: c, listen: {listen:?}, routes: {routes:?}\n{} }}\n", route_tls(folder))
            };
            servers.push(network.on(*host, || servers::nats_with(&program, &authority, config))?);
        }
        Ok(Self { servers, tls: None })
    }

    pub(crate) fn process_ids(&self) -> Vec<u32> {
        self.servers.iter().map(|server| server.process.id()).collect()
    }

    /// A connection that subscribes to `subject`. Connections take turns at the servers by their `index`.
    pub(crate) async fn subscribe(&self, index: usize, subject: &str) -> Result<Wire> {
        let address: SocketAddr = self.servers[index % self.servers.len()].address;
        let mut stream = dial(address).await?;
        // INFO comes before TLS and alone, so the buffered reader takes nothing else.
        BufReader::new(&mut stream).read_line(&mut String::new()).await?;
        let mut wire = match &self.tls {
            Some(tls) => Wire::new(tls.connect("localhost".try_into()?, stream).await?),
            None => Wire::new(stream),
        };
        // The server's default is `pedantic`, which checks each subject. The client libraries turn it off.
        let options =
            json!({ "verbose": false, "pedantic": false, "tls_required": self.tls.is_some(), "headers": true });
        wire.send(format!("CONNECT {options}\r\nSUB {subject} 1\r\nPING\r\n")).await?;
        wire.expect("PONG").await?;
        Ok(wire)
    }

    /// Calls the API of JetStream, again and again while the cluster has no leader.
    async fn call(&self, subject: &str, request: &Value) -> Result<()> {
        let began = now();
        let request = request.to_string();
        loop {
            let mut wire = self.subscribe(0, "answers").await?;
            wire.send(format!("PUB $JS.API.{subject} answers {}\r\n{request}\r\n", request.len())).await?;
            match timeout(Duration::from_secs(1), wire.expect("\"created\"")).await {
                Err(_) if began.elapsed() < DEADLINE => {}
                answered => return answered?,
            }
        }
    }

    /// Creates a stream with three copies in memory, for the subjects below its name. `settings` are added to it.
    pub(crate) async fn create_stream(&self, name: &str, mut settings: Value) -> Result<()> {
        let common = json!({ "name": name, "subjects": [format!("{name}.>")], "storage": "memory", "num_replicas": 3 });
        common.as_object().into_iter().flatten().for_each(|(key, value)| settings[key] = value.clone());
        self.call(&format!("STREAM.CREATE.{name}"), &settings).await
    }

    /// A consumer as the ordered ones and the watchers of the client libraries are, but without flow control.
    pub(crate) async fn consume(&self, index: usize, stream: &str, policy: &str) -> Result<Wire> {
        let inbox = format!("inbox.{}", fastrand::u64(..));
        let mut wire = self.subscribe(index, &inbox).await?;
        let config = json!({
            "deliver_subject": inbox, "deliver_policy": policy, "filter_subject": format!("{stream}.>"), "ack_policy": "none",
            "num_replicas": 1, "mem_storage": true,
        });
        let request = json!({ "stream_name": stream, "config": config });
        if policy == "new" {
            self.call(&format!("CONSUMER.CREATE.{stream}"), &request).await?;
        } else {
            // Whoever waits for what the stream has does not wait for the answer first.
            let request = request.to_string();
            wire.send(format!("PUB $JS.API.CONSUMER.CREATE.{stream} nobody {}\r\n{request}\r\n", request.len()))
                .await?;
        }
        Ok(wire)
    }

    /// Reads the keys of a stream as the clients of NATS KV do: a random server that has a copy answers.
    pub(crate) async fn reader(&self, stream: &'static str, confirmation: &'static str) -> Result<Sender> {
        let wire = self.subscribe(0, "values").await?;
        let encode = move |key: &str| {
            format!("PUB $JS.API.DIRECT.GET.{stream}.{} values 0\r\n\r\n", key.replace('/', ".")).into_bytes()
        };
        Ok(Sender { wire, encode: Box::new(encode), confirmation })
    }

    /// Sets keys in the streams that they begin with.
    pub(crate) async fn fill(&self, values: &[(String, String)]) -> Result<()> {
        let mut wire = self.subscribe(0, "filled").await?;
        let publish = |(key, value): &(String, String)| {
            format!("PUB {} filled {}\r\n{value}\r\n", key.replace('/', "."), value.len())
        };
        for part in values.chunks(1_000) {
            wire.send(part.iter().map(publish).collect::<String>()).await?;
            for _ in part {
                wire.expect("\"seq\"").await?;
            }
        }
        Ok(())
    }

    /// Creates the stream of a bucket of NATS KV.
    pub(crate) async fn create_bucket(&self, name: &str) -> Result<()> {
        self.create_stream(name, json!({ "max_msgs_per_subject": 1, "discard": "new", "allow_direct": true })).await
    }

    /// A publisher that waits for JetStream's acknowledgement, or without a stream for the answer to a ping.
    pub(crate) async fn sender(&self, index: usize, subject: &'static str, has_stream: bool) -> Result<Sender> {
        let inbox = format!("acks.{}", fastrand::u64(..));
        let wire = self.subscribe(index, &inbox).await?;
        let (reply, ping, confirmation) =
            if has_stream { (inbox, "", "\"seq\"") } else { (String::new(), "PING\r\n", "PONG") };
        let encode = move |text: &str| format!("PUB {subject} {reply} {}\r\n{text}\r\n{ping}", text.len()).into_bytes();
        Ok(Sender { wire, encode: Box::new(encode), confirmation })
    }
}
