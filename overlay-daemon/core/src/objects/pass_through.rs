//! A daemon must serve an object even if it has no capacity for a copy, and must serve a reader that begins far ahead
//! of its fetch. In both cases it *passes pieces through*: it requests each one from the peer that is nearest to a
//! whole copy, verifies it, and sends it on without storing it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_protocol::object::{Layout, ObjectRecord};
use overlay_protocol::time::Millis;

use super::context::Context;
use super::context::peer_streams::MAX_QUEUED_MS;
use super::discovery::search::{MAX_HOPS, Search};
use super::model::events::StreamId;
use super::model::key::ObjectKey;
use super::model::pieces::to_ranges;

/// The most objects, and the most pieces of all of them, that are waited for. Further ones are ignored, and their
/// readers ask again.
const MAX_OBJECTS: usize = 512;
const MAX_WANTED: usize = 8_192;
/// After this time without a piece, the object is searched for again. The requests are repeated too, unless the
/// source is sending other pieces.
const STALLED_MS: u64 = 1_000;
/// After this time without a piece, another peer becomes the source, even if its route is longer.
const SOURCE_TIMEOUT_MS: u64 = 8_000;
/// A piece that nobody has asked for within this time is forgotten. A peer repeats its request sooner.
const UNWANTED_MS: u64 = MAX_QUEUED_MS + 5_000;
/// An object without wanted pieces is forgotten this long after the last request.
const UNUSED_MS: u64 = 10_000;

/// Who waits for a piece.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requester {
    Peer(StreamId),
    /// A client of this daemon. Each client has its own list of the pieces that it waits for.
    Client,
}

#[derive(Debug)]
struct WantedPiece {
    /// The peers that wait for it.
    peers: BTreeSet<StreamId>,
    /// When a peer or a client last asked for it.
    wanted_at: Millis,
}

/// The pieces of one object that pass through.
#[derive(Debug)]
struct PassThrough {
    layout: Layout,
    /// The peer from which they are requested.
    source: Option<StreamId>,
    wanted: BTreeMap<u32, WantedPiece>,
    /// The same pieces, in the order in which they were first wanted.
    queue: VecDeque<u32>,
    /// How many pieces at the front of the queue have been requested from the source.
    in_flight: usize,
    /// When a piece last arrived, or the wait for one began.
    progress_at: Millis,
    /// When the requests were last sent anew.
    retried_at: Millis,
    /// When anybody last asked for any piece.
    used_at: Millis,
}

impl PassThrough {
    fn new(layout: Layout, now: Millis) -> Self {
        Self {
            layout,
            source: None,
            wanted: BTreeMap::new(),
            queue: VecDeque::new(),
            in_flight: 0,
            progress_at: now,
            retried_at: now,
            used_at: now,
        }
    }

    fn want(&mut self, index: u32, requester: Requester, now: Millis) {
        if !self.wanted.contains_key(&index) {
            self.queue.push_back(index);
        }
        let piece = self.wanted.entry(index).or_insert(WantedPiece { peers: BTreeSet::new(), wanted_at: now });
        if let Requester::Peer(stream) = requester {
            piece.peers.insert(stream);
        }
        piece.wanted_at = now;
        self.used_at = now;
    }

    /// Requests further pieces, up to `max_in_flight`. After a stall, it requests all of them again.
    fn advance(&mut self, cx: &mut Context, search: &mut Search, key: ObjectKey, max_in_flight: usize) {
        let now = cx.time.now;
        if self.in_flight == 0 && self.source.is_some() {
            // No request was open until now, so the time without a piece does not count as a stall.
            self.progress_at = now;
            self.retried_at = now;
        }
        let is_late = now.since(self.progress_at.max(self.retried_at)) >= STALLED_MS;
        let is_queued =
            self.source.is_some_and(|source| cx.peer_streams.stalled_ms(source, self.progress_at, now) < STALLED_MS);
        let is_stalled = is_late && !is_queued;
        if is_late || self.source.is_none() {
            search.ask(cx, key, MAX_HOPS);
        }
        if is_stalled || self.source.is_none() {
            self.choose_source(search, key, now);
            self.in_flight = 0;
            self.retried_at = now;
        }

        let Some(source) = self.source else { return };
        if is_stalled {
            // The source may be passing the pieces through itself. With a copy of its own, it can use all its peers.
            cx.peer_streams.send(source, &ObjectRecord::Relay(key.name));
        }
        let unrequested = self.queue.iter().take(max_in_flight).skip(self.in_flight);
        for range in to_ranges(unrequested.copied()) {
            self.in_flight += range.len();
            cx.peer_streams.send(source, &ObjectRecord::Read(key.name, vec![range]));
        }
    }

