//! One engine with links that follow the protocol's syntax and abuse its rules.
//!
//! Codes such as G1 name rows of `tests/ATTACKS.md`. Those with a hyphen name rows of `tests/REQUIREMENTS.md`.

use overlay_protocol::counts::{MAX_COUNT, Serial};
use overlay_protocol::record::{Contact, Count, Item, PageEntry, Range, Retirement, Row, Table, Trace};

use super::scripted::*;
use super::*;

/// F10, G1: what a link says about one tenant changes nothing for another.
#[test]
fn f10_counts_of_another_tenant_do_not_hide_the_message() {
    let mut test = Scripted::new(2);
    let numbered = Record::Numbered(label(1), records_of(&message(7))[0].encode());
    test.receive_for(LINK_A, OTHER, numbered).unwrap();
    test.offer(LINK_B, 1);
    test.run(300);
    assert_eq!(test.wants(LINK_B), [1..=1]);
}

/// G3, G5: every other link offers a message and stays silent. The one that has it is asked in its turn.
#[test]
fn g5_every_link_is_asked_for_what_it_offers() {
    let mut test = Scripted::new(MAX_LINKS);
    for link in 0..MAX_LINKS {
        test.offer(link, 1);
    }
    test.run(35_000);
    assert_eq!(test.wants(MAX_LINKS - 1), [1..=1]);
}

/// G5: a link offers a message first, and doesn't send it. The other one is asked within a second.
#[test]
fn g5_a_slow_link_does_not_delay_the_others() {
    let mut test = Scripted::new(2);
    for link in [LINK_A, LINK_B] {
        test.offer(link, 1);
    }
    test.run(1_000);
    assert_eq!(test.wants(LINK_A), [1..=1]);
    assert_eq!(test.wants(LINK_B), [1..=1]);
}

/// G5: a link offers messages that don't exist. It is asked less and less, and the other one first.
#[test]
fn g5_a_link_that_delivers_nothing_is_rarely_asked() {
    let mut test = Scripted::new(2);
    test.offer(LINK_A, MAX_COUNT);
    test.run(60_000);
    assert!((5..20).contains(&test.wants(LINK_A).len()));
    test.offer(LINK_B, 8);
    test.run(4_500);
    assert_eq!(test.wants(LINK_B).first(), Some(&(1..=8)));
}

/// G3: a new link with the index of a closed one has nothing of its state.
#[test]
fn g3_a_new_link_inherits_nothing_of_a_closed_one() {
    let mut test = Scripted::new(2);
    test.offer(LINK_A, 5);
    test.run(10_000);
    test.engine.handle_link_down(test.links[LINK_A], &mut test.out);
    assert_eq!(test.connect(peer(7)), test.links[LINK_A]);
    test.run(0);
    test.sync(LINK_A, peer(7));
    test.out.records.clear();
    test.run(10_000);
    assert_eq!(test.wants(LINK_A), []);
    test.offer(LINK_A, 6);
    test.run(300);
    assert_eq!(test.wants(LINK_A), [6..=6], "the first five were written off");
}

/// G3, G10: a link that asks for everything again and again is sent what the log can hold three times a minute.
#[test]
fn g10_a_log_is_read_three_times_a_minute() {
    let mut test = Scripted::new(2);
    test.configure(|config| config.store_bytes = 1 << 20);
    for n in 1..=20 {
        test.push_numbered(LINK_A, n, &Chain::new(n.into()).next(vec![7; 40_000]));
    }
    test.out.records.clear();
    let read = |test: &mut Scripted, link| {
        // After two pongs, nothing is in flight.
        test.pong(link);
        test.pong(link);
        test.receive(link, Record::Want(vec![Range { origin: ORIGIN, after: 0, last: 20 }])).unwrap();
        test.sent(link).iter().map(|record| record.encode().len()).sum::<usize>()
    };
    let mut total = 0;
    for _ in 0..100 {
        total += read(&mut test, LINK_A);
    }
    assert!((3 << 20..4 << 20).contains(&total), "{total}");
    assert!(read(&mut test, LINK_B) > 100_000, "each link is counted separately");
    test.run(60_000);
    assert!(read(&mut test, LINK_A) > 100_000);
}

