//! What really happened: the messages, the faults, and how much of it was checked.

use std::collections::BTreeMap;

use super::excuses::Retention;
use super::network::{Heard, Host, MAX_DAEMONS};
use crate::message::MessageId;

/// A subscription that is current has everything that was accepted more than this long ago.
pub(super) const CURRENT_MS: u64 = 10_000;
/// This long after the network is whole, every subscription is current.
pub(super) const RECOVERY_MS: u64 = 30_000;
/// The mesh's delay: how long a message or a client may be on its way while the network is whole.
pub(super) const DELAY_MS: u64 = 3_000;

/// The index of a message among all of a simulation.
pub(super) type Serial = usize;

#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) publisher: u64,
    pub(super) size: usize,
    /// When it first left its publisher.
    pub(super) sent_at: Option<u64>,
    /// When the disturbance began during which it was sent.
    pub(super) disturbed_since: Option<u64>,
    pub(super) accepted_at: Option<u64>,
    /// The process that accepted it, and the one that confirmed it.
    pub(super) holders: Heard,
}

/// How much the checker has judged.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    /// Pairs of an application and a message that it had to have.
    pub(super) delivered: u64,
    pub(super) reported: u64,
    /// Those that it lacks silently, each with an [`super::excuses::Exemption`].
    pub(super) exempt: u64,
    pub(super) gaps: u64,
    /// Gaps that say how many messages were lost.
    pub(super) counted_gaps: u64,
    /// Old messages that a new subscription must not get, and did not.
    pub(super) history: u64,
    pub(super) resumptions: u64,
    /// Times at which an application had to say that it is current, or that it is not.
    pub(super) current: u64,
    pub(super) not_current: u64,
    /// Positions in a settled mesh of five.
    pub(super) short_positions: u64,
    pub(super) idle_pings: u64,
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.delivered += other.delivered;
        self.reported += other.reported;
        self.exempt += other.exempt;
        self.gaps += other.gaps;
        self.counted_gaps += other.counted_gaps;
        self.history += other.history;
        self.resumptions += other.resumptions;
        self.current += other.current;
        self.not_current += other.not_current;
        self.short_positions += other.short_positions;
        self.idle_pings += other.idle_pings;
    }
}

/// Which gaps a scenario can explain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gaps {
    Never,
    /// Only on the topic of a publisher that moved across a cut.
    AfterMoves,
    Allowed,
}

struct Move {
    publisher: u64,
    topic: &'static str,
    from: Host,
    to: Host,
    at: u64,
}

pub(super) struct Ledger {
    pub(super) messages: Vec<Message>,
    /// The accepted messages, in the order of their answers.
    pub(super) accepted: Vec<Serial>,
    pub(super) gaps: Gaps,
    pub(super) tally: Tally,
    pub(super) retention: Retention,
    /// The processes that run.
    pub(super) living: Heard,
    /// What the living daemons have heard of, themselves included.
    pub(super) heard_by_survivors: Heard,
    /// When the cuts and pauses began from which the mesh may not have recovered yet.
    pub(super) disturbed_since: Option<u64>,
    /// The last time at which one daemon was hidden from another.
    pub(super) hidden_at: [[Option<u64>; MAX_DAEMONS]; MAX_DAEMONS],
    /// The bit of the latest process of each daemon.
    processes: [Heard; MAX_DAEMONS],
    starts: u32,
    /// The processes that have drained, and those that have followed one of these.
    drained: Heard,
    pub(super) after_drain: Heard,
    holders: BTreeMap<MessageId, Heard>,
    moves: Vec<Move>,
    /// When each cut or pause began that followed another before the mesh had recovered.
    further_cuts: Vec<u64>,
}

