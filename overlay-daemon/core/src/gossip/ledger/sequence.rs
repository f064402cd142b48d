//! What a daemon has of one origin.
//!
//! ```text
//!  summary │ slots ·························· │ ahead, with holes
//! ─────────┴──────────────┬───────────────────┴──────────────────┬──▶
//!         base          passed               have              heard
//! ```
//!
//! `passed` stays below `base` while a retirement there waits for its origin. `evicted` is below `base` after a skip.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::counts::Serial;
use crate::gossip::message::Message;
use crate::gossip::summary::{Mark, Summary};
use crate::identity::Topic;
use crate::message::MessageId;
use crate::time::Millis;

/// What a number stands for.
#[derive(Debug)]
pub(in crate::gossip) enum Slot {
    Message(Stored),
    /// A message that is evicted or lost, with its topic if that is known, and when it was published.
    Gone(Option<Topic>, Millis),
    Retirement,
}

/// A message that is here.
#[derive(Debug)]
pub(in crate::gossip) struct Stored {
    pub(in crate::gossip) message: Arc<Message>,
    /// See [`crate::record::Label`]. A message can have numbers of several origins.
    pub(in crate::gossip) continues: bool,
    /// Its position in the log. None while it waits for the message before it.
    pub(in crate::gossip) position: Option<u64>,
}

/// Each slot belongs to an entry of the log or to a retirement, which bounds their number.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Sequence {
    summary: Summary,
    base: u64,
    base_sum: u32,
    /// The highest number that had a slot and has none any more.
    evicted: u64,
    /// The last number that lost its slot by a skip although the log has its message, and the first position of those.
    skipped: Option<(u64, u64)>,
    /// Each with the checksum up to it.
    slots: VecDeque<(Slot, u32)>,
    ahead: BTreeMap<u64, Stored>,
    /// The retirements that this origin wrote, each with the last number of the origin that has ended.
    retirements: BTreeMap<u64, Serial>,
    passed: u64,
    heard: u64,
    /// The number of the origin's last write of values that may have been accepted. Gossip only passes it on.
    pub(super) written: u64,
}

impl Sequence {
    /// Up to this number, there is only the summary.
    pub(in crate::gossip) fn base(&self) -> u64 {
        self.base
    }

    /// Up to this number, there is no hole.
    pub(in crate::gossip) fn have(&self) -> u64 {
        self.base + self.slots.len() as u64
    }

    /// Up to this number, the log has had each message or a notice of its loss. Positions consist of these counts.
    pub(in crate::gossip) fn passed(&self) -> u64 {
        self.passed
    }

    /// Up to this number, a message may have been accepted. An origin's own count is no evidence for that.
    pub(in crate::gossip) fn heard(&self) -> u64 {
        self.heard
    }

    pub(super) fn hear(&mut self, number: u64) {
        self.heard = self.heard.max(number);
    }

    pub(in crate::gossip) fn summary(&self) -> &Summary {
        &self.summary
    }

    pub(super) fn summary_mut(&mut self) -> &mut Summary {
        &mut self.summary
    }

    /// Whether nothing is known of a number.
    pub(super) fn is_free(&self, number: u64) -> bool {
        number > self.have() && !self.ahead.contains_key(&number) && !self.retirements.contains_key(&number)
    }

    /// Whether this number had a slot, and its message is evicted or reported.
    pub(in crate::gossip) fn is_gone(&self, number: u64) -> bool {
        let slot = self.index(number).and_then(|index| self.slots.get(index));
        number <= self.evicted || matches!(slot, Some((Slot::Gone(..), _)))
    }

    /// Whether the log has had nothing beyond [`Self::passed`].
    pub(super) fn is_exact(&self) -> bool {
        self.passed == self.have() && self.ahead.is_empty()
    }

    /// The slots after a number, without holes.
    pub(in crate::gossip) fn slots_after(&self, number: u64) -> impl Iterator<Item = (u64, &Slot)> {
        let first = number.clamp(self.base, self.have());
        let index = usize::try_from(first - self.base).unwrap_or(self.slots.len());
        (first + 1..).zip(self.slots.range(index..).map(|(slot, _)| slot))
    }

    /// The messages that have come ahead of a hole.
    pub(in crate::gossip) fn ahead(&self) -> impl Iterator<Item = (u64, &Stored)> {
        self.ahead.iter().map(|(number, stored)| (*number, stored))
    }

    /// The checksum of the messages up to a number. Numbers that were skipped add nothing to it.
    pub(in crate::gossip) fn sum_at(&self, number: u64) -> Option<u32> {
        match self.index(number) {
            Some(index) => self.slots.get(index).map(|(_, sum)| *sum),
            None => (number >= self.evicted).then_some(self.base_sum),
        }
    }

    /// See [`Self::sum_at`]: it knows no lower number than this.
    pub(in crate::gossip) fn evicted(&self) -> u64 {
        self.evicted
    }

    fn index(&self, number: u64) -> Option<usize> {
        usize::try_from(number.checked_sub(self.base + 1)?).ok()
    }

