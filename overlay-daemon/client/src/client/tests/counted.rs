//! The counts and the doubt of subscriptions.

use overlay_protocol::control::{LaterOperation, parse};
use overlay_protocol::counts::{Cause, Counts, Serial};
use overlay_protocol::record::{Label, Progress, Reached, Record};

use super::*;
use crate::Update;
use crate::testing::ORIGIN;

fn serial(number: u64) -> Serial {
    Serial { origin: ORIGIN.daemon, number }
}

pub(super) fn progress(cause: Option<Cause>, count: u64) -> Record {
    let reached = Reached::Counts { counts: Counts::from_iter([serial(count)]), is_exact: true };
    Record::Progress(Progress { doubt: cause.map(|cause| (cause, 0)), reached })
}

impl Test {
    pub(super) async fn accept_follow(&self, answer: Record) -> (ScriptedDaemon, Frame, Follow) {
        let mut daemon = self.accept().await;
        let start = daemon.receive().await.unwrap();
        let LaterOperation::Follow(follow) = parse(&start.payload).unwrap() else { panic!("another operation") };
        daemon.ok(&start, answer.encode()).await;
        (daemon, start, follow)
    }

    async fn follow(&self) -> (Subscription, ScriptedDaemon, Frame) {
        let subscribe = self.client.subscribe(vec!["news".parse().unwrap()]);
        let (subscription, (daemon, start, _)) = tokio::join!(subscribe, self.accept_follow(progress(None, 4)));
        (subscription.unwrap(), daemon, start)
    }
}

/// Waits until the reason for doubt changes, and returns it.
async fn next_reason(subscription: &mut Subscription) -> Option<&'static str> {
    let reason = |subscription: &Subscription| subscription.doubt().map(|doubt| doubt.reason());
    let before = reason(subscription);
    while reason(subscription) == before {
        subscription.next_update().await.unwrap().unwrap();
    }
    reason(subscription)
}

#[tokio::test]
async fn a_checkpoint_resumes_with_its_counts() {
    let test = Test::new();
    let (mut subscription, mut daemon, start) = test.follow().await;
    assert!(subscription.is_current());
    let numbered = Record::Numbered(Label { serial: serial(6), continues: false }, message(1, b"hello").encode());
    daemon.push(&start, &numbered).await;
    assert!(matches!(subscription.next_update().await, Some(Ok(Update::Event(Event::Message(_))))));
    let checkpoint = subscription.checkpoint().to_string().parse().unwrap();
    let resume = test.client.resume(vec!["news".parse().unwrap()], checkpoint);
    let (resumed, (_daemon, _, follow)) = tokio::join!(resume, test.accept_follow(progress(Some(Cause::Behind), 6)));
    assert_eq!(follow.counts, Some(Counts::from_iter([serial(6)])));
    assert!(follow.since_ms.is_some() && !resumed.unwrap().is_current());
}

#[tokio::test(start_paused = true)]
async fn doubt_comes_from_the_daemon_from_silence_and_while_reconnecting() {
    let test = Test::new();
    let (mut subscription, mut daemon, start) = test.follow().await;
    for (cause, want) in [(Some(Cause::Partition), Some("partition")), (None, None)] {
        daemon.push(&start, &progress(cause, 4)).await;
        assert_eq!(next_reason(&mut subscription).await, want);
    }
    assert_eq!(next_reason(&mut subscription).await, Some("disconnected"));
    daemon.push(&start, &progress(None, 4)).await;
    // A cut may have held that up, so it takes another session to be current.
    let (reason, again) = tokio::join!(next_reason(&mut subscription), test.accept_follow(progress(None, 4)));
    assert_eq!(reason, None);
    drop((daemon, again, test.listener));
    assert_eq!(next_reason(&mut subscription).await, Some("disconnected"));
}

/// Its session sends no ping meanwhile, so the daemon had no reason to say anything.
#[tokio::test(start_paused = true)]
async fn a_subscription_that_was_not_polled_asks_before_it_doubts() {
    let test = Test::new();
    let (mut subscription, _daemon, _) = test.follow().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(tokio::time::timeout(Duration::from_secs(2), subscription.next()).await.is_err());
    assert!(subscription.is_current());
}
