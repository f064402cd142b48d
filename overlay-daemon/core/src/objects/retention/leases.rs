//! The object of a value must stay while the value exists, and should free its space soon after. But an object reaches
//! its keepers before its value does, so "no value here names it" says nothing by itself.
//!
//! A writer therefore *claims* the object first, which gives it a lease. The keepers renew that lease while a value
//! names the object, and follow what becomes of the claim:
//!
//! | From | When | To |
//! | --- | --- | --- |
//! | any | a client uploads or claims the object for a value | `Awaited`, as a new claim |
//! | `Awaited` | a value that names it arrives | `Named` |
//! | `Named` | the last value that names it is replaced or ends | `Released` |
//! | `Awaited` | its write has lost against a later one, and no value here names it | `Released` |
//! | `Released` | a value here still names it, and a peer is asked to keep it | `Named`, as a new claim |
//!
//! Partners tell each other of each step, since one of them may never see a version of the value. An object is *spare*
//! once its claim is released, no value here names it, and the lifetime from `put` and `extend` is over. It may then be
//! evicted like a cached copy.

use overlay_protocol::object::{LEASE_MS, Lease, Need, ObjectRecord, Subject};

use crate::objects::discovery::census::{OwnAnswer, Question};
use crate::objects::model::events::{Naming, StreamId};
use crate::objects::model::key::ObjectKey;
use crate::objects::state::State;

/// How much of a lease passes before it is renewed.
const RENEW_MS: u64 = 60_000;

/// A value that names an object has arrived.
pub(in crate::objects) fn handle_named(state: &mut State, naming: Naming) {
    state.cx.named.insert(naming);
    transition(state, naming.into(), Need::Awaited, Need::Named);
}

/// No value names an object any more.
pub(in crate::objects) fn handle_unnamed(state: &mut State, key: ObjectKey) {
    state.cx.named.remove(key);
    transition(state, key, Need::Named, Need::Released);
}

/// A write has lost at this daemon. Its value goes no further, so a census tells the keepers of its object.
pub(in crate::objects) fn announce_superseded(state: &mut State, key: ObjectKey) {
    handle_superseded(state, key);
    state.censuses.begin(&mut state.cx, Question { key, subject: Subject::Superseded }, OwnAnswer::No);
}

/// A write that named an object has lost at some daemon.
pub(in crate::objects) fn handle_superseded(state: &mut State, key: ObjectKey) {
    if !state.cx.named.contains(key) {
        transition(state, key, Need::Awaited, Need::Released);
    }
}

/// The daemon has got the values of the mesh. It releases the objects on its disk whose values ended while it was away.
pub(in crate::objects) fn handle_values_loaded(state: &mut State) {
    state.cx.named.handle_loaded();
    for key in state.copies.matching(|key, copy| copy.is_on_disk() && !state.cx.named.contains(key)) {
        transition(state, key, Need::Named, Need::Released);
    }
}

/// A peer says what it knows about a lease. It is answered if this daemon knows more.
pub(in crate::objects) fn handle_lease(state: &mut State, stream: StreamId, key: ObjectKey, peer_lease: Lease) {
    let Some(copy) = state.copies.get_mut(key) else { return };
    let lease = copy.description.lease_mut();
    *lease = lease.merged(peer_lease);
    if *lease != peer_lease {
        state.cx.peer_streams.send(stream, &ObjectRecord::Lease(key.name, *lease));
    }
    state.copies.save(&mut state.cx, key);
}

/// Makes sure that an object awaits its value when its upload is answered. While the upload waited for a second keeper,
/// an earlier value with the same content may have moved the claim on.
pub(in crate::objects) fn confirm_claim(state: &mut State, key: ObjectKey) {
    let now_ms = state.cx.time.unix_ms;
    let Some(lease) = lease_mut(state, key) else { return };
    if lease.claim.need != Need::Awaited {
        lease.claim_again(now_ms, Need::Awaited);
        save_and_tell_partner(state, key);
    }
}

/// Claims a released object again if a value here still names it. Call this before a peer is asked to keep the object:
/// that peer may lack the value, and would take the object for spare.
pub(in crate::objects) fn reclaim_if_named(state: &mut State, key: ObjectKey) {
    if !state.cx.named.contains(key) {
        return;
    }
    let Some(lease) = lease_mut(state, key) else { return };
    if lease.claim.need == Need::Released {
        // With the time 0, the new claim comes just after the old one, and so loses against any writer's later claim.
        lease.claim_again(0, Need::Named);
    }
}

/// Lengthens the lifetimes of the objects that values name.
pub(in crate::objects) fn renew(state: &mut State) {
    let State { cx, copies, .. } = state;
    let now_ms = cx.time.unix_ms;
    let renew_below_ms = now_ms + LEASE_MS - RENEW_MS;
    let due = copies.matching(|key, copy| copy.description.expires_at_ms < renew_below_ms && cx.named.contains(key));
    for key in due {
        let Some(copy) = copies.get_mut(key) else { continue };
        let claim = &mut copy.description.lease_mut().claim;
        if claim.need == Need::Awaited && claim.at_ms.saturating_add(LEASE_MS) <= now_ms {
            // The awaited value has not come within a whole lease, so its writer has given up. An earlier value still
            // names the object, and the claim now follows that one.
            claim.need = Need::Named;
        }
        copy.description.expires_at_ms = now_ms + LEASE_MS;
        copies.save(cx, key);
    }
}

fn lease_mut(state: &mut State, key: ObjectKey) -> Option<&mut Lease> {
    state.copies.get_mut(key)?.description.lease.as_mut()
}

/// Moves a claim on to `to`, if it is at `from`.
fn transition(state: &mut State, key: ObjectKey, from: Need, to: Need) {
    let Some(lease) = lease_mut(state, key) else { return };
    if lease.claim.need == from {
        lease.claim.need = to;
        save_and_tell_partner(state, key);
    }
}

fn save_and_tell_partner(state: &mut State, key: ObjectKey) {
    state.copies.save(&mut state.cx, key);
    let Some(copy) = state.copies.get(key) else { return };
    let Some(partner) = copy.role.partner() else { return };
    if let Some(lease) = copy.description.lease {
        state.cx.peer_streams.send(partner, &ObjectRecord::Lease(key.name, lease));
    }
}
