//! One engine, whose links say what a test tells them to.

use std::ops::RangeInclusive;

use overlay_protocol::counts::MAX_COUNT;
use overlay_protocol::counts::Serial;
use overlay_protocol::record::{Contact, Count, Item, Label, Page, PageEntry, Range, Row, Table, Trace};

use super::*;
use crate::failure_domain::Proximity;

/// The indexes of links in [`Scripted::links`].
pub(super) const LINK_A: usize = 0;
pub(super) const LINK_B: usize = 1;
pub(super) const LINK_C: usize = 2;
pub(super) const OTHER: TenantId = TenantId(9);
/// The origin of the messages that links send.
pub(super) const ORIGIN: Incarnation = Incarnation(99);
pub(super) const START: Millis = Millis(1_000_000);
/// After this time, a log with the default limits has evicted a message.
pub(super) const EVICTED_AFTER_MS: u64 = 121_000;

/// An outbox that takes every record, and sends it at once unless it is blocked.
#[derive(Default)]
pub(super) struct RecordedOutbox {
    pub(super) records: Vec<(LinkId, TenantId, Record)>,
    pub(super) is_blocked: bool,
    /// The frames of messages that wait while it is blocked. Control frames still pass.
    pub(super) lanes: Vec<QueuedFrame>,
}

pub(super) struct QueuedFrame {
    lane: (LinkId, TenantId, TrafficClass),
    pub(super) payload: Bytes,
}

impl LinkOutboxes for RecordedOutbox {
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
    fn send(&mut self, link: LinkId, tenant: TenantId, class: TrafficClass, _: Source, payload: Bytes) -> bool {
        if self.is_blocked && class != TrafficClass::Control {
            self.lanes.push(QueuedFrame { lane: (link, tenant, class), payload });
        } else {
            self.records.push((link, tenant, Record::decode(payload).unwrap()));
        }
        true
    }
    fn payloads(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> impl Iterator<Item = &Bytes> {
        self.lanes.iter().filter(move |frame| frame.lane == (link, tenant, class)).map(|frame| &frame.payload)
    }
    fn retain(&mut self, link: LinkId, tenant: TenantId, class: TrafficClass, mut keeps: impl FnMut(&Bytes) -> bool) {
        self.lanes.retain(|frame| frame.lane != (link, tenant, class) || keeps(&frame.payload));
    }
    fn has_memory(&self, _: u64) -> bool {
        true
    }
}

/// The envelope and the payload of a message.
pub(super) type Published = (Arc<Envelope>, Bytes);

pub(super) fn id_of((envelope, _): &Published) -> MessageId {
    envelope.id(TENANT)
}

/// What one publisher publishes on one topic.
pub(super) struct Chain {
    pub(super) publisher: PublisherId,
    pub(super) last: Predecessor,
}

impl Chain {
    pub(super) fn new(nonce: u128) -> Self {
        let publisher = PublisherId::new("spiffe://example.org/ns/a/client/p", PublisherNonce(nonce));
        Self { publisher, last: Predecessor::NONE }
    }

    pub(super) fn next(&mut self, payload: impl Into<Bytes>) -> Published {
        let payload = payload.into();
        let envelope = envelope(self.publisher, self.last, &payload);
        self.last = Predecessor { id: envelope.id(TENANT), number: envelope.number };
        (Arc::new(envelope), payload)
    }

