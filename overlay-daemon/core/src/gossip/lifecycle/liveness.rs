//! A link can fail without being closed: its peer may be frozen, or its packets may vanish or wait in a queue. What such
//! a peer has announced is then stale. So a link counts as silent when nothing arrives, and also when it is not
//! [fresh](overlay_protocol::freshness). It is then lost, and when it works again, it must sync before it is live.

use overlay_protocol::identity::TenantId;
use overlay_protocol::record::Record;
use overlay_protocol::time::Millis;

use crate::gossip::links::{Exchange, Link, LinkId, Remote, SyncState};
use crate::gossip::repair::fetch::Fetcher;
use crate::gossip::repair::overdue;
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;

/// Adds a new link.
pub(in crate::gossip) fn add_link(cx: &mut Context, id: LinkId, remote: Remote, now: Millis) {
    let mut link = Link::new(remote, now);
    for tenant in cx.tenants() {
        cx.peers.forget_refusal(tenant, remote.name);
        link.exchanges.insert(tenant, Exchange::default());
    }
    cx.links.insert(id, link);
    cx.next_review.by(now);
}

/// Arranges that a link's peer is told everything about a tenant again. Call it when the link begins to carry the
/// tenant, or has dropped some of what it was sent.
pub(in crate::gossip) fn restart_tenant(cx: &mut Context, id: LinkId, tenant: TenantId, now: Millis) {
    let Some(link) = cx.links.get_mut(id) else { return };
    let Some(ledger) = cx.ledgers.get(&tenant) else { return };
    let Some(exchange) = link.exchanges.get_mut(&tenant) else { return };
    exchange.restart(ledger.everything());
    cx.peers.forget_refusal(tenant, link.remote.name);
    cx.announcements.handle_changed_links(now);
    cx.next_review.by(now);
}

/// The peer of a link does not carry a tenant.
pub(in crate::gossip) fn handle_tenant_refused(cx: &mut Context, id: LinkId, tenant: TenantId, now: Millis) {
    let Some(link) = cx.links.get(id) else { return };
    if cx.ledgers.contains_key(&tenant) {
        cx.peers.note_refusal(tenant, link.remote.name);
        cx.next_review.by(now);
    }
}

/// A frame has come from a link.
pub(in crate::gossip) fn handle_activity(cx: &mut Context, fetcher: &mut Fetcher, id: LinkId, now: Millis) {
    let Some(link) = cx.links.get_mut(id) else { return };
    // The time is checked too, not only the mark: if this daemon was frozen itself, no review has marked the link as
    // silent. The frame may then have waited in the socket all that time, and be stale.
    let has_fallen_silent = link.silent_at().is_some_and(|at| at <= now);
    let was_marked = link.is_silent;
    link.heard_at = now;
    link.is_silent = !link.freshness.is_fresh(now);
    if has_fallen_silent || was_marked != link.is_silent {
        for tenant in cx.tenants() {
            lose_contact(cx, fetcher, id, tenant, now);
        }
        cx.next_review.by(now);
    }
}

/// The peer of a link has answered a ping that was sent at `asked_at`. Call [`handle_activity`] for that frame first.
pub(in crate::gossip) fn handle_pong(
    cx: &mut Context,
    fetcher: &mut Fetcher,
    id: LinkId,
    asked_at: Millis,
    now: Millis,
) {
    overdue::handle_pong(cx, id);
    let Some(link) = cx.links.get_mut(id) else { return };
    link.speed.handle_pong(now.since(asked_at));
    link.freshness.handle_answer(asked_at, now);
    handle_activity(cx, fetcher, id, now);
}

/// Removes a closed link. It may have been a branch of some trees, so the other peers are asked to push everything
/// again.
pub(in crate::gossip) fn remove_link(cx: &mut Context, fetcher: &mut Fetcher, id: LinkId, out: &mut impl LinkOutboxes) {
    let Some(heard_at) = cx.links.get(id).map(|link| link.heard_at) else { return };
    for tenant in cx.tenants() {
        lose_contact(cx, fetcher, id, tenant, heard_at);
    }
    cx.links.remove(id);
    cx.next_review.by(heard_at);
    for other in cx.links.ids().iter() {
        cx.send_to_link(other, &Record::GraftAll, out);
    }
}

/// Marks the links that have fallen silent. If one will do so before `next_tick`, a review is scheduled for then.
pub(in crate::gossip) fn mark_silent_links(cx: &mut Context, next_tick: Millis, now: Millis) {
    for link in cx.links.values_mut() {
        let Some(silent_at) = link.silent_at() else { continue };
        if silent_at <= now {
            link.is_silent = true;
        } else if silent_at < next_tick {
            cx.next_review.by(silent_at);
        }
    }
}

/// Begins to sync a link that has begun to work, and gives up one that has stopped working.
pub(super) fn review_contact(
    cx: &mut Context,
    fetcher: &mut Fetcher,
    link: LinkId,
    tenant: TenantId,
    now: Millis,
    out: &mut impl LinkOutboxes,
) {
    let is_working = cx.is_working(link, tenant, out);
    let Some(exchange) = cx.links.exchange_mut(link, tenant) else { return };
    let is_down = exchange.state() == SyncState::Down;
    if is_working && is_down {
        let sync = Record::Sync(exchange.next_sync_number());
        let is_sent = cx.send_control(link, tenant, &sync, out);
        if is_sent && let Some(exchange) = cx.links.exchange_mut(link, tenant) {
            exchange.handle_sync_sent(now);
        }
    } else if !is_working && !is_down {
        lose_contact(cx, fetcher, link, tenant, now);
    }
}

/// Stops relying on a link's peer, which may have crashed. A confirmed message may have had only two holders, this
/// daemon and that peer. This daemon may now be the last one, so its own counts must cover such messages.
fn lose_contact(cx: &mut Context, fetcher: &mut Fetcher, id: LinkId, tenant: TenantId, now: Millis) {
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
    let Some(link) = cx.links.get_mut(id) else { return };
    let Some(exchange) = link.exchanges.get_mut(&tenant) else { return };
    exchange.handle_contact_lost();
    // Another peer must be asked for what this one was asked for.
    fetcher.check_by(tenant, now);
    ledger.declare_confirmed();
    cx.lost_peers.entry(tenant).or_default().insert(link.remote.daemon, link.remote.name);
}
