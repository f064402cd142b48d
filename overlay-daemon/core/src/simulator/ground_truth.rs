//! The checks must not take the mesh's word for what has happened. So the simulator keeps the ground truth itself:
//! every message, every daemon process, and every fault.
//!
//! A *disturbance* begins with a cut, a pause or the crash of a machine. It lasts until the mesh has been whole for
//! [`RECOVERY_MS`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use overlay_protocol::message::MessageId;

use super::coverage::Coverage;
use super::network::{Host, MAX_DAEMONS};
use super::process_set::ProcessSet;
use super::tables::Tables;
use super::wire::Wire;

/// A subscription that is current has everything that was accepted more than this long ago.
pub(super) const CURRENT_MS: u64 = 10_000;
/// This long after the network is whole and at most one daemon is away, every subscription and watch is current.
pub(super) const RECOVERY_MS: u64 = 30_000;
/// How long a message or a client may be on its way while the network is whole.
pub(super) const DELAY_MS: u64 = 3_000;

/// The index of a message in [`GroundTruth::messages`].
pub(super) type MessageIndex = usize;

#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    /// The process that has published it on its topic, such as a sidecar.
    pub(super) sender: u64,
    /// The nonce under which it was sent.
    pub(super) publisher: u64,
    pub(super) size: usize,
    /// When it first left its publisher.
    pub(super) sent_at: Option<u64>,
    /// When its publisher last sent it again.
    pub(super) repeated_at: Option<u64>,
    /// If it was sent during a disturbance, when that began.
    pub(super) disturbed_since: Option<u64>,
    pub(super) accepted_at: Option<u64>,
    /// Whether its application was told that subscribers don't get it.
    is_refused: bool,
    /// Whether any application has got it.
    is_delivered: bool,
    /// The process that accepted it, and the one that confirmed it.
    pub(super) holders: ProcessSet,
}

/// The limits of a daemon's log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    pub(super) ms: u64,
    pub(super) messages: usize,
    pub(super) bytes: u64,
}

impl Retention {
    pub(super) const UNLIMITED: Self = Self { ms: u64::MAX, messages: usize::MAX, bytes: u64::MAX };

    fn min(self, other: Self) -> Self {
        Self {
            ms: self.ms.min(other.ms),
            messages: self.messages.min(other.messages),
            bytes: self.bytes.min(other.bytes),
        }
    }
}

/// Which gaps a scenario allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gaps {
    Never,
    /// Only on the topic of a publisher that has moved across a cut, or has given up a message.
    AfterMoves,
    /// Each that has [a cause](super::gap_causes).
    Allowed,
}

/// A publisher has gone on at another daemon.
pub(super) struct PublisherMove {
    pub(super) publisher: u64,
    pub(super) topic: &'static str,
    pub(super) from: Host,
    pub(super) to: Host,
    pub(super) at: u64,
}

/// The ground truth of a simulation.
pub(super) struct GroundTruth {
    pub(super) messages: Vec<Message>,
    /// The accepted messages, in the order in which their publishers got the answers.
    pub(super) accepted: Vec<MessageIndex>,
    /// The holders of each message that a daemon has accepted. The answer may still be on its way to the publisher.
    holders: BTreeMap<MessageId, ProcessSet>,
    pub(super) moves: Vec<PublisherMove>,
    /// When a publisher last skipped the number of a message that it had given up, by topic.
    pub(super) given_up_at: BTreeMap<&'static str, u64>,

