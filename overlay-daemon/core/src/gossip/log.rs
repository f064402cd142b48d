//! The log: what this daemon delivers, in one order. Subscriptions read it, and its ids tell a new message from a
//! duplicate. It is bounded in age, count and bytes; the oldest entries are evicted first.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use foldhash::fast::RandomState;

use super::ledger::Loss;
use super::message::{ENTRY_BYTES, Message};
use super::summary::{Mark, Summary};
use crate::config::Gossip;
use crate::counts::Serial;
use crate::identity::{TenantId, Topic};
use crate::message::MessageId;
use crate::time::Millis;

/// A message is kept for at least this long, so that peers can ask for it. A publisher that would push it out sooner is
/// told to wait.
const MIN_KEPT_MS: u64 = 2_000;
/// Bytes that a remembered id takes.
const ID_BYTES: u64 = 128;

/// A message or a loss.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its tenant.
    pub tenant: TenantId,
    /// What it is.
    pub content: Content,
    /// What subscriptions do with it.
    pub standing: Standing,
    /// Further numbers of a message that several origins have counted.
    pub(super) aliases: Vec<Serial>,
    /// Another daemon has it, or none is needed.
    pub(super) is_confirmed: bool,
    pub(super) logged_at: Millis,
}

/// What an entry is.
#[derive(Clone, Debug)]
pub enum Content {
    /// A message, and how many of its publisher and topic are missing right before it.
    Message(Arc<Message>, u64),
    /// Messages that will not come.
    Loss(Loss),
}

/// What subscriptions do with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// They get it, and with it everything of its origin up to its number.
    InOrder,
    /// They get it, but it has overtaken a lower number of its origin.
    Ahead,
    /// They get a gap. A later message of its publisher could not wait for it.
    Late,
    /// They skip it. It is only kept for the sake of its number.
    Hidden,
}

impl Entry {
    pub(super) fn new(tenant: TenantId, content: Content, standing: Standing) -> Self {
        Self { tenant, content, standing, aliases: Vec::new(), is_confirmed: true, logged_at: Millis(0) }
    }

    /// The message, unless it is a loss.
    #[must_use]
    pub fn message(&self) -> Option<&Arc<Message>> {
        match &self.content {
            Content::Message(message, _) => Some(message),
            Content::Loss(_) => None,
        }
    }

    /// The topic. None for a loss on any topic.
    #[must_use]
    pub fn topic(&self) -> Option<&Topic> {
        match &self.content {
            Content::Message(message, _) => Some(&message.envelope.topic),
            Content::Loss(loss) => loss.topic.as_ref(),
        }
    }

    pub(super) fn published_at(&self) -> Millis {
        match &self.content {
            Content::Message(message, _) => message.published_at,
            Content::Loss(loss) => loss.published_at,
        }
    }

    /// All of its numbers.
    pub(super) fn serials(&self) -> impl Iterator<Item = Serial> {
        let first = match &self.content {
            Content::Message(message, _) => Some(message.label.serial),
            Content::Loss(loss) => loss.serial,
        };
        first.into_iter().chain(self.aliases.iter().copied())
    }

    fn bytes(&self) -> u64 {
        self.message().map_or(ENTRY_BYTES, |message| message.bytes())
    }
}

/// What is known of an id that was logged.
#[derive(Clone, Copy, Debug)]
struct Seen {
    /// Its position in the log, from which it may have been evicted.
    position: u64,
    /// The number that its publisher gave it. None if it was not delivered.
    number: Option<u64>,
}

/// The log, the messages that wait for their turn in it, and the ids of all messages seen within twice the window.
#[derive(Debug)]
pub(super) struct Log {
    limits: Gossip,
    /// The position of the front entry is `first`.
    entries: VecDeque<Entry>,
    first: u64,
    bytes: u64,
    /// Whoever holds these back bounds them.
    held: HashMap<MessageId, Entry, RandomState>,
    /// The positions of what was evicted.
    evicted: BTreeMap<TenantId, Summary>,
    /// Messages that were evicted while an outbox still holds them.
    queued: VecDeque<Arc<Message>>,
    queued_bytes: u64,
    /// The keys are hashes, which nobody can choose, so a fast hasher with a seed is enough.
    seen: HashMap<MessageId, Seen, RandomState>,
    /// Every id in `seen` with its position, the oldest first.
    seen_at: VecDeque<(MessageId, u64, Millis)>,
    /// The entries up to this position must go, since their ids are forgotten.
    forgotten: u64,
    /// Bytes of everything that was ever logged.
    total_bytes: u64,
}

impl Log {
    pub(super) fn new(limits: Gossip) -> Self {
        Self {
            limits,
            entries: VecDeque::new(),
            first: 1,
            bytes: 0,
            held: HashMap::default(),
            evicted: BTreeMap::new(),
            queued: VecDeque::new(),
            queued_bytes: 0,
            seen: HashMap::default(),
            seen_at: VecDeque::new(),
            forgotten: 0,
            total_bytes: 0,
        }
    }

    /// Changes the limits. What exceeds them is evicted with the next message.
    pub(super) fn resize(&mut self, limits: Gossip) {
        self.limits = limits;
    }

    /// Whether a message is here, or was.
    pub(super) fn knows(&self, id: &MessageId) -> bool {
        self.seen.contains_key(id) || self.held.contains_key(id)
    }

    /// The number that its publisher gave a message, if it was delivered.
    pub(super) fn delivered_number(&self, id: &MessageId) -> Option<u64> {
        self.seen.get(id)?.number
    }

    /// Whether a message came, but could not be delivered.
    pub(super) fn is_late(&self, id: &MessageId) -> bool {
        self.seen.get(id).is_some_and(|seen| seen.number.is_none())
    }

