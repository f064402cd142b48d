//! One engine, and what it tells a subscriber: positions, gaps, and whether it is current.

use overlay_protocol::counts::{Cause, MAX_LISTED};
use overlay_protocol::record::{Contact, Count, Item, PageEntry, Retirement, Row, Stage, Trace};

use super::scripted::*;
use super::subscriber::{NOTHING, OWN, Subscriber, counts};
use super::*;

/// An engine with two links. [`ORIGIN`] runs, and is a peer of the first.
pub(super) fn with_origin() -> Scripted {
    let mut test = Scripted::new(2);
    let Peer { origin, name } = peer(LINK_A);
    let own = (Name(1), Contact::Live(OWN));
    let of_peer = Row {
        excluded_node: None,
        excluded_zone: None,
        origin,
        version: 2,
        name,
        stage: Stage::Running,
        peers: vec![own, (Name(99), Contact::Live(ORIGIN))],
    };
    let row = Row { origin: ORIGIN, name: Name(99), peers: vec![(name, Contact::Live(origin))], ..of_peer.clone() };
    test.tell(
        LINK_A,
        vec![Item::Count(Count { origin: ORIGIN, ..Count::default() }), Item::Row(of_peer), Item::Row(row)],
    );
    test.run(1_000);
    test
}

/// The peer of [`LINK_B`] retires the origin of `last`. The retirement takes `number` in that peer's own sequence.
pub(super) fn retirement(number: u64, last: Serial) -> Item {
    let entry = Serial { origin: peer(LINK_B).origin, number };
    Item::Retirement(Retirement { entry, last, version: 9, generation: number, is_settled: false })
}

#[test]
fn a_position_stays_before_a_hole() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    assert_eq!(subscriber.counts, Some(counts(&[(OWN, 0)])));
    for n in [1, 3] {
        test.push_numbered(LINK_A, n, &message(n));
    }
    assert_eq!(subscriber.read(&mut test), ["1", "ahead"]);
    assert_eq!(subscriber.count(ORIGIN), Some(1));
    assert!(!subscriber.is_exact);
    assert_eq!(
        Subscriber::from_now(&mut test, "*").read(&mut test),
        ["ahead"],
        "its first position doesn't cover that"
    );
    test.push_numbered(LINK_A, 2, &message(2));
    assert_eq!(subscriber.read(&mut test), ["2"]);
    assert_eq!(subscriber.count(ORIGIN), Some(3));
    assert!(subscriber.is_exact);
    test.run(1_000);
    for (count, expected) in [(0, &["1", "ahead", "2"][..]), (2, &["ahead"]), (3, &[]), (7, &[])] {
        let mut resumed = Subscriber::resuming(&mut test, "*", &[(ORIGIN, count)]);
        assert_eq!(resumed.cause, Some(Cause::Behind));
        assert_eq!(resumed.read(&mut test), expected, "{count}");
        assert_eq!(resumed.count(ORIGIN), Some(count.max(3)));
        assert_eq!(resumed.cause, None);
    }
}

#[test]
fn only_evicted_topics_have_a_gap() {
    let mut test = with_origin();
    test.push_numbered(LINK_A, 1, &message_on("quiet", 1));
    for n in 2..=500 {
        test.push_numbered(LINK_A, n, &message_on(&format!("busy.{n:059}"), n));
    }
    test.run(EVICTED_AFTER_MS);
    for (topic, count, expected) in
        [("quiet", 0, &["gap quiet"][..]), ("quiet", 1, &[]), ("never", 0, &[]), ("busy.*", 1, &["gap *"])]
    {
        let mut subscriber = Subscriber::resuming(&mut test, topic, &[(ORIGIN, count)]);
        assert_eq!(subscriber.read(&mut test), expected, "{topic} {count}");
        assert_eq!(subscriber.count(ORIGIN), Some(500));
    }

    // With this many topics, the summary of the evicted messages has to forget the oldest ones.
    for n in 501..=900 {
        test.push_numbered(LINK_A, n, &message_on(&format!("busy.{n:059}"), n));
    }
    test.run(EVICTED_AFTER_MS);
    for (count, expected) in [(1, &["gap never"][..]), (400, &[])] {
        let mut subscriber = Subscriber::resuming(&mut test, "never", &[(ORIGIN, count)]);
        assert_eq!(subscriber.read(&mut test), expected, "{count}");
    }
    assert_eq!(test.engine.stats().lost, 0);
}

