//! The protocols of the measured servers, as far as the load generator needs them.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use overlay_protocol::codec;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{CHUNK_BYTES, Flags, Frame};
use overlay_protocol::record::{Publish, split_chunks};
use overlay_tests::oap;
use overlay_tests::tls_options::TlsOptions;
use overlay_tests::trust::Authority;
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs::kx_group;

use crate::link::{Link, READ_BYTES, dial};

/// SPIFFE id of the load generator.
pub(crate) const CLIENT: &str = "spiffe://overlay.test/ns/test/client/bench";
/// Topic of all messages.
pub(crate) const TOPIC: &str = "bench";
/// Id of the stream on which messages are published.
pub(crate) const STREAM: u64 = 3;

/// What a server sent.
#[derive(Debug)]
pub(crate) enum Event {
    /// A message, with its payload or the last chunk of it.
    Message(Bytes),
    /// The answer to a published message.
    Accepted,
    /// Anything else that is expected.
    Other,
}

/// A protocol.
#[derive(Clone)]
pub(crate) enum Dialect {
    /// [`crate::floor`].
    Floor,
    /// NATS.
    Nats,
    /// OAP/1, with the client's token.
    Oap(Bytes),
}

/// A server, as the load generator reaches it.
#[derive(Clone)]
pub(crate) struct Reach {
    pub(crate) name: &'static str,
    pub(crate) address: SocketAddr,
    pub(crate) dialect: Dialect,
    config: Arc<ClientConfig>,
}

impl Reach {
    /// Connections use a certificate of `authority` and X25519MLKEM768, except those to nats-server.
    pub(crate) fn new(
        name: &'static str,
        address: SocketAddr,
        dialect: Dialect,
        authority: &Authority,
    ) -> Result<Self> {
        let mut offer = TlsOptions::accepted(authority.ca_der(), authority.leaf(CLIENT)?)?;
        if let Dialect::Nats = dialect {
            offer.certificate = None;
            offer.groups = vec![kx_group::X25519];
            offer.alpn.clear();
        }
        Ok(Self { name, address, dialect, config: Arc::new(offer.config()?) })
    }

    /// Opens a session, from the local address number `number`.
    pub(crate) fn open(&self, number: u32) -> Result<Link> {
        let socket = dial(self.address, number)?;
        if let Dialect::Nats = self.dialect {
            // INFO comes before TLS and alone, so the buffered reader takes nothing else.
            let mut info = String::new();
            BufReader::new(&socket).read_line(&mut info)?;
            ensure!(info.starts_with("INFO "), "nats-server said {info:?}");
        }
        let mut link = Link::handshake(socket, Arc::clone(&self.config))?;
        match &self.dialect {
            Dialect::Floor => {}
            Dialect::Nats => {
                link.send(b"CONNECT {\"verbose\":false,\"pedantic\":false,\"tls_required\":true,\"lang\":\"bench\"}\r\nPING\r\n")?;
                await_line(&mut link, "PONG")?;
            }
            Dialect::Oap(_) => {
                link.send(&codec::encoded(&oap::hello())?)?;
                ensure!(await_frame(&mut link)?.code == 200, "HELLO was refused");
            }
        }
        Ok(link)
    }

    /// Opens a session that stays idle.
    pub(crate) fn hold(&self, number: u32) -> Result<Link> {
        let mut link = self.open(number)?;
        if let Dialect::Floor = self.dialect {
            send_role(&mut link, b'h', None)?;
        }
        Ok(link)
    }

    /// Opens a session that subscribes.
    pub(crate) fn subscribe(&self) -> Result<Link> {
        let mut link = self.open(0)?;
        match &self.dialect {
            Dialect::Floor => send_role(&mut link, b's', None)?,
            Dialect::Nats => {
                link.send(format!("SUB {TOPIC} 1\r\nPING\r\n").as_bytes())?;
                await_line(&mut link, "PONG")?;
            }
            Dialect::Oap(token) => start(&mut link, &Operation::subscribe(vec![TOPIC.parse()?]), token)?,
        }
        Ok(link)
    }

    /// Opens a session that publishes messages of `size` bytes.
    pub(crate) fn publish(&self, size: usize) -> Result<Link> {
        let mut link = self.open(0)?;
        match &self.dialect {
            Dialect::Floor => send_role(&mut link, b'p', Some(size))?,
            Dialect::Nats => {}
            Dialect::Oap(token) => start(&mut link, &Operation::publish(TOPIC.parse()?), token)?,
        }
        Ok(link)
    }
}

fn send_role(link: &mut Link, role: u8, size: Option<usize>) -> Result<()> {
    let mut words = vec![role];
    if let Some(size) = size {
        words.extend_from_slice(&u32::try_from(size)?.to_be_bytes());
    }
    link.send(&words)?;
    let mut room = [0; 1_024];
    while link.read.is_empty() {
        link.receive(&mut room)?;
    }
    link.read.advance(1);
    Ok(())
}

