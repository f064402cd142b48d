//! One engine with links that follow the protocol's syntax and abuse its rules.

use super::*;
use crate::gossip::missing::{Action, Key};
use crate::record::MAX_IHAVE_IDS;

const OTHER: TenantId = TenantId(9);
const MINUTE_MS: u64 = 60_000;

/// An outbox that takes every record.
#[derive(Default)]
pub(super) struct RecordedOutbox(pub(super) Vec<(LinkId, TenantId, Record)>);

impl LinkOutboxes for RecordedOutbox {
    fn has_stream(&self, _: LinkId, _: TenantId) -> bool {
        true
    }
    fn room(&self, _: LinkId, _: TenantId, _: TrafficClass, _: Source) -> usize {
        usize::MAX
    }
    fn is_busy(&self, _: LinkId, _: TenantId, _: TrafficClass) -> bool {
        false
    }
    fn send(&mut self, link: LinkId, tenant: TenantId, _: (TrafficClass, Source), payload: Bytes) -> bool {
        self.0.extend(Record::decode(payload).map(|record| (link, tenant, record)));
        true
    }
    fn has_memory(&self, _: u64) -> bool {
        true
    }
}

/// An engine with so many links and two tenants, which has heard its neighbours' history.
pub(super) fn engine(links: usize) -> (Engine, Vec<LinkId>) {
    let config = Gossip::defaults(Profile::Micronode);
    let mut engine = Engine::new(Incarnation(1), config, vec![TENANT, OTHER], true, Millis(0));
    let links: Vec<LinkId> =
        (10..).take(links).map(|peer| engine.handle_link_up(Incarnation(peer), false, Millis(0)).unwrap()).collect();
    for link in &links {
        receive(&mut engine, *link, Record::IHave { complete: true, messages: Vec::new() }, Millis(0)).unwrap();
    }
    assert!(engine.history.is_done());
    (engine, links)
}

/// What one publisher publishes on one topic.
pub(super) struct Chain {
    publisher: PublisherId,
    pub(super) last: (MessageId, u64),
}

impl Chain {
    pub(super) fn new(nonce: u128) -> Self {
        let publisher = PublisherId::new("spiffe://example.org/ns/a/client/p", PublisherNonce(nonce));
        Self { publisher, last: (MessageId::NONE, 0) }
    }

    pub(super) fn next(&mut self, payload: impl Into<Bytes>) -> (Arc<Envelope>, Bytes) {
        let payload = payload.into();
        let envelope = envelope(self.publisher, self.last, &payload);
        self.last = (envelope.id(TENANT), envelope.number);
        (Arc::new(envelope), payload)
    }
}

/// The first message of publisher `n`.
pub(super) fn message(n: u64) -> (Arc<Envelope>, Bytes) {
    Chain::new(n.into()).next(format!("message {n}"))
}

fn records_of((envelope, payload): &(Arc<Envelope>, Bytes)) -> Vec<Record> {
    let (origin, envelope) = (Origin { daemon: Incarnation(99), time_ms: 0 }, Arc::clone(envelope));
    if envelope.chunk_count() == 0 {
        return vec![Record::Message { origin, envelope, payload: payload.clone() }];
    }
    let chunks = split_chunks(payload, envelope.hash).map(Record::Chunk);
    std::iter::once(Record::Begin { origin, envelope: Arc::clone(&envelope) }).chain(chunks).collect()
}

fn replies(engine: &mut Engine, link: LinkId, record: Record, now: Millis) -> Vec<(LinkId, TenantId, Record)> {
    let mut out = RecordedOutbox::default();
    let frame = record.encode();
    let _ = engine.handle_record(link, TENANT, (record, frame), now, &mut out);
    engine.flush(&mut out);
    out.0
}

pub(super) fn receive(engine: &mut Engine, link: LinkId, record: Record, now: Millis) -> Result<(), Reason> {
    let frame = record.encode();
    engine.handle_record(link, TENANT, (record, frame), now, &mut RecordedOutbox::default())
}

pub(super) fn receive_all(engine: &mut Engine, link: LinkId, message: &(Arc<Envelope>, Bytes), now: Millis) {
    records_of(message).into_iter().for_each(|record| _ = receive(engine, link, record, now));
}

pub(super) fn delivered(engine: &mut Engine) -> Vec<MessageId> {
    std::iter::from_fn(|| engine.poll_delivery()).map(|delivery| delivery.message.id).collect()
}