    /// A message that this publisher did not publish.
    pub(super) fn invent(&self, number: u64, previous: MessageId) -> Published {
        let last = Predecessor { id: previous, number: number - 1 };
        Self { publisher: self.publisher, last }.next(format!("invented {number} {previous}"))
    }
}

/// The first message of publisher `n`.
pub(super) fn message(n: u64) -> Published {
    Chain::new(n.into()).next(format!("message {n}"))
}

/// The first message of publisher `n`, on this topic.
pub(super) fn message_on(topic: &str, n: u64) -> Published {
    let (envelope, payload) = message(n);
    (Arc::new(Envelope { topic: topic.parse().unwrap(), ..Arc::unwrap_or_clone(envelope) }), payload)
}

pub(super) fn records_of((envelope, payload): &Published) -> Vec<Record> {
    let origin = Origin { daemon: ORIGIN, time_ms: 0 };
    let envelope = Arc::clone(envelope);
    if envelope.chunk_count() == 0 {
        return vec![Record::Message { origin, envelope, payload: payload.clone() }];
    }
    let chunks = split_chunks(payload, envelope.hash).map(Record::Chunk);
    std::iter::once(Record::Begin { origin, envelope: Arc::clone(&envelope) }).chain(chunks).collect()
}

pub(super) fn label(number: u64) -> Label {
    Label { serial: Serial { origin: ORIGIN, number }, continues: true }
}

/// The first record of a message, with a number. The publisher's previous message may have another origin.
pub(super) fn numbered(serial: Serial, message: &Published) -> Record {
    Record::Numbered(Label { serial, continues: false }, records_of(message)[0].encode())
}

/// The daemon at the other end of a link.
#[derive(Clone, Copy)]
pub(super) struct Peer {
    pub(super) origin: Incarnation,
    pub(super) name: Name,
}

/// The peer of the link with this index.
pub(super) fn peer(index: usize) -> Peer {
    Peer { origin: Incarnation(10 + index as u64), name: Name(10 + index as u64) }
}

pub(super) struct Scripted {
    pub(super) engine: Engine,
    pub(super) links: Vec<LinkId>,
    pub(super) out: RecordedOutbox,
    pub(super) now: Millis,
}

impl Scripted {
    /// An engine with two tenants, whose links are up and have said nothing.
    pub(super) fn starting(links: usize) -> Self {
        let config = Gossip::defaults(Profile::Micronode);
        let names = (0..links).map(|index| peer(index).name).collect();
        let engine = Engine::new(Incarnation(1), Name(1), config, &[TENANT, OTHER], names, START);
        let mut test = Self { engine, links: Vec::new(), out: RecordedOutbox::default(), now: START };
        test.links = (0..links).map(|index| test.connect(peer(index))).collect();
        test.run(0);
        test
    }

    /// An engine that is current, with this number of links.
    pub(super) fn new(links: usize) -> Self {
        let mut test = Self::starting(links);
        for index in 0..links {
            test.sync(index, peer(index));
        }
        test.run(1_000);
        assert_eq!(test.engine.doubt(), None);
        test.out.records.clear();
        test
    }

    pub(super) fn connect(&mut self, peer: Peer) -> LinkId {
        self.connect_at(peer, Proximity::Apart)
    }

    pub(super) fn connect_at(&mut self, Peer { origin, name }: Peer, proximity: Proximity) -> LinkId {
        let remote = Remote { daemon: origin, name, proximity, silence_timeout_ms: u64::MAX, fresh_ms: u64::MAX };
        let link = self.engine.handle_link_up(remote, self.now).unwrap();
        for tenant in [TENANT, OTHER] {
            self.engine.handle_tenant_up(link, tenant, self.now);
        }
        link
    }

    /// A new link tells its table: it has this engine as its only peer.
    pub(super) fn sync(&mut self, link: usize, Peer { origin, name }: Peer) {
        let peers = vec![(Name(1), Contact::Live(Incarnation(1)))];
        let row = Row { peers, ..Row::new(origin, name) };
        let items = vec![Item::Count(Count { origin, ..Count::default() }), Item::Row(row)];
        for tenant in [TENANT, OTHER] {
            let table = Record::Table(Table { mesh_age_ms: 0, synced: 1, items: items.clone() });
            self.receive_for(link, tenant, table).unwrap();
        }
    }

    pub(super) fn configure(&mut self, change: impl FnOnce(&mut Gossip)) {
        let mut config = self.engine.cx().config.clone();
        change(&mut config);
        self.engine.handle_config(&config);
    }

    pub(super) fn receive_for(&mut self, link: usize, tenant: TenantId, record: Record) -> Result<(), Reason> {
        let frame = record.encode();
        let result = self.engine.handle_record(self.links[link], tenant, record, frame, self.now, &mut self.out);
        self.engine.flush(&mut self.out);
        result
    }

