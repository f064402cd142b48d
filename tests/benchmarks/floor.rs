//! The floor: a server of rustls and sockets alone, with one thread and epoll. The first bytes of a connection choose
//! its role:
//!
//! | first bytes | then |
//! | --- | --- |
//! | `h` | the connection stays idle |
//! | `s` | the server writes the messages of publishers |
//! | `p`, u32 size | the client sends messages of that size for all `s` |
//!
//! The answer is one byte. Handshakes are like the daemon's: TLS 1.3 with certificates on both sides, X25519MLKEM768,
//! no tickets.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::fd::OwnedFd;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection};

/// Event data of the listening socket.
const LISTENER: u64 = 0;

/// Role of a connection.
enum Role {
    Unknown,
    Idle,
    Subscriber,
    Publisher { size: usize },
}

struct Connection {
    socket: TcpStream,
    tls: ServerConnection,
    role: Role,
    read: Vec<u8>,
}

/// Serves until the process is killed. The first line of output is the port.
pub(crate) fn serve(trust: &Path) -> Result<()> {
    let config = config(trust)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    // The standard library's backlog is 128.
    rustix::net::listen(&listener, 4_096)?;
    listener.set_nonblocking(true)?;
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(&poll, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    println!("{}", listener.local_addr()?.port());
    let mut floor = Floor { poll, config, connections: BTreeMap::new(), next: LISTENER + 1 };
    let mut events = Vec::with_capacity(64);
    loop {
        epoll::wait(&floor.poll, rustix::buffer::spare_capacity(&mut events), None)?;
        for event in events.drain(..) {
            match event.data.u64() {
                LISTENER => floor.accept(&listener)?,
                number => {
                    let flags = event.flags;
                    if !floor.handle_events(number, flags).unwrap_or(false) {
                        floor.connections.remove(&number);
                    }
                }
            }
        }
    }
}

fn config(trust: &Path) -> Result<Arc<ServerConfig>> {
    let provider = Arc::new(CryptoProvider { kx_groups: vec![kx_group::X25519MLKEM768], ..default_provider() });
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(trust.join("ca.crt"))?)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build()?;
    let chain = CertificateDer::pem_file_iter(trust.join("tls.crt"))?.collect::<Result<Vec<_>, _>>()?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(trust.join("tls.key"))?)?;
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![b"ron/oap1".to_vec()];
    Ok(Arc::new(config))
}

struct Floor {
    poll: OwnedFd,
    config: Arc<ServerConfig>,
    connections: BTreeMap<u64, Connection>,
    next: u64,
}

impl Floor {
    fn accept(&mut self, listener: &TcpListener) -> Result<()> {
        loop {
            let socket = match listener.accept() {
                Ok((socket, _)) => socket,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            socket.set_nonblocking(true)?;
            socket.set_nodelay(true)?;
            epoll::add(&self.poll, &socket, EventData::new_u64(self.next), EventFlags::IN)?;
            let mut tls = ServerConnection::new(Arc::clone(&self.config))?;
            tls.set_buffer_limit(None);
            self.connections.insert(self.next, Connection { socket, tls, role: Role::Unknown, read: Vec::new() });
            self.next += 1;
        }
    }

    /// Handles events of a connection. Returns whether it stays open.
    fn handle_events(&mut self, number: u64, flags: EventFlags) -> Result<bool> {
        let connection = self.connections.get_mut(&number).context("no such connection")?;
        if flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR) && !connection.read()? {
            return Ok(false);
        }
        if matches!(connection.role, Role::Unknown) {
            connection.read_role()?;
        }
        match &mut connection.role {
            Role::Publisher { size } => {
                let size = *size;
                let read = std::mem::take(&mut connection.read);
                let whole = read.len() / size * size;
                for message in read[..whole].chunks(size) {
                    self.relay(message)?;
                }
                if let Some(connection) = self.connections.get_mut(&number) {
                    connection.read = read;
                    connection.read.drain(..whole);
                }
            }
            Role::Unknown | Role::Idle | Role::Subscriber => drop(flush(&mut connection.tls, &mut connection.socket)?),
        }
        Ok(true)
    }

    fn relay(&mut self, message: &[u8]) -> Result<()> {
        for connection in self.connections.values_mut().filter(|connection| matches!(connection.role, Role::Subscriber))
        {
            connection.tls.writer().write_all(message)?;
            flush(&mut connection.tls, &mut connection.socket)?;
        }
        Ok(())
    }
}

impl Connection {
    /// Reads what has arrived. Returns false at the end of the stream.
    fn read(&mut self) -> Result<bool> {
        loop {
            match self.tls.read_tls(&mut self.socket) {
                Ok(0) => return Ok(false),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(true),
                Err(error) => return Err(error.into()),
            }
            self.tls.process_new_packets()?;
            match self.tls.reader().read_to_end(&mut self.read) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Ok(_) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn read_role(&mut self) -> Result<()> {
        let (role, length) = match *self.read {
            [b'p', a, b, c, d, ..] => (Role::Publisher { size: u32::from_be_bytes([a, b, c, d]) as usize }, 5),
            [] | [b'p', ..] => return Ok(()),
            [b's', ..] => (Role::Subscriber, 1),
            [_, ..] => (Role::Idle, 1),
        };
        self.role = role;
        self.read.drain(..length);
        self.tls.writer().write_all(b"k")?;
        flush(&mut self.tls, &mut self.socket).map(drop)
    }
}

/// Writes to the socket. Returns whether everything was written.
fn flush(tls: &mut ServerConnection, socket: &mut TcpStream) -> Result<bool> {
    while tls.wants_write() {
        match tls.write_tls(socket) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}
