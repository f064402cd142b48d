//! A daemon learns what it lacks by comparing its table with those of its peers, so the peers must keep each other up
//! to date. A session loses nothing. So a peer gets the whole table once and then only its changes, and an idle link
//! carries nothing.

use overlay_protocol::counts::Serial;
use overlay_protocol::identity::TenantId;
use overlay_protocol::record::{Count, Item, Record, Table};
use overlay_protocol::time::Millis;

use super::answer::send_adopted;
use super::fetch::Fetcher;
use super::overdue;
use crate::gossip::ledger::{Changes, Ledger};
use crate::gossip::links::LinkId;
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;

/// The most bytes of items in one record.
const MAX_ITEM_BYTES: usize = 60_000;
/// The most records that a link is sent in one announcement. The rest waits for the next one.
const MAX_RECORDS: usize = 4;

/// Schedules an announcement of what has changed in a tenant's ledger. Rows and retirements are urgent, and counts are
/// not.
pub(in crate::gossip) fn schedule(cx: &mut Context, tenant: TenantId, now: Millis) {
    let Some(ledger) = cx.ledger(tenant) else { return };
    if ledger.has_changed_members() {
        cx.announcements.schedule_soon(now);
    } else if ledger.has_changed_counts() {
        cx.announcements.handle_changed_count(now);
    }
}

/// Tells every peer that counts what has changed.
pub(in crate::gossip) fn announce_changes(cx: &mut Context, now: Millis, out: &mut impl LinkOutboxes) {
    for tenant in cx.tenants() {
        send_adopted(cx, tenant, now, out);
        let Some(ledger) = cx.ledgers.get_mut(&tenant) else { continue };
        let changes = ledger.take_changes();
        for link in cx.links.ids().iter() {
            if out.has_stream(link, tenant)
                && let Some(exchange) = cx.links.exchange_mut(link, tenant)
            {
                exchange.add_unannounced(&changes);
                announce_to(cx, link, tenant, now, out);
            }
        }
    }
}

fn announce_to(cx: &mut Context, link: LinkId, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) {
    for _ in 0..MAX_RECORDS {
        let is_finished = send_next_record(cx, link, tenant, now, out);
        if is_finished {
            return;
        }
    }
    cx.announcements.schedule_soon(now);
}

/// Sends a link the next part of what it has not been told. Returns whether nothing is left.
fn send_next_record(
    cx: &mut Context,
    link: LinkId,
    tenant: TenantId,
    now: Millis,
    out: &mut impl LinkOutboxes,
) -> bool {
    let Some(ledger) = cx.ledgers.get(&tenant) else { return true };
    let Some(exchange) = cx.links.exchange_mut(link, tenant) else { return true };
    let unanswered_sync = exchange.unanswered_sync();
    if exchange.unannounced().is_empty() && unanswered_sync.is_none() {
        return true;
    }
    let Batch { items, is_last } = next_batch(ledger, exchange.unannounced());
    // Only the last record answers a Sync, because that answer says that the peer now knows everything.
    let synced = if is_last { unanswered_sync.unwrap_or(0) } else { 0 };
    let record = Record::Table(Table { mesh_age_ms: ledger.mesh_age_ms(now), synced, items });

    let is_sent = cx.send_control(link, tenant, &record, out);
    if !is_sent {
        return false;
    }
    let Some(exchange) = cx.links.exchange_mut(link, tenant) else { return true };
    if is_last {
        exchange.handle_announced_all();
    } else if let Record::Table(table) = &record {
        exchange.handle_announced_part(&table.items);
    }
    is_last
}

/// The items for one record.
struct Batch {
    items: Vec<Item>,
    is_last: bool,
}

fn next_batch(ledger: &Ledger, changes: &Changes) -> Batch {
    let mut items = Vec::new();
    let mut bytes = 0;
    for item in ledger.items(changes) {
        bytes += item.bytes();
        if bytes > MAX_ITEM_BYTES {
            return Batch { items, is_last: false };
        }
        items.push(item);
    }
    Batch { items, is_last: true }
}

/// A peer asks to be told everything that it has not been told yet.
pub(in crate::gossip) fn handle_sync(cx: &mut Context, link: LinkId, tenant: TenantId, number: u32, now: Millis) {
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
    let Some(exchange) = cx.links.exchange_mut(link, tenant) else { return };
    exchange.handle_peer_sync(number);
    // The peer is about to tell the mesh that this daemon is within reach. Whoever hears that must also hear of the
    // messages that were accepted here.
    ledger.declare_confirmed();
    cx.announcements.handle_changed_links(now);
}

/// Merges what a peer announces, and notes what it has that this daemon lacks.
pub(in crate::gossip) fn handle_table(
    cx: &mut Context,
    fetcher: &mut Fetcher,
    id: LinkId,
    tenant: TenantId,
    table: Table,
    now: Millis,
) {
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
    let Some(link) = cx.links.get_mut(id) else { return };
    let Some(exchange) = link.exchanges.get_mut(&tenant) else { return };
    let is_missing =
        |ledger: &Ledger, count: &Count| count.origin != cx.daemon && count.have > ledger.have(count.origin);

    ledger.handle_mesh_start(now.before(table.mesh_age_ms));
    // A push of the announced messages may still be under way.
    let push_due_at = now.after(link.speed.round_trip.push_timeout_ms());
    for item in table.items {
        match item {
            Item::Retirement(retirement) => ledger.merge_retirement(retirement, now),
            Item::Row(row) => ledger.merge_row(row),
            Item::Count(count) => {
                ledger.merge_count(&count);
                let Some(own) = ledger.sequence(count.origin) else { continue };
                exchange.handle_count(count, own);
                if exchange.is_live() && is_missing(ledger, &count) {
                    fetcher.add_missing(tenant, Serial { origin: count.origin, number: count.have }, push_due_at);
                }
            }
        }
    }

    let sync_sent_at = exchange.handle_synced(table.synced);
    if let Some(sent_at) = sync_sent_at {
        // The link has just become live, so the peer can now be asked for all that it has announced.
        link.speed.round_trip.update(now.since(sent_at));
        link.speed.round_trip.update_min(now.since(sent_at));
        for count in exchange.claims() {
            if is_missing(ledger, count) {
                fetcher.add_missing(tenant, Serial { origin: count.origin, number: count.have }, now);
            }
        }
        cx.next_review.by(now);
    }
    if ledger.has_new_writes() {
        // The peer has announced a write of values whose entries may not be here yet. The daemons that get entries
        // through this one would lack them too, so they must hear of the write soon.
        cx.announcements.schedule_soon(now);
    }
    if exchange.has_mismatches() {
        fetcher.check_by(tenant, now);
    }
    if sync_sent_at.is_some() {
        overdue::handle_live(cx, id, tenant, now);
    }
}

/// Forgets what peers have announced about retired origins, unless they have more of one than this daemon.
pub(in crate::gossip) fn drop_useless_claims(cx: &mut Context) {
    for link in cx.links.values_mut() {
        for (tenant, exchange) in &mut link.exchanges {
            let Some(ledger) = cx.ledgers.get(tenant) else { continue };
            // Usually a peer claims exactly the listed origins. Comparing the two is cheaper than a lookup for each.
            if exchange.claimed_origins().ne(ledger.listed_origins()) {
                exchange.retain_claims(|count| ledger.is_of_interest(count.origin, count.have));
            }
        }
    }
}
