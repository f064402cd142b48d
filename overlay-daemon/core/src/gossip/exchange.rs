//! What one link and this daemon have told each other about one tenant.

use std::collections::BTreeMap;

use super::ledger::{Changes, Sequence};
use crate::counts::Serial;
use crate::identity::Incarnation;
use crate::record::{Count, Range};
use crate::time::Millis;

/// Unanswered requests in a row after which a link's claims don't keep this daemon from turning elsewhere.
pub(super) const MAX_FAILURES: u32 = 3;

/// Whether this daemon knows the peer's table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SyncState {
    /// Nothing can be exchanged.
    #[default]
    Down,
    /// A Sync was sent then.
    Syncing(Millis),
    /// The peer has told its table, and tells every change.
    Live,
}

/// What a peer says that it has of one origin.
#[derive(Debug, Default)]
pub(super) struct Claim {
    pub(super) count: Count,
    /// The last number at which the checksums were compared, and their difference there.
    compared: Option<(u64, u32)>,
}

impl Claim {
    /// The numbers for which the peer has other messages than this daemon. Honest peers differ only after a loss, but
    /// this is what keeps a liar from hiding a message by taking its number.
    pub(super) fn compare(&mut self, own: &Sequence) -> Option<Range> {
        let Count { origin, base, have, sum, .. } = self.count;
        if self.compared.is_some_and(|(number, _)| number == have) {
            return None;
        }
        let difference = sum.wrapping_sub(own.sum_at(have)?);
        let from_the_start = (base == 0 && own.base() == 0).then_some((0, 0));
        let (number, before) = self.compared.replace((have, difference)).or(from_the_start)?;
        // A peer whose base has passed that number may have skipped messages, which add nothing to its checksum.
        let after = number.max(own.evicted());
        (before != difference && base <= number && after < have).then_some(Range { origin, after, last: have })
    }
}

/// A Want that is not answered yet.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) origins: Vec<Incarnation>,
    /// When it was sent, until a page comes.
    pub(super) asked_at: Option<Millis>,
    pub(super) deadline: Millis,
    /// Whether the answer has brought anything.
    pub(super) is_fruitful: bool,
}

/// The state of a link for one tenant.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    pub(super) state: SyncState,
    /// The number of this daemon's last Sync.
    pub(super) sync: u32,
    /// The number of the peer's last Sync, and whether it is still to be answered.
    pub(super) their_sync: (u32, bool),
    /// What the peer has not been told.
    pub(super) untold: Changes,
    /// At most one for each known origin.
    pub(super) claims: BTreeMap<Incarnation, Claim>,
    /// Ranges to ask for because the checksums differ, one for each origin.
    pub(super) suspects: BTreeMap<Incarnation, Range>,
    pub(super) request: Option<Request>,
    /// Requests in a row that brought nothing, and until when the peer isn't asked because of that.
    pub(super) failures: u32,
    pub(super) resting_until: Millis,
    /// The peer's Want, until there is capacity for the answer.
    pub(super) wanted: Option<Vec<Range>>,
}

impl Exchange {
    /// What the peer has of an origin, if it can be asked.
    pub(super) fn offer(&self, origin: Incarnation) -> Option<&Count> {
        self.claims.get(&origin).filter(|_| self.state == SyncState::Live).map(|claim| &claim.count)
    }

    /// Whether the peer can be asked for everything up to this number.
    pub(super) fn has(&self, Serial { origin, number }: Serial) -> bool {
        self.offer(origin).map_or(0, |count| count.have) >= number
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures >= MAX_FAILURES
    }

    pub(super) fn is_free(&self, now: Millis) -> bool {
        self.state == SyncState::Live && self.request.is_none() && now >= self.resting_until
    }

    /// Compares the checksums of an origin, if this daemon has as much of it as the peer.
    pub(super) fn compare(&mut self, origin: Incarnation, own: &Sequence) {
        if let Some(range) = self.claims.get_mut(&origin).and_then(|claim| claim.compare(own)) {
            self.suspects.entry(origin).or_insert(range).last = range.last;
        }
    }

    /// The answer has ended, or has not come in time.
    pub(super) fn end_request(&mut self, timeout_ms: u64, now: Millis) {
        let Some(request) = self.request.take() else { return };
        self.failures = if request.is_fruitful { 0 } else { self.failures.saturating_add(1) };
        if !request.is_fruitful {
            self.resting_until = now.after(timeout_ms << self.failures.min(MAX_FAILURES));
        }
    }

    /// An estimate of the memory that it takes.
    pub(super) fn memory(&self) -> u64 {
        96 * (self.claims.len() + self.suspects.len()) as u64
    }
}
