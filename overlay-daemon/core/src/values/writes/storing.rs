//! Stores a write whose clock is decided, as a whole or not at all. Both protocols of writers end here.

use super::stage::{StagedWrite, WriteClocks};
use crate::values::freshness::clock::TOLERANCE_MS;
use crate::values::model::entry::{Entry, Version};
use crate::values::records::client_record::Scope;
use crate::values::records::write_record::Stamping;
use crate::values::replication::replica::Replica;
use crate::values::storage::capacity::Usage;
use crate::values::storage::table::TableContext;

/// Stores a write, and returns how its entries were stamped.
///
/// # Errors
/// The write does not fit, by the returned amount. Nothing was stored.
pub(crate) fn store(
    staged: &StagedWrite,
    clocks: WriteClocks,
    replica: &mut Replica,
    cx: TableContext<'_>,
) -> Result<Stamping, Usage> {
    let stamping = stamping(staged, clocks.stored, cx);
    let plan = staged.plan(clocks, stamping, &replica.table, cx);
    let used = replica.table.usage() + cx.others;
    let shortfall = if staged.may_exceed_limit {
        plan.growth.shortfall_at_hard_cap(used, cx.limits)
    } else {
        plan.growth.shortfall(used, cx.limits)
    };
    if !shortfall.is_zero() {
        return Err(shortfall);
    }
    replica.written_keys.add(plan.written);
    plan.apply(&mut replica.table, cx);
    record_written_objects(staged, replica);
    Ok(stamping)
}

/// Records the objects that a finished write names. Their keepers then stop waiting for its values, even if those lost.
pub(crate) fn record_written_objects(staged: &StagedWrite, replica: &mut Replica) {
    replica.written_objects.extend(staged.drafts().iter().filter_map(Entry::object_name));
}

/// The versions and lifetimes that a write has with this clock.
///
/// Lifetimes normally begin at the time of the version, so that every attempt stores the same entries. They begin now
/// if that time is in the future, or if the write is a replace, whose version was taken before its source began to
/// read.
pub(crate) fn stamping(staged: &StagedWrite, clock: u64, cx: TableContext<'_>) -> Stamping {
    let first = Version { clock, tag: staged.tag() };
    let is_in_future = first.unix_ms() > cx.now_ms + TOLERANCE_MS;
    let is_replace = matches!(staged.scope, Scope::Replace(_));
    let start_ms = if is_in_future || is_replace { cx.now_ms } else { first.unix_ms() };
    Stamping { first, start_ms, max_ttl_ms: cx.limits.max_ttl_ms }
}
