//! An object must survive the loss of any one daemon, without a coordinator. So two peers keep it as partners, on
//! different Kubernetes nodes or zones where possible. One that loses its partner finds a new one, and one that drains
//! stays until its partner has done so. `role` has the states.
//!
//! A lone keeper sends Keep to one peer at a time, which answers:
//!
//! | Answer | Meaning | The keeper then |
//! | --- | --- | --- |
//! | Kept | The peer has a whole copy now, and keeps it. | is paired with it |
//! | Release | The peer keeps the object with another partner already. | only caches it |
//! | Busy | The peer fetches too many objects, or is about to pair with another. | asks it again soon |
//! | Refuse | The peer drains, or has no capacity. | asks the next peer |
//!
//! A spare object (see `leases`) is offered to each peer only once, and a peer takes it only if it evicts nothing for
//! it.

use overlay_protocol::backoff::Jitter;
use overlay_protocol::object::{Description, ObjectRecord};

use super::leases;
use crate::objects::context::Context;
use crate::objects::copies::LocalCopy;
use crate::objects::copies::role::{OFFER_WAIT_MS, PartnerSearch, Role};
use crate::objects::discovery::search::{PEERS_ONLY, Search};
use crate::objects::model::events::{Peers, StreamId};
use crate::objects::model::key::ObjectKey;
use crate::objects::state::State;
use crate::objects::transfer::receive;

/// For how many objects a Keep may be unanswered at the same time. The other objects wait.
const MAX_UNANSWERED: usize = 8;
/// A peer that was asked is given up after this time without an answer or a request for a piece.
const ANSWER_TIMEOUT_MS: u64 = 25_000;
/// How long a `put` waits for the peers to say whether they have the object already.
const PUT_OFFER_WAIT_MS: u64 = 50;
/// The pause after the first round in which no peer took an object, and after the answer Busy.
const RETRY_MS: u64 = 250;
/// The pause doubles with each further round, up to this many times.
const MAX_DOUBLINGS: u32 = 5;
/// How often a peer is asked again after Busy. That adds up to a minute.
const MAX_BUSY_ANSWERS: u32 = 240;
/// A `put` fails after this many rounds, which take nearly four seconds.
pub(in crate::objects) const MAX_ROUNDS: u32 = 5;

/// A client has put an object, so this daemon keeps it. A partner from before must confirm the new lifetime.
pub(in crate::objects) fn handle_put(state: &mut State, key: ObjectKey) {
    let State { cx, copies, search, .. } = state;
    let Some(copy) = copies.get_mut(key) else { return };
    cx.peer_streams.broadcast(key.tenant, &ObjectRecord::Done(key.name));
    if let Some(partner) = copy.role.partner() {
        let next_at = cx.time.now.after(ANSWER_TIMEOUT_MS);
        copy.role = Role::LoneKeeper(PartnerSearch { asked: Some(partner), next_at, ..PartnerSearch::default() });
        cx.peer_streams.send(partner, &ObjectRecord::Keep(copy.description.clone()));
    } else {
        let next_at = cx.time.now.after(PUT_OFFER_WAIT_MS);
        copy.role = Role::LoneKeeper(PartnerSearch { awaits_offers: true, next_at, ..PartnerSearch::default() });
        search.ask(cx, key, PEERS_ONLY);
    }
}

/// A fetched copy has become whole.
pub(in crate::objects) fn handle_whole(state: &mut State, key: ObjectKey) {
    state.cx.peer_streams.broadcast(key.tenant, &ObjectRecord::Done(key.name));
    confirm_to_partner(state, key, Role::Cached);
}

/// Asks peers to keep the objects that lack their second keeper.
pub(in crate::objects) fn find_partners(state: &mut State) {
    let mut unanswered = 0;
    let mut due = Vec::new();
    for (key, copy) in state.copies.iter() {
        let Some(partner_search) = copy.role.partner_search() else { continue };
        let is_due = is_next_peer_due(state, key, partner_search);
        if is_due && copy.is_whole() && !is_given_up(&state.cx, key, copy) {
            due.push(key);
        }
        if !is_due && partner_search.asked.is_some() {
            unanswered += 1;
        }
    }
    for key in due {
        if unanswered >= MAX_UNANSWERED {
            return;
        }
        let has_asked = ask_next_peer(state, key);
        if has_asked {
            unanswered += 1;
        }
    }
}

