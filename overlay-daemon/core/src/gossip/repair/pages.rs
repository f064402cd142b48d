//! The answer to a Want comes in pages. For each number it has the message, or says that the message is lost or
//! evicted. An eviction is the delicate case: accepting it gives the numbers up for good, although another peer may
//! still have them.

use std::collections::BTreeSet;

use overlay_protocol::counts::Serial;
use overlay_protocol::identity::TenantId;
use overlay_protocol::record::{Page, PageEntry, Range, Record, Trace};
use overlay_protocol::status::Reason;
use overlay_protocol::time::Millis;

use crate::gossip::delivery::receive::{Pipeline, Provenance};
use crate::gossip::links::{LinkId, Route};
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;

/// Takes the entries of a page, and advances the link's request.
pub(in crate::gossip) fn handle_page(
    cx: &mut Context,
    pipeline: &mut Pipeline,
    link: LinkId,
    tenant: TenantId,
    page: Page,
    now: Millis,
    out: &mut impl LinkOutboxes,
) -> Result<(), Reason> {
    // The origins whose eviction was not accepted. Their later messages are ignored, or they would be delivered before
    // the earlier ones that another link has.
    let mut refused = BTreeSet::new();
    let mut has_progress = false;
    let mut result = Ok(());
    for entry in page.entries {
        match entry {
            PageEntry::Message { label, .. } if refused.contains(&label.serial.origin) => {}
            PageEntry::Message { label, age_ms, record: frame } => {
                let published_at = now.before(age_ms.into());
                let provenance = Provenance { link, tenant, label, route: Route::Fetched, published_at };
                let handled = match Record::decode(frame.clone()) {
                    Some(record) => pipeline.handle_first_frame(cx, provenance, record, frame, now, out),
                    None => Err(Reason::Protocol),
                };
                has_progress |= handled.is_ok();
                result = result.and(handled);
            }
            PageEntry::Lost(origin, trace) => {
                if let Some(ledger) = cx.ledgers.get_mut(&tenant) {
                    ledger.handle_lost(origin, trace, now);
                }
                has_progress = true;
            }
            PageEntry::Evicted(base, traces) => {
                let is_accepted = handle_evicted(cx, link, tenant, base, &traces, now);
                if is_accepted {
                    has_progress = true;
                } else {
                    refused.insert(base.origin);
                }
            }
        }
        pipeline.sequencer.log_losses(cx, tenant, now);
    }

    if let Some(link) = cx.links.get_mut(link)
        && let Some(exchange) = link.exchanges.get_mut(&tenant)
    {
        exchange.requester.handle_page(&mut link.speed.round_trip, now);
        if has_progress {
            exchange.requester.handle_progress(now);
        }
        link.speed.handle_delivery(now);
    }
    if page.is_last {
        finish_request(cx, link, tenant, now);
    }
    result
}

/// The last page of an answer has come.
fn finish_request(cx: &mut Context, id: LinkId, tenant: TenantId, now: Millis) {
    let Some(ledger) = cx.ledgers.get(&tenant) else { return };
    let Some(link) = cx.links.get_mut(id) else { return };
    let Some(exchange) = link.exchanges.get_mut(&tenant) else { return };

    // An answer leaves out what was in flight, so an empty one need not be a failure.
    let is_served = |&Range { origin, after, .. }: &Range| {
        let mut arriving = link.assemblies.arrivals().filter_map(|arrival| arrival.serial_in(tenant));
        ledger.have(origin) > after || arriving.any(|serial| serial == Serial { origin, number: after + 1 })
    };
    if exchange.requester.requested().iter().any(is_served) {
        exchange.requester.handle_progress(now);
    }
    let Some(requested_at) = exchange.requester.requested_at() else { return };
    exchange.requester.finish_request(&link.speed.round_trip, now);
    link.speed.handle_transfer(requested_at, now);
}

/// A link has evicted an origin's numbers up to `base`. They are given up unless another link has the next one. Returns
/// whether this daemon has no hole up to `base` any more.
fn handle_evicted(
    cx: &mut Context,
    link: LinkId,
    tenant: TenantId,
    base: Serial,
    traces: &[Trace],
    now: Millis,
) -> bool {
    let origin = base.origin;
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return false };
    let Some(exchange) = cx.links.exchange_mut(link, tenant) else { return false };
    exchange.handle_evicted(base);
    let Some(claim) = exchange.claim(origin) else { return false };
    // Skip only numbers that this peer said it had. A retirement takes a number too: A8 may be the entry "B ended at 5".
    // If the peer has announced only A7, that entry may not be here yet. Skipping A8 would then move positions past it,
    // and they would imply B1 to B5, although this daemon may lack them.
    let is_credible = base.number <= claim.have && origin != cx.daemon;

    let have = ledger.have(origin);
    let reliable = cx.links.exchanges(tenant).filter(|exchange| !exchange.requester.is_failing());
    let mut offers = reliable.filter_map(|exchange| exchange.offer(origin));
    let is_next_offered = offers.any(|offer| offer.base <= have && have < offer.have);
    // During the start, the history of one peer is enough.
    let is_worth_waiting = is_next_offered && !ledger.is_starting();

    if base.number > have && is_credible && !is_worth_waiting {
        ledger.skip(base, traces, now);
    }
    ledger.have(origin) >= base.number
}
