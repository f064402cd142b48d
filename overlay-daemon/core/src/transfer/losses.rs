//! Finds out that no daemon has the object of a value any more.
//!
//! Nothing is asked while nothing happens. An object becomes a *suspect* at the daemons that see a reason:
//!
//! | Reason | Who looks, and for what |
//! | --- | --- |
//! | a link has ended | the daemon at its other end, for all named objects |
//! | a daemon has started | that daemon, for all named objects |
//! | a copy was dropped | the daemon that had it, for that object |
//! | a value has arrived | each daemon whose incarnation is below those of its peers, for its object |
//!
//! Suspects are looked for in rounds of roll calls, until they are found or no value names them. An object is lost if two
//! complete roll calls in a row have missed it. One is not enough: a copy may move from a daemon that has not answered yet
//! to one that has.

use std::collections::BTreeMap;

use super::events::{Key, Naming};
use super::parts::Parts;
use super::roll_call::Attendance;
use crate::identity::Incarnation;
use crate::object::{CensusId, MAX_CALLED};
use crate::time::Millis;

/// The pause before a round. Suspects gather meanwhile.
const PAUSE_MS: u64 = 1_000;

/// The search for the suspects.
#[derive(Debug)]
pub(super) struct Losses {
    daemon: Incarnation,
    next_round_at: Option<Millis>,
    /// The suspects of this round that have not been called yet, sorted by tenant.
    queue: Vec<Naming>,
    /// The roll call that is under way, and its suspects.
    call: Option<(CensusId, Vec<Naming>)>,
    /// The suspects that a complete roll call of this round has missed.
    missed: BTreeMap<Key, Naming>,
    /// The same for the round before.
    missed_before: BTreeMap<Key, Naming>,
}

impl Losses {
    pub(super) fn new(daemon: Incarnation) -> Self {
        Self {
            daemon,
            next_round_at: None,
            queue: Vec::new(),
            call: None,
            missed: BTreeMap::new(),
            missed_before: BTreeMap::new(),
        }
    }

    /// A value has arrived, whose object may have been lost before. Every daemon gets the value, so a few look.
    pub(super) fn handle_named(&self, parts: &mut Parts, key: Key) {
        let lower_peers = parts.cx.links.matching(|link| link.tenant == key.0 && link.daemon < self.daemon);
        if lower_peers.is_empty() {
            parts.cx.names.suspect(key);
        }
    }

    /// Goes on with the search. Returns the objects that are lost. They stay suspects for as long as a value names them.
    pub(super) fn advance(&mut self, parts: &mut Parts) -> Vec<Naming> {
        let mut lost = Vec::new();
        if self.call.is_none() {
            self.begin_round(parts);
            self.call_next(parts);
        }
        while let Some(attendance) = self.call.as_ref().and_then(|(id, _)| parts.roll_calls.poll_result(*id)) {
            lost.extend(self.conclude(parts, &attendance));
            self.call_next(parts);
        }
        lost
    }

    /// Fills the queue, if the pause is over.
    fn begin_round(&mut self, Parts { cx, copies, .. }: &mut Parts) {
        if !cx.names.has_suspects() {
            self.next_round_at = None;
            self.missed.clear();
            self.missed_before.clear();
            return;
        }
        if cx.time.now < *self.next_round_at.get_or_insert(cx.time.now.after(PAUSE_MS)) {
            return;
        }
        self.next_round_at = None;
        self.missed_before = std::mem::take(&mut self.missed);
        let elsewhere = cx.names.take_suspects().into_iter().filter(|key| copies.whole(*key).is_none());
        self.queue = elsewhere.filter_map(|key| cx.names.naming(key)).collect();
    }

    /// Begins the roll call for the next suspects of one tenant. Those for which it can't be complete wait for a later round.
    fn call_next(&mut self, Parts { cx, copies, roll_calls, .. }: &mut Parts) {
        while let Some(tenant) = self.queue.last().map(|suspect| suspect.tenant) {
            let count = self.queue.iter().rev().take(MAX_CALLED).take_while(|suspect| suspect.tenant == tenant).count();
            let suspects = self.queue.split_off(self.queue.len() - count);
            if cx.is_settled(tenant) {
                let names = suspects.iter().map(|suspect| suspect.name).collect();
                self.call = Some((roll_calls.begin(cx, copies, tenant, names), suspects));
                return;
            }
            for suspect in suspects {
                cx.names.suspect(suspect.key());
            }
        }
    }

    /// Ends the roll call that was under way. Returns the objects that are lost.
    fn conclude(&mut self, parts: &mut Parts, attendance: &Attendance) -> Vec<Naming> {
        let mut lost = Vec::new();
        let Some((_, suspects)) = self.call.take() else { return lost };
        for suspect in suspects.into_iter().filter(|suspect| !attendance.found.contains(&suspect.name)) {
            parts.cx.names.suspect(suspect.key());
            if attendance.is_complete {
                self.missed.insert(suspect.key(), suspect);
                if self.missed_before.get(&suspect.key()) == Some(&suspect) {
                    lost.push(suspect);
                }
            }
        }
        lost
    }
}
