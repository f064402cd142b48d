//! One engine, and how a subscription reads its log: from where, how fast, and until when.

use overlay_protocol::control::Follow;
use overlay_protocol::counts::Cause;
use overlay_protocol::record::{Contact, Item, Reached, Row};

use super::positions::{retirement, with_origin};
use super::scripted::*;
use super::subscriber::{Budget, NOTHING, OWN, Subscriber, history};
use super::*;

/// Pushes a message whose publisher's previous one has another origin.
fn push_moved(test: &mut Scripted, number: u64, message: &Published) {
    test.receive(LINK_A, numbered(Serial { origin: ORIGIN, number }, message)).unwrap();
}

#[test]
fn history_by_time_has_a_gap_only_for_what_is_gone_of_that_time() {
    let mut test = with_origin();
    test.push_numbered(LINK_A, 1, &message_on("oldest", 1));
    test.run(10_000);
    test.push_numbered(LINK_A, 2, &message_on("old", 2));
    test.run(100_000);
    test.push_numbered(LINK_A, 3, &message_on("news", 3));
    test.run(21_000);

    // The messages are 131, 121 and 21 seconds old, so the log has only the last one.
    let cases = [(10_000, &[][..]), (60_000, &["3"]), (128_000, &["gap old", "3"]), (200_000, &["gap *", "3"])];
    for (since_ms, expected) in cases {
        let mut subscriber = Subscriber::with(&mut test, history(since_ms));
        assert_eq!(subscriber.read(&mut test), expected, "{since_ms}");
        let began_without_counts = subscriber.told[0] == Reached::Uncounted;
        assert_eq!(began_without_counts, !expected.is_empty());
        assert_eq!(subscriber.count(ORIGIN), Some(3));
    }
}

#[test]
fn a_position_stays_before_a_message_that_waits() {
    let mut test = with_origin();
    let mut chain = Chain::new(1);
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    let [_, second] = ["1", "2"].map(|payload| chain.next(payload));
    push_moved(&mut test, 1, &second);
    assert_eq!(subscriber.read(&mut test), NOTHING);
    assert_eq!(subscriber.count(ORIGIN), None);
    test.run(1_200);
    assert_eq!(subscriber.read(&mut test).len(), 1);
    assert_eq!(subscriber.count(ORIGIN), Some(1));
}

#[test]
fn a_message_waits_long_for_its_predecessor_only_if_nothing_was_lost_since() {
    // The origin's number 2 is either lost, or a message of another publisher.
    for (number_two, expected_delivered) in [(lost("news", 2), 1), (entry(2, 0, &message(9)), 0)] {
        let mut test = with_origin();
        let mut chain = Chain::new(1);
        let [first, _, third] = ["1", "2", "3"].map(|payload| chain.next(payload));
        test.push_numbered(LINK_A, 1, &first);
        test.answer(LINK_A, vec![number_two]);
        test.discard_deliveries();
        push_moved(&mut test, 3, &third);
        test.run(2_000);
        assert_eq!(test.delivered().len(), expected_delivered);
    }
}

#[test]
fn a_message_waits_for_as_long_as_old_ones_arrive() {
    let mut test = with_origin();
    let mut chain = Chain::new(1);
    let [_, second] = ["1", "2"].map(|payload| chain.next(payload));
    test.push_numbered(LINK_A, 3, &second);
    test.run(8_000);
    test.answer(LINK_A, vec![entry(1, 9_000, &message(7))]);
    test.run(9_000);
    assert_eq!(test.delivered_numbers(), [1]);
    test.run(2_000);
    assert_eq!(test.delivered_numbers(), [2]);
}

