//! One engine, whose links deliver slowly. Slow is not lost, but no link can hold anything for ever.

use overlay_protocol::counts::Serial;
use overlay_protocol::limits::CONFIRM_MS;
use overlay_protocol::record::{Count, Item, Lag, LagReport, PageEntry, Range, Trace};

use super::scripted::*;
use super::*;

fn publish(test: &mut Scripted, (envelope, payload): &Published) {
    let time = Time { now: test.now, unix_ms: 0 };
    test.engine.publish(TENANT, Envelope::clone(envelope), payload.clone(), time, &mut test.out).unwrap();
}

fn bottleneck(test: &Scripted, n: u64) -> Option<Bottleneck> {
    let path = test.engine.path(TENANT, &message(n).0)?;
    Bottleneck::ALL.into_iter().find(|bottleneck| path.has(*bottleneck))
}

/// Takes what a link was sent, and counts the messages in it.
fn copies(test: &mut Scripted, link: usize) -> usize {
    let count = |record: Record| match record {
        Record::Numbered(..) => 1,
        Record::Page(page) => page.entries.len(),
        _ => 0,
    };
    test.sent(link).into_iter().map(count).sum()
}

#[test]
fn a_message_is_sent_again_only_after_a_later_ping_is_answered() {
    let mut test = Scripted::new(1);
    let want = Record::Want(vec![Range { origin: test.engine.cx().daemon, after: 0, last: 1 }]);
    // The first pong may answer a ping that was sent before the message.
    for expected in [1, 0, 1] {
        publish(&mut test, &message(1));
        test.receive(LINK_A, want.clone()).unwrap();
        assert_eq!(copies(&mut test, LINK_A), expected);
        test.pong(LINK_A);
    }
}

#[test]
fn a_link_that_never_finishes_a_message_holds_it_up_for_20_seconds() {
    let mut test = Scripted::new(2);
    let begin = Record::Numbered(label(1), records_of(&Chain::new(1).next(vec![7; 200_000]))[0].encode());
    test.offer(LINK_B, 1);
    for second in 0..=20 {
        test.receive(LINK_A, begin.clone()).unwrap();
        test.run(1_000);
        assert_eq!(test.wants(LINK_B).is_empty(), second < 20, "{second}");
    }
}

#[test]
fn a_link_that_delivers_other_messages_holds_a_request_for_4_seconds() {
    let mut test = Scripted::new(2);
    test.offer(LINK_A, 1);
    test.offer(LINK_B, 1);
    for second in 0..=4 {
        test.push(LINK_A, &message(second));
        test.run(1_000);
        assert_eq!(test.wants(LINK_B).is_empty(), second < 4, "{second}");
    }
}

#[test]
fn a_peer_that_keeps_receiving_holds_a_confirmation_for_30_seconds() {
    let mut test = Scripted::new(1);
    publish(&mut test, &message(1));
    for _ in 0..30 {
        assert_eq!(test.engine.poll_confirmation(), None);
        test.receive(LINK_A, Record::Receiving).unwrap();
        test.run(1_000);
    }
    assert_eq!(test.engine.poll_confirmation(), Some((id_of(&message(1)), false)));
}

#[test]
fn reports_of_lag_expire_and_spare_repetitions() {
    let mut test = Scripted::new(3);
    publish(&mut test, &message(1));

    let reports = [LINK_A, LINK_C].map(|link| LagReport {
        author: peer(link).origin,
        version: 1,
        lag: Lag::Several,
        speed: 0,
        outrun: Vec::new(),
    });
    let record = Record::Lag(reports.into());
    test.receive(LINK_A, record.clone()).unwrap();
    test.run(4_000);
    assert_eq!(bottleneck(&test, 2), Some(Bottleneck::Mesh));
    assert_eq!(bottleneck(&test, 1), None);
    assert!(test.sent(LINK_B).contains(&record));

    test.receive(LINK_B, record).unwrap();
    test.run(1_200);
    assert_eq!(bottleneck(&test, 2), None, "a second copy of a report is no news");
}

#[test]
fn a_repetition_that_must_be_sent_anew_is_not_spared() {
    let mut test = Scripted::new(2);
    publish(&mut test, &message(1));
    test.run(test.engine.cx().config.dedupe_window_ms + 2_000);
    assert_eq!(test.engine.cx().log.len(), 0);

    let reports = [LINK_A, LINK_B].map(|link| LagReport {
        author: peer(link).origin,
        version: 1,
        lag: Lag::Several,
        speed: 0,
        outrun: Vec::new(),
    });
    test.receive(LINK_A, Record::Lag(reports.into())).unwrap();
    test.run(4_000);
    assert_eq!(bottleneck(&test, 2), Some(Bottleneck::Mesh));
    assert_eq!(bottleneck(&test, 1), Some(Bottleneck::Mesh));
}

