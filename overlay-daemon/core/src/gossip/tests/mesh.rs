//! Engines and the wires between them. Each has one subscriber, and a check judges what that got.

use std::ops::Range;

use super::*;
use crate::control::Follow;
use crate::identity::TopicFilter;
use crate::record::PageEntry;

/// What one link's outbox holds, and its way to the other end. Messages arrive in order; control frames overtake
/// them.
pub(super) struct Wire {
    pub(super) to: usize,
    pub(super) delay_ms: u64,
    /// Bytes of messages that it carries in a millisecond.
    pub(super) bandwidth: u64,
    /// When the last message will have left, in microseconds.
    pub(super) busy_until: u64,
    pub(super) frames: u64,
    pub(super) sent: BTreeMap<(Millis, u64), Bytes>,
}

impl Wire {
    /// Frames of messages that an outbox takes.
    const MAX_FRAMES: usize = 192;

    pub(super) fn push(&mut self, class: TrafficClass, payload: Bytes, now: Millis) {
        let mut leaves_at = now;
        if class != TrafficClass::Control {
            self.busy_until = self.busy_until.max(now.0 * 1_000) + payload.len() as u64 * 1_000 / self.bandwidth;
            leaves_at = Millis(self.busy_until / 1_000);
        }
        self.frames += 1;
        self.sent.insert((leaves_at.after(self.delay_ms), self.frames), payload);
    }

    pub(super) fn pop(&mut self, now: Millis) -> Option<Bytes> {
        let entry = self.sent.first_entry().filter(|entry| entry.key().0 <= now)?;
        Some(entry.remove())
    }
}

/// A daemon, and a subscriber of everything.
pub(super) struct Member {
    pub(super) engine: Engine,
    pub(super) process: Incarnation,
    pub(super) links: BTreeMap<usize, LinkId>,
    pub(super) cursor: Cursor,
    /// The subscriber is owed what was published since then.
    pub(super) since: Millis,
    /// When it last got a message.
    pub(super) received_at: Millis,
    pub(super) received: Vec<(MessageId, PublisherId, u64, Topic)>,
    /// When it got each gap, and how many messages that counts.
    pub(super) gaps: Vec<(Millis, u32)>,
}

/// A publisher: its last message on each topic, and whether the next one may follow.
pub(super) struct Publisher {
    pub(super) id: PublisherId,
    /// The member at which it publishes.
    pub(super) at: usize,
    pub(super) last: (MessageId, u64),
    pub(super) waiting: Option<(Envelope, Bytes)>,
}

pub(super) struct Mesh {
    pub(super) members: Vec<Option<Member>>,
    pub(super) wires: BTreeMap<(usize, usize), Wire>,
    pub(super) peers: Vec<BTreeSet<u32>>,
    pub(super) random: Jitter,
    pub(super) now: Millis,
    pub(super) processes: u64,
    pub(super) config: Gossip,
    /// Members whose links speak an earlier version.
    pub(super) older: BTreeMap<usize, PeerVersion>,
    /// Bytes that each new link carries in a millisecond.
    pub(super) bandwidth: u64,
    /// Records that each member can read in a millisecond.
    pub(super) speed: usize,
    /// Members that are stopped, and read nothing.
    pub(super) paused: BTreeSet<usize>,
    /// Messages that a peer has confirmed, and those whose publisher knows that.
    pub(super) confirmed: BTreeSet<MessageId>,
    pub(super) accepted: BTreeSet<MessageId>,
    /// Everything that publishers sent, accepted or not.
    pub(super) published: Vec<(Envelope, Bytes)>,
    pub(super) hostile: BTreeSet<usize>,
    /// Hostile members say false things, and withhold messages.
    pub(super) lies: bool,
    /// What hostile members invented in the name of publishers.
    pub(super) invented: Vec<(Envelope, Bytes)>,
    /// How many copies of messages the members have read.
    pub(super) copies: u64,
    /// Bytes of all frames that members have read.
    pub(super) bytes: u64,
    /// For the messages that a test lists here, by publisher and number: the hops of each member's first copy.
    pub(super) hops: BTreeMap<(PublisherId, u64), Vec<Option<u16>>>,
    /// When each message was first published.
    pub(super) published_at: BTreeMap<MessageId, Millis>,
    /// How long the slowest of these took to an honest member's subscriber.
    pub(super) slowest_ms: u64,
    /// The longest time in which any subscriber got nothing, counted from the start of its daemon.
    pub(super) longest_silence_ms: u64,
}

