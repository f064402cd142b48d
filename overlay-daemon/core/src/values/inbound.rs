//! What comes from one peer: which records are expected, and when they are acknowledged.

use super::entry::Entry;
use super::peer_record::Progress;
use crate::time::Millis;

/// Records that a peer may send before the first of them is acknowledged.
pub(super) const WINDOW: u64 = 16;
/// Marks that may wait for the end of what a peer has to send. Further ones come again with the next comparison.
const MAX_MARKS: usize = 256;
/// A daemon is behind if a peer has had more to send for this long.
const MAX_LAG_MS: u64 = 5_000;
/// After this time already, it tells the mesh that entries are held up.
const HOLDUP_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Inbound {
    /// How many comparisons this daemon has asked for.
    comparisons: u32,
    /// When it has last done so.
    compared_at: Millis,
    /// The number of the next record. None while a comparison is owed.
    expected: Option<u64>,
    /// Records since the last acknowledgement.
    unacknowledged: u64,
    owes_ack: bool,
    /// A mark counts only once everything has come that its sender had, so that it cannot overtake its keys.
    marks: Vec<Entry>,
    /// Since when the peer has had more to send.
    open_since: Option<Millis>,
    /// What the peer said when it last had no more entries to send.
    progress: Option<Progress>,
}

impl Inbound {
    pub(super) fn progress(&self) -> Option<Progress> {
        self.progress
    }

    pub(super) fn is_lagging(&self, now: Millis) -> bool {
        self.open_since.is_some_and(|since| now.since(since) > MAX_LAG_MS)
    }

    pub(super) fn is_held_up(&self, now: Millis) -> bool {
        self.open_since.is_some_and(|since| now.since(since) > HOLDUP_MS)
    }

    /// Records may have been lost, or it is time to compare again.
    pub(super) fn restart(&mut self) {
        (self.expected, self.unacknowledged, self.owes_ack) = (None, 0, false);
        self.marks.clear();
    }

    pub(super) fn owes_comparison(&self) -> bool {
        self.expected.is_none()
    }

    pub(super) fn has_compared(&self) -> bool {
        self.comparisons > 0
    }

    /// The first number of the next comparison.
    pub(super) fn next_first(&self) -> u64 {
        u64::from(self.comparisons.wrapping_add(1)) << 32
    }

    /// When the comparison was asked for that this record begins to answer, if it does.
    pub(super) fn asked_at(&self, number: u64) -> Option<Millis> {
        let first = u64::from(self.comparisons) << 32;
        (number == first && self.expected == Some(first)).then_some(self.compared_at)
    }

    /// Whether the peer has answered the last comparison in full, which is at least `ms` old.
    pub(super) fn is_idle_for(&self, ms: u64, now: Millis) -> bool {
        let is_answered = self.expected.is_some_and(|number| self.asked_at(number).is_none());
        is_answered && self.open_since.is_none() && now.since(self.compared_at) >= ms
    }

    pub(super) fn handle_comparison_sent(&mut self, now: Millis) {
        self.compared_at = now;
        (self.expected, self.comparisons) = (Some(self.next_first()), self.comparisons.wrapping_add(1));
    }

    /// Whether a record is the next one. The entries of any other are as good, but it says nothing about what has come.
    pub(super) fn accept(&mut self, number: u64, wants_ack: bool, now: Millis) -> bool {
        if self.expected != Some(number) {
            if self.expected.is_some_and(|expected| expected < number) {
                self.restart();
            }
            return false;
        }
        (self.expected, self.unacknowledged) = (number.checked_add(1), self.unacknowledged + 1);
        self.owes_ack |= wants_ack || self.unacknowledged >= WINDOW / 2;
        self.open_since.get_or_insert(now);
        true
    }

    pub(super) fn hold(&mut self, mark: Entry) {
        self.marks.extend((self.marks.len() < MAX_MARKS).then_some(mark));
    }

    /// The peer has no more entries to send. Returns its marks.
    pub(super) fn handle_progress(&mut self, progress: Progress) -> Vec<Entry> {
        (self.progress, self.open_since) = (Some(progress), None);
        std::mem::take(&mut self.marks)
    }

    /// The number to acknowledge now.
    pub(super) fn due_ack(&self) -> Option<u64> {
        self.expected.filter(|_| self.owes_ack).map(|expected| expected - 1)
    }

    pub(super) fn handle_ack_sent(&mut self) {
        (self.unacknowledged, self.owes_ack) = (0, false);
    }
}
