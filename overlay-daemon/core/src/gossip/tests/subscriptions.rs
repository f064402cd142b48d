//! One engine, and how a subscription reads its log: from where, how fast, and until when.

use super::follower::{Follower, OWN, counts};
use super::positions::{retirement, with_origin};
use super::scripted::*;
use super::*;
use crate::control::Follow;
use crate::counts::Cause;
use crate::record::{Contact, Item, Label, PageEntry, Reached, Row, Trace};

const NOTHING: [&str; 0] = [];

fn since(test: &mut Scripted, since_ms: u64) -> Follower {
    Follower::with(test, Follow { topics: vec!["*".parse().unwrap()], since_ms: Some(since_ms), ..Follow::default() })
}

fn lost(topic: &str, number: u64) -> PageEntry {
    PageEntry::Lost(ORIGIN, Trace { topic: topic.parse().ok(), number, age_ms: 0 })
}

/// Pushes a message whose publisher's previous one has another origin.
fn push_moved(test: &mut Scripted, number: u64, message: &Published) {
    let label = Label { continues: false, ..label(number) };
    test.receive(0, Record::Numbered(label, records_of(message)[0].encode())).unwrap();
}

#[test]
fn history_by_time_has_a_gap_only_for_what_is_gone_of_that_time() {
    let mut test = with_origin();
    for (number, topic, then_ms) in [(1, "oldest", 10_000), (2, "old", 100_000), (3, "news", 21_000)] {
        test.push_numbered(0, number, &message_on(topic, number));
        test.run(then_ms);
    }
    for (since_ms, want) in
        [(10_000, &[][..]), (60_000, &["3"]), (128_000, &["gap old", "3"]), (200_000, &["gap *", "3"])]
    {
        let mut follower = since(&mut test, since_ms);
        assert_eq!(follower.read(&mut test), want, "{since_ms}");
        assert_eq!((follower.told[0] == Reached::Uncounted, follower.count(ORIGIN)), (!want.is_empty(), Some(3)));
    }
}

#[test]
fn a_position_stays_before_a_message_that_waits() {
    let mut test = with_origin();
    let mut chain = Chain::new(1);
    let mut follower = Follower::new(&mut test, "*", None);
    let [_, second] = ["1", "2"].map(|payload| chain.next(payload));
    push_moved(&mut test, 1, &second);
    assert_eq!((follower.read(&mut test), follower.count(ORIGIN)), (vec![], None));
    test.run(1_200);
    assert_eq!((follower.read(&mut test).len(), follower.count(ORIGIN)), (1, Some(1)));
}

#[test]
fn a_message_waits_long_for_its_predecessor_only_if_nothing_was_lost_since() {
    for (entries, delivered) in [(vec![lost("news", 2)], 1), (vec![entry(2, 0, &message(9))], 0)] {
        let mut test = with_origin();
        let mut chain = Chain::new(1);
        let [first, _, third] = ["1", "2", "3"].map(|payload| chain.next(payload));
        test.push_numbered(0, 1, &first);
        test.answer(0, entries);
        test.delivered();
        push_moved(&mut test, 3, &third);
        test.run(2_000);
        assert_eq!(test.delivered().len(), delivered);
    }
}

#[test]
fn a_message_waits_for_as_long_as_old_ones_arrive() {
    let mut test = with_origin();
    let mut chain = Chain::new(1);
    let [_, second] = ["1", "2"].map(|payload| chain.next(payload));
    test.push_numbered(0, 3, &second);
    test.run(8_000);
    test.answer(0, vec![entry(1, 9_000, &message(7))]);
    test.run(9_000);
    assert_eq!(test.numbers(), [1]);
    test.run(2_000);
    assert_eq!(test.numbers(), [2]);
}

#[test]
fn a_subscription_without_room_falls_behind_and_says_so_after_five_seconds() {
    let mut test = with_origin();
    let mut follower = Follower::new(&mut test, "news", None);
    test.push_numbered(0, 1, &message(1));
    assert_eq!((follower.offer(&mut test, 1), follower.cursor.behind_at()), (vec!["1".to_owned()], None));
    test.push_numbered(0, 2, &Chain::new(2).next(vec![7; 70_000]));
    assert_eq!((follower.offer(&mut test, 2), follower.cursor.behind_at()), (vec![], Some(2)));
    for (ms, cause) in [(5_000, None), (1, Some(Cause::Behind))] {
        test.run(ms);
        assert_eq!((follower.step(&test, 2, 9), follower.cause), (vec![], cause));
    }
    assert_eq!([follower.step(&test, 2, 9), follower.step(&test, 3, 0)], [NOTHING; 2]);
    assert_eq!(follower.step(&test, 3, 1), ["2"]);
    follower.step(&test, 1, 1);
    assert_eq!((follower.cause, follower.count(ORIGIN)), (None, Some(2)), "it is told without a ping");
}

