//! One engine, whose links announce messages long before they bring them.

use overlay_protocol::counts::Cause;
use overlay_protocol::freshness::Freshness;
use overlay_protocol::limits::ANNOUNCE_MS;
use overlay_protocol::record::{Contact, Item, Label, Name, Overdue, Row, Series};

use super::scripted::*;
use super::*;

fn cause(test: &Scripted) -> Option<Cause> {
    test.engine.doubt().map(|doubt| doubt.cause)
}

/// The new link keeps the mesh within reach, so the daemon sees no partition when the old one stops being fresh.
#[test]
fn a_new_link_gives_no_new_time_to_what_an_old_one_has_failed_to_bring() {
    for (old_link_fresh_ms, behind_after_ms) in [(1_000, 400), (7_000, 1_900)] {
        let mut test = Scripted::new(2);
        test.engine.handle_link_down(test.links[LINK_B], &mut test.out);
        test.links[LINK_B] = test.connect(peer(LINK_B));
        test.run(0);
        let old_link = test.engine.cx_mut().links.get_mut(test.links[LINK_A]).unwrap();
        old_link.freshness = Freshness::new(old_link_fresh_ms, test.now);
        test.offer(LINK_B, 1);
        test.sync(LINK_B, peer(LINK_B));
        test.run(behind_after_ms - 1);
        assert_eq!(cause(&test), None);
        test.run(1);
        assert_eq!(cause(&test), Some(Cause::Behind));
        test.push_numbered(LINK_B, 1, &message(1));
        test.run(ANNOUNCE_MS);
        assert_eq!(cause(&test), None);
    }
}

#[test]
fn overdue_numbers_are_passed_on_once() {
    let mut test = Scripted::new(3);
    test.offer(LINK_A, 1);
    let overdue = Record::Overdue(Overdue { series: Series::Messages, serials: vec![label(1).serial] });
    for link in [LINK_A, LINK_B] {
        test.receive(link, overdue.clone()).unwrap();
        test.run(ANNOUNCE_MS);
        assert_eq!(cause(&test), Some(Cause::Behind));
    }
    let copies = [LINK_B, LINK_C].map(|link| test.sent(link).iter().filter(|record| **record == overdue).count());
    assert_eq!(copies, [1, 1]);
}

#[test]
fn a_message_waits_for_a_predecessor_that_a_slow_link_still_offers() {
    let adopted = Label { serial: Serial { origin: peer(LINK_B).origin, number: 1 }, continues: false };
    for third_label in [label(3), adopted] {
        let mut test = Scripted::new(2);
        let mut chain = Chain::new(1);
        let [first, second, third] = ["1", "2", "3"].map(|payload| chain.next(payload));
        test.push_numbered(LINK_A, 1, &first);
        test.receive(LINK_B, Record::Numbered(third_label, records_of(&third)[0].encode())).unwrap();
        test.offer(LINK_A, 3);
        test.run(30_000);
        assert_eq!(cause(&test), Some(Cause::Behind), "no cut may be the reason for the wait");
        test.answer(LINK_A, vec![entry(2, 30_000, &second)]);
        assert_eq!(test.delivered_numbers(), [1, 2, 3], "{third_label:?}");
    }
}

#[test]
fn a_message_goes_on_waiting_after_its_daemon_was_frozen() {
    let mut test = Scripted::new(2);
    for (link, other) in [(LINK_A, LINK_B), (LINK_B, LINK_A)] {
        let peers =
            vec![(Name(1), Contact::Live(Incarnation(1))), (peer(other).name, Contact::Live(peer(other).origin))];
        test.tell(link, vec![Item::Row(Row { peers, version: 9, ..Row::new(peer(link).origin, peer(link).name) })]);
        test.engine.set_silence_timeout(test.links[link], 7_000);
    }
    let mut chain = Chain::new(1);
    let [first, second] = ["1", "2"].map(|payload| chain.next(payload));
    test.push_numbered(LINK_A, 2, &second);

    test.now = test.now.after(30_000);
    test.run(0);
    test.push_numbered(LINK_A, 1, &first);
    assert_eq!(test.delivered_numbers(), [1, 2]);
}
