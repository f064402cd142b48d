//! Fetches an object, from its first piece to its last. `swarm` picks the pieces, and this module exchanges the
//! records.
//!
//! A daemon can read only from its peers, and the nearest whole copy may be several hops away. So it asks the peer on
//! the way there to *relay* the object, that is, to fetch it too. That peer does the same, and the pieces flow down the
//! chain. Each daemon verifies a piece before it stores it or passes it on.

use std::ops::Range;

use overlay_protocol::object::{Description, MAX_RANGES, ObjectRecord};
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;

use crate::objects::context::STOPPING;
use crate::objects::discovery::search::MAX_HOPS;
use crate::objects::model::events::StreamId;
use crate::objects::model::key::ObjectKey;
use crate::objects::state::State;

/// The most objects that are fetched at the same time. Further ones are passed through.
const MAX_FETCHES: usize = 32;
/// After this time without a new piece, the object is searched for again, and another peer is asked to relay it.
/// No peer is asked while the pieces only wait behind those of other objects.
const STALLED_MS: u64 = 1_000;
/// After this time without a new piece, a transfer is given up.
pub(in crate::objects) const ABANDONED_MS: u64 = 20_000;

/// What came of a piece from a peer.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::objects) enum PieceOutcome {
    /// Nobody waited for it.
    Ignored,
    Stored,
    /// It was wanted for a pass-through. Waiting peers have been sent it, and clients may still wait for it.
    PassedThrough,
    /// It does not match its proof.
    False,
}

/// Whether there is a copy already, or one more object may be fetched.
pub(in crate::objects) fn may_fetch(state: &State, key: ObjectKey) -> bool {
    if state.copies.contains(key) {
        return true;
    }
    let fetches = state.copies.iter().filter(|(_, copy)| !copy.is_whole()).count();
    fetches < MAX_FETCHES
}

/// Begins to fetch an object, unless there is a copy.
pub(in crate::objects) fn start(state: &mut State, key: ObjectKey, description: &Description) -> Result<(), Refusal> {
    if state.copies.contains(key) {
        return Ok(());
    }
    if state.cx.is_draining {
        return Err(STOPPING.into());
    }
    if !may_fetch(state, key) {
        return Err(Rejection::retry_after(Status::Unavailable, "the daemon fetches too many objects", 500).into());
    }
    state.copies.add_empty(&mut state.cx, key, description)?;
    // An empty Have joins the swarm. Peers answer it with their pieces, or with a stripe.
    state.cx.peer_streams.broadcast(key.tenant, &ObjectRecord::Have(key.name, Vec::new()));
    ask_for_relay(state, key);
    Ok(())
}

/// Asks the nearest peer that has not been asked yet to relay an object, unless another was asked just now.
fn ask_for_relay(state: &mut State, key: ObjectKey) {
    let now = state.cx.time.now;
    let Some(fetch) = state.copies.fetch_mut(key) else { return };
    if fetch.relays.values().any(|asked_at| now.since(*asked_at) < STALLED_MS) {
        return;
    }
    if let Some(stream) = state.search.nearest(key, |stream| !fetch.relays.contains_key(&stream)) {
        fetch.relays.insert(stream, now);
        state.cx.peer_streams.send(stream, &ObjectRecord::Relay(key.name));
    } else {
        // Every peer with a route has been asked, so the earlier ones may be asked again.
        fetch.relays.retain(|_, asked_at| now.since(*asked_at) < 2 * STALLED_MS);
    }
}

/// A peer asks this daemon to relay an object.
pub(in crate::objects) fn handle_relay(state: &mut State, stream: StreamId, key: ObjectKey) {
    // The route to the object must not lead back through the peer that asks.
    state.search.forget_route(key, stream);
    if state.cx.is_draining {
        return;
    }
    let Some(offer) = state.offer(key) else { return };
    let started = start(state, key, &offer.description);
    if started.is_err() {
        // This daemon acts as a seed with a single stripe, and passes through whatever the peer requests.
        state.cx.peer_streams.send(stream, &ObjectRecord::Stripe { name: key.name, remainder: 0, readers: 1 });
    }
}

