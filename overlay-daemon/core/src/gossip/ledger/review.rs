//! The conclusions that a daemon draws from its table: whether it is current, and which origins it retires.

use std::collections::BTreeMap;

use super::currency::{Doubt, Pursuit};
use super::members::View;
use super::{Ledger, Sequence};
use crate::counts::{Cause, Serial};
use crate::identity::Incarnation;
use crate::record::{Contact, Name, Retirement, Stage, Trace};
use crate::time::Millis;

/// How long news may take through a mesh. A daemon waits so long before it reports a loss that news could still
/// prevent, and before it retires an origin.
pub(super) const SPREAD_MS: u64 = 5_000;
/// A cut is noticed within this time, with default timers.
const NOTICE_MS: u64 = 10_000;
/// How long subscriptions wait for the messages from before the start, once there is a peer.
const MAX_START_MS: u64 = 30_000;
/// Lost numbers that get a slot each in one review, so that the messages before them stay in place.
const MAX_LOST_SLOTS: u64 = 1_024;

/// When a daemon started, and when it first had a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    at: Millis,
    connected_at: Option<Millis>,
}

impl Start {
    pub(super) fn new(at: Millis) -> Self {
        Self { at, connected_at: None }
    }
}

/// What the links of a daemon are like.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Surroundings {
    /// The peers that may carry the tenant, in ascending order.
    pub(in crate::gossip) peers: Vec<(Name, Contact)>,
    /// Whether any peer answers.
    pub(in crate::gossip) is_connected: bool,
    /// Whether a peer is of a version that does not count, or does not carry the tenant.
    pub(in crate::gossip) has_outsider: bool,
    /// Whether the messages from before the start come from a peer that does not count.
    pub(in crate::gossip) reads_older: bool,
    /// The highest count of any peer, for the origins of which this daemon has less.
    pub(in crate::gossip) offers: BTreeMap<Incarnation, u64>,
}

impl Ledger {
    /// Draws the conclusions from everything that has changed.
    pub(in crate::gossip) fn review(&mut self, around: &Surroundings, now: Millis) {
        self.review_own_peers(around, now);
        if around.peers.is_empty() {
            self.shared = self.have(self.own);
        }
        self.write_off_numbers(around, now);
        self.retire(now);
        self.update_view();
        for origin in self.listed.clone() {
            self.pass(origin);
        }
        self.review_start(around, now);
        self.review_doubt(around, now);
        // A daemon that lacks a retirement would take the missing origin for one that the position has never seen.
        if self.doubt().is_none() && now.since(self.state.current_since) >= NOTICE_MS {
            self.retirements.settle(now.before(NOTICE_MS));
        }
        self.shorten_list();
    }

    pub(super) fn update_view(&mut self) {
        if std::mem::take(&mut self.membership.is_stale) {
            self.membership.view = View::new(&self.membership.rows, self.own, |origin| self.is_retired(origin));
        }
    }

    /// Whether an origin has ended and is not retired with everything that it has counted, or is lost with its node and
    /// has left a number open.
    fn is_ending(&self, origin: Incarnation, sequence: &Sequence) -> bool {
        let view = &self.membership.view;
        match self.membership.rows.contains_key(&origin) {
            true if view.stranded.contains(&origin) => sequence.have() < sequence.heard(),
            true => view.ended.contains(&origin),
            false => {
                let last = self.retirements.of(origin).map(|retirement| retirement.last.number).max();
                last < Some(sequence.heard()) || sequence.have() < sequence.heard()
            }
        }
    }

