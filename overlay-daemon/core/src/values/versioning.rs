//! Which version a write gets at a daemon.
//!
//! A client repeats a request that has no answer, and the first attempt can still arrive later. If a daemon gave each
//! attempt a new version, the late one would undo what was written meanwhile. So a daemon stores a write only with a clock
//! that its client knows already, and every further attempt carries the same clock. A late one is then an ordinary older
//! entry, and loses.
//!
//! A replace takes its clock even earlier, before its source reads the original. If a purge passes that clock meanwhile, the
//! replace is *lifted*: it still wins only over what is older than its clock, but its entries are stored just above the
//! fence. The daemon has every write up to the fence, so that changes no order among single writes. To another replace,
//! however, these entries look as if they were written after it began. So of two overlapping replaces only one is lifted.
//! Each first *claims* that in a note, and waits for an agreement on the fence, which brings it all other claims.

use super::client_record::Scope;
use super::clock::MAX_SKEW_MS;
use super::entry::{Entry, Kind, Version};
use super::notes::{Note, PrefixClocks};
use super::stage::{Clocks, Stage};
use super::table::{REPLACE_MS, Rules, Table};
use super::write_record::{Commit, Intent};
use crate::identity::TopicFilter;
use crate::status::{Refusal, Rejection, Status};

/// A clock that a client proposes may be this much behind the daemon's.
const MAX_PROPOSAL_AGE_MS: u64 = 50;

pub(super) const OUTDATED: Rejection =
    Rejection::new(Status::Conflict, "take a new version, read the source again, and replace with that");

/// What a daemon does with a commit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Decision {
    Store(Clocks),
    /// The write has had its effect with this clock, or has lost to later ones. There is nothing to store.
    Done(u64),
    Offer(u64),
    /// A replace must be lifted. Spread its claim, raise the fence, and wait.
    Claim,
    /// Decide again when the purge that is under way has ended.
    Wait,
}

/// Decides about one request.
#[derive(Clone, Copy)]
pub(super) struct Versioning<'a> {
    pub(super) table: &'a Table,
    pub(super) rules: Rules<'a>,
}

fn first_clock_after(unix_ms: u64) -> u64 {
    Version::clock_at(unix_ms.saturating_add(1))
}

