//! Puts each publisher's messages on a topic in order.
//!
//! Every message names the one before it ([`Envelope::previous`]). A message is delivered once that
//! one was, waits while it may still come, and is delivered after a gap when it can't be had any
//! more. A chain of hashes can't be jumped: an invented message stands beside the real ones and
//! pushes none of them aside.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;

use super::links::LinkId;
use super::log::{Entry, Message, Seen};
use crate::identity::{TenantId, Topic};
use crate::message::{Envelope, MessageId, PublisherId};
use crate::time::Millis;

/// How long a message waits for the one before it, even if no neighbour seems to have that. Nobody can make
/// this daemon skip a message that is only slow.
const MIN_WAIT_MS: u64 = 1_000;
/// How long it then waits for earlier messages of its publisher that wait too.
const MAX_WAIT_MS: u64 = 10_000;
/// How often the first waiting message of a publisher and topic is looked at after that. The others are as often as
/// [`MIN_WAIT_MS`], so that thousands cost little.
const CHECK_MS: u64 = 50;
/// A message that was published so long before a later one was delivered is too late.
const LATE_MS: u64 = 500;
/// Messages of a publisher on a topic that may be missing between two, besides one for each millisecond between them. A
/// message with a higher number is an invention: subscribers would take what really follows for old.
const MAX_MISSED: u64 = 10_000;
/// Publishers and topics whose last message is remembered. The least recently used is evicted.
const MAX_FLOWS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(65_535);
/// Bytes that a flow takes besides its topic.
const FLOW_BYTES: u64 = 192;
/// Bytes that all flows take, at most.
const MAX_FLOW_BYTES: u64 = 16 << 20;

/// The messages of one publisher on one topic.
type FlowKey = (PublisherId, TenantId, Topic);

#[derive(Debug)]
struct Flow {
    /// The lowest number in the log. Messages of neighbours' logs come before it.
    lowest: u64,
    /// The position of that message, if the one before it may still be read from a neighbour's log.
    joint: Option<u64>,
    last: MessageId,
    number: u64,
    /// Messages with a lower number that were published before this are too late. A number alone
    /// proves nothing: a neighbour may have invented it.
    late_before: Millis,
}

impl Flow {
    fn is_late(&self, message: &Message) -> bool {
        message.envelope.number <= self.number && message.published_at < self.late_before
    }
}

/// When a message may be delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Now.
    Now,
    /// After the message before it.
    Later {
        /// The publisher is known, so the message before it is missing and neighbours are worth
        /// asking for it.
        missing: bool,
    },
    /// Never: later messages were delivered, and it would be out of order.
    Stale,
}

#[derive(Debug)]
struct Held {
    entry: Entry,
    /// Who sent it; none for a local publisher.
    from: Option<LinkId>,
    held_at: Millis,
    /// Since when the message before it can't come any more, as far as is known.
    since: Millis,
    check_at: Millis,
}

/// Messages that wait for an earlier one, and the last message of every publisher and topic.
#[derive(Debug)]
pub(super) struct Order {
    flows: LruCache<FlowKey, Flow>,
    flow_bytes: u64,
    held: HashMap<MessageId, Held>,
    /// Held messages by the one that they wait for.
    successors: HashMap<MessageId, Vec<MessageId>>,
    checks: BTreeSet<(Millis, MessageId)>,
    by_number: BTreeSet<(FlowKey, u64, MessageId)>,
    held_bytes: u64,
    /// The same for each sender.
    held_bytes_from: BTreeMap<Option<LinkId>, u64>,
}

fn flow_key(message: &Message) -> FlowKey {
    (message.envelope.publisher, message.tenant, message.envelope.topic.clone())
}

fn flow_bytes(topic: &Topic) -> u64 {
    FLOW_BYTES + topic.as_str().len() as u64
}

