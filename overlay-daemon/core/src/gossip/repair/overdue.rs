//! The answer to a ping travels with the announcements, and can overtake the messages and values that they name. So it
//! gives those a deadline. Only the daemon at the end of a slow link knows that deadline. If it passes, that daemon tells
//! its peers, and each one that lacks the same numbers passes the news on.

use overlay_protocol::counts::Serial;
use overlay_protocol::freshness::PONG_TIMEOUT_MS;
use overlay_protocol::identity::TenantId;
use overlay_protocol::limits::ANNOUNCE_MS;
use overlay_protocol::record::{Count, MAX_OVERDUE_SERIALS, Overdue, Record, Series};
use overlay_protocol::time::Millis;

use crate::gossip::links::{Exchange, LinkId};
use crate::gossip::state::announce_timer::MAX_ANNOUNCE_MS;
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;

/// A link has answered a ping. Call it before that prolongs the link's freshness.
pub(in crate::gossip) fn handle_pong(cx: &mut Context, id: LinkId) {
    let Some(due_at) = cx.links.get(id).map(|link| link.freshness.stale_at()) else { return };
    for tenant in cx.tenants() {
        set_deadlines(cx, id, tenant, due_at);
    }
}

/// A link has become live, and its table may be of any age. It can take over from a slow link before that one stops being
/// fresh, so it gets only the time that the other links have left.
pub(super) fn handle_live(cx: &mut Context, id: LinkId, tenant: TenantId, now: Millis) {
    let live_links = cx.links.values().filter(|link| link.exchanges.get(&tenant).is_some_and(Exchange::is_live));
    let due_at = live_links.map(|link| link.freshness.stale_at()).fold(now.after(PONG_TIMEOUT_MS), Millis::min);
    set_deadlines(cx, id, tenant, due_at);
}

/// Sets a deadline for all that a live link has announced.
fn set_deadlines(cx: &mut Context, id: LinkId, tenant: TenantId, due_at: Millis) {
    let Some(exchange) = cx.links.exchange_mut(id, tenant).filter(|exchange| exchange.is_live()) else { return };
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
    // A subscription keeps quiet about its doubt for a moment, which leaves no time for the wait of the announcement.
    let messages_due_at = due_at.before(MAX_ANNOUNCE_MS);
    for &Count { origin, have, heard, written, .. } in exchange.claims() {
        ledger.add_deadline(Series::Messages, Serial { origin, number: heard.max(have) }, messages_due_at);
        ledger.add_deadline(Series::Writes, Serial { origin, number: written }, due_at);
    }
    if let Some(at) = ledger.next_deadline() {
        cx.next_review.by(at);
    }
}

/// A peer says that these numbers are overdue.
pub(in crate::gossip) fn handle_overdue(cx: &mut Context, tenant: TenantId, overdue: Overdue, now: Millis) {
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
    for serial in overdue.serials {
        ledger.add_deadline(overdue.series, serial, now);
    }
    cx.next_review.by(now.after(ANNOUNCE_MS));
}

/// Tells the peers what has become overdue, and schedules a review for the next deadline.
pub(in crate::gossip) fn review_deadlines(
    cx: &mut Context,
    tenant: TenantId,
    now: Millis,
    out: &mut impl LinkOutboxes,
) {
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
    let messages = ledger.review_deadlines(Series::Messages, now);
    let writes = ledger.review_deadlines(Series::Writes, now);
    if let Some(at) = ledger.next_deadline() {
        cx.next_review.by(at);
    }
    for (series, serials) in [(Series::Messages, messages), (Series::Writes, writes)] {
        for part in serials.chunks(MAX_OVERDUE_SERIALS) {
            let record = Record::Overdue(Overdue { series, serials: part.to_vec() });
            // A link without capacity for this is slow itself, and its peer has deadlines of its own.
            for link in cx.links.ids().iter() {
                cx.send_control(link, tenant, &record, out);
            }
        }
    }
}