#[test]
fn reading_skips_other_topics_and_looks_at_a_bounded_number_of_entries() {
    let mut test = with_origin();
    for n in 1..=3 {
        test.push_numbered(0, n, &message_on("other", n));
    }
    let mut follower = Follower::new(&mut test, "news", Some(counts(&[(OWN, 0)])));
    assert!(matches!(test.engine.read(&mut follower.cursor, 1, &mut 2, test.now), Step::Full));
    assert_eq!((follower.cursor.behind_at(), follower.cursor.memory()), (Some(3), 288));
    assert_eq!(follower.read(&mut test), NOTHING);
    assert!(matches!(test.engine.read(&mut follower.cursor, 1, &mut 2, test.now), Step::Done));
}

#[test]
fn a_slow_subscription_is_told_how_many_it_has_skipped() {
    let mut test = with_origin();
    let mut follower = Follower::new(&mut test, "news", None);
    for n in 1..=3 {
        test.push_numbered(0, n, &message(n));
    }
    test.answer(0, vec![lost("news", 4)]);
    follower.offer(&mut test, 0);
    assert_eq!(follower.step(&test, 1, 9), ["1"]);
    test.run(121_000);
    assert_eq!((follower.read(&mut test), follower.count(ORIGIN)), (vec!["gap of 2".to_owned()], Some(4)));
}

#[test]
fn a_subscription_that_the_log_overtakes_goes_on_with_the_oldest_entry_once() {
    for (topics, first) in [(["other", "news"], "2"), (["news"; 2], "gap news")] {
        let mut test = with_origin();
        for (number, topic) in (1..).zip(topics.into_iter().chain(["news"; 2])) {
            test.push_numbered(0, number, &message_on(topic, number));
            test.run(20_000);
        }
        let mut follower = Follower::new(&mut test, "news", Some(counts(&[(OWN, 0)])));
        follower.step(&test, 1, 0);
        test.run(41_000);
        assert_eq!(follower.step(&test, 1, 9), [first]);
        test.run(40_000);
        let goes_on = follower.read(&mut test).contains(&"4".to_owned());
        assert_eq!(goes_on, topics[0] == "other", "it skips to the end only the second time");
    }
}

#[test]
fn each_loss_is_reported_once() {
    let mut test = with_origin();
    test.push_numbered(0, 1, &message(1));
    test.answer(0, vec![lost("a", 2), lost("b", 3), lost("skipped", 9)]);
    let mut follower = Follower::new(&mut test, "*", Some(counts(&[(OWN, 0)])));
    assert_eq!(follower.read(&mut test), ["gap b", "gap a", "1"]);
    test.answer(0, vec![lost("a", 4), lost("b", 5), lost("b", 6)]);
    assert_eq!(follower.read(&mut test), ["gap a", "gap b"]);
    test.answer(0, vec![lost("b", 7)]);
    assert_eq!((follower.read(&mut test), follower.count(ORIGIN)), (vec!["gap b".to_owned()], Some(7)));
}

#[test]
fn an_entry_that_is_offered_twice_is_sent_once() {
    let mut test = with_origin();
    let mut follower = Follower::new(&mut test, "*", None);
    test.push_numbered(0, 1, &message(1));
    let delivery = test.engine.poll_delivery().unwrap();
    let steps = [0; 2].map(|_| follower.cursor.offer(&delivery, 2, 1));
    assert!(matches!(steps, [Step::Send(_), Step::Done]));
}

#[test]
fn a_follower_is_told_its_position_every_three_seconds_while_messages_flow() {
    let mut test = with_origin();
    let mut follower = Follower::new(&mut test, "*", None);
    test.push_numbered(0, 1, &message(1));
    for (ms, told) in [(0, 0), (2_999, 0), (1, 1), (60_000, 1)] {
        test.run(ms);
        follower.offer(&mut test, 1);
        follower.step(&test, 1, 0);
        assert_eq!(follower.told.len(), told, "{ms}");
    }
}

#[test]
fn in_a_drain_a_follower_reads_what_it_was_not_offered_before_its_last_position() {
    let mut test = with_origin();
    let mut follower = Follower::new(&mut test, "*", None);
    let request = Follow { topics: vec!["*".parse().unwrap()], ..Follow::default() };
    let (mut released, _) = test.engine.subscribe(TENANT, request, false, test.now).unwrap();
    for cursor in [&mut follower.cursor, &mut released] {
        cursor.handle_drain(test.engine.log_end());
    }
    test.push_numbered(0, 1, &message(1));
    test.delivered();
    assert_eq!((follower.read(&mut test), follower.count(ORIGIN)), (vec!["1".to_owned()], Some(1)));
    assert!(!released.needs_reading());
    test.push_numbered(0, 2, &message(2));
    test.delivered();
    test.engine.handle_link_down(test.links[0], &mut test.out);
    test.run(1_000);
    assert_eq!((follower.read(&mut test), follower.count(ORIGIN)), (vec![], Some(1)));
}

