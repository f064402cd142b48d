//! A client needs a quick answer both when an object exists and when it does not, and "not found" must be true. So a
//! lookup widens in steps: it searches among the peers, then in the whole mesh, and then takes a census, which can
//! prove that no daemon has the object. Only if some daemon is out of reach does it wait for its timeout.

use overlay_protocol::object::{CensusId, Counted, Offer, Subject};
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;
use overlay_protocol::time::Millis;

use crate::objects::discovery::census::{OwnAnswer, Question};
use crate::objects::discovery::search::{MAX_HOPS, PEERS_ONLY};
use crate::objects::model::key::ObjectKey;
use crate::objects::state::State;

/// How long only the peers are asked for an object, before the whole mesh is.
const PEERS_ONLY_MS: u64 = 20;
/// When the first census begins. An object that exists has usually been offered by then.
const FIRST_CENSUS_MS: u64 = 100;
/// When a lookup ends without an offer or a complete census.
const TIMEOUT_MS: u64 = 5_000;

pub(super) const NO_PEER: Rejection = unavailable("no peer is connected");

pub(super) const fn unavailable(message: &'static str) -> Rejection {
    Rejection::retry_after(Status::Unavailable, message, 500)
}

/// What a client will do with the object that it looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    /// It changes all copies. A daemon that is cut off would change only its own, so it waits for a peer.
    Change,
}

/// What a lookup has found so far.
#[derive(Debug)]
pub(super) enum LookupResult {
    Pending,
    Found(Box<Offer>),
    /// No daemon has the object.
    Absent,
    /// No daemon within reach has it, but some daemon is out of reach.
    NotWithinReach,
}

/// A client's search for an object.
#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) key: ObjectKey,
    pub(super) began_at: Millis,
    census: Option<CensusId>,
    /// How long after the beginning the next census is due. It doubles with each one.
    next_census_ms: u64,
    /// Whether the last census has counted a copy, of which no offer has arrived yet.
    has_counted_copy: bool,
    /// Whether both keepers may have been out of reach at some time. The peers' denials may date from then.
    pub(super) has_met_partition: bool,
}

impl Lookup {
    pub(super) fn new(key: ObjectKey, now: Millis) -> Self {
        Self {
            key,
            began_at: now,
            census: None,
            next_census_ms: FIRST_CENSUS_MS,
            has_counted_copy: false,
            has_met_partition: false,
        }
    }

    pub(super) fn advance(&mut self, state: &mut State, access: Access) -> Result<LookupResult, Refusal> {
        self.has_met_partition |= state.cx.peer_streams.may_be_partitioned();
        let waits_for_peer = access == Access::Change && state.cx.peer_streams.is_cut_off(self.key.tenant);
        if !waits_for_peer && let Some(offer) = state.offer(self.key) {
            return Ok(LookupResult::Found(Box::new(offer)));
        }
        let is_proven_absent = self.poll_census(state);
        if is_proven_absent || !state.cx.peer_streams.has_peers() {
            return Ok(LookupResult::Absent);
        }
        let waited_ms = state.cx.time.now.since(self.began_at);
        if waited_ms >= TIMEOUT_MS {
            return self.time_out(state);
        }
        self.ask(state, waited_ms);
        Ok(LookupResult::Pending)
    }

    /// Takes the result of the census, if it has ended. Returns whether it proves that no daemon has the object.
    fn poll_census(&mut self, state: &mut State) -> bool {
        let Some(census) = self.census else { return false };
        let copies = state.censuses.poll_result(census);
        if copies.state == Counted::Pending {
            return false;
        }
        self.census = None;
        self.has_counted_copy = copies.found > 0;
        copies.found == 0 && copies.state == Counted::All
    }

    /// Repeats the search, and begins a census if one is due and could be complete.
    fn ask(&mut self, state: &mut State, waited_ms: u64) {
        let State { cx, search, censuses, .. } = state;
        let key = self.key;
        let hops = if waited_ms < PEERS_ONLY_MS { PEERS_ONLY } else { MAX_HOPS };
        search.ask(cx, key, hops);
        let is_census_due = self.census.is_none() && waited_ms >= self.next_census_ms;
        if is_census_due && cx.peer_streams.reaches_all_peers(key.tenant) {
            self.next_census_ms = 2 * waited_ms;
            self.census = Some(censuses.begin(cx, Question { key, subject: Subject::Copy }, OwnAnswer::No));
        }
    }

    fn time_out(&self, state: &State) -> Result<LookupResult, Refusal> {
        let peers = state.cx.peer_streams.staying(self.key.tenant);
        if peers.is_empty() {
            return Err(NO_PEER.into());
        }
        let all_have_denied = peers.iter().all(|stream| state.search.is_denied_by(self.key, *stream));
        if !all_have_denied || self.has_counted_copy {
            return Err(unavailable("a peer that may have the object doesn't answer").into());
        }
        Ok(LookupResult::NotWithinReach)
    }
}