#[test]
fn an_empty_answer_is_no_failure_while_the_wanted_message_arrives() {
    let mut test = Scripted::new(1);
    test.offer(LINK_A, 1);
    while test.wants(LINK_A).is_empty() {
        test.run(10);
    }
    let begin = Record::Numbered(label(1), records_of(&Chain::new(1).next(vec![7; 200_000]))[0].encode());
    test.receive(LINK_A, begin).unwrap();
    test.answer(LINK_A, Vec::new());
    assert!(test.engine.cx().links.exchange(test.links[LINK_A], TENANT).unwrap().can_be_asked(test.now));
}

#[test]
fn a_message_that_arrives_after_its_gap_gets_no_new_number() {
    let mut test = Scripted::new(2);
    test.offer(LINK_A, 1);
    let trace = Trace { topic: Some(message(1).0.topic.clone()), number: 1, age_ms: 0 };
    test.answer(LINK_A, vec![PageEntry::Evicted(label(1).serial, vec![trace])]);
    assert_eq!(test.engine.stats().lost, 1);

    test.answer(LINK_B, vec![entry(1, 0, &message(1))]);
    assert_eq!(test.engine.cx().ledger(TENANT).unwrap().next_serial().number, 1);
}

#[test]
fn outrun_peers_congest_the_mesh_at_once_and_are_named() {
    let mut test = Scripted::new(2);
    test.configure(|config| config.store_bytes = 4 << 20);
    let origin = test.engine.cx().daemon;
    for link in [LINK_A, LINK_B] {
        test.tell(link, vec![Item::Count(Count { origin, ..Count::default() })]);
    }
    let mut chain = Chain::new(1);
    for expected in [None, None, Some(Bottleneck::Mesh)] {
        let large = chain.next(vec![7; 600_000]);
        publish(&mut test, &large);
        test.receive(LINK_A, Record::Ack(vec![id_of(&large)])).unwrap();
        test.run(0);
        assert_eq!(bottleneck(&test, 9), expected);
    }
    let outrun = |record| if let Record::Lag(reports) = record { Some(reports[0].outrun.len()) } else { None };
    assert_eq!([LINK_A, LINK_B].map(|link| test.sent(link).into_iter().find_map(outrun)), [Some(2); 2]);

    test.tell(LINK_A, vec![Item::Count(Count { origin, have: 3, ..Count::default() })]);
    test.run(100);
    assert_eq!(bottleneck(&test, 9), None);
}

/// Every new message brings the eviction of what that peer lacks closer, whichever origin it blames.
#[test]
fn an_origin_with_full_links_waits_for_an_equally_fast_daemon_that_is_outrun() {
    let mut test = Scripted::new(2);
    test.configure(|config| config.store_bytes = 4 << 20);
    test.tell(LINK_A, vec![Item::Count(Count { origin: test.engine.cx().daemon, ..Count::default() })]);
    let lag = Lag::One(peer(LINK_B).origin);
    let report = LagReport { author: peer(LINK_A).origin, version: 1, lag, speed: u32::MAX, outrun: Vec::new() };
    test.receive(LINK_A, Record::Lag(vec![report])).unwrap();
    let mut chain = Chain::new(1);
    for expected in [None, None, Some(Bottleneck::Mesh)] {
        let large = chain.next(vec![7; 600_000]);
        publish(&mut test, &large);
        test.run(500);
        test.receive(LINK_B, Record::Ack(vec![id_of(&large)])).unwrap();
        assert_eq!(bottleneck(&test, 9), expected);
    }
}

#[test]
fn of_two_slow_links_the_faster_one_is_asked() {
    let mut test = Scripted::new(2);
    for (link, size) in [(LINK_A, 100), (LINK_B, 60_000)] {
        test.engine.cx_mut().links.get_mut(test.links[link]).unwrap().speed.handle_want(test.now);
        test.answer(link, vec![entry(1 + link as u64, 2_000, &Chain::new(link as u128).next(vec![7; size]))]);
        test.engine.cx_mut().links.get_mut(test.links[link]).unwrap().speed.handle_transfer(Millis(0), test.now);
        test.offer(link, 3);
    }
    while test.engine.stats().grafts == 0 {
        test.run(10);
    }
    assert_eq!(test.wants(LINK_B), [3..=3]);
}

#[test]
fn a_confirmed_message_that_is_evicted_ahead_of_a_hole_is_announced() {
    let mut test = Scripted::new(1);
    test.configure(|config| config.dedupe_window_ms = 3_000);
    let origin = peer(LINK_A).origin;
    test.receive(LINK_A, numbered(Serial { origin, number: 2 }, &message(1))).unwrap();
    for expected in [0, 2] {
        test.run(2_500);
        assert_eq!(test.engine.cx().ledger(TENANT).unwrap().sequence(origin).unwrap().heard(), expected);
    }
}

#[test]
fn a_burst_that_stays_unconfirmed_shrinks_the_window() {
    let mut test = Scripted::new(1);
    let mut chain = Chain::new(1);
    for expected in [None, Some(Bottleneck::Links)] {
        publish(&mut test, &chain.next(vec![7; 60_000]));
        assert_eq!(bottleneck(&test, 1), expected);
        test.run(CONFIRM_MS);
    }
}

