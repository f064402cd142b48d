//! A mesh of engines in virtual time. Each engine has one subscriber, and [`Mesh::check`] judges what the subscribers
//! got. A member is identified by its index in [`Mesh::members`].

use overlay_protocol::control::Follow;
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::record::PageEntry;

use super::*;
use crate::failure_domain::Proximity;

/// A message that a subscriber got.
pub(super) struct ReceivedMessage {
    pub(super) id: MessageId,
    pub(super) publisher: PublisherId,
    /// The number that its publisher gave it.
    pub(super) number: u64,
    pub(super) topic: Topic,
}

/// A gap that a subscriber got.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedGap {
    pub(super) at: Millis,
    /// How many messages it says are missing.
    #[expect(dead_code, reason = "only the messages of failed assertions show it")]
    missed: u32,
}

/// A daemon, and a subscriber of everything.
pub(super) struct Member {
    pub(super) engine: Engine,
    pub(super) process: Incarnation,
    /// Its links, by the member at the other end.
    pub(super) links: BTreeMap<usize, LinkId>,
    pub(super) cursor: Cursor,
    /// The subscriber is owed what was published since then.
    pub(super) since: Millis,
    /// When it last got a message.
    pub(super) received_at: Millis,
    pub(super) received: Vec<ReceivedMessage>,
    pub(super) gaps: Vec<ReceivedGap>,
}

pub(super) struct Mesh {
    /// A member that does not run is None.
    pub(super) members: Vec<Option<Member>>,
    /// The wires, by the member that sends and the member that receives.
    pub(super) wires: BTreeMap<(usize, usize), Wire>,
    /// The configured peers of each member.
    pub(super) peers: Vec<BTreeSet<u32>>,
    pub(super) random: Jitter,
    pub(super) now: Millis,
    /// How many daemons were started so far.
    pub(super) processes: u64,
    pub(super) config: Gossip,
    /// Bytes that each new link carries in a millisecond.
    pub(super) bandwidth: u64,
    /// Records that each member can read in a millisecond.
    pub(super) speed: usize,
    /// Members that are stopped, and read nothing.
    pub(super) paused: BTreeSet<usize>,
    /// Messages that a peer has confirmed.
    pub(super) confirmed: BTreeSet<MessageId>,
    /// Confirmed messages whose publisher has been told so.
    pub(super) accepted: BTreeSet<MessageId>,
    /// Everything that publishers sent, accepted or not.
    pub(super) published: Vec<(Envelope, Bytes)>,
    pub(super) hostile: BTreeSet<usize>,
    /// Whether the hostile members now send false records and withhold messages.
    pub(super) lies: bool,
    /// What hostile members invented in the name of publishers.
    pub(super) invented: Vec<(Envelope, Bytes)>,
    /// How many copies of messages the members have read.
    pub(super) copies: u64,
    /// Bytes of all frames that members have read.
    pub(super) bytes: u64,
    /// How many hops a message took to reach each member for the first time, or None if it has not reached it. Only the
    /// messages that a test has inserted here are traced. The key is the publisher and its number for the message.
    pub(super) hops: BTreeMap<(PublisherId, u64), Vec<Option<u16>>>,
    /// When each message was first published.
    pub(super) published_at: BTreeMap<MessageId, Millis>,
    /// The longest time that any message took from its publisher to an honest member's subscriber.
    pub(super) slowest_ms: u64,
    /// The longest time in which any subscriber got nothing, counted from the start of its daemon.
    pub(super) longest_silence_ms: u64,
}

impl Mesh {
    pub(super) fn new(members: u32, seed: u64) -> Self {
        Self::with_config(members, seed, Gossip::defaults(Profile::Micronode))
    }

    pub(super) fn with_config(members: u32, seed: u64, config: Gossip) -> Self {
        let mut mesh = Self {
            members: (0..members).map(|_| None).collect(),
            wires: BTreeMap::new(),
            peers: topology::plan(members, FANOUT),
            random: Jitter::new(seed),
            now: Millis(1_000_000),
            processes: 0,
            config,
            bandwidth: u64::MAX,
            speed: usize::MAX,
            paused: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            accepted: BTreeSet::new(),
            published: Vec::new(),
            hostile: BTreeSet::new(),
            lies: false,
            invented: Vec::new(),
            copies: 0,
            bytes: 0,
            hops: BTreeMap::new(),
            published_at: BTreeMap::new(),
            slowest_ms: 0,
            longest_silence_ms: 0,
        };
        for member in 0..members as usize {
            mesh.start(member);
        }
        mesh
    }

    /// The engine of a member that runs.
    pub(super) fn engine(&self, member: usize) -> &Engine {
        &self.members[member].as_ref().unwrap().engine
    }

