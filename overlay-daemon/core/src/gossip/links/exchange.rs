//! To ask the right peer for a message, a daemon must know what each peer has, and whether that knowledge is up to
//! date. An [`Exchange`] is this state for one link and one tenant.
//!
//! When a link begins to work, each side sends a Sync. The other answers with everything that it has not announced yet,
//! and puts the number of the Sync into the last record. From then on the link is *live*.
//!
//! A count comes with a checksum of the messages up to it. If a peer has the same count but another checksum, it has
//! other messages under the same numbers, and the daemon fetches that range. Honest peers differ only after a loss, but
//! without this check a dishonest one could hide a message by taking its number.

use std::collections::BTreeMap;

use super::in_flight::InFlight;
use super::round_trip::RoundTrip;
use crate::counts::Serial;
use crate::gossip::ledger::{Changes, Sequence};
use crate::identity::Incarnation;
use crate::record::{Count, Item, Range};
use crate::time::Millis;

/// The number of useless answers in a row after which a peer is asked only for what no other peer offers. The backoff
/// stops growing there.
const MAX_FAILURES: u32 = 3;
/// While its link delivers other messages, a request waits this long for its next page.
const MAX_PAGE_MS: u64 = 4_000;
/// It waits this long in all.
const MAX_REQUEST_MS: u64 = 10_000;
/// After a request has timed out, the peer gets no such extra time for a first page for this long.
const PROBATION_MS: u64 = 30_000;

/// Whether this daemon knows the peer's table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::gossip) enum SyncState {
    /// Nothing can be exchanged.
    #[default]
    Down,
    /// This daemon waits for the answer to its Sync.
    Syncing { sent_at: Millis },
    /// The peer has announced its whole table, and announces every change.
    Live,
}

/// The result of comparing the peer's checksum with this daemon's.
#[derive(Clone, Copy, Debug, Default)]
struct Comparison {
    number: u64,
    /// It stays the same for as long as both sides add the same messages.
    difference: u32,
}

/// What a peer says that it has of one origin.
#[derive(Debug, Default)]
struct Claim {
    count: Count,
    last_comparison: Option<Comparison>,
    /// The highest number whose push was withdrawn.
    withdrawn: u64,
}

impl Claim {
    /// Compares the checksums at the peer's count, if this daemon has come as far. Returns the range since the last
    /// comparison if the peer has other messages in it.
    fn compare(&mut self, own: &Sequence) -> Option<Range> {
        let Count { origin, base, have, sum, .. } = self.count;
        if self.last_comparison.is_some_and(|last| last.number == have) {
            return None;
        }
        let difference = sum.wrapping_sub(own.checksum_at(have)?);
        let earlier = self.last_comparison.replace(Comparison { number: have, difference });
        let earlier = match earlier {
            Some(earlier) => earlier,
            // Both checksums begin with 0.
            None if base == 0 && own.base() == 0 => Comparison::default(),
            None => return None,
        };
        // Messages that the peer has skipped add nothing to its checksum, and so explain any difference.
        let may_have_skipped = base > earlier.number;
        if difference == earlier.difference || may_have_skipped {
            return None;
        }
        let after = earlier.number.max(own.last_evicted());
        (after < have).then_some(Range { origin, after, last: have })
    }
}

/// A Want of this daemon that is not completely answered yet.
#[derive(Debug)]
struct Request {
    ranges: Vec<Range>,
    sent_at: Millis,
    has_first_page: bool,
    deadline: Millis,
    /// When the answer last brought anything.
    progress_at: Option<Millis>,
}

