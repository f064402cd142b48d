//! Quiet readers and a scripted daemon, in virtual time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::Request;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use futures::FutureExt;
use overlay_client::Client;
use overlay_client::testing::{ScriptedDaemon, Tripwire, message};
use overlay_protocol::client::feeds::Topics;
use overlay_protocol::client::subscriber::{Position, Start, TableSizes};
use overlay_protocol::control::{Follow, LaterOperation, parse};
use overlay_protocol::counts::{Cause, Counts, Serial};
use overlay_protocol::frame::Frame;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Label, Progress, Reached, Record};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::*;
use crate::authorization::BearerToken;
use crate::event::OctetStream;

const MINUTE: Duration = Duration::from_secs(60);
const CLAIMS: &str =
    r#"{"aud":"spiffe://a/ns/b/overlaynode/m","sub":"c","tenants":["0"],"subscribe":["*"],"nbf":0,"exp":99999999999}"#;

struct Test {
    feeds: Arc<FeedRegistry>,
    listener: UnixListener,
    tasks: JoinSet<()>,
    _folder: TempDir,
}

impl Test {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let mut tasks = JoinSet::new();
        // Virtual time jumps to the next timer even while bytes are in a socket. This keeps its steps short.
        tasks.spawn(async {
            loop {
                sleep(Duration::from_millis(20)).await;
            }
        });
        let listener = UnixListener::bind(&socket).unwrap();
        Self {
            feeds: Arc::new(FeedRegistry::new(
                Client::local(socket),
                crate::pod_token::PodToken::new(None),
                OctetStream::Base64,
                Arc::default(),
                Arc::default(),
            )),
            listener,
            tasks,
            _folder: folder,
        }
    }

    /// Opens a reader that needs a new feed. Its daemon is current, and only answers pings.
    async fn open(&mut self, topic: &str, start: Start) -> Reader {
        let opening = Reader::open(Arc::clone(&self.feeds), token().await, topics(topic), start);
        let accept = async {
            let mut daemon = ScriptedDaemon::new(self.listener.accept().await.unwrap().0);
            self.tasks.spawn(async move {
                accept_follow(&mut daemon, &progress(None, exact(1, 0))).await;
                while let Some(request) = daemon.receive().await {
                    daemon.ok(&request, "").await;
                }
            });
        };
        tokio::join!(opening, accept).0.unwrap()
    }

    /// Accepts a subscription as a daemon that is current, or else has this doubt.
    async fn accept(&self, cause: Option<Cause>) -> (ScriptedDaemon, Frame, Follow) {
        let mut daemon = ScriptedDaemon::new(self.listener.accept().await.unwrap().0);
        let start = accept_follow(&mut daemon, &progress(cause, exact(1, 0))).await;
        let Some(LaterOperation::Follow(follow)) = parse(&start.payload) else { panic!("not a subscription") };
        (daemon, start, follow)
    }
}

fn topics(topic: &str) -> Topics {
    Topics::from_iter([topic.parse().unwrap()])
}

