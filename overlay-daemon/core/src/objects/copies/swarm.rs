//! Decides which pieces of an object to request from which peer.
//!
//! When many daemons fetch an object at once, its few whole copies would have to send it once for each of them. So, as
//! in BitTorrent, daemons that fetch the same object tell each other which pieces they have, and read these from each
//! other.
//!
//! Clients read in order, so pieces are not picked rarest first. Instead a *seed*, a peer with a whole copy, gives each
//! of its readers another *stripe*. With three readers, the first reads pieces 0, 3, 6, … from the seed, the second
//! 1, 4, 7, …, and the third 2, 5, 8, …. They get the rest from each other, so the seed sends each piece about once.
//!
//! A daemon requests only pieces that a peer already has, so no two daemons wait for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use overlay_protocol::time::Millis;

use crate::objects::context::peer_streams::PeerStreams;
use crate::objects::model::events::StreamId;
use crate::objects::model::pieces::{PieceSet, select, to_ranges};

/// How many pieces beyond its first missing one a daemon requests: 32 MiB. Its clients read in order meanwhile.
const LOOKAHEAD: u32 = 512;
/// An object with no more pieces than this is read without regard to stripes.
const SMALL_PIECES: u32 = 16;
/// A fetch is starved if it has had nothing to request for this long.
const STARVED_MS: u64 = 250;
/// A piece is requested from another peer after this time without progress: see [`PeerStreams::stalled_ms`].
const OVERDUE_MS: u64 = 2_000;
/// A request is forgotten when it has been overdue for this long, so that its peer may be asked again.
const FORGOTTEN_MS: u64 = 6_000;
/// A peer whose pieces take longer than this gets fewer requests at a time. Searches wait behind these pieces, and a
/// faster peer might have sent them.
const SLOW_MS: u64 = 2_000;
/// The requests that a slow peer still gets at a time, so that its link stays busy.
const MIN_DEPTH: usize = 2;

/// The pieces whose index leaves `remainder` when it is divided by `readers`.
#[derive(Clone, Copy, Debug)]
pub(in crate::objects) struct Stripe {
    pub(in crate::objects) remainder: u32,
    pub(in crate::objects) readers: u32,
}

impl Stripe {
    fn contains(self, index: u32) -> bool {
        index % self.readers == self.remainder
    }
}

/// Pieces to announce to a peer, or to request from it.
#[derive(Debug)]
pub(in crate::objects) struct PeerPieces {
    pub(in crate::objects) stream: StreamId,
    pub(in crate::objects) ranges: Vec<Range<u32>>,
}

/// A peer that has the object, or fetches it too.
#[derive(Debug)]
struct SwarmPeer {
    has: PieceSet,
    /// The stripe that it has given this daemon, if it is a seed.
    stripe: Option<Stripe>,
    /// When each piece was requested that it has not sent yet.
    requests: BTreeMap<u32, Millis>,
    /// The most requests that its speed allows at a time.
    max_depth: usize,
}

impl SwarmPeer {
    fn has_overdue_request(&self, stream: StreamId, peer_streams: &PeerStreams, now: Millis) -> bool {
        self.requests.values().any(|at| peer_streams.stalled_ms(stream, *at, now) >= OVERDUE_MS)
    }
}

/// The download of one object.
#[derive(Debug)]
pub(in crate::objects) struct Fetch {
    /// How many pieces the object has.
    pieces: u32,
    have: PieceSet,
    /// The pieces that have arrived since the last announcement.
    unannounced: BTreeSet<u32>,
    peers: BTreeMap<StreamId, SwarmPeer>,
    /// The pieces that may be requested from a seed although they are not in its stripe.
    unstriped: Range<u32>,
    /// Since when it has had nothing to request, although there is a seed.
    idle_since: Millis,
    /// When the last new piece arrived.
    progress_at: Millis,
    /// When each peer was asked to relay the object.
    pub(in crate::objects) relays: BTreeMap<StreamId, Millis>,
}

impl Fetch {
    pub(in crate::objects) fn new(pieces: u32, now: Millis) -> Self {
        let unstriped = if pieces <= SMALL_PIECES { 0..pieces } else { 0..0 };
        Self {
            pieces,
            have: PieceSet::new(pieces),
            unannounced: BTreeSet::new(),
            peers: BTreeMap::new(),
            unstriped,
            idle_since: now,
            progress_at: now,
            relays: BTreeMap::new(),
        }
    }