    pub(super) fn receive(&mut self, link: usize, record: Record) -> Result<(), Reason> {
        self.receive_for(link, TENANT, record)
    }

    /// A link pushes a message that the engine must [count itself](misnumbered).
    pub(super) fn push(&mut self, link: usize, message: &Published) {
        for record in misnumbered(message) {
            let _ = self.receive(link, record);
        }
    }

    /// A link pushes a message with a number of [`ORIGIN`].
    pub(super) fn push_numbered(&mut self, link: usize, number: u64, message: &Published) {
        let mut records = records_of(message);
        records[0] = Record::Numbered(label(number), records[0].encode());
        for record in records {
            let _ = self.receive(link, record);
        }
    }

    /// A link sends a table with these items.
    pub(super) fn tell(&mut self, link: usize, items: Vec<Item>) {
        self.receive(link, Record::Table(Table { items, ..Table::default() })).unwrap();
    }

    /// A link says that it has [`ORIGIN`] up to a number.
    pub(super) fn offer(&mut self, link: usize, have: u64) {
        self.tell(link, vec![Item::Count(Count { origin: ORIGIN, have, heard: have, ..Count::default() })]);
    }

    /// A link answers with these entries.
    pub(super) fn answer(&mut self, link: usize, entries: Vec<PageEntry>) {
        self.receive(link, Record::Page(Page { is_last: true, entries })).unwrap();
    }

    /// A link answers a ping.
    pub(super) fn pong(&mut self, link: usize) {
        self.engine.handle_pong(self.links[link], self.now, self.now, &mut self.out);
    }

    /// Lets time pass, and runs the timers that become due.
    pub(super) fn run(&mut self, ms: u64) {
        let end = self.now.after(ms);
        while let Some(at) = self.engine.poll_timeout().filter(|at| *at <= end) {
            self.now = at.max(self.now);
            self.engine.handle_timeout(self.now, &mut self.out);
        }
        self.now = end;
    }

    /// Takes what a link was sent.
    pub(super) fn sent(&mut self, link: usize) -> Vec<Record> {
        self.out.records.extract_if(.., |(to, ..)| *to == self.links[link]).map(|(.., record)| record).collect()
    }

    /// Takes the ranges of numbers that a link was asked for.
    pub(super) fn wants(&mut self, link: usize) -> Vec<RangeInclusive<u64>> {
        let mut wanted = Vec::new();
        for record in self.sent(link) {
            if let Record::Want(ranges) = record {
                wanted.extend(ranges.into_iter().map(|Range { after, last, .. }| after + 1..=last));
            }
        }
        wanted
    }

    /// Takes the messages that subscribers get.
    pub(super) fn delivered(&mut self) -> Vec<Arc<Message>> {
        let mut messages = Vec::new();
        while let Some(Delivery { entry, .. }) = self.engine.poll_delivery() {
            if matches!(entry.disposition, Disposition::InOrder | Disposition::Ahead) {
                messages.extend(entry.message().cloned());
            }
        }
        messages
    }

    /// Drops the new entries without offering them to any subscription.
    pub(super) fn discard_deliveries(&mut self) {
        self.delivered();
    }

    /// Takes the messages that subscribers get, and returns the numbers that their publishers gave them.
    pub(super) fn delivered_numbers(&mut self) -> Vec<u64> {
        self.delivered().iter().map(|message| message.envelope.number).collect()
    }
}

/// The records of a push whose number belongs to the engine's own origin. The engine gives it the next one of those.
pub(super) fn misnumbered(message: &Published) -> Vec<Record> {
    let mut records = records_of(message);
    records[0] = numbered(Serial { origin: Incarnation(1), number: MAX_COUNT }, message);
    records
}

/// A part of an answer which says that a message of [`ORIGIN`] is lost.
pub(super) fn lost(topic: &str, number: u64) -> PageEntry {
    PageEntry::Lost(ORIGIN, Trace { topic: topic.parse().ok(), number, age_ms: 0 })
}

/// A message as a part of an answer.
pub(super) fn entry(number: u64, age_ms: u32, message: &Published) -> PageEntry {
    PageEntry::Message { label: label(number), age_ms, record: records_of(message)[0].encode() }
}