/// Runs a test with each seed, or with those of `OVERLAY_SEEDS`. A failing one prints how to repeat it.
pub(super) fn for_each_seed(test: &'static str, seeds: Range<u64>, run: impl Fn(u64)) {
    struct Replay(&'static str, u64);
    impl Drop for Replay {
        fn drop(&mut self) {
            let Self(test, seed) = *self;
            if std::thread::panicking() {
                eprintln!("OVERLAY_SEEDS={seed}..{} cargo test --workspace --lib {test}", seed + 1);
            }
        }
    }
    let chosen = std::env::var("OVERLAY_SEEDS").ok().map(|seeds| {
        let (first, end) = seeds.split_once("..").expect("OVERLAY_SEEDS=FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    for seed in chosen.unwrap_or(seeds) {
        let _replay = Replay(test, seed);
        run(seed);
    }
}

pub(super) struct Outbox<'a> {
    pub(super) own: usize,
    pub(super) links: &'a BTreeMap<usize, LinkId>,
    pub(super) wires: &'a mut BTreeMap<(usize, usize), Wire>,
    pub(super) now: Millis,
}

impl LinkOutboxes for Outbox<'_> {
    fn has_stream(&self, link: LinkId, _: TenantId) -> bool {
        self.links.values().any(|known| *known == link)
    }
    fn is_exchanging(&self, link: LinkId, tenant: TenantId) -> bool {
        self.has_stream(link, tenant)
    }
    fn capacity(&self, link: LinkId, _: TenantId, _: TrafficClass, _: Source) -> usize {
        let to = self.links.iter().find(|(_, known)| **known == link).map(|(to, _)| *to);
        let queued = to.and_then(|to| self.wires.get(&(self.own, to))).map(|wire| wire.sent.len());
        Wire::MAX_FRAMES.saturating_sub(queued.unwrap_or(Wire::MAX_FRAMES))
    }
    fn is_busy(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> bool {
        self.capacity(link, tenant, class, Source::Forwarded) < Wire::MAX_FRAMES * 3 / 4
    }
    fn send(&mut self, link: LinkId, _: TenantId, (class, _): (TrafficClass, Source), payload: Bytes) -> bool {
        let Some((to, _)) = self.links.iter().find(|(_, known)| **known == link) else { return false };
        let Some(wire) = self.wires.get_mut(&(self.own, *to)) else { return false };
        wire.push(class, payload, self.now);
        true
    }
    fn has_memory(&self, _: u64) -> bool {
        true
    }
}

impl Mesh {
    pub(super) fn new(members: u32, seed: u64) -> Self {
        Self::with_config(members, seed, Gossip::defaults(Profile::Micronode))
    }

    pub(super) fn with_config(members: u32, seed: u64, config: Gossip) -> Self {
        Self::build(members, seed, config, BTreeMap::new())
    }

    pub(super) fn with_older(members: usize, seed: u64, older: BTreeMap<usize, PeerVersion>) -> Self {
        Self::build(u32::try_from(members).unwrap(), seed, Gossip::defaults(Profile::Micronode), older)
    }

    pub(super) fn build(members: u32, seed: u64, config: Gossip, older: BTreeMap<usize, PeerVersion>) -> Self {
        let mut mesh = Self {
            members: (0..members).map(|_| None).collect(),
            wires: BTreeMap::new(),
            peers: topology::plan(members, FANOUT),
            random: Jitter::new(seed),
            now: Millis(1_000_000),
            processes: 0,
            config,
            older,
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
        let engine = Engine::new((process, Name(member as u64)), self.config.clone(), &[TENANT], peers, now);
        let request = Follow { topics: vec![TopicFilter::all()], since_ms, ..Follow::default() };
        let (cursor, _) = engine.subscribe(TENANT, request, false, now).unwrap();
        // A message that is published in the same millisecond may be before it.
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
        let version = self.older.get(&a).or(self.older.get(&b)).copied().unwrap_or(PeerVersion::Counting);
        for (own, other, daemon) in [(a, b, of_b), (b, a, of_a)] {
            let bandwidth = self.bandwidth;
            let sent = BTreeMap::new();
            self.wires.insert((own, other), Wire { to: other, delay_ms, bandwidth, busy_until: 0, frames: 0, sent });
            let Some(member) = &mut self.members[own] else { continue };
            // There are no pings here.
            let remote =
                Remote { daemon, name: Name(other as u64), version, shares_node: false, silence_timeout_ms: u64::MAX };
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

    /// Ends a daemon without a word.
    pub(super) fn kill(&mut self, member: usize) {
        let peers: Vec<usize> = self.members[member].iter().flat_map(|m| m.links.keys().copied()).collect();
        for other in peers {
            self.disconnect(member, other);
        }
        self.members[member] = None;
    }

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
            self.confirmed.extend(is_confirmed.then_some(id));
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
            steps.push(engine.read(cursor, usize::MAX, &mut { u32::MAX }, self.now));
        }
        for step in steps {
            let (Step::Send(events) | Step::Overflow(events)) = step else { continue };
            for record in events.frames().map(|(_, frame)| Record::decode(frame).unwrap()) {
                let envelope = match record {
                    Record::Message { envelope, .. } | Record::Begin { envelope, .. } => envelope,
                    Record::Gap { missed, .. } => {
                        gaps.push((self.now, missed));
                        continue;
                    }
                    _ => continue,
                };
                let id = envelope.id(TENANT);
                if let Some(at) = self.published_at.get(&id).filter(|_| !self.hostile.contains(&own)) {
                    self.slowest_ms = self.slowest_ms.max(self.now.since(*at));
                }
                received.push((id, envelope.publisher, envelope.number, envelope.topic.clone()));
                self.longest_silence_ms = self.longest_silence_ms.max(self.now.since(*received_at));
                *received_at = self.now;
            }
        }
    }

    /// Publishes the next message of a publisher, or repeats the one that was not accepted.
    pub(super) fn publish(&mut self, publisher: &mut Publisher, size: usize) {
        let (envelope, payload) = publisher.waiting.clone().unwrap_or_else(|| {
            let payload = Bytes::from(vec![u8::try_from(self.now.0 % 251).unwrap(); size]);
            let envelope = envelope(publisher.id, publisher.last, &payload);
            self.published.push((envelope.clone(), payload.clone()));
            self.published_at.insert(envelope.id(TENANT), self.now);
            (envelope, payload)
        });
        publisher.waiting = Some((envelope.clone(), payload.clone()));
        let time = Time { now: self.now, unix_ms: 0 };
        let result = self.with(publisher.at, |engine, out, _| engine.publish(TENANT, envelope, payload, time, out));
        match result {
            None => publisher.at = (publisher.at + 1) % self.members.len(),
            Some(result) => {
                self.confirmed.extend(result.ok().and_then(|(id, is_confirmed)| is_confirmed.then_some(id)))
            }
        }
    }

    /// Some publishers publish a small or a large message, and a little later hear what became of it.
    pub(super) fn publish_at_random(&mut self, publishers: &mut [Publisher]) {
        for publisher in &mut *publishers {
            let size = if self.random.below(10) == 0 { 150_000 } else { 50 };
            if self.random.below(4) == 0 {
                self.publish(publisher, size);
            }
        }
        let ms = 1 + self.random.below(20);
        self.run(ms);
        for publisher in publishers.iter_mut() {
            self.confirm(publisher);
        }
    }

    /// Tells a publisher what became of its message.
    pub(super) fn confirm(&mut self, publisher: &mut Publisher) {
        let Some((envelope, _)) = &publisher.waiting else { return };
        let id = envelope.id(TENANT);
        if self.confirmed.contains(&id) {
            publisher.last = (id, envelope.number);
            publisher.waiting = None;
            self.accepted.insert(id);
        }
    }

    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now = self.now.after(1);
            let now = self.now;
            self.attack();
            self.read();
            for index in (0..self.members.len()).filter(|index| !self.paused.contains(index)).collect::<Vec<_>>() {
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
        let arrived = |wire: &Wire| wire.sent.first_key_value().is_some_and(|((at, _), _)| *at <= now);
        let is_readable = |wire: &Wire| !wire.sent.is_empty() && arrived(wire) && !self.paused.contains(&wire.to);
        // What is sent meanwhile takes at least a millisecond, so no other wire becomes readable.
        let mut ends: Vec<(usize, usize)> =
            self.wires.iter().filter(|(_, wire)| is_readable(wire)).map(|(ends, _)| *ends).collect();
        loop {
            ends.retain(|ends| reads[ends.1] < self.speed && arrived(&self.wires[ends]));
            if ends.is_empty() {
                return;
            }
            let (later, sooner) = ends.split_at(now.0 as usize % ends.len());
            for &(from, to) in sooner.iter().chain(later) {
                if reads[to] < self.speed
                    && let Some(payload) = self.wires.get_mut(&(from, to)).and_then(|wire| wire.pop(now))
                {
                    reads[to] += 1;
                    self.receive((from, to), payload);
                }
            }
        }
    }

    pub(super) fn receive(&mut self, (from, to): (usize, usize), payload: Bytes) {
        let now = self.now;
        let record = Record::decode(payload.clone()).unwrap();
        if self.withholds(from, &record) {
            return;
        }
        self.bytes += (crate::frame::HEADER_LEN + payload.len()) as u64;
        for envelope in envelopes(&record) {
            self.copies += 1;
            if let Some(hops) = self.hops.get_mut(&(envelope.publisher, envelope.number)) {
                hops[to] = hops[to].or(hops[from].map(|hops| hops + 1));
            }
        }
        self.with(to, |engine, out, links| {
            let _ = engine.handle_record(links[&from], TENANT, (record, payload), now, out);
        });
    }

    /// Every subscriber of an honest member has every message that was published since it began and accepted, once and
    /// in order, or a later gap. Returns how many are lost.
    pub(super) fn check(&self, seed: u64) -> usize {
        let mut checked = 0;
        let mut all_lost = 0;
        for (index, member) in self.members.iter().enumerate() {
            let Some(member) = member.as_ref().filter(|_| !self.hostile.contains(&index)) else { continue };
            let who = format!("seed {seed}, member {index}");
            let received: Vec<_> =
                member.received.iter().filter(|(id, ..)| self.published_at.contains_key(id)).collect();
            let ids: BTreeSet<MessageId> = received.iter().map(|(id, ..)| *id).collect();
            assert_eq!(ids.len(), received.len(), "{who}: a message came twice");
            let mut last: BTreeMap<(PublisherId, Topic), u64> = BTreeMap::new();
            for (_, publisher, number, topic) in received {
                let before = last.insert((*publisher, topic.clone()), *number).unwrap_or(0);
                assert!(before < *number, "{who}: {number} came after {before}");
            }
            let due = || self.accepted.iter().filter(|id| self.published_at[*id] >= member.since);
            let lost: Vec<Millis> = due().filter(|id| !ids.contains(id)).map(|id| self.published_at[id]).collect();
            let silent = lost.iter().filter(|at| member.gaps.last().is_none_or(|(gap_at, _)| gap_at < at)).count();
            assert_eq!(
                silent,
                0,
                "{who}: lost without a gap, of {} that were published at {:?}",
                lost.len(),
                lost.first()
            );
            checked += due().count();
            all_lost += lost.len();
        }
        // Subscribers end with their daemons.
        assert!(checked > self.accepted.len() / 4, "seed {seed}: only {checked} deliveries were checked");
        all_lost
    }

    /// Runs [`Self::check`], and asserts that nothing is lost. Only hostile members may cause gaps then.
    pub(super) fn check_without_loss(&self, seed: u64) {
        assert_eq!(self.check(seed), 0, "seed {seed}: messages are lost");
        let gaps: Vec<_> = self.members.iter().flatten().map(|member| &member.gaps[..]).collect();
        assert!(!self.hostile.is_empty() || gaps.concat().is_empty(), "seed {seed}: {gaps:?}");
    }
}

/// The envelope of a publisher's next message, after the one with this id and number.
pub(super) fn envelope(publisher: PublisherId, (previous, number): (MessageId, u64), payload: &Bytes) -> Envelope {
    Envelope {
        attributes: 0,
        topic: "news".parse().unwrap(),
        publisher,
        number: number + 1,
        previous,
        headers: Bytes::new(),
        size: u32::try_from(payload.len()).unwrap(),
        hash: digest(payload),
    }
}

pub(super) fn publishers(count: usize, members: usize) -> Vec<Publisher> {
    let publisher = |n: usize| Publisher {
        id: PublisherId::new("spiffe://example.org/ns/a/client/p", PublisherNonce(n as u128)),
        at: n * 7 % members,
        last: (MessageId::NONE, 0),
        waiting: None,
    };
    (0..count).map(publisher).collect()
}

/// The messages in a record.
pub(super) fn envelopes(record: &Record) -> Vec<Arc<Envelope>> {
    let inner = |bytes: &Bytes| Record::decode(bytes.clone()).iter().flat_map(envelopes).collect();
    match record {
        Record::Message { envelope, .. } | Record::Begin { envelope, .. } => vec![Arc::clone(envelope)],
        Record::Numbered(_, record) => inner(record),
        Record::Page(page) => {
            let of_entry =
                |entry: &_| if let PageEntry::Message { record, .. } = entry { inner(record) } else { Vec::new() };
            page.entries.iter().flat_map(of_entry).collect()
        }
        _ => Vec::new(),
    }
}
