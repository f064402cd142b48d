//! A subscription and what its daemons send.

use super::*;
use crate::client::subscriber::flows::{FlowMessage, Flows, Novelty};
use crate::control::{Follow, LaterOperation, START_DELAY_MS, parse};
use crate::record::{MIN_DAEMON_VERSION, VERSION};

const DAEMON: Option<Incarnation> = Some(Incarnation(1));

fn progress(cause: Option<Cause>, reached: Reached) -> Record {
    Record::Progress(Progress { doubt: cause.map(|cause| (cause, 0)), reached })
}

fn reached(pairs: &[(u64, u64)]) -> Reached {
    Reached::Counts { counts: counts(pairs), is_exact: true }
}

fn new(start: Start) -> SubscriptionState {
    SubscriptionState::new(TenantId(0), vec!["news".parse().unwrap()], start, at(0))
}

/// Begins a session, in which the daemon gives this answer. Returns what the subscription has asked for.
fn connect(subscription: &mut SubscriptionState, daemon: Option<Incarnation>, answer: &Record, ms: u64) -> Follow {
    let LaterOperation::Follow(follow) = parse(&subscription.request(daemon, VERSION, at(ms))).unwrap() else {
        panic!("another operation")
    };
    subscription.handle_answer(answer.encode(), at(ms)).unwrap();
    follow
}

/// A subscription that is connected and current.
fn current() -> SubscriptionState {
    let mut subscription = new(Start::Now);
    let follow = connect(&mut subscription, DAEMON, &progress(None, reached(&[(1, 0)])), 0);
    assert_eq!(follow.counts, None);
    assert_eq!(follow.since_ms, None);
    assert_eq!(follow.after, None);
    subscription
}

/// A subscription that has begun at a daemon which is still starting.
fn uncounted(start: Start) -> SubscriptionState {
    let mut subscription = new(start);
    connect(&mut subscription, DAEMON, &progress(Some(Cause::Starting), Reached::Uncounted), 0);
    subscription
}

/// Sends records to a subscription. Returns what it hands out: the number of each message, and `gap2` for a gap of two.
/// A gap of unknown size is `gap0`.
fn send(subscription: &mut SubscriptionState, records: &[Record], ms: u64) -> String {
    let mut events = Vec::new();
    for record in records {
        subscription.handle_event(record.encode(), at(ms)).unwrap();
        while let Some(event) = subscription.poll_event(at(ms)) {
            events.push(match event {
                Event::Message(message) => message.envelope.number.to_string(),
                Event::Gap { missed, .. } => format!("gap{missed}"),
            });
        }
    }
    events.join(" ")
}

/// The counts of its position, and whether they are exact.
fn counts_and_exactness(subscription: &SubscriptionState) -> (Option<Counts>, bool) {
    let position = subscription.position(at(0));
    (position.counts, position.is_exact)
}

/// Runs its timer at this time, and returns the cause of its doubt.
fn cause_at(subscription: &mut SubscriptionState, ms: u64) -> Option<Cause> {
    subscription.handle_timeout(at(ms));
    subscription.doubt().map(|doubt| doubt.cause)
}

#[test]
fn numbered_messages_raise_the_counts_and_others_make_them_inexact() {
    let mut subscription = current();
    assert_eq!(send(&mut subscription, &[numbered(serial(2, 5), &message(1))], 0), "1");
    assert_eq!(counts_and_exactness(&subscription), (Some(counts(&[(1, 0), (2, 5)])), true));
    for overtaking in [message(2), Record::Gap { missed: 1, topic: None }] {
        send(&mut subscription, &[progress(None, reached(&[(2, 6)])), overtaking], 0);
        assert_eq!(counts_and_exactness(&subscription), (Some(counts(&[(2, 6)])), false));
    }
    assert_eq!(send(&mut subscription, &[numbered(serial(2, 7), &message(2))], 0), "");
    send(&mut subscription, &[progress(None, Reached::Unchanged)], 0);
    assert_eq!(counts_and_exactness(&subscription), (Some(counts(&[(2, 7)])), false));
    send(&mut subscription, &[progress(None, Reached::Uncounted), numbered(serial(2, 8), &message(3))], 0);
    assert_eq!(counts_and_exactness(&subscription), (None, false));
}

#[test]
fn a_full_position_lists_no_further_origin() {
    let mut subscription = current();
    let full = Vec::from_iter((0..MAX_LISTED as u64).map(|origin| (origin, 1)));
    send(&mut subscription, &[progress(None, reached(&full)), numbered(serial(0, 1), &message(1))], 0);
    assert_eq!(counts_and_exactness(&subscription), (Some(counts(&full)), true));
    send(&mut subscription, &[numbered(serial(999, 1), &message(2))], 0);
    assert_eq!(counts_and_exactness(&subscription), (Some(counts(&full)), false));
}

