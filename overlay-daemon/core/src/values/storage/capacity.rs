//! Decides whether a write fits into the limits of a daemon, and which tombstones can be evicted if it does not.
//!
//! A cache would evict old values for new ones. That would make their keys absent, so here the new write is refused
//! instead. Only tombstones (see `purge`) and reports (see `report_shares`) are removed for room.
//!
//! `Growth` adds up what a write would change, and yields its *shortfall*: the amount that must be freed first. The
//! caller in `server/tenants.rs` then starts a purge with `choose_tombstones`, or refuses the write with `no_room`.
//!
//! The limits are the settings `values.maxKeys` and `values.memory`.

use std::iter::Sum;
use std::ops::{Add, AddAssign};

use overlay_protocol::config::ValueLimits;
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::{ErrorReason, Setting, Status};
use overlay_protocol::values::model::entry::Entry;
use overlay_protocol::values::model::reports::is_report;

use super::purge::Watermark;

/// The hard cap is this multiple of the limits. It applies to what peers send, since the two sides of a partition can
/// each fill the limits.
const HARD_CAP_FACTOR: u64 = 2;
/// A purge frees an eighth of the limits more than is needed, so that the next writes don't wait for another one.
const PURGE_RESERVE_DIVISOR: u64 = 8;
/// Reports may take a quarter of `values.memory`, in addition to it.
const REPORT_DIVISOR: u64 = 4;

/// The beginning of each refusal in this file. A `Refusal` appends its detail to this text.
const NO_ROOM: Rejection = Rejection::retry_after(Status::QuotaExhausted, "the mesh has no room for the value", 30_000)
    .because(ErrorReason::NoRoom);
/// The remark for [`no_room`] if there is nothing to explain.
pub(crate) const NO_REMARK: &str = "";
/// The remark for [`no_room`] if tombstones can't be evicted, because a daemon can't take part in a purge.
pub(crate) const KEPT_FOR_DAEMONS: &str = ". Deleted and expired keys are evicted only while every daemon is connected";
/// The remark if tombstones can't be evicted, because an unfinished replace would then bring their keys back.
pub(crate) const KEPT_FOR_REPLACE: &str =
    ". Keys that were deleted or have expired since a replace began are kept until it ends";

/// A number of entries, and their bytes. Reports count apart, so that they never take the room of another value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) report_bytes: u64,
}

impl Usage {
    pub(crate) fn of(entry: &Entry) -> Self {
        if is_report(entry) {
            return Self { report_bytes: entry.memory(), ..Self::default() };
        }
        Self { keys: 1, bytes: entry.memory(), report_bytes: 0 }
    }

    /// The most that the writes of clients may use.
    pub(crate) fn limit(limits: &ValueLimits) -> Self {
        Self { keys: limits.max_keys, bytes: limits.memory_bytes, report_bytes: limits.memory_bytes / REPORT_DIVISOR }
    }

    fn hard_cap(limits: &ValueLimits) -> Self {
        Self::limit(limits).scaled(HARD_CAP_FACTOR, 1)
    }

    /// The bytes of values and reports together.
    pub(crate) fn memory(self) -> u64 {
        self.bytes + self.report_bytes
    }

    fn without_reports(self) -> Self {
        Self { report_bytes: 0, ..self }
    }

    fn combine(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            keys: combine(self.keys, other.keys),
            bytes: combine(self.bytes, other.bytes),
            report_bytes: combine(self.report_bytes, other.report_bytes),
        }
    }

    fn scaled(self, numerator: u64, denominator: u64) -> Self {
        let scale = |amount: u64| amount.saturating_mul(numerator) / denominator;
        Self { keys: scale(self.keys), bytes: scale(self.bytes), report_bytes: scale(self.report_bytes) }
    }

    /// By how much this usage exceeds `other`, in each field.
    pub(crate) fn saturating_sub(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    pub(crate) fn min_of_each(self, other: Self) -> Self {
        self.combine(other, u64::min)
    }

    pub(crate) fn fits_into(self, other: Self) -> bool {
        self.saturating_sub(other).is_zero()
    }

    pub(crate) fn is_zero(self) -> bool {
        self == Self::default()
    }

    /// How much has to be freed before this usage can grow by `growth` within `limit`. A field that does not grow needs
    /// nothing, even if it is above the limit.
    fn shortfall(self, growth: Self, limit: Self) -> Self {
        let excess = (self + growth).saturating_sub(limit);
        excess.combine(growth, |excess, growth| if growth > 0 { excess } else { 0 })
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::add)
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(usages: I) -> Self {
        usages.fold(Self::default(), Self::add)
    }
}

/// How a write changes a table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    /// The entries that the write stores, apart from `left_out`.
    added: Usage,
    /// The entries that `added` and `left_out` replace.
    removed: Usage,
    /// The tombstones for the keys that a fill or replace leaves out.
    left_out: Usage,
}

impl Growth {
    /// Counts a new entry. `held` is the table's present entry for that key, which the new entry replaces.
    pub(crate) fn count(&mut self, entry: &Entry, held: Option<&Entry>) {
        self.added += Usage::of(entry);
        self.removed += held.map(Usage::of).unwrap_or_default();
    }

    /// Counts the tombstone for a key that is left out. Such a tombstone counts only against the hard cap, so a replace
    /// fits if its new keys do. If the tombstones exceed the limits, a purge follows the write.
    pub(crate) fn count_left_out(&mut self, tombstone: &Entry, held: &Entry) {
        self.left_out += Usage::of(tombstone);
        self.removed += Usage::of(held);
    }