pub(super) fn announce(engine: &mut Engine, link: LinkId, tenant: TenantId, ids: &[MessageId], now: Millis) {
    for ids in ids.chunks(MAX_IHAVE_IDS) {
        let record = Record::IHave { complete: false, messages: ids.iter().map(|id| (*id, 0)).collect() };
        let frame = record.encode();
        engine.handle_record(link, tenant, (record, frame), now, &mut RecordedOutbox::default()).unwrap();
    }
}

/// Runs from one time to another. Returns what `link` was asked for.
pub(super) fn grafts_to(engine: &mut Engine, (from, to): (u64, u64), link: LinkId) -> Vec<Key> {
    let mut grafts = Vec::new();
    for now in (from..to).map(Millis) {
        if engine.poll_timeout().is_none_or(|at| now < at) {
            continue;
        }
        let mut out = RecordedOutbox::default();
        engine.handle_timeout(now, &mut out);
        grafts.extend(out.0.into_iter().filter_map(|(to, tenant, record)| match record {
            Record::Graft { id, .. } if to == link => Some((tenant, id)),
            _ => None,
        }));
    }
    grafts
}

/// F10, G1: a link announces an id for another tenant. The message is still asked for from the link
/// that has it.
#[test]
fn f10_an_id_announced_for_another_tenant_does_not_hide_the_message() {
    let (mut engine, links) = engine(2);
    let id = message(1).0.id(TENANT);
    announce(&mut engine, links[0], OTHER, &[id], Millis(0));
    announce(&mut engine, links[1], TENANT, &[id], Millis(1));
    assert_eq!(grafts_to(&mut engine, (2, 1_000), links[1]).first(), Some(&(TENANT, id)));
}

/// G3, G5: every other link announces a message and stays silent. The one that has it is asked soon,
/// and before the message is given up.
#[test]
fn g5_every_link_is_asked_before_a_message_is_given_up() {
    let (mut engine, links) = engine(MAX_LINKS);
    let id = message(1).0.id(TENANT);
    links.iter().for_each(|link| announce(&mut engine, *link, TENANT, &[id], Millis(0)));
    assert!(!grafts_to(&mut engine, (1, 15_000), links[MAX_LINKS - 1]).is_empty());
    grafts_to(&mut engine, (15_000, 3 * MINUTE_MS), links[0]);
    assert_eq!((engine.stats().lost, engine.missing.poll_timeout()), (1, None), "it is given up in the end");
}

/// G5: a link that always answers late announces a message first, and doesn't send it. The other link
/// that has it is asked within the time that a later message waits.
#[test]
fn g5_a_slow_link_does_not_delay_the_others() {
    let (mut engine, links) = engine(2);
    (0..20).for_each(|_| engine.links.handle_round_trip(links[0], 5_000));
    let id = message(1).0.id(TENANT);
    announce(&mut engine, links[0], TENANT, &[id], Millis(1));
    announce(&mut engine, links[1], TENANT, &[id], Millis(2));
    assert!(!grafts_to(&mut engine, (3, 2_000), links[1]).is_empty());
}

/// G3: announcements count against a link only while it is up. A new link with the same index starts
/// with an empty quota.
#[test]
fn g3_a_new_link_does_not_inherit_the_quota_of_a_closed_one() {
    let (mut engine, links) = engine(2);
    let ids: Vec<MessageId> = (0..8_192).map(|n| message(n).0.id(TENANT)).collect();
    links.iter().for_each(|link| announce(&mut engine, *link, TENANT, &ids, Millis(0)));
    engine.handle_link_down(links[0], &mut RecordedOutbox::default());
    let next = engine.handle_link_up(Incarnation(50), false, Millis(1)).unwrap();
    assert_eq!(next, links[0]);
    let id = message(100_000).0.id(TENANT);
    announce(&mut engine, next, TENANT, &[id], Millis(2));
    assert_eq!(grafts_to(&mut engine, (3, 1_000), next).first(), Some(&(TENANT, id)));
}

/// G3: a link announces as many messages as it may, and sends none. It is asked for a few at a time,
/// the others are rarely looked at, and another link's message is asked for when it is due.
#[test]
fn g3_messages_that_must_wait_are_rarely_checked() {
    let (mut engine, links) = engine(2);
    let ids: Vec<MessageId> = (0..20_000).map(|n| message(n).0.id(TENANT)).collect();
    announce(&mut engine, links[0], TENANT, &ids, Millis(0));
    assert!(engine.memory() >= 8_192 * 128, "announcements count: {}", engine.memory());
    let id = message(100_000).0.id(TENANT);
    announce(&mut engine, links[1], TENANT, &[id], Millis(1));
    assert_eq!(grafts_to(&mut engine, (1, 300), links[1]), [(TENANT, id)]);
    let mut checked = 0;
    for now in (300..10_300).map(Millis) {
        engine.missing.handle_activity(links[0], now);
        let mut ahead = 0;
        for key in engine.missing.take_due(now) {
            checked += 1;
            match engine.missing.action(key, 2 * MINUTE_MS, now) {
                Action::Ask(link) => engine.missing.handle_asked(key, link, 300, now),
                Action::Wait => {
                    engine.missing.postpone(key, ahead, now);
                    ahead += 1;
                }
                Action::GiveUp => panic!("no message is to be given up yet"),
            }
        }
    }
    assert!(checked < 50 * 8_192, "waiting messages are not looked at in every millisecond: {checked}");
}