    /// The processes that run.
    pub(super) living: ProcessSet,
    /// The processes that any running daemon has heard of, including the running ones.
    pub(super) heard_by_survivors: ProcessSet,
    /// The processes that have drained before they ended.
    drained: ProcessSet,
    /// The processes that have a successor on the same host.
    pub(super) replaced: ProcessSet,
    /// The processes that had been replaced when the mesh was last settled. Every daemon knows their retirements.
    retired: ProcessSet,
    /// The processes whose retirements may be lost: all daemons have ended but one, which a cut may have kept from them.
    pub(super) doubtful_retirements: ProcessSet,
    /// The processes that surely have the old messages. They ran before the first one, or when the mesh was last settled.
    with_history: ProcessSet,
    /// The processes whose predecessor on the same host has drained.
    pub(super) started_after_drain: ProcessSet,
    /// The first process of each newcomer.
    pub(super) added: ProcessSet,
    /// The latest process of each daemon.
    latest_process: [ProcessSet; MAX_DAEMONS],
    /// When that process started.
    pub(super) started_at: [u64; MAX_DAEMONS],
    starts: u32,
    /// The lowest limits that any daemon has had.
    pub(super) retention: Retention,
    /// The tables of the processes that start from now on.
    pub(super) tables: Tables,

    /// When the present disturbance began.
    pub(super) disturbed_since: Option<u64>,
    /// When two members were first down together, since the mesh was last settled. The others take that for a cut.
    pub(super) two_down_since: Option<u64>,
    /// The last time at which the mesh was settled, or 0.
    pub(super) settled_at: u64,
    /// When each daemon that has thawed was frozen.
    pub(super) freezes: Vec<Range<u64>>,
    /// When a process last ended.
    pub(super) ended_at: Option<u64>,
    /// When each process crashed.
    pub(super) crashes: Vec<u64>,
    /// The last time at which a daemon was cut off, or two were down.
    pub(super) troubled_at: Option<u64>,
    /// The last time at which two members were away: down, yet to start, or back for less than [`CURRENT_MS`].
    pub(super) two_away_at: Option<u64>,
    /// When each cut began that was not the first of its disturbance.
    further_cuts: Vec<u64>,
    /// The most congested links in a row. The promise allows [`CURRENT_MS`] for each.
    pub(super) congested_hops: u64,
    /// The last time at which no path led from the first daemon to the second.
    pub(super) last_unreachable_at: BTreeMap<(Host, Host), u64>,

    /// None unless the scenario judges how many copies cross the links.
    pub(super) wire: Option<Wire>,
    pub(super) gaps: Gaps,
    pub(super) coverage: Coverage,
}

impl GroundTruth {
    pub(super) fn new(gaps: Gaps) -> Self {
        Self {
            messages: Vec::new(),
            accepted: Vec::new(),
            holders: BTreeMap::new(),
            moves: Vec::new(),
            given_up_at: BTreeMap::new(),
            living: ProcessSet::EMPTY,
            heard_by_survivors: ProcessSet::EMPTY,
            drained: ProcessSet::EMPTY,
            replaced: ProcessSet::EMPTY,
            retired: ProcessSet::EMPTY,
            doubtful_retirements: ProcessSet::EMPTY,
            with_history: ProcessSet::EMPTY,
            started_after_drain: ProcessSet::EMPTY,
            added: ProcessSet::EMPTY,
            latest_process: [ProcessSet::EMPTY; MAX_DAEMONS],
            started_at: [0; MAX_DAEMONS],
            starts: 0,
            retention: Retention::UNLIMITED,
            tables: Tables::DEFAULT,
            disturbed_since: None,
            two_down_since: None,
            settled_at: 0,
            freezes: Vec::new(),
            ended_at: None,
            crashes: Vec::new(),
            troubled_at: None,
            two_away_at: None,
            further_cuts: Vec::new(),
            congested_hops: 1,
            last_unreachable_at: BTreeMap::new(),
            wire: None,
            gaps,
            coverage: Coverage::default(),
        }
    }

    /// Records the start of a daemon. Returns its new process.
    pub(super) fn handle_start(&mut self, daemon: Host, retention: Retention, now: u64) -> ProcessSet {
        let process = ProcessSet::single(self.starts);
        self.starts += 1;
        self.started_at[daemon] = now;
        let predecessor = self.latest_process[daemon];
        if predecessor.overlaps(self.drained) {
            self.started_after_drain.add(process);
        }
        self.replaced.add(predecessor);
        self.latest_process[daemon] = process;
        self.living.add(process);
        if self.messages.is_empty() {
            self.with_history.add(process);
        }
        self.retention = self.retention.min(retention);
        process
    }

