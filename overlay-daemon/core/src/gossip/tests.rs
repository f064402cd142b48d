//! Meshes of engines in virtual time, with faults from a seed. After each run every promise to
//! subscribers is checked.

mod backlog;
mod bridge;
mod calm;
mod false_claims;
mod flood;
mod history;
mod hostile;
mod hostile_members;
mod restarts;
mod scale;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::*;
use crate::backoff::Jitter;
use crate::config::Profile;
use crate::control::START_DELAY_MS;
use crate::identity::Topic;
use crate::message::{PublisherId, PublisherNonce};
use crate::record::{Chunk, split_chunks};
use crate::time::Time;
use crate::topology;

const TENANT: TenantId = TenantId(0);
const FANOUT: u32 = 6;
/// How much earlier than its last message a subscriber resumes.
const RESUME_MARGIN_MS: u64 = 2_000;

/// What one link's outbox holds, and its way to the other end. Messages arrive in order; control frames overtake
/// them.
struct Wire {
    to: usize,
    delay_ms: u64,
    /// Bytes of messages that it carries in a millisecond.
    bandwidth: u64,
    /// When the last message will have left, in microseconds.
    busy_until: u64,
    frames: u64,
    sent: BTreeMap<(Millis, u64), Bytes>,
}

impl Wire {
    /// Frames of messages that an outbox takes.
    const MAX_FRAMES: usize = 192;

    fn push(&mut self, class: TrafficClass, payload: Bytes, now: Millis) {
        let mut leaves_at = now;
        if class != TrafficClass::Control {
            self.busy_until = self.busy_until.max(now.0 * 1_000) + payload.len() as u64 * 1_000 / self.bandwidth;
            leaves_at = Millis(self.busy_until / 1_000);
        }
        self.frames += 1;
        self.sent.insert((leaves_at.after(self.delay_ms), self.frames), payload);
    }

    fn pop(&mut self, now: Millis) -> Option<Bytes> {
        let entry = self.sent.first_entry().filter(|entry| entry.key().0 <= now)?;
        Some(entry.remove())
    }
}

/// A daemon, and a subscriber of everything, from `since` on.
struct Member {
    engine: Engine,
    process: Incarnation,
    links: BTreeMap<usize, LinkId>,
    since: Millis,
    /// The same for its current subscription.
    resumes_at: Millis,
    /// Where the subscriber is in the log; none while it waits for history.
    next: Option<u64>,
    /// When it last got a message.
    received_at: Millis,
    /// When its newest message was published.
    complete_until: Millis,
    /// It may get messages again, and drops them.
    has_resumed: bool,
    received: Vec<(MessageId, PublisherId, u64, Topic)>,
    missed: u64,
}

/// A publisher: its last message on each topic, and whether the next one may follow.
struct Publisher {
    id: PublisherId,
    at: usize,
    last: (MessageId, u64),
    waiting: Option<(Envelope, Bytes)>,
}

struct Mesh {
    members: Vec<Option<Member>>,
    wires: BTreeMap<(usize, usize), Wire>,
    neighbours: Vec<BTreeSet<u32>>,
    random: Jitter,
    now: Millis,
    processes: u64,
    config: Gossip,
    /// Members of an earlier version, which neither read logs nor let others read theirs.
    old: BTreeSet<usize>,
    /// Bytes that each new link carries in a millisecond.
    bandwidth: u64,
    /// Records that each member can read in a millisecond.
    speed: usize,
    /// Members that are stopped, and read nothing.
    paused: BTreeSet<usize>,
    /// Messages that a publisher was told are accepted, and when they were published.
    accepted: BTreeMap<MessageId, Millis>,
    /// Everything that publishers sent, accepted or not.
    published: Vec<(Envelope, Bytes)>,
    hostile: BTreeSet<usize>,
    /// Hostile members say false things, and withhold messages.
    lies: bool,
    /// What hostile members invented in the name of publishers.
    invented: Vec<(Envelope, Bytes)>,
    copies: u64,
    /// Bytes of all frames that members have read.
    bytes: u64,
    /// For the messages that a test lists here, by publisher and number: the hops of each member's first copy.
    hops: BTreeMap<(PublisherId, u64), Vec<Option<u16>>>,
    /// When each message was first published.
    published_at: BTreeMap<MessageId, Millis>,
    /// How long the slowest of these took to an honest member's subscriber.
    slowest_ms: u64,
    /// The longest time in which any subscriber got nothing, counted from the start of its daemon.
    longest_silence_ms: u64,
}