/// The number of the message before this one, if that was delivered.
fn number_before(message: &Message, previous: Option<Seen>, flow: Option<&Flow>) -> Option<u64> {
    match (previous, flow) {
        (Some(Seen::Logged { number, .. }), _) => Some(number),
        (_, Some(flow)) if flow.last == message.envelope.previous => Some(flow.number),
        (_, _) => None,
    }
}

impl Default for Order {
    fn default() -> Self {
        Self {
            flows: LruCache::sparse(MAX_FLOWS),
            flow_bytes: 0,
            held: HashMap::new(),
            successors: HashMap::new(),
            checks: BTreeSet::new(),
            by_number: BTreeSet::new(),
            held_bytes: 0,
            held_bytes_from: BTreeMap::new(),
        }
    }
}

impl Order {
    /// When a message may be delivered. `previous` is what the log knows of the one before it.
    pub(super) fn turn(&self, message: &Message, previous: Option<Seen>) -> Turn {
        let number = message.envelope.number;
        let flow = self.flows.peek(&flow_key(message));
        let before = number_before(message, previous, flow);
        let is_late = flow.is_some_and(|flow| flow.is_late(message));
        match before {
            // It says that it follows a message which has another number: an invention.
            Some(before) if before.checked_add(1) != Some(number) => Turn::Stale,
            _ if is_late => Turn::Stale,
            Some(_) => Turn::Now,
            None if number == 1 => Turn::Now,
            None => Turn::Later { missing: flow.is_some() && previous != Some(Seen::Held) },
        }
    }

    /// Whether a message can have the number that it says: the next one after that of the message before it or, if that
    /// is lost, one that its publisher can have reached, and not passed while it waited.
    pub(super) fn is_plausible(&self, message: &Message, previous: Option<Seen>, now: Millis) -> bool {
        let follows = matches!(previous, Some(Seen::Logged { .. }));
        let flow = if follows { None } else { self.flows.peek(&flow_key(message)) };
        let number = message.envelope.number;
        match (number_before(message, previous, flow), flow) {
            (Some(before), _) => before.checked_add(1) == Some(number),
            (None, Some(flow)) if flow.is_late(message) => false,
            (None, Some(flow)) => number.saturating_sub(flow.number) <= MAX_MISSED + now.since(flow.late_before),
            (None, None) => true,
        }
    }

    /// Whether a sender's message can be held back within `limit` bytes. Each sender may take as much as it leaves free
    /// (Choudhury and Hahne 1998), so that none takes all.
    pub(super) fn has_room(&self, from: Option<LinkId>, bytes: u64, limit: u64) -> bool {
        let own = self.held_bytes_from.get(&from).copied().unwrap_or(0);
        own + bytes <= limit.saturating_sub(self.held_bytes)
    }

    /// Takes the last of the held messages that come after this one, if it was published before `published_before`.
    pub(super) fn take_last_after(&mut self, message: &Message, published_before: Millis) -> Option<Entry> {
        let key = flow_key(message);
        let after = (key.clone(), message.envelope.number, MessageId([u8::MAX; 32]));
        let (_, _, id) = self.by_number.range(after..=(key, u64::MAX, MessageId([u8::MAX; 32]))).next_back()?;
        let last = self.held.get(id).filter(|held| held.entry.message.published_at < published_before)?;
        let id = last.entry.message.id;
        self.take(&id)
    }

    /// Whether a message that is held back waits for this one.
    pub(super) fn awaits(&self, id: &MessageId) -> bool {
        self.successors.contains_key(id)
    }

    /// Whether a message is held back.
    pub(super) fn holds(&self, id: &MessageId) -> bool {
        self.held.contains_key(id)
    }