    pub(in crate::objects) fn has(&self, index: u32) -> bool {
        self.have.contains(index)
    }

    pub(in crate::objects) fn first_missing(&self) -> u32 {
        self.have.first_missing()
    }

    /// The pieces that have arrived.
    pub(in crate::objects) fn ranges(&self) -> Vec<Range<u32>> {
        self.have.ranges()
    }

    pub(in crate::objects) fn is_complete(&self) -> bool {
        self.have.is_full()
    }

    /// Milliseconds since the last new piece.
    pub(in crate::objects) fn stalled_ms(&self, now: Millis) -> u64 {
        now.since(self.progress_at)
    }

    /// Whether any request has made progress within this time.
    pub(in crate::objects) fn has_progress_within(&self, ms: u64, peer_streams: &PeerStreams, now: Millis) -> bool {
        !self.in_flight(ms, peer_streams, now).is_empty()
    }

    pub(in crate::objects) fn knows_peer(&self, stream: StreamId) -> bool {
        self.peers.contains_key(&stream)
    }

    /// A peer announces pieces.
    pub(in crate::objects) fn handle_have(&mut self, stream: StreamId, ranges: Vec<Range<u32>>) {
        let peer = self.peer_mut(stream);
        for range in ranges {
            peer.has.insert(range);
        }
    }

    /// A peer has all pieces. It names no stripe if it has only just finished its own fetch.
    pub(in crate::objects) fn handle_whole(&mut self, stream: StreamId, stripe: Option<Stripe>) {
        let peer = self.peer_mut(stream);
        peer.has.insert(0..u32::MAX);
        peer.stripe = stripe;
    }

    /// Adds the peer if it is new.
    fn peer_mut(&mut self, stream: StreamId) -> &mut SwarmPeer {
        let new_peer = || SwarmPeer {
            has: PieceSet::new(self.pieces),
            stripe: None,
            requests: BTreeMap::new(),
            max_depth: usize::MAX,
        };
        self.peers.entry(stream).or_insert_with(new_peer)
    }

    pub(in crate::objects) fn remove_peer_stream(&mut self, stream: StreamId) {
        self.peers.remove(&stream);
        self.relays.remove(&stream);
    }

    /// Ends the request for a piece that a peer has sent. Returns whether there was one.
    pub(in crate::objects) fn end_request(&mut self, stream: StreamId, index: u32, now: Millis) -> bool {
        let Some(peer) = self.peers.get_mut(&stream) else { return false };
        let Some(requested_at) = peer.requests.remove(&index) else { return false };
        peer.max_depth = if now.since(requested_at) < SLOW_MS {
            peer.max_depth.saturating_add(1)
        } else {
            peer.requests.len().max(MIN_DEPTH)
        };
        true
    }

    /// Notes that a piece is verified and stored.
    pub(in crate::objects) fn insert(&mut self, index: u32, now: Millis) {
        self.have.insert(index..index + 1);
        self.unannounced.insert(index);
        self.progress_at = now;
        self.idle_since = now;
    }

    /// The new pieces to announce to each peer. A peer is told only of those that it lacks.
    pub(in crate::objects) fn poll_announcements(&mut self) -> Vec<PeerPieces> {
        let mut announcements = Vec::new();
        for (&stream, peer) in &self.peers {
            let lacking = self.unannounced.iter().copied().filter(|index| !peer.has.contains(*index));
            let ranges = to_ranges(lacking);
            if !ranges.is_empty() {
                announcements.push(PeerPieces { stream, ranges });
            }
        }
        self.unannounced.clear();
        announcements
    }

    /// The pieces to request from each peer now. `fetches` is the number of all fetches, which share the peer streams
    /// and `max_in_flight` requests.
    pub(in crate::objects) fn poll_requests(
        &mut self,
        peer_streams: &PeerStreams,
        fetches: usize,
        max_in_flight: usize,
        now: Millis,
    ) -> Vec<PeerPieces> {
        for (&stream, peer) in &mut self.peers {
            // The request must first have been overdue for a while, or its peer would be asked again before any other.
            peer.requests.retain(|_, at| peer_streams.stalled_ms(stream, at.after(OVERDUE_MS), now) < FORGOTTEN_MS);
        }
        let in_flight = self.in_flight(OVERDUE_MS, peer_streams, now);
        let has_seed = self.peers.values().any(|peer| peer.stripe.is_some());
        if in_flight.is_empty() && has_seed {
            self.widen_if_starved(now);
        } else {
            self.idle_since = now;
        }

        let requests = self.pick_pieces(peer_streams, in_flight, self.pipeline_depth(fetches, max_in_flight), now);
        for request in &requests {
            let peer = self.peer_mut(request.stream);
            for index in request.ranges.iter().cloned().flatten() {
                peer.requests.insert(index, now);
            }
        }
        requests
    }

