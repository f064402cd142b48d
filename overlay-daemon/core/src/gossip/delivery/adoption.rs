//! The small A8 overtakes the large A7, this daemon confirms A8, and A crashes. A7 will never come, so no count of A can
//! ever cover A8. This daemon therefore *adopts* A8: it gives it a number of its own origin, under which it still
//! reaches the mesh.
//!
//! Every daemon is behind until it has fetched that number, even if it has the message. A daemon with bad links loses
//! its peers often and serves them slowly. So it adopts nothing while the rest of the mesh may still reach the origin.

use overlay_protocol::counts::Serial;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::message::MessageId;
use overlay_protocol::record::{Label, MAX_RANGES, Name, Range};
use overlay_protocol::time::Millis;

use super::aliases::add_alias;
use crate::gossip::ledger::Ledger;
use crate::gossip::links::Links;
use crate::gossip::state::context::Context;

/// Adopts the messages of the lost peers that may have crashed. Call it between a review of the ledger and the
/// announcement of its row.
pub(in crate::gossip) fn review_lost_peers(cx: &mut Context, tenant: TenantId, now: Millis) {
    for (origin, name) in cx.lost_peers.remove(&tenant).unwrap_or_default() {
        let Some(ledger) = cx.ledger(tenant) else { return };
        let in_use = cx.links.in_use(tenant);
        let peer =
            cx.links.of_tenant(tenant).find(|peer| peer.link.remote.daemon == origin && in_use.contains(peer.id));
        if peer.is_some_and(|peer| peer.exchange.is_live()) {
            continue;
        }
        // A silent link can still bring messages.
        let has_link = peer.is_some();
        let has_orphans = ledger.sequence(origin).is_some_and(|sequence| sequence.ahead().next().is_some());
        let is_due = has_orphans && is_lost_to_mesh(ledger, &cx.links, origin, name);
        if is_due {
            adopt(cx, tenant, origin, now);
        }
        if has_link || (has_orphans && !is_due) {
            cx.lost_peers.entry(tenant).or_default().insert(origin, name);
        }
    }
}

fn is_lost_to_mesh(ledger: &Ledger, links: &Links, origin: Incarnation, name: Name) -> bool {
    // A row that names the successor says that the counts before it are final.
    let is_replaced = links.values().any(|link| link.remote.name == name && link.remote.daemon != origin);
    is_replaced || !ledger.membership().may_mesh_reach(origin)
}

/// Adopts the messages of all present and lost peers, because this daemon is about to end.
pub(in crate::gossip) fn adopt_all(cx: &mut Context, now: Millis) {
    for tenant in cx.tenants() {
        let mut peers = cx.lost_peers.remove(&tenant).unwrap_or_default();
        peers.extend(cx.links.values().map(|link| (link.remote.daemon, link.remote.name)));
        for origin in peers.into_keys() {
            adopt(cx, tenant, origin, now);
        }
    }
}

/// Adopts the messages of an origin that are ahead of a hole.
fn adopt(cx: &mut Context, tenant: TenantId, origin: Incarnation, now: Millis) {
    let Some(sequence) = cx.ledger(tenant).and_then(|ledger| ledger.sequence(origin)) else { return };
    let ahead: Vec<MessageId> = sequence.ahead().map(|(_, stored)| stored.message.id).collect();
    for id in ahead {
        let Some(entry) = cx.log.get(&id) else { continue };
        if entry.serials().any(|serial| serial.origin == cx.daemon) {
            continue;
        }
        let Some(serial) = cx.ledger(tenant).map(|ledger| ledger.next_serial()) else { return };
        let is_added = add_alias(cx, tenant, id, Label { serial, continues: false }, now);
        if is_added && let Some(ledger) = cx.ledgers.get_mut(&tenant) {
            ledger.declare_accepted(serial.number);
            add_to_ranges(cx.adopted.entry(tenant).or_default(), serial);
        }
    }
}

fn add_to_ranges(ranges: &mut Vec<Range>, Serial { origin, number }: Serial) {
    let after = number - 1;
    if let Some(range) = ranges.last_mut().filter(|range| range.last == after) {
        range.last = number;
    } else if ranges.len() < MAX_RANGES {
        ranges.push(Range { origin, after, last: number });
    }
}
