//! Two peers keep each object for its lifetime. One that loses the other finds a new partner, and one that drains
//! stays until its partner has. The two are on different nodes where that is possible. `role` has the states.
//!
//! A spare object (see `leases`) is offered to each peer once, and taken only where nothing has to make way for it.

use std::cmp::Reverse;

use super::context::Context;
use super::copies::LocalCopy;
use super::events::{Key, StreamId};
use super::leases;
use super::parts::Parts;
use super::receive;
use super::role::{Keeping, LISTEN_MS, PartnerSearch};
use crate::backoff::Jitter;
use crate::identity::TenantId;
use crate::object::{Description, ObjectRecord};

/// For how many objects a peer is being asked at the same time. The others wait.
const MAX_ASKED: usize = 8;
/// A peer that was asked is given up after so long without reading a piece.
const TIMEOUT_MS: u64 = 25_000;
/// How long a `put` waits for peers to say whether they keep the object already.
const LOOKUP_MS: u64 = 50;
/// The pause after a round in which no peer took an object. It doubles up to five times.
const ROUND_MS: u64 = 250;
/// How often a busy peer is waited for, with that pause: for a minute.
const MAX_POSTPONED: u32 = 240;
/// After so many rounds a `put` fails: nearly four seconds.
pub(super) const MAX_ROUNDS: u32 = 5;

/// A client has put an object. A partner from before must confirm the new lifetime. A copy that `was_whole`
/// before stays if this put fails: it may be the last one.
pub(super) fn handle_put(Parts { cx, copies, search, .. }: &mut Parts, key: Key, was_whole: bool) {
    let Some(copy) = copies.get_mut(key) else { return };
    copy.is_provisional |= cx.links.has_peers() && !was_whole && !copy.keeping.is_keeper();
    cx.links.broadcast(key.0, None, &ObjectRecord::Done(key.1));
    let asked = copy.keeping.partner();
    let now = cx.time.now;
    let next_at = now.after(if asked.is_some() { TIMEOUT_MS } else { LOOKUP_MS });
    let is_looking_up = asked.is_none();
    copy.keeping = Keeping::Alone(PartnerSearch { asked, next_at, is_looking_up, ..PartnerSearch::default() });
    match asked {
        Some(partner) => cx.links.send(partner, &ObjectRecord::Keep(copy.description.clone())),
        None => search.ask(cx, key, 0),
    }
}

/// A fetched copy has become whole.
pub(super) fn handle_whole(parts: &mut Parts, key: Key) {
    parts.cx.links.broadcast(key.0, None, &ObjectRecord::Done(key.1));
    confirm(parts, key, false);
}

/// Asks peers to keep the objects that lack their second keeper.
pub(super) fn find_partners(parts: &mut Parts) {
    let Parts { cx, copies, search, .. } = &*parts;
    let searches = || copies.iter().filter_map(|(key, copy)| Some((key, copy, copy.keeping.search()?)));
    let have_answered = |key: Key| cx.links.staying(key.0).into_iter().all(|link| search.has_heard_from(key, link));
    let is_due = |key, it: &PartnerSearch| it.next_at <= cx.time.now || it.is_looking_up && have_answered(key);
    let mut asked = searches().filter(|(key, _, it)| it.asked.is_some() && !is_due(*key, it)).count();
    let due = searches().filter(|(key, copy, it)| copy.is_whole() && is_due(*key, it) && !is_given_up(cx, *key, copy));
    for key in due.map(|(key, ..)| key).collect::<Vec<_>>() {
        if asked < MAX_ASKED {
            asked += usize::from(ask_next(parts, key));
        }
    }
}

/// Whether an object is spare, and no peer has wanted it.
pub(super) fn is_given_up(cx: &Context, key: Key, copy: &LocalCopy) -> bool {
    let has_failed = copy.keeping.search().is_some_and(|search| search.failed_rounds > 0 && search.asked.is_none());
    has_failed && cx.is_spare(key, &copy.description)
}

/// Returns whether there was a peer to ask.
fn ask_next(parts: &mut Parts, key: Key) -> bool {
    leases::insist(parts, key);
    let candidates = candidates(parts, key);
    let now = parts.cx.time.now;
    let Some(copy) = parts.copies.get_mut(key) else { return false };
    let Keeping::Alone(search) = &mut copy.keeping else { return false };
    (search.asked, search.is_looking_up) = (candidates.into_iter().find(|link| !search.tried.contains(link)), false);
    if let Some(link) = search.asked {
        search.tried.insert(link);
        search.next_at = now.after(TIMEOUT_MS);
        parts.cx.links.send(link, &ObjectRecord::Keep(copy.description.clone()));
        return true;
    }
    search.tried.clear();
    search.next_at = now.after(ROUND_MS << search.failed_rounds.min(5));
    search.failed_rounds = search.failed_rounds.saturating_add(1);
    if !parts.cx.is_draining {
        release_leaving(parts, key); // this copy is whole, and waiting won't make a second one
    }
    false
}