/// What this daemon and one peer have told each other about one tenant.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Exchange {
    state: SyncState,
    /// The number of this daemon's last Sync.
    own_sync: u32,
    /// The number of the peer's last Sync. 0 if it has sent none.
    peer_sync: u32,
    is_peer_sync_unanswered: bool,
    /// What the peer has not been told yet.
    unannounced: Changes,
    /// The peer's Want, until there is capacity for the answer.
    peer_want: Option<Vec<Range>>,
    pub(in crate::gossip) in_flight: InFlight,
    /// At most one for each known origin.
    claims: BTreeMap<Incarnation, Claim>,
    /// The ranges to ask for because the checksums differ, at most one for each origin.
    mismatches: BTreeMap<Incarnation, Range>,
    request: Option<Request>,
    /// How many requests in a row have brought nothing.
    failures: u32,
    /// The peer is not asked before this time.
    backoff_until: Millis,
    probation_until: Millis,
}

/// Learning the peer's table.
impl Exchange {
    pub(in crate::gossip) fn state(&self) -> SyncState {
        self.state
    }

    pub(in crate::gossip) fn is_live(&self) -> bool {
        self.state == SyncState::Live
    }

    /// Takes the number for a new Sync. It is never 0, which records use for "no Sync".
    pub(in crate::gossip) fn next_sync_number(&mut self) -> u32 {
        self.own_sync = self.own_sync.checked_add(1).unwrap_or(1);
        self.own_sync
    }

    pub(in crate::gossip) fn handle_sync_sent(&mut self, now: Millis) {
        self.state = SyncState::Syncing { sent_at: now };
    }

    /// The peer has answered the Sync with this number. If that makes the link live, returns when the Sync was sent.
    pub(in crate::gossip) fn handle_synced(&mut self, number: u32) -> Option<Millis> {
        let SyncState::Syncing { sent_at } = self.state else { return None };
        if number != self.own_sync {
            return None;
        }
        self.state = SyncState::Live;
        Some(sent_at)
    }

    /// Nothing more may come from the peer.
    pub(in crate::gossip) fn handle_contact_lost(&mut self) {
        self.state = SyncState::Down;
        self.request = None;
    }

    /// The peer has announced a count. `own` is what this daemon has of the same origin.
    pub(in crate::gossip) fn handle_count(&mut self, count: Count, own: &Sequence) {
        // A Want that waits must not be answered with what the peer has got meanwhile. Ranges below its earlier count stay,
        // since it asks for those because of their checksums.
        let had = self.claim(count.origin).map_or(0, |earlier| earlier.have);
        for range in self.peer_want.iter_mut().flatten() {
            if range.origin == count.origin && range.after >= had {
                range.after = range.after.max(count.have.min(range.last));
            }
        }

        // This is the last chance to compare the peer's previous count.
        self.compare_checksums(count.origin, own);
        self.claims.entry(count.origin).or_default().count = count;
        self.compare_checksums(count.origin, own);
    }

    /// Compares the checksums of an origin, if this daemon has as much of it as the peer.
    pub(in crate::gossip) fn compare_checksums(&mut self, origin: Incarnation, own: &Sequence) {
        let Some(claim) = self.claims.get_mut(&origin) else { return };
        let Some(range) = claim.compare(own) else { return };
        let mismatch = self.mismatches.entry(origin).or_insert(range);
        mismatch.last = range.last;
    }

    pub(in crate::gossip) fn has_mismatches(&self) -> bool {
        !self.mismatches.is_empty()
    }

    pub(in crate::gossip) fn take_mismatches(&mut self) -> impl Iterator<Item = Range> + use<> {
        std::mem::take(&mut self.mismatches).into_values()
    }

    /// The peer says that it has evicted an origin's messages up to this number.
    pub(in crate::gossip) fn handle_evicted(&mut self, base: Serial) {
        if let Some(claim) = self.claims.get_mut(&base.origin) {
            claim.count.base = base.number;
        }
    }

    /// The last counts that the peer has announced.
    pub(in crate::gossip) fn claims(&self) -> impl Iterator<Item = &Count> {
        self.claims.values().map(|claim| &claim.count)
    }

    /// The last count of an origin that the peer has announced.
    pub(in crate::gossip) fn claim(&self, origin: Incarnation) -> Option<&Count> {
        self.claims.get(&origin).map(|claim| &claim.count)
    }

