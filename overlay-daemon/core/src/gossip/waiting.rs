//! A message waits for its publisher's previous one, but that one may never come. This module decides whether the wait
//! is still worthwhile.
//!
//! Ending a wait too soon loses nothing silently: if the previous message comes after all, subscriptions get a gap for
//! it.

use super::context::Context;
use super::ledger::Ledger;
use super::links::Route;
use super::message::OLD_MS;
use super::order::{Held, ReorderBuffer, Turn};
use crate::counts::Cause;
use crate::time::Millis;

/// How long a message waits for a missing one, counted from the last arrival of an old message.
const WAIT_MS: u64 = 10_000;
/// How long it waits in all, even while old messages keep arriving.
const MAX_WAIT_MS: u64 = 60_000;

/// Whether a message must be held back, or held back further.
pub(super) fn must_wait(cx: &Context, buffer: &ReorderBuffer, held: &Held, now: Millis) -> bool {
    let message = &held.message;
    let Some(ledger) = cx.ledger(message.tenant) else { return false };

    let quiet_ms = now.since(held.since.max(ledger.old_message_at()));
    let is_overdue = quiet_ms >= WAIT_MS || now.since(held.since) >= MAX_WAIT_MS;
    if is_overdue && !waits_for_cut_to_heal(cx, ledger, buffer, held, now) {
        return false;
    }
    // The log evicts from its front, so new messages must stay behind those from before the start.
    if held.route == Route::Pushed && ledger.is_starting() {
        return true;
    }
    let is_flow_known = match buffer.turn(message, &cx.log, now) {
        Turn::Now | Turn::Late => return false,
        Turn::AfterMissing(_) => true,
        Turn::AfterUnknown => false,
    };
    if buffer.first_held_before(message).is_some() {
        return true;
    }
    if message.label.continues {
        // The previous message has a lower number of the same origin, so it can still come only if such a number is
        // missing.
        let serial = message.label.serial;
        return ledger.have(serial.origin) + 1 < serial.number;
    }
    // The publisher has moved to another daemon, so the previous message may be with any origin.
    if is_flow_known && !buffer.follows_loss(message) {
        return true;
    }
    // The previous message may be long evicted, or be among the lost ones. Unless there is a sign that it may still
    // come, the wait is only as long as a push can take.
    may_have_unheard_messages(cx, ledger) || quiet_ms < OLD_MS
}

/// Whether messages may still come that no peer's count shows: the daemon is cut off from a part of the mesh, or an
/// older peer has announced ids that it lacks.
fn may_have_unheard_messages(cx: &Context, ledger: &Ledger) -> bool {
    let is_cut_off = ledger.doubt().is_some_and(|doubt| !matches!(doubt.cause, Cause::Behind | Cause::OlderPeer));
    let awaits_older_peer = cx.links.older().any(|older| !older.missing.is_empty());
    is_cut_off || awaits_older_peer
}

/// Whether a held message should wait because a recent cut may hide its predecessor, which has the same origin. Unless
/// the publisher has moved to another origin since, the cut hides its later messages too, so waiting for the cut to
/// heal delays nothing else.
fn waits_for_cut_to_heal(cx: &Context, ledger: &Ledger, buffer: &ReorderBuffer, held: &Held, now: Millis) -> bool {
    let label = held.message.label;
    let was_just_cut = ledger.cut_at().is_some_and(|at| now.since(at) < WAIT_MS);
    let newest = buffer.last_held_in_flow_of(&held.message);
    let has_publisher_stayed = newest.is_some_and(|newest| newest.message.label.serial.origin == label.serial.origin);
    let may_still_be_logged = now.since(held.since) < cx.config.dedupe_window_ms;
    label.continues && was_just_cut && has_publisher_stayed && may_still_be_logged
}
