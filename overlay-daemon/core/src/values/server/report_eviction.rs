//! Admits a follower's report when the capacity for reports is used up, and removing tombstones can't free enough.
//!
//! If new reports were simply refused, one application could use all that capacity, and keep the others from reporting.
//! So an application that uses more than the writer gives way: some of its reports are evicted. `report_shares` chooses
//! that application, the victim.
//!
//! An evicted report leaves a tombstone, which takes capacity until it is purged. The new report does not wait for
//! that, and may exceed the limit meanwhile.

use std::cmp::Reverse;

use overlay_protocol::grant::REPORT_PREFIX;
use overlay_protocol::identity::{TenantId, TopicFilter};
use overlay_protocol::rejection::Refusal;
use overlay_protocol::time::Millis;
use overlay_protocol::values::model::entry::Entry;

use super::tenant::Tenant;
use super::tenants::Tenants;
use crate::objects::StreamId;
use crate::values::storage::capacity::Usage;
use crate::values::storage::report_shares::{choose_victim, owner};
use crate::values::writes::writer::WriterEffect;

/// Evicts reports to make room for the write on `stream` in tenant `id`, and resumes that write. `shortfall` is the
/// capacity that the write lacks. The engine calls this when no purge can free that much, and then carries out the
/// returned effect as for any write.
///
/// None if the write is not a single report, has already been resumed here, or if no other application has to give way.
/// The engine then refuses the write.
pub(crate) fn admit(
    tenants: &mut Tenants,
    id: TenantId,
    stream: StreamId,
    shortfall: Usage,
    now: Millis,
) -> Option<Result<WriterEffect, Refusal>> {
    let report = tenants.by_id.get(&id)?.writers.get(&stream)?.competing_report()?;
    let shares = tenants.replicas().map(|replica| replica.table.report_shares());
    let victim = choose_victim(shares, report)?.to_owned();

    // `live_excess` is what would still be lacking if all tombstones were purged. If that is 0, the report is admitted
    // without an eviction, since a later purge can free the room. A write asks for no more than its own size
    // (`memory`), even if the mesh is far above its limit.
    let live_excess = shortfall.saturating_sub(tenants.tombstone_usage()).report_bytes;
    let bytes = live_excess.min(report.memory());
    if bytes > 0 {
        evict(tenants, &victim, bytes, now);
    }

    let (Tenant { replica, writers, .. }, cx) = tenants.with_context(id, now)?;
    Some(writers.get_mut(&stream)?.resume_above_limit(replica, cx, now))
}

/// Evicts at least `bytes` of the application's reports, or all of them. Those that would stay longest go first, since
/// the reports of running followers have short lifetimes.
fn evict(tenants: &mut Tenants, victim: &str, bytes: u64, now: Millis) {
    // The filter is built from a constant, so parsing it does not fail.
    let Ok(all_reports) = format!("{REPORT_PREFIX}*").parse::<TopicFilter>() else { return };
    let mut evictable: Vec<(TenantId, Entry)> = Vec::new();
    for (id, tenant) in &tenants.by_id {
        let reports = tenant.replica.table.store().matching(&all_reports);
        let of_victim = reports.filter(|report| !report.is_tombstone() && owner(report) == victim);
        evictable.extend(of_victim.map(|report| (*id, report.clone())));
    }
    // For a value, `at_ms` is the time at which it expires.
    evictable.sort_by_cached_key(|(_, report)| Reverse(report.stamp().at_ms));

    let mut freed = 0;
    for (id, report) in evictable {
        let Some((tenant, cx)) = tenants.with_context(id, now) else { continue };
        tenant.replica.table.evict_report(&report, cx);
        freed += report.memory();
        if freed >= bytes {
            return;
        }
    }
}
