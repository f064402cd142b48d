//! The last events of a *feed*, which is a subscription that several readers share, and where a reader may join it.
//! Times are milliseconds since 1970.

use std::collections::VecDeque;
use std::sync::Arc;

use super::by_time::Coverage;
use super::doubt::Doubt;
use super::position::Position;
use crate::counts::{Counts, Serial};
use crate::identity::Topic;
use crate::message::{MessageId, PublisherId};

/// Bytes that an entry takes besides its body and its counts.
const ENTRY_BYTES: usize = 512;
/// Bytes that the count of one origin takes in a map.
const COUNT_BYTES: usize = 32;
/// Positions lag by up to 20 s, and readers move to a feed by them.
const MAX_AGE_MS: u64 = 30_000;

/// What a reader gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item<T> {
    /// A message.
    Message {
        /// Who published it.
        publisher: PublisherId,
        /// Its topic.
        topic: Topic,
        /// Its number among this publisher's messages on this topic.
        number: u64,
        /// See [`super::Message::serial`].
        serial: Option<Serial>,
        /// What the application gets.
        body: T,
    },
    /// Messages were not delivered.
    Gap {
        /// How many, at least.
        missed: u32,
        /// Their topic, if it is only one.
        topic: Option<Topic>,
    },
}

impl<T> Item<T> {
    /// Whether it concerns a reader that wants these topics.
    pub fn is_for(&self, wants: impl Fn(&Topic) -> bool) -> bool {
        match self {
            Self::Message { topic, .. } | Self::Gap { topic: Some(topic), .. } => wants(topic),
            Self::Gap { topic: None, .. } => true,
        }
    }
}

/// The state of a feed between two entries.
#[derive(Debug)]
pub(super) struct State {
    pub(super) position: Position,
    pub(super) doubt: Option<Doubt>,
    /// A gap has come since the last message, so that message does not name this place.
    follows_gap: bool,
}

/// The index of the next entry to read, and the state before it. Clones share their memory.
#[derive(Clone, Debug)]
pub struct Cursor {
    pub(super) index: u64,
    pub(super) state: Arc<State>,
}

/// Where a reader joins a buffer.
#[derive(Clone, Debug)]
pub struct JoinPoint {
    pub(super) cursor: Cursor,
    /// The reader has had the messages that these cover.
    pub(super) floor: Counts,
    /// The time of the reader's position.
    pub(super) unix_ms: u64,
    /// The index of the buffer's head. Entries before it say what was true earlier.
    pub(super) head: u64,
}

impl JoinPoint {
    /// The same place for a reader that wants nothing from before `unix_ms`.
    #[must_use]
    pub fn since(self, unix_ms: u64) -> Self {
        Self { unix_ms, ..self }
    }
}

#[derive(Debug)]
pub(super) struct Entry<T> {
    /// None if only the position or the doubt has changed.
    pub(super) item: Option<Item<T>>,
    /// The state right after it.
    pub(super) state: Arc<State>,
    bytes: usize,
    pub(super) received_at: u64,
}

/// Bounded in bytes and age. The oldest entries are evicted whether they were read or not.
#[derive(Debug)]
pub struct Buffer<T> {
    entries: VecDeque<Entry<T>>,
    bytes: usize,
    max_bytes: usize,
    /// The cursor before the first entry.
    base: Cursor,
    /// The cursor after the last entry. Its time may be later than that entry's.
    head: Cursor,
    coverage: Coverage,
}

impl<T> Buffer<T> {
    /// The buffer of a feed that begins at `start`, and has `doubt` until a daemon says more.
    #[must_use]
    pub fn new(start: Position, doubt: Doubt, max_bytes: usize) -> Self {
        let coverage = Coverage::new(&start);
        let state = Arc::new(State { position: start, doubt: Some(doubt), follows_gap: false });
        let head = Cursor { index: 0, state };
        Self { entries: VecDeque::new(), bytes: 0, max_bytes, base: head.clone(), head, coverage }
    }

    /// The feed has only what is published from `at` on.
    pub fn handle_start(&mut self, at: u64) {
        self.coverage.handle_start(at);
    }

    /// The feed goes on in another session, whose daemon may have another order.
    pub fn handle_resumption(&mut self, now: u64) {
        self.coverage.handle_resumption(now);
    }

    /// The feed has reached `position`, with an item and the bytes of its body, or without. Returns the bytes added.
    pub fn advance(
        &mut self,
        item: Option<(Item<T>, usize)>,
        position: Position,
        doubt: Option<Doubt>,
        now: u64,
    ) -> usize {
        let (item, body_bytes) = item.unzip();
        let before = &self.head.state;
        let has_moved = (position.last, &position.counts, position.is_exact)
            != (before.position.last, &before.position.counts, before.position.is_exact);
        let is_entry = item.is_some() || has_moved || doubt != before.doubt;
        let follows_gap = item.as_ref().map_or(before.follows_gap, |item| matches!(item, Item::Gap { .. }));
        let bytes =
            ENTRY_BYTES + body_bytes.unwrap_or(0) + COUNT_BYTES * position.counts.as_ref().map_or(0, Counts::len);
        self.head.state = Arc::new(State { position, doubt, follows_gap });
        if is_entry {
            self.entries.push_back(Entry { item, state: Arc::clone(&self.head.state), bytes, received_at: now });
            self.bytes += bytes;
            self.head.index += 1;
        }
        while (self.entries.len() > 1 && self.bytes > self.max_bytes)
            || self.entries.front().is_some_and(|entry| now.saturating_sub(entry.received_at) > MAX_AGE_MS)
        {
            self.evict();
        }
        if is_entry { bytes } else { 0 }
    }

