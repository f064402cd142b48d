//! Sessions over streams that are slow or broken, without a hub.

use std::pin::Pin;
use std::task::Poll;

use overlay_protocol::codec;
use overlay_protocol::config::KeyExchange;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::TenantId;
use overlay_protocol::record::MAX_RECORD_BYTES;
use overlay_protocol::status::Status;
use overlay_transport::TransportConfig;
use overlay_transport::credentials::Keys;
use overlay_transport::system::clock::Clock;
use overlay_transport::testing::{KeyVolume, LeafOptions, TestCa, TokenIssuer};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;

use super::super::reader::LARGE_READ_BYTES;
use super::super::*;
use crate::hub::BatchSender;
use crate::metrics::Metrics;

const CONFIG: TransportConfig = TransportConfig {
    handshake_timeout: Duration::from_secs(3),
    read_timeout: Duration::from_secs(5),
    write_timeout: Duration::from_secs(5),
    idle_timeout: Duration::from_secs(15),
    max_handshakes: 64,
    max_pending: 64,
    max_read_bytes: 32 << 20,
    decompression_ratio: overlay_protocol::compress::MAX_RATIO,
    lane_depth_frames: 256,
};

/// Sessions, and the hub's end of their channels.
struct Harness {
    context: SessionContext,
    inputs: mpsc::Receiver<Input>,
    idle_writers: mpsc::Receiver<(SessionId, BatchSender)>,
    sessions: JoinSet<()>,
}

impl Harness {
    fn new(config: TransportConfig) -> Self {
        let (hub, inputs) = mpsc::channel(64);
        let (sender, idle_writers) = mpsc::channel(64);
        let clock = Clock::start();
        let volume = KeyVolume::new(&KeyVolume::files(&TestCa::new(), &TokenIssuer::new(), LeafOptions::default()));
        let (tls, token) = volume.config(KeyExchange::RequireHybrid);
        let verifier = Keys::load(&tls, &token, clock.unix_ms()).unwrap().verifier();
        let metrics = Arc::new(Metrics::new(true, "0123456789abcdef").unwrap());
        let context = SessionContext::new(hub, sender, verifier, config.into(), clock, metrics);
        Self { context, inputs, idle_writers, sessions: JoinSet::new() }
    }

    /// Starts a session over `stream`. Returns its number, and the sender of its first batch.
    async fn open<S: AsyncRead + AsyncWrite + Send + 'static>(&mut self, stream: S) -> (SessionId, BatchSender) {
        let context = self.context.clone();
        let session = NewSession::local(context.clock.now());
        self.sessions.spawn(async move { run_tasks(&context, stream, session, None, std::future::pending()).await });
        match self.inputs.recv().await {
            Some(Input::Connected { id, writer, .. }) => (id, writer),
            _ => panic!("not opened"),
        }
    }

    /// Waits until the session ends, and returns after how many milliseconds.
    async fn closed(&mut self, id: SessionId) -> u64 {
        let from = self.context.clock.now();
        match self.inputs.recv().await {
            Some(Input::Disconnected(closed, _)) if closed == id => self.context.clock.now().since(from),
            _ => panic!("another event"),
        }
    }

    fn metric(&self, line: &str) -> bool {
        String::from_utf8(self.context.metrics.render().unwrap()).unwrap().contains(line)
    }
}

fn frame(len: usize) -> Frame {
    Frame::new(Flags::EVENT, AppProto::PUBSUB, TenantId(0), 1, vec![0; len].into())
}

const TIMED_OUT: &str = "overlay_rejected_total{reason=\"timeout\",amnesia=\"on\"} 1\n";

/// Reads `bytes` every `pause`, until the other side closes.
async fn read_slowly(mut stream: DuplexStream, bytes: usize, pause: Duration) {
    let mut buf = vec![0; bytes];
    while stream.read_exact(&mut buf).await.is_ok() {
        tokio::time::sleep(pause).await;
    }
}

