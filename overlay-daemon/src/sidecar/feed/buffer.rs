//! The last events of a feed, and the readers that wait for the next one. Times are milliseconds since 1970.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use overlay_client::{Position, Topic};
use overlay_core::message::{MessageId, PublisherId};

use super::topics::Topics;
use crate::sidecar::problem::Problem;

/// Bytes that an entry takes besides its JSON.
const ENTRY_BYTES: usize = 512;
/// Positions lag by up to 20 s, and readers move to a feed by them.
const MAX_AGE_MS: u64 = 30_000;

/// What a reader gets. Clones share their memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sidecar) enum Item {
    Message { publisher: PublisherId, topic: Topic, number: u64, json: Bytes },
    Gap { missed: u32, topic: Option<Topic> },
}

impl Item {
    fn is_for(&self, topics: &Topics) -> bool {
        match self {
            Self::Message { topic, .. } | Self::Gap { topic: Some(topic), .. } => topics.contains(topic),
            Self::Gap { topic: None, .. } => true,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        ENTRY_BYTES + if let Self::Message { json, .. } = self { json.len() } else { 0 }
    }
}

#[derive(Debug)]
struct Entry {
    item: Item,
    /// The position right after it.
    position: Position,
    received_at: u64,
}

/// The index of the next entry to read, and the position before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    index: u64,
    pub(super) position: Position,
}

/// Why a reader gets nothing more from a buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// What it needs next is only at the daemon.
    Evicted,
    Failed(Problem),
}

/// A reader that has read everything. It is woken only for its own topics, and others don't make it fall behind.
#[derive(Debug)]
struct Waiter {
    topics: Arc<Topics>,
    waker: Waker,
    /// Its next entry, once that has come.
    next: Option<Cursor>,
}

/// Bounded in bytes and age. The oldest entries are evicted whether they were read or not.
#[derive(Debug)]
pub(super) struct Buffer {
    entries: VecDeque<Entry>,
    bytes: usize,
    max_bytes: usize,
    /// The cursor after the last entry.
    head: Cursor,
    /// The position before the first entry. `None` after a gap, which no position tells from the message before it.
    base: Option<Position>,
    /// Everything that was published since then is here, or will come.
    complete_since: u64,
    /// What was published since then has come in the order of one daemon.
    ordered_since: u64,
    /// At most one for each reader, by its id.
    waiters: BTreeMap<u64, Waiter>,
    /// The token has a newer live feed, to which the readers should move.
    is_superseded: bool,
    end: Option<End>,
}

impl Buffer {
    /// The buffer of a feed that begins at `start`.
    pub(super) fn new(start: Position, max_bytes: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            max_bytes,
            head: Cursor { index: 0, position: start },
            base: Some(start),
            // After a message, the feed lacks the ones before it, whenever they were published.
            complete_since: if start.last().is_some() { u64::MAX } else { start.unix_ms() },
            ordered_since: start.unix_ms(),
            waiters: BTreeMap::new(),
            is_superseded: false,
            end: None,
        }
    }

    /// The feed has only what is published from `at` on.
    pub(super) fn handle_start(&mut self, at: u64) {
        (self.complete_since, self.ordered_since) = (at, at);
    }

    /// The feed goes on in another session, whose daemon may have another order.
    pub(super) fn handle_resumption(&mut self, now: u64) {
        self.ordered_since = self.ordered_since.max(now);
    }

    /// The feed has reached `position`, with an item or without.
    pub(super) fn advance(&mut self, item: Option<Item>, position: Position, now: u64) {
        if let Some(item) = item {
            for waiter in
                self.waiters.values_mut().filter(|waiter| waiter.next.is_none() && item.is_for(&waiter.topics))
            {
                waiter.next = Some(self.head);
                waiter.waker.wake_by_ref();
            }
            self.bytes += item.bytes();
            self.entries.push_back(Entry { item, position, received_at: now });
            self.head.index += 1;
        }
        self.head.position = position;
        while (self.entries.len() > 1 && self.bytes > self.max_bytes)
            || self.entries.front().is_some_and(|entry| now.saturating_sub(entry.received_at) > MAX_AGE_MS)
        {
            self.evict();
        }
    }

    /// Nothing more comes. Readers get what is here first, unless that is evicted too.
    pub(super) fn close(&mut self, end: End) {
        while end == End::Evicted && !self.entries.is_empty() {
            self.evict();
        }
        self.end = Some(end);
        self.waiters.values().for_each(|waiter| waiter.waker.wake_by_ref());
    }

    pub(super) fn is_closed(&self) -> bool {
        self.end.is_some()
    }

    /// Notes whether there is a newer live feed. Waiting readers are woken when one appears.
    pub(super) fn set_superseded(&mut self, is_superseded: bool) {
        if is_superseded && !self.is_superseded {
            self.waiters.values().for_each(|waiter| waiter.waker.wake_by_ref());
        }
        self.is_superseded = is_superseded;
    }

    pub(super) fn is_superseded(&self) -> bool {
        self.is_superseded
    }

    fn evict(&mut self) {
        let Some(entry) = self.entries.pop_front() else { return };
        self.bytes -= entry.item.bytes();
        self.base = matches!(entry.item, Item::Message { .. }).then_some(entry.position);
        self.complete_since = self.complete_since.max(entry.received_at + 1);
    }

    fn first_index(&self) -> u64 {
        self.head.index - self.entries.len() as u64
    }

    pub(super) fn head(&self) -> Cursor {
        self.head
    }

    /// The cursor right after the last message of `position`. It misses and repeats nothing.
    pub(super) fn seek_exactly(&self, position: Position) -> Option<Cursor> {
        if position.last().is_none() || position.unix_ms() < self.ordered_since {
            return None;
        }
        let is_last =
            |entry: &Entry| matches!(entry.item, Item::Message { .. }) && entry.position.last() == position.last();
        let offset = match self.entries.iter().rposition(is_last) {
            Some(offset) => offset + 1,
            None => self.base.filter(|base| base.last() == position.last()).map(|_| 0)?,
        };
        Some(Cursor { index: self.first_index() + offset as u64, position })
    }

    /// Whether this message is here.
    pub(super) fn contains(&self, message: MessageId) -> bool {
        self.entries.iter().rev().any(|entry| entry.position.last().is_some_and(|(_, last)| last == message))
    }

    /// The cursor at the time of `position`. It misses nothing, but may repeat messages.
    pub(super) fn seek_by_time(&self, position: Position) -> Option<Cursor> {
        (self.complete_since <= position.unix_ms()).then(|| {
            let offset = self.entries.iter().take_while(|entry| entry.received_at < position.unix_ms()).count();
            Cursor { index: self.first_index() + offset as u64, position }
        })
    }

    /// Moves a reader's cursor past its next item. If there is none yet, the reader waits.
    pub(super) fn poll_read(
        &mut self,
        reader: u64,
        topics: &Arc<Topics>,
        cursor: &mut Cursor,
        waker: &Waker,
    ) -> Poll<Result<Item, End>> {
        if let Some(waiter) = self.waiters.remove(&reader) {
            *cursor = waiter.next.unwrap_or(self.head);
        }
        let offset = cursor.index.checked_sub(self.first_index()).and_then(|offset| usize::try_from(offset).ok());
        let Some(offset) = offset else { return Poll::Ready(Err(End::Evicted)) };
        for entry in self.entries.iter().skip(offset) {
            *cursor = Cursor { index: cursor.index + 1, position: entry.position };
            if entry.item.is_for(topics) {
                return Poll::Ready(Ok(entry.item.clone()));
            }
        }
        *cursor = self.head;
        if let Some(end) = &self.end {
            return Poll::Ready(Err(end.clone()));
        }
        self.waiters.insert(reader, Waiter { topics: Arc::clone(topics), waker: waker.clone(), next: None });
        Poll::Pending
    }

    /// Whether a reader waits for more.
    pub(super) fn has_demand(&self) -> bool {
        self.waiters.values().any(|waiter| waiter.next.is_none())
    }

    pub(super) fn remove_reader(&mut self, reader: u64) {
        self.waiters.remove(&reader);
    }
}

