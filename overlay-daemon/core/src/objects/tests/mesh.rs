//! Most decisions about objects involve several daemons, so the tests run whole meshes of engines in virtual time. The
//! mesh stands in for each `Daemon`: it opens peer streams, carries records with a delay, and plays the clients.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use overlay_protocol::backoff::Jitter;
use overlay_protocol::config::ObjectLimits;
use overlay_protocol::control::Put;
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::object::{ObjectName, ObjectRecord, Offer, WINDOW_PIECES};
use overlay_protocol::report::ObjectStats;
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::topology;

use super::memory_disk::MemoryDisk;
use crate::failure_domain::{Exclusions, Proximity};
use crate::objects::model::key::ObjectKey;
use crate::objects::{Command, Disk, Engine, Event, Peers, Purpose, StreamId};

pub(super) const LIMITS: ObjectLimits = ObjectLimits {
    pieces_in_flight: 32,
    memory_bytes: 256 << 20,
    disk_bytes: 0,
    ttl_ms: 600_000,
    max_object_bytes: u64::MAX,
    bytes_per_second: 20_000_000,
};

/// The size of a mesh, and how many peers each member has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) members: u32,
    pub(super) fanout: u32,
}

impl Shape {
    /// The default fanout. Up to seven members are all peers of each other.
    pub(super) const fn mesh(members: u32) -> Self {
        Self { members, fanout: 6 }
    }

    pub(super) const fn ring(members: u32) -> Self {
        Self { members, fanout: 2 }
    }
}

/// A record that arrives this much later than its stream would deliver it.
pub(super) struct Delayed {
    pub(super) delay_ms: u64,
    pub(super) record: ObjectRecord,
}

/// Gets a member and a record that it sends, and returns what arrives instead.
pub(super) type Tamper = Box<dyn FnMut(usize, ObjectRecord) -> Vec<Delayed>>;

