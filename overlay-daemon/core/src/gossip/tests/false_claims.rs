//! One engine, and a link that says false things about the messages of others: their age, their number, and that they
//! are gone.

use super::scripted::*;
use super::*;
use crate::counts::Serial;
use crate::record::{Count, Item, PageEntry};

/// F3: a link answers with a message that it says is very old. A subscriber would not get it, so it counts as no older
/// than the message before it.
#[test]
fn g1_a_false_age_hides_no_message() {
    let mut test = Scripted::new(2);
    let mut chain = Chain::new(1);
    let pushed_at = test.now;
    test.push_numbered(1, 1, &chain.next("1"));
    test.run(1_000);
    test.answer(0, vec![entry(2, u32::MAX, &chain.next("2"))]);
    assert_eq!(test.delivered().iter().map(|message| message.published_at).collect::<Vec<_>>(), [pushed_at; 2]);
}

/// F6: a link invents a message with the highest number, which follows a true one or none at all. Whether it arrives
/// before or after that one, subscribers never get it: they would take everything that follows for old.
#[test]
fn g1_a_false_number_is_never_delivered() {
    for first in [0, 1] {
        let mut test = Scripted::new(2);
        let mut chain = Chain::new(1);
        let messages = ["1", "2", "3"].map(|payload| chain.next(payload));
        for message in messages[..first].iter() {
            test.push(1, message);
        }
        for previous in [messages[0].0.id(TENANT), MessageId([7; 32])] {
            test.push(0, &chain.invent(u64::MAX, previous));
        }
        for message in messages[first..].iter() {
            test.push(1, message);
        }
        test.run(20_000);
        assert_eq!(test.numbers(), [1, 2, 3], "{first} true messages came first");
    }
}

/// F6: a link invents a message that a publisher may publish soon, and that follows none. While it waits, the true one
/// is delivered, so that it would come too late.
#[test]
fn g1_an_invention_that_waited_does_not_turn_back() {
    let mut test = Scripted::new(2);
    let mut chain = Chain::new(1);
    test.push(1, &chain.next("1"));
    test.push(0, &chain.invent(5, MessageId([7; 32])));
    for _ in 2..=20 {
        test.run(1_000);
        test.push(1, &chain.next("next"));
    }
    assert_eq!(test.numbers(), (1..=20).collect::<Vec<u64>>());
}

/// A link takes a number with an invention, or says that it is evicted. The checksum of an honest link reveals that,
/// and the true message is delivered and counted anew.
#[test]
fn g1_a_taken_number_hides_no_message() {
    for invents in [true, false] {
        let mut test = Scripted::new(2);
        let real = message(1);
        let count = |have, sum| vec![Item::Count(Count { origin: ORIGIN, have, sum, ..Count::default() })];
        test.tell(1, count(0, 0));
        if invents {
            test.push_numbered(0, 1, &message(2));
        } else {
            test.offer(0, 1_000);
            test.answer(0, vec![PageEntry::Evicted(Serial { origin: ORIGIN, number: 1_000 }, Vec::new())]);
        }
        test.tell(1, count(1, u32::from_be_bytes(*real.0.id(TENANT).0.first_chunk().unwrap())));
        test.run(10);
        assert_eq!(test.wants(1), [(0, 1)]);
        test.answer(1, vec![entry(1, 0, &real)]);
        let last = test.delivered().pop().unwrap();
        assert_eq!((last.id, last.label.serial.origin), (real.0.id(TENANT), test.engine.cx().daemon));
    }
}
