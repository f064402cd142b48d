//! The log: the messages that this daemon delivered, in the order in which it delivered them, after those that it read
//! from a neighbour's log when it started.
//!
//! Subscribers are served from it, neighbours are repaired from it, and its ids tell a new message
//! from a duplicate. It is bounded in age, count and bytes; the oldest messages are evicted first.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::RandomState;

use super::links::{LinkId, LinkSet};
use crate::config::Gossip;
use crate::identity::TenantId;
use crate::message::{Envelope, MessageId, Origin};
use crate::outbox::Source;
use crate::time::Millis;

/// A message is kept for at least this long, so that neighbours can ask for it. A publisher that
/// would push it out sooner is told to wait.
const MIN_KEPT_MS: u64 = 2_000;
/// How often one link is sent a message that it asks for, within [`ANSWERS_MS`].
const MAX_ANSWERS: usize = 3;
const ANSWERS_MS: u64 = 5_000;
/// Bytes that a logged message takes besides its frames.
const ENTRY_BYTES: u64 = 512;
/// Bytes that a remembered id takes.
const ID_BYTES: u64 = 128;
/// The position of the first message that is logged after a start. Earlier ones, read from a neighbour, come before it.
const FIRST_POSITION: u64 = 1 << 40;

/// A message, complete and verified. Never changes, and is shared by everyone who needs it.
#[derive(Debug)]
pub struct Message {
    /// Its name.
    pub id: MessageId,
    /// Its tenant.
    pub tenant: TenantId,
    /// Which daemon accepted it, as far as neighbours say.
    pub origin: Origin,
    /// Whether it was published here or forwarded.
    pub source: Source,
    /// What it is.
    pub envelope: Arc<Envelope>,
    /// When it was published, by this daemon's clock.
    pub published_at: Millis,
    /// The payloads of its frames, as they go to peers and subscribers: a Message, or a Begin and
    /// every Chunk.
    pub frames: Vec<Bytes>,
}

impl Message {
    pub(super) fn bytes(&self) -> u64 {
        self.frames.iter().map(|frame| frame.len() as u64).sum::<u64>() + ENTRY_BYTES
    }

    /// Whether an outbox still holds one of its frames.
    fn is_queued(&self) -> bool {
        !self.frames.iter().all(Bytes::is_unique)
    }
}

/// A message with what this daemon knows of its neighbours' copies.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) message: Arc<Message>,
    /// Links whose other end has it, or was sent it.
    pub(super) known: LinkSet,
    /// Another daemon has it, or none is needed.
    pub(super) confirmed: bool,
    /// Messages of its publisher and topic that were lost right before it.
    pub(super) missed: u64,
    /// The links that asked for it once, twice and three times since `answered_since`.
    answered: [LinkSet; MAX_ANSWERS],
    answered_since: Millis,
    pub(super) logged_at: Millis,
}

impl Entry {
    pub(super) fn new(message: Message, known: LinkSet, confirmed: bool, now: Millis) -> Self {
        Self {
            message: Arc::new(message),
            known,
            confirmed,
            missed: 0,
            answered: Default::default(),
            answered_since: now,
            logged_at: now,
        }
    }

    /// Whether a link that asks for it is sent it. Bounds what a link can make this daemon send.
    pub(super) fn may_answer(&mut self, link: LinkId, now: Millis) -> bool {
        if now.since(self.answered_since) >= ANSWERS_MS {
            self.answered = Default::default();
            self.answered_since = now;
        }
        !self.answered.iter().all(|links| links.contains(link))
    }

    /// A link that asked was sent it.
    pub(super) fn handle_answer(&mut self, link: LinkId) {
        self.known.insert(link);
        if let Some(links) = self.answered.iter_mut().find(|links| !links.contains(link)) {
            links.insert(link);
        }
    }

    fn forget_link(&mut self, link: LinkId) {
        self.known.remove(link);
        self.answered.iter_mut().for_each(|links| links.remove(link));
    }
}

/// What is known of a message's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    /// It waits for an earlier message of its publisher.
    Held,
    /// It was delivered.
    Logged {
        /// Its position in the log, from which it may have been evicted.
        position: u64,
        /// Its [`Envelope::number`].
        number: u64,
    },
    /// It came too late to be delivered in order.
    Stale,
}

