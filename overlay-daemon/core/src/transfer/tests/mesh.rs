//! The simulator: engines, the links between them, and their clients.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::memory_disk::MemoryDisk;
use crate::backoff::Jitter;
use crate::config::ObjectLimits;
use crate::control::Put;
use crate::frame::CHUNK_BYTES;
use crate::identity::{Incarnation, TenantId};
use crate::object::{ObjectName, ObjectRecord, Offer, WINDOW_PIECES};
use crate::time::{Millis, Time};
use crate::topology;
use crate::transfer::{Command, Disk, Engine, Event, ObjectStats, Peers, Purpose, StreamId};

pub(super) const LIMITS: ObjectLimits = ObjectLimits {
    memory_bytes: 256 << 20,
    disk_bytes: 0,
    ttl_ms: 600_000,
    max_object_bytes: u64::MAX,
    bytes_per_second: 20_000_000,
};

/// What becomes of a record that a member sends: any number of records, each with a further delay.
pub(super) type Tamper = Box<dyn FnMut(usize, ObjectRecord) -> Vec<(u64, ObjectRecord)>>;
/// The offer that answers a client, or the code and text of its rejection.
pub(super) type Answer = Result<Offer, (u16, String)>;

#[derive(Default)]
struct Client {
    offer: Option<Offer>,
    answer: Option<Answer>,
    /// The first piece that it reads.
    first: u32,
}

pub(super) struct Mesh {
    engines: BTreeMap<usize, (Incarnation, Engine)>,
    pub(super) limits: ObjectLimits,
    pub(super) disks: Vec<MemoryDisk>,
    pub(super) peers: Vec<BTreeSet<u32>>,
    /// The node of each member, for links that are opened from now on.
    pub(super) nodes: Vec<usize>,
    /// The members whose links, from now on, are those of version 0.3.
    pub(super) older: BTreeSet<usize>,
    /// The members whose processes are stopped. Their events wait.
    pub(super) paused: BTreeSet<usize>,
    /// The objects that some member has reported as lost.
    pub(super) lost: BTreeSet<ObjectName>,
    /// The ends of each link, and its delay.
    links: BTreeMap<StreamId, ([usize; 2], u64)>,
    clients: BTreeMap<StreamId, Client>,
    events: BTreeMap<(Millis, usize), Vec<Event>>,
    pub(super) tamper: Option<Tamper>,
    /// The tenant of new clients. Links carry 0 and 1.
    pub(super) tenant: TenantId,
    pub(super) random: Jitter,
    pub(super) now: Millis,
    streams: u64,
}

