//! Clients and a scripted daemon, over a Unix socket.

use std::path::PathBuf;

use futures::StreamExt;
use overlay_protocol::control::{Follow, Operation, START_DELAY_MS};
use overlay_protocol::frame::{Flags, Frame};
use overlay_protocol::record::{MIN_DAEMON_VERSION, Publish};
use overlay_protocol::rejection;
use overlay_protocol::status::Status;
use tempfile::TempDir;
use tokio::net::UnixListener;

use super::*;
use crate::subscribe::subscription::Event;
use crate::testing::{ScriptedDaemon, Tripwire, message};

mod counted;
mod objects;
mod rewording;
mod values;

struct Test {
    folder: TempDir,
    listener: UnixListener,
    client: Client,
}

impl Test {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("overlay.sock");
        std::fs::write(folder.path().join("token"), "a.b.c").unwrap();
        let listener = UnixListener::bind(&socket).unwrap();
        Self { folder, listener, client: Client::local(socket) }
    }

    fn token(&self) -> PathBuf {
        self.folder.path().join("token")
    }

    async fn accept(&self) -> ScriptedDaemon {
        let (connection, _) = self.listener.accept().await.unwrap();
        let mut daemon = ScriptedDaemon::new(connection);
        daemon.answer_hello(4).await;
        daemon
    }

    /// Accepts a session and the publisher in it.
    async fn accept_publisher(&self) -> (ScriptedDaemon, Operation) {
        let mut daemon = self.accept().await;
        let (start, operation) = daemon.start().await;
        daemon.ok(&start, Vec::new()).await;
        (daemon, operation)
    }

    /// Accepts a subscription. Also returns its `since_ms` and `after`.
    async fn accept_subscriber(&self) -> (ScriptedDaemon, Frame, (Option<u64>, Option<MessageId>)) {
        let (daemon, start, Follow { since_ms, after, .. }) = self.accept_follow(counted::progress(None, 0)).await;
        (daemon, start, (since_ms, after))
    }
}

fn hello() -> OutgoingMessage {
    OutgoingMessage::new("news".parse().unwrap(), "hello")
}

#[tokio::test]
async fn a_message_without_an_answer_is_repeated_in_another_session() {
    let test = Test::new();
    let script = async {
        let (mut daemon, first) = test.accept_publisher().await;
        let sent = daemon.receive().await.unwrap();
        drop(daemon);
        let (mut daemon, second) = test.accept_publisher().await;
        let repeated = daemon.receive().await.unwrap();
        assert_eq!((first, &sent.payload), (second, &repeated.payload));
        assert!(matches!(Publish::decode(sent.payload), Some(Publish::Message { number: 1, .. })));
        daemon.ok(&repeated, vec![7; 32]).await;
        daemon
    };
    let (id, _daemon) = tokio::join!(test.client.publish(hello()), script);
    assert_eq!(id, Ok(MessageId([7; 32])));
}

#[tokio::test]
async fn publishing_goes_on_after_a_panic_of_its_task() {
    let test = Test::new();
    let mut answered = test.client.send(hello()).await.unwrap();
    let unanswered = test.client.send(hello()).await.unwrap();
    let _tripwire = Tripwire::on(&mut answered);
    let (mut daemon, first_publisher) = test.accept_publisher().await;
    let sent = daemon.receive().await.unwrap();
    daemon.receive().await.unwrap();
    daemon.ok(&sent, vec![7; 32]).await;
    assert!(matches!(unanswered.await, Err(PublishError::Unknown(_))));

    let receipt = test.client.send(hello()).await.unwrap();
    let (mut daemon, second_publisher) = test.accept_publisher().await;
    assert_ne!(first_publisher, second_publisher, "its numbers begin again");
    let sent = daemon.receive().await.unwrap();
    daemon.ok(&sent, vec![8; 32]).await;
    assert_eq!(receipt.await, Ok(MessageId([8; 32])));
}

#[tokio::test(start_paused = true)]
async fn a_daemon_that_falls_silent_is_left() {
    let test = Test::new();
    let script = async {
        let (mut silent, _) = test.accept_publisher().await;
        silent.receive().await.unwrap();
        let (mut daemon, _) = test.accept_publisher().await;
        let repeated = daemon.receive().await.unwrap();
        daemon.ok(&repeated, vec![7; 32]).await;
        (silent, daemon)
    };
    // Messages that the connection still takes say nothing about the daemon.
    let publish_more = async {
        for _ in 0..9 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(test.client.send(hello()).await);
        }
    };
    let (id, _daemons, ()) = tokio::join!(test.client.publish(hello()), script, publish_more);
    assert_eq!(id, Ok(MessageId([7; 32])));
}

