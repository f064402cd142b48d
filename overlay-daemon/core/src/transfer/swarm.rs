//! Which pieces of an object to read from which peer.
//!
//! Peers that fetch the same object tell each other what they have, and read it from each other. A peer with
//! a whole copy gives each of its readers another stripe, so that it sends each piece about once. Only pieces that a
//! peer has are ever read from it, so no two daemons wait for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::events::StreamId;
use super::pieces::{PieceSet, ranges, select};
use crate::time::Millis;

/// How far beyond its first missing piece a daemon reads: 32 MiB. Its clients read in order meanwhile.
const LOOKAHEAD: u32 = 512;
/// Pieces that are under way from all peers together, and the bounds for each of them.
const UNDER_WAY: usize = 32;
const UNDER_WAY_PER_LINK: (usize, usize) = (4, 16);
/// Objects with so few pieces are read without regard to stripes.
const SMALL_PIECES: u32 = 16;
/// After so long with nothing to read, the other stripes count as out of reach. Each time, four times as many pieces
/// are then read from whole copies.
const STARVED_MS: u64 = 250;
/// A piece that hasn't come after so long is read from another peer.
const OVERDUE_MS: u64 = 2_000;
/// After so long, the first one may be asked again.
const FORGOTTEN_MS: u64 = 8_000;

/// A peer that has pieces.
#[derive(Debug)]
struct Supplier {
    has: PieceSet,
    /// The remainder and divisor of the pieces to read from it, if it has a whole copy.
    stripe: Option<(u32, u32)>,
    /// The pieces that it was asked for, and when.
    asked: BTreeMap<u32, Millis>,
}

impl Supplier {
    fn is_slow(&self, now: Millis) -> bool {
        self.asked.values().any(|at| now.since(*at) >= OVERDUE_MS)
    }
}

/// An object that is arriving.
#[derive(Debug)]
pub(super) struct Fetch {
    pieces: u32,
    have: PieceSet,
    /// Pieces that peers haven't been told of.
    untold: BTreeSet<u32>,
    suppliers: BTreeMap<StreamId, Supplier>,
    /// Pieces that are read from whole copies, whatever their stripe.
    unstriped: Range<u32>,
    /// When a piece last arrived or was under way.
    busy_at: Millis,
    progress_at: Millis,
    /// The peers that were asked to relay it, and when.
    pub(super) relays: BTreeMap<StreamId, Millis>,
}

impl Fetch {
    pub(super) fn new(pieces: u32, now: Millis) -> Self {
        Self {
            pieces,
            have: PieceSet::new(pieces),
            untold: BTreeSet::new(),
            suppliers: BTreeMap::new(),
            unstriped: 0..if pieces <= SMALL_PIECES { pieces } else { 0 },
            busy_at: now,
            progress_at: now,
            relays: BTreeMap::new(),
        }
    }

    pub(super) fn has(&self, index: u32) -> bool {
        self.have.contains(index)
    }

    pub(super) fn first_missing(&self) -> u32 {
        self.have.first_missing()
    }

    pub(super) fn ranges(&self) -> Vec<Range<u32>> {
        self.have.ranges()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.have.is_full()
    }

    /// Milliseconds since the last new piece.
    pub(super) fn stalled_ms(&self, now: Millis) -> u64 {
        now.since(self.progress_at)
    }

    /// A peer has more pieces. Returns whether it is new.
    pub(super) fn handle_have(&mut self, link: StreamId, ranges: Vec<Range<u32>>) -> bool {
        let is_new = !self.suppliers.contains_key(&link);
        let supplier = self.supplier(link);
        ranges.into_iter().for_each(|range| supplier.has.insert(range));
        is_new
    }

    /// A peer has all pieces. One that got them beside this daemon names no stripe.
    pub(super) fn handle_whole(&mut self, link: StreamId, stripe: Option<(u32, u32)>) {
        let supplier = self.supplier(link);
        supplier.has.insert(0..u32::MAX);
        supplier.stripe = stripe;
    }

    fn supplier(&mut self, link: StreamId) -> &mut Supplier {
        let new = || Supplier { has: PieceSet::new(self.pieces), stripe: None, asked: BTreeMap::new() };
        self.suppliers.entry(link).or_insert_with(new)
    }