/// G3: a link that asks for the same message a thousand times is sent it three times, chunked or not.
/// After a while it may ask again.
#[test]
fn g3_repeated_grafts_are_answered_three_times() {
    for payload in [Bytes::from_static(b"small"), Bytes::from(vec![7; 200_000])] {
        let (mut engine, links) = engine(3);
        let (envelope, payload) = Chain::new(1).next(payload);
        let time = Time { now: Millis(0), unix_ms: 0 };
        let (id, _) = engine
            .publish(TENANT, Arc::unwrap_or_clone(envelope), payload, time, &mut RecordedOutbox::default())
            .unwrap();
        let frames = engine.logged(engine.log_range().start).unwrap().message.frames.len();
        let ask = |engine: &mut Engine, link, chunks, now| {
            replies(engine, link, Record::Graft { id, chunks }, Millis(now)).len()
        };
        assert_eq!((0..1_000).map(|now| ask(&mut engine, links[0], 0, now)).sum::<usize>(), 3 * frames);
        assert_eq!((1..8).map(|chunks| ask(&mut engine, links[0], chunks, 1_000)).sum::<usize>(), 0);
        assert_eq!(ask(&mut engine, links[1], 0, 1_000), frames, "each link is counted separately");
        assert_eq!(ask(&mut engine, links[0], 0, 5_001), frames);
        engine.handle_dropped(links[1], Millis(5_002));
        assert_eq!((0..4).map(|_| ask(&mut engine, links[1], 0, 5_003)).sum::<usize>(), 3 * frames);
    }
}

/// G7: links send a message again and again, each time in the name of another origin. It is passed on
/// once, so that it can't circulate.
#[test]
fn g7_a_message_does_not_circulate() {
    let (mut engine, links) = engine(3);
    let (envelope, payload) = message(1);
    let mut passed_on = 0;
    for n in 0..230 {
        let origin = Origin { daemon: Incarnation(100 + n), time_ms: n };
        let record = Record::Message { origin, envelope: Arc::clone(&envelope), payload: payload.clone() };
        let sent = replies(&mut engine, links[n as usize % 3], record, Millis(1 + n * 1_000));
        passed_on += sent.iter().filter(|(_, _, record)| matches!(record, Record::Message { .. })).count();
        grafts_to(&mut engine, (2 + n * 1_000, 1 + (n + 1) * 1_000), links[0]);
    }
    assert_eq!((passed_on, delivered(&mut engine).len()), (2, 1));
}

/// I-4: a false chunk spoils the chunks that were put together, but the message still arrives.
#[test]
fn a_false_chunk_does_not_lose_the_message() {
    let (mut engine, links) = engine(2);
    let message = Chain::new(1).next(vec![7; 70_000]);
    let mut records = records_of(&message).into_iter();
    records.by_ref().take(2).for_each(|record| receive(&mut engine, links[1], record, Millis(0)).unwrap());
    let bytes = vec![8; 70_000 - 65_536].into();
    let false_chunk = Record::Chunk(Chunk { hash: message.0.hash, index: 1, bytes });
    assert_eq!(receive(&mut engine, links[0], false_chunk, Millis(0)), Err(Reason::Protocol));
    records.for_each(|record| receive(&mut engine, links[1], record, Millis(0)).unwrap());
    assert!(!grafts_to(&mut engine, (0, 1_000), links[1]).is_empty());
    receive_all(&mut engine, links[1], &message, Millis(1_000));
    assert_eq!(delivered(&mut engine).len(), 1);
}

