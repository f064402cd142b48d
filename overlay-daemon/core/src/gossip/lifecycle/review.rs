//! Whether a daemon is current depends on its links as well as on its ledgers, and is too expensive to work out for
//! every record. So it is decided in a *review*, once a second and soon after anything that may change the result.

use overlay_protocol::counts::Cause;
use overlay_protocol::identity::TenantId;
use overlay_protocol::limits::ANNOUNCE_MS;
use overlay_protocol::record::{Contact, Name, Stage};
use overlay_protocol::time::Millis;

use super::liveness::review_contact;
use crate::gossip::delivery::adoption::review_lost_peers;
use crate::gossip::delivery::deliver::Sequencer;
use crate::gossip::ledger::{Ledger, PeerSnapshot, REMOVED};
use crate::gossip::links::{Exchange, Link};
use crate::gossip::repair::announce;
use crate::gossip::repair::fetch::Fetcher;
use crate::gossip::repair::overdue::review_deadlines;
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;

/// How much each daemon of the mesh delays a review during a start or a partition.
const DELAY_MS_PER_DAEMON: u64 = 2;

/// Reviews one tenant. Its ledger decides from the state of the peers whether the daemon is still starting, and whether
/// it is current. The history is released if the start has ended, losses are logged, and an announcement is scheduled.
pub(in crate::gossip) fn review_tenant(
    cx: &mut Context,
    fetcher: &mut Fetcher,
    sequencer: &mut Sequencer,
    tenant: TenantId,
    now: Millis,
    out: &mut impl LinkOutboxes,
) {
    for link in cx.links.ids().iter() {
        review_contact(cx, fetcher, link, tenant, now, out);
    }
    review_deadlines(cx, tenant, now, out);
    let snapshot = take_snapshot(cx, fetcher, tenant, out);
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
    let was_starting = ledger.is_starting();
    ledger.review(&snapshot, now);

    // Fetching may end the start or the doubt at any moment, so the next review comes soon.
    let is_fetching_history = ledger.is_starting() && snapshot.is_connected;
    let is_catching_up = ledger.doubt().is_some() && !snapshot.offers.is_empty();
    if is_fetching_history || is_catching_up {
        cx.next_review.by(now.after(review_delay_ms(ledger)));
    }
    if was_starting && !ledger.is_starting() {
        sequencer.release_history(cx, tenant, now);
        sequencer.release_due(cx, now);
        cx.next_review.by(now);
    }
    cx.placement.review(&cx.ledgers);
    review_lost_peers(cx, tenant, now);
    sequencer.log_losses(cx, tenant, now);
    announce::schedule(cx, tenant, now);
}

/// Passes on a change that a peer's record has made to the ledger of a tenant. It logs losses for the subscriptions,
/// schedules an announcement for the peers, and brings the next review forward if a row or a retirement has changed.
pub(in crate::gossip) fn handle_ledger_change(
    cx: &mut Context,
    sequencer: &mut Sequencer,
    tenant: TenantId,
    now: Millis,
) {
    sequencer.log_losses(cx, tenant, now);
    announce::schedule(cx, tenant, now);
    if let Some(ledger) = cx.ledgers.get(&tenant).filter(|ledger| ledger.has_changed_members()) {
        cx.next_review.by(now.after(review_delay_ms(ledger)));
    }
}

/// How long changes are collected for a review. Its cost grows with the mesh, and rows change all the time during a start
/// or a partition. Subscriptions know of the doubt then, so the review can wait, at most until the next tick.
fn review_delay_ms(ledger: &Ledger) -> u64 {
    let cause = ledger.doubt().map(|doubt| doubt.cause);
    if !matches!(cause, Some(Cause::Starting | Cause::Partition)) {
        return ANNOUNCE_MS;
    }
    ANNOUNCE_MS.max(DELAY_MS_PER_DAEMON * ledger.membership().daemons() as u64)
}

/// Collects what the ledger needs to know about the peers for a review.
fn take_snapshot(cx: &Context, fetcher: &Fetcher, tenant: TenantId, out: &impl LinkOutboxes) -> PeerSnapshot {
    let Some(ledger) = cx.ledger(tenant) else { return PeerSnapshot::default() };
    let highest_offers = fetcher.missing_origins(tenant).map(|origin| (origin, cx.links.highest_offer(tenant, origin)));
    let offers_beyond_own_count = highest_offers.filter(|(origin, offered)| *offered > ledger.have(*origin));
    PeerSnapshot {
        peers: contacts(cx, ledger, tenant),
        is_connected: cx.links.ids().iter().any(|link| cx.is_working(link, tenant, out)),
        has_peer_without_tenant: cx.peers.any_lacks_tenant(tenant),
        offers: offers_beyond_own_count.collect(),
    }
}

/// Every peer that may carry the tenant, with or without a link, in ascending order.
fn contacts(cx: &Context, ledger: &Ledger, tenant: TenantId) -> Vec<(Name, Contact)> {
    let mut contacts = Vec::new();
    for link in cx.links.in_use(tenant).iter().filter_map(|id| cx.links.get(id)) {
        let stage = ledger.membership().stage_of(link.remote.daemon);
        let is_stopping = stage.is_some_and(|stage| stage != Stage::Running);
        let is_configured = cx.peers.names().contains(&link.remote.name);
        // A peer that is stopping and is no longer configured will not return. It is listed under a placeholder, so
        // that its name does not count as absent from the mesh once it has ended.
        let name = if is_stopping && !is_configured { REMOVED } else { link.remote.name };
        contacts.push((name, contact_of(link, tenant)));
    }
    for &name in cx.peers.names() {
        let has_link = cx.links.values().any(|link| link.remote.name == name);
        if !has_link {
            contacts.push((name, Contact::None));
        }
    }
    contacts.retain(|(name, _)| !cx.peers.lacks_tenant(tenant, *name));
    contacts.sort_unstable();
    contacts
}

/// How this daemon is connected with the peer on a link.
fn contact_of(link: &Link, tenant: TenantId) -> Contact {
    let is_live = link.exchanges.get(&tenant).is_some_and(Exchange::is_live);
    if is_live { Contact::Live(link.remote.daemon) } else { Contact::Open(link.remote.daemon) }
}