    /// Runs until every daemon has started.
    pub(super) fn settle(&mut self) {
        self.run(100);
        while self.members.iter().flatten().any(|member| member.engine.is_starting(self.now)) {
            self.run(100);
        }
        let now = self.now;
        for member in self.members.iter_mut().flatten() {
            member.received_at = now;
        }
    }

    pub(super) fn start(&mut self, member: usize) {
        self.start_since(member, None);
    }

    /// Starts a daemon whose subscriber asks for `since_ms` milliseconds of history.
    pub(super) fn start_since(&mut self, member: usize, since_ms: Option<u64>) {
        self.processes += 1;
        let process = Incarnation(self.processes);
        let now = self.now;
        let peers = self.peers[member].iter().map(|peer| Name((*peer).into())).collect();
        let mut engine = Engine::new(process, Name(member as u64), self.config.clone(), &[TENANT], peers, now);
        let request = Follow { topics: vec![TopicFilter::all()], since_ms, ..Follow::default() };
        let (cursor, _) = engine.subscribe(TENANT, request, SubscriptionKind::Plain, now).unwrap();
        // The first millisecond is not owed, because a message of that millisecond may precede the subscription.
        let since = now.before(since_ms.unwrap_or(0)).after(1);
        self.members[member] = Some(Member {
            engine,
            process,
            links: BTreeMap::new(),
            cursor,
            since,
            received_at: now,
            received: Vec::new(),
            gaps: Vec::new(),
        });
        for peer in self.peers[member].clone() {
            self.connect(member, peer as usize);
        }
    }

    pub(super) fn connect(&mut self, a: usize, b: usize) {
        let processes = [a, b].map(|end| self.members[end].as_ref().map(|member| member.process));
        let [Some(of_a), Some(of_b)] = processes else { return };
        if self.wires.contains_key(&(a, b)) {
            return;
        }
        let delay_ms = 1 + self.random.below(5);
        for (own, other, daemon) in [(a, b, of_b), (b, a, of_a)] {
            let bandwidth = self.bandwidth;
            let sent = BTreeMap::new();
            self.wires.insert((own, other), Wire { to: other, delay_ms, bandwidth, busy_until_us: 0, frames: 0, sent });
            let Some(member) = &mut self.members[own] else { continue };
            // There are no pings here.
            let remote = Remote {
                daemon,
                name: Name(other as u64),
                proximity: Proximity::Apart,
                silence_timeout_ms: u64::MAX,
                fresh_ms: u64::MAX,
            };
            let link = member.engine.handle_link_up(remote, self.now).unwrap();
            member.links.insert(other, link);
            member.engine.handle_tenant_up(link, TENANT, self.now);
        }
    }

    pub(super) fn disconnect(&mut self, a: usize, b: usize) {
        for (own, other) in [(a, b), (b, a)] {
            self.wires.remove(&(own, other));
            self.close(own, other);
        }
    }

    /// One end of a link notices that it is gone.
    pub(super) fn close(&mut self, own: usize, other: usize) {
        self.with(own, |engine, out, links| {
            let Some(link) = links.remove(&other) else { return };
            engine.handle_link_down(link, out);
        });
    }

    /// Ends a daemon without a drain. Its peers notice at once that their links are gone.
    pub(super) fn kill(&mut self, member: usize) {
        let peers: Vec<usize> = self.members[member].iter().flat_map(|m| m.links.keys().copied()).collect();
        for other in peers {
            self.disconnect(member, other);
        }
        self.members[member] = None;
    }