fn await_line(link: &mut Link, wanted: &str) -> Result<()> {
    let mut room = [0; 4_096];
    loop {
        link.receive(&mut room)?;
        while let Some(end) = link.read.iter().position(|byte| *byte == b'\n') {
            let line = link.read.split_to(end + 1);
            if line.starts_with(wanted.as_bytes()) {
                return Ok(());
            }
        }
    }
}

/// Waits for the next frame, on a blocking socket.
pub(crate) fn await_frame(link: &mut Link) -> Result<Frame> {
    let mut room = [0; 16 * 1_024];
    loop {
        if let Some(frame) = codec::decode(&mut link.read)? {
            return Ok(frame);
        }
        link.receive(&mut room)?;
    }
}

/// Opens a stream.
pub(crate) fn start(link: &mut Link, open: &Operation, token: &Bytes) -> Result<()> {
    link.send(&codec::encoded(&oap::start(STREAM, open, token.clone()))?)?;
    let code = await_frame(link)?.code;
    ensure!(code == 200, "{open:?} got {code}");
    Ok(())
}

impl Dialect {
    /// The bytes that publish a message.
    pub(crate) fn message(&self, payload: &Bytes) -> Result<Vec<u8>> {
        Ok(match self {
            Self::Floor => payload.to_vec(),
            Self::Nats => [format!("PUB {TOPIC} {}\r\n", payload.len()).as_bytes(), payload, b"\r\n"].concat(),
            Self::Oap(_) => {
                let mut out = BytesMut::new();
                let mut put = |record: &Publish| {
                    codec::encode(&oap::request(STREAM, Flags::default(), record.encode()), &mut out)
                };
                if payload.len() <= CHUNK_BYTES {
                    put(&Publish::message(payload.clone()))?;
                } else {
                    let hash = blake3::hash(payload).into();
                    put(&Publish::begin(u32::try_from(payload.len())?, hash))?;
                    split_chunks(payload, hash).try_for_each(|chunk| put(&Publish::Chunk(chunk)))?;
                }
                out.to_vec()
            }
        })
    }

    /// Decodes the next event from `read`. Messages have `size` bytes.
    pub(crate) fn next(&self, read: &mut BytesMut, size: usize) -> Result<Option<Event>> {
        match self {
            Self::Floor => Ok((read.len() >= size).then(|| Event::Message(read.split_to(size).freeze()))),
            Self::Nats => next_nats(read),
            Self::Oap(_) => Ok(codec::decode(read)?.map(|frame| event_of(frame, size)).transpose()?),
        }
    }
}

fn next_nats(read: &mut BytesMut) -> Result<Option<Event>> {
    let Some(end) = read.iter().take(1_024).position(|byte| *byte == b'\n') else { return Ok(None) };
    if !read.starts_with(b"MSG ") {
        let line = read.split_to(end + 1);
        ensure!(!line.starts_with(b"-ERR"), "nats-server said {}", String::from_utf8_lossy(&line));
        return Ok(Some(Event::Other));
    }
    let line = std::str::from_utf8(&read[..end])?.trim_end();
    let size: usize = line.rsplit(' ').next().context("MSG without a size")?.parse()?;
    let whole = end + 1 + size + 2;
    if read.len() < whole {
        return Ok(None);
    }
    let mut message = read.split_to(whole).freeze();
    message.advance(end + 1);
    message.truncate(size);
    Ok(Some(Event::Message(message)))
}

/// Record types (`overlay-daemon/docs/client-protocol.md`): 0 message, 1 begin, 2 chunk, 3 gap.
fn event_of(frame: Frame, size: usize) -> Result<Event> {
    if frame.flags.has(Flags::RESP) {
        ensure!(frame.code == 200, "a message got {}: {}", frame.code, String::from_utf8_lossy(&frame.payload));
        return Ok(Event::Accepted);
    }
    let mut payload = frame.payload;
    match payload.first() {
        Some(0) => Ok(Event::Message(payload.split_off(payload.len() - size))),
        Some(1) => Ok(Event::Other),
        Some(2) => {
            let index = payload.get(33..37).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
            let last = u32::try_from(size.div_ceil(CHUNK_BYTES) - 1)?;
            Ok(if index == Some(last) { Event::Message(payload) } else { Event::Other })
        }
        // Daemons that are killed together cause a gap without a number, whether they had messages or not.
        Some(3) if payload.get(1..5) == Some(&[0; 4]) => Ok(Event::Other),
        Some(3) => bail!("the daemon dropped messages: the load generator is too far ahead"),
        other => bail!("an event of kind {other:?}"),
    }
}

/// A buffer for reading, shared by all links.
pub(crate) fn read_buffer() -> Vec<u8> {
    vec![0; READ_BYTES]
}
