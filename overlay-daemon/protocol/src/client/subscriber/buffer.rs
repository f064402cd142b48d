//! A sidecar serves many applications, and can't have a subscription at a daemon for each of them. So they share one,
//! which is called a *feed*. A [`Buffer`] keeps the last events of a feed, and finds the place at which a reader can
//! join it without missing anything.
//!
//! A reader with counts joins by one rule, whether it resumes or moves from another feed: at the last place before which
//! it has had everything, and only if the feed knows all origins of its position. `docs/design/messages.md` has the
//! argument.
//!
//! For example, a feed begins with the counts A = 5 and B = 1, and gets A6, B2, B3 and A7. A reader with the counts
//! A = 7 and B = 2 joins it after B2. That reader gets B3, and skips A7.
//!
//! A message that has overtaken another comes without its number. A reader that is ahead of the feed can't tell whether it
//! has had such a message. So it does not join, or leaves when one comes, and asks a daemon, which knows all numbers. It
//! does the same for a gap, which may stand only for messages that it has had.
//!
//! Times are milliseconds since 1970.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use overlay_shared_state::{ByteCounter, CountedBytes};

use super::by_time::Coverage;
use super::flows::FlowMessage;
use super::position::Position;
use super::reader_flows::FlowRecord;
use crate::counts::{Counts, Serial};
use crate::doubt::Doubt;
use crate::identity::{Incarnation, Topic};
use crate::message::PublisherId;

/// The bytes that an entry takes besides its body and its counts.
const ENTRY_BYTES: usize = 512;
/// The part of [`ENTRY_BYTES`] that is neither in the entry's record nor in the queue, which both count their own.
const STATE_BYTES: usize = 192;
/// The bytes that the count of one origin takes, at most.
const COUNT_BYTES: usize = 32;
/// How long an entry is kept. Readers join a feed by their positions, and those lag by up to 20 s.
const MAX_AGE_MS: u64 = 30_000;
/// How far a new subscription may begin in the past. Applications don't expect history that they haven't asked for.
const MAX_REWIND_MS: u64 = 1_000;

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
        /// See [`Envelope::skips`](crate::message::Envelope::skips).
        skips: u32,
        /// See [`super::Message::serial`].
        serial: Option<Serial>,
        /// Whether the feed has had it, or a gap for it, before. A reader that joined later may still lack it.
        is_repeat: bool,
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
pub(super) struct FeedState {
    pub(super) position: Position,
    pub(super) doubt: Option<Doubt>,
    /// See [`Buffer::set_daemon`].
    pub(super) daemon: Option<Incarnation>,
    /// Whether a reader that has had the last message may still lack a gap that the feed has had.
    follows_gap: bool,
}

impl FeedState {
    /// Whether this place is right after the last message of `position`.
    fn is_after_last_message_of(&self, position: &Position) -> bool {
        position.last.is_some() && self.position.last == position.last && !self.follows_gap
    }
}

/// The index of the next entry to read, and the state before it. Clones share their memory.
#[derive(Clone, Debug)]
pub struct Cursor {
    pub(super) index: u64,
    pub(super) state: Arc<FeedState>,
}

impl Cursor {
    /// The cursor after `entry`, which must be the entry at this cursor.
    pub(super) fn after<T>(&self, entry: &Entry<T>) -> Self {
        Self { index: self.index + 1, state: Arc::clone(&entry.state) }
    }
}

/// Where a reader joins a buffer.
#[derive(Clone, Debug)]
pub struct JoinPoint {
    pub(super) cursor: Cursor,
    /// The counts in which the reader is ahead of the feed. It has had the messages that they cover, and skips them.
    pub(super) covered: Counts,
    /// The time of the reader's position.
    pub(super) unix_ms: u64,
    /// The index of the buffer's head. The doubts in the entries before it are stale.
    pub(super) head_index: u64,
    /// The reader has had what the feed has had from this index on. It is 0 if the reader wants nothing earlier.
    pub(super) first_index: u64,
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
    /// What the application gets. None if only the position or the doubt has changed.
    pub(super) item: Option<Item<T>>,
    /// The place of its message, if it has one.
    pub(super) record: Option<Arc<FlowRecord>>,
    /// For a repeat, the lowest index that the first copy can have had.
    pub(super) repeats: Option<u64>,
    /// The state right after it.
    pub(super) state: Arc<FeedState>,
    bytes: usize,
    pub(super) received_at: u64,
}

