//! One application's way through buffers. Times are milliseconds since 1970.

use std::sync::Arc;

use super::buffer::{Buffer, Cursor, Item, JoinPoint};
use super::doubt::Doubt;
use super::flows::{Flows, Novelty};
use super::position::Position;
use crate::counts::Cause;
use crate::identity::Topic;

/// Pairs of publisher and topic whose last message is remembered, besides one for each topic.
const MAX_FLOWS: usize = 512;
/// A reader whose next item has waited longer is behind.
const MAX_WAIT_MS: u64 = 5_000;

/// What [`Reader::read`] finds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read<T> {
    /// The next message or gap.
    Item(Item<T>),
    /// The reader has become current, or has another cause not to be.
    Doubt,
    /// The reader has read everything.
    CaughtUp,
    /// What it needs next was evicted. It has to resume at its position, in another buffer.
    Evicted,
}

/// A cursor in one buffer at a time. It hands out each message once, also when it moves to another buffer.
#[derive(Debug)]
pub struct Reader {
    /// Its cursor advances, and its floor loses each origin that the feed has passed.
    point: JoinPoint,
    flows: Flows,
    doubt: Option<Doubt>,
}

impl Reader {
    /// A reader of so many topics.
    #[must_use]
    pub fn new(point: JoinPoint, topics: usize, now: u64) -> Self {
        let mut reader = Self { point: point.clone(), flows: Flows::new(MAX_FLOWS + topics, now), doubt: None };
        reader.resume(point, now);
        reader
    }

    /// Goes on in another buffer, at a place that was found for [`Self::position`]. It is behind until it has read what
    /// is there already.
    pub fn resume(&mut self, point: JoinPoint, now: u64) {
        self.point = point;
        self.doubt.get_or_insert(Doubt { cause: Cause::Behind, since_unix_ms: now });
        self.update_doubt();
    }

    /// Moves to the buffer of a live feed, if that misses nothing. `is_quiet` says that nothing has come for a while.
    pub fn move_to<T>(&mut self, live: &Buffer<T>, is_quiet: bool) -> bool {
        let position = self.position();
        let head = &live.head().state;
        let point = match (&position.counts, &head.position.counts) {
            (Some(_), Some(_)) if self.doubt.is_none() && head.doubt.is_none() => live.seek_current(&position),
            (None, None) => live.seek(&position).or_else(|| self.seek_by_time(live, &position, is_quiet)),
            _ => None,
        };
        point.map(|point| self.point = point).is_some()
    }

    /// Times depend on the clocks of publishers' daemons. So they decide only where no message can, and only once this
    /// reader has caught up.
    fn seek_by_time<T>(&self, live: &Buffer<T>, position: &Position, is_quiet: bool) -> Option<JoinPoint> {
        let daemons = position.last.zip(live.head().state.position.last);
        let lacks_message =
            is_quiet || daemons.is_some_and(|((own, last), (other, _))| own != other && live.contains(last));
        (lacks_message && position.unix_ms > self.flows.known_since()).then(|| live.seek_by_time(position)).flatten()
    }

    /// Where another subscription would go on, right after the last item.
    #[must_use]
    pub fn position(&self) -> Position {
        let mut position = self.point.cursor.state.position.clone();
        position.unix_ms = position.unix_ms.max(self.point.unix_ms);
        if let Some(counts) = &mut position.counts {
            for serial in self.point.floor.iter() {
                if counts.lists(serial.origin) {
                    counts.raise(serial);
                }
            }
        }
        position
    }