impl Versioning<'_> {
    /// The clock that this daemon would give a new write now.
    pub(super) fn clock_for(self, stage: &Stage) -> u64 {
        self.next_clock(self.lowest(stage))
    }

    pub(super) fn decide(self, stage: &Stage, commit: Commit) -> Result<Decision, Refusal> {
        if let Scope::Replace(prefix) = &stage.scope {
            return self.decide_replace(stage, prefix, commit.clock);
        }
        if let Some(clock) = self.earlier_clock(stage) {
            // A receipt comes behind all entries of its request, but the first entry may have come alone.
            let is_whole = self.table.notes().receipt(stage.tag()).is_some() || self.is_fenced(stage, clock);
            return Ok(if is_whole { Decision::Done(clock) } else { Decision::Store(Clocks::at(clock)) });
        }
        let lowest = self.lowest(stage);
        if commit.clock > self.max_client_clock(lowest) {
            return Ok(Decision::Offer(self.next_clock(lowest)));
        }
        let is_recent = Version::ms_of(commit.clock) + MAX_PROPOSAL_AGE_MS >= self.rules.now_ms;
        Ok(match commit.intent {
            Intent::Propose if is_recent && commit.clock >= lowest => Decision::Store(Clocks::at(commit.clock)),
            Intent::Insist if !self.is_fenced(stage, commit.clock) => Decision::Store(Clocks::at(commit.clock)),
            Intent::Insist if self.has_lost(stage, commit.clock) => Decision::Done(commit.clock),
            Intent::Ask | Intent::Propose | Intent::Insist => {
                Decision::Offer(self.next_clock(lowest).max(commit.clock))
            }
        })
    }

    /// Whether a replace or a purge has passed the clock of a write.
    pub(super) fn is_overtaken(self, stage: &Stage, decision: Decision) -> bool {
        let is_cut_off = |clock: u64| stage.drafts().iter().any(|it| clock < self.table.notes().cutoff(it.key_bytes()));
        match decision {
            Decision::Store(clocks) => is_cut_off(clocks.order),
            Decision::Done(clock) => {
                matches!(stage.scope, Scope::Replace(_)) || self.is_fenced(stage, clock) || is_cut_off(clock)
            }
            Decision::Offer(_) | Decision::Claim | Decision::Wait => false,
        }
    }

    /// The clock for a source that is about to read, and the note that keeps the tombstones which it will need.
    pub(super) fn begin(self, prefix: &TopicFilter, at_least: u64) -> (u64, Option<Note>) {
        let known = self.table.notes().prefix(prefix).unwrap_or_default();
        let lifted_ms = self.table.notes().overlapping(prefix).map(|other| other.lifted_ms).max().unwrap_or(0);
        let times = [self.table.fence_ms(), self.table.horizon.remembers_since_ms(), known.outdated_ms, lifted_ms];
        let lowest = times.into_iter().map(first_clock_after).fold(self.lowest_for_prefix(prefix), u64::max);
        let wanted = if at_least <= self.max_client_clock(lowest) { at_least } else { 0 };
        let clock = self.next_clock(lowest).max(wanted);
        let is_reading = known.cutoff < known.begun && self.rules.now_ms < Version::ms_of(known.begun) + REPLACE_MS;
        let is_noted = !is_reading && self.unsettled_cutoff(prefix).is_none();
        let note =
            is_noted.then(|| Note::Prefix(prefix.clone(), PrefixClocks { begun: clock, ..PrefixClocks::default() }));
        (clock, note)
    }

    /// The clock of the cutoff that would be forgotten for a note on this prefix, if a late write could still need it.
    pub(super) fn unsettled_cutoff(self, prefix: &TopicFilter) -> Option<u64> {
        let (_, displaced) = self.table.notes().displaced_by(prefix)?;
        Some(displaced.cutoff).filter(|cutoff| Version::ms_of(*cutoff) > self.table.purge().released().version_ms)
    }

    fn decide_replace(self, stage: &Stage, prefix: &TopicFilter, clock: u64) -> Result<Decision, Refusal> {
        let outdated = |why: &str| Err(Refusal(OUTDATED, format!(": {why}")));
        let began_ms = Version::ms_of(clock);
        let is_forgotten = |entry: &Entry| entry.kind() == Kind::Forgotten && entry.version().clock >= clock;
        if began_ms <= self.table.horizon.remembers_since_ms() || self.table.store().matching(prefix).any(is_forgotten)
        {
            return outdated("the mesh may have forgotten a write since this version was taken");
        }
        if let Some(stored) = self.table.notes().receipt(stage.tag()) {
            return Ok(Decision::Done(stored));
        }
        if clock > self.max_client_clock(self.lowest_for_prefix(prefix).max(self.above_horizon())) {
            return outdated("this version is ahead of the mesh's clock");
        }
        let known = self.table.notes().prefix(prefix);
        if known.is_some_and(|known| known.cutoff == clock) {
            return outdated("this version was used for other keys or contents already");
        }
        let outdated_ms = known.map_or(self.table.fence_ms(), |known| known.outdated_ms);
        if began_ms <= outdated_ms || began_ms.saturating_add(self.rules.replace_memory_ms()) < self.rules.now_ms {
            return outdated("the mesh no longer knows which keys were deleted since this version was taken");
        }
        let is_lifted = began_ms <= self.table.fence_ms();
        let conflicts = |other: PrefixClocks| other.lifted_ms >= began_ms || is_lifted && other.claimed > clock;
        if self.table.notes().overlapping(prefix).any(conflicts) {
            return outdated("another source has replaced some of these keys since this version was taken");
        }
        Ok(if !is_lifted {
            Decision::Store(Clocks::at(clock))
        } else if self.table.purge().is_under_way() {
            Decision::Wait
        } else if known.is_none_or(|known| known.claimed < clock) {
            Decision::Claim
        } else {
            Decision::Store(Clocks { order: clock, stored: first_clock_after(self.table.fence_ms()) })
        })
    }

    /// The clock of a request that was stored before.
    pub(super) fn earlier_clock(self, stage: &Stage) -> Option<u64> {
        let tag = stage.tag();
        let first_key = stage.drafts().first().map(Entry::key_bytes);
        let is_remembered =
            |clock: &u64| Version::ms_of(*clock).saturating_add(self.rules.limits.tombstone_ms) > self.rules.now_ms;
        let receipt = self.table.notes().receipt(tag).filter(is_remembered);
        let clock = receipt.or_else(|| self.table.clock_of(first_key?, tag))?;
        // What the mesh has forgotten of it is written anew.
        let is_forgotten = |draft: &Entry| {
            let held = self.table.store().get(draft.key_bytes());
            held.is_some_and(|held| held.kind() == Kind::Forgotten && held.version().clock == clock)
        };
        (Version::ms_of(clock) > stage.stale_ms && !stage.drafts().iter().any(is_forgotten)).then_some(clock)
    }

    fn is_fenced(self, stage: &Stage, clock: u64) -> bool {
        Version::ms_of(clock) <= self.table.fence_ms().max(stage.stale_ms)
    }

    /// Whether every key of a write has this version or a later one already.
    fn has_lost(self, stage: &Stage, clock: u64) -> bool {
        let has_lost = |draft: &Entry| {
            let held = self.table.store().get(draft.key_bytes());
            held.is_some_and(|held| held.version().clock >= clock)
                || clock < self.table.notes().cutoff(draft.key_bytes())
        };
        stage.scope == Scope::Keys && stage.drafts().iter().all(has_lost)
    }

    /// The lowest clock with which a write wins over everything that this daemon has.
    fn lowest(self, stage: &Stage) -> u64 {
        let mut lowest = first_clock_after(self.table.fence_ms().max(stage.stale_ms));
        // Readers take an older version for one that the mesh has forgotten.
        if self.above_horizon() <= Version::clock_at(self.rules.now_ms + MAX_SKEW_MS) {
            lowest = lowest.max(self.above_horizon());
        }
        for draft in stage.drafts() {
            lowest = lowest.max(self.lowest_for_key(draft.key_bytes()));
        }
        match &stage.scope {
            Scope::Keys => lowest,
            Scope::Complete(source) => lowest.max(self.lowest_for_key(source.as_str().as_bytes())),
            Scope::Replace(prefix) | Scope::Delete(prefix) => lowest.max(self.lowest_for_prefix(prefix)),
        }
    }

    fn above_horizon(self) -> u64 {
        first_clock_after(self.table.horizon.remembers_since_ms())
    }

    fn lowest_for_key(self, key: &[u8]) -> u64 {
        let held = self.table.store().get(key).map_or(0, |held| held.version().clock);
        let clocks = self.table.notes().covering(key).map(|(_, clocks)| clocks.last_clock());
        clocks.fold(held, u64::max).saturating_add(1)
    }

    fn lowest_for_prefix(self, prefix: &TopicFilter) -> u64 {
        let overlaps = |other: &TopicFilter| prefix.covers(other) || other.covers(prefix);
        let entries = self.table.store().matching(prefix);
        let sources = self.rules.limits.sources.iter().filter(|source| overlaps(source));
        let marks = sources.filter_map(|source| self.table.store().get(source.as_str().as_bytes()));
        let noted = self.table.notes().overlapping(prefix).map(PrefixClocks::last_clock);
        let clocks = entries.chain(marks).map(|entry| entry.version().clock);
        clocks.chain(noted).max().unwrap_or(0).saturating_add(1)
    }

    fn next_clock(self, lowest: u64) -> u64 {
        lowest.max(Version::clock_at(self.rules.now_ms))
    }

    /// The highest clock that a client may choose. With a higher one, it could keep others from writing a key.
    fn max_client_clock(self, lowest: u64) -> u64 {
        let ahead = Version::clock_at(self.rules.now_ms.saturating_add(2 * MAX_SKEW_MS));
        ahead.max(lowest.saturating_add(Version::clock_at(1)))
    }
}