    /// Holds a message back until [`Self::take_successors`] or [`Self::take_due`] returns it.
    pub(super) fn hold(&mut self, entry: Entry, from: Option<LinkId>, now: Millis) {
        let (id, previous) = (entry.message.id, entry.message.envelope.previous);
        if self.held.contains_key(&id) {
            return; // it came again after its id was forgotten
        }
        let check_at = now.after(MIN_WAIT_MS);
        self.held_bytes += entry.message.bytes();
        *self.held_bytes_from.entry(from).or_default() += entry.message.bytes();
        self.successors.entry(previous).or_default().push(id);
        self.checks.insert((check_at, id));
        self.by_number.insert((flow_key(&entry.message), entry.message.envelope.number, id));
        self.held.insert(id, Held { entry, from, held_at: now, since: now, check_at });
    }

    pub(super) fn get_mut(&mut self, id: &MessageId) -> Option<&mut Entry> {
        self.held.get_mut(id).map(|held| &mut held.entry)
    }

    /// Whether a message of a neighbour's log comes before everything that the log has of its publisher and topic.
    pub(super) fn is_history(&self, message: &Message) -> bool {
        self.flows.peek(&flow_key(message)).is_none_or(|flow| message.envelope.number < flow.lowest)
    }

    /// If this is the first message of its publisher and topic to be logged: the later ones that are held, with their
    /// senders. Until now, nothing showed that anything before them can be had.
    pub(super) fn held_after_first(&self, message: &Message) -> Vec<(Arc<Message>, LinkId)> {
        let key = flow_key(message);
        if self.flows.contains(&key) {
            return Vec::new();
        }
        let later = self.by_number.range((key.clone(), message.envelope.number, MessageId::NONE)..);
        let held = later.take_while(|(flow, ..)| *flow == key).filter_map(|(.., id)| self.held.get(id));
        held.filter_map(|held| Some((Arc::clone(&held.entry.message), held.from?))).collect()
    }

    /// A message of a neighbour's log was put before the others. If it is the first one before what was delivered here,
    /// returns the position of that and how many are missing between them.
    pub(super) fn handle_prepended(&mut self, message: &Message, logged_at: Millis) -> Option<(u64, u64)> {
        let key = flow_key(message);
        let number = message.envelope.number;
        if let Some(flow) = self.flows.peek_mut(&key) {
            let missed = flow.lowest.saturating_sub(number.saturating_add(1));
            flow.lowest = number;
            return flow.joint.take().map(|position| (position, missed));
        }
        let bytes = flow_bytes(&key.2);
        if self.flows.len() < MAX_FLOWS.get() && self.flow_bytes + bytes <= MAX_FLOW_BYTES {
            self.flow_bytes += bytes;
            let late_before = logged_at.before(LATE_MS);
            let flow = Flow { lowest: number, joint: None, last: message.id, number, late_before };
            self.flows.push(key.clone(), flow);
            self.flows.demote(&key);
        }
        None
    }

    /// A message is delivered at `position`: it is now the last of its flow. `follows` says that the one before it was
    /// too, as far as the log knows. Returns how many before it were not.
    pub(super) fn handle_delivery(&mut self, message: &Message, position: u64, follows: bool, now: Millis) -> u64 {
        let key = flow_key(message);
        let Envelope { number, previous, .. } = *message.envelope;
        let before = now.before(LATE_MS);
        if let Some(flow) = self.flows.get_mut(&key) {
            let follows = follows || number == 1 || flow.last == previous;
            let missed = if follows { 0 } else { number.saturating_sub(flow.number.saturating_add(1)).max(1) };
            (flow.last, flow.number, flow.late_before) = (message.id, number, flow.late_before.max(before));
            return missed;
        }
        self.flow_bytes += flow_bytes(&key.2);
        // Those before it may still be under way.
        let late_before = if number == 1 { before } else { now.after(LATE_MS) };
        let flow =
            Flow { lowest: number, joint: (!follows).then_some(position), last: message.id, number, late_before };
        if let Some((evicted, _)) = self.flows.push(key, flow) {
            self.flow_bytes -= flow_bytes(&evicted.2);
        }
        while self.flow_bytes > MAX_FLOW_BYTES
            && let Some((evicted, _)) = self.flows.pop_lru()
        {
            self.flow_bytes -= flow_bytes(&evicted.2);
        }
        0
    }

