//! The rate limiters of one session, apart from its request quota.
//!
//! Two of them limit the other end: its [useless frames](overlay_protocol::flood), and its gossip if it is a peer. The third is
//! this daemon's own backoff after the peer has rejected a stream.

use overlay_protocol::backoff::{Backoff, Jitter, MAX_DELAY_MS};
use overlay_protocol::flood::{FloodGuard, FloodVerdict};
use overlay_protocol::record::Record;
use overlay_protocol::session::State;
use overlay_protocol::time::Millis;
use overlay_protocol::token_bucket::TokenBucket;

use crate::admission::throttle::Usages;

/// Gossip records per second that a peer may send besides messages and chunks.
const RECORDS_PER_SECOND: u32 = 1_000;
/// A record that contains a list costs one extra token for every this many items.
const IDS_PER_RECORD: usize = 64;

#[derive(Debug)]
pub(in crate::daemon) struct SessionLimits {
    flood: FloodGuard,
    /// Useless frames since the last [`Self::check_flood`].
    useless: u32,
    /// The rate limit on a peer's gossip records. None for other sessions.
    gossip: Option<TokenBucket>,
    /// Counts the peer's rejections in a row, and computes the delay after each.
    backoff: Backoff,
    /// What the session has recently published, unless it belongs to an application.
    pub(in crate::daemon) usage: Usages,
}

impl SessionLimits {
    pub(in crate::daemon) fn new(now: Millis) -> Self {
        Self {
            flood: FloodGuard::new(now),
            useless: 0,
            gossip: None,
            backoff: Backoff::default(),
            usage: Usages::default(),
        }
    }

    /// Sets the rate limit on gossip from a peer. `burst` is how many gossip frames per second this daemon may send to
    /// one peer.
    ///
    /// The peer may send twice that, plus `RECORDS_PER_SECOND`. Two seconds' worth may come at once, because the
    /// network can hold back an honest peer's frames and then deliver them together.
    pub(in crate::daemon) fn limit_gossip(&mut self, burst: u32, now: Millis) {
        let rate = burst.saturating_mul(2).saturating_add(RECORDS_PER_SECOND);
        self.gossip = Some(TokenBucket::new(rate, rate.saturating_mul(2), now));
    }

    /// Charges a gossip record to the rate limit, and returns whether there were enough tokens. `record` is None for a
    /// record about values. On false, the caller still handles the record, but pauses reading from the peer.
    pub(in crate::daemon) fn admit_gossip(&mut self, record: Option<&Record>, now: Millis) -> bool {
        let cost = match record {
            Some(Record::Want(ranges)) => 1 + ranges.len() / IDS_PER_RECORD,
            Some(Record::Table(table)) => 1 + table.items.len() / IDS_PER_RECORD,
            Some(Record::Members(infos)) => 1 + infos.len() / IDS_PER_RECORD,
            Some(Record::Lag(reports)) => 1 + reports.len() / IDS_PER_RECORD,
            Some(Record::Ack(ids)) => 1 + ids.len() / IDS_PER_RECORD,
            _ => 1,
        };
        let Some(bucket) = &mut self.gossip else { return true };
        let mut is_within_limit = true;
        for _ in 0..cost {
            is_within_limit &= bucket.take(now);
        }
        is_within_limit
    }

    /// Records useless frames. They are charged at the next `check_flood`.
    pub(in crate::daemon) fn count_useless(&mut self, frames: u32) {
        self.useless = self.useless.saturating_add(frames);
    }

    /// Charges the useless frames since the last call, and returns what to do with the session: continue, pause
    /// reading, or close it.
    pub(in crate::daemon) fn check_flood(&mut self, now: Millis) -> FloodVerdict {
        match std::mem::take(&mut self.useless) {
            0 => FloodVerdict::Continue,
            useless => self.flood.count(useless, now),
        }
    }

    /// Resets the backoff, because the peer has accepted a stream.
    pub(in crate::daemon) fn handle_success(&mut self) {
        self.backoff.reset();
    }

    /// Returns the delay in milliseconds after a rejection. `asked_ms` is the delay that the peer asked for, and
    /// `state` is the session's state before this rejection.
    ///
    /// Returns None after too many rejections in a row. The caller then closes the session.
    pub(in crate::daemon) fn handle_rejection(
        &mut self,
        state: State,
        asked_ms: u64,
        now: Millis,
        jitter: &mut Jitter,
    ) -> Option<u64> {
        // A peer may reject several streams at once. Only the first rejection lengthens the backoff: the others find
        // the session backing off already. The state alone does not show an earlier rejection, because this daemon's
        // own overload also puts the session into `State::Backoff`.
        if state == State::Backoff && self.backoff.is_active() {
            return Some(asked_ms.min(MAX_DELAY_MS));
        }
        self.backoff.next_delay(asked_ms, now, jitter)
    }
}
