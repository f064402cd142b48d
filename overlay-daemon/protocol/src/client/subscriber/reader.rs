//! An application that resumes far in the past first reads a feed of its own, and moves to the shared live feed once it
//! has caught up. The two feeds may come from different daemons, overlap, and differ in order. A [`Reader`] is one
//! application's way through these buffers, on which it gets each message once.
//!
//! Times are milliseconds since 1970.

use overlay_shared_state::ByteCounter;

use super::buffer::{Buffer, Cursor, Entry, Item, JoinPoint};
use super::flows::Novelty;
use super::position::Position;
use super::reader_flows::ReaderFlows;
use crate::counts::{Cause, Counts};
use crate::doubt::Doubt;
use crate::identity::Topic;

/// A reader whose next item has waited for longer than this is behind.
const MAX_WAIT_MS: u64 = 5_000;
/// How often in a row a reader leaves a feed at a gap that it may not need. Readers that leave together share their next
/// feed too, which settles the question only for the first. So thousands of them would otherwise take minutes.
const MAX_REFUSED_GAPS: u8 = 8;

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
    /// Only a daemon can tell whether it has had the next message, or those of the next gap. It has to resume as after an
    /// eviction.
    MayRepeat,
}

/// A cursor in one buffer at a time. It hands out each message once, also when it moves to another buffer.
#[derive(Debug)]
pub struct Reader {
    /// Where it is now. The covered counts lose each origin in which the feed has caught up with them.
    point: JoinPoint,
    flows: ReaderFlows,
    doubt: Option<Doubt>,
    /// Whether it hands out a gap first. Until then it stays where it has joined, and is behind.
    owes_gap: bool,
    /// How often it has left a feed at a gap since it was last current.
    refused_gaps: u8,
}

impl Reader {
    /// A reader that joins at `point`. It remembers the last message of `max_flows` pairs of publisher and topic.
    #[must_use]
    pub fn new(point: JoinPoint, max_flows: usize, now: u64) -> Self {
        let mut reader = Self {
            point: point.clone(),
            flows: ReaderFlows::new(max_flows),
            doubt: None,
            owes_gap: false,
            refused_gaps: 0,
        };
        reader.resume(point, now);
        reader
    }

    /// Lets a new reader begin with a gap.
    pub fn begin_with_gap(&mut self, now: u64) {
        self.owes_gap = true;
        self.doubt.get_or_insert(Doubt { cause: Cause::Behind, since_unix_ms: now });
    }

    /// Goes on in another buffer, at a place that was found for [`Self::position`]. It is behind until it has read what
    /// is there already.
    pub fn resume(&mut self, point: JoinPoint, now: u64) {
        self.point = point;
        self.doubt.get_or_insert(Doubt { cause: Cause::Behind, since_unix_ms: now });
        self.update_doubt();
    }

    /// Moves to the buffer of a live feed, if that misses and repeats nothing on the topics that it `wants`. Returns
    /// whether it did. A reader that is current waits until the live feed is too, and one without counts until it has some.
    pub fn move_to<T>(&mut self, live: &Buffer<T>, wants: impl Fn(&Topic) -> bool) -> bool {
        if self.doubt.is_none() && live.doubt().is_some() {
            return false;
        }
        let position = self.judged_position();
        if position.counts.is_none() {
            return false;
        }
        let Some(point) = live.find_place(&position) else { return false };
        if live.may_repeat(&point, wants, |record| self.flows.can_judge(record)) {
            return false;
        }
        self.point = point;
        true
    }

    /// Its position, without the daemon that serves it if that has accepted nothing.
    ///
    /// A daemon always lists itself, so that a position names some member of its mesh. Other daemons list it only once it
    /// has accepted a message, so their feeds would never seem to know it. Any other origin serves the same purpose.
    fn judged_position(&self) -> Position {
        let mut position = self.position();
        if let Some(daemon) = self.point.cursor.state.daemon
            && let Some(counts) = &mut position.counts
            && counts.get(daemon) == 0
            && counts.len() > 1
        {
            counts.retain(|serial| serial.origin != daemon);
        }
        position
    }