#[test]
fn numbers_that_their_publisher_has_given_up_are_no_gap() {
    let after_giving_up = |number, last_accepted| {
        let envelope =
            Envelope { previous: MessageId::given_up(last_accepted), ..(*envelope(number, b"hello")).clone() };
        Record::Message { origin: ORIGIN, envelope: Arc::new(envelope), payload: "hello".into() }
    };
    let records = [message(1), after_giving_up(4, 1), message(3), after_giving_up(9, 6)];
    assert_eq!(send(&mut current(), &records, 0), "1 4 gap2 9");
}

#[test]
fn after_a_pause_only_a_daemon_that_has_sent_its_backlog_renews_the_deadline() {
    let mut subscription = current();
    subscription.handle_unpolled(60_000);
    connect(&mut subscription, DAEMON, &progress(Some(Cause::Behind), Reached::Unchanged), 60_000);
    assert_eq!(subscription.doubt(), None, "the grace period of a restart has not begun");
    assert_eq!(subscription.current_until_unix_ms(at(60_000)), EPOCH + 60_000);
    send(&mut subscription, &[progress(None, reached(&[(1, 0)]))], 60_100);
    assert_eq!(subscription.current_until_unix_ms(at(60_100)), EPOCH + 70_000);
}

#[test]
fn exact_counts_are_sent_without_the_last_message() {
    let mut subscription = current();
    send(&mut subscription, &[numbered(serial(1, 1), &message(1))], 0);
    let follow = connect(&mut subscription, DAEMON, &progress(None, Reached::Unchanged), 0);
    assert_eq!((follow.counts, follow.after), (Some(counts(&[(1, 1)])), None));
}

#[test]
fn only_a_daemon_that_has_sent_its_counts_vouches_for_the_position() {
    let mut subscription = current();
    assert_eq!(subscription.counting_daemon(), DAEMON);
    connect(&mut subscription, Some(Incarnation(2)), &progress(None, Reached::Unchanged), 0);
    assert_eq!(subscription.counting_daemon(), None);
}

#[test]
fn the_position_passes_a_message_only_when_it_is_handed_out() {
    let mut subscription = current();
    send(&mut subscription, &[message(1)], 0);
    subscription.handle_event(numbered(serial(1, 9), &message(4)).encode(), at(0)).unwrap();
    assert_eq!(subscription.poll_event(at(0)), Some(Event::Gap { missed: 2, topic: Some(news()) }));
    let follow = connect(&mut subscription, DAEMON, &progress(None, Reached::Unchanged), 0);
    assert_eq!(follow.counts, Some(counts(&[(1, 0)])));
    assert_eq!(follow.after, Some(envelope(1, b"hello").id(TenantId(0))));
    assert_eq!(send(&mut subscription, &[numbered(serial(1, 9), &message(4))], 0), "4");
    let follow = connect(&mut subscription, Some(Incarnation(2)), &progress(None, Reached::Unchanged), 300);
    assert_eq!(follow.counts, Some(counts(&[(1, 9)])));
    assert_eq!(follow.after, None);
    assert_eq!(follow.since_ms, Some(300 + START_DELAY_MS));
}

#[test]
fn each_message_comes_once_or_is_reported_once() {
    // The empty text is no valid topic, so `gap("")` is a gap on any topic.
    let gap = |topic: &str| Record::Gap { missed: 0, topic: topic.parse().ok() };
    for (records, expected) in [
        (vec![message(5), message(6), message(5), message(9), message(7)], "5 6 gap2 9"),
        (vec![message(1), gap("news"), message(4), message(6)], "1 gap0 4 gap1 6"),
        (vec![message(1), gap(""), message(2), message(4)], "1 gap0 2 gap1 4"),
        (vec![message(1), gap("other"), message(4)], "1 gap0 gap2 4"),
        (vec![message(5), message(3), message(4), message(6)], "5 gap0 6"),
        (vec![message(1), gap(""), message(4), message(3)], "1 gap0 4 gap0"),
    ] {
        assert_eq!(send(&mut current(), &records, 0), expected);
        assert_eq!(send(&mut uncounted(Start::Now), &records, 0), expected);
    }
}

