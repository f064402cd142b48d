//! A daemon for tests that sends what the test tells it to, and nothing else.

#![allow(missing_docs, clippy::unwrap_used, clippy::missing_panics_doc)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use overlay_protocol::codec;
use overlay_protocol::control::{DaemonHello, Hello, HelloReply, Operation, json, parse};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::message::{Digest, Envelope, MessageId, Origin, PublisherId};
use overlay_protocol::record::{Record, VERSION};
use overlay_protocol::rejection::Rejection;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::connection::session::{ByteStream, Session};

/// The daemon's end of a connection in memory.
pub struct ScriptedDaemon {
    connection: Box<dyn ByteStream>,
    received: BytesMut,
}

/// Both ends of a connection that buffers `bytes` in each direction.
pub fn connection(bytes: usize) -> (DuplexStream, ScriptedDaemon) {
    let (client, connection) = tokio::io::duplex(bytes);
    (client, ScriptedDaemon::new(connection))
}

/// An established session, with the daemon's end of it.
pub async fn connected(max_inflight: u32) -> (Session<DuplexStream>, ScriptedDaemon) {
    let (client, mut daemon) = connection(1 << 20);
    let (session, ()) = tokio::join!(Session::establish(client), daemon.answer_hello(max_inflight));
    (session.unwrap(), daemon)
}

impl ScriptedDaemon {
    /// The daemon's end of `connection`.
    pub fn new(connection: impl ByteStream + 'static) -> Self {
        Self { connection: Box::new(connection), received: BytesMut::new() }
    }

    /// Receives the client's next frame. Returns `None` if the client has closed the connection.
    pub async fn receive(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = codec::decode(&mut self.received).unwrap() {
                return Some(frame);
            }
            if self.connection.read_buf(&mut self.received).await.unwrap() == 0 {
                return None;
            }
        }
    }

    pub async fn send(&mut self, frame: &Frame) {
        self.send_bytes(&codec::encoded(frame).unwrap()).await;
    }

    pub async fn send_bytes(&mut self, bytes: &[u8]) {
        self.connection.write_all(bytes).await.unwrap();
    }

    /// Receives HELLO and answers it.
    pub async fn answer_hello(&mut self, max_inflight: u32) {
        self.answer_hello_with(max_inflight, VERSION).await;
    }

    /// The same as a daemon with this version of the records.
    pub async fn answer_hello_with(&mut self, max_inflight: u32, records: u16) {
        let hello = self.receive().await.unwrap();
        assert_eq!(
            (hello.flags, hello.app, hello.tenant, hello.corr_id),
            (Flags::REQ, AppProto::CONTROL, TenantId(0), 1)
        );
        assert!(parse::<Hello>(&hello.payload).is_some());
        let of = DaemonHello::new("mesh-0", Incarnation(7), records);
        self.send(&Frame::response(&hello, 200, false, json(&HelloReply::new(of, max_inflight)))).await;
    }

    /// Receives a START.
    pub async fn start(&mut self) -> (Frame, Operation) {
        let start = self.receive().await.unwrap();
        assert_eq!(start.flags, Flags::REQ | Flags::START);
        assert!(!start.cap.is_empty(), "a START carries a token");
        let operation = parse(&start.payload).unwrap();
        (start, operation)
    }

    /// Answers a request with 200.
    pub async fn ok(&mut self, to: &Frame, payload: impl Into<Bytes>) {
        self.send(&Frame::response(to, 200, false, payload.into())).await;
    }

    /// Answers a request with 200 and END.
    pub async fn end(&mut self, to: &Frame) {
        self.send(&Frame::response(to, 200, true, Bytes::new())).await;
    }

    /// Rejects a request, with END or without.
    pub async fn reject(&mut self, to: &Frame, rejection: &Rejection, end: bool) {
        self.send(&Frame::response(to, rejection.status.code(), end, rejection.body(to.corr_id))).await;
    }

    /// Sends an event on the subscription that `start` opened.
    pub async fn push(&mut self, start: &Frame, record: &Record) {
        self.send(&Frame::new(Flags::EVENT, start.app, start.tenant, start.corr_id, record.encode())).await;
    }
}

/// Makes the task panic that next wakes a future, as a bug in that task would.
#[derive(Debug, Default)]
pub struct Tripwire {
    has_tripped: AtomicBool,
}

impl Tripwire {
    /// Polls `future`, which must not be ready yet.
    pub fn on(future: &mut (impl Future + Unpin)) -> Arc<Self> {
        let tripwire = Arc::<Self>::default();
        assert!(future.poll_unpin(&mut Context::from_waker(&Waker::from(Arc::clone(&tripwire)))).is_pending());
        tripwire
    }

    pub fn has_tripped(&self) -> bool {
        self.has_tripped.load(Ordering::Relaxed)
    }

    /// Waits for the panic.
    pub async fn tripped(&self) {
        while !self.has_tripped() {
            tokio::task::yield_now().await;
        }
    }
}

impl Wake for Tripwire {
    fn wake(self: Arc<Self>) {
        assert!(self.has_tripped.swap(true, Ordering::Relaxed), "a test makes this task panic");
    }
}

/// Where and when all messages were accepted.
pub const ORIGIN: Origin = Origin { daemon: Incarnation(7), time_ms: 1_700_000_000_123 };

/// The envelope of a message on the topic `news`.
pub fn envelope(number: u64, size: usize, hash: Digest) -> Arc<Envelope> {
    Arc::new(Envelope {
        attributes: 0,
        topic: "news".parse().unwrap(),
        publisher: PublisherId([9; 16]),
        number,
        previous: if number == 1 { MessageId::NONE } else { MessageId([1; 32]) },
        headers: Bytes::new(),
        size: u32::try_from(size).unwrap(),
        hash,
    })
}

/// A message in one record.
pub fn message(number: u64, payload: &[u8]) -> Record {
    let envelope = envelope(number, payload.len(), blake3::hash(payload).into());
    Record::Message { origin: ORIGIN, envelope, payload: Bytes::copy_from_slice(payload) }
}
