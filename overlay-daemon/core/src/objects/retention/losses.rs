//! A value whose object no daemon has any more can never be read, and its source must write it again. This module finds
//! such losses.
//!
//! Nothing is asked while nothing happens. An object becomes a *suspect* at the daemons that see a reason:
//!
//! | Reason | Who looks, and for what |
//! | --- | --- |
//! | a peer stream has ended | the daemon at its other end, for all named objects |
//! | a daemon has started | that daemon, for all named objects |
//! | a copy was dropped | the daemon that had it, for that object |
//! | a value has arrived | each daemon whose incarnation is below those of its peers, for its object |
//!
//! Suspects are looked for in rounds of bulk censuses, until they are found or no value names them. An object is lost if
//! two complete bulk censuses in a row have missed it. One is not enough: B may answer that it has no copy, and A may then
//! hand its copy to B before it answers the same.

use std::collections::BTreeMap;

use overlay_protocol::identity::Incarnation;
use overlay_protocol::object::{CensusId, MAX_BULK_NAMES};
use overlay_protocol::time::Millis;

use crate::objects::discovery::bulk_census::{BulkCensusResult, ObjectList};
use crate::objects::model::events::Naming;
use crate::objects::model::key::ObjectKey;
use crate::objects::state::State;

/// The pause before a round. Suspects gather meanwhile.
const PAUSE_MS: u64 = 1_000;

/// A bulk census that is under way.
#[derive(Debug)]
struct PendingCall {
    id: CensusId,
    suspects: Vec<Naming>,
}

/// Looks for the suspects, one bulk census at a time.
#[derive(Debug)]
pub(in crate::objects) struct LossDetector {
    daemon: Incarnation,
    next_round_at: Option<Millis>,
    /// The suspects of this round that have not been called yet, sorted by tenant.
    queue: Vec<Naming>,
    census: Option<PendingCall>,
    /// The suspects that a complete bulk census of this round has missed.
    missed: BTreeMap<ObjectKey, Naming>,
    /// Those that the previous round has missed.
    missed_before: BTreeMap<ObjectKey, Naming>,
}

impl LossDetector {
    pub(in crate::objects) fn new(daemon: Incarnation) -> Self {
        Self {
            daemon,
            next_round_at: None,
            queue: Vec::new(),
            census: None,
            missed: BTreeMap::new(),
            missed_before: BTreeMap::new(),
        }
    }

    /// A value has arrived, and its object may have been lost already. Every daemon gets the value, so it is enough
    /// that those look whose incarnation is below those of their peers.
    pub(in crate::objects) fn handle_named(&self, state: &mut State, key: ObjectKey) {
        let lower_peers =
            state.cx.peer_streams.matching(|stream| stream.tenant == key.tenant && stream.daemon < self.daemon);
        if lower_peers.is_empty() {
            state.cx.named.suspect(key);
        }
    }

    /// Goes on with the bulk censuses. Returns the objects that are lost. They stay suspects for as long as a value names
    /// them.
    pub(in crate::objects) fn advance(&mut self, state: &mut State) -> Vec<Naming> {
        if self.census.is_none() {
            self.begin_round_if_due(state);
            self.call_next(state);
        }
        let mut lost = Vec::new();
        while let Some(census) = &mut self.census {
            let Some(result) = state.bulk_censuses.poll_result(census.id) else { break };
            let suspects = std::mem::take(&mut census.suspects);
            self.census = None;
            let newly_lost = self.judge(state, suspects, &result);
            lost.extend(newly_lost);
            self.call_next(state);
        }
        lost
    }

    /// Fills the queue, if there are suspects and the pause is over.
    fn begin_round_if_due(&mut self, state: &mut State) {
        let State { cx, copies, .. } = state;
        if !cx.named.has_suspects() {
            self.next_round_at = None;
            self.missed.clear();
            self.missed_before.clear();
            return;
        }
        let round_at = *self.next_round_at.get_or_insert(cx.time.now.after(PAUSE_MS));
        if cx.time.now < round_at {
            return;
        }
        self.next_round_at = None;
        self.missed_before = std::mem::take(&mut self.missed);
        let suspects = cx.named.take_suspects();
        let not_here = suspects.into_iter().filter(|key| copies.whole(*key).is_none());
        self.queue = not_here.filter_map(|key| cx.named.latest_naming(key)).collect();
    }

    /// Begins the bulk census for the next suspects of one tenant. If it could not be complete, they wait for a later
    /// round.
    fn call_next(&mut self, state: &mut State) {
        let State { cx, copies, bulk_censuses, .. } = state;
        while let Some(&Naming { tenant, .. }) = self.queue.last() {
            let of_tenant = self.queue.iter().rev().take_while(|suspect| suspect.tenant == tenant);
            let count = of_tenant.take(MAX_BULK_NAMES).count();
            let suspects = self.queue.split_off(self.queue.len() - count);
            if cx.is_settled(tenant) {
                let names = suspects.iter().map(|suspect| suspect.name).collect();
                let id = bulk_censuses.begin(cx, copies, ObjectList { tenant, names });
                self.census = Some(PendingCall { id, suspects });
                return;
            }
            for suspect in suspects {
                cx.named.suspect(suspect.into());
            }
        }
    }

    /// Notes the suspects that a bulk census has not found. Returns those that are lost.
    fn judge(&mut self, state: &mut State, suspects: Vec<Naming>, result: &BulkCensusResult) -> Vec<Naming> {
        let mut lost = Vec::new();
        for suspect in suspects {
            if result.found.contains(&suspect.name) {
                continue;
            }
            let key = ObjectKey::from(suspect);
            state.cx.named.suspect(key);
            if !result.is_complete {
                continue;
            }
            self.missed.insert(key, suspect);
            // Both misses must be for the same naming, since a newer value may have brought the object back.
            if self.missed_before.get(&key) == Some(&suspect) {
                lost.push(suspect);
            }
        }
        lost
    }
}
