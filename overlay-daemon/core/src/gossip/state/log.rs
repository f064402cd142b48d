//! Subscriptions read at their own pace, peers ask for messages that they have missed, and duplicates must be
//! recognised. The log serves all three: it holds what this daemon has delivered, in one order, and remembers the ids
//! for longer than the messages. It is bounded in age, count and bytes, and evicts its oldest entries first.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use foldhash::fast::RandomState;
use overlay_protocol::config::Gossip;
use overlay_protocol::counts::Serial;
use overlay_protocol::footprint::{in_table, release_spare_slots};
use overlay_protocol::identity::{TenantId, Topic};
use overlay_protocol::message::MessageId;
use overlay_protocol::time::Millis;

use super::seen_ids::{Delivered, Seen, SeenIds};
use crate::gossip::ledger::{Loss, SLOT_FOOTPRINT};
use crate::gossip::message::{ENTRY_BYTES, Message};
use crate::gossip::summary::{Newest, Summary};

/// A message is kept for at least this long, so that peers can ask for it. A publisher that would push it out sooner is
/// told to wait.
const MIN_KEPT_MS: u64 = 2_000;
/// The nominal size of an id, by which the working memory limits their number. They take less.
const ID_BYTES: u64 = 128;

/// A new entry of the log, for local subscribers.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// Its position in the log. Each delivery has the next one.
    pub position: u64,
    /// The entry.
    pub entry: Entry,
}

/// A message or a loss.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its tenant.
    pub tenant: TenantId,
    /// The message or the loss.
    pub content: Content,
    /// What subscriptions do with it.
    pub disposition: Disposition,
    /// The further numbers of a message that several origins have counted.
    pub(in crate::gossip) aliases: Vec<Serial>,
    /// Whether another daemon has it, or none is needed.
    pub(in crate::gossip) is_confirmed: bool,
    /// Whether an earlier entry may have had the same id.
    pub(in crate::gossip) may_be_second_copy: bool,
    pub(in crate::gossip) logged_at: Millis,
    /// The bytes of everything that was logged up to it.
    offset: u64,
}

/// What an entry holds.
#[derive(Clone, Debug)]
pub enum Content {
    /// A message.
    Message {
        /// The message.
        message: Arc<Message>,
        /// How many messages of its publisher and topic are missing right before it.
        missed: u64,
    },
    /// Messages that will not come.
    Loss(Loss),
}

/// What subscriptions do with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// They get it, and have then had everything of its origin up to its number.
    InOrder,
    /// They get it, but their counts stay as they are: it may have overtaken a lower number of its origin.
    Ahead,
    /// They get a gap instead, because a later message of its publisher could not wait for it.
    Late,
    /// They skip it. It is only kept for the sake of its number.
    Hidden,
}

impl Entry {
    pub(in crate::gossip) fn new(tenant: TenantId, content: Content, disposition: Disposition) -> Self {
        Self {
            tenant,
            content,
            disposition,
            aliases: Vec::new(),
            is_confirmed: true,
            may_be_second_copy: false,
            logged_at: Millis(0),
            offset: 0,
        }
    }

    /// The message. None for a loss.
    #[must_use]
    pub fn message(&self) -> Option<&Arc<Message>> {
        match &self.content {
            Content::Message { message, .. } => Some(message),
            Content::Loss(_) => None,
        }
    }

    /// The topic. None for a loss on any topic.
    #[must_use]
    pub fn topic(&self) -> Option<&Topic> {
        match &self.content {
            Content::Message { message, .. } => Some(&message.envelope.topic),
            Content::Loss(loss) => loss.topic.as_ref(),
        }
    }

    pub(in crate::gossip) fn published_at(&self) -> Millis {
        match &self.content {
            Content::Message { message, .. } => message.published_at,
            Content::Loss(loss) => loss.published_at,
        }
    }

    pub(in crate::gossip) fn is_hidden(&self) -> bool {
        self.disposition == Disposition::Hidden
    }

    /// All of its numbers.
    pub(in crate::gossip) fn serials(&self) -> impl Iterator<Item = Serial> {
        let first = match &self.content {
            Content::Message { message, .. } => Some(message.label.serial),
            Content::Loss(loss) => loss.serial,
        };
        first.into_iter().chain(self.aliases.iter().copied())
    }

