//! A message waits for its publisher's previous one, but that one may never come. This module decides whether the wait
//! is still worthwhile.
//!
//! Ending a wait too soon loses nothing silently: if the previous message comes after all, subscriptions get a gap for
//! it.

use overlay_protocol::counts::Cause;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::time::Millis;

use super::order::{Held, ReorderBuffer, Turn};
use crate::gossip::ledger::{Ledger, Sequence};
use crate::gossip::links::Route;
use crate::gossip::message::{Message, OLD_MS};
use crate::gossip::state::context::Context;

/// How long a message waits for a missing one, counted from the last arrival of an old message.
const WAIT_MS: u64 = 10_000;
/// How long it waits while old messages keep arriving, unless it [waits for the network](waits_for_network).
const MAX_WAIT_MS: u64 = 60_000;

/// Whether a message must be held back, or held back further.
pub(in crate::gossip) fn must_wait(cx: &Context, buffer: &ReorderBuffer, held: &Held, now: Millis) -> bool {
    let message = &held.message;
    let Some(ledger) = cx.ledger(message.tenant) else { return false };

    let quiet_ms = now.since(held.since.max(ledger.old_message_at()));
    let has_timed_out = quiet_ms >= WAIT_MS || now.since(held.since) >= MAX_WAIT_MS;
    if has_timed_out && !waits_for_network(cx, ledger, buffer, held, now) {
        return false;
    }
    // The log evicts from its front, so new messages must stay behind those from before the start.
    if held.route == Route::Pushed && ledger.is_starting() {
        return true;
    }
    let is_flow_known = match buffer.turn(message, &cx.log, now) {
        Turn::Now | Turn::Late => return false,
        Turn::AfterMissing(_) | Turn::AfterTooMany => true,
        Turn::AfterUnknown => false,
    };
    if buffer.first_held_before(message).is_some() {
        return true;
    }
    // The previous message has come too late, and later ones are delivered, so no order is left to keep.
    if cx.log.is_late(&message.envelope.previous) && buffer.has_passed(message) {
        return false;
    }
    if message.label.continues {
        // The previous message has a lower number of the same origin, so it can still come only if such a number is
        // missing or taken.
        let serial = message.label.serial;
        return ledger.have(serial.origin) + 1 < serial.number || is_previous_number_taken(ledger, buffer, held);
    }
    // Nobody is owed a message that its publisher has given up, and a wait would make every subscription fall behind.
    if buffer.lacks_only_given_up(message) {
        return false;
    }
    // The publisher has moved to another daemon, so the previous message may be with any origin.
    if is_flow_known && !buffer.follows_loss(message) {
        return true;
    }
    // The previous message may be long evicted, or be among the lost ones. Unless there is a sign that it may still
    // come, the wait is only as long as a push can take.
    may_have_unheard_messages(ledger) || quiet_ms < OLD_MS
}

/// Whether no loss or eviction explains why the previous message is missing from an origin without a hole. A dishonest
/// peer has then taken its number, and the checksums will reveal that.
fn is_previous_number_taken(ledger: &Ledger, buffer: &ReorderBuffer, held: &Held) -> bool {
    let message = &held.message;
    let origin = message.label.serial.origin;
    let last_delivered = buffer.last_serial_in_flow_of(message).filter(|last| last.origin == origin);
    let last_gone = ledger.sequence(origin).map_or(0, Sequence::last_gone);
    let may_be_gone = last_gone > last_delivered.map_or(0, |last| last.number);
    !may_be_gone && !ledger.is_starting()
}

/// Whether messages may still come that no peer's count shows, because the daemon is cut off from a part of the mesh.
fn may_have_unheard_messages(ledger: &Ledger) -> bool {
    ledger.doubt().is_some_and(|doubt| doubt.cause != Cause::Behind)
}

/// Whether a held message should wait because its predecessor, which has the same origin, may be behind a recent cut or
/// a slow link. Unless the publisher has moved to another origin since, that holds up its later messages too, so the wait
/// delays nothing else.
fn waits_for_network(cx: &Context, ledger: &Ledger, buffer: &ReorderBuffer, held: &Held, now: Millis) -> bool {
    let label = held.message.label;
    let origin = first_origin(&held.message, ledger);
    let is_adopted = origin != label.serial.origin;
    let was_just_cut = ledger.cut_at().is_some_and(|at| now.since(at) < WAIT_MS);
    let heard = ledger.sequence(origin).map_or(0, Sequence::heard);
    let is_announced = heard.max(cx.links.highest_offer(held.message.tenant, origin)) > ledger.have(origin);
    let newest = buffer.last_held_in_flow_of(&held.message);
    let has_publisher_stayed = newest.is_some_and(|newest| first_origin(&newest.message, ledger) == origin);
    let may_still_be_logged = now.since(held.since) < cx.config.dedupe_window_ms;
    (label.continues || is_adopted) && (was_just_cut || is_announced) && has_publisher_stayed && may_still_be_logged
}

/// The origin that first counted a message. One that a daemon has adopted comes with another number, although its
/// publisher has not moved.
fn first_origin(message: &Message, ledger: &Ledger) -> Incarnation {
    let may_be_adopted = !message.label.continues && ledger.sequence(message.origin.daemon).is_some();
    if may_be_adopted { message.origin.daemon } else { message.label.serial.origin }
}
