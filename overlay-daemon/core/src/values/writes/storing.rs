//! Stores a client's write, as a whole or not at all, once its clock is decided.

use overlay_protocol::values::model::entry::{Entry, Version};
use overlay_protocol::values::records::client_record::Scope;
use overlay_protocol::values::records::write_record::Stamping;

use super::stage::{StagedWrite, WriteClocks};
use crate::values::freshness::clock::TOLERANCE_MS;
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
    // The plan lists the changes without making them, so that a write that does not fit leaves the table as it is.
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

/// Records the objects that a finished write names. `commit` also calls this for a write that stores nothing.
///
/// The object of a large value is uploaded first, and its keepers wait for the value's entry. If the write has lost
/// against a later version, the entry never comes. So the daemon later checks this list, and releases the objects that
/// no value names.
pub(crate) fn record_written_objects(staged: &StagedWrite, replica: &mut Replica) {
    replica.written_objects.extend(staged.drafts().iter().filter_map(Entry::object_name));
}

/// The versions and lifetimes that a write has with this clock.
///
/// `commit` also uses this function without `store`, to answer a repeated request whose earlier attempt was stored.
///
/// Lifetimes normally begin at the time of the version, so that every attempt stores the same entries. They begin now
/// in two cases:
///
/// - The version's time is further in the future than agreeing clocks can differ. The values would live too long.
/// - The write is a replace. Its client takes the version before it reads the data that it writes, so a slow read would
///   shorten the lifetimes.
pub(crate) fn stamping(staged: &StagedWrite, clock: u64, cx: TableContext<'_>) -> Stamping {
    let first = Version { clock, tag: staged.tag() };
    let is_in_future = first.unix_ms() > cx.now_ms + TOLERANCE_MS;
    let is_replace = matches!(staged.scope, Scope::Replace(_));
    let start_ms = if is_in_future || is_replace { cx.now_ms } else { first.unix_ms() };
    Stamping { first, start_ms, max_ttl_ms: cx.limits.max_ttl_ms }
}
