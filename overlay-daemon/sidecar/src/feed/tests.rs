//! Quiet readers and a scripted daemon, in virtual time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::Request;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use overlay_client::Client;
use overlay_client::testing::{ScriptedDaemon, Tripwire, message};
use overlay_protocol::control::Operation;
use overlay_protocol::feeds::Topics;
use overlay_protocol::frame::Frame;
use overlay_protocol::record::COUNTS_SINCE;
use overlay_protocol::subscriber::Start;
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
    feeds: Arc<Feeds>,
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
            feeds: Arc::new(Feeds::new(Client::local(socket), OctetStream::Base64, Arc::default())),
            listener,
            tasks,
            _folder: folder,
        }
    }

    /// Opens a reader that needs a new feed. Its daemon does not count, and only answers pings.
    async fn open(&mut self, topic: &str, start: Start) -> Reader {
        let opening = Reader::open(Arc::clone(&self.feeds), token().await, topics(topic), start);
        let accept = async {
            let mut daemon = ScriptedDaemon::new(self.listener.accept().await.unwrap().0);
            self.tasks.spawn(async move {
                daemon.answer_hello_with(1, COUNTS_SINCE - 1).await;
                while let Some(request) = daemon.receive().await {
                    daemon.ok(&request, "").await;
                }
            });
        };
        tokio::join!(opening, accept).0.unwrap()
    }

    /// Accepts a subscription as a daemon that does not count.
    async fn accept(&self) -> (ScriptedDaemon, Frame, Operation) {
        let mut daemon = ScriptedDaemon::new(self.listener.accept().await.unwrap().0);
        daemon.answer_hello_with(1, COUNTS_SINCE - 1).await;
        let (start, operation) = daemon.start().await;
        daemon.ok(&start, "").await;
        (daemon, start, operation)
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
    let (reader, (mut daemon, start, _)) = tokio::join!(opening, test.accept());
    let mut reader = reader.unwrap();
    let tripwire = Tripwire::on(&mut pin!(reader.next()));
    daemon.push(&start, &message(1, b"lost with the task")).await;
    tripwire.tripped().await;

    let replay = async {
        let (mut daemon, start, operation) = test.accept().await;
        assert!(matches!(operation, Operation::Subscribe { since_ms: Some(_), .. }), "{operation:?}");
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