/// The peers in the order in which they are asked: keepers, those with a copy, the others, and those that are silent.
/// Peers on this node come last. Among equals, all daemons have the same order for an object, so that two that are alone
/// choose each other.
pub(super) fn candidates(Parts { cx, copies, search, .. }: &Parts, key: Key) -> Vec<StreamId> {
    let seed = key.1.0.first_chunk().copied().map_or(0, u64::from_be_bytes);
    // For an object that was accepted, a second copy on this node is better than none.
    let may_share = !cx.links.excludes_own_node() || copies.get(key).is_some_and(|copy| !copy.is_provisional);
    let mut links =
        cx.links.matching(|link| link.tenant == key.0 && !link.is_leaving && (may_share || !link.shares_node));
    links.sort_by_cached_key(|id| {
        let has = search.answer(key, *id).filter(|answer| answer.distance == 0).map(|answer| answer.is_keeper);
        let rank = |daemon: u64| Jitter::new(seed ^ daemon).below(u64::MAX);
        let is_silent = !search.has_heard_from(key, *id);
        cx.links.get(*id).map(|link| (link.shares_node, Reverse(has), is_silent, rank(link.daemon.0)))
    });
    links
}

/// Lets the peers go that drain, and wait for this object.
fn release_leaving(parts: &mut Parts, key: Key) {
    for link in parts.cx.links.matching(|link| link.tenant == key.0 && link.is_leaving) {
        parts.cx.links.send(link, &ObjectRecord::Release(key.1));
    }
}

/// A peer asks this daemon to be its partner, or tells its partner of another `put`.
pub(super) fn handle_keep(parts: &mut Parts, link: StreamId, key: Key, description: &Description) {
    if !receive::may_fetch(parts, key) {
        return parts.cx.links.send(link, &ObjectRecord::Busy(key.1));
    }
    let may_keep = !parts.cx.is_draining && parts.cx.is_alive(key, description);
    let is_worth_it = parts.copies.get(key).is_some()
        || !parts.cx.is_spare(key, description)
        || parts.copies.has_unused(&parts.cx, description.layout.size);
    let may_keep = may_keep && is_worth_it && receive::start(parts, key, description).is_ok();
    let Parts { cx, copies, .. } = parts;
    let Some(copy) = copies.get_mut(key).filter(|_| may_keep) else {
        return cx.links.send(link, &ObjectRecord::Refuse(key.1));
    };
    let has_changed = copy.description.merge(description);
    let was_keeper = copy.keeping.is_keeper();
    match copy.keeping.partner().filter(|partner| *partner != link) {
        Some(partner) if copy.keeping == Keeping::With(partner) && copy.is_whole() => {
            if has_changed {
                cx.links.send(partner, &ObjectRecord::Keep(copy.description.clone()));
            }
            // Two keep it already.
            let answer = if copies.save(cx, key) { ObjectRecord::Release } else { ObjectRecord::Refuse };
            cx.links.send(link, &answer(key.1));
        }
        Some(_) => {
            copies.save(cx, key);
            cx.links.send(link, &ObjectRecord::Busy(key.1));
        }
        None => {
            if copy.description.expires_at_ms > description.expires_at_ms && copy.is_whole() {
                cx.links.send(link, &ObjectRecord::Keep(copy.description.clone()));
            } else if let Some(lease) = copy.description.lease.filter(|own| Some(*own) != description.lease) {
                cx.links.send(link, &ObjectRecord::Lease(key.1, lease));
            }
            copy.keeping = Keeping::With(link);
            confirm(parts, key, was_keeper);
        }
    }
}

/// Saves a whole copy, and tells its partner whether that has worked.
fn confirm(parts: &mut Parts, key: Key, was_keeper: bool) {
    let is_saved = parts.copies.save(&mut parts.cx, key);
    let Some(copy) = parts.copies.get_mut(key).filter(|copy| copy.is_whole()) else { return };
    let Keeping::With(partner) = copy.keeping else { return };
    if is_saved {
        parts.cx.links.send(partner, &ObjectRecord::Kept(key.1));
        pair(parts, partner, key);
    } else {
        copy.keeping = if was_keeper { Keeping::alone_until(parts.cx.time.now.after(TIMEOUT_MS)) } else { Keeping::No };
        parts.cx.links.send(partner, &ObjectRecord::Refuse(key.1));
    }
}

pub(super) fn handle_kept(parts: &mut Parts, link: StreamId, key: Key) {
    match parts.copies.get(key).map(|copy| &copy.keeping) {
        None | Some(Keeping::No | Keeping::Unsure) => parts.cx.links.send(link, &ObjectRecord::Refuse(key.1)),
        Some(Keeping::With(partner)) if *partner != link => parts.cx.links.send(link, &ObjectRecord::Release(key.1)),
        Some(Keeping::Alone(_) | Keeping::With(_)) => pair(parts, link, key),
    }
}