    /// Takes the messages that waited for this one.
    pub(super) fn take_successors(&mut self, id: &MessageId) -> Vec<Entry> {
        if self.successors.is_empty() {
            return Vec::new(); // without hashing the id
        }
        let successors = self.successors.remove(id).unwrap_or_default();
        successors.into_iter().filter_map(|id| self.remove(&id)).collect()
    }

    /// Takes the messages that have waited long enough. `may_get_previous` says whether the message before one may
    /// still come.
    pub(super) fn take_due(&mut self, now: Millis, may_get_previous: impl Fn(&Message) -> bool) -> Vec<Entry> {
        let mut due = Vec::new();
        while let Some((at, id)) = self.checks.first().copied().filter(|(at, _)| *at <= now) {
            self.checks.remove(&(at, id));
            let Some(held) = self.held.get(&id) else { continue };
            let message = &held.entry.message;
            let follows = self.holds(&message.envelope.previous);
            let since = if follows || may_get_previous(message) { now } else { held.since };
            // An earlier message of the same flow may wait for another one.
            let is_first = !self.holds_earlier(message);
            if since == now || now.since(since) < MAX_WAIT_MS && !is_first {
                let check_at = now.after(if is_first { CHECK_MS } else { MIN_WAIT_MS });
                self.checks.insert((check_at, id));
                if let Some(held) = self.held.get_mut(&id) {
                    (held.since, held.check_at) = (since, check_at);
                }
            } else {
                due.extend(self.take(&id));
            }
        }
        due
    }

    /// Whether an earlier message of the same publisher and topic waits.
    pub(super) fn holds_earlier(&self, message: &Message) -> bool {
        self.first_of(flow_key(message)).is_some_and(|(first, _)| first < message.envelope.number)
    }

    /// The first message of a publisher and topic that waits.
    fn first_of(&self, key: FlowKey) -> Option<(u64, MessageId)> {
        let (flow, number, id) = self.by_number.range((key.clone(), 0, MessageId::NONE)..).next()?;
        (*flow == key).then_some((*number, *id))
    }

    /// The first message of a publisher and topic isn't held any more: the next one needn't wait for it.
    fn check_next(&mut self, key: FlowKey) {
        let Some((_, id)) = self.first_of(key) else { return };
        let Some(held) = self.held.get_mut(&id) else { return };
        self.checks.remove(&(held.check_at, id));
        held.check_at = held.held_at.after(MIN_WAIT_MS);
        self.checks.insert((held.check_at, id));
    }

    /// Takes a message that is held back.
    pub(super) fn take(&mut self, id: &MessageId) -> Option<Entry> {
        let entry = self.remove(id)?;
        let previous = entry.message.envelope.previous;
        if let Some(successors) = self.successors.get_mut(&previous) {
            successors.retain(|successor| successor != id);
            if successors.is_empty() {
                self.successors.remove(&previous);
            }
        }
        Some(entry)
    }

    fn remove(&mut self, id: &MessageId) -> Option<Entry> {
        let held = self.held.remove(id)?;
        self.checks.remove(&(held.check_at, *id));
        let (key, number) = (flow_key(&held.entry.message), held.entry.message.envelope.number);
        self.by_number.remove(&(key.clone(), number, *id));
        if self.first_of(key.clone()).is_some_and(|(first, _)| number <= first) {
            self.check_next(key);
        }
        self.held_bytes -= held.entry.message.bytes();
        if let Some(bytes) = self.held_bytes_from.get_mut(&held.from) {
            *bytes -= held.entry.message.bytes();
        }
        Some(held.entry)
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.checks.first().map(|(at, _)| *at)
    }

    /// Bytes of the messages held back.
    pub(super) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// Bytes of everything here.
    pub(super) fn memory(&self) -> u64 {
        self.held_bytes + self.flow_bytes
    }
}