    /// Why the reader is not current. None if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.doubt
    }

    /// Skips to a later cursor of its buffer. Nothing before that may concern the reader.
    pub fn skip_to(&mut self, cursor: Cursor) {
        let point = &mut self.point;
        point.cursor = cursor;
        let position = &point.cursor.state.position;
        if point.unix_ms < position.unix_ms {
            point.unix_ms = 0;
        }
        if let Some(counts) = position.counts.as_ref().filter(|_| !point.floor.is_empty()) {
            point.floor.retain(|serial| !counts.covers(serial));
        }
    }

    /// Skips to the next item for the topics that it `wants`, so that its first position and doubt are up to date.
    pub fn settle<T>(&mut self, buffer: &Buffer<T>, wants: impl Fn(&Topic) -> bool) {
        while let Some(entry) = buffer.get(&self.point.cursor)
            && !entry.item.as_ref().is_some_and(|item| self.needs(item, &wants))
        {
            self.skip_to(Cursor { index: self.point.cursor.index + 1, state: Arc::clone(&entry.state) });
        }
        self.update_doubt();
    }

    /// Moves past the next item for the topics that it `wants`, or to the next change of its doubt.
    pub fn read<T: Clone>(&mut self, buffer: &Buffer<T>, wants: impl Fn(&Topic) -> bool, now: u64) -> Read<T> {
        loop {
            if self.fall_behind(buffer, &wants, now) || self.update_doubt() {
                return Read::Doubt;
            }
            let Some(entry) = buffer.get(&self.point.cursor) else {
                if self.point.cursor.index != buffer.head().index {
                    return Read::Evicted;
                }
                self.skip_to(buffer.head().clone());
                return Read::CaughtUp;
            };
            let mut item = entry.item.as_ref().filter(|item| self.needs(item, &wants));
            match item {
                Some(Item::Gap { topic, .. }) => self.flows.handle_gap(topic.as_ref(), now),
                Some(Item::Message { publisher, topic, number, serial, .. }) => {
                    let is_counted = entry.state.position.counts.is_some();
                    match self.flows.insert((*publisher, topic.clone()), (*number, *serial), is_counted, now) {
                        Novelty::New => {}
                        Novelty::Repeated => item = None,
                        Novelty::Gap(missed) => return Read::Item(Item::Gap { missed, topic: Some(topic.clone()) }),
                    }
                }
                None => {}
            }
            let mut item = item.cloned();
            // The reader may have had from another feed what this one has missed.
            if let Some(Item::Gap { missed, .. }) = item.as_mut().filter(|_| !self.point.floor.is_empty()) {
                *missed = 0;
            }
            self.skip_to(Cursor { index: self.point.cursor.index + 1, state: Arc::clone(&entry.state) });
            if let Some(item) = item {
                return Read::Item(item);
            }
        }
    }

    fn needs<T>(&self, item: &Item<T>, wants: impl Fn(&Topic) -> bool) -> bool {
        let floor = &self.point.floor;
        item.is_for(wants) && !matches!(item, Item::Message { serial: Some(serial), .. } if floor.covers(*serial))
    }

    /// Stays behind until the buffer's head if the next item has waited too long. Returns whether it was current.
    fn fall_behind<T>(&mut self, buffer: &Buffer<T>, wants: impl Fn(&Topic) -> bool, now: u64) -> bool {
        let Some(entry) = buffer.get(&self.point.cursor).filter(|entry| {
            now.saturating_sub(entry.received_at) > MAX_WAIT_MS
                && entry.item.as_ref().is_some_and(|item| self.needs(item, &wants))
        }) else {
            return false;
        };
        self.point.head = buffer.head().index;
        let was_current = self.doubt.is_none();
        self.doubt.get_or_insert(Doubt { cause: Cause::Behind, since_unix_ms: entry.received_at });
        was_current
    }

    /// Takes over the feed's doubt, unless that is from before the reader joined. Returns whether the cause changed.
    fn update_doubt(&mut self) -> bool {
        if self.point.cursor.index < self.point.head {
            return false;
        }
        let before = std::mem::replace(&mut self.doubt, self.point.cursor.state.doubt);
        if self.doubt.is_none() {
            self.flows.handle_current();
        }
        before.map(|doubt| doubt.cause) != self.doubt.map(|doubt| doubt.cause)
    }
}