#[test]
fn a_subscription_without_room_falls_behind_and_says_so_after_five_seconds() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::from_now(&mut test, "news");
    test.push_numbered(LINK_A, 1, &message(1));
    assert_eq!(subscriber.offer_with_capacity(&mut test, 1), ["1"]);
    assert_eq!(subscriber.cursor.behind_at(), None);

    // This message takes three frames, so it does not fit into a queue with capacity for two.
    test.push_numbered(LINK_A, 2, &Chain::new(2).next(vec![7; 70_000]));
    assert_eq!(subscriber.offer_with_capacity(&mut test, 2), NOTHING);
    assert_eq!(subscriber.cursor.behind_at(), Some(2));
    for (ms, cause) in [(5_000, None), (1, Some(Cause::Behind))] {
        test.run(ms);
        assert_eq!(subscriber.step(&test, Budget { frames: 2, lookups: 9 }), NOTHING);
        assert_eq!(subscriber.cause, cause);
    }

    // To catch up, it needs both the capacity and a lookup.
    assert_eq!(subscriber.step(&test, Budget { frames: 2, lookups: 9 }), NOTHING);
    assert_eq!(subscriber.step(&test, Budget { frames: 3, lookups: 0 }), NOTHING);
    assert_eq!(subscriber.step(&test, Budget { frames: 3, lookups: 1 }), ["2"]);
    subscriber.step(&test, Budget { frames: 1, lookups: 1 });
    assert_eq!(subscriber.cause, None, "it is told without a ping");
    assert_eq!(subscriber.count(ORIGIN), Some(2));
}

#[test]
fn reading_skips_other_topics_and_looks_at_a_bounded_number_of_entries() {
    let mut test = with_origin();
    for n in 1..=3 {
        test.push_numbered(LINK_A, n, &message_on("other", n));
    }
    let mut subscriber = Subscriber::resuming(&mut test, "news", &[(OWN, 0)]);
    let capacity = 1;
    let mut lookups = 2;
    assert!(matches!(test.engine.read(&mut subscriber.cursor, capacity, &mut lookups, test.now), Step::Full));
    assert_eq!(subscriber.cursor.behind_at(), Some(3));
    assert_eq!(subscriber.cursor.memory(), 256 + 32);
    assert_eq!(subscriber.read(&mut test), NOTHING);
    lookups = 2;
    assert!(matches!(test.engine.read(&mut subscriber.cursor, capacity, &mut lookups, test.now), Step::Done));
}

#[test]
fn a_slow_subscription_is_told_how_many_it_has_skipped() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::from_now(&mut test, "news");
    for n in 1..=3 {
        test.push_numbered(LINK_A, n, &message(n));
    }
    test.answer(LINK_A, vec![lost("news", 4)]);
    subscriber.offer_with_capacity(&mut test, 0);
    assert_eq!(subscriber.step(&test, Budget { frames: 1, lookups: 9 }), ["1"]);
    test.run(EVICTED_AFTER_MS);
    assert_eq!(subscriber.read(&mut test), ["gap of 2"]);
    assert_eq!(subscriber.count(ORIGIN), Some(4));
}

#[test]
fn a_subscription_that_the_log_overtakes_goes_on_with_the_oldest_entry_once() {
    // The log overtakes the subscriber twice. The first time is a loss only if that message is on the subscriber's
    // topic.
    for (first_topic, expected_first, should_go_on) in [("other", "2", true), ("news", "gap news", false)] {
        let mut test = with_origin();
        for (number, topic) in [(1, first_topic), (2, "news"), (3, "news"), (4, "news")] {
            test.push_numbered(LINK_A, number, &message_on(topic, number));
            test.run(20_000);
        }
        let mut subscriber = Subscriber::resuming(&mut test, "news", &[(OWN, 0)]);
        subscriber.step(&test, Budget { frames: 1, lookups: 0 });
        test.run(41_000);
        assert_eq!(subscriber.step(&test, Budget { frames: 1, lookups: 9 }), [expected_first]);
        test.run(40_000);
        let goes_on = subscriber.read(&mut test).contains(&"4".to_owned());
        assert_eq!(goes_on, should_go_on, "it skips to the end only the second time");
    }
}