/// G1: two links keep sending false chunks of a message, before the honest link sends anything. The
/// message still arrives.
#[test]
fn g1_false_chunks_do_not_block_a_message() {
    let (mut engine, links) = engine(3);
    let message = Chain::new(1).next(vec![7; 70_000]);
    let begin = records_of(&message).remove(0);
    let mut pending = Vec::new();
    for now in (1..5_000).map(Millis) {
        for liar in &links[..2] {
            let chunk = |index, len| Record::Chunk(Chunk { hash: message.0.hash, index, bytes: vec![8; len].into() });
            for record in [begin.clone(), chunk(0, 65_536), chunk(1, 4_464), chunk(1, 65_536)] {
                let _ = receive(&mut engine, *liar, record, now);
            }
        }
        if now == Millis(1) {
            announce(&mut engine, links[2], TENANT, &[message.0.id(TENANT)], now);
        }
        if let Some(record) = pending.pop() {
            let _ = receive(&mut engine, links[2], record, now);
        }
        if !grafts_to(&mut engine, (now.0, now.0 + 1), links[2]).is_empty() {
            pending = records_of(&message).into_iter().rev().collect();
        }
    }
    assert_eq!(delivered(&mut engine).len(), 1);
    assert_eq!(engine.assemblies.bytes(), 0);
}

/// G1: links begin as many messages as they may and send no chunks. A link with a complete message
/// still gets room for it.
#[test]
fn g1_unfinished_messages_leave_room_for_other_links() {
    let (mut engine, links) = engine(8);
    for n in 1..500_u64 {
        for (index, liar) in links[1..].iter().enumerate() {
            let begun = Chain::new(u128::from(n) * 10 + index as u128).next(vec![7; 70_000]);
            let _ = receive(&mut engine, *liar, records_of(&begun).remove(0), Millis(n));
        }
    }
    receive_all(&mut engine, links[0], &Chain::new(1 << 70).next(vec![9; 70_000]), Millis(9_999));
    assert_eq!(delivered(&mut engine).len(), 1);
    assert!(engine.assemblies.bytes() <= 64 * 70_000);
}

/// M1: memory for ids and publishers is counted, and bounded whatever the length of their topics.
#[test]
fn m1_memory_for_seen_ids_is_bounded() {
    let (mut engine, links) = engine(2);
    engine.handle_config(&Gossip { dedupe_entries: 1_024, store_bytes: 1 << 20, ..engine.config.clone() });
    let mut most = 0;
    for n in 1..=5_000 {
        let (envelope, payload) = message(n);
        let topic = format!("{}{n}", "y".repeat(240)).parse().unwrap();
        let envelope = Arc::new(Envelope { topic, ..Arc::unwrap_or_clone(envelope) });
        receive_all(&mut engine, links[0], &(envelope, payload), Millis(n));
        assert_eq!(delivered(&mut engine).len(), 1);
        most = most.max(engine.memory());
    }
    let flows = 5_000 * 450;
    assert!((flows..(1 << 20) + 1_024 * 128 + flows).contains(&most), "messages, ids and publishers: {most}");
}

/// M1: messages that wait for one which never comes take a quarter of the log's memory at most. One that
/// comes again after its id was forgotten is counted once.
#[test]
fn m1_messages_that_wait_are_bounded() {
    let (mut engine, links) = engine(2);
    engine.handle_config(&Gossip { dedupe_entries: 64, store_bytes: 1 << 20, ..engine.config.clone() });
    let invented: Vec<_> = (0..500_u64).map(|n| invent(&Chain::new(n.into()), 7, MessageId([1; 32]))).collect();
    for _ in 0..3 {
        invented.iter().for_each(|message| receive_all(&mut engine, links[0], message, Millis(1)));
        assert!(engine.order.held_bytes() <= 1 << 18);
    }
    grafts_to(&mut engine, (2, 10_000), links[0]);
    assert_eq!(engine.order.held_bytes(), 0);
}

/// G1: a link floods the daemon with large messages that wait for one which never comes. A small message
/// still waits for the one before it.
#[test]
fn g1_a_flood_of_waiting_messages_reorders_nothing() {
    let (mut engine, links) = engine(2);
    let mut chain = Chain::new(1);
    let messages = ["1", "2", "3"].map(|payload| chain.next(payload));
    receive_all(&mut engine, links[1], &messages[0], Millis(1));
    receive_all(&mut engine, links[1], &messages[2], Millis(2));
    for n in 2..1_000 {
        let message = Chain { last: (MessageId([1; 32]), 7), ..Chain::new(n) }.next(vec![7; 60_000]);
        receive_all(&mut engine, links[0], &message, Millis(3));
    }
    receive_all(&mut engine, links[1], &messages[1], Millis(4));
    let ids = messages.map(|(envelope, _)| envelope.id(TENANT));
    let got: Vec<MessageId> = delivered(&mut engine).into_iter().filter(|id| ids.contains(id)).collect();
    assert_eq!(got, ids);
}

