//! Decides which version a write gets, so that a repeated request never undoes a later write.
//!
//! A daemon stores a write only with a clock that its client knows already: `records::write_record` says why. `decide`
//! chooses whether to store the write or to offer another clock, and `commit` carries the decision out.
//!
//! # Slow replaces
//!
//! A replace takes its clock before its source reads its input. Suppose that it takes the clock 100, and that a purge
//! raises the fence to 130 while the source reads. No entry with the clock 100 may be stored any more. The replace is
//! then *lifted*: it still wins only over entries older than 100, but its own are stored with the clock 131. The daemon
//! has every write up to the fence, so this changes no order among single writes.
//!
//! To an overlapping replace with the clock 110, however, those entries would look like later writes. So only one of
//! two overlapping replaces may be lifted. Each first *claims* the lift in a note, and waits for an agreement on the
//! fence, which brings it all other claims.

use overlay_protocol::identity::TopicFilter;
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;
use overlay_protocol::values::model::bounds::MAX_SKEW_MS;
use overlay_protocol::values::model::entry::{Entry, Kind, Version};
use overlay_protocol::values::model::filters::overlap;
use overlay_protocol::values::records::client_record::Scope;
use overlay_protocol::values::records::write_record::{Commit, Intent};

use super::stage::{StagedWrite, WriteClocks};
use crate::values::storage::notes::{Note, PrefixClocks};
use crate::values::storage::table::{MAX_REPLACE_MS, TableContext, ValueTable};

/// A clock that a client proposes may be this much behind the daemon's.
const MAX_PROPOSAL_AGE_MS: u64 = 50;

const OUTDATED: Rejection =
    Rejection::new(Status::Conflict, "take a new version, read the source again, and replace with that");

/// The refusal of a replace whose version can no longer be used.
pub(crate) fn outdated(reason: &str) -> Refusal {
    Refusal(OUTDATED, format!(": {reason}"))
}

/// What a daemon does with a commit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Decision {
    /// Store the write.
    Store(WriteClocks),
    /// Store nothing, and accept the write. It has had its effect with this clock, or has lost to later writes.
    Done(u64),
    /// Store nothing, and offer the client this clock.
    Offer(u64),
    /// A replace must be lifted. Spread its claim, raise the fence, and wait.
    Claim,
    /// Decide again when the purge that is under way has ended.
    Wait,
}

/// The beginning of a replace.
#[derive(Debug)]
pub(crate) struct BegunReplace {
    pub(crate) clock: u64,
    /// The note that keeps the tombstones which the replace will need. None if an earlier note keeps them already, or
    /// if there is no room for a note.
    pub(crate) note: Option<Note>,
}

/// Decides about one request. It changes nothing.
#[derive(Clone, Copy)]
pub(crate) struct Versioning<'a> {
    pub(crate) table: &'a ValueTable,
    pub(crate) cx: TableContext<'a>,
}

/// The lowest clock of the next millisecond.
fn first_clock_after(unix_ms: u64) -> u64 {
    Version::clock_at(unix_ms.saturating_add(1))
}