fn is_next_peer_due(state: &State, key: ObjectKey, partner_search: &PartnerSearch) -> bool {
    if partner_search.next_at <= state.cx.time.now {
        return true;
    }
    let has_answered = |stream: &StreamId| state.search.has_heard_from(key, *stream);
    partner_search.awaits_offers && state.cx.peer_streams.staying(key.tenant).iter().all(has_answered)
}

/// Whether an object is spare, and no peer has wanted it.
pub(in crate::objects) fn is_given_up(cx: &Context, key: ObjectKey, copy: &LocalCopy) -> bool {
    let Some(partner_search) = copy.role.partner_search() else { return false };
    let has_failed = partner_search.failed_rounds > 0 && partner_search.asked.is_none();
    has_failed && cx.is_spare(key, &copy.description)
}

/// Sends Keep to the next peer of this round, or ends the round if none is left. Returns whether it has asked a peer.
fn ask_next_peer(state: &mut State, key: ObjectKey) -> bool {
    leases::reclaim_if_named(state, key);
    let eligible = eligible_partners(state, key);
    let now = state.cx.time.now;
    let Some(copy) = state.copies.get_mut(key) else { return false };
    let Role::LoneKeeper(partner_search) = &mut copy.role else { return false };
    partner_search.awaits_offers = false;
    partner_search.asked = eligible.into_iter().find(|stream| !partner_search.tried.contains(stream));
    if let Some(stream) = partner_search.asked {
        partner_search.tried.insert(stream);
        partner_search.next_at = now.after(ANSWER_TIMEOUT_MS);
        state.cx.peer_streams.send(stream, &ObjectRecord::Keep(copy.description.clone()));
        return true;
    }

    let pause_ms = RETRY_MS << partner_search.failed_rounds.min(MAX_DOUBLINGS);
    partner_search.next_at = now.after(pause_ms);
    partner_search.tried.clear();
    partner_search.failed_rounds = partner_search.failed_rounds.saturating_add(1);
    if !state.cx.is_draining {
        // No peer has taken the object in this round. Draining peers need not wait for a second copy, since this daemon
        // stays and has a whole copy.
        release_leaving_peers(state, key);
    }
    false
}

/// What a peer has said about an object. The best partner comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PeerCopy {
    Kept,
    Cached,
    Absent,
    /// The peer has not answered the search.
    Unknown,
}

impl PeerCopy {
    fn of(search: &Search, key: ObjectKey, stream: StreamId) -> Self {
        match search.route(key, stream) {
            Some(route) if route.distance == 0 && route.is_keeper => Self::Kept,
            Some(route) if route.distance == 0 => Self::Cached,
            _ if search.has_heard_from(key, stream) => Self::Absent,
            _ => Self::Unknown,
        }
    }
}

/// The peers that may become the partner, in the order in which they are asked.
///
/// The farthest peers come first, and among these the ones that need no transfer. Ties are broken by rendezvous
/// hashing, so all daemons have the same order for an object, and two lone keepers choose each other.
pub(in crate::objects) fn eligible_partners(state: &State, key: ObjectKey) -> Vec<StreamId> {
    let peer_streams = &state.cx.peer_streams;
    // For an object that was accepted, a second copy nearby is better than none.
    let is_accepted = state.copies.get(key).is_some_and(|copy| !copy.is_provisional);
    let exclusions = peer_streams.exclusions();
    let mut eligible = peer_streams.matching(|stream| {
        stream.tenant == key.tenant && !stream.is_leaving() && (is_accepted || exclusions.allow(stream.proximity))
    });

    let object_seed = key.name.0.first_chunk().copied().map_or(0, u64::from_be_bytes);
    eligible.sort_by_cached_key(|id| {
        let stream = peer_streams.get(*id)?;
        // The first number of a generator with this seed serves as the hash.
        let hash = Jitter::new(object_seed ^ stream.daemon.0).below(u64::MAX);
        Some((exclusions.rank(stream.proximity), PeerCopy::of(&state.search, key, *id), hash))
    });
    eligible
}

