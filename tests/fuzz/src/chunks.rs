//! Two peers push large messages to a daemon, and their chunks of 64 KiB are reordered, repeated and dropped. The daemon
//! delivers a message once a peer has sent all of it, asks for the others, and delivers each once and intact (G-1).

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use overlay_core::failure_domain::Proximity;
use overlay_core::gossip::{Engine, LinkId, LinkOutboxes, Remote};
use overlay_core::outbox::{Source, TrafficClass};
use overlay_protocol::config::{Gossip, Profile};
use overlay_protocol::counts::Serial;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::message::digest;
use overlay_protocol::message::{Envelope, MessageId, Origin, PublisherId, PublisherNonce};
use overlay_protocol::record::{Contact, Count, Item, Label, Name, Page, PageEntry, Record, Row, Table, split_chunks};
use overlay_protocol::time::Millis;

const TENANT: TenantId = TenantId(0);
/// The smallest message with chunks, one that fills its last chunk, an odd one, and the largest.
const SIZES: [u32; 4] = [65_537, 131_072, 200_000, 1_048_576];
const PEERS: usize = 2;
const MAX_STEPS: usize = 256;
/// The time in which the daemon must have fetched what was dropped.
const REPAIR_MS: u64 = 30_000;

/// The only message of an origin.
struct Message {
    label: Label,
    envelope: Arc<Envelope>,
    payload: Bytes,
    begin: Bytes,
    chunks: Vec<Record>,
}

static MESSAGES: LazyLock<Vec<Message>> =
    LazyLock::new(|| (100..).zip(SIZES).filter_map(|(origin, size)| Message::new(origin, size)).collect());

impl Message {
    /// No two chunks have the same content.
    fn new(origin: u8, size: u32) -> Option<Self> {
        let payload: Bytes = (0..size).map(|at| (at % 251) as u8 ^ origin).collect();
        let envelope = Arc::new(Envelope {
            attributes: 0,
            topic: "news".parse().ok()?,
            publisher: PublisherId::new("spiffe://example.org/ns/a/client/p", PublisherNonce(origin.into())),
            number: 1,
            previous: MessageId::NONE,
            headers: Bytes::new(),
            size,
            hash: digest(&payload),
        });
        let daemon = Incarnation(origin.into());
        let label = Label { serial: Serial { origin: daemon, number: 1 }, continues: true };
        let begin = Record::Begin { origin: Origin { daemon, time_ms: 0 }, envelope: Arc::clone(&envelope) }.encode();
        let chunks = split_chunks(&payload, envelope.hash).map(Record::Chunk).collect();
        Some(Self { label, envelope, payload, begin, chunks })
    }
}

/// Each byte is a step in which a peer sends one record. Bit 7 selects the peer, and bits 5 and 6 the message. Bit 4
/// selects its Begin. Otherwise, bits 0 to 3 select a chunk.
pub fn chunks(data: &[u8]) {
    assert_eq!(MESSAGES.len(), SIZES.len());
    let mut daemon = Daemon::new();
    // For each peer and message, the chunks that the peer has sent since its last Begin.
    let mut sent: [[Option<BTreeSet<usize>>; SIZES.len()]; PEERS] = Default::default();
    let mut complete = BTreeSet::new();

    for step in data.iter().take(MAX_STEPS).map(|step| usize::from(*step)) {
        let peer = step >> 7;
        let index = (step >> 5) & 3;
        let message = &MESSAGES[index];
        if step & 16 != 0 {
            daemon.receive(peer, Record::Numbered(message.label, message.begin.clone()));
            sent[peer][index] = Some(BTreeSet::new());
        } else {
            let chunk = (step & 15) % message.chunks.len();
            daemon.receive(peer, message.chunks[chunk].clone());
            if let Some(chunks) = &mut sent[peer][index] {
                chunks.insert(chunk);
                if chunks.len() == message.chunks.len() {
                    complete.insert(index);
                }
            }
        }
        daemon.pass(1);
        assert_eq!(daemon.delivered, complete, "exactly the complete messages are delivered");
    }

    // Everything else was dropped. The peers announce what they have, and answer requests with the last chunk first.
    for peer in 0..PEERS {
        let origins = MESSAGES.iter().map(|message| message.label.serial.origin);
        let items = origins.map(|origin| Item::Count(Count { origin, have: 1, heard: 1, ..Count::default() }));
        daemon.receive(peer, Record::Table(Table { items: items.collect(), ..Table::default() }));
    }
    let deadline = daemon.now.after(REPAIR_MS);
    while daemon.delivered.len() < SIZES.len() {
        assert!(daemon.now < deadline, "only {:?} are delivered after the repair", daemon.delivered);
        daemon.pass(100);
        for (link, origins) in std::mem::take(&mut daemon.outboxes.requests) {
            daemon.answer(link, &origins);
        }
    }
}

/// A gossip engine, and what it has delivered.
struct Daemon {
    engine: Engine,
    links: Vec<LinkId>,
    outboxes: Outboxes,
    now: Millis,
    /// Indexes of [`MESSAGES`].
    delivered: BTreeSet<usize>,
}

impl Daemon {
    /// A daemon that is in sync with its peers.
    fn new() -> Self {
        let now = Millis(1_000_000);
        let peers = (10..).take(PEERS);
        let names = peers.clone().map(Name).collect();
        let engine = Engine::new(Incarnation(1), Name(1), Gossip::defaults(Profile::Micronode), &[TENANT], names, now);
        let mut daemon =
            Self { engine, links: Vec::new(), outboxes: Outboxes::default(), now, delivered: BTreeSet::new() };
        for peer in peers {
            daemon.connect(Incarnation(peer), Name(peer));
        }
        daemon.pass(1_000);
        assert_eq!(daemon.engine.doubt(), None);
        daemon
    }

