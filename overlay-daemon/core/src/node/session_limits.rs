//! How much a session may send: useless frames, a peer's gossip, and streams after a rejection.

use crate::admission::TokenBucket;
use crate::backoff::{Backoff, Jitter, MAX_DELAY_MS};
use crate::flood::{FloodGuard, FloodVerdict};
use crate::record::Record;
use crate::session::State;
use crate::time::Millis;

/// Gossip records per second that a peer may send besides messages and chunks.
const RECORDS_PER_SECOND: u32 = 1_000;
/// Message ids, ranges or items of one record that count as one more record.
const IDS_PER_RECORD: usize = 64;

/// The limits of one session.
#[derive(Debug)]
pub(super) struct SessionLimits {
    flood: FloodGuard,
    /// Useless frames that `flood` does not know of yet.
    useless: u32,
    /// Gossip records that a peer may send.
    gossip: Option<TokenBucket>,
    backoff: Backoff,
}

impl SessionLimits {
    pub(super) fn new(now: Millis) -> Self {
        Self { flood: FloodGuard::new(now), useless: 0, gossip: None, backoff: Backoff::default() }
    }

    /// Limits a peer's gossip to twice what a daemon with the same configuration sends. Two seconds'
    /// worth may come at once, so that no network path slows down an honest peer.
    pub(super) fn limit_gossip(&mut self, burst: u32, now: Millis) {
        let rate = burst.saturating_mul(2).saturating_add(RECORDS_PER_SECOND);
        self.gossip = Some(TokenBucket::new(rate, rate.saturating_mul(2), now));
    }

    /// Whether a gossip record is within the limit. It is counted in either case.
    pub(super) fn admit_gossip(&mut self, record: Option<&Record>, now: Millis) -> bool {
        let cost = match record {
            Some(Record::IHave { messages, .. }) => 1 + messages.len() / IDS_PER_RECORD,
            Some(Record::Want(ranges)) => 1 + ranges.len() / IDS_PER_RECORD,
            Some(Record::Table(table)) => 1 + table.items.len() / IDS_PER_RECORD,
            Some(Record::Ack(ids)) => 1 + ids.len() / IDS_PER_RECORD,
            _ => 1,
        };
        self.gossip.as_mut().is_none_or(|bucket| (0..cost).filter(|_| bucket.take(now)).count() == cost)
    }

    pub(super) fn count_useless(&mut self, frames: u32) {
        self.useless = self.useless.saturating_add(frames);
    }

    pub(super) fn check_flood(&mut self, now: Millis) -> FloodVerdict {
        match std::mem::take(&mut self.useless) {
            0 => FloodVerdict::Continue,
            useless => self.flood.count(useless, now),
        }
    }

    /// The other side accepted a stream: the next delay is short again.
    pub(super) fn handle_success(&mut self) {
        self.backoff.reset();
    }

    /// Milliseconds to wait after a rejection; none if there were too many in a row.
    pub(super) fn handle_rejection(
        &mut self,
        state: State,
        asked_ms: u64,
        now: Millis,
        jitter: &mut Jitter,
    ) -> Option<u64> {
        // Several streams that are rejected at once count as one.
        if state == State::Backoff && self.backoff.is_active() {
            return Some(asked_ms.min(MAX_DELAY_MS));
        }
        self.backoff.next_delay(asked_ms, now, jitter)
    }
}