    /// The count of an origin that the peer can be asked for. None unless the link is live.
    pub(in crate::gossip) fn offer(&self, origin: Incarnation) -> Option<&Count> {
        if self.is_live() { self.claim(origin) } else { None }
    }

    /// Whether the peer can be asked for everything up to this number.
    pub(in crate::gossip) fn has(&self, Serial { origin, number }: Serial) -> bool {
        self.offer(origin).map_or(0, |count| count.have) >= number
    }

    pub(in crate::gossip) fn retain_claims(&mut self, keeps: impl Fn(&Count) -> bool) {
        self.claims.retain(|_, claim| keeps(&claim.count));
    }

    /// An estimate of the memory that it takes.
    pub(super) fn memory(&self) -> u64 {
        96 * (self.claims.len() + self.mismatches.len()) as u64 + self.in_flight.memory()
    }
}

/// Telling the peer this daemon's table, and answering it.
impl Exchange {
    /// Starts over, because the peer may have dropped what it was sent. `everything` is the whole table.
    pub(in crate::gossip) fn restart(&mut self, everything: Changes) {
        self.state = SyncState::Down;
        self.unannounced = everything;
        self.in_flight = InFlight::default();
        self.is_peer_sync_unanswered = self.peer_sync != 0;
    }

    pub(in crate::gossip) fn handle_peer_sync(&mut self, number: u32) {
        self.peer_sync = number;
        self.is_peer_sync_unanswered = true;
    }

    /// The number of the peer's Sync, if that is still to be answered.
    pub(in crate::gossip) fn unanswered_sync(&self) -> Option<u32> {
        self.is_peer_sync_unanswered.then_some(self.peer_sync)
    }

    pub(in crate::gossip) fn unannounced(&self) -> &Changes {
        &self.unannounced
    }

    pub(in crate::gossip) fn add_unannounced(&mut self, changes: &Changes) {
        self.unannounced.extend(changes);
    }

    /// The peer was sent these items, and more are left.
    pub(in crate::gossip) fn handle_announced_part(&mut self, items: &[Item]) {
        for item in items {
            self.unannounced.remove(item);
        }
    }

    /// The peer was sent everything, together with the answer to its Sync.
    pub(in crate::gossip) fn handle_announced_all(&mut self) {
        self.unannounced = Changes::default();
        self.is_peer_sync_unanswered = false;
    }

    /// If a message is on its way to the peer, returns a number up to which the following ones are too.
    pub(in crate::gossip) fn in_flight_up_to(&self, serial: Serial) -> Option<u64> {
        if self.has(serial) { None } else { self.in_flight.end_of_run(serial) }
    }

    /// A push was taken out of the outbox again.
    pub(in crate::gossip) fn handle_withdrawn(&mut self, serial: Serial) {
        self.in_flight.remove(serial);
        if let Some(claim) = self.claims.get_mut(&serial.origin) {
            claim.withdrawn = claim.withdrawn.max(serial.number);
        }
    }

    /// Whether the peer has yet to ask for the last withdrawn message, and that comes before this one.
    pub(in crate::gossip) fn lacks_withdrawn(&self, Serial { origin, number }: Serial) -> bool {
        let Some(claim) = self.claims.get(&origin) else { return false };
        let is_hole = claim.count.have < claim.withdrawn && claim.withdrawn < number;
        is_hole && self.in_flight.end_of_run(Serial { origin, number: claim.withdrawn }).is_none()
    }

    /// Keeps the peer's Want until it can be answered. It replaces an earlier one.
    pub(in crate::gossip) fn set_peer_want(&mut self, ranges: Vec<Range>) {
        self.peer_want = Some(ranges);
    }

    pub(in crate::gossip) fn take_peer_want(&mut self) -> Option<Vec<Range>> {
        self.peer_want.take()
    }
}

