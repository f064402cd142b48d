//! What readers remember of their flows, and what that takes.

use overlay_shared_state::ByteCounter;
use proptest::prelude::*;

use super::*;
use crate::client::subscriber::flows::{FlowMessage, Flows, Novelty};
use crate::client::subscriber::reader_flows::{FlowRecord, ReaderFlows};

fn in_flow(publisher: u8, topic: &Topic, number: u64) -> FlowMessage<'_> {
    FlowMessage { publisher: PublisherId([publisher; 16]), topic, number, skips: 0, serial: None, is_counted: true }
}

fn insert(flows: &mut ReaderFlows, message: FlowMessage<'_>) -> Novelty {
    let counter = ByteCounter::default();
    flows.insert(&FlowRecord::new(message, &counter), &counter)
}

proptest! {
    #[test]
    fn a_reader_judges_messages_as_a_subscription_does(
        steps in prop::collection::vec((0..20_u8, 0..3_u8, 0..12_u64, prop::option::of(1..3_u64), any::<bool>()), 0..200),
    ) {
        let topic = news();
        let mut subscription = Flows::new(3);
        let mut reader = ReaderFlows::new(3);
        for (action, publisher, number, origin, is_counted) in steps {
            match action {
                0 => {
                    subscription.handle_current();
                    reader.handle_current();
                }
                1 => {
                    subscription.handle_gap(None);
                    reader.handle_gap(None);
                }
                _ => {
                    let serial = origin.map(|origin| serial(origin, number));
                    let message = FlowMessage { serial, is_counted, ..in_flow(publisher, &topic, number) };
                    prop_assert_eq!(insert(&mut reader, message), subscription.insert(message));
                }
            }
        }
    }
}

#[test]
fn a_reader_keeps_the_flows_that_it_used_last() {
    let topic = news();
    let mut flows = ReaderFlows::new(10);
    for publisher in 1..=98 {
        assert_eq!(insert(&mut flows, in_flow(publisher, &topic, 1)), Novelty::New);
        insert(&mut flows, in_flow(1, &topic, 1));
    }
    for publisher in (90..=98).chain([1]) {
        assert_eq!(insert(&mut flows, in_flow(publisher, &topic, 1)), Novelty::Repeated);
    }
    assert_eq!(insert(&mut flows, in_flow(89, &topic, 1)), Novelty::New);
}

#[test]
fn a_long_flow_neither_repeats_a_message_nor_hides_a_gap() {
    let topic = news();
    let mut flows = ReaderFlows::new(1);
    for number in 10..=100_000 {
        assert_eq!(insert(&mut flows, in_flow(1, &topic, number)), Novelty::New);
    }
    let novelties = [50_000, 9, 9, 10, 100_001].map(|number| insert(&mut flows, in_flow(1, &topic, number)));
    assert_eq!(novelties, [Novelty::Repeated, Novelty::Gap(0), Novelty::Repeated, Novelty::Repeated, Novelty::New]);
}

#[test]
fn readers_share_the_records_of_their_flows_which_count_until_the_last_one_ends() {
    let counter = ByteCounter::default();
    let doubt = Doubt { cause: Cause::Behind, since_unix_ms: EPOCH };
    let mut buffer = Buffer::new(exact_position(&[]), doubt, 1 << 20).counted_in(&counter);
    let mut readers: Vec<_> = (0..50).map(|_| Reader::new(buffer.seek_head(), MAX_FLOWS, EPOCH)).collect();
    for order in 0..600 {
        let topic = format!("orders.{order}").parse().unwrap();
        let item = Item::Message {
            publisher: PublisherId([1; 16]),
            topic,
            number: 1,
            serial: None,
            skips: 0,
            is_repeat: false,
            body: (),
        };
        buffer.advance(Some((item, 0)), exact_position(&[]), Some(doubt), EPOCH);
        for reader in &mut readers {
            assert!(matches!(reader.read(&buffer, |_| true, EPOCH), Read::Item(_)));
        }
    }
    assert!(readers.iter().all(|reader| reader.flow_bytes() < 10 << 10));
    drop(buffer);
    let shared = counter.total();
    assert!((64 << 10..96 << 10).contains(&shared), "{shared}");
    readers.truncate(1);
    assert_eq!(counter.total(), shared);
    drop(readers);
    assert_eq!(counter.total(), 0);
}
