use std::time::Duration;

use bytes::Bytes;
use overlay_protocol::codec;
use overlay_protocol::counts::Cause;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::TenantId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::advance;

use super::monitor::{Monitor, Observed};

const HELLO: u64 = 1;
const WATCH: u64 = 3;
const PING: u64 = 5;
const DISCONNECTED: [(Cause, usize); 1] = [(Cause::Disconnected, 1)];

struct Session {
    client: Observed<DuplexStream>,
    daemon: DuplexStream,
}

impl Session {
    async fn after_hello(monitor: &Monitor) -> Self {
        // The small buffer splits every frame.
        let (client, daemon) = duplex(7);
        let mut session = Self { client: monitor.observe(client), daemon };
        session.request(HELLO, Flags::REQ, b"{}").await;
        session
    }

    async fn watching(monitor: &Monitor) -> Self {
        let mut session = Self::after_hello(monitor).await;
        session.answer(HELLO, 200, b"{}").await;
        session.request(WATCH, Flags::REQ | Flags::START, br#"{"keys":["a"],"op":"watch"}"#).await;
        session.answer(WATCH, 206, &[3, 0, 0, 9, 9]).await;
        session
    }

    async fn request(&mut self, stream: u64, flags: Flags, payload: &[u8]) {
        pass(&frame(stream, flags, 0, payload), &mut self.client, &mut self.daemon).await;
    }

    async fn answer(&mut self, stream: u64, code: u16, payload: &[u8]) {
        let flags = if code < 400 { Flags::RESP } else { Flags::RESP | Flags::END };
        pass(&frame(stream, flags, code, payload), &mut self.daemon, &mut self.client).await;
    }
}

fn frame(corr_id: u64, flags: Flags, code: u16, payload: &[u8]) -> Bytes {
    let app = if corr_id == WATCH { AppProto::VALUES } else { AppProto::CONTROL };
    let payload = Bytes::copy_from_slice(payload);
    codec::encoded(&Frame { flags, code, app, tenant: TenantId(0), corr_id, cap: Bytes::new(), payload }).unwrap()
}

async fn pass(bytes: &[u8], from: &mut (impl AsyncWrite + Unpin), to: &mut (impl AsyncRead + Unpin)) {
    let mut received = vec![0; bytes.len()];
    tokio::try_join!(from.write_all(bytes), to.read_exact(&mut received)).unwrap();
    assert_eq!(received, bytes);
}

fn doubts(monitor: &Monitor) -> Vec<(Cause, usize)> {
    monitor.not_current().into_iter().filter(|(_, count)| *count > 0).collect()
}

#[tokio::test(start_paused = true)]
async fn a_silent_daemon_counts_without_a_break_until_another_accepts_the_watch() {
    let monitor = Monitor::default();
    let mut first = Session::watching(&monitor).await;
    first.request(PING, Flags::REQ, b"").await;
    assert_eq!(doubts(&monitor), []);
    advance(Duration::from_secs(4)).await;
    assert_eq!(doubts(&monitor), DISCONNECTED);
    first.client.shutdown().await.unwrap();
    for _ in 0..100 {
        advance(Duration::from_secs(5)).await;
        let _attempt = Session::after_hello(&monitor).await;
        assert_eq!(doubts(&monitor), DISCONNECTED);
        advance(Duration::from_secs(5)).await;
    }
    let _second = Session::watching(&monitor).await;
    assert_eq!(doubts(&monitor), []);
    assert_eq!(monitor.open(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_counts_for_a_while_and_an_ordinary_end_does_not() {
    let monitor = Monitor::default();
    drop(Session::watching(&monitor).await);
    assert_eq!(doubts(&monitor), []);
    Session::after_hello(&monitor).await.answer(HELLO, 403, b"{}").await;
    assert_eq!(doubts(&monitor), DISCONNECTED);
    Session::watching(&monitor).await.answer(WATCH, 401, br#"{"code":"unauthorized"}"#).await;
    assert_eq!(doubts(&monitor), DISCONNECTED);
    advance(Duration::from_secs(20)).await;
    assert_eq!(doubts(&monitor), []);
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_behind_until_a_ping_is_answered_in_time() {
    let monitor = Monitor::default();
    let mut session = Session::watching(&monitor).await;
    for (seconds, expected) in [(4, vec![(Cause::Behind, 1)]), (3, vec![])] {
        session.request(PING, Flags::REQ, b"").await;
        advance(Duration::from_secs(seconds)).await;
        session.answer(PING, 200, b"").await;
        assert_eq!(doubts(&monitor), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_standing_changes_the_doubt_and_any_bytes_pass() {
    let monitor = Monitor::default();
    let mut session = Session::watching(&monitor).await;
    session.answer(WATCH, 206, &[1; 1_000]).await;
    assert_eq!(doubts(&monitor), []);
    session.answer(WATCH, 206, &[3, 0, 3]).await;
    session.answer(WATCH, 206, &[0; 1_000]).await;
    pass(&[255; 100], &mut session.client, &mut session.daemon).await;
    pass(&[0; 100], &mut session.daemon, &mut session.client).await;
    assert_eq!(doubts(&monitor), [(Cause::Partition, 1)]);
}