#[test]
fn without_counts_an_earlier_message_is_no_gap_only_if_the_first_daemon_must_have_had_it() {
    for (first, earlier, expected) in [
        (numbered(serial(1, 9), &message(5)), numbered(serial(1, 8), &message(4)), "6"),
        (numbered(serial(1, 9), &message(5)), numbered(serial(2, 8), &message(4)), "gap0 6"),
        (message(5), numbered(serial(1, 8), &message(4)), "gap0 6"),
    ] {
        let mut subscription = uncounted(Start::Since(1_000));
        assert_eq!(send(&mut subscription, std::slice::from_ref(&first), 0), "5");
        connect(&mut subscription, Some(Incarnation(2)), &progress(Some(Cause::Behind), Reached::Unchanged), 0);
        assert_eq!(send(&mut subscription, &[earlier, first, message(6)], 0), expected);
    }
}

#[test]
fn only_a_saved_time_begins_with_a_gap() {
    for (start, expected) in [
        (Start::After(Position::uncounted(EPOCH, None)), "gap0 1"),
        (Start::After(Position::uncounted(EPOCH + 60_000, last_message(1))), "gap0 1"),
        (Start::After(exact_position(&[(1, 5)])), "1"),
        (Start::Since(60_000), "1"),
        (Start::Earlier { age_ms: 60_000, last: None }, "1"),
    ] {
        let mut subscription = new(start);
        // The first session ends before the application has read anything.
        for ms in [0, 100] {
            connect(&mut subscription, DAEMON, &progress(Some(Cause::Behind), Reached::Unchanged), ms);
        }
        assert_eq!(send(&mut subscription, &[message(1)], 100), expected);
    }
}

#[test]
fn the_least_recent_flow_is_evicted() {
    let mut flows = Flows::new(2);
    let insert = |publisher| {
        let publisher = PublisherId([publisher; 16]);
        flows.insert(FlowMessage { publisher, topic: &news(), number: 1, skips: 0, serial: None, is_counted: true })
    };
    let novelties = [1, 2, 1, 3, 1].map(insert);
    assert_eq!(novelties, [Novelty::New, Novelty::New, Novelty::Repeated, Novelty::New, Novelty::Repeated]);
    assert_eq!(flows.bytes(), 2 * 180);
}

#[test]
fn the_time_advances_only_while_the_subscription_is_current() {
    let origin = Origin { time_ms: EPOCH + 70_000, ..ORIGIN };
    let late = Record::Message { origin, envelope: envelope(1, b""), payload: Bytes::new() };
    for (cause, reached, advances) in [
        (None, reached(&[(1, 0)]), true),
        (None, Reached::Uncounted, false),
        (Some(Cause::Partition), Reached::Unchanged, false),
        (Some(Cause::Behind), Reached::Unchanged, false),
    ] {
        let mut subscription = current();
        // The Progress that comes with the answer to a ping does not outdate that ping.
        send(&mut subscription, &[progress(cause, reached)], 60_001);
        subscription.handle_pong(Millis(60_000), at(60_001));
        assert_eq!(subscription.position(at(60_001)).unix_ms, EPOCH + if advances { 50_000 } else { 0 });
        send(&mut subscription, std::slice::from_ref(&late), 90_000);
        // A ping in the millisecond of a message may have been sent before it.
        for sent in [89_000, 90_000] {
            subscription.handle_pong(Millis(sent), at(90_000));
        }
        assert_eq!(subscription.position(at(90_000)).unix_ms, EPOCH + if advances { 60_000 } else { 0 });
    }
}

#[test]
fn doubts_that_a_restart_causes_are_reported_late_and_others_at_once() {
    for cause in [Cause::Behind, Cause::Starting, Cause::UnknownPosition, Cause::Partition, Cause::Isolated] {
        let mut subscription = current();
        let is_urgent = matches!(cause, Cause::Partition | Cause::Isolated);
        send(
            &mut subscription,
            &[Record::Progress(Progress { doubt: Some((cause, 400)), reached: Reached::Unchanged })],
            1_000,
        );
        assert_eq!(cause_at(&mut subscription, 2_499), is_urgent.then_some(cause));
        assert_eq!(subscription.wants_another_daemon(), cause == Cause::Isolated);
        assert_eq!(cause_at(&mut subscription, 2_500), Some(cause));
        assert_eq!(subscription.doubt().unwrap().since_unix_ms, EPOCH + 600);
        assert_eq!(subscription.wants_another_daemon(), matches!(cause, Cause::Isolated | Cause::Starting));
    }
}