#[test]
fn what_one_peer_has_evicted_is_fetched_from_another() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::from_now(&mut test, "news");
    let trace = |topic: &str, number| Trace { topic: topic.parse().ok(), number, age_ms: 0 };
    let evicted = |number, traces| PageEntry::Evicted(Serial { origin: ORIGIN, number }, traces);
    for link in [LINK_A, LINK_B] {
        test.offer(link, 3);
    }
    test.run(300);
    assert_eq!(test.wants(LINK_A), [1..=3]);
    test.answer(LINK_A, vec![evicted(2, vec![trace("news", 2)]), entry(3, 0, &message(3))]);
    test.run(0);
    assert_eq!(subscriber.read(&mut test), NOTHING);
    assert_eq!(test.wants(LINK_B), [1..=3]);
    test.answer(LINK_B, vec![evicted(1, vec![trace("other", 1)]), entry(2, 0, &message(2)), entry(3, 0, &message(3))]);
    assert_eq!(subscriber.read(&mut test), ["2", "3"]);
    test.offer(LINK_B, 6);
    test.answer(
        LINK_B,
        vec![evicted(5, vec![trace("news", 4), trace("other", 1)]), PageEntry::Lost(ORIGIN, trace("other", 6))],
    );
    assert_eq!(subscriber.read(&mut test), ["gap news"]);
    assert_eq!(subscriber.count(ORIGIN), Some(6));
    assert_eq!(test.engine.stats().lost, 3);
}

#[test]
fn what_the_log_has_before_an_evicted_range_is_still_delivered() {
    let mut test = with_origin();
    for n in [1, 2] {
        test.push_numbered(LINK_A, n, &message(n));
    }
    test.offer(LINK_A, 9);
    let trace = Trace { topic: "news".parse().ok(), number: 9, age_ms: 0 };
    test.answer(LINK_A, vec![PageEntry::Evicted(Serial { origin: ORIGIN, number: 9 }, vec![trace])]);
    assert_eq!(Subscriber::resuming(&mut test, "*", &[(ORIGIN, 1)]).read(&mut test), ["gap news", "2"]);
}

#[test]
fn a_daemon_that_leaves_hands_over_what_is_ahead_of_a_hole() {
    let mut test = Scripted::new(2);
    let origin = peer(LINK_A).origin;
    test.receive(LINK_A, numbered(Serial { origin, number: 2 }, &message(1))).unwrap();
    assert!(!test.engine.leave(test.now, &mut test.out));
    test.tell(LINK_B, vec![Item::Count(Count { origin: OWN, have: 1, ..Count::default() })]);
    assert!(test.engine.leave(test.now, &mut test.out));
}

#[test]
fn a_message_that_comes_after_its_successor_is_reported() {
    let mut test = with_origin();
    let mut chain = Chain::new(1);
    let mut subscriber = Subscriber::from_now(&mut test, "news");
    let messages = ["1", "2", "3"].map(|payload| chain.next(payload));
    test.push_numbered(LINK_A, 3, &messages[2]);
    test.run(11_000);
    assert_eq!(subscriber.read(&mut test), ["ahead"]);
    assert_eq!(subscriber.count(ORIGIN), None);
    test.answer(LINK_A, vec![entry(1, 12_000, &messages[0]), entry(2, 12_000, &messages[1])]);
    assert_eq!(subscriber.read(&mut test), ["gap news"]);
    assert_eq!(subscriber.count(ORIGIN), Some(3));
}

#[test]
fn a_retirement_is_passed_after_its_origin_and_then_stands_for_it() {
    let mut test = Scripted::new(2);
    let author = peer(LINK_B).origin;
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    test.push_numbered(LINK_A, 1, &message(1));
    test.tell(LINK_B, vec![retirement(1, Serial { origin: ORIGIN, number: 2 })]);
    test.run(1_000);
    assert_eq!(subscriber.read(&mut test).len(), 1);
    assert_eq!(subscriber.count(author), None);
    test.push_numbered(LINK_A, 2, &message(2));
    test.run(1_000);
    subscriber.read(&mut test);
    assert_eq!(subscriber.count(author), Some(1));
    assert_eq!(subscriber.count(ORIGIN), Some(2), "others may not know of the retirement yet");
    test.run(11_000);
    subscriber.read(&mut test);
    assert_eq!(subscriber.counts, Some(counts(&[(OWN, 0), (author, 1)])));
    assert_eq!(Subscriber::resuming(&mut test, "*", &[(OWN, 0), (author, 1)]).read(&mut test), NOTHING);
    assert_eq!(Subscriber::resuming(&mut test, "*", &[(OWN, 0)]).read(&mut test), ["1", "2"]);
    test.push_numbered(LINK_A, 3, &message(3));
    assert_eq!(subscriber.read(&mut test).len(), 1);
    assert_eq!(subscriber.count(ORIGIN), Some(3), "more of the retired origin has turned up");
}