    /// The pieces whose requests have made progress within `ms`.
    fn in_flight(&self, ms: u64, peer_streams: &PeerStreams, now: Millis) -> BTreeSet<u32> {
        let mut pieces = BTreeSet::new();
        for (&stream, peer) in &self.peers {
            let live = peer.requests.iter().filter(|(_, at)| peer_streams.stalled_ms(stream, **at, now) < ms);
            pieces.extend(live.map(|(index, _)| *index));
        }
        pieces
    }

    /// The readers of the other stripes may be out of reach. So a starved fetch takes its next pieces from a seed
    /// whatever their stripe, and four times as many each time.
    fn widen_if_starved(&mut self, now: Millis) {
        if now.since(self.idle_since) < STARVED_MS {
            return;
        }
        let previous_count = self.unstriped.end - self.unstriped.start;
        let count = previous_count.max(SMALL_PIECES).saturating_mul(4);
        let first = self.have.first_missing();
        self.unstriped = first..first.saturating_add(count);
        self.idle_since = now;
    }

    /// How many requests of this fetch one peer may have at a time. A peer gets between an eighth and half of all.
    fn pipeline_depth(&self, fetches: usize, max_in_flight: usize) -> usize {
        let share = max_in_flight / self.peers.len().max(1);
        let for_all_fetches = share.clamp(max_in_flight / 8, max_in_flight / 2);
        (for_all_fetches / fetches).max(1)
    }

    /// Fills the pipeline of each peer that answers in time. The peer with the fewest requests gets the first pieces.
    fn pick_pieces(
        &self,
        peer_streams: &PeerStreams,
        mut in_flight: BTreeSet<u32>,
        pipeline_depth: usize,
        now: Millis,
    ) -> Vec<PeerPieces> {
        let mut responsive: Vec<_> =
            self.peers.iter().filter(|(stream, peer)| !peer.has_overdue_request(**stream, peer_streams, now)).collect();
        responsive.sort_by_key(|(_, peer)| peer.requests.len());
        let leechers: Vec<&SwarmPeer> =
            responsive.iter().map(|(_, peer)| *peer).filter(|peer| peer.stripe.is_none()).collect();

        let mut requests = Vec::new();
        for (&stream, peer) in responsive {
            let free_slots = pipeline_depth.min(peer.max_depth).saturating_sub(peer.requests.len());
            let unrequested = self.wanted_from(peer, &leechers).filter(|index| !in_flight.contains(index));
            let picked: Vec<u32> = unrequested.take(free_slots).collect();
            if !picked.is_empty() {
                in_flight.extend(&picked);
                requests.push(PeerPieces { stream, ranges: to_ranges(picked) });
            }
        }
        requests
    }

    /// The missing pieces that may be requested from a peer, in ascending order.
    ///
    /// `leechers` are the peers that have named no stripe. While there are any, a seed is asked only for the pieces of
    /// its stripe that none of them has.
    fn wanted_from(&self, peer: &SwarmPeer, leechers: &[&SwarmPeer]) -> impl Iterator<Item = u32> {
        let stripe = if leechers.is_empty() { None } else { peer.stripe };
        let preferred_peers = if stripe.is_some() { leechers } else { &[] };
        let wanted_word = move |number| {
            let mut wanted = peer.has.word(number) & !self.have.word(number);
            for other in preferred_peers {
                wanted &= !other.has.word(number);
            }
            wanted
        };
        let is_allowed = move |index: &u32| match stripe {
            Some(stripe) => stripe.contains(*index) || self.unstriped.contains(index),
            None => true,
        };
        let first = self.have.first_missing();
        select(first..first.saturating_add(LOOKAHEAD), wanted_word).filter(is_allowed)
    }
}