/// G7: links send a message again and again, each time with a new number. It is delivered once, and the log bounds the
/// numbers that it can have.
#[test]
fn g7_a_message_does_not_circulate() {
    let mut test = Scripted::new(3);
    test.configure(|config| config.store_bytes = 1 << 20);
    for n in 0..9 {
        test.push_numbered(n % 3, 1 + n as u64, &message(1));
    }
    let pushes = test.out.records.iter().filter(|(.., record)| matches!(record, Record::Numbered(..))).count();
    assert_eq!(pushes, 2);
    assert_eq!(test.delivered_numbers(), [1]);
    for n in 11..10_000 {
        test.push_numbered(LINK_A, n, &message(1));
    }
    assert!(test.delivered_numbers().is_empty());
    assert!(test.engine.cx().ledger(TENANT).unwrap().sequence(ORIGIN).unwrap().ahead().count() < 2_000);
}

/// I-4, G1: links keep sending false chunks of a message, also while the honest link sends it.
#[test]
fn g1_false_chunks_do_not_block_a_message() {
    let mut test = Scripted::new(2);
    let message = Chain::new(1).next(vec![7; 70_000]);
    let false_chunk = |index, len| Record::Chunk(Chunk { hash: message.0.hash, index, bytes: vec![8; len].into() });
    for record in misnumbered(&message) {
        test.receive(LINK_A, misnumbered(&message).remove(0)).unwrap();
        test.receive(LINK_A, false_chunk(0, 65_536)).unwrap();
        assert_eq!(test.receive(LINK_A, false_chunk(1, 4_464)), Err(Reason::Protocol));
        test.receive(LINK_B, record).unwrap();
    }
    assert_eq!(test.delivered_numbers(), [1]);
}

/// G-1: chunks may come in any order, and a message whose chunks stop coming is asked for again.
#[test]
fn chunks_survive_reordering_and_loss() {
    let mut test = Scripted::new(1);
    let [first, second] = [1, 2].map(|n| records_of(&Chain::new(n).next(vec![7; 200_000])));
    // The first message gets its four chunks out of order. The second never gets its third.
    for (number, records, order) in [(1, first, &[4, 2, 3, 1][..]), (2, second, &[1, 2, 4])] {
        test.receive(LINK_A, Record::Numbered(label(number), records[0].encode())).unwrap();
        for index in order.iter() {
            test.receive(LINK_A, records[*index].clone()).unwrap();
        }
    }
    test.offer(LINK_A, 2);
    test.run(1_900);
    assert_eq!(test.delivered_numbers(), [1]);
    assert_eq!(test.wants(LINK_A), [], "the chunks of the second may still come");
    test.run(500);
    assert_eq!(test.wants(LINK_A), [2..=2]);
}

/// G1: links begin as many messages as they may and send no chunks. A link with a complete message still has capacity.
#[test]
fn g1_unfinished_messages_leave_room_for_other_links() {
    let mut test = Scripted::new(4);
    for n in 0..600 {
        test.receive(1 + n % 3, misnumbered(&Chain::new(n as u128).next(vec![7; 70_000])).remove(0)).unwrap();
    }
    assert!((48 * 70_000..49 * 70_000).contains(&test.engine.memory()));
    test.push(LINK_A, &Chain::new(1 << 70).next(vec![9; 70_000]));
    test.run(11_000);
    assert_eq!(test.delivered_numbers(), [1]);
    assert!(test.engine.memory() < 100_000);
}

/// M1: memory for ids, publishers and evicted topics is counted, and bounded whatever the length of the topics.
#[test]
fn m1_memory_for_seen_ids_is_bounded() {
    let mut test = Scripted::new(2);
    test.configure(|config| {
        config.dedupe_entries = 1_024;
        config.store_bytes = 1 << 20;
    });
    let mut peak_bytes = 0;
    for n in 1..=5_000 {
        test.push(LINK_A, &message_on(&format!("{}{n}", "y".repeat(240)), n));
        assert_eq!(test.delivered_numbers(), [1]);
        test.out.records.clear();
        peak_bytes = peak_bytes.max(test.engine.memory());
    }
    let flow_bytes = 5_000 * 500;
    // Such small messages take up to twice their nominal size.
    let log_bytes = 2 << 20;
    let id_bytes = 1_024 * 128;
    let max_bytes = log_bytes + id_bytes + flow_bytes;
    assert!((flow_bytes..max_bytes).contains(&peak_bytes), "messages, ids and publishers: {peak_bytes}");
}