/// It has no peers, for example.
#[tokio::test(start_paused = true)]
async fn a_daemon_that_accepts_nothing_is_left() {
    let test = Test::new();
    let busy = rejection::Rejection::retry_after(Status::Unavailable, "no peer is connected", 500);
    let script = async {
        let (mut lonely, _) = test.accept_publisher().await;
        for _ in 0..3 {
            let message = lonely.receive().await.unwrap();
            lonely.reject(&message, &busy, false).await;
        }
        let (mut daemon, _) = test.accept_publisher().await;
        let repeated = daemon.receive().await.unwrap();
        daemon.ok(&repeated, vec![7; 32]).await;
        (lonely, daemon)
    };
    let (id, _daemons) = tokio::join!(test.client.publish(hello()), script);
    assert_eq!(id, Ok(MessageId([7; 32])));
}

/// The burst is larger than the room for messages that wait.
#[tokio::test]
async fn topics_take_turns() {
    let test = Test::new();
    let mut burst = JoinSet::new();
    let client = test.client.with_publish_timeout(timeouts::MAX_PUBLISH);
    for _ in 0..1_000 {
        let client = client.clone();
        let (began, has_begun) = oneshot::channel();
        burst.spawn(async move { tokio::join!(client.publish(hello()), async { began.send(()) }) });
        has_begun.await.unwrap();
    }
    let order = client.publish(OutgoingMessage::new("orders".parse().unwrap(), "order"));
    let mut daemon = test.accept().await;
    let answered = async {
        let mut count = 0;
        loop {
            let frame = daemon.receive().await.unwrap();
            let is_start = frame.flags.has(Flags::START);
            count += u32::from(!is_start);
            daemon.ok(&frame, if is_start { Vec::new() } else { vec![7; 32] }).await;
            if frame.payload.ends_with(b"order") {
                return count;
            }
        }
    };
    let (id, count) = tokio::join!(order, answered);
    assert!(id.is_ok() && count < 50, "{count}");
}

#[tokio::test(start_paused = true)]
async fn a_session_is_kept_for_a_minute() {
    let test = Test::new();
    for _ in 0..2 {
        let script = async {
            let (mut daemon, _) = test.accept_publisher().await;
            let message = daemon.receive().await.unwrap();
            daemon.ok(&message, vec![7; 32]).await;
            daemon
        };
        let (published, mut daemon) = tokio::join!(test.client.publish(hello()), script);
        published.unwrap();
        for _ in 1..timeouts::UNUSED.as_secs() / timeouts::PING_AFTER.as_secs() {
            let ping = daemon.receive().await.unwrap();
            daemon.end(&ping).await;
        }
        while daemon.receive().await.is_some() {}
    }
}

#[tokio::test]
async fn without_a_daemon_the_reason_is_given() {
    let mut test = Test::new();
    std::fs::remove_file(test.folder.path().join("overlay.sock")).unwrap();
    assert!(matches!(test.client.connect().await, Err(ConnectError::Socket { .. })));
    test.client = test.client.with_publish_timeout(Duration::from_millis(1));
    let Err(PublishError::Unavailable(reason)) = test.client.publish(hello()).await else { panic!("published") };
    assert!(reason.contains("cannot connect"), "{reason}");
}

#[tokio::test]
async fn a_daemon_that_is_too_old_is_refused() {
    let test = Test::new();
    let answer = async {
        let mut daemon = ScriptedDaemon::new(test.listener.accept().await.unwrap().0);
        daemon.answer_hello_with(4, MIN_DAEMON_VERSION - 1).await;
        daemon
    };
    let (session, _daemon) = tokio::join!(test.client.connect(), answer);
    let error = session.err().unwrap().to_string();
    assert!(error.contains("upgrade it to 0.11 first"), "{error}");
}

/// It asks for what it may have missed, and drops what it has.
#[tokio::test]
async fn a_subscription_resumes_in_another_session() {
    let test = Test::new();
    let options: SubscribeOptions = vec!["news".parse().unwrap()].into();
    let (subscription, (mut daemon, start, place)) =
        tokio::join!(test.client.subscribe(options), test.accept_subscriber());
    assert_eq!(place, (None, None));
    for number in 1..=2 {
        daemon.push(&start, &message(number, b"hello")).await;
    }
    drop(daemon);
    let script = async {
        let (mut daemon, start, (since, after)) = test.accept_subscriber().await;
        // The START may take so long to arrive.
        assert!(since.is_some_and(|since| since >= START_DELAY_MS) && after.is_some(), "{since:?}");
        // This daemon has never had the fourth one, and doesn't know that somebody has missed it.
        for number in [1, 2, 3, 5] {
            daemon.push(&start, &message(number, b"hello")).await;
        }
        daemon
    };
    let received = subscription.unwrap().take(7).map(|event| match event.unwrap() {
        Event::Message(message) => message.envelope.number.to_string(),
        Event::Disconnected(_) => "disconnected".to_owned(),
        Event::Resumed => "resumed".to_owned(),
        Event::Gap { missed, .. } => format!("{missed} missed"),
    });
    let (received, _daemon) = tokio::join!(received.collect::<Vec<_>>(), script);
    assert_eq!(received, ["1", "2", "disconnected", "resumed", "3", "1 missed", "5"]);
}