#[tokio::test(start_paused = true)]
async fn s1_a_client_that_reads_a_byte_a_second_is_closed() {
    let mut harness = Harness::new(CONFIG);
    let (stream, other) = duplex(1_024);
    let (id, writer) = harness.open(stream).await;
    harness.sessions.spawn(read_slowly(other, 1, Duration::from_secs(1)));
    writer.send((0..64).map(|_| frame(4_000)).collect()).unwrap();
    let ms = harness.closed(id).await;
    assert!((5_000..5_100).contains(&ms), "{ms}");
    assert!(harness.metric(TIMED_OUT));
}

/// A client must read 64 KiB within each write timeout, not a whole batch of 256 KiB.
#[tokio::test(start_paused = true)]
async fn s1_a_slow_client_that_makes_progress_stays() {
    let mut harness = Harness::new(CONFIG);
    let (stream, other) = duplex(1_024);
    let (id, writer) = harness.open(stream).await;
    harness.sessions.spawn(read_slowly(other, 16 * 1_024, Duration::from_secs(1)));
    writer.send((0..64).map(|_| frame(4_000)).collect()).unwrap();
    assert!(harness.idle_writers.recv().await.is_some_and(|(sent, _)| sent == id), "the batch was sent, in 16 seconds");
    assert!(harness.inputs.try_recv().is_err());
}