/// G1: a link names this daemon as the origin of its messages. They don't count as published here, which
/// would take the room of local publishers.
#[test]
fn g1_forwarded_messages_are_never_local() {
    let (mut engine, links) = engine(2);
    let (envelope, payload) = message(1);
    let record = Record::Message { origin: Origin { daemon: engine.daemon, time_ms: 0 }, envelope, payload };
    receive(&mut engine, links[0], record, Millis(1)).unwrap();
    assert_eq!(engine.poll_delivery().unwrap().message.source, Source::Forwarded);
}

/// A message that the publisher of `chain` did not publish.
pub(super) fn invent(chain: &Chain, number: u64, previous: MessageId) -> (Arc<Envelope>, Bytes) {
    let (publisher, last) = (chain.publisher, (previous, number - 1));
    Chain { publisher, last }.next(format!("invented {number} {previous}"))
}

/// G1: a link invents messages in a publisher's name, with the highest number, with a false number or
/// with a false `previous`, before and while it publishes. It also repeats its messages. Each of its
/// true messages is delivered, once and in order, however rarely it publishes.
#[test]
fn g1_invented_messages_silence_nobody() {
    for pause_ms in [1, 700, 10_000, 5 * MINUTE_MS] {
        let (mut engine, links) = engine(2);
        let (liar, honest) = (links[0], links[1]);
        let mut chain = Chain::new(1);
        let (mut sent, mut got, mut now) = (Vec::new(), Vec::new(), 1);
        for round in 0..12_u8 {
            let (last, number) = chain.last;
            let unknown = MessageId([round + 1; 32]);
            let mut invented = vec![invent(&chain, u64::MAX, unknown), invent(&chain, number + 2, unknown)];
            if number > 0 {
                invented.extend([invent(&chain, number + 1, last), invent(&chain, u64::MAX, last)]);
            }
            invented.iter().for_each(|message| receive_all(&mut engine, liar, message, Millis(now)));
            let end = now + pause_ms;
            grafts_to(&mut engine, (now, end), liar);
            now = end;
            let message = chain.next(vec![round]);
            sent.push(message.0.id(TENANT));
            receive_all(&mut engine, honest, &message, Millis(now));
            receive_all(&mut engine, liar, &message, Millis(now));
            got.extend(delivered(&mut engine));
        }
        grafts_to(&mut engine, (now, now + 10_000), liar);
        got.extend(delivered(&mut engine));
        got.retain(|id| sent.contains(id));
        assert_eq!(got, sent, "a message every {pause_ms} ms");
    }
}

/// G5: a link announces messages that it doesn't have, and that are named by nobody else. What follows
/// them in a publisher's name waits for a few seconds at most.
#[test]
fn g5_withheld_messages_delay_their_successors_for_a_bounded_time() {
    let (mut engine, links) = engine(2);
    let mut chain = Chain::new(1);
    receive_all(&mut engine, links[1], &chain.next("1"), Millis(1));
    let lost = chain.next("2").0.id(TENANT);
    receive_all(&mut engine, links[1], &chain.next("3"), Millis(2));
    for now in (3..6_000).step_by(100) {
        announce(&mut engine, links[0], TENANT, &[lost], Millis(now));
        grafts_to(&mut engine, (now, now + 100), links[0]);
    }
    let missed: Vec<u64> = std::iter::from_fn(|| engine.poll_delivery()).map(|delivery| delivery.missed).collect();
    assert_eq!(missed, [0, 1]);
}

/// G5: a link announces a message and withholds it, while another one is lost. What waits for either is
/// delivered in order.
#[test]
fn g5_a_withheld_message_reorders_nothing() {
    let (mut engine, links) = engine(2);
    let mut chain = Chain::new(1);
    let messages = ["1", "2", "3", "4", "5"].map(|payload| chain.next(payload));
    for (now, index) in [(1, 0), (2, 2), (3, 4)] {
        receive_all(&mut engine, links[1], &messages[index], Millis(now));
    }
    engine.handle_link_down(links[1], &mut RecordedOutbox::default()); // nobody else has the fourth
    for now in (4..11_000).step_by(100) {
        announce(&mut engine, links[0], TENANT, &[messages[1].0.id(TENANT)], Millis(now));
        grafts_to(&mut engine, (now, now + 100), links[0]);
    }
    let numbers = std::iter::from_fn(|| engine.poll_delivery()).map(|delivery| delivery.message.envelope.number);
    assert_eq!(numbers.collect::<Vec<_>>(), [1, 3, 5]);
}
