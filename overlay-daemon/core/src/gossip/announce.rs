//! Keeps the tables of peers equal. Sessions lose nothing, so after the whole table only its changes travel, and an idle
//! link carries nothing.

use super::exchange::SyncState;
use super::link_id::LinkId;
use super::links::exchange_mut;
use super::{ANNOUNCE_MS, CONTROL, Engine, LinkOutboxes};
use crate::identity::TenantId;
use crate::record::{Item, Record, Table};
use crate::time::Millis;

/// Bytes of the items of one record, at most.
const TABLE_BYTES: usize = 60_000;
/// Records that a link is sent at a time.
const MAX_RECORDS: usize = 4;

impl Engine {
    /// Tells every link what has changed.
    pub(super) fn announce(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        for tenant in self.tenant_ids() {
            let Some(changes) = self.tenants.get_mut(&tenant).map(|it| it.ledger.take_changes()) else { continue };
            for link in self.link_ids().into_iter().filter(|link| out.has_stream(*link, tenant)).collect::<Vec<_>>() {
                let Some(exchange) = exchange_mut(&mut self.links, link, tenant) else { continue };
                exchange.untold.extend(&changes);
                if !(0..MAX_RECORDS).any(|_| self.tell(link, tenant, now, out)) {
                    self.announcements.schedule_soon(now);
                }
            }
        }
        self.announce_to_older(now, out);
    }

    /// Sends a link the next part of what it has not been told. Returns whether that was all.
    fn tell(&mut self, link: LinkId, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        let ledger = self.tenants.get(&tenant).map(|tenant| &tenant.ledger);
        let (Some(ledger), Some(exchange)) = (ledger, exchange_mut(&mut self.links, link, tenant)) else { return true };
        let (sync, is_owed) = exchange.their_sync;
        if exchange.untold.is_empty() && !is_owed {
            return true;
        }
        let mut bytes = 0;
        let fits = |item: &Item| {
            bytes += item.bytes();
            bytes <= TABLE_BYTES
        };
        let items = ledger.items(&exchange.untold).take_while(fits).collect();
        let is_all = bytes <= TABLE_BYTES;
        let synced = if is_all && is_owed { sync } else { 0 };
        let record = Record::Table(Table { mesh_age_ms: ledger.mesh_age_ms(now), synced, items });
        if !out.send(link, tenant, CONTROL, record.encode()) {
            return false;
        }
        self.stats.tx += 1;
        if is_all {
            (exchange.untold, exchange.their_sync.1) = Default::default();
        } else if let Record::Table(table) = &record {
            table.items.iter().for_each(|item| exchange.untold.remove(item));
        }
        is_all
    }

    pub(super) fn handle_sync(&mut self, link: LinkId, tenant: TenantId, number: u32, now: Millis) {
        if let Some(exchange) = exchange_mut(&mut self.links, link, tenant) {
            exchange.their_sync = (number, true);
            // The peer passes on that this origin is within reach, and with that it must pass on what was accepted here.
            self.tenants.entry(tenant).and_modify(|tenant| tenant.ledger.vouch(tenant.confirmed));
            self.announcements.handle_changed_links(now);
        }
    }

    pub(super) fn handle_table(&mut self, id: LinkId, tenant_id: TenantId, table: Table, now: Millis) {
        let (Some(link), Some(tenant)) = (self.links.get_mut(&id), self.tenants.get_mut(&tenant_id)) else { return };
        let Some(exchange) = link.exchanges.get_mut(&tenant_id) else { return };
        let ledger = &mut tenant.ledger;
        let lagging = &mut tenant.lagging;
        ledger.handle_birth(now.before(table.mesh_age_ms));
        let due_at = now.after(link.round_trip.timeout_ms()); // a push may be under way
        for item in table.items {
            match item {
                Item::Retirement(retirement) => ledger.merge_retirement(retirement, now),
                Item::Row(row) => ledger.merge_row(row),
                Item::Count(count) if ledger.merge_count(&count) => {
                    let Some(own) = ledger.sequence(count.origin) else { continue };
                    exchange.compare(count.origin, own);
                    exchange.claims.entry(count.origin).or_default().count = count;
                    exchange.compare(count.origin, own);
                    if count.have > own.have() && count.origin != self.daemon && exchange.state == SyncState::Live {
                        lagging.add(count.origin, count.have, due_at);
                    }
                }
                Item::Count(_) => {}
            }
        }
        if let SyncState::Syncing(since) = exchange.state
            && table.synced == exchange.sync
        {
            exchange.state = SyncState::Live;
            link.round_trip.update(now.since(since));
            let offers = exchange.claims.values().map(|claim| claim.count);
            let offers = offers.filter(|count| count.have > ledger.have(count.origin) && count.origin != self.daemon);
            offers.for_each(|count| lagging.add(count.origin, count.have, now));
            self.timers.review.by(now);
        }
        // The news of a write has overtaken its entries, so the daemons behind this one lack them too.
        if ledger.has_untaken_writes() {
            self.announcements.schedule_soon(now);
        }
        if !exchange.suspects.is_empty() {
            lagging.check.by(now);
        }
        self.handle_changes(tenant_id, now);
    }

    /// Has peers and subscriptions told what has changed in a ledger.
    pub(super) fn handle_changes(&mut self, tenant: TenantId, now: Millis) {
        self.log_losses(tenant, now);
        let Some(changes) = self.ledger(tenant).map(|ledger| ledger.changes()) else { return };
        if !changes.has_only_counts() {
            self.announcements.schedule_soon(now);
            self.timers.review.by(now.after(ANNOUNCE_MS));
        } else if !changes.is_empty() {
            self.announcements.handle_change(0, now);
        }
    }
}