/// One timeout covers a whole frame, however slowly its bytes arrive. The length in its header allocates no
/// memory.
#[tokio::test(start_paused = true)]
async fn s1_a_frame_at_38_bytes_a_second_times_out() {
    let mut harness = Harness::new(CONFIG);
    let (stream, mut other) = duplex(1_024);
    let (id, _writer) = harness.open(stream).await;
    let header = codec::encoded(&frame(1_048_576 - 38)).unwrap().slice(..38);
    harness.sessions.spawn(async move {
        other.write_all(&header).await.unwrap();
        while other.write_all(&[0; 38]).await.is_ok() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    tokio::time::sleep(Duration::from_secs(3)).await;
    let held = harness.context.read_bytes.total();
    assert!((1..=64 * 1_024).contains(&held), "F1: at most 64 KiB for each connection, is {held}");
    let ms = harness.closed(id).await;
    assert!((1_900..2_100).contains(&ms), "5 s from its first byte: {ms} more");
    assert!(harness.metric(TIMED_OUT));
    assert_eq!(harness.context.read_bytes.total(), 0, "released");
}

/// Frames that are larger than any gossip record are rejected, and others are not.
#[tokio::test(start_paused = true)]
async fn m1_large_frames_are_rejected_when_read_buffers_are_full() {
    let mut harness = Harness::new(TransportConfig { max_read_bytes: 50_000, ..CONFIG });
    let (stream, mut other) = duplex(1 << 20);
    let (_, _writer) = harness.open(stream).await;
    other.write_all(&codec::encoded(&frame(1_000)).unwrap()).await.unwrap();
    assert!(matches!(harness.inputs.recv().await, Some(Input::Frame { .. })));
    // The largest gossip record arrives in two parts.
    let record = codec::encoded(&frame(MAX_RECORD_BYTES)).unwrap();
    let (begun, rest) = record.split_at(LARGE_READ_BYTES + 50);
    other.write_all(begun).await.unwrap();
    tokio::task::yield_now().await;
    other.write_all(rest).await.unwrap();
    assert!(matches!(harness.inputs.recv().await, Some(Input::Frame { .. })));
    other.write_all(&codec::encoded(&frame(400_000)).unwrap()).await.unwrap();
    assert!(matches!(harness.inputs.recv().await, Some(Input::FramingError(_, Status::Unavailable))));
}

/// A frame is counted until the hub has handled it. An idle session has no buffer.
#[tokio::test(start_paused = true)]
async fn m1_the_memory_of_readers_is_counted() {
    let mut harness = Harness::new(CONFIG);
    let (stream, mut other) = duplex(1 << 20);
    let (id, _writer) = harness.open(stream).await;
    other.write_all(&codec::encoded(&frame(60_000)).unwrap()).await.unwrap();
    let input = harness.inputs.recv().await;
    assert!(matches!(&input, Some(Input::Frame { .. })) && harness.context.read_bytes.total() >= 60_000);
    drop(input);
    tokio::task::yield_now().await;
    assert!(harness.context.read_bytes.total() <= LARGE_READ_BYTES as u64, "{}", harness.context.read_bytes.total());
    other.write_all(&codec::encoded(&frame(10)).unwrap()).await.unwrap();
    drop(harness.inputs.recv().await);
    tokio::task::yield_now().await;
    assert_eq!(harness.context.read_bytes.total(), 0, "idle");
    drop(other);
    harness.closed(id).await;
    assert_eq!(harness.context.read_bytes.total(), 0);
}

/// A session that the hub closes is closed for writing first, and read until the other side closes.
#[tokio::test(start_paused = true)]
async fn s5_the_last_frames_arrive_although_the_client_still_sends() {
    let mut harness = Harness::new(CONFIG);
    let (stream, mut other) = duplex(4_096);
    let (id, writer) = harness.open(stream).await;
    writer.send(vec![frame(10_000)]).unwrap();
    let mut got = vec![0; 10_038];
    other.read_exact(&mut got).await.unwrap();
    drop(harness.idle_writers.recv().await); // drops the sender of the next batch, as the hub does to close a session
    assert_eq!(other.read(&mut [0; 1]).await.unwrap(), 0, "closed for writing");
    for _ in 0..10 {
        other.write_all(&codec::encoded(&frame(4_000)).unwrap()).await.expect("the daemon still reads");
        assert!(matches!(harness.inputs.recv().await, Some(Input::Frame { .. })));
    }
    let ms = harness.closed(id).await;
    assert!((900..=1_000).contains(&ms), "for a second at most: {ms}");
}

/// The rest of an invalid frame is discarded. Unread data would reset the connection, and the response would
/// be lost.
#[tokio::test(start_paused = true)]
async fn f1_the_response_to_an_invalid_frame_arrives() {
    let mut harness = Harness::new(CONFIG);
    let (stream, mut other) = duplex(4_096);
    let (id, writer) = harness.open(stream).await;
    let mut oversize = codec::encoded(&frame(10)).unwrap().to_vec();
    oversize[..4].copy_from_slice(&u32::MAX.to_be_bytes());
    other.write_all(&oversize).await.unwrap();
    assert!(matches!(harness.inputs.recv().await, Some(Input::FramingError(_, Status::PayloadTooLarge))));
    writer.send(vec![frame(100)]).unwrap();
    let rest = vec![0; 500_000];
    timeout(Duration::from_secs(1), other.write_all(&rest)).await.expect("the daemon still reads").unwrap();
    assert_eq!(harness.context.read_bytes.total(), 0, "without a buffer");
    let mut got = vec![0; 138];
    other.read_exact(&mut got).await.unwrap();
    drop(harness.idle_writers.recv().await);
    assert_eq!(other.read(&mut [0; 1]).await.unwrap(), 0, "closed for writing");
    drop(other);
    assert_eq!(harness.closed(id).await, 0);
}

/// A stream that panics when it is read.
struct Panics;

impl AsyncRead for Panics {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        panic!("this panic is part of a test")
    }
}

impl AsyncWrite for Panics {
    fn poll_write(self: Pin<&mut Self>, _: &mut std::task::Context<'_>, _: &[u8]) -> Poll<std::io::Result<usize>> {
        Poll::Pending
    }
    fn poll_flush(self: Pin<&mut Self>, _: &mut std::task::Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Pending
    }
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut std::task::Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Pending
    }
}

/// The panic is counted, the hub gets the end of the session, and other sessions go on.
#[tokio::test(start_paused = true)]
async fn s6_a_panic_ends_only_its_session() {
    let mut harness = Harness::new(CONFIG);
    let (stream, mut other) = duplex(4_096);
    let (_, healthy) = harness.open(stream).await;
    let (id, _writer) = harness.open(Panics).await;
    assert_eq!(harness.closed(id).await, 0);
    assert!(harness.metric("overlay_session_panics_total{amnesia=\"on\"} 1\n"));
    assert!(harness.sessions.join_next().await.unwrap().is_ok(), "the panic does not spread");
    healthy.send(vec![frame(100)]).unwrap();
    other.read_exact(&mut [0; 138]).await.unwrap();
    other.write_all(&codec::encoded(&frame(100)).unwrap()).await.unwrap();
    assert!(matches!(harness.inputs.recv().await, Some(Input::Frame { .. })));
}