    /// Reports the messages of ended origins that somebody had, and that nobody offers any more.
    fn write_off_numbers(&mut self, around: &Surroundings, now: Millis) {
        let before = std::mem::take(&mut self.membership.ending);
        let view = &self.membership.view;
        let backlog_at = self.history.backlog_at;
        if view.is_split || view.has_older {
            return;
        }
        let mut lost = Vec::new();
        for (origin, sequence) in self.listed.iter().filter_map(|origin| Some((*origin, self.sequences.get(origin)?))) {
            if !self.is_ending(origin, sequence) {
                continue;
            }
            let unchanged = before.get(&origin).copied().filter(|(_, have)| *have == sequence.have());
            let (since, have) = unchanged.unwrap_or((now, sequence.have()));
            self.membership.ending.insert(origin, (since, have));
            let is_stuck = !around.offers.contains_key(&origin) && now.since(since.max(backlog_at)) >= SPREAD_MS;
            if have < sequence.heard() && is_stuck {
                lost.push((Serial { origin, number: sequence.heard() }, since));
            }
        }
        let mut slots = MAX_LOST_SLOTS;
        for (last, since) in lost {
            match slots.checked_sub(last.number - self.have(last.origin)) {
                Some(left) => slots = left,
                None => self.skip(last, &[Trace { topic: None, number: last.number, age_ms: 0 }], now),
            }
            while self.have(last.origin) < last.number {
                self.push_lost(last.origin, None, now);
            }
            self.membership.ending.insert(last.origin, (since, self.have(last.origin)));
        }
    }

    /// Retires the origins that have ended. The lowest origin does it first, and the others only if it doesn't.
    fn retire(&mut self, now: Millis) {
        let view = &self.membership.view;
        let is_due = |(origin, (since, _)): &(&Incarnation, &(Millis, u64))| {
            let is_complete = self.sequence(**origin).is_some_and(|known| known.passed() >= known.heard());
            let may_return = view.awaited.contains(origin) || view.stranded.contains(origin);
            is_complete && !may_return && now.since(*since) >= SPREAD_MS * (1 + view.rank)
        };
        let due: Vec<Incarnation> = self.membership.ending.iter().filter(is_due).map(|(origin, _)| *origin).collect();
        if due.is_empty() || self.is_starting() || self.stage() != Stage::Running {
            return;
        }
        if due.iter().any(|origin| view.unreported.contains(origin)) {
            self.membership.losses += 1;
            self.push_lost(self.own, None, now);
            self.vouch(self.have(self.own));
        }
        for origin in due {
            let retirement = Retirement {
                entry: self.next_serial(),
                last: Serial { origin, number: self.have(origin) },
                version: self.membership.rows.get(&origin).map_or(0, |row| row.version),
                generation: self.retirements.next_generation(),
                is_settled: false,
            };
            self.add_retirement(retirement, now);
        }
    }

    /// Whether the daemon has kept up with what it has heard of, by one of the counts of a sequence.
    fn keeps_up(&mut self, around: &Surroundings, count: fn(&Sequence) -> u64, now: Millis) -> bool {
        let known = |origin| self.sequences.get(&origin);
        let lacking = self.listed.iter().chain(around.offers.keys()).filter_map(|origin| {
            // An own message may wait for an earlier one too, and is accepted if a peer has it.
            let shared = if *origin == self.own { self.shared } else { 0 };
            let number = known(*origin)?.heard().max(shared).max(around.offers.get(origin).copied().unwrap_or(0));
            (count(known(*origin)?) < number).then_some((*origin, number))
        });
        let lacking: BTreeMap<_, _> = lacking.collect();
        let lacking = lacking.into_iter().map(|(origin, number)| Serial { origin, number }).collect();
        let has = |serial: Serial| known(serial.origin).is_none_or(|sequence| count(sequence) >= serial.number);
        self.state.pursuit.update(lacking, has, now)
    }

    fn review_start(&mut self, around: &Surroundings, now: Millis) {
        if self.awaits_introduction() {
            return;
        }
        let Some(start) = &mut self.state.starting else { return };
        start.connected_at = start.connected_at.or(around.is_connected.then_some(now));
        let is_overdue = start.connected_at.is_some_and(|at| now.since(at) >= MAX_START_MS);
        // The first peer may have just started too, and know as little.
        let view = &self.membership.view;
        let is_informed = around.peers.iter().any(|(_, contact)| matches!(contact, Contact::Live(_)))
            && !around.reads_older
            && (!view.is_split && !view.has_stranger || now.since(start.at) >= SPREAD_MS);
        if !is_informed {
            self.state.pursuit = Pursuit::default();
        }
        if around.peers.is_empty() || is_overdue || is_informed && self.keeps_up(around, Sequence::have, now) {
            self.finish_start();
        }
    }

    /// The daemon has what was published before its start, or will not get it soon.
    pub(in crate::gossip) fn finish_start(&mut self) {
        if self.state.starting.take().is_some() {
            // To have a message was enough for the start. To be current, the daemon must have logged it.
            (self.state.has_news, self.state.pursuit) = (true, Pursuit::default());
        }
    }