#[test]
fn a_quick_reconnect_says_nothing_and_a_slow_one_does() {
    let mut subscription = current();
    subscription.handle_disconnected(at(100));
    connect(&mut subscription, DAEMON, &progress(Some(Cause::Behind), Reached::Unchanged), 900);
    assert_eq!(cause_at(&mut subscription, 1_599), None);
    assert_eq!(subscription.poll_timeout(), Some(Millis(1_600)));
    send(&mut subscription, &[progress(None, Reached::Unchanged)], 1_599);
    assert_eq!(cause_at(&mut subscription, 2_000), None);
    subscription.handle_disconnected(at(3_000));
    assert_eq!(cause_at(&mut subscription, 4_500), Some(Cause::Disconnected));
    assert_eq!(subscription.doubt().unwrap().since_unix_ms, EPOCH + 1_599);
    assert_eq!(subscription.poll_timeout(), None);
}

#[test]
fn silence_lasts_until_a_new_session() {
    let mut subscription = current();
    subscription.handle_pong(Millis(1_000), at(1_000));
    assert_eq!(subscription.poll_timeout(), Some(Millis(8_500)));
    assert_ne!(cause_at(&mut subscription, 8_499), Some(Cause::Disconnected));
    subscription.handle_timeout(at(8_500));
    assert_eq!(subscription.doubt(), Some(Doubt { cause: Cause::Disconnected, since_unix_ms: EPOCH + 1_000 }));
    assert!(subscription.wants_another_daemon() && subscription.poll_timeout().is_none());
    subscription.handle_activity(at(9_000));
    assert_eq!(cause_at(&mut subscription, 9_000), Some(Cause::Disconnected));
    let held_back = subscription.handle_event(progress(None, Reached::Unchanged).encode(), at(9_000));
    assert_eq!(held_back, Err(InvalidEvent::Stale));
    connect(&mut subscription, DAEMON, &progress(None, Reached::Unchanged), 9_000);
    assert!(subscription.doubt().is_none() && !subscription.wants_another_daemon());
}

#[test]
fn only_a_timely_answer_keeps_a_subscription_current() {
    let mut subscription = current();
    for ms in (1_000..12_000).step_by(1_000) {
        send(&mut subscription, &[message(ms / 1_000), progress(None, Reached::Unchanged)], ms);
        subscription.handle_timeout(at(ms + 500));
        assert_eq!(subscription.doubt().map(|doubt| doubt.cause), (ms >= 9_000).then_some(Cause::Behind), "at {ms}");
    }
    assert!(!subscription.wants_another_daemon());
    subscription.handle_pong(Millis(7_000), at(12_000));
    assert_eq!(cause_at(&mut subscription, 12_000), Some(Cause::Behind));
    subscription.handle_pong(Millis(12_000), at(13_000));
    assert_eq!(cause_at(&mut subscription, 13_000), None);
    assert_eq!(subscription.poll_timeout(), Some(Millis(19_500)));
}

#[test]
fn a_late_answer_to_the_request_makes_no_subscription_current() {
    let mut subscription = new(Start::Now);
    subscription.request(DAEMON, VERSION, at(0));
    subscription.handle_answer(progress(None, Reached::Unchanged).encode(), at(9_000)).unwrap();
    assert_eq!(subscription.doubt().map(|doubt| doubt.cause), Some(Cause::Behind));
}

#[test]
fn a_subscription_without_counts_names_the_daemons_that_have_served_it() {
    let mut subscription = new(Start::Now);
    let answers = [
        progress(Some(Cause::Starting), Reached::Unchanged),
        progress(Some(Cause::Partition), Reached::Uncounted),
        progress(Some(Cause::Isolated), Reached::Unchanged),
        progress(Some(Cause::Isolated), Reached::Uncounted),
    ];
    for (daemon, answer) in (1..).zip(&answers) {
        connect(&mut subscription, Some(Incarnation(daemon)), answer, 0);
    }
    // A daemon of 0.12 would reject the member.
    let request = subscription.request(DAEMON, MIN_DAEMON_VERSION, at(0));
    assert!(matches!(parse(&request), Some(LaterOperation::Follow(Follow { visited: None, .. }))));

    let follow = connect(&mut subscription, DAEMON, &progress(None, reached(&[(1, 0)])), 0);
    assert_eq!(follow.visited, Some(counts(&[(2, 0), (4, 0)])));
    let follow = connect(&mut subscription, DAEMON, &progress(None, Reached::Unchanged), 0);
    assert_eq!(follow.visited, None);
}