    pub(super) fn remove_link(&mut self, link: StreamId) {
        self.suppliers.remove(&link);
        self.relays.remove(&link);
    }

    /// A peer sent a piece. Returns whether it was asked for that, and it is still missing.
    pub(super) fn handle_answer(&mut self, link: StreamId, index: u32) -> bool {
        self.suppliers.get_mut(&link).and_then(|supplier| supplier.asked.remove(&index)).is_some() && !self.has(index)
    }

    /// A piece is verified and stored.
    pub(super) fn insert(&mut self, index: u32, now: Millis) {
        self.have.insert(index..index + 1);
        self.untold.insert(index);
        (self.progress_at, self.busy_at) = (now, now);
    }

    /// The new pieces that each peer lacks.
    pub(super) fn poll_news(&mut self) -> Vec<(StreamId, Vec<Range<u32>>)> {
        let untold = std::mem::take(&mut self.untold);
        let lacking = |other: &Supplier| ranges(untold.iter().copied().filter(|index| !other.has.contains(*index)));
        let news = self.suppliers.iter().map(|(link, supplier)| (*link, lacking(supplier)));
        news.filter(|(_, ranges)| !ranges.is_empty()).collect()
    }

    /// The pieces to read from each peer now. So many `fetches` share the links.
    pub(super) fn poll_reads(&mut self, fetches: usize, now: Millis) -> Vec<(StreamId, Vec<Range<u32>>)> {
        let mut under_way = BTreeSet::<u32>::new();
        for supplier in self.suppliers.values_mut() {
            supplier.asked.retain(|_, at| now.since(*at) < FORGOTTEN_MS);
            under_way
                .extend(supplier.asked.iter().filter(|(_, at)| now.since(**at) < OVERDUE_MS).map(|(index, _)| index));
        }
        self.notice_starvation(under_way.is_empty(), now);
        let (min, max) = UNDER_WAY_PER_LINK;
        let window = ((UNDER_WAY / self.suppliers.len().max(1)).clamp(min, max) / fetches).max(1);
        let mut free: Vec<_> = self.suppliers.iter().filter(|(_, supplier)| !supplier.is_slow(now)).collect();
        free.sort_by_key(|(_, supplier)| supplier.asked.len());
        let fellows: Vec<_> =
            free.iter().filter(|(_, other)| other.stripe.is_none()).map(|(_, other)| &other.has).collect();
        let mut reads = Vec::new();
        for (link, supplier) in free {
            let wanted = self.wanted_of(supplier, &fellows).filter(|index| !under_way.contains(index));
            let chosen: Vec<u32> = wanted.take(window.saturating_sub(supplier.asked.len())).collect();
            under_way.extend(&chosen);
            reads.extend((!chosen.is_empty()).then(|| (*link, ranges(chosen))));
        }
        for (link, ranges) in &reads {
            self.supplier(*link).asked.extend(ranges.iter().cloned().flatten().map(|index| (index, now)));
        }
        reads
    }

    /// The missing pieces that may be read from a peer. `fellows` is what those without a stripe have.
    fn wanted_of(&self, supplier: &Supplier, fellows: &[&PieceSet]) -> impl Iterator<Item = u32> {
        let stripe = supplier.stripe.filter(|_| !fellows.is_empty());
        let preferred = if stripe.is_some() { fellows } else { &[] };
        let word = move |number| {
            let elsewhere = preferred.iter().fold(self.have.word(number), |bits, other| bits | other.word(number));
            supplier.has.word(number) & !elsewhere
        };
        let first = self.have.first_missing();
        select(first..first.saturating_add(LOOKAHEAD), word).filter(move |index| {
            stripe.is_none_or(|(remainder, readers)| index % readers == remainder || self.unstriped.contains(index))
        })
    }

    fn notice_starvation(&mut self, is_idle: bool, now: Millis) {
        if !is_idle || self.suppliers.values().all(|supplier| supplier.stripe.is_none()) {
            self.busy_at = now;
        } else if now.since(self.busy_at) >= STARVED_MS {
            let first = self.have.first_missing();
            let count = self.unstriped.end - self.unstriped.start;
            self.unstriped = first..first.saturating_add(count.max(SMALL_PIECES).saturating_mul(4));
            self.busy_at = now;
        }
    }
}