/// What a [`Tamper`] returns to let a record arrive without a further delay.
pub(super) fn at_once(record: ObjectRecord) -> Vec<Delayed> {
    vec![Delayed { delay_ms: 0, record }]
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejected {
    pub(super) code: u16,
    pub(super) text: String,
}

/// How a client's request has ended.
pub(super) type Answer = Result<Offer, Rejected>;

/// A member, and its distance in hops from the nearest whole copy of an object.
pub(super) struct Farthest {
    pub(super) member: usize,
    pub(super) distance: u8,
}

#[derive(Default)]
struct Client {
    offer: Option<Offer>,
    answer: Option<Answer>,
    /// The first piece that it reads.
    first_piece: u32,
}

/// A member that runs.
struct Process {
    incarnation: Incarnation,
    engine: Engine,
}

#[derive(Clone, Copy)]
struct PeerStream {
    ends: [usize; 2],
    delay_ms: u64,
}

/// A bottleneck before one member. Its links take turns, with one piece each.
pub(super) struct ThinLink {
    member: usize,
    bytes_per_ms: u64,
    queues: VecDeque<(StreamId, VecDeque<Bytes>)>,
    free_at: Millis,
}

impl ThinLink {
    pub(super) fn new(member: usize, bytes_per_ms: u64) -> Self {
        Self { member, bytes_per_ms, queues: VecDeque::new(), free_at: Millis(0) }
    }

    fn push(&mut self, id: StreamId, payload: Bytes) {
        match self.queues.iter_mut().find(|(link, _)| *link == id) {
            Some((_, queue)) => queue.push_back(payload),
            None => self.queues.push_back((id, VecDeque::from([payload]))),
        }
    }

    /// Begins to carry the next record, which arrives at `free_at`.
    fn pop(&mut self, now: Millis) -> Option<Event> {
        if now < self.free_at {
            return None;
        }
        let (id, mut queue) = self.queues.pop_front()?;
        let payload = queue.pop_front()?;
        if !queue.is_empty() {
            // Turns are about equal in bytes, so a small record does not end one.
            let position = if payload.len() < 4_096 { 0 } else { self.queues.len() };
            self.queues.insert(position, (id, queue));
        }
        self.free_at = now.after((payload.len() as u64).div_ceil(self.bytes_per_ms));
        Some(Event::Record(id, payload))
    }
}

pub(super) struct Mesh {
    engines: BTreeMap<usize, Process>,
    pub(super) limits: ObjectLimits,
    pub(super) disks: Vec<MemoryDisk>,
    pub(super) peers: Vec<BTreeSet<u32>>,
    /// The node of each member, for peer streams that are opened from now on.
    pub(super) nodes: Vec<usize>,
    /// The same for zones.
    pub(super) zones: Vec<usize>,
    excludes_own_zone: bool,
    /// The members whose processes are stopped. Their events wait.
    pub(super) paused: BTreeSet<usize>,
    /// The objects that some member has reported as lost.
    pub(super) lost: BTreeSet<ObjectName>,
    peer_streams: BTreeMap<StreamId, PeerStream>,
    clients: BTreeMap<StreamId, Client>,
    /// The events that each member gets at each time.
    events: BTreeMap<(Millis, usize), Vec<Event>>,
    pub(super) tamper: Option<Tamper>,
    pub(super) thin_link: Option<ThinLink>,
    /// The tenant of new clients. Peer streams carry the tenants 0 and 1.
    pub(super) tenant: TenantId,
    pub(super) random: Jitter,
    pub(super) now: Millis,
    /// How many streams were opened so far.
    streams: u64,
}

/// Bytes that differ for each size.
pub(super) fn content(size: usize) -> Bytes {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(&size.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// The status code of an answer.
pub(super) fn code(answer: Answer) -> u16 {
    match answer {
        Ok(_) => 200,
        Err(rejected) => rejected.code,
    }
}

impl Mesh {
    pub(super) fn new(Shape { members, fanout }: Shape, seed: u64, limits: ObjectLimits) -> Self {
        let mut mesh = Self {
            engines: BTreeMap::new(),
            limits,
            disks: (0..members).map(|_| MemoryDisk::default()).collect(),
            peers: topology::plan(members, fanout),
            nodes: (0..members as usize).collect(),
            zones: (0..members as usize).collect(),
            excludes_own_zone: false,
            paused: BTreeSet::new(),
            lost: BTreeSet::new(),
            peer_streams: BTreeMap::new(),
            clients: BTreeMap::new(),
            events: BTreeMap::new(),
            tamper: None,
            thin_link: None,
            tenant: TenantId(0),
            random: Jitter::new(seed),
            now: Millis(1_000),
            streams: 0,
        };
        for member in 0..members as usize {
            mesh.start(member);
        }
        mesh
    }

    fn time(&self) -> Time {
        Time { now: self.now, unix_ms: 1_700_000_000_000 + self.now.0 }
    }

    fn new_stream(&mut self) -> StreamId {
        self.streams += 1;
        StreamId { session: self.streams, corr_id: 1 }
    }

    /// Gives a member an event after a delay.
    pub(super) fn tell(&mut self, member: usize, delay_ms: u64, event: Event) {
        self.events.entry((self.now.after(delay_ms), member)).or_default().push(event);
    }

    /// Starts a member with what is on its disk, and connects it.
    pub(super) fn start(&mut self, member: usize) {
        let disk: Box<dyn Disk> = Box::new(self.disks[member].clone());
        let incarnation = Incarnation(self.random.below(u64::MAX));
        let mut engine = Engine::new(incarnation, self.peers[member].len(), self.limits, Some(disk), self.time());
        let manifests = self.disks[member].files().manifests.clone();
        // As in the daemon, a file without a manifest is removed at the start.
        self.disks[member].files().bytes.retain(|file, _| manifests.contains_key(file));
        for (file, manifest) in &manifests {
            engine.load(*file, manifest).unwrap();
        }
        self.engines.insert(member, Process { incarnation, engine });
        self.tell_peers(member);
        self.connect(member);
    }

    fn tell_peers(&mut self, member: usize) {
        let distinct_nodes: BTreeSet<_> = self.nodes.iter().collect();
        let exclusions = Exclusions { own_node: distinct_nodes.len() >= 3, own_zone: self.excludes_own_zone };
        let peers = Peers { count: self.peers[member].len(), exclusions, ..Peers::default() };
        self.tell(member, 1, Event::Peers(peers));
    }

    /// Turns the rule for zones on, at one member after the other.
    pub(super) fn exclude_own_zones(&mut self) {
        self.excludes_own_zone = true;
        for member in self.running() {
            self.tell_peers(member);
            let delay_ms = self.random.below(1_000);
            self.run(delay_ms);
        }
    }

    /// Plans the mesh for fewer members. Those with a higher index must have stopped.
    pub(super) fn shrink(&mut self, members: u32) {
        self.peers = topology::plan(members, 6);
        for member in 0..members as usize {
            self.tell_peers(member);
        }
    }

    /// Opens the peer streams between a member and those of its peers that run.
    pub(super) fn connect(&mut self, member: usize) {
        for peer in self.peers[member].clone() {
            let peer = peer as usize;
            if self.engines.contains_key(&peer) {
                self.open_peer_stream(member, peer, TenantId(0));
                self.open_peer_stream(member, peer, TenantId(1));
            }
        }
    }

    fn open_peer_stream(&mut self, member: usize, peer: usize, tenant: TenantId) {
        let id = self.new_stream();
        let delay_ms = 1 + self.random.below(2);
        self.peer_streams.insert(id, PeerStream { ends: [member, peer], delay_ms });
        let proximity = if self.nodes[member] == self.nodes[peer] {
            Proximity::SameNode
        } else if self.zones[member] == self.zones[peer] {
            Proximity::SameZone
        } else {
            Proximity::Apart
        };
        for (end, other_end) in [(member, peer), (peer, member)] {
            let daemon = self.engines[&other_end].incarnation;
            self.tell(end, 1, Event::Opened(id, tenant, Purpose::PeerStream { daemon, proximity }));
        }
    }

    /// Closes all peer streams of a member.
    pub(super) fn disconnect(&mut self, member: usize) {
        for (id, stream) in self.peer_streams.clone() {
            if stream.ends.contains(&member) {
                self.peer_streams.remove(&id);
                for end in stream.ends {
                    self.tell(end, 1, Event::Closed(id));
                }
            }
        }
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.disconnect(member);
        self.engines.remove(&member);
        self.events.retain(|(_, to), _| *to != member);
    }

    /// Kills all these members, and then starts them again.
    pub(super) fn crash_and_restart(&mut self, members: impl IntoIterator<Item = usize>) {
        let members = Vec::from_iter(members);
        for &member in &members {
            self.kill(member);
        }
        for &member in &members {
            self.start(member);
        }
    }

    /// Lets members drain at the same time, and stops each once it has drained.
    pub(super) fn drain(&mut self, members: &[usize]) {
        for &member in members {
            self.tell(member, 1, Event::Drain);
        }
        let deadline = self.now.after(20_000);
        let mut draining = members.to_vec();
        while !draining.is_empty() {
            assert!(self.now < deadline, "the drain of {draining:?} does not end");
            self.run(1);
            if let Some(index) = draining.iter().position(|member| !self.stats(*member).delays_drain) {
                let drained = draining.remove(index);
                self.kill(drained);
            }
        }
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
        &self.engines[&member].engine
    }

    pub(super) fn stats(&self, member: usize) -> ObjectStats {
        self.engine(member).stats()
    }

    /// Adds up a figure over the running members.
    pub(super) fn sum(&self, figure: fn(ObjectStats) -> u64) -> u64 {
        self.engines.keys().map(|member| figure(self.stats(*member))).sum()
    }

    pub(super) fn running(&self) -> Vec<usize> {
        self.engines.keys().copied().collect()
    }

    /// The members that keep a whole copy.
    pub(super) fn keepers(&self, name: ObjectName) -> Vec<usize> {
        let key = ObjectKey { tenant: self.tenant, name };
        let keeps =
            |member: &usize| self.engine(*member).state.copies.whole(key).is_some_and(|copy| copy.role.is_keeper());
        self.engines.keys().copied().filter(keeps).collect()
    }

    /// The first member that does not keep a whole copy.
    pub(super) fn non_keeper(&self, name: ObjectName) -> usize {
        let keepers = self.keepers(name);
        (0..self.peers.len()).find(|member| !keepers.contains(member)).unwrap()
    }

    /// Asks these members how far away an object is. Returns the last of those that are farthest.
    pub(super) fn farthest_from(&mut self, name: ObjectName, members: Range<usize>) -> Farthest {
        let mut farthest = Farthest { member: members.start, distance: 0 };
        for member in members {
            let distance = self.request(member, Purpose::Has(name)).unwrap().distance;
            if distance >= farthest.distance {
                farthest = Farthest { member, distance };
            }
        }
        farthest
    }

    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now = self.now.after(1);
            if let Some(link) = &mut self.thin_link
                && let Some(event) = link.pop(self.now)
            {
                self.events.entry((link.free_at, link.member)).or_default().push(event);
            }
            for member in 0..self.peers.len() {
                self.step(member);
            }
        }
    }

    /// Lets a member handle the events and the timeout of this millisecond.
    fn step(&mut self, member: usize) {
        let time = self.time();
        let events = self.events.remove(&(self.now, member));
        if self.paused.contains(&member) {
            // Its events wait for the next millisecond, ahead of those that are due then.
            let next_events = self.events.entry((self.now.after(1), member)).or_default();
            next_events.splice(..0, events.unwrap_or_default());
            return;
        }
        let Some(Process { engine, .. }) = self.engines.get_mut(&member) else { return };
        let is_timeout_due = engine.poll_timeout().is_some_and(|at| at <= time.now);
        if events.is_none() && !is_timeout_due {
            return;
        }
        let outcome = engine.handle(events.unwrap_or_default(), time);
        assert!(outcome.stats.memory_bytes <= self.limits.memory_bytes);
        assert!(outcome.stats.disk_bytes <= self.limits.disk_bytes);
        self.lost.extend(outcome.lost.iter().map(|naming| naming.name));
        for command in outcome.commands {
            self.carry_out(member, command);
        }
    }

    /// Runs for at least a millisecond, until `is_done`. That must not take longer than `max_ms`.
    pub(super) fn until(&mut self, what: &str, max_ms: u64, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..max_ms {
            self.run(1);
            if is_done(self) {
                return;
            }
        }
        panic!("not within {max_ms} ms: {what}");
    }

    fn carry_out(&mut self, member: usize, command: Command) {
        match command {
            Command::Send(id, payload) if self.clients.contains_key(&id) => self.send_to_client(member, id, payload),
            Command::Send(id, payload) => self.send_to_peer(member, id, payload),
            Command::Finish(id, payload) => {
                let Some(ObjectRecord::Offer(offer)) = ObjectRecord::decode(payload) else { panic!("no offer") };
                self.clients.get_mut(&id).unwrap().answer = Some(Ok(offer));
            }
            Command::Reject(id, rejection, detail) => {
                let rejected = Rejected { code: rejection.status.code(), text: rejection.message.to_owned() + &detail };
                self.clients.get_mut(&id).unwrap().answer.get_or_insert(Err(rejected));
            }
        }
    }

    fn send_to_peer(&mut self, sender: usize, id: StreamId, payload: Bytes) {
        let Some(&stream) = self.peer_streams.get(&id) else { return };
        let receiver = if stream.ends[0] == sender { stream.ends[1] } else { stream.ends[0] };
        if let Some(thin_link) = &mut self.thin_link
            && thin_link.member == receiver
        {
            thin_link.push(id, payload);
            return;
        }
        let Some(tamper) = &mut self.tamper else {
            self.tell(receiver, stream.delay_ms, Event::Record(id, payload));
            return;
        };
        for Delayed { delay_ms, record } in tamper(sender, ObjectRecord::decode(payload).unwrap()) {
            self.tell(receiver, stream.delay_ms + delay_ms, Event::Record(id, record.encode()));
        }
    }

    /// Plays a client that reads an object in order, and keeps its window full. Every piece must verify (I-4).
    fn send_to_client(&mut self, member: usize, id: StreamId, payload: Bytes) {
        let client = self.clients.get_mut(&id).unwrap();
        let record = ObjectRecord::decode(payload).unwrap();
        if let ObjectRecord::Offer(offer) = &record {
            client.offer = Some(offer.clone());
        }
        // An upload only gets credit, which the clients here ignore.
        let Some(offer) = client.offer.clone() else { return };
        let layout = offer.description.layout;
        let first_missing = match &record {
            ObjectRecord::Piece { index, proof, bytes, .. } => {
                assert!(layout.verify(*index, proof, bytes));
                index + 1
            }
            _ => client.first_piece,
        };
        if first_missing == layout.pieces() {
            client.answer = Some(Ok(offer));
            self.tell(member, 1, Event::Closed(id));
            return;
        }
        // The offer opens the whole window, and each piece moves it on by one.
        let window_end = first_missing + WINDOW_PIECES;
        let first_unrequested = if matches!(record, ObjectRecord::Offer(_)) { first_missing } else { window_end - 1 };
        let wanted = first_unrequested..window_end.min(layout.pieces());
        if !wanted.is_empty() {
            self.tell(member, 1, Event::Record(id, ObjectRecord::Read(layout.name, vec![wanted]).encode()));
        }
    }

    /// Opens a client's stream at a member, without waiting for anything.
    pub(super) fn open(&mut self, member: usize, purpose: Purpose) -> StreamId {
        let id = self.new_stream();
        self.clients.insert(id, Client::default());
        self.tell(member, 1, Event::Opened(id, self.tenant, purpose));
        id
    }

    /// Begins to get an object from this piece on.
    pub(super) fn open_at(&mut self, member: usize, name: ObjectName, first_piece: u32) -> StreamId {
        let id = self.open(member, Purpose::Get(name));
        self.clients.get_mut(&id).unwrap().first_piece = first_piece;
        id
    }

    /// Runs until a client has its answer.
    pub(super) fn answer(&mut self, id: StreamId) -> Answer {
        self.until("a client is answered", 120_000, |mesh| mesh.clients[&id].answer.is_some());
        self.clients[&id].answer.clone().unwrap()
    }

    pub(super) fn request(&mut self, member: usize, purpose: Purpose) -> Answer {
        let id = self.open(member, purpose);
        self.answer(id)
    }

    /// Begins a put, without waiting for anything.
    pub(super) fn send_object(&mut self, member: usize, bytes: &Bytes, put: Put) -> StreamId {
        self.send_for(member, bytes, Purpose::Put(put))
    }

    /// Opens a stream, and sends all pieces of an object on it.
    pub(super) fn send_for(&mut self, member: usize, bytes: &Bytes, purpose: Purpose) -> StreamId {
        let id = self.open(member, purpose);
        let pieces = bytes.chunks(CHUNK_BYTES).map(|piece| ObjectRecord::Data(bytes.slice_ref(piece)));
        for record in pieces.chain([ObjectRecord::Done(ObjectName::of(bytes))]) {
            self.tell(member, 1, Event::Record(id, record.encode()));
        }
        id
    }

    /// Puts the [`content`] of this size, and waits for the answer.
    pub(super) fn try_put(&mut self, member: usize, size: usize, put: Put) -> Answer {
        let id = self.send_object(member, &content(size), put);
        self.answer(id)
    }

    pub(super) fn put(&mut self, member: usize, size: usize) -> ObjectName {
        self.try_put(member, size, Put::default()).unwrap().description.layout.name
    }

    /// These members get an object at once. Returns the milliseconds until the last has it.
    pub(super) fn get(&mut self, members: impl IntoIterator<Item = usize>, name: ObjectName) -> u64 {
        let start = self.now;
        let mut clients = Vec::new();
        for member in members {
            clients.push(self.open(member, Purpose::Get(name)));
        }
        for id in clients {
            self.answer(id).unwrap();
        }
        self.now.since(start)
    }
}