impl Ledger {
    pub(super) fn new(gaps: Gaps) -> Self {
        Self {
            messages: Vec::new(),
            accepted: Vec::new(),
            gaps,
            tally: Tally::default(),
            retention: Retention::UNLIMITED,
            living: 0,
            heard_by_survivors: 0,
            disturbed_since: None,
            hidden_at: Default::default(),
            processes: Default::default(),
            starts: 0,
            drained: 0,
            after_drain: 0,
            holders: BTreeMap::new(),
            moves: Vec::new(),
            further_cuts: Vec::new(),
        }
    }

    /// Returns the bit of a new process. Bits are used again in long runs, which only exempts fewer messages.
    pub(super) fn handle_start(&mut self, daemon: Host, retention: Retention) -> Heard {
        self.retention = self.retention.min(retention);
        let before = std::mem::replace(&mut self.processes[daemon], 1 << (self.starts % Heard::BITS));
        self.after_drain |= self.processes[daemon] * Heard::from(before & self.drained != 0);
        self.starts += 1;
        self.living |= self.processes[daemon];
        self.processes[daemon]
    }

    pub(super) fn handle_end(&mut self, daemon: Host) {
        self.living &= !self.processes[daemon];
    }

    pub(super) fn handle_drained(&mut self, daemon: Host) {
        self.drained |= self.processes[daemon];
    }

    pub(super) fn add(&mut self, topic: &'static str, publisher: u64, size: usize) -> Serial {
        self.messages.push(Message {
            topic,
            publisher,
            size,
            sent_at: None,
            disturbed_since: None,
            accepted_at: None,
            holders: 0,
        });
        self.messages.len() - 1
    }

    pub(super) fn handle_sent(&mut self, serial: Serial, now: u64) {
        let message = &mut self.messages[serial];
        message.sent_at.get_or_insert(now);
        message.disturbed_since = message.disturbed_since.or(self.disturbed_since);
    }

    pub(super) fn handle_holders(&mut self, id: MessageId, origin: Host, peer: Option<Host>) {
        self.holders.insert(id, self.processes[origin] | peer.map_or(0, |peer| self.processes[peer]));
    }

    pub(super) fn handle_accepted(&mut self, serial: Serial, id: MessageId, now: u64) {
        let message = &mut self.messages[serial];
        (message.accepted_at, message.holders) = (Some(now), self.holders[&id]);
        self.accepted.push(serial);
    }

    pub(super) fn handle_move(&mut self, publisher: u64, topic: &'static str, from: Host, to: Host, at: u64) {
        self.moves.push(Move { publisher, topic, from, to, at });
    }

    /// Whether a publisher has gone on at another process since that time.
    pub(super) fn has_moved_since(&self, publisher: u64, since: u64) -> bool {
        self.moves.iter().any(|moved| moved.publisher == publisher && moved.at >= since)
    }

    /// A cut, a pause or a silent crash begins.
    pub(super) fn handle_cut(&mut self, now: u64) {
        if *self.disturbed_since.get_or_insert(now) < now {
            self.further_cuts.push(now);
        }
    }

    /// When a subscription must have noticed what was hidden from it at `since`. A further cut can hold back the news
    /// of the first, and is itself noticed only by its silence.
    pub(super) fn noticed_by(&self, since: u64) -> u64 {
        let extend =
            |deadline: u64, cut: &u64| if *cut <= deadline { deadline.max(cut + CURRENT_MS) } else { deadline };
        self.further_cuts.iter().fold(since + CURRENT_MS, extend)
    }

    /// Whether the scenario explains a gap on a topic for which `concerns` is true.
    pub(super) fn explains_gap(&self, concerns: impl Fn(&str) -> bool) -> bool {
        // Daemons are apart until they have dialed each other again.
        let is_across = |Move { from, to, at, .. }: &Move| {
            self.hidden_at[*from][*to].max(self.hidden_at[*to][*from]).is_some_and(|hidden| *at <= hidden + RECOVERY_MS)
        };
        match self.gaps {
            Gaps::Never => false,
            Gaps::AfterMoves => self.moves.iter().any(|moved| concerns(moved.topic) && is_across(moved)),
            Gaps::Allowed => true,
        }
    }
}