/// M1: a link invents origins, rows, retirements and summaries without end. Real messages are still delivered.
#[test]
fn m1_tables_are_bounded() {
    let mut test = Scripted::new(2);
    let topics = |n: u64| (0..200).map(move |topic| Some(format!("{n}.{topic}.{}", "x".repeat(200)).parse().unwrap()));
    for n in 100..12_000_u64 {
        let origin = Incarnation(n);
        let peers = (0..128).map(|index| (Name(n << 8 | index), Contact::None)).collect();
        let row = Row { version: 9, peers, ..Row::new(origin, Name(n)) };
        let entry = Serial { origin: ORIGIN, number: n };
        let last = Serial { origin, number: 0 };
        let retirement = Retirement { entry, last, version: 1, generation: n, is_settled: false };
        let count = Count { origin, base: 1, have: 1, ..Count::default() };
        test.tell(LINK_A, vec![Item::Retirement(retirement), Item::Count(count), Item::Row(row)]);
        if n < 300 {
            let traces = topics(n).map(|topic| Trace { topic, number: 1, age_ms: 0 }).collect();
            test.answer(LINK_A, vec![PageEntry::Evicted(Serial { origin, number: 1 }, traces)]);
        }
    }
    let memory = test.engine.cx().ledger(TENANT).unwrap().memory();
    assert!((8 << 20..13 << 20).contains(&memory), "{memory}");
    test.receive(LINK_B, numbered(Serial { origin: Incarnation(5), number: 1 }, &message(1))).unwrap();
    assert_eq!(test.delivered_numbers(), [1]);
}

/// M1: a link invents thousands of origins that have one name, are each other's peers, and have lost many messages.
#[test]
#[ignore = "takes long: tests/run cores"]
fn m1_invented_origins_cost_bounded_work() {
    for peers in [0, 16] {
        let mut test = Scripted::new(2);
        for origin in (100..4_100).map(Incarnation) {
            let peers = vec![(Name(7), Contact::None); peers];
            let row = Row { peers, ..Row::new(origin, Name(7)) };
            test.tell(LINK_A, vec![Item::Count(Count { origin, heard: 1_000, ..Count::default() }), Item::Row(row)]);
        }
        test.run(7_000);
        let losses = std::iter::from_fn(|| test.engine.poll_delivery()).count();
        if peers == 0 {
            assert!((4_000..6_000).contains(&losses), "{losses}");
        } else {
            assert!(test.engine.doubt().is_some(), "{losses}");
        }
    }
}

/// M1: messages that wait for one which never comes take a quarter of the log's memory at most, and not for ever.
#[test]
fn m1_messages_that_wait_are_bounded() {
    let mut test = Scripted::new(2);
    test.configure(|config| {
        config.dedupe_entries = 64;
        config.store_bytes = 1 << 20;
    });
    for n in 0..1_500 {
        test.push(LINK_A, &Chain::new(n % 500).invent(7, MessageId([1; 32])));
    }
    assert!((1 << 16..=1 << 18).contains(&test.engine.sequencer().buffer().held_bytes()));
    test.run(11_000);
    assert_eq!(test.engine.sequencer().buffer().held_bytes(), 0);
}

/// G1: a link floods the daemon with large messages that wait for one which never comes. A small message still waits
/// for the one before it.
#[test]
fn g1_a_flood_of_waiting_messages_reorders_nothing() {
    let mut test = Scripted::new(2);
    let mut chain = Chain::new(1);
    let messages = ["1", "2", "3"].map(|payload| chain.next(payload));
    test.push(LINK_B, &messages[0]);
    for n in 2..300 {
        let mut chain = Chain { last: Predecessor { id: MessageId([1; 32]), number: 7 }, ..Chain::new(n) };
        test.push(LINK_A, &chain.next(vec![7; 60_000]));
    }
    for index in [2, 1] {
        test.push(LINK_B, &messages[index]);
    }
    assert_eq!(test.delivered_numbers(), [1, 2, 3]);
}