impl Versioning<'_> {
    /// Decides about a commit. Only a replace can be refused, because it can't take a new clock without reading again.
    pub(crate) fn decide(self, staged: &StagedWrite, commit: Commit) -> Result<Decision, Refusal> {
        if let Scope::Replace(prefix) = &staged.scope {
            return self.decide_replace(staged, prefix, commit.clock);
        }
        match self.earlier_clock(staged) {
            Some(clock) => Ok(self.decide_repetition(staged, clock)),
            None => Ok(self.decide_new(staged, commit)),
        }
    }

    /// Decides about a request that some daemon has stored with this clock before.
    fn decide_repetition(self, staged: &StagedWrite, clock: u64) -> Decision {
        // A receipt or a fence arrives only after all entries of the request. Without either, some entries may still be
        // missing here, so the write is stored again.
        let has_all_entries = self.table.notes().receipt(staged.tag()).is_some() || self.is_fenced(staged, clock);
        if has_all_entries { Decision::Done(clock) } else { Decision::Store(WriteClocks::at(clock)) }
    }

    /// Decides about a request that this daemon does not know as stored.
    fn decide_new(self, staged: &StagedWrite, commit: Commit) -> Decision {
        let Commit { intent, clock } = commit;
        let lowest = self.lowest_winning_clock(staged);
        if clock > self.max_client_clock(lowest) {
            // The clock is too far ahead, whatever the intent.
            return Decision::Offer(self.now_or_later(lowest));
        }
        let is_recent = Version::ms_of(clock) + MAX_PROPOSAL_AGE_MS >= self.cx.now_ms;
        match intent {
            // A proposal is taken only if the daemon could have offered this clock just now.
            Intent::Propose if is_recent && clock >= lowest => Decision::Store(WriteClocks::at(clock)),
            // A settled clock is kept, even if the write then loses to a later one.
            Intent::Insist if !self.is_fenced(staged, clock) => Decision::Store(WriteClocks::at(clock)),
            // The clock is too old to be stored. If every key has a later write, storing would change nothing anyway.
            Intent::Insist if self.has_lost(staged, clock) => Decision::Done(clock),
            // The offer is never below the client's clock, which reflects what the client has written or seen.
            Intent::Ask | Intent::Propose | Intent::Insist => Decision::Offer(self.now_or_later(lowest).max(clock)),
        }
    }

    /// Whether a replace or a purge has passed the clock of a write. Its entries may then have lost without a trace.
    pub(crate) fn is_overtaken(self, staged: &StagedWrite, decision: Decision) -> bool {
        let is_any_cut_off = |clock: u64| staged.drafts().iter().any(|draft| self.table.is_cut_off(draft, clock));
        match decision {
            Decision::Store(clocks) => is_any_cut_off(clocks.order),
            Decision::Done(clock) => {
                matches!(staged.scope, Scope::Replace(_)) || self.is_fenced(staged, clock) || is_any_cut_off(clock)
            }
            Decision::Offer(_) | Decision::Claim | Decision::Wait => false,
        }
    }

    /// Chooses the clock for a source that is about to read. `at_least` is the lowest clock that the client wants,
    /// given what it has written or seen. It is ignored if it is far ahead.
    pub(crate) fn begin_replace(self, prefix: &TopicFilter, at_least: u64) -> BegunReplace {
        let known = self.table.notes().prefix(prefix).unwrap_or_default();
        let overlapping = self.table.notes().overlapping(prefix);
        let lifted_ms = overlapping.map(|other| other.lifted_ms).max().unwrap_or(0);
        // `decide_replace` refuses or lifts a clock up to any of these times.
        let unusable_ms =
            self.table.fence_ms().max(self.table.horizon.remembers_since_ms()).max(known.outdated_ms).max(lifted_ms);
        let lowest = self.lowest_for_prefix(prefix).max(first_clock_after(unusable_ms));
        let mut clock = self.now_or_later(lowest);
        if at_least <= self.max_client_clock(lowest) {
            clock = clock.max(at_least);
        }

        // The note's `begun` keeps later tombstones under the prefix from purges, for `MAX_REPLACE_MS` at most. If an
        // earlier replace is still unfinished, its note protects this one too. A new note would move `begun` forward,
        // and end the protection of the earlier replace.
        let is_another_source_reading =
            known.awaits_replace() && self.cx.now_ms < Version::ms_of(known.begun) + MAX_REPLACE_MS;
        if is_another_source_reading || self.endangered_cutoff(prefix).is_some() {
            return BegunReplace { clock, note: None };
        }
        let clocks = PrefixClocks { begun: clock, ..PrefixClocks::default() };
        BegunReplace { clock, note: Some(Note::Prefix(prefix.clone(), clocks)) }
    }

    /// The cutoff that a note on this prefix would evict, if it is still needed to delete late writes.
    ///
    /// A cutoff is needed until the daemons have agreed on a fence at or above it, the *released* fence. That fence
    /// then refuses every write that the cutoff would delete.
    pub(crate) fn endangered_cutoff(self, prefix: &TopicFilter) -> Option<u64> {
        let (_, evicted) = self.table.notes().evicted_for(prefix)?;
        let is_needed = Version::ms_of(evicted.cutoff) > self.table.purge().released().version_ms;
        is_needed.then_some(evicted.cutoff)
    }

    /// Decides about a replace, whose clock comes from `begin_replace`. See "Slow replaces" at the top of this file.
    fn decide_replace(self, staged: &StagedWrite, prefix: &TopicFilter, clock: u64) -> Result<Decision, Refusal> {
        // The source's input may predate the lost write, so the replace could bring back an older value.
        if self.may_have_forgotten_since(prefix, clock) {
            return Err(outdated("the mesh may have lost a write since this version was taken"));
        }
        // A receipt shows that this is the repetition of a replace that is stored already.
        if let Some(stored) = self.table.notes().receipt(staged.tag()) {
            return Ok(Decision::Done(stored));
        }
        self.check_replace_clock(prefix, clock)?;

        let began_ms = Version::ms_of(clock);
        let needs_lift = began_ms <= self.table.fence_ms();
        // The entries of a replace that was lifted past this clock would look like later writes. Of two claims, the
        // higher clock wins.
        let conflicts = |other: PrefixClocks| {
            let was_lifted_past_this = other.lifted_ms >= began_ms;
            let has_later_claim = needs_lift && other.claimed > clock;
            was_lifted_past_this || has_later_claim
        };
        if self.table.notes().overlapping(prefix).any(conflicts) {
            return Err(outdated("another source has replaced some of these keys since this version was taken"));
        }
        let has_claimed = self.table.notes().prefix(prefix).is_some_and(|known| known.claimed >= clock);
        // A lift takes several calls: `Claim` starts an agreement, `Wait` lasts while any is under way, then `Store`.
        let decision = if !needs_lift {
            Decision::Store(WriteClocks::at(clock))
        } else if self.table.purge().is_under_way() {
            Decision::Wait
        } else if !has_claimed {
            Decision::Claim
        } else {
            Decision::Store(WriteClocks { order: clock, stored: first_clock_after(self.table.fence_ms()) })
        };
        Ok(decision)
    }

    /// Whether the mesh may have lost a write under the prefix that is later than this clock.
    fn may_have_forgotten_since(self, prefix: &TopicFilter, clock: u64) -> bool {
        let is_forgotten = |entry: &Entry| entry.kind() == Kind::Forgotten && entry.version().clock >= clock;
        Version::ms_of(clock) <= self.table.horizon.remembers_since_ms()
            || self.table.store().matching(prefix).any(is_forgotten)
    }

    /// Refuses the clock of a replace if it is from the future, was used before, or is too old.
    fn check_replace_clock(self, prefix: &TopicFilter, clock: u64) -> Result<(), Refusal> {
        let lowest = self.lowest_for_prefix(prefix).max(self.first_remembered_clock());
        if clock > self.max_client_clock(lowest) {
            return Err(outdated("this version is ahead of the mesh's clock"));
        }
        let known = self.table.notes().prefix(prefix);
        // A replace with this clock is stored, and the caller has found no receipt that shows it to be this request.
        if known.is_some_and(|known| known.cutoff == clock) {
            return Err(outdated("this version was used for other keys or contents already"));
        }
        let began_ms = Version::ms_of(clock);
        // Without a note, any tombstone up to the fence may be gone.
        let outdated_ms = known.map_or(self.table.fence_ms(), |known| known.outdated_ms);
        let has_note_expired = began_ms.saturating_add(self.cx.prefix_note_lifetime_ms()) < self.cx.now_ms;
        if began_ms <= outdated_ms || has_note_expired {
            return Err(outdated("the mesh no longer knows which keys were deleted since this version was taken"));
        }
        Ok(())
    }

    /// The clock with which this request was stored before. None if it is new, or has to be written anew.
    pub(crate) fn earlier_clock(self, staged: &StagedWrite) -> Option<u64> {
        // Not every request leaves a receipt. But its first entry has the request's tag, and the table may know that.
        let clock = match self.unexpired_receipt(staged.tag()) {
            Some(clock) => clock,
            None => self.table.clock_of(staged.drafts().first()?.key_bytes(), staged.tag())?,
        };
        // If the mesh has lost any of it since, the repetition counts as a new write.
        let is_forgotten = |draft: &Entry| {
            let held = self.table.store().get(draft.key_bytes());
            held.is_some_and(|held| held.kind() == Kind::Forgotten && held.version().clock == clock)
        };
        if Version::ms_of(clock) <= staged.stale_ms || staged.drafts().iter().any(is_forgotten) {
            return None;
        }
        Some(clock)
    }

    /// The clock in the receipt with this tag. A receipt counts for as long as a tombstone stays.
    fn unexpired_receipt(self, tag: u64) -> Option<u64> {
        let clock = self.table.notes().receipt(tag)?;
        let expires_ms = Version::ms_of(clock).saturating_add(self.cx.limits.tombstone_ms);
        (self.cx.now_ms < expires_ms).then_some(clock)
    }

    /// Whether a clock is too old for the write to be stored with it.
    fn is_fenced(self, staged: &StagedWrite, clock: u64) -> bool {
        Version::ms_of(clock) <= self.table.fence_ms().max(staged.stale_ms)
    }

    /// Whether storing a write with this clock would change nothing, because each of its keys has something later.
    fn has_lost(self, staged: &StagedWrite, clock: u64) -> bool {
        let has_lost = |draft: &Entry| {
            let held = self.table.store().get(draft.key_bytes());
            held.is_some_and(|held| held.version().clock >= clock) || self.table.is_cut_off(draft, clock)
        };
        staged.scope == Scope::Keys && staged.drafts().iter().all(has_lost)
    }

    /// The lowest clock with which a write wins over everything that this daemon has.
    fn lowest_winning_clock(self, staged: &StagedWrite) -> u64 {
        let mut lowest = first_clock_after(self.table.fence_ms().max(staged.stale_ms));
        // The clock must be above the horizon, or readers would take the write for one that the mesh has lost. A
        // horizon that is more than the allowed clock skew ahead is ignored.
        if self.first_remembered_clock() <= Version::clock_at(self.cx.now_ms + MAX_SKEW_MS) {
            lowest = lowest.max(self.first_remembered_clock());
        }
        for draft in staged.drafts() {
            lowest = lowest.max(self.lowest_for_key(draft.key_bytes()));
        }
        match &staged.scope {
            Scope::Keys => lowest,
            // The source's prefix is the key of its mark.
            Scope::Complete(source) => lowest.max(self.lowest_for_key(source.as_str().as_bytes())),
            Scope::Replace(prefix) | Scope::Delete(prefix) => lowest.max(self.lowest_for_prefix(prefix)),
        }
    }

    /// The first clock after the horizon. The mesh has lost no write from this clock on.
    fn first_remembered_clock(self) -> u64 {
        first_clock_after(self.table.horizon.remembers_since_ms())
    }

    /// The first clock above the key's entry, and above the replaces of all its prefixes.
    fn lowest_for_key(self, key: &[u8]) -> u64 {
        let of_entry = self.table.store().get(key).map_or(0, |held| held.version().clock);
        let of_replaces = self.table.notes().covering(key).map(|(_, clocks)| clocks.last_clock()).max().unwrap_or(0);
        of_entry.max(of_replaces).saturating_add(1)
    }

    /// The first clock above all entries, marks and replaces that share a key with the prefix.
    fn lowest_for_prefix(self, prefix: &TopicFilter) -> u64 {
        let entries = self.table.store().matching(prefix);
        let sources = self.cx.limits.source_prefixes().filter(|source| overlap(prefix, source));
        let marks = sources.filter_map(|source| self.table.store().get(source.as_str().as_bytes()));
        let of_entries = entries.chain(marks).map(|entry| entry.version().clock).max().unwrap_or(0);
        let of_replaces = self.table.notes().overlapping(prefix).map(PrefixClocks::last_clock).max().unwrap_or(0);
        of_entries.max(of_replaces).saturating_add(1)
    }

    /// The present clock, or `lowest` if that is higher.
    fn now_or_later(self, lowest: u64) -> u64 {
        lowest.max(Version::clock_at(self.cx.now_ms))
    }

    /// The highest clock that a client may choose. With a higher one, it could keep others from writing a key.
    fn max_client_clock(self, lowest: u64) -> u64 {
        let a_minute_ahead = Version::clock_at(self.cx.now_ms.saturating_add(2 * MAX_SKEW_MS));
        // `lowest` may itself be more than a minute ahead. The clock that the daemon offers must still be allowed.
        let a_millisecond_above_lowest = lowest.saturating_add(Version::clock_at(1));
        a_minute_ahead.max(a_millisecond_above_lowest)
    }
}
