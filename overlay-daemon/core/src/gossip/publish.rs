//! A publisher must hear "accepted" only if its message will reach the mesh. So a daemon rejects what it could not pass
//! on, and otherwise waits for a peer's confirmation. A publisher that gets no answer repeats its message, perhaps at
//! another daemon. The message has the same id then, and is still delivered only once.

use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::identity::TenantId;
use overlay_protocol::message::{Envelope, MessageId, Origin};
use overlay_protocol::record::{Record, split_chunks};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::{ErrorReason, Setting, Status};
use overlay_protocol::time::{Millis, Time};

use super::delivery::receive::Pipeline;
use super::links::{Arrival, Route};
use super::push::confirmations::{Confirmations, Outcome};
use super::push::eager::push;
use super::state::context::Context;
use super::state::log::Entry;
use super::state::outboxes::LinkOutboxes;
use crate::routine::{NEWCOMER, STARTING};

const UNKNOWN_TENANT: Rejection =
    Rejection::new(Status::Forbidden, "this daemon does not carry the tenant").because(ErrorReason::ForeignTenant);
const NO_PEER: Rejection =
    Rejection::retry_after(Status::Unavailable, "no peer is connected that could confirm it", 500);
const LOG_FULL: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "more was published within two seconds than the daemon keeps: raise gossip.store_bytes (up to half of what \
     values and objects leave of spec.limits.memory, and less beside thousands of sessions)",
    500,
)
.capped_by(Setting::StoreBytes);
const TOO_MANY_WAIT: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "too many messages wait for earlier ones: raise gossip.store_bytes, of which they may take a quarter",
    500,
)
.capped_by(Setting::StoreBytes);
pub(crate) const STALE: Rejection =
    Rejection::new(Status::BadRequest, "later messages of this publisher were delivered before this one");

/// Publishes a message. Its outcome says whether it is confirmed already.
pub(super) fn publish(
    cx: &mut Context,
    pipeline: &mut Pipeline,
    tenant: TenantId,
    envelope: Envelope,
    payload: Bytes,
    Time { now, unix_ms }: Time,
    out: &mut impl LinkOutboxes,
) -> Result<Outcome, Rejection> {
    check_admission(cx, tenant, &envelope, now, out)?;
    let id = envelope.id(tenant);
    if !cx.log.needs_publishing(&id) {
        return repeat(cx, &mut pipeline.confirmations, id, now, out);
    }

    let is_known = cx.log.knows(&id);
    let origin = Origin { daemon: cx.daemon, time_ms: unix_ms };
    let envelope = Arc::new(envelope);
    let frames = encode(origin, &envelope, payload);
    let route = Route::Pushed;
    let arrival = Arrival { id, tenant, from: None, label: None, origin, envelope, published_at: now, route, frames };
    pipeline.accept(cx, arrival, now, out).map_err(|_| TOO_MANY_WAIT)?;
    if cx.log.is_late(&id) {
        return Err(STALE);
    }
    // The repeat takes the place of the only copy, under a new number. Its entry is hidden from local subscribers, and so
    // from the Ack too. So the ledger assumes now that it will be confirmed, which at worst causes a needless gap.
    if is_known && let Some(ledger) = cx.ledgers.get_mut(&tenant) {
        ledger.handle_confirmed(ledger.have(cx.daemon));
    }

    let needs_confirmation = !cx.peers.is_empty();
    if needs_confirmation {
        pipeline.confirmations.begin_wait(cx, id, now);
    }
    Ok(Outcome { id, is_confirmed: !needs_confirmation })
}

fn check_admission(
    cx: &Context,
    tenant: TenantId,
    envelope: &Envelope,
    now: Millis,
    out: &impl LinkOutboxes,
) -> Result<(), Rejection> {
    let ledger = cx.ledger(tenant).ok_or(UNKNOWN_TENANT)?;
    if ledger.awaits_introduction() {
        return Err(NEWCOMER);
    }
    let can_be_confirmed = cx.links.iter().any(|(id, link)| cx.may_confirm(link) && out.has_stream(id, tenant));
    if !cx.peers.is_empty() && !can_be_confirmed {
        if ledger.delays_readiness(now) {
            return Err(STARTING);
        }
        let has_excluded_peer = cx.links.ids().iter().any(|link| out.has_stream(link, tenant));
        return Err(if has_excluded_peer { cx.placement.exclusions().rejection() } else { NO_PEER });
    }
    if cx.log.is_full(envelope.size.into(), now) {
        return Err(LOG_FULL);
    }
    Ok(())
}

/// The frames of a message: one Message, or a Begin and its chunks.
fn encode(origin: Origin, envelope: &Arc<Envelope>, payload: Bytes) -> Vec<Bytes> {
    if envelope.chunk_count() == 0 {
        return vec![Record::Message { origin, envelope: Arc::clone(envelope), payload }.encode()];
    }
    let mut frames = vec![Record::Begin { origin, envelope: Arc::clone(envelope) }.encode()];
    for chunk in split_chunks(&payload, envelope.hash) {
        frames.push(Record::Chunk(chunk).encode());
    }
    frames
}

/// Handles a message that is here already. Unless it has a second holder, it is pushed to every link on which it is
/// not in flight.
fn repeat(
    cx: &mut Context,
    confirmations: &mut Confirmations,
    id: MessageId,
    now: Millis,
    out: &mut impl LinkOutboxes,
) -> Result<Outcome, Rejection> {
    if cx.log.is_late(&id) {
        return Err(STALE);
    }
    let unconfirmed = cx.log.get(&id).filter(|entry| !entry.is_confirmed && !is_held_apart(cx, entry));
    let Some(message) = unconfirmed.and_then(Entry::message).cloned() else {
        return Ok(Outcome { id, is_confirmed: true });
    };
    confirmations.begin_wait(cx, id, now);
    for link in cx.links.ids().iter() {
        push(cx, link, &message, out);
    }
    Ok(Outcome { id, is_confirmed: false })
}

/// Whether the counts of a peer that is [apart](Context::is_apart) show that it has a message of another origin.
///
/// That matters if the message has come from a nearby peer. The other peers confirm it only to that origin.
fn is_held_apart(cx: &Context, entry: &Entry) -> bool {
    let mut apart = cx.links.of_tenant(entry.tenant).filter(|peer| cx.is_apart(peer.link));
    apart.any(|peer| {
        let mut of_other_origins = entry.serials().filter(|serial| serial.origin != cx.daemon);
        of_other_origins.any(|serial| peer.exchange.has(serial))
    })
}
