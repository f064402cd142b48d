//! One engine among daemons that do not count.

use super::scripted::*;
use super::*;
use crate::counts::Cause;
use crate::record::{LogFrame, LogPage, Next};

fn frame(message: &Published) -> LogFrame {
    LogFrame { tenant: TENANT, logged_ms: 5, published_ms: 5, missed: 0, record: records_of(message)[0].encode() }
}

fn page(next: Next, frames: Vec<LogFrame>) -> Record {
    Record::LogPage(LogPage { next, history_ms: 60_000, frames })
}

/// An engine whose links of version 2 have nothing to tell.
pub(super) fn among_older(links: usize, version: PeerVersion) -> Scripted {
    let mut test = Scripted::starting(links, version);
    for link in 0..links {
        test.receive(link, Record::IHave { complete: true, messages: Vec::new() }).unwrap();
    }
    test.run(0);
    assert_eq!(test.engine.doubt().map(|doubt| doubt.cause), Some(Cause::OlderPeer));
    test
}

#[test]
fn a_peer_whose_log_cannot_be_read_is_replaced() {
    let mut test = Scripted::starting(3, PeerVersion::Three);
    let mut chain = Chain::new(1);
    let is_asked = |test: &mut Scripted, link, before| test.sent(link).contains(&Record::ReadLog { before });
    assert!(is_asked(&mut test, 0, u64::MAX));
    test.run(5_100);
    assert!(is_asked(&mut test, 1, u64::MAX), "the first one is silent");
    let invalid = LogFrame { record: Record::GraftAll.encode(), ..frame(&message(1)) };
    assert_eq!(test.receive(1, page(Next::Page, vec![invalid])), Err(Reason::Protocol));
    test.run(100);
    assert!(is_asked(&mut test, 2, u64::MAX));
    let messages = ["1", "2", "3", "4"].map(|payload| chain.next(payload));
    test.receive(1, page(Next::End, vec![frame(&message(7))])).unwrap();
    test.push(0, &messages[3]);
    test.receive(2, page(Next::Before(7), vec![frame(&messages[2])])).unwrap();
    assert!(is_asked(&mut test, 2, 7) && test.engine.is_starting(test.now) && test.numbers().is_empty());
    test.receive(2, page(Next::End, vec![frame(&messages[1])])).unwrap();
    assert_eq!((test.numbers(), test.engine.is_starting(test.now)), (vec![2, 3, 4], false));
    assert_eq!(test.engine.history_ms(test.now), 60_000);
}

/// Two daemons of this version start together, during an upgrade.
#[test]
fn a_counting_peer_without_history_does_not_end_the_start() {
    let mut test = Scripted::starting(1, PeerVersion::Counting);
    let older = test.connect(peer(1), PeerVersion::Three);
    test.links.push(older);
    test.sync(0, peer(0));
    test.run(1_000);
    assert!(test.engine.is_starting(test.now));
    test.receive(1, page(Next::End, vec![frame(&message(1))])).unwrap();
    assert_eq!((test.numbers(), test.engine.is_starting(test.now)), (vec![1], false));
}

/// Nothing is asked of two links at once, a silent one is not waited for, and ids of another tenant change nothing.
#[test]
fn what_is_announced_is_asked_for_in_turn() {
    let mut test = among_older(3, PeerVersion::Two);
    let id = message(1).0.id(TENANT);
    for (link, tenant) in [(0, OTHER), (1, TENANT), (2, TENANT)] {
        test.receive_for(link, tenant, Record::IHave { complete: false, messages: vec![(id, 2_000)] }).unwrap();
    }
    let asked = |test: &mut Scripted, ms| {
        test.run(ms);
        [1, 2].map(|link| test.sent(link).contains(&Record::Graft { id, chunks: 0 }))
    };
    assert_eq!(asked(&mut test, 100), [true, false]);
    assert!(asked(&mut test, 1_000)[1]);
    test.push(2, &message(1));
    assert_eq!((asked(&mut test, 60_000), test.numbers()), ([false; 2], vec![1]));
}

/// G3, M1: a link announces messages without end, and sends none.
#[test]
fn g3_announcements_of_an_older_peer_are_bounded() {
    let mut test = among_older(1, PeerVersion::Two);
    for round in 0..200_u32 {
        let id = |n: u32| MessageId(digest(&(round << 16 | n).to_be_bytes()));
        let messages = (0..1_000).map(|n| (id(n), 0)).collect();
        test.receive(0, Record::IHave { complete: false, messages }).unwrap();
    }
    test.run(10_000);
    assert!((1 << 20..6 << 20).contains(&test.engine.memory()), "{}", test.engine.memory());
    assert!((64..1_000).contains(&test.engine.stats().grafts));
}

#[test]
fn it_can_read_the_log_and_ask_for_chunks() {
    let mut test = among_older(1, PeerVersion::Two);
    let large = Chain::new(1).next(vec![7; 200_000]);
    for message in [&message(2), &large] {
        test.push(0, message);
    }
    test.out.0.clear();
    test.receive(0, Record::Graft { id: large.0.id(TENANT), chunks: 0b101 }).unwrap();
    assert_eq!(test.sent(0), [1, 3].map(|index| records_of(&large).remove(index)));
    test.receive(0, Record::ReadLog { before: u64::MAX }).unwrap();
    test.run(0);
    let pages =
        test.sent(0).into_iter().filter_map(|it| if let Record::LogPage(page) = it { Some(page) } else { None });
    let read: Vec<Record> =
        pages.flat_map(|page| page.frames).filter_map(|frame| Record::decode(frame.record)).collect();
    assert_eq!(read, [records_of(&large), records_of(&message(2))].concat());
}