/// This daemon and a peer both have the object, and keep it.
fn pair(parts: &mut Parts, link: StreamId, key: Key) {
    let Some(copy) = parts.copies.get_mut(key) else { return };
    (copy.keeping, copy.is_provisional) = (Keeping::With(link), false);
    if parts.cx.links.get(link).is_some_and(|link| link.is_leaving) {
        lose_partner(parts, link, key, LISTEN_MS);
    } else if !parts.cx.is_draining {
        release_leaving(parts, key);
    }
}

/// Others keep an object.
pub(super) fn handle_release(parts: &mut Parts, link: StreamId, key: Key) {
    if let Some(copy) = parts.copies.get_mut(key).filter(|copy| copy.keeping.partner() == Some(link)) {
        (copy.keeping, copy.is_provisional, copy.audited_at) = (Keeping::No, false, Some(parts.cx.time.now));
        parts.copies.save(&mut parts.cx, key);
        release_leaving(parts, key);
    }
}

/// The search for a partner in which this peer was asked last.
fn search_of(parts: &mut Parts, link: StreamId, key: Key) -> Option<&mut PartnerSearch> {
    let Keeping::Alone(search) = &mut parts.copies.get_mut(key)?.keeping else { return None };
    Some(search).filter(|search| search.asked == Some(link))
}

/// The peer that was asked is probably about to keep it with another one. To turn to a third would make four keepers.
pub(super) fn handle_busy(parts: &mut Parts, link: StreamId, key: Key) {
    let next_at = parts.cx.time.now.after(ROUND_MS);
    let Some(search) = search_of(parts, link, key) else { return };
    if search.postponed < MAX_POSTPONED {
        search.postponed += 1;
        search.tried.remove(&link);
    }
    (search.asked, search.next_at) = (None, next_at);
}

/// A peer reads pieces. If it was asked to keep them, it is worth waiting for.
pub(super) fn handle_read(parts: &mut Parts, link: StreamId, key: Key) {
    let next_at = parts.cx.time.now.after(TIMEOUT_MS);
    search_of(parts, link, key).into_iter().for_each(|search| search.next_at = next_at);
}

pub(super) fn lose_partner(Parts { cx, copies, search, .. }: &mut Parts, link: StreamId, key: Key, listen_ms: u64) {
    let Some(copy) = copies.get_mut(key) else { return };
    if copy.keeping == Keeping::With(link) {
        search.ask(cx, key, 0);
    }
    copy.keeping.lose(link, listen_ms, cx.time.now);
}

/// A peer has dropped its copy. If the partner needed the room of a spare object, no other peer is given it.
pub(super) fn handle_dropped(Parts { cx, copies, .. }: &mut Parts, link: StreamId, key: Key) {
    let Some(copy) = copies.get_mut(key).filter(|copy| copy.keeping == Keeping::With(link)) else { return };
    if cx.is_spare(key, &copy.description) {
        copy.keeping = Keeping::Alone(PartnerSearch { failed_rounds: 1, ..PartnerSearch::default() });
    }
}

/// There is a new peer on another node, so keepers that share a node look for partners again. If no other peer has the
/// capacity, they come back to each other.
pub(super) fn part_on_own_node(parts: &mut Parts, tenant: TenantId) {
    for link in parts.cx.links.matching(|link| link.tenant == tenant && link.shares_node) {
        for key in parts.copies.matching(|_, copy| copy.keeping == Keeping::With(link) && copy.is_whole()) {
            parts.cx.links.send(link, &ObjectRecord::Refuse(key.1));
            lose_partner(parts, link, key, LISTEN_MS);
        }
    }
}

/// Ends the long pauses of searches that have failed: there is a new peer, or this daemon drains.
pub(super) fn retry_soon(Parts { cx, copies, .. }: &mut Parts) {
    for key in copies.matching(|_, copy| copy.keeping.search().is_some_and(|search| search.failed_rounds > 0)) {
        let Some(copy) = copies.get_mut(key) else { continue };
        let Keeping::Alone(search) = &mut copy.keeping else { continue };
        if cx.is_draining {
            search.failed_rounds = if cx.is_spare(key, &copy.description) { 0 } else { 1 };
        }
        if search.asked.is_none() {
            search.next_at = search.next_at.min(cx.time.now.after(ROUND_MS));
        }
    }
}

pub(super) fn handle_leaving(parts: &mut Parts, link: StreamId) {
    parts.cx.links.set_leaving(link);
    // A copy that is still arriving confirms first, and looks for another partner then.
    for key in parts.copies.matching(|_, copy| copy.is_whole()) {
        lose_partner(parts, link, key, LISTEN_MS);
    }
}

/// Whether an accepted object that is not spare may have no other whole copy than this one.
pub(super) fn is_only_copy(cx: &Context, key: Key, copy: &LocalCopy) -> bool {
    copy.is_whole() && !copy.is_provisional && copy.keeping.search().is_some() && !cx.is_spare(key, &copy.description)
}
