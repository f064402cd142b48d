//! A client's search for an object, from its request to an offer or the certainty that there is none.

use super::events::Key;
use super::parts::Parts;
use super::search::MAX_HOPS;
use crate::object::{CensusId, Counted, Offer, Subject};
use crate::status::{Refusal, Rejection, Status};
use crate::time::Millis;

/// How long only the peers are asked for an object, before the whole mesh is.
const NEARBY_MS: u64 = 20;
/// When the first census begins. An object that exists has usually been offered by then.
const CENSUS_MS: u64 = 100;
/// If no daemon has offered an object after so long, there is none, although some daemon is missing.
const TIMEOUT_MS: u64 = 5_000;

pub(super) const NO_PEER: Rejection =
    unavailable("no peer is connected, or only daemons of version 0.1, which have no objects");

pub(super) const fn unavailable(message: &'static str) -> Rejection {
    Rejection::retry_after(Status::Unavailable, message, 500)
}

/// The state of a lookup.
#[derive(Debug)]
pub(super) enum Finding {
    Pending,
    Found(Box<Offer>),
    /// No daemon has it.
    Absent,
    /// No daemon within reach has it, and some daemon is missing.
    Unseen,
}

#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) key: Key,
    pub(super) began_at: Millis,
    census: Option<CensusId>,
    /// How long after the beginning the next census is due. It doubles with each one.
    census_after_ms: u64,
    /// The last census has counted a copy.
    is_counted: bool,
}

impl Lookup {
    pub(super) fn new(key: Key, now: Millis) -> Self {
        Self { key, began_at: now, census: None, census_after_ms: CENSUS_MS, is_counted: false }
    }

    /// `needs_peer` is for a request that would change only this daemon's copy, if no peer heard of it.
    pub(super) fn advance(&mut self, parts: &mut Parts, needs_peer: bool) -> Result<Finding, Refusal> {
        let key = self.key;
        let is_cut_off = parts.cx.links.is_cut_off(self.key.0);
        if let Some(offer) = parts.offer(key).filter(|_| !(is_cut_off && needs_peer)) {
            return Ok(Finding::Found(Box::new(offer)));
        }
        let Parts { cx, search, censuses, .. } = parts;
        if let Some(census) = self.census.take_if(|census| censuses.tally(*census).state != Counted::Pending) {
            let tally = censuses.tally(census);
            censuses.end(census);
            self.is_counted = tally.found > 0;
            if tally.found == 0 && tally.state == Counted::All {
                return Ok(Finding::Absent);
            }
        }
        let waited_ms = cx.time.now.since(self.began_at);
        if !cx.links.has_peers() || waited_ms >= TIMEOUT_MS {
            let have_denied = cx.links.staying(key.0).into_iter().all(|link| search.is_denied_by(key, link));
            return match (is_cut_off, have_denied && !self.is_counted || !cx.links.has_peers()) {
                (true, _) => Err(NO_PEER.into()),
                (false, false) => Err(unavailable("a peer that may have the object doesn't answer").into()),
                (false, true) if cx.links.has_peers() => Ok(Finding::Unseen),
                (false, true) => Ok(Finding::Absent),
            };
        }
        search.ask(cx, key, if waited_ms < NEARBY_MS { 0 } else { MAX_HOPS });
        if self.census.is_none() && waited_ms >= self.census_after_ms && cx.links.reaches_all_peers(key.0) {
            self.census_after_ms = 2 * waited_ms;
            self.census = Some(censuses.begin(cx, (key, Subject::Copy), false));
        }
        Ok(Finding::Pending)
    }
}
