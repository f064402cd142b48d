//! Keeps the objects of values for as long as they are needed, and finds out when they are not.
//!
//! An object reaches its keepers before its value does, so "no value here names it" says nothing by itself. A writer
//! therefore *claims* the object first, and the keepers follow the claim:
//!
//! | From | When | To |
//! | --- | --- | --- |
//! | any | a client uploads or claims the object for a value | `Awaited`, as a new claim |
//! | `Awaited` | a value that names it arrives | `Named` |
//! | `Named` | the last value that names it is replaced or ends | `Released` |
//! | `Awaited` | its write has lost against a later one, and no value here names it | `Released` |
//! | `Released` | a value here still names it, and a peer is asked to keep it | `Named`, as a new claim |
//!
//! Partners tell each other of each step, since one of them may skip a version. An object is *spare* once its claim is
//! released, no value here names it, and the lifetime from `put` and `extend` is over. It then makes way like a cache.

use super::events::{Key, Naming, StreamId};
use super::parts::Parts;
use crate::object::{LEASE_MS, Lease, Need, ObjectRecord, Subject};

/// How much of a lease passes before it is renewed.
const RENEW_MS: u64 = 60_000;

/// A value that names an object has arrived.
pub(super) fn handle_named(parts: &mut Parts, naming: Naming) {
    parts.cx.names.insert(naming);
    step(parts, naming.key(), Need::Awaited, Need::Named);
}

/// No value names an object any more.
pub(super) fn handle_unnamed(parts: &mut Parts, key: Key) {
    parts.cx.names.remove(key);
    step(parts, key, Need::Named, Need::Released);
}

/// A write has lost at this daemon. Its value goes no further, so a census tells the keepers of its object.
pub(super) fn announce_superseded(parts: &mut Parts, key: Key) {
    handle_superseded(parts, key);
    parts.censuses.begin(&mut parts.cx, (key, Subject::Superseded), false);
}

/// A write that named an object has lost at some daemon.
pub(super) fn handle_superseded(parts: &mut Parts, key: Key) {
    if !parts.cx.names.contains(key) {
        step(parts, key, Need::Awaited, Need::Released);
    }
}

/// The daemon has got the values of the mesh. Some were replaced while their objects lay on its disk.
pub(super) fn handle_loaded(parts: &mut Parts) {
    parts.cx.names.handle_loaded();
    for key in parts.copies.matching(|key, copy| copy.is_on_disk() && !parts.cx.names.contains(key)) {
        step(parts, key, Need::Named, Need::Released);
    }
}

/// A peer says what it knows about a lease. It is answered if this daemon knows more.
pub(super) fn handle_lease(parts: &mut Parts, link: StreamId, key: Key, theirs: Lease) {
    let Some(copy) = parts.copies.get_mut(key) else { return };
    let lease = copy.description.lease_mut();
    *lease = lease.merged(theirs);
    if *lease != theirs {
        parts.cx.links.send(link, &ObjectRecord::Lease(key.1, *lease));
    }
    parts.copies.save(&mut parts.cx, key);
}

/// An upload for a value is about to be answered. Its claim may have lost against that of an earlier value meanwhile.
pub(super) fn confirm_claim(parts: &mut Parts, key: Key) {
    let now_ms = parts.cx.time.unix_ms;
    if let Some(lease) = lease_of(parts, key).filter(|lease| lease.claim.need != Need::Awaited) {
        lease.claim_again(now_ms, Need::Awaited);
        publish(parts, key);
    }
}

/// A peer is about to be asked to keep an object. It may lack the value, so it must not take the object for spare.
pub(super) fn insist(parts: &mut Parts, key: Key) {
    let is_named = parts.cx.names.contains(key);
    if let Some(lease) = lease_of(parts, key).filter(|lease| is_named && lease.claim.need == Need::Released) {
        lease.claim_again(0, Need::Named);
    }
}

/// Lengthens the lifetimes of the objects that values name.
pub(super) fn renew(parts: &mut Parts) {
    let Parts { cx, copies, .. } = parts;
    let now_ms = cx.time.unix_ms;
    let renew_below_ms = now_ms + LEASE_MS - RENEW_MS;
    for key in copies.matching(|key, copy| copy.description.expires_at_ms < renew_below_ms && cx.names.contains(key)) {
        let Some(copy) = copies.get_mut(key) else { continue };
        let claim = &mut copy.description.lease_mut().claim;
        if claim.need == Need::Awaited && claim.at_ms.saturating_add(LEASE_MS) <= now_ms {
            // Its writer has given up, and only an earlier value has kept the object until now.
            claim.need = Need::Named;
        }
        copy.description.expires_at_ms = now_ms + LEASE_MS;
        copies.save(cx, key);
    }
}

fn lease_of(parts: &mut Parts, key: Key) -> Option<&mut Lease> {
    parts.copies.get_mut(key)?.description.lease.as_mut()
}

fn step(parts: &mut Parts, key: Key, from: Need, to: Need) {
    if let Some(lease) = lease_of(parts, key).filter(|lease| lease.claim.need == from) {
        lease.claim.need = to;
        publish(parts, key);
    }
}

/// Saves a lease that has changed, and tells the partner.
fn publish(Parts { cx, copies, .. }: &mut Parts, key: Key) {
    copies.save(cx, key);
    let Some(copy) = copies.get(key) else { return };
    if let Some((partner, lease)) = copy.keeping.partner().zip(copy.description.lease) {
        cx.links.send(partner, &ObjectRecord::Lease(key.1, lease));
    }
}