#[test]
fn each_loss_is_reported_once() {
    let mut test = with_origin();
    test.push_numbered(LINK_A, 1, &message(1));
    test.answer(LINK_A, vec![lost("a", 2), lost("b", 3), lost("skipped", 9)]);
    let mut subscriber = Subscriber::resuming(&mut test, "*", &[(OWN, 0)]);
    assert_eq!(subscriber.read(&mut test), ["gap b", "gap a", "1"]);
    test.answer(LINK_A, vec![lost("a", 4), lost("b", 5), lost("b", 6)]);
    assert_eq!(subscriber.read(&mut test), ["gap a", "gap b"]);
    test.answer(LINK_A, vec![lost("b", 7)]);
    assert_eq!(subscriber.read(&mut test), ["gap b"]);
    assert_eq!(subscriber.count(ORIGIN), Some(7));
}

#[test]
fn an_entry_that_is_offered_twice_is_sent_once() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    test.push_numbered(LINK_A, 1, &message(1));
    let delivery = test.engine.poll_delivery().unwrap();
    let log_end = 2;
    let capacity = 1;
    assert!(matches!(subscriber.cursor.offer(&delivery, log_end, capacity), Step::Send(_)));
    assert!(matches!(subscriber.cursor.offer(&delivery, log_end, capacity), Step::Done));
}

#[test]
fn a_subscriber_is_told_its_position_every_three_seconds_while_messages_flow() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    test.push_numbered(LINK_A, 1, &message(1));
    for (ms, positions_so_far) in [(0, 0), (2_999, 0), (1, 1), (60_000, 1)] {
        test.run(ms);
        subscriber.offer_with_capacity(&mut test, 1);
        subscriber.step(&test, Budget { frames: 1, lookups: 0 });
        assert_eq!(subscriber.told.len(), positions_so_far, "{ms}");
    }
}

#[test]
fn in_a_drain_a_subscriber_reads_what_it_was_not_offered_before_its_last_position() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    let request = Follow { topics: vec!["*".parse().unwrap()], ..Follow::default() };
    let (mut older, _) = test.engine.subscribe(TENANT, request, SubscriptionKind::Plain, test.now).unwrap();
    for cursor in [&mut subscriber.cursor, &mut older] {
        cursor.handle_drain(test.engine.log_end());
    }
    test.push_numbered(LINK_A, 1, &message(1));
    test.discard_deliveries();
    assert_eq!(subscriber.read(&mut test), ["1"]);
    assert_eq!(subscriber.count(ORIGIN), Some(1));
    assert!(!older.needs_reading());

    // That was its last position, so it gets nothing more.
    test.push_numbered(LINK_A, 2, &message(2));
    test.discard_deliveries();
    test.engine.handle_link_down(test.links[LINK_A], &mut test.out);
    test.run(1_000);
    assert_eq!(subscriber.read(&mut test), NOTHING);
    assert_eq!(subscriber.count(ORIGIN), Some(1));
}

#[test]
fn a_retirement_that_comes_after_a_position_has_passed_it_covers_its_origin() {
    let mut test = Scripted::new(2);
    let mut subscriber = Subscriber::resuming(&mut test, "*", &[(peer(LINK_B).origin, 1)]);
    subscriber.read(&mut test);
    test.tell(LINK_B, vec![retirement(1, Serial { origin: ORIGIN, number: 2 })]);
    subscriber.read(&mut test);
    for n in 1..=3 {
        test.push_numbered(LINK_A, n, &message(n));
    }
    assert_eq!(subscriber.read(&mut test), ["3"]);
}

#[test]
fn a_retired_origin_is_neither_repeated_nor_listed_with_numbers_that_nobody_has() {
    let mut test = Scripted::new(2);
    let author = peer(LINK_B).origin;
    test.push(LINK_A, &message(9));
    for n in 1..=2 {
        test.push_numbered(LINK_A, n, &message(n));
    }
    test.tell(LINK_B, vec![retirement(1, Serial { origin: ORIGIN, number: 2 })]);
    test.run(12_000);
    for position in [&[(author, 1)][..], &[(author, 1), (ORIGIN, 5)]] {
        let mut subscriber = Subscriber::resuming(&mut test, "*", position);
        assert_eq!(subscriber.read(&mut test), ["1"]);
        assert_eq!(subscriber.count(ORIGIN), None);
    }
}