#[test]
fn a_retirement_that_comes_after_a_position_has_passed_it_covers_its_origin() {
    let mut test = Scripted::new(2);
    let mut follower = Follower::new(&mut test, "*", Some(counts(&[(peer(1).0, 1)])));
    follower.read(&mut test);
    test.tell(1, vec![retirement(1, Serial { origin: ORIGIN, number: 2 })]);
    follower.read(&mut test);
    for n in 1..=3 {
        test.push_numbered(0, n, &message(n));
    }
    assert_eq!(follower.read(&mut test), ["3"]);
}

#[test]
fn a_retired_origin_is_neither_repeated_nor_listed_with_numbers_that_nobody_has() {
    let mut test = Scripted::new(2);
    let author = peer(1).0;
    test.push(0, &message(9));
    for n in 1..=2 {
        test.push_numbered(0, n, &message(n));
    }
    test.tell(1, vec![retirement(1, Serial { origin: ORIGIN, number: 2 })]);
    test.run(12_000);
    for position in [&[(author, 1)][..], &[(author, 1), (ORIGIN, 5)]] {
        let mut follower = Follower::new(&mut test, "*", Some(counts(position)));
        assert_eq!((follower.read(&mut test), follower.count(ORIGIN)), (vec!["1".to_owned()], None));
    }
}

#[test]
fn an_isolated_daemon_serves_history_by_time_but_no_position() {
    let mut test = Scripted::new(2);
    for (link, other) in [(0, peer(1)), (1, peer(0))] {
        let peers = vec![(Name(1), Contact::Live(OWN)), (other.1, Contact::Live(other.0))];
        test.tell(link, vec![Item::Row(Row { version: 2, peers, ..Row::new(peer(link).0, peer(link).1) })]);
    }
    test.push(0, &message(1));
    for link in test.links.clone() {
        test.engine.handle_link_down(link, &mut test.out);
    }
    test.run(100);
    assert_eq!(since(&mut test, 1_000).read(&mut test), ["1"]);
    let mut follower = Follower::new(&mut test, "*", Some(counts(&[(OWN, 0)])));
    test.links[0] = test.connect(peer(0), PeerVersion::Counting);
    test.run(100);
    assert_eq!((follower.read(&mut test), follower.cause), (vec![], Some(Cause::Isolated)), "no table has come yet");
    test.sync(0, peer(0));
    test.run(100);
    assert_eq!(follower.read(&mut test), ["1"]);
}

#[test]
fn a_new_subscription_begins_after_what_a_daemon_in_doubt_has_heard_of() {
    let mut test = with_origin();
    test.offer(0, 2);
    test.run(6_000);
    let mut new = Follower::new(&mut test, "*", None);
    let mut by_time = since(&mut test, 3_000);
    by_time.read(&mut test);
    assert_eq!((new.count(ORIGIN), &by_time.counts), (Some(2), &None));
    test.answer(0, vec![entry(1, 60_000, &message(1)), entry(2, 60_000, &message(2))]);
    test.push_numbered(0, 3, &message(3));
    for delivery in std::iter::from_fn(|| test.engine.poll_delivery()) {
        let is_sent = [&mut new, &mut by_time].map(|it| matches!(it.cursor.offer(&delivery, 4, 1), Step::Send(_)));
        assert_eq!(is_sent, [delivery.position == 3; 2]);
    }
    assert_eq!((by_time.read(&mut test), by_time.count(ORIGIN)), (vec![], Some(3)));
}

#[test]
fn only_a_client_without_counted_positions_is_told_how_many_messages_of_a_publisher_are_missing() {
    let mut test = with_origin();
    let mut chain = Chain::new(1);
    let mut counting = Follower::new(&mut test, "*", None);
    let mut older = Follower::new(&mut test, "*", None);
    older.cursor.stop_following();
    let [first, _, _, fourth] = ["1", "2", "3", "4"].map(|payload| chain.next(payload));
    test.push_numbered(0, 1, &first);
    push_moved(&mut test, 2, &fourth);
    test.run(70_000);
    let deliveries: Vec<_> = std::iter::from_fn(|| test.engine.poll_delivery()).collect();
    let seen = [&mut counting, &mut older].map(|follower| {
        let steps: Vec<_> = deliveries.iter().map(|it| follower.cursor.offer(it, test.engine.log_end(), 9)).collect();
        steps.into_iter().flat_map(|step| follower.take(step)).collect::<Vec<_>>()
    });
    assert_eq!(seen, [&["1", "2"][..], &["ahead", "gap of 2", "ahead"]]);
}

#[test]
fn rows_that_are_not_reviewed_yet_delay_only_a_subscription_that_is_not_current() {
    let mut test = with_origin();
    let mut current = Follower::new(&mut test, "*", None);
    let mut resumed = since(&mut test, 1);
    test.tell(0, vec![Item::Row(Row { version: 9, ..Row::new(ORIGIN, Name(99)) })]);
    current.read(&mut test);
    resumed.read(&mut test);
    assert_eq!((current.cause, resumed.cause), (None, Some(Cause::Behind)));
}