async fn token() -> BearerToken {
    let header = format!("Bearer a.{}.c", BASE64_URL_SAFE_NO_PAD.encode(CLAIMS));
    let (mut parts, ()) = Request::builder().header("authorization", header).body(()).unwrap().into_parts();
    BearerToken::from_request_parts(&mut parts, &()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_reader_resumes_after_a_panic_of_its_feed() {
    let test = Test::new();
    let opening = Reader::open(Arc::clone(&test.feeds), token().await, topics("news"), Start::Now);
    let (reader, (mut daemon, start, _)) = tokio::join!(opening, test.accept(None));
    let mut reader = reader.unwrap();
    let tripwire = Tripwire::on(&mut pin!(reader.next()));
    daemon.push(&start, &message(1, b"lost with the task")).await;
    tripwire.tripped().await;

    let replay = async {
        let (mut daemon, start, follow) = test.accept(Some(Cause::Behind)).await;
        assert!(follow.since_ms.is_some(), "{follow:?}");
        daemon.push(&start, &message(1, b"lost with the task")).await;
        daemon
    };
    let read = async {
        while !matches!(reader.next().await.unwrap(), Next::Item(Item::Message { number: 1, .. })) {
            assert!(reader.doubt().is_some());
        }
    };
    timeout(MINUTE, async { tokio::join!(replay, read) }).await.unwrap();
    assert!(reader.is_replaying());
}

#[tokio::test(start_paused = true)]
async fn without_a_daemon_a_reader_begins_disconnected() {
    let Test { feeds, listener, tasks: _tasks, _folder } = Test::new();
    drop(listener);
    let reader = Reader::open(feeds, token().await, topics("news"), Start::Now).await.unwrap();
    assert!(reader.is_replaying());
    assert_eq!(reader.doubt().map(|doubt| doubt.cause), Some(Cause::Disconnected));
}

#[tokio::test(start_paused = true)]
async fn a_quiet_reader_is_woken_only_while_there_is_a_newer_feed() {
    let mut test = Test::new();
    let mut reader = test.open("a", Start::Now).await;
    let polls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&polls);
    test.tasks.spawn(async move {
        let mut next = pin!(reader.next());
        let _ = poll_fn(|cx| {
            counter.fetch_add(1, Ordering::Relaxed);
            next.as_mut().poll(cx)
        })
        .await;
    });
    let polls_in_a_minute = async || {
        sleep(MINUTE).await;
        polls.swap(0, Ordering::Relaxed)
    };
    for _ in 0..2 {
        assert!(polls_in_a_minute().await > 0);
        assert_eq!(polls_in_a_minute().await, 0);
        drop(test.open("b", Start::Now).await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_position_of_a_quiet_reader_advances() {
    let mut test = Test::new();
    let mut reader = test.open("a", Start::Since(3_600_000)).await;
    let start = reader.position().unix_ms;
    assert!(timeout(MINUTE, reader.next()).await.is_err());
    assert!(reader.position().unix_ms > start + 3_000_000);
}

fn exact(origin: u64, number: u64) -> Position {
    let counts = Counts::from_iter([Serial { origin: Incarnation(origin), number }]);
    Position { unix_ms: 0, last: None, counts: Some(counts), is_exact: true }
}

fn progress(cause: Option<Cause>, position: Position) -> Record {
    let reached = Reached::Counts { counts: position.counts.unwrap(), is_exact: true };
    Record::Progress(Progress { doubt: cause.map(|cause| (cause, 0)), reached })
}

fn numbered(origin: u64, number: u64, message: &Record) -> Record {
    let serial = Serial { origin: Incarnation(origin), number };
    Record::Numbered(Label { serial, continues: false }, message.encode())
}

/// Accepts a subscription with this answer.
async fn accept_follow(daemon: &mut ScriptedDaemon, answer: &Record) -> Frame {
    daemon.answer_hello(1).await;
    let start = daemon.receive().await.unwrap();
    daemon.ok(&start, answer.encode()).await;
    start
}

async fn next_message(reader: &mut Reader) -> u64 {
    loop {
        if let Next::Item(Item::Message { number, .. }) = reader.next().await.unwrap() {
            return number;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn more_replays_than_sessions_take_turns() {
    let Test { feeds, listener, mut tasks, _folder } = Test::new();
    // Each session has an origin that no other knows, so no two feeds can be joined.
    tasks.spawn(async move {
        let mut sessions = JoinSet::new();
        for origin in 1..u64::MAX {
            let mut daemon = ScriptedDaemon::new(listener.accept().await.unwrap().0);
            sessions.spawn(async move {
                let start = accept_follow(&mut daemon, &progress(Some(Cause::Partition), exact(origin, 1))).await;
                daemon.push(&start, &numbered(origin, 2, &message(1, b"new"))).await;
                while let Some(ping) = daemon.receive().await {
                    daemon.ok(&ping, "").await;
                }
            });
        }
    });
    let mut readers = JoinSet::new();
    let (served, mut is_served) = tokio::sync::mpsc::channel(1);
    let count = TableSizes::DEFAULT.sessions as u64 + 7;
    for number in 0..count {
        let start = Start::After(exact(u64::MAX - number, 1));
        let opening = Reader::open(Arc::clone(&feeds), token().await, topics("news"), start);
        let served = served.clone();
        readers.spawn(async move {
            let mut reader = opening.await.unwrap();
            served.send(next_message(&mut reader).await).await.unwrap();
            next_message(&mut reader).await
        });
    }
    for _ in 0..count {
        assert_eq!(timeout(MINUTE, is_served.recv()).await, Ok(Some(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_gets_a_message_that_its_feed_had_before_it_joined() {
    let test = Test::new();
    let open = async |start| Reader::open(Arc::clone(&test.feeds), token().await, topics("news"), start).await.unwrap();
    let (mut first, (mut daemon, start, _)) = tokio::join!(open(Start::Now), test.accept(None));
    // Nobody else has had this message, and its publisher repeats it once the counts are exact again.
    daemon.push(&start, &message(1, b"repeated")).await;
    daemon.push(&start, &progress(None, exact(1, 1))).await;
    daemon.push(&start, &numbered(1, 2, &message(2, b"next"))).await;
    assert_eq!([next_message(&mut first).await, next_message(&mut first).await], [1, 2]);

    let mut second = open(Start::After(exact(1, 2))).await;
    daemon.push(&start, &numbered(1, 3, &message(1, b"repeated"))).await;
    daemon.push(&start, &numbered(1, 4, &message(3, b"last"))).await;
    assert_eq!([next_message(&mut first).await, next_message(&mut second).await], [3, 1]);
}

/// Opens a replay, whose daemon has these payloads in its log.
async fn replay_of(test: &Test, payloads: &[Vec<u8>]) -> (Reader, ScriptedDaemon) {
    let opening = Reader::open(Arc::clone(&test.feeds), token().await, topics("news"), Start::After(exact(1, 0)));
    let (reader, (mut daemon, start, _)) = tokio::join!(opening, test.accept(Some(Cause::Behind)));
    for (number, payload) in (1..).zip(payloads) {
        daemon.push(&start, &numbered(1, number, &message(number, payload))).await;
    }
    (reader.unwrap(), daemon)
}

/// The messages that a reader gets without waiting for its feed, once that feed has done what it can.
async fn ready_messages(reader: &mut Reader) -> usize {
    sleep(Duration::from_millis(500)).await;
    let ready = std::iter::from_fn(|| next_message(reader).now_or_never());
    ready.count()
}

#[tokio::test(start_paused = true)]
async fn a_replay_reads_64_kib_ahead_and_no_further() {
    let test = Test::new();
    let (mut reader, _daemon) = replay_of(&test, &vec![vec![b'a'; 4_000]; 30]).await;
    assert_eq!(next_message(&mut reader).await, 1);
    // With its attributes and its entry, a message takes 4 to 5 KB.
    let ready = ready_messages(&mut reader).await;
    assert!((12..=15).contains(&ready), "{ready} messages were read ahead");
}

#[tokio::test(start_paused = true)]
async fn a_message_that_exceeds_the_read_ahead_waits_for_the_reader() {
    let test = Test::new();
    let (mut reader, _daemon) = replay_of(&test, &[10, 10, 65_000].map(|bytes| vec![b'a'; bytes])).await;
    assert_eq!(next_message(&mut reader).await, 1);
    assert_eq!(ready_messages(&mut reader).await, 1);
    assert_eq!(next_message(&mut reader).await, 3);
}