/// The log, and the ids of all messages seen within twice the window.
#[derive(Debug)]
pub(super) struct Log {
    window_ms: u64,
    max_ids: usize,
    max_bytes: u64,
    /// The position of the front entry is `first`.
    entries: VecDeque<Entry>,
    first: u64,
    /// Something was evicted, so that no earlier message may come before the first one.
    has_evicted: bool,
    /// The position of the first message that was delivered here.
    first_delivered: u64,
    /// Messages that were logged until then may be missing: the last evicted one, or those before the start.
    complete_since: Millis,
    bytes: u64,
    /// Messages that were evicted while an outbox still holds them.
    queued: VecDeque<Arc<Message>>,
    queued_bytes: u64,
    /// The keys are hashes, which nobody can choose, so a fast hasher with a seed is enough.
    seen: HashMap<MessageId, Seen, RandomState>,
    /// Every id in `seen`, oldest first.
    seen_at: VecDeque<(MessageId, Millis)>,
}

impl Log {
    pub(super) fn new(config: &Gossip, now: Millis) -> Self {
        Self {
            window_ms: config.dedupe_window_ms,
            max_ids: config.dedupe_entries as usize,
            max_bytes: config.store_bytes,
            entries: VecDeque::new(),
            first: FIRST_POSITION,
            has_evicted: false,
            first_delivered: FIRST_POSITION,
            complete_since: now,
            bytes: 0,
            queued: VecDeque::new(),
            queued_bytes: 0,
            seen: HashMap::default(),
            seen_at: VecDeque::new(),
        }
    }

    /// Changes the limits. What exceeds them is evicted with the next message.
    pub(super) fn resize(&mut self, config: &Gossip) {
        self.window_ms = config.dedupe_window_ms;
        self.max_ids = config.dedupe_entries as usize;
        self.max_bytes = config.store_bytes;
    }

    pub(super) fn seen(&self, id: &MessageId) -> Option<Seen> {
        self.seen.get(id).copied()
    }

    /// Remembers a message that is not logged yet, or never will be.
    pub(super) fn remember(&mut self, id: MessageId, seen: Seen, now: Millis) {
        if self.seen.insert(id, seen).is_none() {
            self.seen_at.push_back((id, now));
        }
        while self.seen_at.len() > self.max_ids {
            self.forget_oldest_id();
        }
    }

    /// Forgets a message that isn't logged, and will come again.
    pub(super) fn forget(&mut self, id: &MessageId) {
        self.seen.remove(id);
    }

    /// Whether `bytes` more would evict a message that neighbours had no time to ask for.
    pub(super) fn is_full(&self, bytes: u64, now: Millis) -> bool {
        let full = self.bytes + bytes + ENTRY_BYTES > self.max_bytes;
        full && self.entries.front().is_some_and(|entry| now.since(entry.logged_at) < MIN_KEPT_MS)
    }

    /// Logs a delivered message, and evicts the oldest ones if there are too many. Returns its
    /// position.
    pub(super) fn append(&mut self, mut entry: Entry, now: Millis) -> u64 {
        let position = self.end();
        let seen = Seen::Logged { position, number: entry.message.envelope.number };
        entry.logged_at = now;
        self.bytes += entry.message.bytes();
        let id = entry.message.id;
        self.entries.push_back(entry);
        self.remember(id, seen, now);
        while self.entries.len() > 1 && self.bytes > self.max_bytes {
            self.evict();
        }
        position
    }

    /// Puts a message of a neighbour's log before all others. False if there is no room, or was none for later ones.
    pub(super) fn prepend(&mut self, mut entry: Entry, logged_at: Millis, now: Millis) -> bool {
        let (id, bytes) = (entry.message.id, entry.message.bytes());
        let is_old = now.since(logged_at) >= self.window_ms;
        if self.has_evicted || is_old || self.bytes + bytes > self.max_bytes || self.seen_at.len() >= self.max_ids {
            return false;
        }
        entry.logged_at = self.entries.front().map_or(logged_at, |first| logged_at.min(first.logged_at));
        self.first -= 1;
        let seen = Seen::Logged { position: self.first, number: entry.message.envelope.number };
        if self.seen.insert(id, seen).is_none() {
            self.seen_at.push_front((id, entry.logged_at));
        }
        self.bytes += bytes;
        self.entries.push_front(entry);
        true
    }

    /// Forgets everything.
    pub(super) fn clear(&mut self, now: Millis) {
        while !self.entries.is_empty() {
            self.evict();
        }
        self.seen.clear();
        self.seen_at.clear();
        (self.has_evicted, self.complete_since, self.first_delivered) = (false, now, self.first);
    }