    /// Adds a message with a number that [is free](Self::is_free).
    pub(super) fn insert(&mut self, number: u64, stored: Stored) {
        if number == self.have() + 1 {
            self.push(Slot::Message(stored));
            self.close_up();
        } else {
            self.ahead.insert(number, stored);
        }
    }

    /// The next number is that of a message that nobody has.
    pub(super) fn push_lost(&mut self, topic: Option<Topic>, at: Millis) {
        self.push(Slot::Gone(topic, at));
        self.close_up();
    }

    /// A number is that of a retirement.
    pub(super) fn insert_retirement(&mut self, number: u64, last: Serial) {
        self.retirements.insert(number, last);
        self.close_up();
    }

    pub(super) fn remove_retirement(&mut self, number: u64) {
        self.retirements.remove(&number);
    }

    /// The retirements that this origin wrote and that are not passed yet.
    pub(super) fn open_retirements(&self) -> impl Iterator<Item = (u64, Serial)> {
        self.retirements.range(self.passed + 1..).map(|(number, last)| (*number, *last))
    }

    fn push(&mut self, slot: Slot) {
        let sum = self.slots.back().map_or(self.base_sum, |(_, sum)| *sum);
        let added = match &slot {
            Slot::Message(stored) => stored.message.id.0.first_chunk().copied().map_or(0, u32::from_be_bytes),
            Slot::Gone(..) | Slot::Retirement => 0,
        };
        self.slots.push_back((slot, sum.wrapping_add(added)));
    }

    /// Takes what follows the slots without a hole, and leaves only the summary of what precedes the first message.
    fn close_up(&mut self) {
        loop {
            let next = self.have() + 1;
            match self.ahead.remove(&next) {
                Some(stored) => self.push(Slot::Message(stored)),
                None if self.retirements.contains_key(&next) => self.push(Slot::Retirement),
                None => break,
            }
        }
        while self.slots.front().is_some_and(|(slot, _)| !matches!(slot, Slot::Message(_))) {
            self.pop();
        }
        if self.slots.capacity() > 4 * self.slots.len() {
            self.slots.shrink_to(2 * self.slots.len());
        }
    }

    fn pop(&mut self) {
        let Some((slot, sum)) = self.slots.pop_front() else { return };
        self.base += 1;
        (self.base_sum, self.evicted) = (sum, self.base);
        match slot {
            Slot::Message(Stored { message, .. }) => {
                self.summary.add(Some(&message.envelope.topic), Mark { number: self.base, at: message.published_at });
            }
            Slot::Gone(topic, at) => self.summary.add(topic.as_ref(), Mark { number: self.base, at }),
            Slot::Retirement => {}
        }
    }

    /// Gives up everything up to `base`. The caller adds to the summary what that was.
    pub(super) fn skip_to(&mut self, base: u64) {
        let dropped = self.slots_after(self.base).take_while(|(number, _)| *number <= base);
        let logged = dropped.filter_map(|(number, slot)| match slot {
            Slot::Message(stored) => Some((number, stored.position?)),
            Slot::Gone(..) | Slot::Retirement => None,
        });
        self.skipped = logged.chain(self.skipped).reduce(|(a, first), (b, other)| (a.max(b), first.min(other)));
        while self.base < base && !self.slots.is_empty() {
            self.pop();
        }
        self.base = self.base.max(base);
        self.ahead = self.ahead.split_off(&(self.base + 1));
        self.close_up();
    }

    /// Where the log has or had the first message after a number that lost its slot by a skip.
    pub(super) fn skipped_after(&self, number: u64) -> Option<u64> {
        self.skipped.filter(|(last, _)| number < *last).map(|(_, position)| position)
    }

    fn stored_mut(&mut self, number: u64, id: MessageId) -> Option<&mut Stored> {
        let index = self.index(number)?;
        let stored = match self.slots.get_mut(index) {
            Some((Slot::Message(stored), _)) => stored,
            Some(_) => return None,
            None => self.ahead.get_mut(&number)?,
        };
        (stored.message.id == id).then_some(stored)
    }

    /// The message with this number was logged.
    pub(super) fn handle_logged(&mut self, number: u64, id: MessageId, position: u64) {
        if let Some(stored) = self.stored_mut(number, id) {
            stored.position = Some(position);
        }
    }

    /// The message with this number was evicted. False if it was ahead of a hole: its number is then free again.
    pub(super) fn handle_evicted(&mut self, number: u64, message: &Message) -> bool {
        if self.stored_mut(number, message.id).is_none() {
            return true;
        }
        let Some((slot, _)) = self.index(number).and_then(|index| self.slots.get_mut(index)) else {
            return self.ahead.remove(&number).is_none();
        };
        *slot = Slot::Gone(Some(message.envelope.topic.clone()), message.published_at);
        self.close_up();
        true
    }

    /// Passes what was logged, up to `limit` at most.
    pub(super) fn pass(&mut self, limit: u64) {
        let is_logged = |slot: &Slot| !matches!(slot, Slot::Message(Stored { position: None, .. }));
        let logged = self.slots_after(self.passed).take_while(|(number, slot)| *number <= limit && is_logged(slot));
        let last = logged.last().map_or(self.base, |(number, _)| number);
        self.passed = self.passed.max(last.min(limit));
    }
}
