//! An OAP/1 client for tests: the core's codec over a blocking stream, without any code of the
//! daemon. It can send frames that a server must reject. Callers decide what the answers should be.
//!
//! A [`Client`] comes from [`Client::local`], [`crate::tls_options::TlsOptions::open_session`] or
//! [`Client::new`]. [`Client::hello`] comes first, then [`Client::start`] for each stream.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use overlay_protocol::codec;
use overlay_protocol::control::{Hello, HelloReply, Operation, json, parse};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::TenantId;
use rustls::{ClientConnection, StreamOwned};

use crate::wait::DEADLINE;

/// A stream of bytes over any transport.
pub trait ByteStream: Read + Write + Send {}

impl<T: Read + Write + Send> ByteStream for T {}

/// A client over any transport.
pub type AnyClient = Client<Box<dyn ByteStream>>;
/// A client over TLS.
pub type TlsClient = Client<StreamOwned<ClientConnection, TcpStream>>;
/// A client over the Unix socket.
pub type LocalClient = Client<UnixStream>;

/// Result of reading from a connection once.
#[derive(Debug)]
pub enum Received {
    /// A frame.
    Frame(Frame),
    /// Nothing arrived within the read timeout of the stream.
    Nothing,
    /// The daemon closed the connection.
    Closed,
}

/// An OAP/1 client over a stream of bytes.
#[derive(Debug)]
pub struct Client<S> {
    /// The stream, for bytes that are no frame.
    pub stream: S,
    read: BytesMut,
}

impl<S: Read + Write> Client<S> {
    /// Creates a client over a new connection.
    pub fn new(stream: S) -> Self {
        Self { stream, read: BytesMut::new() }
    }

    /// Sends a frame.
    ///
    /// # Errors
    /// The frame cannot be encoded, or the connection is closed.
    pub fn send(&mut self, frame: &Frame) -> Result<()> {
        Ok(self.stream.write_all(&codec::encoded(frame)?)?)
    }

    /// Reads the next frame, within the read timeout of the stream.
    ///
    /// # Errors
    /// TLS or QUIC failed, or the bytes are no frame.
    pub fn poll(&mut self) -> Result<Received> {
        let mut chunk = [0; 16 * 1024];
        loop {
            if let Some(frame) = codec::decode(&mut self.read)? {
                return Ok(Received::Frame(frame));
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return Ok(Received::Closed),
                Ok(n) => self.read.extend_from_slice(&chunk[..n]),
                Err(error) if is_timeout(&error) => return Ok(Received::Nothing),
                Err(error) if is_closed(&error) => return Ok(Received::Closed),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits for the next frame. Returns `None` if the daemon closed the connection.
    ///
    /// # Errors
    /// No frame arrived, or as [`Self::poll`].
    pub fn receive(&mut self) -> Result<Option<Frame>> {
        match self.poll()? {
            Received::Frame(frame) => Ok(Some(frame)),
            Received::Closed => Ok(None),
            Received::Nothing => bail!("no frame arrived"),
        }
    }

    /// Waits for the next frame and returns its status code.
    ///
    /// # Errors
    /// The daemon closed the connection, or as [`Self::receive`].
    pub fn receive_code(&mut self) -> Result<u16> {
        Ok(self.receive()?.context("the daemon closed the connection")?.code)
    }

    /// Sends HELLO and waits for its answer.
    ///
    /// # Errors
    /// The answer is anything but 200.
    pub fn hello(&mut self) -> Result<HelloReply> {
        self.send(&hello())?;
        let answer = self.receive()?.context("the daemon closed the connection instead of answering HELLO")?;
        ensure!(answer.code == 200, "HELLO got {}", answer.code);
        parse(&answer.payload).context("the answer to HELLO")
    }

    /// Sends START and returns the status code of its answer.
    ///
    /// # Errors
    /// The daemon closed the connection.
    pub fn start(&mut self, corr_id: u64, operation: &Operation, token: Bytes) -> Result<u16> {
        self.send(&start(corr_id, operation, token))?;
        self.receive_code()
    }
}

impl LocalClient {
    /// Connects to the Unix socket of a daemon, and sends HELLO.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub fn local(socket: &Path) -> Result<Self> {
        let stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(DEADLINE))?;
        let mut client = Self::new(stream);
        client.hello()?;
        Ok(client)
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Whether an error only means that the other side closed the connection.
fn is_closed(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
    let tls = error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    let closed =
        matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | UnexpectedEof);
    closed && !tls
}

/// HELLO: the first frame of a session.
#[must_use]
pub fn hello() -> Frame {
    Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, json(&Hello::default()))
}

/// START of a publish or subscribe stream of tenant 0.
#[must_use]
pub fn start(corr_id: u64, operation: &Operation, token: Bytes) -> Frame {
    let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), corr_id, json(operation));
    Frame { cap: token, ..start }
}

/// A request on a publish or subscribe stream of tenant 0.
#[must_use]
pub fn request(corr_id: u64, flags: Flags, payload: Bytes) -> Frame {
    Frame::new(Flags::REQ | flags, AppProto::PUBSUB, TenantId(0), corr_id, payload)
}