/// A peer announces pieces of an object that this daemon fetches too. If that peer is new, it is told the same.
pub(in crate::objects) fn handle_have(state: &mut State, stream: StreamId, key: ObjectKey, ranges: Vec<Range<u32>>) {
    let Some(fetch) = state.copies.fetch_mut(key) else { return };
    let is_new_peer = !fetch.knows_peer(stream);
    fetch.handle_have(stream, ranges);
    if is_new_peer {
        announce_all_pieces(state, stream, key);
    }
}

/// Tells a peer that this daemon fetches an object, and what it has of it.
pub(in crate::objects) fn announce_all_pieces(state: &mut State, stream: StreamId, key: ObjectKey) {
    let Some(fetch) = state.copies.fetch_mut(key) else { return };
    let mut ranges = fetch.ranges();
    ranges.truncate(MAX_RANGES);
    state.cx.peer_streams.send(stream, &ObjectRecord::Have(key.name, ranges));
}

/// Verifies a piece from a peer, and gives it to the fetch and the pass-through that wait for it.
pub(in crate::objects) fn handle_piece(
    state: &mut State,
    stream: StreamId,
    key: ObjectKey,
    piece: &ObjectRecord,
) -> PieceOutcome {
    let State { cx, copies, pass_throughs, .. } = state;
    let &ObjectRecord::Piece { index, ref proof, ref bytes, .. } = piece else { return PieceOutcome::Ignored };
    let is_for_pass_through = pass_throughs.is_wanted(key, index);
    let mut is_for_fetch = false;
    if let Some(fetch) = copies.fetch_mut(key) {
        let was_requested = fetch.end_request(stream, index, cx.time.now);
        is_for_fetch = (was_requested || is_for_pass_through) && !fetch.has(index);
    }

    let is_verified = if is_for_fetch {
        copies.add_piece(cx, key, index, proof, bytes)
    } else if is_for_pass_through && let Some(layout) = pass_throughs.layout(key) {
        layout.verify(index, proof, bytes)
    } else {
        return PieceOutcome::Ignored;
    };
    if !is_verified {
        return PieceOutcome::False;
    }
    cx.totals.received_bytes += bytes.len() as u64;
    if !is_for_pass_through {
        return PieceOutcome::Stored;
    }
    pass_throughs.forward(cx, key, index, piece);
    PieceOutcome::PassedThrough
}

/// Goes on with all fetches. Returns the copies that have become whole.
pub(in crate::objects) fn advance(state: &mut State) -> Vec<ObjectKey> {
    let fetching = state.copies.matching(|_, copy| !copy.is_whole());
    let mut completed = Vec::new();
    for &key in &fetching {
        let Some(copy) = state.copies.get_mut(key) else { continue };
        if copy.fetch.as_ref().is_some_and(|fetch| fetch.is_complete()) {
            copy.fetch = None;
            completed.push(key);
        } else {
            advance_fetch(state, key, fetching.len());
        }
    }
    completed
}

/// Announces the pieces that have arrived, requests more, and deals with a stall. `fetches` is the number of all
/// fetches.
fn advance_fetch(state: &mut State, key: ObjectKey, fetches: usize) {
    let now = state.cx.time.now;
    let Some(fetch) = state.copies.fetch_mut(key) else { return };
    for announcement in fetch.poll_announcements() {
        state.cx.peer_streams.send(announcement.stream, &ObjectRecord::Have(key.name, announcement.ranges));
    }
    for request in fetch.poll_requests(&state.cx.peer_streams, fetches, state.cx.limits.pieces_in_flight, now) {
        state.cx.peer_streams.send(request.stream, &ObjectRecord::Read(key.name, request.ranges));
    }
    let stalled_ms = fetch.stalled_ms(now);
    if stalled_ms >= ABANDONED_MS {
        state.copies.remove(&mut state.cx, key);
    } else if stalled_ms >= STALLED_MS {
        let is_queued = fetch.has_progress_within(STALLED_MS, &state.cx.peer_streams, now);
        state.search.ask(&mut state.cx, key, MAX_HOPS);
        if !is_queued {
            ask_for_relay(state, key);
        }
    }
}