/// Runs a test with each seed, or with those of `OVERLAY_SEEDS`. A failing one prints how to repeat it.
fn for_each_seed(test: &'static str, seeds: Range<u64>, run: impl Fn(u64)) {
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

struct Outbox<'a> {
    own: usize,
    links: &'a BTreeMap<usize, LinkId>,
    wires: &'a mut BTreeMap<(usize, usize), Wire>,
    now: Millis,
}

impl LinkOutboxes for Outbox<'_> {
    fn has_stream(&self, link: LinkId, _: TenantId) -> bool {
        self.links.values().any(|known| *known == link)
    }
    fn room(&self, link: LinkId, _: TenantId, _: TrafficClass, _: Source) -> usize {
        let to = self.links.iter().find(|(_, known)| **known == link).map(|(to, _)| *to);
        let queued = to.and_then(|to| self.wires.get(&(self.own, to))).map(|wire| wire.sent.len());
        Wire::MAX_FRAMES.saturating_sub(queued.unwrap_or(Wire::MAX_FRAMES))
    }
    fn is_busy(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> bool {
        self.room(link, tenant, class, Source::Forwarded) < Wire::MAX_FRAMES * 3 / 4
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
    fn new(members: u32, seed: u64) -> Self {
        Self::with_config(members, seed, Gossip::defaults(Profile::Micronode))
    }

    fn with_config(members: u32, seed: u64, config: Gossip) -> Self {
        let mut mesh = Self {
            members: (0..members).map(|_| None).collect(),
            wires: BTreeMap::new(),
            neighbours: topology::plan(members, FANOUT),
            random: Jitter::new(seed),
            now: Millis(1_000),
            processes: 0,
            config,
            old: BTreeSet::new(),
            bandwidth: u64::MAX,
            speed: usize::MAX,
            paused: BTreeSet::new(),
            accepted: BTreeMap::new(),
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
        (0..members as usize).for_each(|member| mesh.start(member));
        mesh
    }

    fn start(&mut self, member: usize) {
        self.processes += 1;
        let process = Incarnation(self.processes);
        let engine = Engine::new(process, self.config.clone(), vec![TENANT], self.members.len() > 1, self.now);
        let (links, received) = (BTreeMap::new(), Vec::new());
        let (since, received_at) = (self.now, self.now);
        self.members[member] = Some(Member {
            engine,
            process,
            links,
            since,
            resumes_at: since,
            next: None,
            received_at,
            complete_until: since,
            has_resumed: false,
            received,
            missed: 0,
        });
        for neighbour in self.neighbours[member].clone() {
            self.connect(member, neighbour as usize);
        }
    }

    fn connect(&mut self, a: usize, b: usize) {
        let processes = [a, b].map(|end| self.members[end].as_ref().map(|member| member.process));
        let [Some(of_a), Some(of_b)] = processes else { return };
        let delay_ms = 1 + self.random.below(5);
        let has_log_pages = !self.old.contains(&a) && !self.old.contains(&b);
        for (own, other, process) in [(a, b, of_b), (b, a, of_a)] {
            let (bandwidth, sent) = (self.bandwidth, BTreeMap::new());
            self.wires.insert((own, other), Wire { to: other, delay_ms, bandwidth, busy_until: 0, frames: 0, sent });
            let now = self.now;
            let Some(member) = &mut self.members[own] else { continue };
            let link = member.engine.handle_link_up(process, has_log_pages, now).unwrap();
            member.links.insert(other, link);
            member.engine.handle_tenant_up(link, now);
        }
    }

    fn disconnect(&mut self, a: usize, b: usize) {
        for (own, other) in [(a, b), (b, a)] {
            self.wires.remove(&(own, other));
            self.close(own, other);
        }
    }

    /// One end of a link notices that it is gone.
    fn close(&mut self, own: usize, other: usize) {
        self.with(own, |engine, out, links| {
            let Some(link) = links.remove(&other) else { return };
            engine.handle_link_down(link, out);
        });
    }

    /// Ends a daemon without a word.
    fn kill(&mut self, member: usize) {
        let neighbours: Vec<usize> = self.members[member].iter().flat_map(|m| m.links.keys().copied()).collect();
        neighbours.into_iter().for_each(|other| self.disconnect(member, other));
        self.members[member] = None;
    }

    fn with<T>(
        &mut self,
        own: usize,
        call: impl FnOnce(&mut Engine, &mut Outbox<'_>, &mut BTreeMap<usize, LinkId>) -> T,
    ) -> Option<T> {
        let member = self.members[own].as_mut()?;
        let links = member.links.clone();
        let mut out = Outbox { own, links: &links, wires: &mut self.wires, now: self.now };
        let result = call(&mut member.engine, &mut out, &mut member.links);
        member.engine.flush(&mut out);
        if member.engine.poll_new_beginning() {
            (member.next, member.has_resumed) = (None, true);
            member.resumes_at = member.since.max(member.complete_until.before(RESUME_MARGIN_MS));
        }
        while member.engine.poll_delivery().is_some() {}
        self.read_log(own);
        Some(result)
    }

    /// A member's subscriber gets what is new in the log.
    fn read_log(&mut self, own: usize) {
        let Some(member) = &mut self.members[own] else { return };
        let mut next = match member.next {
            Some(next) => next,
            None if member.engine.awaits_history(member.resumes_at, self.now) => return,
            None => {
                if !member.engine.has_history(member.resumes_at.after(START_DELAY_MS)) {
                    member.missed = u64::MAX; // it is told that some are missing, and not how many
                }
                member.engine.position_at(member.resumes_at)
            }
        };
        assert!(next >= member.engine.log_range().start, "member {own}: its subscriber reads too slowly");
        while let Some(Delivery { position, missed, message }) = member.engine.logged(next) {
            next = position + 1;
            if message.published_at < member.resumes_at
                || member.has_resumed && member.received.iter().any(|(id, ..)| *id == message.id)
            {
                continue;
            }
            member.missed = member.missed.saturating_add(missed);
            if let Some(at) = self.published_at.get(&message.id).filter(|_| !self.hostile.contains(&own)) {
                self.slowest_ms = self.slowest_ms.max(self.now.since(*at));
            }
            let Envelope { publisher, number, ref topic, .. } = *message.envelope;
            member.received.push((message.id, publisher, number, topic.clone()));
            let published_at = self.published_at.get(&message.id).copied().unwrap_or_default();
            member.complete_until = member.complete_until.max(published_at);
            self.longest_silence_ms = self.longest_silence_ms.max(self.now.since(member.received_at));
            member.received_at = self.now;
        }
        member.next = Some(next);
    }

    /// Publishes the next message of a publisher, or repeats the one that was not accepted.
    fn publish(&mut self, publisher: &mut Publisher, size: usize) {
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
        if result.is_none() {
            publisher.at = (publisher.at + 1) % self.members.len();
        }
    }

    /// Some publishers publish a small or a large message, and a little later hear what became of it.
    fn publish_at_random(&mut self, publishers: &mut [Publisher]) {
        for publisher in &mut *publishers {
            let size = if self.random.below(10) == 0 { 150_000 } else { 50 };
            if self.random.below(4) == 0 {
                self.publish(publisher, size);
            }
        }
        let ms = 1 + self.random.below(20);
        self.run(ms);
        publishers.iter_mut().for_each(|publisher| self.confirm(publisher));
    }

    /// Tells a publisher what became of its message.
    fn confirm(&mut self, publisher: &mut Publisher) {
        let Some((envelope, _)) = &publisher.waiting else { return };
        let id = envelope.id(TENANT);
        let Some(member) = &mut self.members[publisher.at] else { return };
        let known = member.engine.log.seen(&id).is_some() && !member.engine.unconfirmed.contains_key(&id);
        if known {
            publisher.last = (id, envelope.number);
            publisher.waiting = None;
            self.accepted.insert(id, self.now);
        }
    }

    fn run(&mut self, ms: u64) {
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
    fn read(&mut self) {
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

    fn receive(&mut self, (from, to): (usize, usize), payload: Bytes) {
        let now = self.now;
        let record = Record::decode(payload.clone()).unwrap();
        if self.withholds(from, &record) {
            return;
        }
        self.copies += u64::from(matches!(record, Record::Message { .. } | Record::Begin { .. }));
        self.bytes += (crate::frame::HEADER_LEN + payload.len()) as u64;
        if let Record::Message { envelope, .. } = &record
            && let Some(hops) = self.hops.get_mut(&(envelope.publisher, envelope.number))
        {
            hops[to] = hops[to].or(hops[from].map(|hops| hops + 1));
        }
        self.with(to, |engine, out, links| {
            let _ = engine.handle_record(links[&from], TENANT, (record, payload), now, out);
        });
    }

    /// Every subscriber of an honest member has every message that was accepted since it began, once and
    /// in order.
    fn check(&self, seed: u64) {
        let published: BTreeSet<MessageId> = self.published.iter().map(|(envelope, _)| envelope.id(TENANT)).collect();
        for (index, member) in self.members.iter().enumerate() {
            let Some(member) = member.as_ref().filter(|_| !self.hostile.contains(&index)) else { continue };
            let who = format!("seed {seed}, member {index}");
            let received: Vec<_> = member.received.iter().filter(|(id, ..)| published.contains(id)).collect();
            let ids: BTreeSet<MessageId> = received.iter().map(|(id, ..)| *id).collect();
            assert_eq!(ids.len(), received.len(), "{who}: a message came twice");
            let mut last: BTreeMap<(PublisherId, Topic), u64> = BTreeMap::new();
            for (_, publisher, number, topic) in received {
                let before = last.insert((*publisher, topic.clone()), *number).unwrap_or(0);
                assert!(before < *number, "{who}: {number} came after {before}");
            }
            // A subscriber that begins while a message is under way may get it or not.
            let due = self.accepted.iter().filter(|(_, at)| at.0 > member.since.0 + 4_000);
            let lost = due.filter(|(id, _)| !ids.contains(id)).count() as u64;
            // Hostile members can invent gaps, but cause none.
            let missed = if self.hostile.is_empty() { member.missed } else { 0 };
            assert!(lost <= missed, "{who}: {lost} lost, {missed} of them reported");
        }
    }
}

/// The envelope of a publisher's next message, after the one with this id and number.
fn envelope(publisher: PublisherId, (previous, number): (MessageId, u64), payload: &Bytes) -> Envelope {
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

fn publishers(count: usize, members: usize) -> Vec<Publisher> {
    let publisher = |n: usize| Publisher {
        id: PublisherId::new("spiffe://example.org/ns/a/client/p", PublisherNonce(n as u128)),
        at: n * 7 % members,
        last: (MessageId::NONE, 0),
        waiting: None,
    };
    (0..count).map(publisher).collect()
}

/// A calm mesh: every message is everywhere within a few hops, and hardly any comes twice.
#[test]
fn a_calm_mesh_delivers_fast_and_once() {
    for members in [2, 7, 32, 100] {
        let mut mesh = Mesh::new(members, 1);
        mesh.run(100);
        let mut publishers = publishers(4, members as usize);
        let mut late = 0;
        for round in 0..60 {
            let before = mesh.copies;
            for publisher in &mut publishers {
                mesh.publish(publisher, 100);
            }
            mesh.run(50);
            publishers.iter_mut().for_each(|publisher| mesh.confirm(publisher));
            let everywhere = (round + 1) * publishers.len();
            late += mesh.members.iter().flatten().filter(|m| m.received.len() < everywhere).count();
            if round == 59 {
                let needed = publishers.len() as u64 * u64::from(members - 1);
                assert!((mesh.copies - before) * 100 <= needed * 105, "{members}: {}", mesh.copies - before);
            }
        }
        assert_eq!((late, mesh.accepted.len()), (0, 240), "{members}");
        mesh.check(1);
    }
}

/// Daemons are killed and come back while messages of all sizes are published.
#[test]
fn whatever_fails_nothing_accepted_is_lost_repeated_or_reordered() {
    for_each_seed("whatever_fails_nothing_accepted_is_lost_repeated_or_reordered", 0..10, |seed| {
        let members = 3 + usize::try_from(seed % 14).unwrap();
        let mut mesh = Mesh::new(u32::try_from(members).unwrap(), seed);
        mesh.old = (0..members).filter(|member| seed % 2 == 1 && member % 3 == 0).collect();
        mesh.run(100);
        let mut publishers = publishers(3, members);
        let mut down: Option<(usize, Millis)> = None;
        for _ in 0..400 {
            mesh.publish_at_random(&mut publishers);
            match down {
                Some((member, until)) if mesh.now >= until => {
                    mesh.start(member);
                    down = None;
                }
                Some(_) => {}
                None if mesh.random.below(60) == 0 => {
                    let member = usize::try_from(mesh.random.below(members as u64)).unwrap();
                    mesh.kill(member);
                    down = Some((member, mesh.now.after(mesh.random.below(2_000))));
                }
                None if mesh.random.below(60) == 0 => {
                    let a = usize::try_from(mesh.random.below(members as u64)).unwrap();
                    let Some(b) = mesh.neighbours[a].first().map(|b| *b as usize) else { continue };
                    mesh.disconnect(a, b);
                    mesh.run(5);
                    mesh.connect(a, b);
                }
                None => {}
            }
        }
        mesh.run(8_000);
        mesh.check(seed);
    });
}

/// A mesh is cut in two while publishers move from one half to the other, and heals later. What the other
/// half published meanwhile is delivered in order, or reported as a gap.
#[test]
fn halves_that_meet_again_reorder_nothing() {
    for_each_seed("halves_that_meet_again_reorder_nothing", 0..6, |seed| {
        let members = 6 + usize::try_from(seed % 5).unwrap();
        let mut mesh = Mesh::new(u32::try_from(members).unwrap(), seed);
        mesh.run(100);
        let mut publishers = publishers(3, members);
        let cut: Vec<(usize, usize)> =
            mesh.wires.keys().copied().filter(|(a, b)| *a < members / 2 && *b >= members / 2).collect();
        for phase in 0..6 {
            match phase % 3 {
                1 => cut.iter().for_each(|(a, b)| mesh.disconnect(*a, *b)),
                0 if phase > 0 => cut.iter().for_each(|(a, b)| mesh.connect(*a, *b)),
                _ => {}
            }
            publishers.iter_mut().for_each(|publisher| publisher.at = (publisher.at + members / 2) % members);
            for _ in 0..40 {
                publishers.iter_mut().for_each(|publisher| mesh.publish(publisher, 50));
                let ms = mesh.random.below(200);
                mesh.run(ms);
                publishers.iter_mut().for_each(|publisher| mesh.confirm(publisher));
            }
        }
        cut.iter().for_each(|(a, b)| mesh.connect(*a, *b));
        mesh.run(8_000);
        mesh.check(seed);
    });
}

/// Nothing that an evicted message shared keeps it in memory.
#[test]
fn an_evicted_message_with_headers_is_freed() {
    let mut mesh = Mesh::new(2, 1);
    mesh.run(100);
    let payload = Bytes::from_static(b"hello");
    let envelope = envelope(PublisherId([1; 16]), (MessageId::NONE, 0), &payload);
    let envelope = Envelope { headers: Bytes::from_static(b"text/plain"), ..envelope };
    let daemon = Origin { daemon: Incarnation(1), time_ms: 0 };
    let frame = Record::Message { origin: daemon, envelope: envelope.into(), payload }.encode();
    let record = Record::decode(frame.clone()).unwrap();
    let now = mesh.now;
    let result = mesh.with(1, |engine, out, links| engine.handle_record(links[&0], TENANT, (record, frame), now, out));
    assert_eq!(result, Some(Ok(())));
    mesh.run(1);
    let engine = &mut mesh.members[1].as_mut().unwrap().engine;
    assert_eq!(engine.logged_size().0, 1);
    engine.log.purge(now.after(engine.config.dedupe_window_ms));
    engine.log.purge(now.after(3 * engine.config.dedupe_window_ms));
    assert_eq!((engine.logged_size().0, engine.log.memory()), (0, 0));
}