/// Tells the peers that drain that they need not wait for this object.
fn release_leaving_peers(state: &mut State, key: ObjectKey) {
    for stream in state.cx.peer_streams.matching(|stream| stream.tenant == key.tenant && stream.is_leaving()) {
        state.cx.peer_streams.send(stream, &ObjectRecord::Release(key.name));
    }
}

/// A peer asks this daemon to be its partner, or tells its partner of another `put`.
pub(in crate::objects) fn handle_keep(state: &mut State, stream: StreamId, key: ObjectKey, description: &Description) {
    if !receive::may_fetch(state, key) {
        state.cx.peer_streams.send(stream, &ObjectRecord::Busy(key.name));
        return;
    }
    if !is_willing_to_keep(state, key, description) {
        state.cx.peer_streams.send(stream, &ObjectRecord::Refuse(key.name));
        return;
    }
    let started = receive::start(state, key, description);
    let copy = if started.is_ok() { state.copies.get_mut(key) } else { None };
    let Some(copy) = copy else {
        state.cx.peer_streams.send(stream, &ObjectRecord::Refuse(key.name));
        return;
    };
    let has_changed = copy.description.merge(description);
    let Some(other_partner) = copy.role.partner().filter(|partner| *partner != stream) else {
        become_partner(state, stream, key, description);
        return;
    };

    // If this daemon and another peer both keep whole copies, the sender is not needed as a keeper.
    let has_two_keepers = copy.role == Role::PairedKeeper(other_partner) && copy.is_whole();
    if has_two_keepers && has_changed {
        state.cx.peer_streams.send(other_partner, &ObjectRecord::Keep(copy.description.clone()));
    }
    let is_saved = state.copies.save(&mut state.cx, key);
    let answer = if !has_two_keepers {
        ObjectRecord::Busy(key.name)
    } else if is_saved {
        ObjectRecord::Release(key.name)
    } else {
        ObjectRecord::Refuse(key.name)
    };
    state.cx.peer_streams.send(stream, &answer);
}

fn is_willing_to_keep(state: &State, key: ObjectKey, description: &Description) -> bool {
    let State { cx, copies, .. } = state;
    if cx.is_draining || !cx.is_alive(key, description) {
        return false;
    }
    let is_new_and_spare = !copies.contains(key) && cx.is_spare(key, description);
    !is_new_and_spare || copies.fits_without_eviction(cx, description.layout.size)
}

/// Accepts a peer's Keep. If this daemon knows more about the lifetime than that peer has said, it tells it.
fn become_partner(state: &mut State, stream: StreamId, key: ObjectKey, peer_description: &Description) {
    let Some(copy) = state.copies.get_mut(key) else { return };
    let description = &copy.description;
    if description.expires_at_ms > peer_description.expires_at_ms && copy.is_whole() {
        state.cx.peer_streams.send(stream, &ObjectRecord::Keep(description.clone()));
    } else if let Some(lease) = description.lease
        && description.lease != peer_description.lease
    {
        state.cx.peer_streams.send(stream, &ObjectRecord::Lease(key.name, lease));
    }
    let role_if_unsaved = if copy.role.is_keeper() {
        Role::lone_keeper(state.cx.time.now.after(ANSWER_TIMEOUT_MS))
    } else {
        Role::Cached
    };
    copy.role = Role::PairedKeeper(stream);
    confirm_to_partner(state, key, role_if_unsaved);
}