    /// How much a daemon that uses `used` has to free before it can store this write of a client.
    pub(crate) fn shortfall(self, used: Usage, limits: &ValueLimits) -> Usage {
        let growth_of_result = self.added.saturating_sub(self.removed);
        let at_limit = used.shortfall(growth_of_result, Usage::limit(limits));
        let at_hard_cap = self.shortfall_at_hard_cap(used, limits);
        at_limit.combine(at_hard_cap, u64::max)
    }

    /// How much the daemon has to free to stay within the hard cap. This is the only check for a peer's entry.
    pub(crate) fn shortfall_at_hard_cap(self, used: Usage, limits: &ValueLimits) -> Usage {
        let growth = (self.added + self.left_out).saturating_sub(self.removed);
        used.shortfall(growth, Usage::hard_cap(limits))
    }
}

/// Whether a daemon that has dropped entries of peers is down to three quarters of the hard cap, and so can fetch them
/// again.
pub(crate) fn has_recovered(used: Usage, limits: &ValueLimits) -> bool {
    let threshold = Usage::limit(limits).scaled(3 * HARD_CAP_FACTOR, 4);
    used.without_reports().fits_into(threshold)
}

/// Chooses the oldest tombstones that free `shortfall` and a reserve. None if all of them don't free `shortfall`.
pub(crate) fn choose_tombstones(tombstones: Vec<&Entry>, shortfall: Usage, limits: &ValueLimits) -> Option<Watermark> {
    let (watermark, freed) = oldest(tombstones, shortfall + purge_reserve(shortfall, limits));
    shortfall.fits_into(freed).then_some(watermark)
}

/// How much of `tombstones` to purge before any write lacks room. `used` includes them.
///
/// No purge is possible while a daemon is away. So tombstones may take only half of the room that live values leave, and
/// the other half is for an outage. A quarter of the limits is always allowed: otherwise, a nearly full table would lose
/// even its newest tombstones, and the fence would refuse writes that are merely being repeated.
pub(crate) fn excess_tombstones(used: Usage, tombstones: Usage, limits: &ValueLimits) -> Usage {
    let limit = Usage::limit(limits);
    let room = limit.saturating_sub(used.saturating_sub(tombstones));
    let allowed = room.scaled(1, 2).combine(limit.scaled(1, 4), u64::max);
    tombstones.saturating_sub(allowed).without_reports()
}

/// Chooses the oldest tombstones that free `excess`, or most of it. None unless they free an eighth of the limits, which
/// keeps agreements rare.
pub(crate) fn choose_excess(tombstones: Vec<&Entry>, excess: Usage, limits: &ValueLimits) -> Option<Watermark> {
    let least = purge_reserve(excess, limits);
    let (watermark, freed) = oldest(tombstones, excess.combine(least, u64::max));
    least.fits_into(freed).then_some(watermark)
}

/// An eighth of each limit of which something is `needed`.
fn purge_reserve(needed: Usage, limits: &ValueLimits) -> Usage {
    let reserve = Usage::limit(limits).scaled(1, PURGE_RESERVE_DIVISOR);
    needed.combine(reserve, |needed, reserve| if needed > 0 { reserve } else { 0 })
}

/// Selects the oldest tombstones until they free `wanted`, or else all. Also returns how much they free.
fn oldest(mut tombstones: Vec<&Entry>, wanted: Usage) -> (Watermark, Usage) {
    // For a tombstone, `at_ms` is the time at which its key was deleted or expired.
    tombstones.sort_unstable_by_key(|tombstone| tombstone.stamp().at_ms);
    let mut freed = Usage::default();
    let mut watermark = Watermark::default();
    for tombstone in tombstones {
        if wanted.fits_into(freed) {
            break;
        }
        freed += Usage::of(tombstone);
        watermark = watermark.join(Watermark::of(tombstone));
    }
    (watermark, freed)
}

/// The refusal of a write that does not fit. It names the limit, and ends with `remark`.
pub(crate) fn no_room(shortfall: Usage, limits: &ValueLimits, remark: &str) -> Refusal {
    let detail = if shortfall.keys > 0 {
        format!(" within its limit of {} keys: raise values.maxKeys{remark}", limits.max_keys)
    } else if shortfall.bytes == 0 {
        let kib = Usage::limit(limits).report_bytes >> 10;
        format!(" within the {kib} KiB for the reports of followers: raise values.memory{remark}")
    } else {
        format!(" within its limit of {} MiB: raise values.memory{remark}", limits.memory_bytes >> 20)
    };
    let setting = if shortfall.keys > 0 { Setting::ValueKeys } else { Setting::ValueBytes };
    Refusal(NO_ROOM.no_room_in(setting), detail)
}

/// The refusal of a write whose purge can't end, because a daemon is missing.
pub(crate) fn waits_for_daemons() -> Refusal {
    Refusal(NO_ROOM, format!(" for now{KEPT_FOR_DAEMONS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_may_take_half_of_what_live_keys_leave_and_at_least_a_quarter() {
        let limits = ValueLimits {
            memory_bytes: 1 << 20,
            max_keys: 80,
            max_ttl_ms: 1,
            imposed_ttl_ms: None,
            tombstone_ms: 1,
            sources: Vec::new(),
        };
        let keys = |keys| Usage { keys, ..Usage::default() };
        for (live, tombstones, excess) in [(0, 40, 0), (0, 80, 40), (20, 31, 1), (40, 21, 1), (60, 20, 0), (90, 25, 5)]
        {
            assert_eq!(excess_tombstones(keys(live + tombstones), keys(tombstones), &limits), keys(excess), "{live}");
        }
    }
}