    pub(super) fn latest_process(&self, daemon: Host) -> ProcessSet {
        self.latest_process[daemon]
    }

    /// Whether more processes have run than a position lists. Resuming may then bring old messages, or a gap.
    pub(super) fn has_too_many_origins(&self) -> bool {
        self.starts as usize > self.tables.subscriber.origins
    }

    pub(super) fn handle_drained(&mut self, daemon: Host) {
        self.drained.add(self.latest_process[daemon]);
    }

    pub(super) fn handle_end(&mut self, daemon: Host, now: u64) {
        self.ended_at = Some(now);
        if !self.latest_process[daemon].overlaps(self.drained) {
            self.crashes.push(now);
        }
        self.living = self.living.without(self.latest_process[daemon]);
        let was_cut_off = |survivor| (0..MAX_DAEMONS).any(|other| self.was_unreachable(other, survivor));
        if self.living.is_single() && self.hosts_of(self.living).any(was_cut_off) {
            self.doubtful_retirements.add(self.replaced.without(self.retired));
        }
    }

    /// Records that the mesh has been whole for [`RECOVERY_MS`].
    pub(super) fn handle_settled(&mut self, now: u64) {
        self.settled_at = now;
        self.disturbed_since = None;
        self.two_down_since = None;
        self.retired = self.replaced;
        self.with_history = self.living;
    }

    /// Whether a daemon is new, and has been cut off from all processes that surely have the old messages.
    pub(super) fn is_cut_off_from_history(&self, daemon: Host) -> bool {
        let is_new = !self.latest_process[daemon].overlaps(self.with_history);
        let mut keepers = self.hosts_of(self.living.intersection(self.with_history));
        is_new && self.disturbed_since.is_some() && keepers.all(|keeper| self.was_unreachable(keeper, daemon))
    }

    /// Whether a daemon has started during the present disturbance, or while two others were down.
    pub(super) fn has_started_in_trouble(&self, daemon: Host) -> bool {
        [self.disturbed_since, self.two_down_since].into_iter().flatten().any(|since| since <= self.started_at[daemon])
    }

    /// The daemons whose latest process is one of these.
    fn hosts_of(&self, processes: ProcessSet) -> impl Iterator<Item = Host> {
        (0..MAX_DAEMONS).filter(move |host| self.latest_process[*host].overlaps(processes))
    }

    /// Whether no path led from one daemon to another at some time of the present disturbance.
    fn was_unreachable(&self, from: Host, to: Host) -> bool {
        let Some(since) = self.disturbed_since else { return false };
        self.last_unreachable_at.get(&(from, to)).is_some_and(|at| *at >= since)
    }

    /// Records a message that has not been sent yet.
    pub(super) fn add_message(&mut self, topic: &'static str, sender: u64, size: usize) -> MessageIndex {
        self.messages.push(Message {
            topic,
            sender,
            publisher: sender,
            size,
            sent_at: None,
            repeated_at: None,
            disturbed_since: None,
            accepted_at: None,
            is_refused: false,
            is_delivered: false,
            holders: ProcessSet::EMPTY,
        });
        self.messages.len() - 1
    }

    /// Records that a publisher sends a message, or repeats it.
    pub(super) fn handle_sent(&mut self, index: MessageIndex, now: u64) {
        let message = &mut self.messages[index];
        if message.sent_at.is_some() {
            message.repeated_at = Some(now);
        }
        message.sent_at.get_or_insert(now);
        message.disturbed_since = message.disturbed_since.or(self.disturbed_since);
    }