/// Also if it ended before it had received everything that it had asked for.
#[tokio::test]
async fn a_position_continues_an_earlier_subscription() {
    let test = Test::new();
    let hour = Duration::from_secs(3_600);
    let options = SubscribeOptions { topics: vec!["news".parse().unwrap()], since: Some(hour), after: None };
    let (subscription, (mut daemon, start, place)) =
        tokio::join!(test.client.subscribe(options.clone()), test.accept_subscriber());
    assert_eq!(place, (Some(3_600_000), None));
    let mut subscription = subscription.unwrap();
    daemon.push(&start, &message(1, b"hello")).await;
    let Some(Ok(Event::Message(first))) = subscription.next().await else { panic!("no message") };
    let after = subscription.position().to_string().parse().ok();
    let (subscription, (_daemon, _, (since, after))) =
        tokio::join!(test.client.subscribe(SubscribeOptions { after, ..options }), test.accept_subscriber());
    let gap = Event::Gap { missed: 0, topic: Some("news".parse().unwrap()) };
    assert_eq!(subscription.unwrap().next().await.unwrap().unwrap(), gap);
    assert!(since.is_some_and(|since| since >= 3_600_000 + START_DELAY_MS), "{since:?}");
    assert_eq!(after, Some(first.envelope.id(TenantId(0))));
}

/// Silence alone doesn't mean that there was nothing to deliver: the daemon may have failed.
#[tokio::test(start_paused = true)]
async fn only_a_daemon_that_answers_moves_the_position() {
    let test = Test::new();
    // Virtual time jumps to the next timer even while bytes are in a socket. This keeps its steps short.
    let mut ticker = JoinSet::new();
    ticker.spawn(async {
        loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let hour = Duration::from_secs(3_600);
    let options = SubscribeOptions { topics: vec!["news".parse().unwrap()], since: Some(hour), after: None };
    let (subscription, (mut daemon, ..)) = tokio::join!(test.client.subscribe(options), test.accept_subscriber());
    let mut subscription = subscription.unwrap();
    let start = subscription.position().unix_ms;
    let ping = async {
        let ping = daemon.receive().await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        ping
    };
    let ping = tokio::select! {
        event = subscription.next() => panic!("{event:?}"),
        ping = ping => ping,
    };
    assert!(subscription.position().unix_ms <= start);
    daemon.end(&ping).await;
    let waited = tokio::time::timeout(Duration::from_secs(3), subscription.next()).await;
    assert!(waited.is_err(), "{waited:?}");
    assert!(subscription.position().unix_ms > start + 3_000_000, "{:?}", subscription.doubt());
}

/// Nobody notices that a token has expired, if there is another one.
#[tokio::test]
async fn an_expired_token_is_replaced() {
    let test = Test::new();
    let expired = rejection::Rejection::new(Status::Unauthorized, "the token has expired");
    let options: SubscribeOptions = vec!["news".parse().unwrap()].into();
    let fixed = test.client.with_token(Token::Fixed(crate::FixedToken::parse(b"a.b.c").unwrap()));
    for (client, can_go_on) in [(&test.client, true), (&fixed, false)] {
        let (subscription, (mut daemon, start, _)) =
            tokio::join!(client.subscribe(options.clone()), test.accept_subscriber());
        std::fs::write(test.token(), "d.e.f").unwrap();
        daemon.reject(&start, &expired, true).await;
        let mut subscription = subscription.unwrap();
        if !can_go_on {
            assert!(subscription.next().await.unwrap().is_err() && subscription.next().await.is_none());
            continue;
        }
        let script = async {
            let (mut daemon, start, _) = test.accept_subscriber().await;
            assert_eq!(start.cap, b"d.e.f"[..]);
            daemon.push(&start, &message(1, b"hello")).await;
            daemon
        };
        let (event, _daemon) = tokio::join!(subscription.next(), script);
        assert!(matches!(event, Some(Ok(Event::Message(_)))));
    }
}
