//! These tests check where a subscriber resumes at one engine, and what it is told although it never pings.

use overlay_protocol::control::{Follow, MAX_TOPICS};
use overlay_protocol::counts::Cause;
use overlay_protocol::record::{Count, Item};

use super::positions::with_origin;
use super::scripted::*;
use super::subscriber::{Budget, NOTHING, OWN, Subscriber, counts, history};
use super::*;

/// Returns what a subscriber gets without a ping. It reads while its cursor asks for that, but at most 100 times,
/// because a cursor that waits never stops asking.
fn listen(subscriber: &mut Subscriber, test: &mut Scripted) -> Vec<String> {
    let mut seen = subscriber.offer_with_capacity(test, usize::MAX);
    for _ in 0..100 {
        if subscriber.cursor.needs_reading() {
            seen.extend(subscriber.step(test, Budget { frames: usize::MAX, lookups: u32::MAX }));
        }
    }
    seen
}

#[test]
fn a_subscriber_goes_on_after_the_message_that_it_names() {
    let mut test = with_origin();
    for n in 1..=4 {
        test.push_numbered(LINK_A, n, &message(n));
    }
    let after = Some(id_of(&message(2)));
    let request = Follow { topics: vec!["*".parse().unwrap()], after, ..Follow::default() };
    let mut subscriber = Subscriber::with(&mut test, request);
    assert_eq!(listen(&mut subscriber, &mut test), ["3", "4"]);
    assert_eq!(subscriber.count(ORIGIN), Some(4));
}

#[test]
fn a_new_subscription_skips_a_backlog_only_if_its_position_says_so() {
    for (max_listed, expected) in [(2, &[][..]), (1, &["1"])] {
        let mut test = with_origin();
        test.engine.limit_tables(max_listed, None);
        test.offer(LINK_A, 1);
        test.run(6_000);
        let mut subscriber = Subscriber::from_now(&mut test, "*");
        assert_eq!((subscriber.cause, subscriber.count(ORIGIN) == Some(1)), (Some(Cause::Behind), expected.is_empty()));
        test.push_numbered(LINK_A, 1, &message(1));
        assert_eq!(listen(&mut subscriber, &mut test), expected);
    }
}

#[test]
fn a_doubt_and_its_end_are_told_without_a_ping() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    test.offer(LINK_A, 1);
    test.run(6_000);
    listen(&mut subscriber, &mut test);
    assert_eq!(subscriber.cause, Some(Cause::Behind));
    test.answer(LINK_A, vec![lost("other", 1)]);
    test.run(1_000);
    listen(&mut subscriber, &mut test);
    assert_eq!(subscriber.cause, None);
    assert_eq!(subscriber.count(ORIGIN), Some(1));
}

#[test]
fn an_unknown_origin_is_reported_without_a_ping() {
    let mut test = Scripted::new(2);
    let mut subscriber = Subscriber::resuming(&mut test, "*", &[(Incarnation(7), 1)]);
    assert_eq!(listen(&mut subscriber, &mut test), NOTHING);
    assert_eq!(subscriber.cause, Some(Cause::UnknownPosition));
    test.run(20_000);
    assert_eq!(listen(&mut subscriber, &mut test), ["gap *"]);
    assert_eq!(subscriber.cause, None);
}

#[test]
fn a_subscriber_without_counts_gets_a_gap_if_the_mesh_does_not_know_its_last_daemon() {
    for (daemon, expected) in [(Incarnation(7), vec!["gap *"]), (OWN, vec![])] {
        let mut test = Scripted::new(2);
        test.run(5_000);
        let request = Follow { visited: Some(counts(&[(daemon, 0)])), ..history(3_000) };
        let mut subscriber = Subscriber::with(&mut test, request);
        assert_eq!(listen(&mut subscriber, &mut test), NOTHING);
        assert_eq!(subscriber.cause.is_some(), daemon != OWN);
        test.run(20_000);
        assert_eq!(listen(&mut subscriber, &mut test), expected);
        assert_eq!(subscriber.cause, None);
    }
}

#[test]
fn a_subscriber_is_behind_until_the_old_messages_of_a_new_origin_are_fetched() {
    let mut test = Scripted::new(2);
    test.offer(LINK_A, 2);
    let mut subscriber = Subscriber::resuming(&mut test, "*", &[(ORIGIN, 1)]);
    test.run(100);
    assert_eq!(subscriber.read(&mut test), NOTHING);
    assert_eq!(subscriber.cause, Some(Cause::Behind));

    // A newer message is not waited for, since a busy origin always has one.
    test.offer(LINK_A, 3);
    for n in [1, 2] {
        test.push_numbered(LINK_A, n, &message(n));
    }
    test.run(100);
    assert_eq!(subscriber.read(&mut test), ["2"]);
    assert_eq!(subscriber.cause, None);
}

