//! Which subscribers wait for their messages, in virtual time.

use tokio::time::{Instant, sleep};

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

/// In each round, some messages are published at once. The next round begins when they have arrived.
#[derive(Clone, Copy, Debug)]
struct Load {
    messages_at_once: usize,
    message_bytes: usize,
    /// The subscriptions of the receiving session, each of which gets every message.
    subscriptions: usize,
    /// The time before every second round.
    pause: Duration,
    lane_depth_frames: u32,
    /// Whether the receiving session publishes the messages itself, and so gets their answers too.
    is_one_session: bool,
}

const BUSY: Load = Load {
    messages_at_once: 2 * MIN_EVENTS,
    message_bytes: 100,
    subscriptions: 1,
    pause: Duration::ZERO,
    lane_depth_frames: 256,
    is_one_session: false,
};
const ROUNDS: usize = 5;

/// The time that each round takes, from publishing to the last arrival.
async fn delays(load: Load) -> Vec<Duration> {
    let mut daemon = Daemon::with(|config| config.gossip.lane_depth_frames = load.lane_depth_frames);
    let subscribe = Operation::subscribe(vec!["news".parse().unwrap()]);
    let publish = Operation::publish("news".parse().unwrap());
    let mut subscriber = open(&mut daemon, [vec![publish.clone()], vec![subscribe; load.subscriptions]].concat()).await;
    // One session for each message, since a small lane also limits the answers that a publisher may wait for.
    let mut publishers = Vec::new();
    for _ in 0..load.messages_at_once {
        publishers.push(open(&mut daemon, vec![publish.clone()]).await);
    }
    let message = frame(Flags::default(), AppProto::PUBSUB, 3, Publish::message(vec![7; load.message_bytes]).encode());

    let mut delays = Vec::new();
    for round in 0..ROUNDS {
        if round % 2 == 0 {
            sleep(load.pause).await;
        }
        let began = Instant::now();
        for other in &mut publishers {
            let publisher = if load.is_one_session { &mut subscriber } else { other };
            assert!(publisher.send(&message).await);
        }
        let mut missing = load.messages_at_once * load.subscriptions;
        while missing > 0 {
            let event = subscriber.receive().await.unwrap_or_else(|| panic!("{missing} are missing: {load:?}"));
            if event.flags.has(Flags::EVENT) && matches!(Record::decode(event.payload), Some(Record::Message { .. })) {
                missing -= 1;
            }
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
        // A quiet topic with pairs of bursts.
        Load { pause: 100 * LINGER, ..BUSY },
        Load { message_bytes: 3_000, ..BUSY },
        Load { is_one_session: true, ..BUSY },
    ];
    for load in loads {
        assert_eq!(delays(load).await, [Duration::ZERO; ROUNDS], "{load:?}");
    }
}

/// Each round takes six full batches or more. Only the last one leaves no backlog.
#[tokio::test(start_paused = true)]
async fn a_subscription_catches_up_without_waiting() {
    let delays = delays(Load { lane_depth_frames: 8, messages_at_once: 48, ..BUSY }).await;
    assert!(delays.iter().all(|delay| *delay <= LINGER), "{delays:?}");
}