/// G1: a link names this daemon as the origin of its messages. They don't count as published here, which would take the
/// capacity of local publishers, and they don't take its numbers.
#[test]
fn g1_forwarded_messages_are_never_local() {
    let mut test = Scripted::new(2);
    let own = test.engine.cx().daemon;
    let (envelope, payload) = message(1);
    let record = Record::Message { origin: Origin { daemon: own, time_ms: 0 }, envelope, payload };
    let label = overlay_protocol::record::Label { serial: Serial { origin: own, number: 7 }, continues: false };
    test.receive(LINK_A, Record::Numbered(label, record.encode())).unwrap();
    let items = vec![Item::Count(Count { origin: own, have: 9, heard: 9, ..Count::default() })];
    test.receive(LINK_A, Record::Table(Table { items, ..Table::default() })).unwrap();
    test.run(10_000);
    let delivered = test.delivered().remove(0);
    assert_eq!(delivered.source, Source::Forwarded);
    assert_eq!(delivered.label.serial.number, 1);
    assert_eq!(test.engine.doubt(), None);
}

/// G1: a link invents messages in a publisher's name, with the highest number, with a false number or with a false
/// `previous`, before and while it publishes. It also repeats its messages. Each of its true messages is delivered,
/// once and in order, however rarely it publishes.
#[test]
fn g1_invented_messages_silence_nobody() {
    for pause_ms in [1, 700, 10_000, 300_000] {
        let mut test = Scripted::new(2);
        let mut chain = Chain::new(1);
        let mut sent = Vec::new();
        for round in 0..12_u8 {
            let Predecessor { id: last, number } = chain.last;
            let unknown = MessageId([round + 1; 32]);
            let mut invented = vec![chain.invent(u64::MAX, unknown), chain.invent(number + 2, unknown)];
            if number > 0 {
                invented.extend([chain.invent(number + 1, last), chain.invent(u64::MAX, last)]);
            }
            for message in invented.iter() {
                test.push(LINK_A, message);
            }
            test.run(pause_ms);
            let message = chain.next(vec![round]);
            sent.push(id_of(&message));
            for link in [LINK_B, LINK_A] {
                test.push(link, &message);
            }
        }
        test.run(11_000);
        let got: Vec<MessageId> =
            test.delivered().iter().map(|message| message.id).filter(|id| sent.contains(id)).collect();
        assert_eq!(got, sent, "a message every {pause_ms} ms");
    }
}

/// G1: a link invents a chain of a publisher's next messages. A busy publisher loses nothing. If one was quiet until its
/// ids have expired, its next message looks like a repeat, and those after it are delivered.
#[test]
fn g1_a_chain_of_invented_messages_blocks_nobody() {
    for (pause_ms, late) in [(1_000, 0), (300_000, 1)] {
        let mut test = Scripted::new(2);
        let mut chain = Chain::new(1);
        test.push(LINK_B, &chain.next(vec![0]));
        let mut previous = chain.last.id;
        for number in 2..6 {
            let invented = chain.invent(number, previous);
            test.push(LINK_A, &invented);
            previous = id_of(&invented);
        }
        test.run(pause_ms);
        // The number of a message that is refused stays free.
        let accepted = chain.last;
        let mut sent = Vec::new();
        for round in 0..3_u8 {
            let message = chain.next(vec![round]);
            sent.push(id_of(&message));
            test.push(LINK_B, &message);
            test.run(11_000);
            if usize::from(round) < late {
                chain.last = accepted;
            }
        }
        let got: Vec<MessageId> =
            test.delivered().iter().map(|message| message.id).filter(|id| sent.contains(id)).collect();
        assert_eq!(got, sent[late..], "after {pause_ms} ms");
    }
}

/// G5: a link offers a message and withholds it. What follows it waits for a bounded time, and is delivered in order.
#[test]
fn g5_a_withheld_message_reorders_nothing() {
    let mut test = Scripted::new(2);
    let mut chain = Chain::new(1);
    let messages = ["1", "2", "3", "4", "5"].map(|payload| chain.next(payload));
    for number in [1, 5, 3] {
        test.push_numbered(LINK_B, number, &messages[number as usize - 1]);
    }
    test.offer(LINK_A, 5);
    test.run(119_000);
    assert_eq!(test.delivered_numbers(), [1]);
    test.run(2_000);
    assert_eq!(test.delivered_numbers(), [3, 5]);
}