/// Saves a whole copy. If it has a partner, tells that Kept, or Refuse if the manifest cannot be written.
fn confirm_to_partner(state: &mut State, key: ObjectKey, role_if_unsaved: Role) {
    let is_saved = state.copies.save(&mut state.cx, key);
    let Some(copy) = state.copies.get_mut(key).filter(|copy| copy.is_whole()) else { return };
    let Role::PairedKeeper(partner) = copy.role else { return };
    if is_saved {
        state.cx.peer_streams.send(partner, &ObjectRecord::Kept(key.name));
        pair(state, partner, key);
    } else {
        copy.role = role_if_unsaved;
        state.cx.peer_streams.send(partner, &ObjectRecord::Refuse(key.name));
    }
}

/// A peer says that it keeps a whole copy together with this daemon. It is corrected if that is not so any more.
pub(in crate::objects) fn handle_kept(state: &mut State, stream: StreamId, key: ObjectKey) {
    match state.copies.get(key).map(|copy| &copy.role) {
        None | Some(Role::Cached | Role::AwaitsKeeperCheck) => {
            state.cx.peer_streams.send(stream, &ObjectRecord::Refuse(key.name))
        }
        Some(Role::PairedKeeper(partner)) if *partner != stream => {
            state.cx.peer_streams.send(stream, &ObjectRecord::Release(key.name));
        }
        Some(Role::LoneKeeper(_) | Role::PairedKeeper(_)) => pair(state, stream, key),
    }
}

/// Notes that this daemon and a peer both have the object, and keep it.
fn pair(state: &mut State, stream: StreamId, key: ObjectKey) {
    let Some(copy) = state.copies.get_mut(key) else { return };
    copy.role = Role::PairedKeeper(stream);
    copy.is_provisional = false;
    if state.cx.peer_streams.get(stream).is_some_and(|stream| stream.is_leaving()) {
        lose_partner(state, stream, key, OFFER_WAIT_MS);
    } else if !state.cx.is_draining {
        release_leaving_peers(state, key);
    }
}

/// A peer says that this daemon need not keep an object. That counts only from the partner, or the peer that was asked.
pub(in crate::objects) fn handle_release(state: &mut State, stream: StreamId, key: ObjectKey) {
    let Some(copy) = state.copies.get_mut(key) else { return };
    if copy.role.partner() != Some(stream) {
        return;
    }
    copy.role = Role::Cached;
    copy.is_provisional = false;
    copy.keeper_seen_at = Some(state.cx.time.now);
    state.copies.save(&mut state.cx, key);
    release_leaving_peers(state, key);
}

/// The search for an object's partner, if it waits for the answer of this peer.
fn search_awaiting(state: &mut State, stream: StreamId, key: ObjectKey) -> Option<&mut PartnerSearch> {
    match &mut state.copies.get_mut(key)?.role {
        Role::LoneKeeper(partner_search) if partner_search.asked == Some(stream) => Some(partner_search),
        _ => None,
    }
}

/// The peer that was asked is probably about to pair with another one, and will then answer Release. So it is asked
/// again. Turning to a third peer would make four keepers.
pub(in crate::objects) fn handle_busy(state: &mut State, stream: StreamId, key: ObjectKey) {
    let now = state.cx.time.now;
    let Some(partner_search) = search_awaiting(state, stream, key) else { return };
    if partner_search.busy_answers < MAX_BUSY_ANSWERS {
        partner_search.busy_answers += 1;
        partner_search.tried.remove(&stream);
    }
    partner_search.asked = None;
    partner_search.next_at = now.after(RETRY_MS);
}

/// A peer requests pieces. If it was asked to keep the object, it is making progress, and its timeout begins anew.
pub(in crate::objects) fn handle_read(state: &mut State, stream: StreamId, key: ObjectKey) {
    let now = state.cx.time.now;
    if let Some(partner_search) = search_awaiting(state, stream, key) {
        partner_search.next_at = now.after(ANSWER_TIMEOUT_MS);
    }
}

/// A peer cannot keep an object with this daemon. If it was the partner, the search for another begins after `wait_ms`.
/// If it was only asked, the next peer is asked at once.
pub(in crate::objects) fn lose_partner(state: &mut State, stream: StreamId, key: ObjectKey, wait_ms: u64) {
    let State { cx, copies, search, .. } = state;
    let Some(copy) = copies.get_mut(key) else { return };
    match &mut copy.role {
        Role::PairedKeeper(partner) if *partner == stream => {
            search.ask(cx, key, PEERS_ONLY);
            copy.role = Role::lone_keeper(cx.time.now.after(wait_ms));
        }
        Role::LoneKeeper(partner_search) if partner_search.asked == Some(stream) => {
            partner_search.asked = None;
            partner_search.next_at = cx.time.now;
        }
        _ => {}
    }
}