#[test]
fn an_isolated_daemon_serves_history_by_time_but_no_position() {
    let mut test = Scripted::new(2);
    // The two peers are connected to each other too.
    for (link, other) in [(LINK_A, peer(LINK_B)), (LINK_B, peer(LINK_A))] {
        let peers = vec![(Name(1), Contact::Live(OWN)), (other.name, Contact::Live(other.origin))];
        test.tell(link, vec![Item::Row(Row { version: 2, peers, ..Row::new(peer(link).origin, peer(link).name) })]);
    }
    test.push(LINK_A, &message(1));
    for link in test.links.clone() {
        test.engine.handle_link_down(link, &mut test.out);
    }
    test.run(100);
    assert_eq!(Subscriber::with(&mut test, history(1_000)).read(&mut test), ["1"]);
    let mut subscriber = Subscriber::resuming(&mut test, "*", &[(OWN, 0)]);
    test.links[LINK_A] = test.connect(peer(LINK_A));
    test.run(100);
    assert_eq!(subscriber.read(&mut test), NOTHING);
    assert_eq!(subscriber.cause, Some(Cause::Isolated), "no table has come yet");
    test.sync(LINK_A, peer(LINK_A));
    test.run(100);
    assert_eq!(subscriber.read(&mut test), ["1"]);
}

#[test]
fn a_new_subscription_begins_after_what_a_daemon_in_doubt_has_heard_of() {
    let mut test = with_origin();
    test.offer(LINK_A, 2);
    test.run(6_000);
    let mut new = Subscriber::from_now(&mut test, "*");
    let mut by_time = Subscriber::with(&mut test, history(3_000));
    by_time.read(&mut test);
    assert_eq!(new.count(ORIGIN), Some(2));
    assert_eq!(by_time.counts, None);
    test.answer(LINK_A, vec![entry(1, 60_000, &message(1)), entry(2, 60_000, &message(2))]);
    test.push_numbered(LINK_A, 3, &message(3));
    let log_end = 4;
    let capacity = 1;
    while let Some(delivery) = test.engine.poll_delivery() {
        for subscriber in [&mut new, &mut by_time] {
            let step = subscriber.cursor.offer(&delivery, log_end, capacity);
            assert_eq!(matches!(step, Step::Send(_)), delivery.position == 3, "only the new message is sent");
        }
    }
    assert_eq!(by_time.read(&mut test), NOTHING);
    assert_eq!(by_time.count(ORIGIN), Some(3));
}

#[test]
fn only_a_client_without_counted_positions_is_told_how_many_messages_of_a_publisher_are_missing() {
    let mut test = with_origin();
    let mut chain = Chain::new(1);
    let mut counting = Subscriber::from_now(&mut test, "*");
    let mut older = Subscriber::from_now(&mut test, "*");
    older.cursor.stop_following();
    let [first, _, _, fourth] = ["1", "2", "3", "4"].map(|payload| chain.next(payload));
    test.push_numbered(LINK_A, 1, &first);
    push_moved(&mut test, 2, &fourth);
    test.run(70_000);
    let deliveries: Vec<_> = std::iter::from_fn(|| test.engine.poll_delivery()).collect();
    let offer_all = |subscriber: &mut Subscriber| {
        let capacity = 9;
        let mut seen = Vec::new();
        for delivery in &deliveries {
            let step = subscriber.cursor.offer(delivery, test.engine.log_end(), capacity);
            seen.extend(subscriber.take(step));
        }
        seen
    };
    assert_eq!(offer_all(&mut counting), ["1", "2"]);
    assert_eq!(offer_all(&mut older), ["ahead", "gap of 2", "ahead"]);
}

#[test]
fn rows_that_are_not_reviewed_yet_delay_only_a_subscription_that_is_not_current() {
    let mut test = with_origin();
    let mut current = Subscriber::from_now(&mut test, "*");
    let mut resumed = Subscriber::with(&mut test, history(1));
    test.tell(LINK_A, vec![Item::Row(Row { version: 9, ..Row::new(ORIGIN, Name(99)) })]);
    current.read(&mut test);
    resumed.read(&mut test);
    assert_eq!(current.cause, None);
    assert_eq!(resumed.cause, Some(Cause::Behind));
}