    fn bytes(&self) -> u64 {
        self.message().map_or(ENTRY_BYTES, |message| message.bytes())
    }

    /// What it takes here and in its ledger.
    fn footprint(&self) -> u64 {
        in_table::<Self>() + SLOT_FOOTPRINT + self.message().map_or(0, |message| message.footprint())
    }
}

/// The entries in the order of delivery, the messages that wait for their turn, and the ids of recent messages.
#[derive(Debug)]
pub(in crate::gossip) struct Log {
    limits: Gossip,
    entries: VecDeque<Entry>,
    /// The position of the first of `entries`.
    start: u64,
    /// The nominal size of `entries`, which `store_bytes` limits.
    bytes: u64,
    /// What they really take.
    footprint: u64,
    max_footprint: u64,
    /// The limit for `bytes` while the oldest entry is younger than [`MIN_KEPT_MS`]. Sessions don't lower it.
    max_young_bytes: u64,
    /// The bytes of everything that was ever logged.
    total_bytes: u64,
    /// The entries that are held back, and are not in the log yet. The caller that holds them back limits their number.
    held: HashMap<MessageId, Entry, RandomState>,
    seen: SeenIds,
    /// The topics of what was evicted. The numbers in these summaries are positions in the log.
    evicted: BTreeMap<TenantId, Summary>,
    /// The evicted messages that an outbox still holds. They count against the memory budget until they are sent.
    queued: VecDeque<Arc<Message>>,
    queued_footprint: u64,
}

impl Log {
    pub(in crate::gossip) fn new(limits: Gossip) -> Self {
        Self {
            max_young_bytes: limits.store_bytes,
            limits,
            entries: VecDeque::new(),
            start: 1,
            bytes: 0,
            footprint: 0,
            max_footprint: u64::MAX,
            total_bytes: 0,
            held: HashMap::default(),
            seen: SeenIds::default(),
            evicted: BTreeMap::new(),
            queued: VecDeque::new(),
            queued_footprint: 0,
        }
    }

    /// Changes the limits. What exceeds them is evicted with the next message.
    pub(in crate::gossip) fn resize(&mut self, limits: Gossip) {
        self.max_young_bytes = limits.store_bytes;
        self.limits = limits;
    }

    /// Lowers the `configured` limits to `bytes` of messages. Ids get a quarter as much, and what messages may not use.
    pub(in crate::gossip) fn limit_memory(&mut self, bytes: u64, configured: &Gossip) {
        self.limits.store_bytes = configured.store_bytes.min(bytes);
        self.max_young_bytes = self.limits.store_bytes;
        let spare = bytes - self.limits.store_bytes;
        let ids = u32::try_from((bytes / 4 + spare) / ID_BYTES).unwrap_or(u32::MAX);
        self.limits.dedupe_entries = configured.dedupe_entries.min(ids);
    }

    /// Lowers the limit for messages further, to `capacity`, and leaves the ids alone.
    ///
    /// Messages take more than their nominal size. They may do so only within the memory that is `available`, so that
    /// the excess never causes writes to be shed.
    pub(in crate::gossip) fn limit_messages(&mut self, capacity: u64, available: u64) {
        self.limits.store_bytes = self.limits.store_bytes.min(capacity);
        self.max_footprint = available.max(self.limits.store_bytes);
    }

    /// Whether a message is here, or was here lately.
    pub(in crate::gossip) fn knows(&self, id: &MessageId) -> bool {
        self.seen.get(id).is_some() || self.held.contains_key(id)
    }

    /// The number that its publisher gave a message, if the message was delivered.
    pub(in crate::gossip) fn delivered_number(&self, id: &MessageId) -> Option<u64> {
        Some(self.seen.get(id)?.delivered?.number)
    }

    /// Whether publishing a message would send it. It is new, or was evicted before it had a second holder.
    pub(in crate::gossip) fn needs_publishing(&self, id: &MessageId) -> bool {
        let Some(seen) = self.seen.get(id) else { return !self.held.contains_key(id) };
        seen.delivered.is_some_and(|delivered| delivered.is_evicted_unconfirmed)
    }

    /// Whether a message came, but could not be delivered.
    pub(in crate::gossip) fn is_late(&self, id: &MessageId) -> bool {
        self.seen.get(id).is_some_and(|seen| seen.delivered.is_none())
    }

