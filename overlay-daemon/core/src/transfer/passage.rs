//! Passes single pieces on without storing them: for readers of an object for which this daemon has no capacity, and for
//! those that begin far ahead of its fetch. Each piece is read from the peer that is nearest to a whole copy.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::context::Context;
use super::events::{Key, StreamId};
use super::pieces::ranges;
use super::search::{MAX_HOPS, Search};
use crate::object::{Layout, ObjectRecord};
use crate::time::Millis;

/// The most objects, and the most pieces of all of them, that are waited for. Further ones are ignored, and their
/// readers ask again.
const MAX_OBJECTS: usize = 512;
const MAX_WANTED: usize = 8_192;
/// How many pieces of all objects are under way, and at least one of each.
const UNDER_WAY: usize = 32;
/// After so long without a piece, the object is searched for again, and the requests are repeated.
const STALLED_MS: u64 = 1_000;
/// After so long, it is read from another peer, although that may be a longer way.
const SWITCH_MS: u64 = 8_000;
/// A piece or an object that nobody has asked for within this time is forgotten. A peer repeats its request sooner.
const UNUSED_MS: u64 = 10_000;

#[derive(Debug)]
struct Wanted {
    /// The peers that wait for it. Clients keep their own lists.
    peers: BTreeSet<StreamId>,
    at: Millis,
}

#[derive(Debug)]
struct Passage {
    layout: Layout,
    source: Option<StreamId>,
    wanted: BTreeMap<u32, Wanted>,
    /// The wanted pieces that have not arrived, in the order of their requests. The first `asked` are under way.
    queue: VecDeque<u32>,
    asked: usize,
    /// When a piece last arrived, or the first one was asked for.
    progress_at: Millis,
    /// When the requests were last repeated.
    asked_at: Millis,
    used_at: Millis,
}

impl Passage {
    fn advance(&mut self, cx: &mut Context, search: &mut Search, key: Key, window: usize) {
        let now = cx.time.now;
        if self.asked == 0 && self.source.is_some() {
            (self.progress_at, self.asked_at) = (now, now);
        }
        let is_stalled = now.since(self.progress_at.max(self.asked_at)) >= STALLED_MS;
        if is_stalled || self.source.is_none() {
            search.ask(cx, key, MAX_HOPS);
            self.choose_source(search, key, now);
            (self.asked, self.asked_at) = (0, now);
        }
        let Some(source) = self.source else { return };
        if is_stalled {
            cx.links.send(source, &ObjectRecord::Relay(key.1)); // daemons of version 0.2 pass on only what they fetch
        }
        let next = self.queue.iter().take(window).skip(self.asked).copied();
        for range in ranges(next) {
            self.asked += range.len();
            cx.links.send(source, &ObjectRecord::Read(key.1, vec![range]));
        }
    }

    /// Takes the nearest peer, unless that has sent nothing for long. One that waits for this daemon comes last.
    fn choose_source(&mut self, search: &Search, key: Key, now: Millis) {
        let is_upstream = |link| self.wanted.values().all(|wanted| !wanted.peers.contains(&link));
        let has_failed = now.since(self.progress_at) >= SWITCH_MS;
        if self.source.is_some_and(|source| !has_failed && is_upstream(source) && search.answer(key, source).is_some())
        {
            return;
        }
        let other = search.nearest(key, |link| is_upstream(link) && Some(link) != self.source.filter(|_| has_failed));
        self.source = other.or_else(|| search.nearest(key, |_| true)).or(self.source);
        if has_failed {
            self.progress_at = now;
        }
    }

    fn remove(&mut self, index: u32) -> Option<Wanted> {
        let position = self.queue.iter().position(|queued| *queued == index)?;
        self.queue.remove(position);
        self.asked -= usize::from(position < self.asked);
        self.wanted.remove(&index)
    }
}

/// The objects whose pieces pass through this daemon.
#[derive(Debug, Default)]
pub(super) struct Passages(BTreeMap<Key, Passage>);

impl Passages {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn layout(&self, key: Key) -> Option<Layout> {
        Some(self.0.get(&key)?.layout)
    }

    /// Whether a piece is waited for.
    pub(super) fn wants(&self, key: Key, index: u32) -> bool {
        self.0.get(&key).is_some_and(|passage| passage.wanted.contains_key(&index))
    }

    pub(super) fn is_wanted_by(&self, key: Key, index: u32, peer: StreamId) -> bool {
        self.0.get(&key).and_then(|passage| passage.wanted.get(&index)).is_some_and(|it| it.peers.contains(&peer))
    }

    /// A peer, or else a client, waits for a piece. A client says so each time that it looks.
    pub(super) fn want(&mut self, (key, layout): (Key, Layout), index: u32, peer: Option<StreamId>, now: Millis) {
        let is_full = || self.0.values().map(|passage| passage.queue.len()).sum::<usize>() >= MAX_WANTED;
        let fits = self.wants(key, index) || !is_full() && (self.0.len() < MAX_OBJECTS || self.0.contains_key(&key));
        if !fits || index >= layout.pieces() {
            return;
        }
        let passage = self.0.entry(key).or_insert_with(|| Passage {
            layout,
            source: None,
            wanted: BTreeMap::new(),
            queue: VecDeque::new(),
            asked: 0,
            progress_at: now,
            asked_at: now,
            used_at: now,
        });
        let wanted = passage.wanted.entry(index).or_insert_with(|| {
            passage.queue.push_back(index);
            Wanted { peers: BTreeSet::new(), at: now }
        });
        wanted.peers.extend(peer);
        (wanted.at, passage.used_at) = (now, now);
    }

    /// A true piece has arrived. It goes to the peers that wait for it.
    pub(super) fn handle_piece(&mut self, cx: &mut Context, key: Key, index: u32, piece: &ObjectRecord) {
        let Some(passage) = self.0.get_mut(&key) else { return };
        passage.progress_at = cx.time.now;
        for peer in passage.remove(index).into_iter().flat_map(|wanted| wanted.peers) {
            cx.totals.sent_bytes += passage.layout.piece(index).count() as u64;
            cx.links.send(peer, piece);
        }
    }

    /// Asks for more pieces.
    pub(super) fn advance(&mut self, cx: &mut Context, search: &mut Search) {
        let active = self.0.values().filter(|passage| !passage.queue.is_empty()).count();
        for (key, passage) in self.0.iter_mut().filter(|(_, passage)| !passage.queue.is_empty()) {
            passage.advance(cx, search, *key, (UNDER_WAY / active).max(1));
        }
    }

    /// A peer has nothing of this object any more, or of any.
    pub(super) fn remove_source(&mut self, link: StreamId, of: Option<Key>) {
        for (_, passage) in self.0.iter_mut().filter(|(key, _)| of.is_none_or(|of| of == **key)) {
            passage.source.take_if(|source| *source == link);
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.0.retain(|_, passage| {
            let unused = passage.wanted.iter().filter(|(_, wanted)| now.since(wanted.at) >= UNUSED_MS);
            unused.map(|(index, _)| *index).collect::<Vec<_>>().into_iter().for_each(|it| drop(passage.remove(it)));
            now.since(passage.used_at) < UNUSED_MS
        });
    }
}
