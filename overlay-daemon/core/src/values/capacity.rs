//! Whether a write fits. Only live values, and tombstones that some daemon may still need, can cause a refusal. Nothing
//! else is ever evicted, since that would make a key absent.

use std::ops::{Add, AddAssign};

use super::entry::Entry;
use super::purge::Watermark;
use super::reports::is_report;
use crate::config::ValueLimits;
use crate::status::{Refusal, Rejection, Status};

/// What peers send may exceed the limits by this factor, since two sides of a partition can both fill them.
const HARD_CAP: u64 = 2;
/// A purge frees this part of the limits more than is needed, so that the next writes don't wait for another.
const PURGE_SHARE: u64 = 8;
/// Reports may take this part of `values.memory`, in addition to it.
const REPORT_SHARE: u64 = 4;

pub(super) const NO_ROOM: Rejection =
    Rejection::retry_after(Status::QuotaExhausted, "the mesh has no room for the value", 30_000);
/// Why tombstones don't make way.
pub(super) const KEPT_FOR_DAEMONS: &str =
    ". Deleted and expired keys make way only while every daemon is connected and of version 0.4";
pub(super) const KEPT_FOR_REPLACE: &str =
    ". Keys that were deleted or have expired since a replace began are kept until it ends";

/// A number of entries, and their bytes. Reports count apart, so that they never take the room of another value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) report_bytes: u64,
}

impl Usage {
    pub(super) fn of(entry: &Entry) -> Self {
        if is_report(entry) {
            return Self { report_bytes: entry.memory(), ..Self::default() };
        }
        Self { keys: 1, bytes: entry.memory(), report_bytes: 0 }
    }

    pub(super) fn limit(limits: &ValueLimits) -> Self {
        Self { keys: limits.max_keys, bytes: limits.memory_bytes, report_bytes: limits.memory_bytes / REPORT_SHARE }
    }

    /// All its bytes.
    pub(super) fn memory(self) -> u64 {
        self.bytes + self.report_bytes
    }

    pub(super) fn without_reports(self) -> Self {
        Self { report_bytes: 0, ..self }
    }

    /// Combines each part with the same part of `other`.
    fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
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

    /// By how much it exceeds `other`, in each part.
    pub(super) fn beyond(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }

    pub(super) fn is_zero(self) -> bool {
        self == Self::default()
    }

    /// What is lacking to grow by `growth` within `limit`. A part that does not grow lacks nothing.
    fn lack(self, growth: Self, limit: Self) -> Self {
        let excess = (self + growth).beyond(limit);
        excess.zip(growth, |excess, growth| if growth > 0 { excess } else { 0 })
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, u64::add)
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

/// How a write changes a table.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Growth {
    added: Usage,
    removed: Usage,
    /// The tombstones of keys that the write leaves out of a prefix.
    swept: Usage,
}

impl Growth {
    pub(super) fn count(&mut self, entry: &Entry, held: Option<&Entry>) {
        self.added += Usage::of(entry);
        self.removed += held.map(Usage::of).unwrap_or_default();
    }

    /// The limits apply to the result of a replace, so its tombstones count only against the hard cap.
    pub(super) fn count_swept(&mut self, tombstone: &Entry, held: &Entry) {
        self.swept += Usage::of(tombstone);
        self.removed += Usage::of(held);
    }

    /// What a daemon that has `used` lacks for a client's write.
    pub(super) fn lack(self, used: Usage, limits: &ValueLimits) -> Usage {
        let for_result = used.lack(self.added.beyond(self.removed), Usage::limit(limits));
        let for_all = self.lack_below_hard_cap(used, limits);
        for_result.zip(for_all, u64::max)
    }

    /// The same for what a peer has accepted.
    pub(super) fn lack_below_hard_cap(self, used: Usage, limits: &ValueLimits) -> Usage {
        used.lack((self.added + self.swept).beyond(self.removed), Usage::limit(limits).scaled(HARD_CAP, 1))
    }
}

/// Whether peers could send a third more before the hard cap.
pub(super) fn has_recovered(used: Usage, limits: &ValueLimits) -> bool {
    used.without_reports().beyond(Usage::limit(limits).scaled(3 * HARD_CAP, 4)).is_zero()
}

/// Chooses the oldest tombstones that free `lack` and some more. None if all of them free too little.
pub(super) fn choose_tombstones(mut tombstones: Vec<&Entry>, lack: Usage, limits: &ValueLimits) -> Option<Watermark> {
    tombstones.sort_unstable_by_key(|tombstone| tombstone.stamp().at_ms);
    let spare = Usage::limit(limits).scaled(1, PURGE_SHARE);
    let wanted = lack.zip(spare, |lack, spare| if lack > 0 { lack + spare } else { 0 });
    let mut freed = Usage::default();
    let mut watermark = Watermark::default();
    for tombstone in tombstones {
        if wanted.beyond(freed).is_zero() {
            break;
        }
        freed += Usage::of(tombstone);
        watermark = watermark.join(Watermark::of(tombstone));
    }
    lack.beyond(freed).is_zero().then_some(watermark)
}

/// Names the limit that a write exceeds. `remark` follows that.
pub(super) fn no_room(lack: Usage, limits: &ValueLimits, remark: &str) -> Refusal {
    let detail = if lack.keys > 0 {
        format!(" within its limit of {} keys: raise values.maxKeys{remark}", limits.max_keys)
    } else if lack.bytes == 0 {
        let kib = Usage::limit(limits).report_bytes >> 10;
        format!(" within the {kib} KiB for the reports of followers: raise values.memory{remark}")
    } else {
        format!(" within its limit of {} MiB: raise values.memory{remark}", limits.memory_bytes >> 20)
    };
    Refusal(NO_ROOM, detail)
}

/// A write waits for a purge, and that for a daemon.
pub(super) fn waits_for_daemons() -> Refusal {
    Refusal(NO_ROOM, format!(" for now{KEPT_FOR_DAEMONS}"))
}