#[test]
fn a_push_without_capacity_is_reported() {
    let mut test = Scripted::new(2);
    test.configure(|config| config.store_bytes = 100_000);
    let mut chain = Chain::new(1);
    chain.next("missing");
    let second = numbered(label(2).serial, &chain.next(vec![7; 60_000]));
    for link in [LINK_A, LINK_B] {
        test.receive(link, second.clone()).unwrap_err();
        assert!(test.sent(link).contains(&Record::Dropped(label(2).serial)));
    }
}

#[test]
fn a_message_that_the_peer_has_dropped_can_be_fetched_at_once() {
    let mut test = Scripted::new(1);
    let origin = test.engine.cx().daemon;
    publish(&mut test, &message(1));
    assert_eq!(copies(&mut test, LINK_A), 1);
    test.receive(LINK_A, Record::Dropped(Serial { origin, number: 1 })).unwrap();
    test.receive(LINK_A, Record::Want(vec![Range { origin, after: 0, last: 1 }])).unwrap();
    assert_eq!(copies(&mut test, LINK_A), 1);
}

#[test]
fn only_an_arriving_message_of_the_same_tenant_excuses_an_empty_answer() {
    for (tenant, failures) in [(TENANT, 0), (OTHER, 1)] {
        let mut test = Scripted::new(1);
        test.offer(LINK_A, 1);
        while test.wants(LINK_A).is_empty() {
            test.run(10);
        }
        let begin = numbered(label(1).serial, &Chain::new(1).next(vec![7; 200_000]));
        test.receive_for(LINK_A, tenant, begin).unwrap();
        test.answer(LINK_A, Vec::new());
        let exchange = test.engine.cx().links.exchange(test.links[LINK_A], TENANT).unwrap();
        assert_eq!(exchange.requester.failures(), failures);
    }
}

#[test]
fn a_peer_that_fetches_hears_what_another_has_confirmed() {
    let mut test = Scripted::new(2);
    let origin = test.engine.cx().daemon;
    let has_heard = |test: &mut Scripted| {
        test.run(1_000);
        let is_news = |item: &Item| matches!(item, Item::Count(count) if count.origin == origin && count.heard == 1);
        test.sent(LINK_A).iter().any(|record| matches!(record, Record::Table(table) if table.items.iter().any(is_news)))
    };
    publish(&mut test, &message(1));
    test.receive(LINK_B, Record::Ack(vec![id_of(&message(1))])).unwrap();
    assert!(!has_heard(&mut test));
    test.receive(LINK_A, Record::Want(vec![Range { origin, after: 0, last: 1 }])).unwrap();
    assert!(has_heard(&mut test));
}

/// The numbers of the messages in a blocked outbox.
fn queued(test: &Scripted) -> Vec<u64> {
    let number = |frame: &QueuedFrame| match Record::decode(frame.payload.clone()) {
        Some(Record::Numbered(label, _)) => Some(label.serial.number),
        _ => None,
    };
    test.out.lanes.iter().filter_map(number).collect()
}

#[test]
fn an_old_push_is_withdrawn_with_its_chunks_unless_it_awaits_its_confirmation() {
    let mut test = Scripted::new(1);
    test.out.is_blocked = true;
    let large = Chain::new(1).next(vec![7; 200_000]);
    publish(&mut test, &large);
    test.run(2_000);
    assert_eq!(queued(&test), [1]);
    test.receive(LINK_A, Record::Ack(vec![id_of(&large)])).unwrap();
    test.run(1_000);
    assert!(test.out.lanes.is_empty());
}

#[test]
fn a_peer_that_is_behind_is_pushed_only_quiet_flows() {
    let mut test = Scripted::new(2);
    test.out.is_blocked = true;
    let mut flood = Chain::new(1);
    let mut quiet = Chain::new(2);
    test.push_numbered(LINK_A, 1, &flood.next(vec![7; 200_000]));
    test.push_numbered(LINK_A, 2, &quiet.next("stays in the outbox"));
    test.run(3_000);
    test.push_numbered(LINK_A, 3, &flood.next("small, but behind its flow"));
    test.push_numbered(LINK_A, 4, &quiet.next("passes"));
    assert_eq!(queued(&test), [2, 4]);
}

#[test]
fn a_peer_that_has_a_message_already_does_not_hold_its_confirmation() {
    let mut test = Scripted::new(1);
    publish(&mut test, &message(1));
    test.tell(LINK_A, vec![Item::Count(Count { origin: test.engine.cx().daemon, have: 1, ..Count::default() })]);
    for _ in 0..3 {
        test.receive(LINK_A, Record::Receiving).unwrap();
        test.run(1_000);
    }
    assert_eq!(test.engine.poll_confirmation(), Some((id_of(&message(1)), false)));
}