/// Asking the peer for messages, with one request at a time.
impl Exchange {
    /// Whether the peer may be sent a request now.
    pub(in crate::gossip) fn can_be_asked(&self, now: Millis) -> bool {
        self.is_live() && self.request.is_none() && now >= self.backoff_until
    }

    /// How many requests in a row have brought nothing.
    pub(in crate::gossip) fn failures(&self) -> u32 {
        self.failures
    }

    /// Whether the last [`MAX_FAILURES`] requests have all brought nothing.
    pub(in crate::gossip) fn is_failing(&self) -> bool {
        self.failures >= MAX_FAILURES
    }

    /// Whether the last request has brought something, and none has timed out lately.
    pub(in crate::gossip) fn is_reliable(&self, now: Millis) -> bool {
        self.failures == 0 && now >= self.probation_until
    }

    /// What the open request asks for.
    pub(in crate::gossip) fn requested(&self) -> &[Range] {
        self.request.as_ref().map_or(&[], |request| &request.ranges)
    }

    /// When the open request was sent.
    pub(in crate::gossip) fn requested_at(&self) -> Option<Millis> {
        self.request.as_ref().map(|request| request.sent_at)
    }

    /// When the open request times out, or else when the backoff ends.
    pub(in crate::gossip) fn next_deadline(&self, now: Millis) -> Option<Millis> {
        match &self.request {
            Some(request) => Some(request.deadline),
            None => (self.backoff_until > now).then_some(self.backoff_until),
        }
    }

    pub(in crate::gossip) fn begin_request(&mut self, ranges: Vec<Range>, round_trip: &RoundTrip, now: Millis) {
        let deadline = now.after(self.with_backoff(round_trip.page_timeout_ms()));
        self.request = Some(Request { ranges, sent_at: now, has_first_page: false, deadline, progress_at: None });
    }

    /// A page of the answer has come. The first one measures the round trip.
    pub(in crate::gossip) fn handle_page(&mut self, round_trip: &mut RoundTrip, now: Millis) {
        let Some(request) = &mut self.request else { return };
        if !request.has_first_page {
            request.has_first_page = true;
            round_trip.update(now.since(request.sent_at));
        }
    }

    /// The answer has brought something, or what it asks for has come in another way.
    pub(in crate::gossip) fn handle_progress(&mut self, now: Millis) {
        if let Some(request) = &mut self.request {
            request.progress_at = Some(now);
        }
    }

    /// The last page of the answer has come.
    pub(in crate::gossip) fn finish_request(&mut self, round_trip: &RoundTrip, now: Millis) {
        let Some(request) = self.request.take() else { return };
        if request.progress_at.is_some() {
            self.failures = 0;
        } else {
            self.back_off(round_trip, now);
        }
    }

    /// Gives the open request up if it is overdue. Until the link stalls, the answer may wait behind other messages.
    pub(in crate::gossip) fn expire_request(&mut self, round_trip: &RoundTrip, stalls_at: Millis, now: Millis) {
        let Some(request) = &mut self.request else { return };
        let page_limit = request.progress_at.unwrap_or(request.sent_at).after(MAX_PAGE_MS);
        let limit = page_limit.min(request.sent_at.after(MAX_REQUEST_MS)).after(4 * round_trip.min_ms());
        if request.has_first_page || now >= self.probation_until {
            request.deadline = request.deadline.max(stalls_at.min(limit));
        }
        if request.deadline <= now {
            self.probation_until = now.after(PROBATION_MS);
            self.request = None;
            self.back_off(round_trip, now);
        }
    }

    fn back_off(&mut self, round_trip: &RoundTrip, now: Millis) {
        self.failures = self.failures.saturating_add(1);
        // The plain timeout grows with the queues, and would keep a full link from being asked for half a minute.
        self.backoff_until = now.after(self.with_backoff(round_trip.push_timeout_ms()));
    }

    /// Doubles a time for each failure.
    fn with_backoff(&self, ms: u64) -> u64 {
        ms << self.failures.min(MAX_FAILURES)
    }
}
