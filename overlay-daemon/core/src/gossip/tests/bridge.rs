//! One engine with a link to a daemon of version 1.

use bytes::BufMut;

use super::hostile::{RecordedOutbox, engine, message};
use super::*;
use crate::record::version1::{Received, number};

/// When the engine started, in milliseconds since 1970.
const START: u64 = 1_700_000_000_000;

struct Bridged {
    engine: Engine,
    link: LinkId,
    out: RecordedOutbox,
    now: Millis,
}

impl Bridged {
    fn new() -> Self {
        let (mut engine, links) = engine(1);
        engine.handle_version1_link(links[0]);
        Self { engine, link: links[0], out: RecordedOutbox::default(), now: Millis(0) }
    }

    fn receive(&mut self, record: &Received) {
        let time = Time { now: self.now, unix_ms: START + self.now.0 };
        self.engine.handle_version1_record(self.link, TENANT, record, time, &mut self.out).unwrap();
    }

    fn announce(&mut self, message: &Received) -> MessageId {
        let Received::Message { id, .. } = message else { panic!("no message") };
        self.receive(&Received::decode([&[4], &id.0[..]].concat().into(), TENANT).unwrap());
        *id
    }

    /// Lets time pass, and returns the numbers of what was delivered.
    fn run(&mut self, ms: u64) -> Vec<u64> {
        let end = self.now.after(ms);
        while let Some(at) = self.engine.poll_timeout().filter(|at| *at <= end) {
            self.now = at.max(self.now);
            self.engine.handle_timeout(self.now, &mut self.out);
        }
        self.now = end;
        std::iter::from_fn(|| self.engine.poll_delivery()).map(|delivery| number(&delivery.message.envelope)).collect()
    }
}

fn old_message(number: u64, time_ms: u64) -> Received {
    let mut record = b"\0\0\0\x04news\0\x01n".to_vec();
    [7, number, time_ms].into_iter().for_each(|field| record.put_u64(field));
    record.put_u32(0);
    record.put_slice(&digest(b""));
    Received::decode(record.into(), TENANT).unwrap()
}

#[test]
fn what_it_only_announces_is_asked_for_and_delivered_in_order() {
    let (mut bridged, second) = (Bridged::new(), old_message(2, START));
    bridged.receive(&old_message(1, START));
    let id = bridged.announce(&second);
    bridged.receive(&old_message(3, START));
    assert_eq!(bridged.run(1_000), [1]);
    assert!(bridged.out.0.iter().any(|(.., record)| *record == Record::Graft { id, chunks: 0 }));
    bridged.receive(&second);
    bridged.receive(&second);
    assert_eq!((bridged.run(60_000), bridged.engine.stats().lost), (vec![2, 3], 0));
}

#[test]
fn its_history_is_not_delivered_and_no_message_waits_for_ever() {
    let mut bridged = Bridged::new();
    let history = old_message(90, START - 60_000);
    bridged.announce(&history);
    bridged.run(1_000);
    bridged.receive(&old_message(91, START));
    bridged.receive(&history);
    bridged.receive(&old_message(80, START - 70_000));
    bridged.receive(&old_message(93, START));
    assert_eq!(bridged.run(0), [91]);
    assert_eq!((bridged.run(10_000), bridged.engine.bridge.bytes()), (vec![93], 0));
    assert_eq!(bridged.engine.logged(bridged.engine.log_range().end - 1).unwrap().missed, 1);
}

#[test]
fn it_is_pushed_what_it_missed_while_its_link_was_down() {
    let mut bridged = Bridged::new();
    let (envelope, payload) = message(1);
    let time = Time { now: Millis(0), unix_ms: START };
    bridged.engine.publish(TENANT, (*envelope).clone(), payload, time, &mut RecordedOutbox::default()).unwrap();
    bridged.engine.handle_link_down(bridged.link, &mut bridged.out);
    bridged.run(40_000);
    let link = bridged.engine.handle_link_up(Incarnation(10), false, bridged.now).unwrap();
    bridged.engine.handle_version1_link(link);
    bridged.run(1_000);
    assert!(matches!(bridged.out.0[..], [(_, _, Record::Message { .. })]), "{:?}", bridged.out.0);
}