    /// Evicts what is older than the window, and releases what no outbox holds any more.
    pub(super) fn purge(&mut self, now: Millis) {
        let bytes = &mut self.queued_bytes;
        self.queued.retain(|message| {
            let queued = message.is_queued();
            *bytes -= if queued { 0 } else { message.bytes() };
            queued
        });
        while self.entries.front().is_some_and(|entry| now.since(entry.logged_at) >= self.window_ms) {
            self.evict();
        }
        // A neighbour may log a message a whole window later, and announce it for another one.
        while self.seen_at.front().is_some_and(|(_, at)| now.since(*at) >= 2 * self.window_ms) {
            self.forget_oldest_id();
        }
    }

    fn evict(&mut self) {
        let Some(entry) = self.entries.pop_front() else { return };
        self.first += 1;
        self.has_evicted = true;
        self.complete_since = self.complete_since.max(entry.logged_at);
        self.bytes -= entry.message.bytes();
        if entry.message.is_queued() {
            self.queued_bytes += entry.message.bytes();
            self.queued.push_back(entry.message);
        }
    }

    fn forget_oldest_id(&mut self) {
        let Some((id, _)) = self.seen_at.pop_front() else { return };
        let position = match self.seen.remove(&id) {
            Some(Seen::Logged { position, .. }) => position,
            Some(Seen::Held | Seen::Stale) | None => return,
        };
        // A message without its id would be delivered again.
        while self.first <= position && !self.entries.is_empty() {
            self.evict();
        }
    }

    /// The position of a message, if it wasn't evicted.
    pub(super) fn position(&self, id: &MessageId) -> Option<u64> {
        match self.seen(id) {
            Some(Seen::Logged { position, .. }) if position >= self.first => Some(position),
            _ => None,
        }
    }

    /// The same for a message that was delivered here. A neighbour delivered earlier ones in another order.
    pub(super) fn delivered_position(&self, id: &MessageId) -> Option<u64> {
        self.position(id).filter(|position| *position >= self.first_delivered)
    }

    pub(super) fn get_mut(&mut self, id: &MessageId) -> Option<&mut Entry> {
        let index = self.position(id)? - self.first;
        self.entries.get_mut(usize::try_from(index).ok()?)
    }

    /// The entry at `position`, if it is still there.
    pub(super) fn at(&self, position: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(position.checked_sub(self.first)?).ok()?)
    }

    /// This log has all messages of the neighbours' logs that were published after `since`.
    pub(super) fn extend_back_to(&mut self, since: Millis) {
        if !self.has_evicted {
            self.complete_since = self.complete_since.min(since);
        }
    }

    /// Messages that were published until now may be missing.
    pub(super) fn handle_unknown_history(&mut self, now: Millis) {
        self.complete_since = now;
    }

    /// Nothing is missing that was published later than this.
    pub(super) fn complete_since(&self) -> Millis {
        self.complete_since
    }

    /// So many messages before the one at `position` turned out to be lost.
    pub(super) fn set_missed(&mut self, position: u64, missed: u64) {
        let index = position.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        if let Some(entry) = index.and_then(|index| self.entries.get_mut(index)) {
            entry.missed = missed;
        }
    }

    /// When the oldest message was published.
    pub(super) fn oldest(&self) -> Option<Millis> {
        self.entries.iter().map(|entry| entry.message.published_at).min()
    }

    /// The position of the first message that was logged at `since` or later.
    pub(super) fn position_at(&self, since: Millis) -> u64 {
        let earlier = self.entries.partition_point(|entry| entry.logged_at < since);
        self.first + earlier as u64
    }

    /// The position of the oldest message.
    pub(super) fn start(&self) -> u64 {
        self.first
    }

    /// The position that the next message will have.
    pub(super) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// A link is closed, and its index will name another.
    pub(super) fn forget_link(&mut self, link: LinkId) {
        self.entries.iter_mut().for_each(|entry| entry.forget_link(link));
    }

    /// For how many milliseconds the log goes back without a hole.
    pub(super) fn history_ms(&self, now: Millis) -> u64 {
        now.since(self.complete_since)
    }

    /// Milliseconds since the message at `position` was logged. For an evicted one, [`Self::history_ms`].
    pub(super) fn age_ms(&self, position: u64, now: Millis) -> u64 {
        self.at(position).map_or_else(|| self.history_ms(now), |entry| now.since(entry.logged_at))
    }

    /// Messages in the log, and their bytes.
    pub(super) fn size(&self) -> (usize, u64) {
        (self.entries.len(), self.bytes)
    }

    /// Bytes of all messages, also of evicted ones that an outbox holds, and of remembered ids.
    pub(super) fn memory(&self) -> u64 {
        self.bytes + self.queued_bytes + self.seen_at.len() as u64 * ID_BYTES
    }
}