/// A peer has dropped its copy. If the partner has evicted a spare object, this daemon looks for no other.
pub(in crate::objects) fn handle_dropped(state: &mut State, stream: StreamId, key: ObjectKey) {
    let Some(copy) = state.copies.get_mut(key) else { return };
    if copy.role == Role::PairedKeeper(stream) && state.cx.is_spare(key, &copy.description) {
        // After one failed round, a spare object counts as given up.
        copy.role = Role::LoneKeeper(PartnerSearch { failed_rounds: 1, ..PartnerSearch::default() });
    }
}

/// The `Daemon` describes the peers anew. When the own zone becomes excluded, the pairs within it must part.
pub(in crate::objects) fn handle_peers(state: &mut State, peers: Peers) {
    let is_zone_newly_excluded = peers.exclusions.own_zone && !state.cx.peer_streams.exclusions().own_zone;
    state.cx.peer_streams.set_peers(peers);
    if is_zone_newly_excluded {
        for stream in state.cx.peer_streams.matching(|stream| !stream.is_leaving()) {
            split_closer_pairs(state, stream);
        }
    }
}

/// Ends the pairs within this daemon's node or zone, if the peer `candidate` would be a better partner. If no better
/// peer has the capacity, the two keepers come back to each other.
pub(in crate::objects) fn split_closer_pairs(state: &mut State, candidate: StreamId) {
    let peer_streams = &state.cx.peer_streams;
    let Some(candidate) = peer_streams.get(candidate) else { return };
    let exclusions = peer_streams.exclusions();
    let closer = peer_streams.matching(|stream| {
        stream.tenant == candidate.tenant && exclusions.rank(stream.proximity) > exclusions.rank(candidate.proximity)
    });
    for stream in closer {
        for key in state.copies.matching(|_, copy| copy.role == Role::PairedKeeper(stream) && copy.is_whole()) {
            state.cx.peer_streams.send(stream, &ObjectRecord::Refuse(key.name));
            lose_partner(state, stream, key, OFFER_WAIT_MS);
        }
    }
}

/// Shortens the pauses of the searches that have failed so far, because there is a new peer, or this daemon drains.
pub(in crate::objects) fn retry_soon(state: &mut State) {
    let State { cx, copies, .. } = state;
    for (key, copy) in copies.iter_mut() {
        let Role::LoneKeeper(partner_search) = &mut copy.role else { continue };
        if partner_search.failed_rounds == 0 {
            continue;
        }
        if cx.is_draining {
            // The backoff starts over, and a spare object that was given up gets one more round.
            partner_search.failed_rounds = if cx.is_spare(key, &copy.description) { 0 } else { 1 };
        }
        if partner_search.asked.is_none() {
            partner_search.next_at = partner_search.next_at.min(cx.time.now.after(RETRY_MS));
        }
    }
}

/// A peer says that it drains.
pub(in crate::objects) fn handle_leaving(state: &mut State, stream: StreamId) {
    state.cx.peer_streams.set_leaving(stream);
    // A copy that is still arriving keeps this partner until it is whole. `pair` then looks for another.
    for key in state.copies.matching(|_, copy| copy.is_whole()) {
        lose_partner(state, stream, key, OFFER_WAIT_MS);
    }
}

/// Whether this may be the only whole copy of an object that was accepted and is not spare.
pub(in crate::objects) fn is_only_copy(cx: &Context, key: ObjectKey, copy: &LocalCopy) -> bool {
    let is_lone_keeper = matches!(copy.role, Role::LoneKeeper(_));
    is_lone_keeper && copy.is_whole() && !copy.is_provisional && !cx.is_spare(key, &copy.description)
}
