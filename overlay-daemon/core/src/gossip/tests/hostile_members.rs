//! Meshes in which some members forge, replay, withhold and flood. Whatever they do, the promises hold
//! among the honest ones, which are connected through each other.

use super::*;
use crate::record::{Count, Item, Label, Page, PageEntry, Range, Retirement, Table};

impl Mesh {
    /// Whether a hostile member keeps a record to itself that it should send.
    pub(super) fn withholds(&mut self, from: usize, record: &Record) -> bool {
        let is_message = matches!(record, Record::Numbered(..) | Record::Page(_) | Record::Chunk(_));
        self.lies && self.hostile.contains(&from) && is_message && self.random.below(5) > 0
    }

    /// Every hostile member sends something false to some of its peers.
    pub(super) fn attack(&mut self) {
        if !self.lies || self.published.is_empty() {
            return;
        }
        let ends: Vec<(usize, usize)> =
            self.wires.keys().copied().filter(|(from, _)| self.hostile.contains(from)).collect();
        for ends in ends {
            if self.random.below(20) > 0 {
                continue;
            }
            let payload = self.false_record(ends.1).encode();
            if let Some(wire) = self.wires.get_mut(&ends) {
                wire.push(TrafficClass::Control, payload, self.now);
            }
        }
    }

    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.random.below(end as u64)).unwrap()
    }

    fn false_record(&mut self, victim: usize) -> Record {
        // Inventions follow other inventions too.
        let invents = self.below(2) == 0 && !self.invented.is_empty();
        let count = if invents { self.invented.len() } else { self.published.len() };
        let index = count - 1 - self.below(count.min(if invents { 3 } else { 40 }));
        let (envelope, payload) = if invents { &self.invented[index] } else { &self.published[index] }.clone();
        let id = envelope.id(TENANT);
        let invented_id = MessageId(digest(&self.random.below(u64::MAX).to_be_bytes()));
        let origins: Vec<Incarnation> = self.members.iter().flatten().map(|member| member.process).collect();
        let origin = match self.below(4) {
            0 => Incarnation(self.random.below(u64::MAX)),
            1 => Incarnation(victim as u64 + 1),
            _ => origins[self.below(origins.len())],
        };
        let kind = self.below(15);
        // Mostly a number that its origin is about to use.
        let have =
            self.members[victim].as_ref().and_then(|it| it.engine.cx().ledger(TENANT)).map_or(0, |it| it.have(origin));
        let serial = Serial { origin, number: have + [1, 1, 2, 50][self.below(4)] };
        let table = |item| Record::Table(Table { items: vec![item], ..Table::default() });
        let inventions = &mut self.invented;
        let mut invented = |number, previous| {
            let payload = Bytes::copy_from_slice(&invented_id.0);
            let envelope = Envelope { number, previous, size: 32, hash: digest(&payload), ..envelope.clone() };
            inventions.push((envelope.clone(), payload.clone()));
            Record::Message { origin: Origin { daemon: origin, time_ms: 0 }, envelope: Arc::new(envelope), payload }
        };
        let record = match kind {
            0 => invented(u64::MAX, invented_id),
            1 => invented(envelope.number.saturating_add(1), id),
            2 => invented(envelope.number.saturating_add(5), id),
            3 => invented(envelope.number.saturating_add(1), invented_id),
            4 | 5 => {
                let origin = Origin { daemon: origin, time_ms: 0 };
                let envelope = Arc::new(envelope);
                if envelope.chunk_count() == 0 {
                    Record::Message { origin, envelope, payload }
                } else {
                    Record::Begin { origin, envelope }
                }
            }
            6 => {
                let bytes = Bytes::from(vec![0; payload.len().clamp(1, crate::frame::CHUNK_BYTES)]);
                Record::Chunk(Chunk { hash: envelope.hash, index: 0, bytes })
            }
            7 => table(Item::Count(Count { origin, have: serial.number, heard: serial.number, ..Count::default() })),
            8 => Record::Page(Page { is_last: true, entries: vec![PageEntry::Evicted(serial, Vec::new())] }),
            9 => Record::Prune(origin),
            10 => Record::GraftAll,
            11 => Record::Want(vec![Range { origin, after: have.saturating_sub(3), last: have }]),
            12 => {
                let last = Serial { origin: origins[victim % origins.len()], number: have };
                table(Item::Retirement(Retirement { entry: serial, last, version: 9, generation: 1, is_settled: true }))
            }
            _ => Record::Ack(vec![id, invented_id]),
        };
        if kind <= 5 {
            Record::Numbered(Label { serial, continues: kind.is_multiple_of(2) }, record.encode())
        } else {
            record
        }
    }
}

#[test]
fn hostile_members_silence_nobody() {
    for_each_seed("hostile_members_silence_nobody", 0..3, |seed| {
        let members = 8 + usize::try_from(seed % 5).unwrap();
        let mut mesh = Mesh::new(u32::try_from(members).unwrap(), seed);
        let hostile = 1 + usize::try_from(seed % 3).unwrap();
        mesh.settle();
        mesh.lies = true;
        mesh.hostile = (0..hostile).map(|n| (n * 5 + 1) % members).collect();
        let mut publishers = publishers(3, members);
        for publisher in &mut publishers {
            while mesh.hostile.contains(&publisher.at) {
                publisher.at = (publisher.at + 1) % members;
            }
        }
        for _ in 0..300 {
            mesh.publish_at_random(&mut publishers);
        }
        mesh.run(6_000);
        mesh.lies = false;
        mesh.run(15_000);
        assert!(mesh.accepted.len() > 50, "{}", mesh.accepted.len());
        mesh.check_without_loss(seed);
    });
}
