//! All tenants of a daemon share its limits for values. This module adds up what they use, and purges the tombstones of
//! any tenant when one of them needs room.

use std::collections::BTreeMap;

use overlay_protocol::config::ValueLimits;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::rejection::Refusal;
use overlay_protocol::time::Millis;
use overlay_protocol::values::model::entry::Entry;

use super::tenant::Tenant;
use crate::values::replication::purging;
use crate::values::replication::replica::Replica;
use crate::values::storage::capacity::{self, Usage};
use crate::values::storage::purge::Watermark;
use crate::values::storage::table::TableContext;
use crate::values::writes::writer::Writer;

#[derive(Debug)]
pub(crate) struct Tenants {
    pub(crate) limits: ValueLimits,
    pub(crate) by_id: BTreeMap<TenantId, Tenant>,
}

impl Tenants {
    pub(crate) fn new(daemon: Incarnation, limits: ValueLimits, ids: &[TenantId]) -> Self {
        let by_id = ids.iter().map(|id| (*id, Tenant::new(*id, daemon))).collect();
        Self { limits, by_id }
    }

    pub(crate) fn ids(&self) -> Vec<TenantId> {
        self.by_id.keys().copied().collect()
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.by_id.values().map(|tenant| &tenant.replica)
    }

    pub(crate) fn usage(&self) -> Usage {
        self.replicas().map(|replica| replica.table.usage()).sum()
    }

    pub(crate) fn tombstone_usage(&self) -> Usage {
        self.replicas().map(|replica| replica.table.tombstone_usage()).sum()
    }

    /// The bytes that writers have received and not stored.
    pub(crate) fn staged_bytes(&self) -> u64 {
        self.by_id.values().flat_map(|tenant| tenant.writers.values()).map(Writer::staged_bytes).sum()
    }

    /// The bytes for the names of the keys that clients copy.
    pub(crate) fn copied_name_bytes(&self) -> u64 {
        self.by_id.values().map(|tenant| tenant.watchers.name_bytes()).sum()
    }

    /// A tenant, and the context that is needed to change its table.
    pub(crate) fn with_context(&mut self, id: TenantId, now: Millis) -> Option<(&mut Tenant, TableContext<'_>)> {
        let usage_of_all = self.usage();
        let tenant = self.by_id.get_mut(&id)?;
        let others = usage_of_all.saturating_sub(tenant.replica.table.usage());
        let cx = TableContext { limits: &self.limits, others, now_ms: tenant.replica.clock().mesh_ms(now) };
        Some((tenant, cx))
    }

    /// Whether the daemons are agreeing on a purge for any tenant, and can be expected to finish. Writes that lack room
    /// are resumed once this is false.
    pub(crate) fn is_any_purging(&self) -> bool {
        self.replicas().any(purging::is_progressing)
    }

    /// Begins a purge that frees `shortfall`, unless one is under way. `shortfall` is the room that a write lacks. Ok
    /// means that the write should wait for the purge, and then try again.
    ///
    /// # Errors
    /// No purge can free that much now.
    pub(crate) fn make_room(&mut self, shortfall: Usage, now: Millis) -> Result<(), Refusal> {
        // Even all tombstones would not free enough, and live values are not evicted here.
        if !shortfall.fits_into(self.tombstone_usage()) {
            return Err(capacity::no_room(shortfall, &self.limits, capacity::NO_REMARK));
        }
        if self.is_any_purging() {
            return Ok(());
        }
        let Some(watermark) = capacity::choose_tombstones(self.purgeable_tombstones(now), shortfall, &self.limits)
        else {
            // There are enough tombstones, but some have to stay, and the remark tells the client why. Either a daemon
            // can't take part, or an unfinished replace (see `purge_excess`) would bring their keys back.
            let can_all_purge = self.replicas().all(purging::is_possible);
            let remark = if can_all_purge { capacity::KEPT_FOR_REPLACE } else { capacity::KEPT_FOR_DAEMONS };
            return Err(capacity::no_room(shortfall, &self.limits, remark));
        };
        self.request_purge(watermark, now);
        Ok(())
    }

    /// Begins a purge if tombstones leave too little room for an outage. Keys expire without a write, so each tick calls it.
    pub(crate) fn purge_early(&mut self, now: Millis) {
        let excess = capacity::excess_tombstones(self.usage(), self.tombstone_usage(), &self.limits);
        if !excess.is_zero()
            && !self.is_any_purging()
            && let Some(watermark) = capacity::choose_excess(self.purgeable_tombstones(now), excess, &self.limits)
        {
            self.request_purge(watermark, now);
        }
    }

    fn purgeable_tombstones(&self, now: Millis) -> Vec<&Entry> {
        let replicas = self.replicas().filter(|replica| purging::is_possible(replica));
        replicas.flat_map(|replica| replica.table.purgeable_tombstones(replica.clock().mesh_ms(now))).collect()
    }

    /// Each tenant has an agreement of its own, and all use the same watermark.
    fn request_purge(&mut self, watermark: Watermark, now: Millis) {
        for id in self.ids() {
            let Some((tenant, cx)) = self.with_context(id, now) else { continue };
            if purging::is_possible(&tenant.replica) && !tenant.replica.table.tombstone_usage().is_zero() {
                purging::request(&mut tenant.replica, watermark, cx);
            }
        }
    }

    /// Purges the tombstones that a replace has left above the limits. Called after each stored write of a client.
    ///
    /// The tombstones for the keys that a replace leaves out count only against the hard cap. At the hard cap, a daemon
    /// drops the entries of its peers, so the purge keeps room for the writes of other daemons.
    pub(crate) fn purge_excess(&mut self, now: Millis) {
        let excess = self.usage().saturating_sub(Usage::limit(&self.limits));
        let purgeable = excess.min_of_each(self.tombstone_usage());
        if !purgeable.is_zero() {
            // If that can't be done now, the next write that lacks room tries again.
            let _ = self.make_room(purgeable, now);
        }
    }
}