#[test]
fn a_position_before_a_forgotten_retirement_has_a_gap() {
    let mut test = Scripted::new(2);
    let author = peer(LINK_B).origin;
    let retire = |n: u64| retirement(n, Serial { origin: Incarnation(1_000 + n), number: 0 });
    for n in 1..=4_096 {
        test.tell(LINK_B, vec![retire(n)]);
    }
    test.run(12_000);
    let resume = |test: &mut Scripted, count| Subscriber::resuming(test, "*", &[(author, count)]).read(test);
    assert_eq!(resume(&mut test, 0), NOTHING);

    // One more retirement makes the ledger forget the first, even though that is told again.
    test.tell(LINK_B, vec![retire(4_097), retire(1)]);
    assert!(test.engine.cx().ledger(TENANT).unwrap().sequence(Incarnation(1_001)).is_none());
    assert_eq!(resume(&mut test, 0), ["gap *"]);
    assert_eq!(resume(&mut test, 1), NOTHING);
}

#[test]
fn an_unknown_origin_is_waited_for_and_then_reported() {
    let mut test = Scripted::new(2);
    test.run(10_000);
    // The daemon will hear of the first origin in time, and never of the second.
    let mut known_in_time = Subscriber::resuming(&mut test, "*", &[(ORIGIN, 1)]);
    let mut never_known = Subscriber::resuming(&mut test, "*", &[(Incarnation(7), 1)]);
    test.run(4_000);
    assert_eq!(never_known.read(&mut test), NOTHING);
    assert_eq!(never_known.cause, Some(Cause::UnknownPosition));
    assert_eq!(never_known.count(Incarnation(7)), Some(1));
    for n in [1, 2] {
        test.push_numbered(LINK_A, n, &message(n));
    }
    test.run(1_000);
    assert_eq!(known_in_time.read(&mut test), ["2"]);
    assert_eq!(known_in_time.cause, None);
    assert_eq!(never_known.read(&mut test), ["gap *"]);
    assert_eq!(never_known.cause, None);
    assert_eq!(never_known.count(Incarnation(7)), None);
}

#[test]
fn a_long_position_keeps_what_is_unknown() {
    let mut test = Scripted::new(2);
    for n in 100..200 {
        test.receive(LINK_A, numbered(Serial { origin: Incarnation(n), number: 1 }, &message(n))).unwrap();
    }
    let mut subscriber = Subscriber::resuming(&mut test, "other", &[(Incarnation(999), 1)]);
    subscriber.read(&mut test);
    assert_eq!(subscriber.count(Incarnation(999)), Some(1));
    assert_eq!(subscriber.count(OWN), Some(0));
    assert!(!subscriber.is_exact);
    assert_eq!(subscriber.counts.unwrap().len(), MAX_LISTED);
}

#[test]
fn what_a_lost_peer_has_left_ahead_of_a_hole_gets_a_number_here() {
    let mut test = Scripted::new(2);
    let origin = peer(LINK_A).origin;
    test.receive(LINK_A, numbered(Serial { origin, number: 2 }, &message(1))).unwrap();
    test.engine.handle_link_down(test.links[LINK_A], &mut test.out);
    test.run(1_000);
    let mut told = Vec::new();
    for record in test.sent(LINK_B) {
        if let Record::Table(table) = record {
            told.extend(table.items);
        }
    }
    assert!(told.iter().any(|item| matches!(item, Item::Count(Count { origin: OWN, have: 1, heard: 1, .. }))));
    assert_eq!(Subscriber::resuming(&mut test, "*", &[(OWN, 0)]).read(&mut test), ["ahead"]);
    assert_eq!(Subscriber::resuming(&mut test, "*", &[(OWN, 1)]).read(&mut test), NOTHING);
}