    /// Whether the daemon has just started, and either has a peer or has not waited long for one. A newcomer waits
    /// for its introduction, however long that takes.
    pub(in crate::gossip) fn delays_readiness(&self, now: Millis) -> bool {
        let is_waiting = |start: Start| start.connected_at.is_some() || now.since(start.at) < SPREAD_MS;
        self.awaits_introduction() || self.state.starting.is_some_and(is_waiting)
    }

    fn review_doubt(&mut self, around: &Surroundings, now: Millis) {
        let view = &self.membership.view;
        let is_split = view.is_split || !view.unreported.is_empty();
        let has_older = view.has_older;
        // Until a peer has told its table, this daemon may lack retirements that positions have passed.
        let has_told = |(_, contact): &(Name, Contact)| matches!(contact, Contact::Live(_) | Contact::Older);
        let is_connected = around.is_connected && around.peers.iter().any(has_told);
        let cause = if self.delays_readiness(now) {
            Some(Cause::Starting)
        } else if !is_connected && (self.is_starting() || view.is_split || has_older) {
            Some(Cause::Isolated)
        } else if has_older || is_split {
            Some(if has_older { Cause::OlderPeer } else { Cause::Partition })
        } else {
            (!self.keeps_up(around, Sequence::passed, now)).then_some(Cause::Behind)
        };
        if cause.is_some_and(|cause| cause != Cause::Behind) && !self.is_starting() {
            self.state.pursuit = Pursuit::default();
        }
        let before = (self.state.doubt, self.state.mixed_at.is_some());
        let state = &mut self.state;
        // The last older daemon may have stood between two parts, which must first exchange their numbers.
        let is_settling = cause.is_some() || around.peers.iter().any(|(_, it)| matches!(it, Contact::Open(_)));
        state.mixed_at = match state.mixed_at {
            _ if has_older => Some(now),
            Some(_) if is_settling => Some(now),
            at => at.filter(|at| now.since(*at) < SPREAD_MS),
        };
        let cause = cause.or(state.mixed_at.map(|_| Cause::OlderPeer));
        let since = state.doubt.filter(|doubt| doubt.cause != Cause::OlderPeer || cause == Some(Cause::OlderPeer));
        state.doubt = cause.map(|cause| Doubt { cause, since: since.map_or(now, |doubt| doubt.since) });
        if before.0.is_some() {
            state.current_since = now;
        }
        if matches!(cause, Some(Cause::Isolated | Cause::Partition)) {
            state.cut_at = Some(now);
        }
        state.has_news |= before != (state.doubt, state.mixed_at.is_some());
    }

    /// Whether this daemon is about to end.
    pub(in crate::gossip) fn stage(&self) -> Stage {
        self.stage_of(self.own).unwrap_or(Stage::Running)
    }

    pub(in crate::gossip) fn stage_of(&self, origin: Incarnation) -> Option<Stage> {
        self.membership.rows.get(&origin).map(|row| row.stage)
    }

    pub(in crate::gossip) fn set_stage(&mut self, stage: Stage) {
        self.change_own_row(|row| row.stage = stage);
    }

    pub(in crate::gossip) fn set_excluded_node(&mut self, node: Option<Name>) {
        self.change_own_row(|row| row.excluded_node = node);
    }

    /// Whether a peer that is stopping too needs this daemon to pass on its last word.
    pub(in crate::gossip) fn has_dependant(&self) -> bool {
        self.membership.view.has_dependant
    }

    /// Whether some daemon is of an earlier version, how many have a row, and how often this one has reported a loss.
    pub(in crate::gossip) fn census(&self) -> (bool, usize, u64) {
        (self.membership.view.has_older, self.membership.rows.len(), self.membership.losses)
    }

    /// Whether a chain of live sessions leads to an origin.
    pub(in crate::gossip) fn reaches(&self, origin: Incarnation) -> bool {
        self.membership.view.reachable.contains(&origin)
    }

    /// The counts of the origins that positions list.
    pub(in crate::gossip) fn counts(&self) -> Vec<Serial> {
        self.listed.iter().map(|origin| Serial { origin: *origin, number: self.have(*origin) }).collect()
    }
}
