//! A TLS connection of the load generator. Its socket blocks until [`Link::unblock`].

use std::io::{self, BufRead as _, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use bytes::BytesMut;
use overlay_tests::wait::DEADLINE;
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

/// Maximum size of a read.
pub(crate) const READ_BYTES: usize = 256 * 1024;
/// Connections from one local address, well within the ephemeral ports.
const PER_ADDRESS: u32 = 4_000;

/// A connection.
pub(crate) struct Link {
    pub(crate) socket: TcpStream,
    tls: ClientConnection,
    /// Decrypted bytes that are not parsed yet.
    pub(crate) read: BytesMut,
}

/// Connects over TCP from one of the addresses 127.0.0.x, chosen by `number`, so that there are enough ports.
pub(crate) fn dial(address: SocketAddr, number: u32) -> Result<TcpStream> {
    let SocketAddr::V4(address) = address else { anyhow::bail!("{address} is not an IPv4 address") };
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
    let last = u8::try_from(2 + number / PER_ADDRESS % 200)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, last), 0))?;
    connect(&socket, &address)?;
    let stream = TcpStream::from(socket);
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    Ok(stream)
}

/// Bytes that all processes have sent over the loopback interface so far, with the headers of IP and TCP or UDP.
pub(crate) fn loopback_bytes() -> Result<u64> {
    let interfaces = std::fs::read_to_string("/proc/net/dev")?;
    let bytes = interfaces.lines().find_map(|line| line.trim_start().strip_prefix("lo:")?.split_whitespace().next());
    Ok(bytes.context("/proc/net/dev has no loopback interface")?.parse()?)
}

impl Link {
    /// Completes the TLS handshake over `socket`.
    pub(crate) fn handshake(mut socket: TcpStream, config: Arc<ClientConfig>) -> Result<Self> {
        let mut tls = ClientConnection::new(config, ServerName::try_from("overlay.invalid")?)?;
        tls.set_buffer_limit(None);
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)?;
        }
        Ok(Self { socket, tls, read: BytesMut::new() })
    }

    /// Queues bytes for [`Self::flush`].
    pub(crate) fn queue(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.tls.writer().write_all(bytes)?)
    }

    /// Sends queued bytes. Returns false if the socket is full.
    pub(crate) fn flush(&mut self) -> Result<bool> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut self.socket) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Queues and sends bytes. The socket must block.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<()> {
        self.queue(bytes)?;
        ensure!(self.flush()?, "the socket does not block");
        Ok(())
    }

    /// Reads into [`Self::read`] once. Returns false if nothing has arrived.
    pub(crate) fn receive(&mut self, buffer: &mut [u8]) -> Result<bool> {
        let n = match self.socket.read(buffer) {
            Ok(0) => return Err(io::Error::from(ErrorKind::UnexpectedEof)).context("the server closed"),
            Ok(n) => n,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        let mut raw = &buffer[..n];
        while !raw.is_empty() {
            self.tls.read_tls(&mut raw)?;
            self.tls.process_new_packets()?;
            let mut reader = self.tls.reader();
            loop {
                let plain = match reader.fill_buf() {
                    Ok([]) => return Err(io::Error::from(ErrorKind::UnexpectedEof)).context("the server closed"),
                    Ok(plain) => plain,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error.into()),
                };
                let len = plain.len();
                self.read.extend_from_slice(plain);
                reader.consume(len);
            }
        }
        Ok(true)
    }

    /// Keeps only the socket, for a session that stays idle. This saves memory of the load generator.
    pub(crate) fn into_socket(self) -> TcpStream {
        self.socket
    }

    /// Makes the socket non-blocking.
    pub(crate) fn unblock(&self) -> Result<()> {
        Ok(self.socket.set_nonblocking(true)?)
    }
}