#[test]
fn what_was_heard_of_and_is_not_offered_is_reported() {
    let mut test = Scripted::new(2);
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    test.push_numbered(LINK_A, 1, &message(1));
    test.tell(LINK_A, vec![Item::Count(Count { origin: ORIGIN, have: 1, heard: 3, ..Count::default() })]);
    test.run(4_000);
    assert_eq!(subscriber.read(&mut test), ["1"]);
    test.run(3_000);
    assert_eq!(subscriber.read(&mut test), ["gap *"]);
    assert_eq!(subscriber.count(ORIGIN), Some(3));
    assert_eq!(Subscriber::resuming(&mut test, "*", &[(OWN, 0)]).read(&mut test), ["gap *", "1"]);
}

/// Whoever waits for this daemon to be ready before starting its peers waits for seconds, not for ever.
#[test]
fn a_daemon_alone_becomes_ready_and_serves_once_it_has_no_peers() {
    let mut test = Scripted::starting(1);
    test.engine.handle_link_down(test.links[LINK_A], &mut test.out);
    test.engine = Engine::new(OWN, Name(1), test.engine.cx().config.clone(), &[TENANT], vec![peer(LINK_A).name], START);
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    assert!(test.engine.is_starting(START.after(4_999)));
    assert!(!test.engine.is_starting(START.after(5_000)));
    test.run(60_000);
    assert_eq!(subscriber.read(&mut test), NOTHING);
    assert_eq!(subscriber.cause, Some(Cause::Isolated));
    assert_eq!(subscriber.count(OWN), None);
    test.engine.handle_peers(Vec::new(), test.now);
    test.run(200);
    assert_eq!(subscriber.read(&mut test), NOTHING);
    assert_eq!(subscriber.cause, None);
    assert_eq!(subscriber.count(OWN), Some(0));
}

#[test]
fn a_checksum_that_differs_is_suspect_only_if_the_peer_has_skipped_nothing() {
    for (base, expected) in [(0, &[1..=3][..]), (1, &[])] {
        let mut test = with_origin();
        for n in 1..=3 {
            test.push_numbered(LINK_A, n, &message(n));
        }
        let count = Count { origin: ORIGIN, base, have: 3, heard: 3, sum: 1, ..Count::default() };
        test.tell(LINK_A, vec![Item::Count(count)]);
        test.run(100);
        assert_eq!(test.wants(LINK_A), expected, "{base}");
    }
}

#[test]
fn a_checksum_adds_up_the_ids() {
    let mut test = with_origin();
    for n in 1..=3 {
        test.push_numbered(LINK_A, n, &message(n));
    }
    let first_bytes = |message: &Arc<Message>| u32::from_be_bytes(*message.id.0.first_chunk().unwrap());
    let sum = test.delivered().iter().map(first_bytes).fold(0, u32::wrapping_add);
    test.run(EVICTED_AFTER_MS);
    let sequence = test.engine.cx().ledger(TENANT).unwrap().sequence(ORIGIN).unwrap();
    assert_eq!(sequence.last_evicted(), 3);
    assert_eq!(sequence.checksum_at(2), None);
    assert_eq!(sequence.checksum_at(3), Some(sum));
}

#[test]
fn a_skip_takes_exactly_its_range() {
    let mut test = with_origin();
    for n in [1, 2, 4, 6] {
        test.push_numbered(LINK_A, n, &message(n));
    }
    let ledger = test.engine.cx_mut().ledgers.get_mut(&TENANT).unwrap();
    for (number, expected_base, expected_have, expected_ahead) in [(1, 1, 2, &[4, 6][..]), (4, 4, 4, &[6])] {
        ledger.skip(Serial { origin: ORIGIN, number }, &[], START);
        let sequence = ledger.sequence(ORIGIN).unwrap();
        let ahead: Vec<u64> = sequence.ahead().map(|(number, _)| number).collect();
        assert_eq!(sequence.base(), expected_base);
        assert_eq!(sequence.have(), expected_have);
        assert_eq!(ahead, expected_ahead);
    }
}

#[test]
fn an_answer_with_a_message_that_is_evicted_meanwhile_brings_nothing() {
    let mut test = with_origin();
    test.configure(|config| config.dedupe_entries = 2);
    for n in 1..=3 {
        test.push_numbered(LINK_A, n, &message(n));
    }
    test.discard_deliveries();
    test.answer(LINK_A, vec![entry(1, 0, &message(1))]);
    assert!(test.engine.poll_delivery().is_none());
}