    fn add_id(&mut self, id: MessageId, seen: Seen, now: Millis) {
        self.seen.insert(id, seen, self.limits.dedupe_entries as usize, now);
    }

    /// Forgets an evicted message, so that it counts as new when it comes again.
    pub(in crate::gossip) fn forget(&mut self, id: &MessageId) {
        self.seen.remove(id);
    }

    /// Whether a message of `bytes` would evict one that peers have had no time to ask for.
    pub(in crate::gossip) fn is_full(&self, bytes: u64, now: Millis) -> bool {
        let would_evict = self.bytes + bytes + ENTRY_BYTES > self.limits.store_bytes;
        would_evict && self.entries.front().is_some_and(|oldest| now.since(oldest.logged_at) < MIN_KEPT_MS)
    }

    /// Keeps a message until its turn.
    pub(in crate::gossip) fn hold(&mut self, id: MessageId, entry: Entry) {
        self.held.insert(id, entry);
    }

    pub(in crate::gossip) fn take_held(&mut self, id: &MessageId) -> Option<Entry> {
        self.held.remove(id)
    }

    /// Adds an entry whose age counts from `kept_since`. Call [`Self::evict`] afterwards.
    pub(in crate::gossip) fn append(&mut self, mut entry: Entry, kept_since: Millis, now: Millis) {
        if let Some(message) = entry.message()
            && !entry.is_hidden()
        {
            let is_delivered = entry.disposition != Disposition::Late;
            let number = message.envelope.number;
            let delivered = is_delivered.then_some(Delivered { number, is_evicted_unconfirmed: false });
            self.add_id(message.id, Seen { position: self.end(), delivered }, now);
        }
        // The times never decrease, so that the log can be searched by them.
        entry.logged_at = self.entries.back().map_or(kept_since, |last| last.logged_at.max(kept_since));
        self.bytes += entry.bytes();
        self.footprint += entry.footprint();
        self.total_bytes += entry.bytes();
        entry.offset = self.total_bytes;
        self.entries.push_back(entry);
    }

    /// Evicts the oldest entry, if it is beyond a limit.
    pub(in crate::gossip) fn evict(&mut self, now: Millis) -> Option<Entry> {
        let oldest = self.entries.front()?;
        let age_ms = now.since(oldest.logged_at);
        let is_too_old = age_ms >= self.limits.dedupe_window_ms;
        let is_too_large = self.entries.len() > 1 && self.bytes > self.max_young_bytes;
        let lacks_memory = self.bytes > self.limits.store_bytes || self.footprint > self.max_footprint;
        let must_free_memory = self.entries.len() > 1 && lacks_memory && age_ms >= MIN_KEPT_MS;
        let has_expired_id = self.start <= self.seen.expired_position();
        if !(is_too_old || is_too_large || must_free_memory || has_expired_id) {
            return None;
        }
        let entry = self.entries.pop_front()?;
        release_spare_slots(&mut self.entries);
        if !entry.is_hidden() {
            let newest = Newest { number: self.start, published_at: entry.published_at() };
            self.evicted.entry(entry.tenant).or_default().add(entry.topic(), newest);
            if !entry.is_confirmed
                && let Some(delivered) = entry.message().and_then(|message| self.seen.delivered_mut(&message.id))
            {
                delivered.is_evicted_unconfirmed = true;
            }
        }
        self.start += 1;
        self.bytes -= entry.bytes();
        self.footprint -= entry.footprint();
        if let Some(message) = entry.message()
            && message.is_queued()
        {
            self.queued_footprint += message.footprint();
            self.queued.push_back(Arc::clone(message));
        }
        Some(entry)
    }

    /// Forgets old ids, and releases the evicted messages that no outbox holds any more.
    pub(in crate::gossip) fn purge(&mut self, now: Millis) {
        self.queued.retain(|message| message.is_queued());
        release_spare_slots(&mut self.queued);
        self.queued_footprint = self.queued.iter().map(|message| message.footprint()).sum();
        // A peer may log a message a whole window later than this daemon, and then offer it for another window.
        self.seen.purge(2 * self.limits.dedupe_window_ms, self.limits.dedupe_entries as usize, now);
    }