/// The last events of a feed. It is bounded in bytes and age, and evicts its oldest entries whether they were read or
/// not.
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
    daemon: Option<Incarnation>,
    pub(super) counter: ByteCounter,
    /// What the entries take besides their bodies and records.
    memory: CountedBytes,
}

impl<T> Buffer<T> {
    /// The buffer of a feed that begins at `start`, and has `doubt` until a daemon says more.
    #[must_use]
    pub fn new(start: Position, doubt: Doubt, max_bytes: usize) -> Self {
        let coverage = Coverage::new(&start);
        let state = Arc::new(FeedState { position: start, doubt: Some(doubt), daemon: None, follows_gap: false });
        let head = Cursor { index: 0, state };
        let counter = ByteCounter::default();
        let memory = counter.count(0);
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            max_bytes,
            base: head.clone(),
            head,
            coverage,
            daemon: None,
            counter,
            memory,
        }
    }

    /// Counts its memory in `counter`, and what its readers keep of it. Bodies are left to whoever makes them.
    #[must_use]
    pub fn counted_in(self, counter: &ByteCounter) -> Self {
        Self { counter: counter.clone(), memory: counter.count(0), ..self }
    }

    /// The bytes of its entries, with their bodies.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the bound on [`Self::bytes`], from the next [`Self::advance`] on.
    pub fn set_max_bytes(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
    }

    /// The positions from the next [`Self::advance`] on have the counts of this daemon, which serves the feed.
    pub fn set_daemon(&mut self, daemon: Option<Incarnation>) {
        self.daemon = daemon;
    }

    /// The feed has only what is published from `at` on.
    pub(crate) fn handle_start(&mut self, at: u64) {
        self.coverage.handle_start(at);
    }

    /// The feed goes on in another session, whose daemon may have another order.
    pub(crate) fn handle_resumption(&mut self, now: u64) {
        self.coverage.handle_resumption(now);
    }

    /// The feed has reached `position`. `item` is what has brought it there, if anything, with the bytes of its body.
    /// Returns the bytes that were added to the buffer.
    pub fn advance(
        &mut self,
        item: Option<(Item<T>, usize)>,
        position: Position,
        doubt: Option<Doubt>,
        now: u64,
    ) -> usize {
        let (item, body_bytes) = item.unzip();
        let before = &self.head.state;
        let follows_gap = match &item {
            Some(Item::Gap { .. }) => true,
            // A session begins with the gaps for all that is gone, also for what follows its first messages in the log.
            Some(Item::Message { .. }) if self.daemon.is_some() || position.counts.is_none() => false,
            Some(Item::Message { .. }) | None => before.follows_gap,
        };
        let has_moved = position.last != before.position.last
            || position.counts != before.position.counts
            || position.is_exact != before.position.is_exact;
        // If only the time has changed, the head takes it, and no entry is needed.
        let needs_entry = item.is_some() || has_moved || doubt != before.doubt;
        let origins = position.counts.as_ref().map_or(0, Counts::len);
        self.head.state = Arc::new(FeedState { position, doubt, daemon: self.daemon, follows_gap });

        let mut bytes = 0;
        if needs_entry {
            bytes = ENTRY_BYTES + body_bytes.unwrap_or(0) + COUNT_BYTES * origins;
            let record = item.as_ref().and_then(|item| self.record(item));
            let is_repeat = matches!(item, Some(Item::Message { is_repeat: true, .. }));
            let repeats = if is_repeat { record.as_deref().map(|record| self.index_of(record)) } else { None };
            self.entries.push_back(Entry {
                item,
                record,
                repeats,
                state: Arc::clone(&self.head.state),
                bytes,
                received_at: now,
            });
            self.bytes += bytes;
            self.head.index += 1;
        }
        while self.is_beyond_limits(now) {
            self.evict();
        }
        self.count_memory();
        bytes
    }

    /// The record of an item that has brought the feed to its head. None for a gap.
    fn record(&self, item: &Item<T>) -> Option<Arc<FlowRecord>> {
        let Item::Message { publisher, ref topic, number, skips, serial, .. } = *item else { return None };
        let is_counted = self.head.state.position.counts.is_some();
        Some(FlowRecord::new(FlowMessage { publisher, topic, number, skips, serial, is_counted }, &self.counter))
    }

    /// The index of the entry that has the first copy of a repeat. If that is evicted, any index is possible.
    fn index_of(&self, record: &FlowRecord) -> u64 {
        let is_same =
            |other: &FlowRecord| other.message().number == record.message().number && other.key() == record.key();
        let offset = self
            .entries
            .iter()
            .rposition(|entry| entry.repeats.is_none() && entry.record.as_deref().is_some_and(is_same));
        offset.map_or(0, |offset| self.base.index + offset as u64)
    }

    fn count_memory(&mut self) {
        if self.entries.len() < self.entries.capacity() / 8 {
            self.entries.shrink_to(self.entries.capacity() / 4);
        }
        // The number of origins rarely changes, so that of the head stands for all entries.
        let origins = self.head.state.position.counts.as_ref().map_or(0, Counts::len);
        let states = self.entries.len() * (STATE_BYTES + COUNT_BYTES * origins);
        self.memory.set(states + self.entries.capacity() * size_of::<Entry<T>>());
    }

    fn is_beyond_limits(&self, now: u64) -> bool {
        let is_too_large = self.entries.len() > 1 && self.bytes > self.max_bytes;
        let is_too_old = self.entries.front().is_some_and(|oldest| now.saturating_sub(oldest.received_at) > MAX_AGE_MS);
        is_too_large || is_too_old
    }

    /// Evicts the oldest entries until at most `bytes`, or only one entry, are left.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes && self.entries.len() > 1 {
            self.evict();
        }
        self.count_memory();
    }

    /// Evicts all entries.
    pub fn clear(&mut self) {
        while !self.entries.is_empty() {
            self.evict();
        }
        self.count_memory();
    }

    /// The cursor after the last entry.
    #[must_use]
    pub fn head(&self) -> &Cursor {
        &self.head
    }

    /// How far the feed has come.
    #[must_use]
    pub fn position(&self) -> &Position {
        &self.head.state.position
    }

    /// Why the feed is not current. None if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.head.state.doubt
    }

    /// Where a reader joins that wants only what comes from now on.
    #[must_use]
    pub fn seek_head(&self) -> JoinPoint {
        JoinPoint { first_index: 0, ..self.join_point(self.head.clone(), &self.head.state.position) }
    }

    /// Where a new subscription begins: at the head, or before the messages on its topics that have just overtaken
    /// others. The counts may not cover those, and it would then get them when it resumes, after their successors.
    #[must_use]
    pub fn seek_start(&self, wants: impl Fn(&Topic) -> bool, now: u64) -> JoinPoint {
        let Some(start) = self.before_first_overtaker(wants) else { return self.seek_head() };
        let doubt = self.doubt();
        let mut cursor = start.clone();
        while let Some(entry) = self.get(&cursor) {
            let is_old = now.saturating_sub(entry.received_at) > MAX_REWIND_MS;
            let is_gap = matches!(entry.item, Some(Item::Gap { .. }));
            // A part of the overtakers would itself come before the others, so it gets all or none.
            if is_old || is_gap || cursor.state.doubt != doubt {
                return self.seek_head();
            }
            cursor = cursor.after(entry);
        }
        // Every entry from here on has the doubt of the head, so the reader need not skip a stale one.
        JoinPoint { head_index: start.index, cursor: start, ..self.seek_head() }
    }

    /// The place before the first message on these topics that has come without its number since the counts were exact.
    fn before_first_overtaker(&self, wants: impl Fn(&Topic) -> bool) -> Option<Cursor> {
        let indexes = (self.base.index..self.head.index).rev();
        let states_before = self.entries.iter().rev().skip(1).map(|entry| &entry.state).chain([&self.base.state]);
        let mut first = None;
        for ((entry, index), before) in self.entries.iter().rev().zip(indexes).zip(states_before) {
            let position = &entry.state.position;
            if position.is_exact || position.counts.is_none() {
                break;
            }
            if matches!(&entry.item, Some(Item::Message { serial: None, topic, .. }) if wants(topic)) {
                first = Some(Cursor { index, state: Arc::clone(before) });
            }
        }
        first
    }

    /// Where a reader joins that resumes at `position`, so that it misses nothing on the topics that it `wants`. If
    /// there is no such place, it needs a feed of its own.
    #[must_use]
    pub fn seek(&self, position: &Position, wants: impl Fn(&Topic) -> bool) -> Option<JoinPoint> {
        let point = self.find_place(position)?;
        (!self.may_repeat(&point, wants, |_| false)).then_some(point)
    }

    /// The last place before which a reader at `position` has had everything.
    pub(super) fn find_place(&self, position: &Position) -> Option<JoinPoint> {
        let Some(counts) = &position.counts else { return self.find_last_message(position) };
        let head_counts = self.head.state.position.counts.as_ref();
        let point = self.seek_last(position, |state| {
            let Some(feed_counts) = &state.position.counts else { return false };
            let has_had_counted = feed_counts.iter().all(|serial| counts.covers(serial));
            let has_had_others = state.position.is_exact || state.is_after_last_message_of(position);
            let is_known = |origin| feed_counts.lists(origin) || head_counts.is_some_and(|head| head.lists(origin));
            has_had_counted && has_had_others && counts.iter().all(|serial| is_known(serial.origin))
        })?;
        let mut covered = counts.clone();
        if let Some(feed_counts) = &point.cursor.state.position.counts {
            covered.retain(|serial| !feed_counts.covers(serial));
        }
        Some(JoinPoint { covered, ..point })
    }

    /// Where a reader without counts joins by the time of its position. It may get messages again.
    #[must_use]
    pub fn seek_by_time(&self, position: &Position) -> Option<JoinPoint> {
        if position.counts.is_some() || !self.coverage.is_complete(position) {
            return None;
        }
        let mut cursor = self.base.clone();
        for entry in self.entries.iter().take_while(|entry| entry.received_at < position.unix_ms) {
            cursor = cursor.after(entry);
        }
        // The reader keeps its own position until it has read something.
        cursor.state = Arc::new(FeedState { position: position.clone(), ..*cursor.state });
        Some(self.join_point(cursor, position))
    }

    /// Whether a reader that joins at `point` may get a message or a gap from before its position, because the feed lacks
    /// the number by which it would skip it. It needs no number for the messages that it `can_judge` by their flows.
    pub(super) fn may_repeat(
        &self,
        point: &JoinPoint,
        wants: impl Fn(&Topic) -> bool,
        can_judge: impl Fn(&FlowRecord) -> bool,
    ) -> bool {
        let is_reader_ahead = |cursor: &Cursor| {
            let feed_counts = cursor.state.position.counts.as_ref();
            feed_counts.is_some_and(|feed_counts| point.covered.iter().any(|serial| !feed_counts.covers(serial)))
        };
        let mut begun_flows = BTreeSet::new();
        let mut cursor = point.cursor.clone();
        while is_reader_ahead(&cursor)
            && let Some(entry) = self.get(&cursor)
        {
            cursor = cursor.after(entry);
            if !entry.item.as_ref().is_some_and(|item| item.is_for(&wants)) {
                continue;
            }
            // Only a gap has no record.
            let Some(record) = entry.record.as_deref() else { return true };
            if can_judge(record) {
                continue;
            }
            let Some(serial) = record.message().serial else { return true };
            if !point.covered.covers(serial) {
                begun_flows.insert(record.key());
            } else if begun_flows.contains(&record.key()) {
                // The reader has had this message, and so probably the earlier one too, under another origin's number.
                return true;
            }
        }
        false
    }

    /// For a reader without counts, the place after the same last message. The feed must have had one daemon's order since
    /// the time of `position`.
    fn find_last_message(&self, position: &Position) -> Option<JoinPoint> {
        if !self.coverage.is_ordered(position) {
            return None;
        }
        self.seek_last(position, |state| state.is_after_last_message_of(position))
    }

    /// The last place whose state matches, for a reader at `position`.
    fn seek_last(&self, position: &Position, matches: impl Fn(&FeedState) -> bool) -> Option<JoinPoint> {
        let states = self.entries.iter().rev().map(|entry| &entry.state).chain([&self.base.state]);
        let indexes = (self.base.index..=self.head.index).rev();
        let (index, state) = indexes.zip(states).find(|(_, state)| matches(state))?;
        Some(self.join_point(Cursor { index, state: Arc::clone(state) }, position))
    }

    fn join_point(&self, cursor: Cursor, position: &Position) -> JoinPoint {
        let first_index = cursor.index;
        JoinPoint {
            cursor,
            covered: Counts::default(),
            unix_ms: position.unix_ms,
            head_index: self.head.index,
            first_index,
        }
    }

    /// The entry at a cursor. None at the head, and if the entry was evicted.
    pub(super) fn get(&self, cursor: &Cursor) -> Option<&Entry<T>> {
        let offset = cursor.index.checked_sub(self.base.index)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    fn evict(&mut self) {
        let Some(entry) = self.entries.pop_front() else { return };
        self.bytes -= entry.bytes;
        if entry.item.is_some() {
            self.coverage.handle_eviction(entry.received_at);
        }
        self.base = self.base.after(&entry);
    }
}