#[test]
fn a_daemon_that_starts_lets_a_subscription_wait() {
    let mut test = Scripted::starting(2);
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    let capacity = 1;
    let mut lookups = 1;
    assert!(matches!(test.engine.read(&mut subscriber.cursor, capacity, &mut lookups, test.now), Step::Waiting));
}

#[test]
fn a_new_subscription_at_a_current_daemon_gets_what_is_on_its_way() {
    let mut test = with_origin();
    test.offer(LINK_A, 1);
    let mut subscriber = Subscriber::from_now(&mut test, "*");
    test.push_numbered(LINK_A, 1, &message(1));
    assert_eq!(listen(&mut subscriber, &mut test), ["1"]);
}

#[test]
fn gaps_name_their_topics_up_to_the_number_that_a_subscription_may_have() {
    for (lost_topics, expected_gaps) in [(MAX_TOPICS, MAX_TOPICS), (MAX_TOPICS + 1, 1)] {
        let mut test = with_origin();
        test.answer(LINK_A, (1..=lost_topics).map(|n| lost(&format!("t{n}"), n as u64)).collect());
        let mut subscriber = Subscriber::resuming(&mut test, "*", &[(OWN, 0)]);
        assert_eq!(listen(&mut subscriber, &mut test).len(), expected_gaps);
    }
}

#[test]
fn a_loss_right_after_resuming_is_reported() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::resuming(&mut test, "*", &[(OWN, 0)]);
    listen(&mut subscriber, &mut test);
    test.answer(LINK_A, vec![lost("a", 1)]);
    assert_eq!(listen(&mut subscriber, &mut test), ["gap a"]);
}

#[test]
fn the_counts_of_a_position_count_as_memory() {
    let mut test = with_origin();
    let subscriber = Subscriber::resuming(&mut test, "*", &[(OWN, 0), (ORIGIN, 0)]);
    assert_eq!(subscriber.cursor.memory(), 256 + 2 * 32);
}

#[test]
fn history_begins_with_the_millisecond_that_was_asked_for() {
    let mut test = with_origin();
    test.push_numbered(LINK_A, 1, &message(1));
    test.run(500);
    for (since_ms, expected) in [(500, &["1"][..]), (499, &[])] {
        let mut subscriber = Subscriber::with(&mut test, history(since_ms));
        assert_eq!(listen(&mut subscriber, &mut test), expected, "{since_ms}");
    }
}

#[test]
fn a_subscription_without_counts_has_its_history_to_read() {
    let mut test = with_origin();
    let mut needs_reading = |request| {
        let (cursor, _) = test.engine.subscribe(TENANT, request, SubscriptionKind::Plain, test.now).unwrap();
        cursor.needs_reading()
    };
    assert!(needs_reading(history(1)));
    assert!(!needs_reading(Follow { since_ms: None, ..history(0) }));
}

#[test]
fn history_includes_what_a_daemon_in_doubt_still_has_to_fetch() {
    let mut test = with_origin();
    test.run(10_000);
    test.offer(LINK_A, 1);
    test.run(6_000);
    let mut subscriber = Subscriber::with(&mut test, history(10_000));
    assert_eq!(listen(&mut subscriber, &mut test), NOTHING);
    assert_eq!(subscriber.counts, None);
    test.answer(LINK_A, vec![entry(1, 6_000, &message(1))]);
    assert_eq!(listen(&mut subscriber, &mut test), ["1"]);
}

#[test]
fn a_position_does_not_wait_for_a_backlog_that_no_peer_offers() {
    let mut test = with_origin();
    test.push_numbered(LINK_A, 1, &message(1));
    test.tell(LINK_A, vec![Item::Count(Count { origin: ORIGIN, have: 1, heard: 3, ..Count::default() })]);
    test.run(6_000);
    let mut subscriber = Subscriber::with(&mut test, history(1));
    listen(&mut subscriber, &mut test);
    assert_eq!(subscriber.cause, Some(Cause::Behind));
    assert_eq!(subscriber.count(ORIGIN), Some(1));
}

#[test]
fn a_position_drops_the_counts_that_say_nothing() {
    let mut test = with_origin();
    let mut subscriber = Subscriber::resuming(&mut test, "*", &[(ORIGIN, 0)]);
    listen(&mut subscriber, &mut test);
    assert_eq!(subscriber.counts, Some(counts(&[(OWN, 0)])));
}
