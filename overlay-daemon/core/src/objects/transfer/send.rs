//! Objects share the network with messages, and must not crowd them out. So the pieces that peers request wait in one
//! queue, and leave it in order and within `cache.rate`. This module also gives the readers of a whole copy their
//! stripes.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use overlay_protocol::object::{Layout, ObjectRecord};
use overlay_protocol::time::Millis;

use crate::objects::context::peer_streams::PeerStreams;
use crate::objects::copies::LocalCopy;
use crate::objects::model::events::StreamId;
use crate::objects::model::key::ObjectKey;
use crate::objects::pass_through::Requester;
use crate::objects::state::State;

/// How many pieces one peer stream may wait for. An honest peer requests fewer, and further ones are ignored.
const MAX_WAITING: usize = 128;
/// How much unused time of the rate may be caught up with, in microseconds.
const BURST_US: u64 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PieceRequest {
    stream: StreamId,
    key: ObjectKey,
    index: u32,
}

/// The pieces that peers wait for.
#[derive(Debug, Default)]
pub(in crate::objects) struct SendQueue {
    waiting: VecDeque<PieceRequest>,
    /// How many of these each peer stream has.
    waiting_by_stream: BTreeMap<StreamId, usize>,
    /// When the rate allows the next piece, in microseconds.
    next_at_us: u64,
}

impl SendQueue {
    /// Queues the pieces that a peer requests.
    pub(in crate::objects) fn push(&mut self, stream: StreamId, key: ObjectKey, ranges: Vec<Range<u32>>) {
        let count = self.waiting_by_stream.entry(stream).or_default();
        let free_slots = MAX_WAITING - *count;
        for index in ranges.into_iter().flatten().take(free_slots) {
            let request = PieceRequest { stream, key, index };
            // At a low rate, a peer repeats a request that is still in the queue.
            if !self.waiting.contains(&request) {
                *count += 1;
                self.waiting.push_back(request);
            }
        }
    }

    pub(in crate::objects) fn remove_peer_stream(&mut self, stream: StreamId) {
        self.waiting.retain(|request| request.stream != stream);
        self.waiting_by_stream.remove(&stream);
    }

    /// When the next piece may be sent, if any waits.
    pub(in crate::objects) fn poll_timeout(&self) -> Option<Millis> {
        if self.waiting.is_empty() {
            return None;
        }
        Some(Millis(self.next_at_us.div_ceil(1_000)))
    }

    /// Serves as many requests as the rate allows.
    pub(in crate::objects) fn advance(&mut self, state: &mut State) {
        while let Some(request) = self.pop_due(state.cx.time.now) {
            self.serve(state, request);
        }
    }

    fn pop_due(&mut self, now: Millis) -> Option<PieceRequest> {
        if now < self.poll_timeout()? {
            return None;
        }
        let request = self.waiting.pop_front()?;
        if let Some(count) = self.waiting_by_stream.get_mut(&request.stream) {
            *count -= 1;
        }
        Some(request)
    }

    /// Sends a piece that is here, and has any other passed through.
    fn serve(&mut self, state: &mut State, PieceRequest { stream, key, index }: PieceRequest) {
        let Some(layout) = known_layout(state, key) else { return };
        let State { cx, copies, pass_throughs, .. } = state;
        let bytes = layout.piece(index).count() as u64;
        if copies.get(key).is_some_and(|copy| copy.has(index)) {
            self.charge(bytes, cx.limits.bytes_per_second, cx.time.now);
            if let Some(piece) = copies.read_piece(cx, key, index) {
                cx.totals.sent_bytes += bytes;
                cx.peer_streams.send(stream, &piece);
            }
        } else {
            // The piece will be sent once, however often the peer requests it meanwhile.
            if !pass_throughs.is_wanted_by(key, index, stream) {
                self.charge(bytes, cx.limits.bytes_per_second, cx.time.now);
            }
            pass_throughs.want(key, layout, index, Requester::Peer(stream), cx.time.now);
        }
    }

    /// Delays the next piece by the time that these bytes take at the rate.
    fn charge(&mut self, bytes: u64, bytes_per_second: u64, now: Millis) {
        let now_us = now.0.saturating_mul(1_000);
        let starts_at_us = self.next_at_us.max(now_us.saturating_sub(BURST_US));
        let duration_us = bytes * 1_000_000 / bytes_per_second.max(1);
        self.next_at_us = starts_at_us + duration_us;
    }
}

/// The layout of an object, from a copy, a pass-through or an offer.
fn known_layout(state: &State, key: ObjectKey) -> Option<Layout> {
    if let Some(copy) = state.copies.get(key) {
        return Some(copy.description.layout);
    }
    if let Some(layout) = state.pass_throughs.layout(key) {
        return Some(layout);
    }
    Some(state.offer(key)?.description.layout)
}

/// Notes a request from a peer that has no stripe, so that the copy is not evicted under it. Such a peer passes the
/// pieces through, and never says that it is done. It counts as done once it has requested the last piece.
pub(in crate::objects) fn note_pass_through_reader(
    state: &mut State,
    stream: StreamId,
    key: ObjectKey,
    ranges: &[Range<u32>],
) {
    let Some(copy) = state.copies.get_mut(key) else { return };
    if copy.readers.contains(&stream) {
        return;
    }
    let requests_last_piece = ranges.last().is_some_and(|range| range.end >= copy.description.layout.pieces());
    if requests_last_piece {
        copy.pass_through_readers.remove(&stream);
    } else {
        copy.pass_through_readers.insert(stream, state.cx.time.now);
    }
}

/// A peer begins to fetch an object of which this daemon may have a whole copy.
pub(in crate::objects) fn add_reader(state: &mut State, stream: StreamId, key: ObjectKey) {
    let Some(copy) = state.copies.get_mut(key) else { return };
    copy.pass_through_readers.remove(&stream);
    let is_new = copy.readers.insert(stream);
    if is_new {
        assign_stripes(&mut state.cx.peer_streams, key, copy);
    }
}

/// A peer needs no more pieces of an object.
pub(in crate::objects) fn remove_reader(state: &mut State, stream: StreamId, key: ObjectKey) {
    let Some(copy) = state.copies.get_mut(key) else { return };
    copy.pass_through_readers.remove(&stream);
    let was_reader = copy.readers.remove(&stream);
    if was_reader {
        assign_stripes(&mut state.cx.peer_streams, key, copy);
    }
}

fn assign_stripes(peer_streams: &mut PeerStreams, key: ObjectKey, copy: &LocalCopy) {
    let readers = u8::try_from(copy.readers.len()).unwrap_or(u8::MAX);
    for (remainder, reader) in (0..readers).zip(&copy.readers) {
        peer_streams.send(*reader, &ObjectRecord::Stripe { name: key.name, remainder, readers });
    }
}
