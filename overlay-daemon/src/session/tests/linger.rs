//! Which subscribers wait for their messages, in virtual time.

use tokio::time::{Instant, advance};

use super::*;
use crate::session::linger::{LINGER, MIN_EVENTS};

/// The streams of a session have the ids 3, 5, 7 and so on.
async fn open(daemon: &mut Daemon, operations: Vec<Operation>) -> Client {
    let mut client = daemon.connect();
    assert_eq!(client.request(&hello()).await, 200);
    for (corr_id, operation) in (3..).step_by(2).zip(operations) {
        let start = frame(Flags::START, AppProto::PUBSUB, corr_id, json(&operation));
        assert_eq!(client.request(&Frame { cap: daemon.token.clone(), ..start }).await, 200);
    }
    client
}

/// A publisher that sends some messages at once, and waits until they have arrived.
#[derive(Clone, Copy, Debug)]
struct Load {
    messages_at_once: usize,
    message_bytes: usize,
    /// The subscriptions of the receiving session, each of which gets every message.
    subscriptions: usize,
    /// The time before each round.
    pause: Duration,
}

const BUSY: Load =
    Load { messages_at_once: 2 * MIN_EVENTS, message_bytes: 100, subscriptions: 1, pause: Duration::ZERO };
const ROUNDS: usize = 5;

/// The time that each round takes, from publishing to the last arrival.
async fn delays(load: Load) -> Vec<Duration> {
    let mut daemon = Daemon::new();
    let subscribe = Operation::subscribe(vec!["news".parse().unwrap()]);
    let mut subscriber = open(&mut daemon, vec![subscribe; load.subscriptions]).await;
    let mut publisher = open(&mut daemon, vec![Operation::publish("news".parse().unwrap())]).await;
    let message = frame(Flags::default(), AppProto::PUBSUB, 3, Publish::message(vec![7; load.message_bytes]).encode());
    let messages = codec::encoded(&message).unwrap().repeat(load.messages_at_once);

    let mut delays = Vec::new();
    for _ in 0..ROUNDS {
        advance(load.pause).await;
        let began = Instant::now();
        publisher.stream.write_all(&messages).await.unwrap();
        let mut missing = load.messages_at_once * load.subscriptions;
        while missing > 0 {
            let event = subscriber.receive().await.unwrap();
            missing -= usize::from(matches!(Record::decode(event.payload), Some(Record::Message { .. })));
        }
        delays.push(began.elapsed());
    }
    delays
}

#[tokio::test(start_paused = true)]
async fn a_busy_subscription_gets_its_messages_a_moment_later() {
    assert_eq!(delays(BUSY).await[1..], [LINGER; ROUNDS - 1]);
}

#[tokio::test(start_paused = true)]
async fn no_other_subscription_waits() {
    let publisher_waits_for_each = Load { messages_at_once: 1, ..BUSY };
    let loads = [
        publisher_waits_for_each,
        Load { subscriptions: 2 * MIN_EVENTS, ..publisher_waits_for_each },
        Load { messages_at_once: MIN_EVENTS - 1, ..BUSY },
        // A quiet topic with bursts.
        Load { pause: 100 * LINGER, ..BUSY },
        Load { message_bytes: 3_000, ..BUSY },
    ];
    for load in loads {
        assert_eq!(delays(load).await, [Duration::ZERO; ROUNDS], "{load:?}");
    }
}