    /// Keeps the source while it is of use, and otherwise takes the nearest peer that is. A peer is of no use if it has
    /// timed out as the source, or if it waits for pieces from this daemon. Such a peer is only the last resort.
    fn choose_source(&mut self, search: &Search, key: ObjectKey, now: Millis) {
        let has_timed_out = now.since(self.progress_at) >= SOURCE_TIMEOUT_MS;
        let is_of_use = |stream: StreamId| {
            let is_failed_source = has_timed_out && Some(stream) == self.source;
            let is_downstream = self.wanted.values().any(|piece| piece.peers.contains(&stream));
            !is_failed_source && !is_downstream
        };
        if self.source.is_some_and(|source| is_of_use(source) && search.route(key, source).is_some()) {
            return;
        }
        let nearest = search.nearest(key, is_of_use).or_else(|| search.nearest(key, |_| true));
        self.source = nearest.or(self.source);
        if has_timed_out {
            self.progress_at = now;
        }
    }

    fn remove_source(&mut self, stream: StreamId) {
        if self.source == Some(stream) {
            self.source = None;
        }
    }

    fn remove_piece(&mut self, index: u32) -> Option<WantedPiece> {
        let position = self.queue.iter().position(|queued| *queued == index)?;
        self.queue.remove(position);
        if position < self.in_flight {
            self.in_flight -= 1;
        }
        self.wanted.remove(&index)
    }

    fn forget_unused_pieces(&mut self, now: Millis) {
        let unused = self.wanted.iter().filter(|(_, piece)| now.since(piece.wanted_at) >= UNWANTED_MS);
        let indexes: Vec<u32> = unused.map(|(index, _)| *index).collect();
        for index in indexes {
            self.remove_piece(index);
        }
    }
}

/// The objects whose pieces pass through this daemon.
#[derive(Debug, Default)]
pub(super) struct PassThroughs {
    objects: BTreeMap<ObjectKey, PassThrough>,
}

impl PassThroughs {
    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    pub(super) fn layout(&self, key: ObjectKey) -> Option<Layout> {
        Some(self.objects.get(&key)?.layout)
    }

    fn wanted_piece(&self, key: ObjectKey, index: u32) -> Option<&WantedPiece> {
        self.objects.get(&key)?.wanted.get(&index)
    }

    /// Whether a peer or a client waits for a piece.
    pub(super) fn is_wanted(&self, key: ObjectKey, index: u32) -> bool {
        self.wanted_piece(key, index).is_some()
    }

    pub(super) fn is_wanted_by(&self, key: ObjectKey, index: u32, peer: StreamId) -> bool {
        self.wanted_piece(key, index).is_some_and(|piece| piece.peers.contains(&peer))
    }

    /// Notes that somebody waits for a piece. The requester must repeat this, or the piece is forgotten.
    pub(super) fn want(&mut self, key: ObjectKey, layout: Layout, index: u32, requester: Requester, now: Millis) {
        let fits = self.is_wanted(key, index) || self.has_room_for_piece_of(key);
        if !fits || index >= layout.pieces() {
            return;
        }
        let object = self.objects.entry(key).or_insert_with(|| PassThrough::new(layout, now));
        object.want(index, requester, now);
    }

    fn has_room_for_piece_of(&self, key: ObjectKey) -> bool {
        let wanted_pieces: usize = self.objects.values().map(|object| object.queue.len()).sum();
        let has_room_for_object = self.objects.len() < MAX_OBJECTS || self.objects.contains_key(&key);
        wanted_pieces < MAX_WANTED && has_room_for_object
    }

    /// Sends a verified piece to the peers that wait for it.
    pub(super) fn forward(&mut self, cx: &mut Context, key: ObjectKey, index: u32, piece: &ObjectRecord) {
        let Some(object) = self.objects.get_mut(&key) else { return };
        object.progress_at = cx.time.now;
        let Some(wanted) = object.remove_piece(index) else { return };
        for peer in wanted.peers {
            cx.totals.sent_bytes += object.layout.piece(index).count() as u64;
            cx.peer_streams.send(peer, piece);
        }
    }

    /// Requests further pieces of each object.
    pub(super) fn advance(&mut self, cx: &mut Context, search: &mut Search) {
        let active_objects = self.objects.values().filter(|object| !object.queue.is_empty()).count();
        for (key, object) in &mut self.objects {
            if !object.queue.is_empty() {
                let share = (cx.limits.pieces_in_flight / active_objects).max(1);
                object.advance(cx, search, *key, share);
            }
        }
    }

    /// A peer has nothing of an object any more.
    pub(super) fn handle_gone(&mut self, stream: StreamId, key: ObjectKey) {
        if let Some(object) = self.objects.get_mut(&key) {
            object.remove_source(stream);
        }
    }

    pub(super) fn remove_peer_stream(&mut self, stream: StreamId) {
        for object in self.objects.values_mut() {
            object.remove_source(stream);
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.objects.retain(|_, object| !object.queue.is_empty() || now.since(object.used_at) < UNUSED_MS);
        for object in self.objects.values_mut() {
            object.forget_unused_pieces(now);
        }
    }
}
