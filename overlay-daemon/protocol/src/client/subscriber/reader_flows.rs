//! The flows of a [`Reader`](super::Reader).
//!
//! A sidecar has thousands of readers, and most of them have had the same messages. So a feed makes one [`FlowRecord`]
//! for each message, and a reader keeps only a reference to the last record of each flow, and 8 bytes of its own. It
//! judges messages by the same rules as a subscription, in [`Flow`].

use std::sync::Arc;

use overlay_shared_state::{ByteCounter, CountedBytes};

use super::flows::{Flow, FlowMessage, Novelty};
use crate::counts::Serial;
use crate::identity::{Incarnation, Topic};
use crate::message::PublisherId;

/// What a record takes besides the text of its topic.
const RECORD_BYTES: usize = 144;
/// The table evicts at least so many flows at a time.
const MIN_EVICTED: usize = 4;
/// The table grows by this factor. Thousands of readers outgrow theirs at the same message, and the allocator keeps the
/// old tables for seconds: with small steps, those would take several times as much as the new ones.
const GROWTH: usize = 8;
/// The [`Slot::complete_for`] of a flow that is complete from its beginning.
const ALL: u16 = u16::MAX;

/// The place of a message in its flow, which all readers of the message share.
#[derive(Debug)]
pub(super) struct FlowRecord {
    publisher: PublisherId,
    topic: Topic,
    number: u64,
    skips: u32,
    serial: Option<Serial>,
    is_counted: bool,
    /// A record can outlast its feed, so it counts its memory itself.
    _memory: CountedBytes,
}

impl FlowRecord {
    pub(super) fn new(message: FlowMessage<'_>, counter: &ByteCounter) -> Arc<Self> {
        let FlowMessage { publisher, topic, number, skips, serial, is_counted } = message;
        let _memory = counter.count(RECORD_BYTES + topic.as_str().len());
        Arc::new(Self { publisher, topic: topic.clone(), number, skips, serial, is_counted, _memory })
    }

    pub(super) fn message(&self) -> FlowMessage<'_> {
        let Self { publisher, number, skips, serial, is_counted, .. } = *self;
        FlowMessage { publisher, topic: &self.topic, number, skips, serial, is_counted }
    }

    pub(super) fn key(&self) -> (&[u8; 16], &Topic) {
        (&self.publisher.0, &self.topic)
    }

    fn origin(&self) -> Option<Incarnation> {
        self.serial.map(|serial| serial.origin)
    }
}

/// A [`Flow`] in 16 bytes.
#[derive(Debug)]
struct Slot {
    last: Arc<FlowRecord>,
    /// The value of [`ReaderFlows::uses`] at the flow's last message.
    used_at: u32,
    /// So many numbers before the last one were delivered or reported too, at least. A message that repeats an even
    /// earlier one causes a needless gap, but is not delivered again.
    complete_for: u16,
    follows_gap: bool,
    are_skips_losses: bool,
}

impl Slot {
    /// Packs a flow whose last message is `last`.
    fn new(flow: Flow, last: Arc<FlowRecord>, used_at: u32) -> Self {
        let complete_for = match flow.complete_from {
            0 => ALL,
            first => u16::try_from(flow.last - first).unwrap_or(ALL).min(ALL - 1),
        };
        Self { last, used_at, complete_for, follows_gap: flow.follows_gap, are_skips_losses: flow.are_skips_losses }
    }

    fn flow(&self) -> Flow {
        let last = &self.last;
        Flow {
            complete_from: if self.complete_for == ALL { 0 } else { last.number - u64::from(self.complete_for) },
            last: last.number,
            origin: last.origin(),
            follows_gap: self.follows_gap,
            are_skips_losses: self.are_skips_losses,
        }
    }
}

/// Remembers at least the `capacity` flows that were used last. The next message of an evicted flow counts as its first.
#[derive(Debug)]
pub(super) struct ReaderFlows {
    /// Ordered by publisher and topic. A hash table would take twice the memory.
    slots: Vec<Slot>,
    capacity: usize,
    /// Counts the messages, and wraps around.
    uses: u32,
    was_current: bool,
    has_evicted: bool,
}

impl ReaderFlows {
    pub(super) fn new(capacity: usize) -> Self {
        Self { slots: Vec::new(), capacity, uses: 0, was_current: false, has_evicted: false }
    }

    /// The memory that it shares with no other reader, with an eighth for the allocator's rounding.
    pub(super) fn bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>() / 8 * 9
    }

    /// Whether the flows show if the reader has had a message. They don't for one from before its flow began here.
    pub(super) fn can_judge(&self, record: &FlowRecord) -> bool {
        let found = self.slots.binary_search_by_key(&record.key(), |slot| slot.last.key());
        found.is_ok_and(|index| record.number >= self.slots[index].flow().complete_from)
    }

    /// Whether the reader may have had the flow of a message, and have forgotten it.
    pub(super) fn may_have_evicted(&self, record: &FlowRecord) -> bool {
        self.has_evicted && self.slots.binary_search_by_key(&record.key(), |slot| slot.last.key()).is_err()
    }

    /// Notes that the reader is current.
    pub(super) fn handle_current(&mut self) {
        self.was_current = true;
    }

    /// Notes a gap that came from the feed, so that the same messages are not reported again. None stands for any topic.
    pub(super) fn handle_gap(&mut self, gap_topic: Option<&Topic>) {
        for slot in &mut self.slots {
            if gap_topic.is_none_or(|gap_topic| *gap_topic == slot.last.topic) {
                slot.follows_gap = true;
            }
        }
    }

    /// Notes a message, and returns how it follows those before it.
    pub(super) fn insert(&mut self, record: &Arc<FlowRecord>, counter: &ByteCounter) -> Novelty {
        self.uses = self.uses.wrapping_add(1);
        let restarted = Flow::begin(record.message(), self.was_current);
        let slot = match self.slots.binary_search_by_key(&record.key(), |slot| slot.last.key()) {
            Ok(index) => &mut self.slots[index],
            Err(index) => {
                self.add(index, Slot::new(restarted, Arc::clone(record), self.uses));
                return Novelty::New;
            }
        };
        let mut flow = slot.flow();
        let novelty = flow.advance(restarted, record.message());
        let last = if novelty == Novelty::New {
            Arc::clone(record)
        } else if flow.last == slot.last.number {
            Arc::clone(&slot.last)
        } else {
            // A gap has moved the flow to a message that no feed has had.
            FlowRecord::new(FlowMessage { number: flow.last, ..slot.last.message() }, counter)
        };
        *slot = Slot::new(flow, last, self.uses);
        novelty
    }

    fn add(&mut self, index: usize, slot: Slot) {
        // Finding the oldest flows takes a pass over all, so they are evicted in batches.
        let max_len = self.capacity + MIN_EVICTED.max(self.capacity / 16);
        let len = self.slots.len();
        if len == self.slots.capacity() {
            let grown = GROWTH * len.max(1);
            let new_len = if 2 * grown > max_len { max_len } else { grown };
            self.slots.reserve_exact(new_len - len);
        }
        self.slots.insert(index, slot);
        if self.slots.len() == max_len {
            self.evict_excess();
        }
    }

    fn evict_excess(&mut self) {
        self.has_evicted = true;
        let uses = self.uses;
        let age = |slot: &Slot| uses.wrapping_sub(slot.used_at);
        let mut ages: Vec<u32> = self.slots.iter().map(age).collect();
        let (_, &mut evicted_age, _) = ages.select_nth_unstable(self.capacity);
        self.slots.retain(|slot| age(slot) < evicted_age);
    }
}
