//! Fetches an object from its first piece to its last. Each piece is verified before it is stored or passed on.

use std::ops::Range;

use super::context::STOPPING;
use super::events::{Key, StreamId};
use super::parts::Parts;
use super::search::MAX_HOPS;
use super::swarm::Fetch;
use crate::object::{Description, MAX_RANGES, ObjectRecord};
use crate::status::{Refusal, Rejection, Status};

/// The most objects that are fetched at the same time. Further ones are passed through.
const MAX_FETCHES: usize = 32;
/// After so long without a new piece, the object is searched for again, and another peer is asked to relay it.
const STALLED_MS: u64 = 1_000;
/// After so long without a new piece, a transfer is given up.
pub(super) const ABANDONED_MS: u64 = 20_000;

/// What came of a piece.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// It was stored, or nobody waited for it.
    Handled,
    /// It is true, and clients may wait for it.
    Passing,
    False,
}

/// Whether there is a copy, or one more object may be fetched.
pub(super) fn may_fetch(parts: &Parts, key: Key) -> bool {
    parts.copies.get(key).is_some() || parts.copies.iter().filter(|(_, copy)| !copy.is_whole()).count() < MAX_FETCHES
}

/// Begins to fetch an object, unless there is a copy.
pub(super) fn start(parts: &mut Parts, key: Key, description: &Description) -> Result<(), Refusal> {
    if parts.copies.get(key).is_some() {
        return Ok(());
    }
    if parts.cx.is_draining {
        return Err(STOPPING.into());
    }
    if !may_fetch(parts, key) {
        return Err(Rejection::retry_after(Status::Unavailable, "the daemon fetches too many objects", 500).into());
    }
    parts.copies.add_empty(&mut parts.cx, key, description)?;
    parts.cx.links.broadcast(key.0, None, &ObjectRecord::Have(key.1, Vec::new()));
    ask_for_relay(parts, key);
    Ok(())
}

/// Asks the nearest peer that has not been asked yet to fetch an object too.
fn ask_for_relay(Parts { cx, copies, search, .. }: &mut Parts, key: Key) {
    let (Some(fetch), now) = (copies.fetch_mut(key), cx.time.now) else { return };
    if fetch.relays.values().any(|at| now.since(*at) < STALLED_MS) {
        return;
    }
    match search.nearest(key, |link| !fetch.relays.contains_key(&link)) {
        Some(link) => {
            fetch.relays.insert(link, now);
            cx.links.send(link, &ObjectRecord::Relay(key.1));
        }
        None => fetch.relays.retain(|_, at| now.since(*at) < 2 * STALLED_MS),
    }
}

pub(super) fn handle_relay(parts: &mut Parts, link: StreamId, key: Key) {
    // The way to the object does not lead back through the peer that asks.
    parts.search.forget_answer(key, link);
    let Some(offer) = parts.offer(key).filter(|_| !parts.cx.is_draining) else { return };
    if start(parts, key, &offer.description).is_err() {
        // The peer may read any piece, as from a whole copy, and this daemon passes it through.
        parts.cx.links.send(link, &ObjectRecord::Stripe { name: key.1, remainder: 0, readers: 1 });
    }
}

/// A peer fetches an object. Returns false if this daemon does not.
pub(super) fn handle_have(parts: &mut Parts, link: StreamId, key: Key, ranges: Vec<Range<u32>>) -> bool {
    let Some(fetch) = parts.copies.fetch_mut(key) else { return false };
    if fetch.handle_have(link, ranges) {
        tell_pieces(parts, link, key);
    }
    true
}

/// Tells a peer that this daemon fetches an object, and what it has of it.
pub(super) fn tell_pieces(parts: &mut Parts, link: StreamId, key: Key) {
    let Some(mut ranges) = parts.copies.fetch_mut(key).map(|fetch| fetch.ranges()) else { return };
    ranges.truncate(MAX_RANGES);
    parts.cx.links.send(link, &ObjectRecord::Have(key.1, ranges));
}

pub(super) fn handle_piece(parts: &mut Parts, link: StreamId, key: Key, piece: &ObjectRecord) -> Arrival {
    let Parts { cx, copies, passages, .. } = parts;
    let &ObjectRecord::Piece { index, ref proof, ref bytes, .. } = piece else { return Arrival::Handled };
    let is_passing = passages.wants(key, index);
    let is_fetched = |fetch: &mut Fetch| fetch.handle_answer(link, index) || is_passing && !fetch.has(index);
    let is_true = if copies.fetch_mut(key).is_some_and(is_fetched) {
        copies.add_piece(cx, key, index, (proof, bytes))
    } else if let Some(layout) = passages.layout(key).filter(|_| is_passing) {
        layout.verify(index, proof, bytes).is_some()
    } else {
        return Arrival::Handled;
    };
    if !is_true {
        return Arrival::False;
    }
    cx.totals.received_bytes += bytes.len() as u64;
    if !is_passing {
        return Arrival::Handled;
    }
    passages.handle_piece(cx, key, index, piece);
    Arrival::Passing
}

/// Announces what has arrived, and asks for more. Returns the copies that have become whole.
pub(super) fn advance(parts: &mut Parts) -> Vec<Key> {
    let keys = parts.copies.matching(|_, copy| !copy.is_whole());
    let now = parts.cx.time.now;
    let mut whole = Vec::new();
    for &key in &keys {
        let Some(copy) = parts.copies.get_mut(key) else { continue };
        whole.extend(copy.fetch.take_if(|fetch| fetch.is_complete()).map(|_| key));
        let Some(fetch) = &mut copy.fetch else { continue };
        for (link, ranges) in fetch.poll_news() {
            parts.cx.links.send(link, &ObjectRecord::Have(key.1, ranges));
        }
        for (link, ranges) in fetch.poll_reads(keys.len(), now) {
            parts.cx.links.send(link, &ObjectRecord::Read(key.1, ranges));
        }
        match fetch.stalled_ms(now) {
            ABANDONED_MS.. => parts.copies.remove(&mut parts.cx, key),
            STALLED_MS.. => {
                parts.search.ask(&mut parts.cx, key, MAX_HOPS);
                ask_for_relay(parts, key);
            }
            _ => {}
        }
    }
    whole
}