    /// Records that the daemon `origin` answers a publisher with 200.
    pub(super) fn handle_confirmed(&mut self, id: MessageId, origin: Host, confirmer: Option<Host>) {
        let mut holders = self.latest_process[origin];
        if let Some(confirmer) = confirmer {
            holders.add(self.latest_process[confirmer]);
        }
        self.holders.insert(id, holders);
    }

    /// Records that this answer has reached the publisher.
    pub(super) fn handle_accepted(&mut self, index: MessageIndex, id: MessageId, now: u64) {
        let message = &mut self.messages[index];
        message.accepted_at = Some(now);
        message.holders = self.holders[&id];
        self.accepted.push(index);
    }

    /// Records that an application is told that subscribers don't get its message. It may then publish it again.
    pub(super) fn handle_refused(&mut self, index: MessageIndex, now: u64) {
        let message = &mut self.messages[index];
        assert!(!message.is_delivered, "{now}: a message that was delivered is refused: {index} {message:?}");
        message.is_refused = true;
    }

    /// Records that an application gets a message.
    pub(super) fn handle_delivered(&mut self, index: MessageIndex, now: u64) {
        let message = &mut self.messages[index];
        assert!(!message.is_refused, "{now}: a message that was refused is delivered: {index} {message:?}");
        message.is_delivered = true;
    }

    /// How many flows there have been. Each nonce has one topic.
    pub(super) fn flows(&self) -> usize {
        let sent = self.messages.iter().filter(|message| message.sent_at.is_some());
        sent.map(|message| message.publisher).collect::<BTreeSet<_>>().len()
    }

    pub(super) fn handle_move(&mut self, moved: PublisherMove) {
        self.moves.push(moved);
    }

    pub(super) fn handle_given_up(&mut self, topic: &'static str, now: u64) {
        self.given_up_at.insert(topic, now);
    }

    pub(super) fn has_moved_since(&self, publisher: u64, since: u64) -> bool {
        self.moves.iter().any(|moved| moved.publisher == publisher && moved.at >= since)
    }

    /// Records a cut, or a fault that looks like one: a pause, or the crash of a machine.
    pub(super) fn handle_cut(&mut self, now: u64) {
        match self.disturbed_since {
            None => self.disturbed_since = Some(now),
            Some(since) if since < now => self.further_cuts.push(now),
            Some(_) => {}
        }
    }

    /// The deadline by which a subscription must know of something that happened at `since`, or stop being current.
    ///
    /// That is normally [`CURRENT_MS`] later. But a further cut can hold back the news of the first, and is itself
    /// noticed only by its silence. With cuts at 0 s and at 8 s, the deadline for time 0 is 18 s.
    pub(super) fn noticed_by(&self, since: u64) -> u64 {
        let mut deadline = since + self.congested_hops * CURRENT_MS;
        for &cut_at in &self.further_cuts {
            if cut_at <= deadline {
                deadline = deadline.max(cut_at + CURRENT_MS);
            }
        }
        deadline
    }

    /// Whether the scenario may allow a gap on any of the topics that `is_in_scope` selects.
    pub(super) fn allows_gap(&self, is_in_scope: impl Fn(&str) -> bool) -> bool {
        if self.gaps != Gaps::Never && self.given_up_at.keys().any(|topic| is_in_scope(topic)) {
            return true;
        }
        match self.gaps {
            Gaps::Never => false,
            Gaps::AfterMoves => self.moves.iter().any(|moved| is_in_scope(moved.topic) && self.crosses_cut(moved)),
            Gaps::Allowed => true,
        }
    }

    /// Whether a publisher has moved between daemons that were apart. After a cut, they stay apart until they have
    /// dialed each other again.
    pub(super) fn crosses_cut(&self, moved: &PublisherMove) -> bool {
        let forward = self.last_unreachable_at.get(&(moved.from, moved.to));
        let backward = self.last_unreachable_at.get(&(moved.to, moved.from));
        forward.max(backward).is_some_and(|apart_at| moved.at <= apart_at + RECOVERY_MS)
    }
}