    /// Calls the engine of a member, and then collects its confirmations and deliveries. Returns None if the member
    /// does not run.
    pub(super) fn with<T>(
        &mut self,
        own: usize,
        call: impl FnOnce(&mut Engine, &mut Outbox<'_>, &mut BTreeMap<usize, LinkId>) -> T,
    ) -> Option<T> {
        let member = self.members[own].as_mut()?;
        let links = member.links.clone();
        let mut out = Outbox { own, links: &links, wires: &mut self.wires, now: self.now };
        let result = call(&mut member.engine, &mut out, &mut member.links);
        member.engine.flush(&mut out);
        while let Some((id, is_confirmed)) = member.engine.poll_confirmation() {
            if is_confirmed {
                self.confirmed.insert(id);
            }
        }
        self.read_log(own);
        Some(result)
    }

    /// A member's subscriber gets what is new in the log.
    pub(super) fn read_log(&mut self, own: usize) {
        let Some(Member { engine, cursor, received, received_at, gaps, .. }) = &mut self.members[own] else { return };
        let mut steps = Vec::new();
        while let Some(delivery) = engine.poll_delivery() {
            steps.push(cursor.offer(&delivery, engine.log_end(), usize::MAX));
        }
        while cursor.needs_reading() && !matches!(steps.last(), Some(Step::Waiting)) {
            let mut lookups = u32::MAX;
            steps.push(engine.read(cursor, usize::MAX, &mut lookups, self.now));
        }
        for step in steps {
            let (Step::Send(events) | Step::Overflow(events)) = step else { continue };
            for record in events.frames().map(|(_, frame)| Record::decode(frame).unwrap()) {
                let envelope = match record {
                    Record::Message { envelope, .. } | Record::Begin { envelope, .. } => envelope,
                    Record::Gap { missed, .. } => {
                        gaps.push(ReceivedGap { at: self.now, missed });
                        continue;
                    }
                    _ => continue,
                };
                let id = envelope.id(TENANT);
                if !self.hostile.contains(&own)
                    && let Some(at) = self.published_at.get(&id)
                {
                    self.slowest_ms = self.slowest_ms.max(self.now.since(*at));
                }
                let topic = envelope.topic.clone();
                received.push(ReceivedMessage { id, publisher: envelope.publisher, number: envelope.number, topic });
                self.longest_silence_ms = self.longest_silence_ms.max(self.now.since(*received_at));
                *received_at = self.now;
            }
        }
    }

    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now = self.now.after(1);
            let now = self.now;
            self.attack();
            self.read();
            for index in 0..self.members.len() {
                if self.paused.contains(&index) {
                    continue;
                }
                let due_at = self.members[index].as_ref().and_then(|member| member.engine.poll_timeout());
                if due_at.is_some_and(|at| at <= now) {
                    self.with(index, |engine, out, _| engine.handle_timeout(now, out));
                }
            }
        }
    }

    /// Every member reads from its links in turn, one record at a time, as many as it can in a millisecond.
    pub(super) fn read(&mut self) {
        let now = self.now;
        let mut reads = vec![0_usize; self.members.len()];
        let is_readable = |wire: &Wire| wire.has_arrival(now) && !self.paused.contains(&wire.to);
        // The readable wires are listed only once. A frame that is sent during this call takes at least a millisecond
        // to arrive, so it makes no other wire readable.
        let mut readable: Vec<(usize, usize)> =
            self.wires.iter().filter(|(_, wire)| is_readable(wire)).map(|(ends, _)| *ends).collect();
        loop {
            readable.retain(|&(from, to)| reads[to] < self.speed && self.wires[&(from, to)].has_arrival(now));
            if readable.is_empty() {
                return;
            }
            // The wire that is read first changes with the time, so that none is preferred.
            let first = now.0 as usize % readable.len();
            for &(from, to) in readable[first..].iter().chain(&readable[..first]) {
                if reads[to] < self.speed
                    && let Some(payload) = self.wires.get_mut(&(from, to)).and_then(|wire| wire.pop(now))
                {
                    reads[to] += 1;
                    self.receive(from, to, payload);
                }
            }
        }
    }

    pub(super) fn receive(&mut self, from: usize, to: usize, payload: Bytes) {
        let now = self.now;
        let record = Record::decode(payload.clone()).unwrap();
        if self.withholds(from, &record) {
            return;
        }
        self.bytes += (overlay_protocol::frame::HEADER_LEN + payload.len()) as u64;
        for envelope in envelopes(&record) {
            self.copies += 1;
            let Some(hops) = self.hops.get_mut(&(envelope.publisher, envelope.number)) else { continue };
            let is_first_copy = hops[to].is_none();
            if is_first_copy {
                hops[to] = hops[from].map(|hops_to_sender| hops_to_sender + 1);
            }
        }
        self.with(to, |engine, out, links| {
            let _ = engine.handle_record(links[&from], TENANT, record, payload, now, out);
        });
    }
}

/// The messages in a record.
pub(super) fn envelopes(record: &Record) -> Vec<Arc<Envelope>> {
    match record {
        Record::Message { envelope, .. } | Record::Begin { envelope, .. } => vec![Arc::clone(envelope)],
        Record::Numbered(_, encoded) => decode_envelopes(encoded),
        Record::Page(page) => {
            let mut in_page = Vec::new();
            for entry in &page.entries {
                if let PageEntry::Message { record: encoded, .. } = entry {
                    in_page.extend(decode_envelopes(encoded));
                }
            }
            in_page
        }
        _ => Vec::new(),
    }
}

/// The messages in an encoded record. A malformed record has none.
fn decode_envelopes(encoded: &Bytes) -> Vec<Arc<Envelope>> {
    Record::decode(encoded.clone()).iter().flat_map(envelopes).collect()
}