#[cfg(test)]
mod tests {
    use overlay_client::MessageId;
    use overlay_core::identity::Incarnation;

    use super::*;

    fn after(number: u8) -> Position {
        Position::new(100, Some((Incarnation(1), MessageId([number; 32]))))
    }

    fn buffer_for_two() -> Buffer {
        Buffer::new(Position::new(100, None), 2 * ENTRY_BYTES)
    }

    fn push(buffer: &mut Buffer, topic: &str, number: u8) -> Poll<Result<Item, End>> {
        let (publisher, topic) = (PublisherId([1; 16]), topic.parse().unwrap());
        let item = Item::Message { publisher, topic, number: number.into(), json: Bytes::new() };
        buffer.advance(Some(item.clone()), after(number), 100 + u64::from(number));
        Poll::Ready(Ok(item))
    }

    fn read(buffer: &mut Buffer, cursor: &mut Cursor) -> Poll<Result<Item, End>> {
        buffer.poll_read(1, &Arc::new(["a".parse().unwrap()].into_iter().collect()), cursor, Waker::noop())
    }

    #[test]
    fn a_reader_falls_behind_only_on_its_own_topics() {
        let mut buffer = buffer_for_two();
        let mut cursor = buffer.head();
        assert!(read(&mut buffer, &mut cursor).is_pending());
        (1..9).for_each(|number| drop(push(&mut buffer, "b", number)));
        assert!(buffer.has_demand());
        assert_eq!(push(&mut buffer, "a", 9), read(&mut buffer, &mut cursor));
        assert!(read(&mut buffer, &mut cursor).is_pending());
        (10..13).for_each(|number| drop(push(&mut buffer, "a", number)));
        assert!(!buffer.has_demand());
        assert_eq!((read(&mut buffer, &mut cursor), cursor.position), (Poll::Ready(Err(End::Evicted)), after(9)));
    }

    #[test]
    fn a_position_is_found_only_if_nothing_after_it_is_missing() {
        let mut buffer = buffer_for_two();
        let [_, _, third, fourth] = [1, 2, 3, 4].map(|number| push(&mut buffer, "a", number));
        let at = |unix_ms| buffer.seek_by_time(Position::new(unix_ms, None));
        for (cursor, want) in [
            (buffer.seek_exactly(after(1)), None),
            (buffer.seek_exactly(after(2)), Some(third)),
            (buffer.seek_exactly(after(3)), Some(fourth.clone())),
            (buffer.seek_exactly(Position::new(99, after(3).last())), None),
            (at(102), None),
            (at(104), Some(fourth)),
        ] {
            assert_eq!(cursor.map(|mut cursor| read(&mut buffer, &mut cursor)), want);
        }
        buffer.handle_resumption(200);
        assert!(buffer.seek_exactly(after(3)).is_none());
    }

    #[test]
    fn an_evicted_gap_is_not_skipped() {
        let mut buffer = buffer_for_two();
        let _ = push(&mut buffer, "a", 1);
        buffer.advance(Some(Item::Gap { missed: 1, topic: None }), after(1), 102);
        buffer.advance(None, after(1), 103 + MAX_AGE_MS);
        assert!(buffer.seek_exactly(after(1)).is_none() && buffer.seek_by_time(after(1)).is_none());
    }
}