/// Bytes that differ for each size.
pub(super) fn content(size: usize) -> Bytes {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(&size.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

pub(super) fn code(answer: Answer) -> u16 {
    answer.map_or_else(|(code, _)| code, |_| 200)
}

impl Mesh {
    pub(super) fn new((members, fanout): (u32, u32), seed: u64, limits: ObjectLimits) -> Self {
        let mut mesh = Self {
            engines: BTreeMap::new(),
            limits,
            disks: (0..members).map(|_| MemoryDisk::default()).collect(),
            peers: topology::plan(members, fanout),
            nodes: (0..members as usize).collect(),
            older: BTreeSet::new(),
            paused: BTreeSet::new(),
            lost: BTreeSet::new(),
            links: BTreeMap::new(),
            clients: BTreeMap::new(),
            events: BTreeMap::new(),
            tamper: None,
            tenant: TenantId(0),
            random: Jitter::new(seed),
            now: Millis(1_000),
            streams: 0,
        };
        (0..members as usize).for_each(|member| mesh.start(member));
        mesh
    }

    fn time(&self) -> Time {
        Time { now: self.now, unix_ms: 1_700_000_000_000 + self.now.0 }
    }

    fn new_stream(&mut self) -> StreamId {
        self.streams += 1;
        StreamId { session: self.streams, corr_id: 1 }
    }

    pub(super) fn tell(&mut self, member: usize, delay_ms: u64, event: Event) {
        self.events.entry((self.now.after(delay_ms), member)).or_default().push(event);
    }

    pub(super) fn start(&mut self, member: usize) {
        let disk: Box<dyn Disk> = Box::new(self.disks[member].clone());
        let daemon = Incarnation(self.random.below(u64::MAX));
        let mut engine = Engine::new((daemon, self.peers[member].len()), self.limits, Some(disk), self.time());
        let manifests = self.disks[member].files().manifests.clone();
        self.disks[member].files().bytes.retain(|file, _| manifests.contains_key(file));
        manifests.iter().for_each(|(file, manifest)| engine.load(*file, manifest).unwrap());
        self.engines.insert(member, (daemon, engine));
        self.tell_peers(member);
        self.connect(member);
    }

    fn tell_peers(&mut self, member: usize) {
        let excludes_own_node = self.nodes.iter().collect::<BTreeSet<_>>().len() >= 3;
        self.tell(
            member,
            1,
            Event::Peers(Peers { count: self.peers[member].len(), excludes_own_node, is_any_missing: false }),
        );
    }

    /// Plans the mesh for fewer members, whose last ones have stopped.
    pub(super) fn shrink(&mut self, members: u32) {
        self.peers = topology::plan(members, 6);
        (0..members as usize).for_each(|member| self.tell_peers(member));
    }

    pub(super) fn connect(&mut self, member: usize) {
        for other in self.peers[member].clone().into_iter().map(|other| other as usize) {
            let Some((theirs, own)) = self.engines.get(&other).map(|other| (other.0, self.engines[&member].0)) else {
                continue;
            };
            for tenant in [0, 1].map(TenantId) {
                let link = self.new_stream();
                let shares_node = self.nodes[member] == self.nodes[other];
                self.links.insert(link, ([member, other], 1 + self.random.below(2)));
                let knows_leases = !self.older.contains(&member) && !self.older.contains(&other);
                for (end, daemon) in [(member, theirs), (other, own)] {
                    self.tell(end, 1, Event::Opened(link, tenant, Purpose::Link { daemon, shares_node, knows_leases }));
                }
            }
        }
    }

    pub(super) fn disconnect(&mut self, member: usize) {
        for (link, (ends, _)) in self.links.clone().into_iter().filter(|(_, (ends, _))| ends.contains(&member)) {
            self.links.remove(&link);
            ends.into_iter().for_each(|end| self.tell(end, 1, Event::Closed(link)));
        }
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.disconnect(member);
        self.engines.remove(&member);
        self.events.retain(|(_, to), _| *to != member);
    }

    /// Stops members at the same time, each once it has drained.
    pub(super) fn drain(&mut self, members: &[usize]) {
        members.iter().for_each(|member| self.tell(*member, 1, Event::Drain));
        self.until("the drain ends", 20_000, |mesh| {
            let is_drained = |member: &usize| mesh.engines.contains_key(member) && !mesh.stats(*member).delays_drain;
            members.iter().copied().find(is_drained).into_iter().for_each(|member| mesh.kill(member));
            !members.iter().any(|member| mesh.engines.contains_key(member))
        });
    }

    /// Stops a member as a kubelet does: after its drain, or at the end of this time.
    pub(super) fn stop(&mut self, member: usize, timeout_ms: u64) {
        self.tell(member, 1, Event::Drain);
        let end = self.now.after(timeout_ms);
        self.until("it stops", timeout_ms + 1, |mesh| mesh.now >= end || !mesh.stats(member).delays_drain);
        self.run(5);
        self.kill(member);
    }

    pub(super) fn engine(&self, member: usize) -> &Engine {
        &self.engines[&member].1
    }

    pub(super) fn stats(&self, member: usize) -> ObjectStats {
        self.engine(member).stats()
    }

    pub(super) fn sum(&self, figure: fn(ObjectStats) -> u64) -> u64 {
        self.engines.keys().map(|member| figure(self.stats(*member))).sum()
    }

    pub(super) fn running(&self) -> Vec<usize> {
        self.engines.keys().copied().collect()
    }

    /// The members that keep a whole copy.
    pub(super) fn keepers(&self, name: ObjectName) -> Vec<usize> {
        let keeps = |member: &usize| {
            self.engine(*member).parts.copies.whole((self.tenant, name)).is_some_and(|copy| copy.keeping.is_keeper())
        };
        self.engines.keys().copied().filter(keeps).collect()
    }

    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now = self.now.after(1);
            for member in 0..self.peers.len() {
                let time = self.time();
                let events = self.events.remove(&(self.now, member));
                if self.paused.contains(&member) {
                    self.events.entry((self.now.after(1), member)).or_default().splice(..0, events.unwrap_or_default());
                    continue;
                }
                let Some((_, engine)) = self.engines.get_mut(&member) else { continue };
                if events.is_some() || engine.poll_timeout().is_some_and(|at| at <= time.now) {
                    let outcome = engine.handle(events.unwrap_or_default(), time);
                    assert!(outcome.stats.memory_bytes <= self.limits.memory_bytes);
                    assert!(outcome.stats.disk_bytes <= self.limits.disk_bytes);
                    self.lost.extend(outcome.lost.iter().map(|naming| naming.name));
                    outcome.commands.into_iter().for_each(|command| self.carry_out(member, command));
                }
            }
        }
    }

    pub(super) fn until(&mut self, what: &str, max_ms: u64, mut is_done: impl FnMut(&mut Self) -> bool) {
        let done = (0..max_ms).any(|_| {
            self.run(1);
            is_done(self)
        });
        assert!(done, "not within {max_ms} ms: {what}");
    }

    fn carry_out(&mut self, from: usize, command: Command) {
        match command {
            Command::Send(id, payload) if self.clients.contains_key(&id) => self.read(from, id, payload),
            Command::Send(link, payload) => {
                let Some(&([a, b], delay_ms)) = self.links.get(&link) else { return };
                let Some(tamper) = &mut self.tamper else {
                    return self.tell(a + b - from, delay_ms, Event::Record(link, payload));
                };
                for (more_ms, record) in tamper(from, ObjectRecord::decode(payload).unwrap()) {
                    self.tell(a + b - from, delay_ms + more_ms, Event::Record(link, record.encode()));
                }
            }
            Command::Finish(id, payload) => {
                let Some(ObjectRecord::Offer(offer)) = ObjectRecord::decode(payload) else { panic!("no offer") };
                self.clients.get_mut(&id).unwrap().answer = Some(Ok(offer));
            }
            Command::Reject(id, rejection, detail) => {
                let answer = Err((rejection.status.code(), rejection.message.to_owned() + &detail));
                self.clients.get_mut(&id).unwrap().answer.get_or_insert(answer);
            }
        }
    }

    /// A client reads an object in order. Every piece that it is served must verify (I-4).
    fn read(&mut self, at: usize, id: StreamId, payload: Bytes) {
        let client = self.clients.get_mut(&id).unwrap();
        let (read, next) = match ObjectRecord::decode(payload).unwrap() {
            ObjectRecord::Offer(offer) => {
                client.offer = Some(offer);
                (client.first, client.first)
            }
            ObjectRecord::Piece { index, proof, bytes, .. } => {
                assert!(client.offer.as_ref().unwrap().description.layout.verify(index, &proof, &bytes).is_some());
                (index + 1, index + WINDOW_PIECES)
            }
            _ => return,
        };
        let layout = client.offer.as_ref().unwrap().description.layout;
        let wanted = next..layout.pieces().min(read + WINDOW_PIECES);
        if read == layout.pieces() {
            client.answer = client.offer.clone().map(Ok);
            self.tell(at, 1, Event::Closed(id));
        } else if !wanted.is_empty() {
            self.tell(at, 1, Event::Record(id, ObjectRecord::Read(layout.name, vec![wanted]).encode()));
        }
    }

    pub(super) fn open(&mut self, at: usize, purpose: Purpose) -> StreamId {
        let id = self.new_stream();
        self.clients.insert(id, Client::default());
        self.tell(at, 1, Event::Opened(id, self.tenant, purpose));
        id
    }

    /// Gets an object from this piece on.
    pub(super) fn open_at(&mut self, at: usize, name: ObjectName, first: u32) -> StreamId {
        let id = self.open(at, Purpose::Get(name));
        self.clients.get_mut(&id).unwrap().first = first;
        id
    }

    pub(super) fn answer(&mut self, id: StreamId) -> Answer {
        self.until("a client is answered", 120_000, |mesh| mesh.clients[&id].answer.is_some());
        self.clients[&id].answer.clone().unwrap()
    }

    pub(super) fn request(&mut self, at: usize, purpose: Purpose) -> Answer {
        let id = self.open(at, purpose);
        self.answer(id)
    }

    pub(super) fn send_object(&mut self, at: usize, bytes: &Bytes, put: Put) -> StreamId {
        self.send_for(at, bytes, Purpose::Put(put))
    }

    pub(super) fn send_for(&mut self, at: usize, bytes: &Bytes, purpose: Purpose) -> StreamId {
        let id = self.open(at, purpose);
        let pieces = bytes.chunks(CHUNK_BYTES).map(|piece| ObjectRecord::Data(bytes.slice_ref(piece)));
        for record in pieces.chain([ObjectRecord::Done(ObjectName::of(bytes))]) {
            self.tell(at, 1, Event::Record(id, record.encode()));
        }
        id
    }

    pub(super) fn try_put(&mut self, at: usize, size: usize, put: Put) -> Answer {
        let id = self.send_object(at, &content(size), put);
        self.answer(id)
    }

    pub(super) fn put(&mut self, at: usize, size: usize) -> ObjectName {
        self.try_put(at, size, Put::default()).unwrap().description.layout.name
    }

    /// These members get an object at once. Returns the milliseconds until the last has it.
    pub(super) fn get(&mut self, members: impl IntoIterator<Item = usize>, name: ObjectName) -> u64 {
        let start = self.now;
        let clients: Vec<StreamId> = members.into_iter().map(|member| self.open(member, Purpose::Get(name))).collect();
        clients.into_iter().for_each(|id| drop(self.answer(id).unwrap()));
        self.now.since(start)
    }
}