    fn connect(&mut self, origin: Incarnation, name: Name) {
        let remote = Remote {
            daemon: origin,
            name,
            proximity: Proximity::Apart,
            silence_timeout_ms: u64::MAX,
            fresh_ms: u64::MAX,
        };
        let peer = self.links.len();
        self.links.extend(self.engine.handle_link_up(remote, self.now));
        self.engine.handle_tenant_up(self.links[peer], TENANT, self.now);
        // The table answers the engine's request for it, which a timer sends.
        self.pass(0);
        let row = Row { peers: vec![(Name(1), Contact::Live(Incarnation(1)))], ..Row::new(origin, name) };
        let items = vec![Item::Count(Count { origin, ..Count::default() }), Item::Row(row)];
        self.receive(peer, Record::Table(Table { mesh_age_ms: 0, synced: 1, items }));
    }

    fn receive(&mut self, peer: usize, record: Record) {
        self.receive_from(self.links[peer], record);
    }

    fn receive_from(&mut self, link: LinkId, record: Record) {
        let frame = record.encode();
        let result = self.engine.handle_record(link, TENANT, record, frame, self.now, &mut self.outboxes);
        assert_eq!(result, Ok(()), "an honest record is rejected");
        self.engine.flush(&mut self.outboxes);
    }

    /// A peer sends the messages of these origins.
    fn answer(&mut self, link: LinkId, origins: &[Incarnation]) {
        for message in MESSAGES.iter().filter(|message| origins.contains(&message.label.serial.origin)) {
            let entry = PageEntry::Message { label: message.label, age_ms: 0, record: message.begin.clone() };
            self.receive_from(link, Record::Page(Page { is_last: false, entries: vec![entry] }));
            for chunk in message.chunks.iter().rev() {
                self.receive_from(link, chunk.clone());
            }
        }
        self.receive_from(link, Record::Page(Page { is_last: true, entries: Vec::new() }));
    }

    /// Lets time pass, and checks what is delivered.
    fn pass(&mut self, ms: u64) {
        let end = self.now.after(ms);
        while let Some(at) = self.engine.poll_timeout().filter(|at| *at <= end) {
            self.now = at.max(self.now);
            self.engine.handle_timeout(self.now, &mut self.outboxes);
        }
        self.now = end;
        while let Some(delivery) = self.engine.poll_delivery() {
            let message = delivery.entry.message();
            let index = MESSAGES.iter().position(|known| message.is_some_and(|it| it.envelope == known.envelope));
            assert!(index.is_some(), "at {:?}, {:?} is delivered", self.now, delivery.entry.content);
            let (Some(message), Some(index)) = (message, index) else { continue };
            assert!(payload_of(&message.frames) == MESSAGES[index].payload, "message {index} is damaged");
            assert!(self.delivered.insert(index), "message {index} is delivered twice");
        }
    }
}

/// What a subscriber puts together from the frames of a message.
fn payload_of(frames: &[Bytes]) -> Vec<u8> {
    let mut payload = Vec::new();
    for frame in frames {
        if let Some(Record::Chunk(chunk)) = Record::decode(frame.clone()) {
            payload.extend_from_slice(&chunk.bytes);
        }
    }
    payload
}

/// Keeps the daemon's requests for messages, and discards everything else.
#[derive(Default)]
struct Outboxes {
    requests: Vec<(LinkId, Vec<Incarnation>)>,
}

impl LinkOutboxes for Outboxes {
    fn has_stream(&self, _: LinkId, _: TenantId) -> bool {
        true
    }

    fn is_exchanging(&self, _: LinkId, _: TenantId) -> bool {
        true
    }

    fn capacity(&self, _: LinkId, _: TenantId, _: TrafficClass, _: Source) -> usize {
        usize::MAX
    }

    fn is_busy(&self, _: LinkId, _: TenantId, _: TrafficClass) -> bool {
        false
    }

    fn send(&mut self, link: LinkId, _: TenantId, _: TrafficClass, _: Source, payload: Bytes) -> bool {
        if let Some(Record::Want(ranges)) = Record::decode(payload) {
            self.requests.push((link, ranges.iter().map(|range| range.origin).collect()));
        }
        true
    }

    fn has_memory(&self, _: u64) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Both peers begin every message. Then come their chunks in any order, of which some are dropped or repeated.
    fn disturbed_steps() -> impl Strategy<Value = Vec<u8>> {
        let mut begins = Vec::new();
        let mut chunks = Vec::new();
        for peer in [0, 1 << 7] {
            for (index, message) in (0_u8..).zip(MESSAGES.iter()) {
                let first = peer | (index << 5);
                begins.push(first | 16);
                chunks.extend((first..).take(message.chunks.len()));
            }
        }
        let copies = prop::collection::vec(prop_oneof![1 => Just(0), 8 => Just(1), 1 => Just(2)], chunks.len());
        let repeated = copies.prop_map(move |copies| {
            let steps = chunks.iter().zip(copies).flat_map(|(step, copies)| vec![*step; copies]);
            steps.collect::<Vec<u8>>()
        });
        repeated.prop_shuffle().prop_map(move |chunks| [begins.clone(), chunks].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

        #[test]
        fn messages_survive_reordered_repeated_and_dropped_chunks(steps in disturbed_steps()) {
            chunks(&steps);
        }

        /// A Begin may also be dropped, repeated, or overtaken by its chunks.
        #[test]
        fn messages_survive_any_sequence_of_their_records(steps in prop::collection::vec(any::<u8>(), 0..MAX_STEPS)) {
            chunks(&steps);
        }
    }
}