#[test]
fn a_saved_position_is_not_current_until_a_daemon_says_so() {
    let mut subscription = new(Start::After(exact_position(&[(1, 5)])));
    assert!(subscription.doubt().is_some());
    let follow = connect(&mut subscription, DAEMON, &progress(Some(Cause::Behind), Reached::Unchanged), 0);
    assert_eq!(follow.counts, Some(counts(&[(1, 5)])));
    assert_eq!(cause_at(&mut subscription, 0), Some(Cause::Behind));
    subscription.request(DAEMON, VERSION, at(0));
    assert_eq!(subscription.handle_answer(Bytes::new(), at(0)), Err(InvalidEvent::Record));
}

#[test]
fn another_daemon_makes_an_inexact_position_exact_only_once_it_has_what_the_first_delivered() {
    let mut subscription = current();
    send(&mut subscription, &[message(1)], 0);
    subscription.handle_disconnected(at(1000));
    connect(&mut subscription, Some(Incarnation(2)), &progress(None, reached(&[(1, 0)])), 1000);
    for (cause, ms, is_exact) in [(None, 10_999, false), (Some(Cause::Partition), 11_000, false), (None, 11_000, true)]
    {
        send(&mut subscription, &[progress(cause, reached(&[(1, 0)]))], ms);
        assert_eq!(subscription.position(at(0)).is_exact, is_exact, "{cause:?} at {ms}");
    }
}

#[test]
fn skipped_numbers_are_counted_only_while_a_publisher_stays_at_one_origin() {
    let records = [(serial(1, 1), 1), (serial(1, 2), 4), (serial(2, 1), 9)];
    let records = records.map(|(serial, number)| numbered(serial, &message(number)));
    assert_eq!(send(&mut current(), &records, 0), "1 gap2 4 gap0 9");
}

#[test]
fn a_session_that_ends_at_an_exact_position_leaves_the_next_one_exact() {
    let mut subscription = current();
    connect(&mut subscription, Some(Incarnation(2)), &progress(None, reached(&[(1, 0)])), 100);
    assert_eq!(counts_and_exactness(&subscription), (Some(counts(&[(1, 0)])), true));
}

#[test]
fn a_thawed_subscription_is_not_current_whatever_it_finds_first() {
    type Finding = fn(&mut SubscriptionState);
    let findings: [(&str, Finding); 5] = [
        ("nothing", |_| {}),
        ("an old message", |thawed| drop(send(thawed, &[message(1)], 25_000))),
        ("an old progress", |thawed| drop(send(thawed, &[progress(None, Reached::Unchanged)], 25_000))),
        ("an old doubt", |thawed| drop(send(thawed, &[progress(Some(Cause::Behind), Reached::Unchanged)], 25_000))),
        ("the end of its session", |thawed| thawed.handle_disconnected(at(25_000))),
    ];
    let mut claims = Vec::new();
    for (case, find) in findings {
        for pinged_at in [5_000, 25_000] {
            let mut subscription = current();
            subscription.handle_ping(Millis(pinged_at));
            find(&mut subscription);
            if cause_at(&mut subscription, 25_000).is_none() {
                claims.push((case, pinged_at));
            }
        }
    }
    assert_eq!(claims, []);
}

#[test]
fn a_late_ping_is_excused_up_to_the_bound() {
    let mut subscription = current();
    subscription.handle_ping(Millis(9_500));
    assert_eq!(cause_at(&mut subscription, 9_999), None);
    assert_eq!(subscription.poll_timeout(), Some(Millis(10_000)));
    assert_eq!(cause_at(&mut subscription, 10_000), Some(Cause::Behind));
}

#[test]
fn a_thawed_subscription_keeps_its_session_and_is_current_with_the_next_answer() {
    let mut subscription = current();
    subscription.handle_ping(Millis(25_000));
    assert_eq!(cause_at(&mut subscription, 27_000), Some(Cause::Behind));
    assert!(!subscription.wants_another_daemon());
    subscription.handle_pong(Millis(25_000), at(27_000));
    assert_eq!(cause_at(&mut subscription, 27_000), None);
}

#[test]
fn a_slow_reader_is_excused_once_for_each_pause() {
    let mut subscription = current();
    subscription.handle_unpolled(60_000);
    subscription.handle_ping(Millis(60_000));
    assert_eq!(cause_at(&mut subscription, 62_000), None);
    assert_eq!(subscription.current_until_unix_ms(at(62_000)), EPOCH + 62_000);
    subscription.handle_pong(Millis(60_000), at(62_000));
    assert_eq!(subscription.current_until_unix_ms(at(62_000)), EPOCH + 70_000);
    subscription.handle_ping(Millis(70_000));
    assert_eq!(cause_at(&mut subscription, 70_000), Some(Cause::Behind));
}