    /// Remembers an id under which no message is logged.
    pub(super) fn remember(&mut self, id: MessageId, now: Millis) {
        self.add_id(id, Seen { position: 0, number: None }, now);
    }

    fn add_id(&mut self, id: MessageId, seen: Seen, now: Millis) {
        if let std::collections::hash_map::Entry::Vacant(entry) = self.seen.entry(id) {
            entry.insert(seen);
            self.seen_at.push_back((id, seen.position, now));
        }
        while self.seen_at.len() > self.limits.dedupe_entries as usize {
            self.forget_oldest_id();
        }
    }

    /// Forgets an evicted message, so that it is new when it comes again.
    pub(super) fn forget(&mut self, id: &MessageId) {
        self.seen.remove(id);
    }

    fn forget_oldest_id(&mut self) {
        let Some((id, position, _)) = self.seen_at.pop_front() else { return };
        if self.seen.get(&id).is_some_and(|seen| seen.position == position) {
            self.seen.remove(&id);
            self.forgotten = self.forgotten.max(position);
        }
    }

    /// Whether `bytes` more would evict a message that peers had no time to ask for.
    pub(super) fn is_full(&self, bytes: u64, now: Millis) -> bool {
        let full = self.bytes + bytes + ENTRY_BYTES > self.limits.store_bytes;
        full && self.entries.front().is_some_and(|entry| now.since(entry.logged_at) < MIN_KEPT_MS)
    }

    /// Keeps a message until its turn.
    pub(super) fn hold(&mut self, id: MessageId, entry: Entry) {
        self.held.insert(id, entry);
    }

    pub(super) fn take_held(&mut self, id: &MessageId) -> Option<Entry> {
        self.held.remove(id)
    }

    /// Adds an entry, which is kept for the window from `kept_since` on. Call [`Self::evict`] after it.
    pub(super) fn append(&mut self, mut entry: Entry, kept_since: Millis, now: Millis) {
        if let Some(message) = entry.message().filter(|_| entry.standing != Standing::Hidden) {
            let number = (entry.standing != Standing::Late).then_some(message.envelope.number);
            self.add_id(message.id, Seen { position: self.end(), number }, now);
        }
        entry.logged_at = self.entries.back().map_or(kept_since, |last| last.logged_at.max(kept_since));
        self.bytes += entry.bytes();
        self.total_bytes += entry.bytes();
        self.entries.push_back(entry);
    }

    /// Evicts the oldest entry, if it is beyond a limit.
    pub(super) fn evict(&mut self, now: Millis) -> Option<Entry> {
        let is_old = now.since(self.entries.front()?.logged_at) >= self.limits.dedupe_window_ms;
        let is_excess = self.entries.len() > 1 && self.bytes > self.limits.store_bytes;
        if !is_old && !is_excess && self.first > self.forgotten {
            return None;
        }
        let entry = self.entries.pop_front()?;
        if entry.standing != Standing::Hidden {
            let mark = Mark { number: self.first, at: entry.published_at() };
            self.evicted.entry(entry.tenant).or_default().add(entry.topic(), mark);
        }
        self.first += 1;
        self.bytes -= entry.bytes();
        if let Some(message) = entry.message().filter(|message| message.is_queued()) {
            self.queued_bytes += message.bytes();
            self.queued.push_back(Arc::clone(message));
        }
        Some(entry)
    }

    /// Forgets old ids, and releases what no outbox holds any more.
    pub(super) fn purge(&mut self, now: Millis) {
        self.queued.retain(|message| message.is_queued());
        self.queued_bytes = self.queued.iter().map(|message| message.bytes()).sum();
        // A peer may log a message a whole window later, and offer it for another one.
        while self.seen_at.front().is_some_and(|(.., at)| now.since(*at) >= 2 * self.limits.dedupe_window_ms) {
            self.forget_oldest_id();
        }
    }

    /// The topics of what was evicted from `position` on.
    pub(super) fn evicted_since(&self, tenant: TenantId, position: u64) -> impl Iterator<Item = Option<&Topic>> {
        let marks = self.evicted.get(&tenant).into_iter().flat_map(Summary::iter);
        marks.filter(move |(_, mark)| mark.number >= position).map(|(topic, _)| topic)
    }

    /// The position of a message, if it is in the log.
    pub(super) fn position(&self, id: &MessageId) -> Option<u64> {
        self.seen.get(id).map(|seen| seen.position).filter(|position| *position >= self.first)
    }

    /// A message that is here, logged or held.
    pub(super) fn get_mut(&mut self, id: &MessageId) -> Option<&mut Entry> {
        match self.position(id) {
            Some(position) => self.entries.get_mut(usize::try_from(position - self.first).ok()?),
            None => self.held.get_mut(id),
        }
    }

    /// The entry at `position`, if it is still there.
    pub(super) fn at(&self, position: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(position.checked_sub(self.first)?).ok()?)
    }

    /// A position before every entry that was published at `since` or later. Some from there on may be older.
    pub(super) fn position_at(&self, since: Millis) -> u64 {
        self.first + self.entries.partition_point(|entry| entry.logged_at < since) as u64
    }

    /// The position of the oldest entry.
    pub(super) fn start(&self) -> u64 {
        self.first
    }

    /// The position that the next entry will have.
    pub(super) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Entries in the log, and their bytes.
    pub(super) fn size(&self) -> (usize, u64) {
        (self.entries.len(), self.bytes)
    }

    /// Bytes of everything that was ever logged.
    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Bytes of all entries, also of evicted ones that an outbox holds, and of what is remembered of older ones.
    pub(super) fn memory(&self) -> u64 {
        let summaries: u64 = self.evicted.values().map(Summary::memory).sum();
        self.bytes + self.queued_bytes + self.seen_at.len() as u64 * ID_BYTES + summaries
    }
}