    /// The topics of what was evicted from `position` on. None stands for any topic.
    pub(in crate::gossip) fn evicted_since(
        &self,
        tenant: TenantId,
        position: u64,
    ) -> impl Iterator<Item = Option<&Topic>> {
        let topics = self.evicted.get(&tenant).into_iter().flat_map(Summary::iter);
        topics.filter(move |(_, newest)| newest.number >= position).map(|(topic, _)| topic)
    }

    /// The position of a message, if it is in the log.
    pub(in crate::gossip) fn position(&self, id: &MessageId) -> Option<u64> {
        let position = self.seen.get(id)?.position;
        (position >= self.start).then_some(position)
    }

    /// The entry of a message that is logged or held back.
    pub(in crate::gossip) fn get(&self, id: &MessageId) -> Option<&Entry> {
        match self.position(id) {
            Some(position) => self.at(position),
            None => self.held.get(id),
        }
    }

    pub(in crate::gossip) fn message(&self, id: &MessageId) -> Option<&Arc<Message>> {
        self.get(id)?.message()
    }

    pub(in crate::gossip) fn get_mut(&mut self, id: &MessageId) -> Option<&mut Entry> {
        match self.position(id) {
            Some(position) => {
                let index = self.index(position)?;
                self.entries.get_mut(index)
            }
            None => self.held.get_mut(id),
        }
    }

    /// The entry at `position`, unless it is evicted or still to come.
    pub(in crate::gossip) fn at(&self, position: u64) -> Option<&Entry> {
        self.entries.get(self.index(position)?)
    }

    fn index(&self, position: u64) -> Option<usize> {
        let offset = position.checked_sub(self.start)?;
        usize::try_from(offset).ok()
    }

    /// A position from which the log has every entry that was published at `since` or later, and maybe older ones.
    pub(in crate::gossip) fn position_at(&self, since: Millis) -> u64 {
        self.start + self.entries.partition_point(|entry| entry.logged_at < since) as u64
    }

    /// For how many milliseconds the next entry has waited for a subscription that is at `position`.
    pub(in crate::gossip) fn age_ms(&self, position: u64, now: Millis) -> u64 {
        self.at(position.max(self.start)).map_or(0, |entry| now.since(entry.logged_at))
    }

    /// The bytes that were logged after the entry at `position`.
    pub(in crate::gossip) fn bytes_after(&self, position: u64) -> u64 {
        self.at(position).map_or(0, |entry| self.total_bytes - entry.offset)
    }

    /// The position of the oldest entry.
    pub(in crate::gossip) fn start(&self) -> u64 {
        self.start
    }

    /// The position that the next entry will have.
    pub(in crate::gossip) fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    pub(in crate::gossip) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The bytes of the entries in the log.
    pub(in crate::gossip) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// How many messages of the size of the latest ones the log can hold.
    pub(in crate::gossip) fn capacity(&self) -> u64 {
        let latest = self.entries.iter().rev().take(32);
        let count = latest.len().max(1) as u64;
        let average_bytes = latest.map(Entry::bytes).sum::<u64>() / count;
        (self.max_bytes() / average_bytes.max(ENTRY_BYTES)).min(self.limits.dedupe_entries.into())
    }

    pub(in crate::gossip) fn max_bytes(&self) -> u64 {
        self.limits.store_bytes
    }

    /// The bytes of everything that was ever logged.
    pub(in crate::gossip) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// The bytes of the entries, of the evicted ones that an outbox holds, and of what is remembered of older ones.
    pub(in crate::gossip) fn memory(&self) -> u64 {
        let summaries: u64 = self.evicted.values().map(Summary::memory).sum();
        self.footprint + self.queued_footprint + self.id_footprint() + summaries
    }

    pub(in crate::gossip) fn id_footprint(&self) -> u64 {
        self.seen.footprint()
    }
}

#[cfg(test)]
mod tests {
    use overlay_protocol::config::Profile;

    use super::*;

    #[test]
    fn ids_get_the_memory_that_messages_may_not_use() {
        let configured =
            Gossip { store_bytes: 32 << 20, dedupe_entries: 262_144, ..Gossip::defaults(Profile::Micronode) };
        let mut log = Log::new(configured.clone());
        for (bytes, ids) in [(64 << 20, 262_144), (32 << 20, 65_536)] {
            log.limit_memory(bytes, &configured);
            assert_eq!(log.limits.dedupe_entries, ids, "with {bytes} bytes");
        }
    }
}