    /// Evicts all entries.
    pub fn clear(&mut self) {
        while !self.entries.is_empty() {
            self.evict();
        }
    }

    /// The cursor after the last entry.
    #[must_use]
    pub fn head(&self) -> &Cursor {
        &self.head
    }

    /// Why the feed is not current. None if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.head.state.doubt
    }

    /// Where a reader joins that wants only what comes from now on.
    #[must_use]
    pub fn seek_head(&self) -> JoinPoint {
        self.join_point(self.head.clone(), &self.head.state.position)
    }

    /// Where a reader joins that resumes at `position`. It misses nothing. If there is no such place, it needs a feed of
    /// its own.
    #[must_use]
    pub fn seek(&self, position: &Position) -> Option<JoinPoint> {
        let Some(counts) = &position.counts else { return self.seek_in_order(position) };
        // Only a daemon can judge an origin that this feed does not know.
        let head = self.head.state.position.counts.as_ref();
        let is_known = |own: &Counts| {
            counts.iter().all(|serial| own.lists(serial.origin) || head.is_some_and(|head| head.lists(serial.origin)))
        };
        self.seek_same(position).or_else(|| self.seek_covered(position, is_known))
    }

    /// Where a reader without counts joins by the time of its position. It may get messages again.
    #[must_use]
    pub fn seek_by_time(&self, position: &Position) -> Option<JoinPoint> {
        if position.counts.is_some() || !self.coverage.is_complete(position) {
            return None;
        }
        let earlier = self.entries.iter().take_while(|entry| entry.received_at < position.unix_ms);
        let (count, state) = earlier.fold((0, &self.base.state), |(count, _), entry| (count + 1, &entry.state));
        let state = Arc::new(State { position: position.clone(), ..**state });
        Some(self.join_point(Cursor { index: self.base.index + count, state }, position))
    }

    /// Where a current reader with counts joins this feed, which is current too.
    pub(super) fn seek_current(&self, position: &Position) -> Option<JoinPoint> {
        let same = self.seek_same(position).or_else(|| self.seek_in_order(position));
        same.or_else(|| self.seek_covered(position, |_| true))
    }

    /// The place after the same last message, with the same counts.
    fn seek_same(&self, position: &Position) -> Option<JoinPoint> {
        position.last?;
        self.seek_last(position, |state| {
            !state.follows_gap && state.position.last == position.last && state.position.counts == position.counts
        })
    }

    /// The place after the same last message, if the feed has had one daemon's order since the time of `position`.
    fn seek_in_order(&self, position: &Position) -> Option<JoinPoint> {
        if !self.coverage.is_ordered(position) {
            return None;
        }
        self.seek_last(position, |state| !state.follows_gap && state.position.last == position.last)
    }

    /// The last place before which the counts of `position` cover everything.
    fn seek_covered(&self, position: &Position, accepts: impl Fn(&Counts) -> bool) -> Option<JoinPoint> {
        let floor = position.counts.as_ref()?;
        let is_covered = |own: &Counts| own.iter().all(|serial| floor.covers(serial)) && accepts(own);
        let point = self.seek_last(position, |state| {
            state.position.is_exact && state.position.counts.as_ref().is_some_and(is_covered)
        })?;
        Some(JoinPoint { floor: floor.clone(), ..point })
    }

    fn seek_last(&self, position: &Position, matches: impl Fn(&State) -> bool) -> Option<JoinPoint> {
        let states = self.entries.iter().rev().map(|entry| &entry.state).chain([&self.base.state]);
        let (state, index) = states.zip((0..=self.head.index).rev()).find(|(state, _)| matches(state))?;
        Some(self.join_point(Cursor { index, state: Arc::clone(state) }, position))
    }

    fn join_point(&self, cursor: Cursor, position: &Position) -> JoinPoint {
        JoinPoint { cursor, floor: Counts::default(), unix_ms: position.unix_ms, head: self.head.index }
    }

    /// Whether this message is here.
    pub(super) fn contains(&self, message: MessageId) -> bool {
        self.entries.iter().rev().any(|entry| entry.state.position.last.is_some_and(|(_, last)| last == message))
    }

    /// The entry at a cursor. None at the head, and if it was evicted.
    pub(super) fn get(&self, cursor: &Cursor) -> Option<&Entry<T>> {
        self.entries.get(usize::try_from(cursor.index.checked_sub(self.base.index)?).ok()?)
    }

    fn evict(&mut self) {
        let Some(entry) = self.entries.pop_front() else { return };
        self.bytes -= entry.bytes;
        if entry.item.is_some() {
            self.coverage.handle_eviction(entry.received_at);
        }
        self.base = Cursor { index: self.base.index + 1, state: entry.state };
    }
}