    /// Where another subscription would go on, right after the last item.
    #[must_use]
    pub fn position(&self) -> Position {
        let mut position = self.point.cursor.state.position.clone();
        position.unix_ms = position.unix_ms.max(self.point.unix_ms);
        if self.owes_gap {
            return Position::uncounted(position.unix_ms, position.last);
        }
        if let Some(counts) = &mut position.counts {
            for serial in self.point.covered.iter() {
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

    /// The memory of its own with which it remembers the last message of each publisher and topic.
    #[must_use]
    pub fn flow_bytes(&self) -> usize {
        self.flows.bytes()
    }

    /// Skips to a later cursor of its buffer. Nothing before that cursor may concern the reader.
    pub fn skip_to(&mut self, cursor: Cursor) {
        let point = &mut self.point;
        point.cursor = cursor;
        // What the reader had ahead of the feed is dropped once the feed has caught up with it.
        let feed = &point.cursor.state.position;
        if point.unix_ms < feed.unix_ms {
            point.unix_ms = 0;
        }
        let Some(feed_counts) = &feed.counts else {
            point.covered = Counts::default();
            return;
        };
        point.covered.retain(|serial| !feed_counts.covers(serial));
        // The feed had listed each of these origins when the reader joined. It will never reach one that it has dropped.
        if point.cursor.index >= point.head_index {
            point.covered.retain(|serial| feed_counts.lists(serial.origin));
        }
    }

    /// Skips to the next item for the topics that it `wants`, so that its first position and doubt are up to date.
    pub fn settle<T>(&mut self, buffer: &Buffer<T>, wants: impl Fn(&Topic) -> bool) {
        if self.owes_gap {
            return;
        }
        while let Some(entry) = buffer.get(&self.point.cursor)
            && self.needed_item(entry, &wants).is_none()
        {
            self.skip_to(self.point.cursor.after(entry));
        }
        self.update_doubt();
    }

    /// Moves past the next item for the topics that it `wants`, or to the next change of its doubt.
    pub fn read<T: Clone>(&mut self, buffer: &Buffer<T>, wants: impl Fn(&Topic) -> bool, now: u64) -> Read<T> {
        if std::mem::take(&mut self.owes_gap) {
            return Read::Item(Item::Gap { missed: 0, topic: None });
        }
        loop {
            let cause_before = self.cause();
            self.check_lag(buffer, &wants, now);
            self.update_doubt();
            if self.cause() != cause_before {
                return Read::Doubt;
            }

            let Some(entry) = buffer.get(&self.point.cursor) else {
                if self.point.cursor.index != buffer.head().index {
                    return Read::Evicted;
                }
                // The head may have a later time than the last entry.
                self.skip_to(buffer.head().clone());
                return Read::CaughtUp;
            };
            if self.may_have_had(entry, &wants) {
                if entry.record.is_none() {
                    self.refused_gaps += 1;
                }
                return Read::MayRepeat;
            }
            if let Some(item) = self.read_entry(entry, &wants, &buffer.counter) {
                return Read::Item(item);
            }
        }
    }

    /// Whether the entry at the cursor may be a message or a gap from before the reader's position, which neither its counts
    /// nor its flows recognise. [`Buffer::may_repeat`] has checked only the entries that were there when the reader joined.
    fn may_have_had<T>(&self, entry: &Entry<T>, wants: impl Fn(&Topic) -> bool) -> bool {
        let is_ahead_of_feed = !self.point.covered.is_empty();
        if !is_ahead_of_feed || !entry.item.as_ref().is_some_and(|item| item.is_for(wants)) {
            return false;
        }
        // Only a gap has no record.
        let Some(record) = &entry.record else { return self.refused_gaps < MAX_REFUSED_GAPS };
        record.message().serial.is_none() && !self.flows.can_judge(record)
    }

    /// Moves past the entry at the cursor, and returns its item if the reader needs that. If a gap must come first, it
    /// returns the gap, and stays before the entry.
    fn read_entry<T: Clone>(
        &mut self,
        entry: &Entry<T>,
        wants: impl Fn(&Topic) -> bool,
        counter: &ByteCounter,
    ) -> Option<Item<T>> {
        let item = match self.needed_item(entry, wants) {
            None => None,
            Some(Item::Gap { missed, topic }) => {
                self.flows.handle_gap(topic.as_ref());
                // A reader that is ahead of this feed may have had from another one what this one has missed.
                let missed = if self.point.covered.is_empty() { *missed } else { 0 };
                Some(Item::Gap { missed, topic: topic.clone() })
            }
            // It may or may not have had this repeat, so only a gap is safe.
            Some(Item::Message { topic, is_repeat: true, .. })
                if entry.record.as_ref().is_some_and(|record| self.flows.may_have_evicted(record)) =>
            {
                Some(Item::Gap { missed: 0, topic: Some(topic.clone()) })
            }
            Some(message @ Item::Message { topic, .. }) => {
                match entry.record.as_ref().map_or(Novelty::New, |record| self.flows.insert(record, counter)) {
                    Novelty::New => Some(message.clone()),
                    Novelty::Repeated => None,
                    Novelty::Gap(missed) => return Some(Item::Gap { missed, topic: Some(topic.clone()) }),
                }
            }
        };
        self.skip_to(self.point.cursor.after(entry));
        item
    }

    /// The item of an entry, if it is on the reader's topics and neither its counts nor this feed show that it has had it.
    fn needed_item<'a, T>(&self, entry: &'a Entry<T>, wants: impl Fn(&Topic) -> bool) -> Option<&'a Item<T>> {
        let item = entry.item.as_ref()?;
        let is_covered =
            matches!(item, Item::Message { serial: Some(serial), .. } if self.point.covered.covers(*serial));
        let has_had_it_here = entry.repeats.is_some_and(|index| index >= self.point.first_index);
        (item.is_for(wants) && !is_covered && !has_had_it_here).then_some(item)
    }

    fn cause(&self) -> Option<Cause> {
        self.doubt.map(|doubt| doubt.cause)
    }

    /// If the next item has waited too long, the reader is behind until it has read up to the buffer's present head.
    fn check_lag<T>(&mut self, buffer: &Buffer<T>, wants: impl Fn(&Topic) -> bool, now: u64) {
        let Some(entry) = buffer.get(&self.point.cursor) else { return };
        let has_waited_too_long = now.saturating_sub(entry.received_at) > MAX_WAIT_MS;
        if has_waited_too_long && self.needed_item(entry, wants).is_some() {
            self.point.head_index = buffer.head().index;
            self.doubt.get_or_insert(Doubt { cause: Cause::Behind, since_unix_ms: entry.received_at });
        }
    }

    /// Takes over the feed's doubt, unless that is stale.
    fn update_doubt(&mut self) {
        if self.point.cursor.index < self.point.head_index {
            return;
        }
        self.doubt = self.point.cursor.state.doubt;
        if self.doubt.is_none() {
            self.flows.handle_current();
            self.refused_gaps = 0;
        }
    }
}
