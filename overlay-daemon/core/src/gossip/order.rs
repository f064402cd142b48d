//! Puts each publisher's messages on a topic in order.
//!
//! Every message names the one before it ([`Envelope::previous`]), and is delivered once that one was. A chain of hashes
//! can't be jumped: an invented message stands beside the real ones and pushes none of them aside.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;

use super::message::Message;
use crate::identity::{Incarnation, TenantId, Topic};
use crate::message::{Envelope, MessageId, PublisherId};
use crate::time::Millis;

/// A message that was published so long before a later one was delivered is too late.
const LATE_MS: u64 = 500;
/// Messages of a publisher on a topic that may be missing between two, and so many more for each millisecond between
/// them. A message with a higher number is an invention: subscribers would take what really follows for old.
const MAX_MISSED: (u64, u64) = (10_000, 100);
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
    last: MessageId,
    number: u64,
    /// The origin that counted the last message.
    origin: Incarnation,
    /// Messages with a lower number that were published before this are too late. A number alone proves nothing: a peer
    /// may have invented it.
    late_before: Millis,
}

/// When a message may be delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Now,
    /// After the message before it. `missed` of them are missing; None if no earlier one is known.
    Later {
        missed: Option<u64>,
    },
    /// Never: later messages were delivered, or its number can't be right.
    Late,
}

/// A message that waits.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) message: Arc<Message>,
    /// The daemon that sent it.
    pub(super) from: Incarnation,
    pub(super) is_pushed: bool,
    pub(super) since: Millis,
}

/// Messages that wait for an earlier one, and the last message of every publisher and topic.
#[derive(Debug)]
pub(super) struct Order {
    flows: LruCache<FlowKey, Flow>,
    flow_bytes: u64,
    waiting: BTreeMap<FlowKey, BTreeMap<(u64, MessageId), Held>>,
    held_bytes: BTreeMap<Incarnation, u64>,
    /// When a loss was last logged.
    lost_at: Option<Millis>,
}

fn flow_key(tenant: TenantId, envelope: &Envelope) -> FlowKey {
    (envelope.publisher, tenant, envelope.topic.clone())
}

fn flow_bytes(topic: &Topic) -> u64 {
    FLOW_BYTES + topic.as_str().len() as u64
}

impl Default for Order {
    fn default() -> Self {
        Self {
            flows: LruCache::sparse(MAX_FLOWS),
            flow_bytes: 0,
            waiting: BTreeMap::new(),
            held_bytes: BTreeMap::new(),
            lost_at: None,
        }
    }
}

impl Order {
    /// When a message may be delivered. `previous` is the number of the one before it, if the log knows that.
    pub(super) fn turn(&self, message: &Message, previous: Option<u64>, now: Millis) -> Turn {
        let Envelope { number, previous: previous_id, .. } = *message.envelope;
        let flow = self.flows.peek(&flow_key(message.tenant, &message.envelope));
        if flow.is_some_and(|flow| number <= flow.number && message.published_at < flow.late_before) {
            return Turn::Late;
        }
        let previous = previous.or(flow.filter(|flow| flow.last == previous_id).map(|flow| flow.number));
        match (previous.or((number == 1).then_some(0)), flow) {
            (Some(previous), _) if previous.checked_add(1) == Some(number) => Turn::Now,
            (Some(_), _) => Turn::Late,
            (None, None) => Turn::Later { missed: None },
            (None, Some(flow)) => {
                let missed = number.saturating_sub(flow.number).saturating_sub(1).max(1);
                let is_plausible = missed <= MAX_MISSED.0 + MAX_MISSED.1 * now.since(flow.late_before);
                if is_plausible { Turn::Later { missed: Some(missed) } } else { Turn::Late }
            }
        }
    }

    pub(super) fn handle_loss(&mut self, now: Millis) {
        self.lost_at = Some(now);
    }

    /// Whether messages were lost since the last one of this publisher and topic was delivered.
    pub(super) fn follows_loss(&self, message: &Message) -> bool {
        let flow = self.flows.peek(&flow_key(message.tenant, &message.envelope));
        flow.is_some_and(|flow| Some(flow.late_before) <= self.lost_at)
    }

    /// The origin that counted the message before this one, if that is the last one of its publisher and topic here.
    pub(super) fn origin_of_previous(&self, tenant: TenantId, envelope: &Envelope) -> Option<Incarnation> {
        let key = flow_key(tenant, envelope);
        let previous = (envelope.number.saturating_sub(1), envelope.previous);
        let held = self.waiting.get(&key).and_then(|waiting| waiting.get(&previous));
        let delivered = || self.flows.peek(&key).filter(|flow| flow.last == envelope.previous).map(|flow| flow.origin);
        held.map(|held| held.message.label.serial.origin).or_else(delivered)
    }

    /// A message is delivered: it is now the last of its flow.
    pub(super) fn handle_delivery(&mut self, message: &Message, now: Millis) {
        let key = flow_key(message.tenant, &message.envelope);
        let last = message.id;
        let number = message.envelope.number;
        let origin = message.label.serial.origin;
        if let Some(flow) = self.flows.get_mut(&key) {
            *flow = Flow { last, number, origin, late_before: flow.late_before.max(now.before(LATE_MS)) };
            return;
        }
        self.flow_bytes += flow_bytes(&key.2);
        // Those before it may still be under way.
        let late_before = if number == 1 { now.before(LATE_MS) } else { now.after(LATE_MS) };
        if let Some((evicted, _)) = self.flows.push(key, Flow { last, number, origin, late_before }) {
            self.flow_bytes -= flow_bytes(&evicted.2);
        }
        while self.flow_bytes > MAX_FLOW_BYTES
            && let Some((evicted, _)) = self.flows.pop_lru()
        {
            self.flow_bytes -= flow_bytes(&evicted.2);
        }
    }

    /// Whether a sender's message can be held back within `limit` bytes. Each sender may take as much as it leaves free
    /// (Choudhury and Hahne 1998), so that none takes all.
    pub(super) fn has_capacity(&self, from: Incarnation, bytes: u64, limit: u64) -> bool {
        self.held_bytes.get(&from).copied().unwrap_or(0) + bytes <= limit.saturating_sub(self.held_bytes())
    }

    pub(super) fn hold(&mut self, held: Held) {
        let message = &held.message;
        *self.held_bytes.entry(held.from).or_default() += message.bytes();
        let waiting = self.waiting.entry(flow_key(message.tenant, &message.envelope)).or_default();
        waiting.insert((message.envelope.number, message.id), held);
    }

    /// Ends the wait of a message.
    pub(super) fn release(&mut self, message: &Message) {
        let key = flow_key(message.tenant, &message.envelope);
        let Some(waiting) = self.waiting.get_mut(&key) else { return };
        let Some(held) = waiting.remove(&(message.envelope.number, message.id)) else { return };
        if waiting.is_empty() {
            self.waiting.remove(&key);
        }
        self.held_bytes.entry(held.from).and_modify(|bytes| *bytes -= message.bytes());
        self.held_bytes.retain(|_, bytes| *bytes > 0);
    }

    /// The messages that wait for this one.
    pub(super) fn successors(&self, message: &Message) -> Vec<Arc<Message>> {
        let number = message.envelope.number.saturating_add(1);
        let next = self.waiting_beside(message).map(|all| all.range((number, MessageId::NONE)..)).into_iter().flatten();
        let next = next.take_while(|((next, _), _)| *next == number).map(|(_, held)| &held.message);
        next.filter(|next| next.envelope.previous == message.id).cloned().collect()
    }

    /// The first message that waits of the same publisher and topic.
    pub(super) fn first_beside(&self, message: &Message) -> Option<&Held> {
        self.waiting_beside(message)?.values().next()
    }

    /// The last message that waits of the same publisher and topic.
    pub(super) fn last_beside(&self, message: &Message) -> Option<&Held> {
        self.waiting_beside(message)?.values().next_back()
    }

    fn waiting_beside(&self, message: &Message) -> Option<&BTreeMap<(u64, MessageId), Held>> {
        (!self.waiting.is_empty()).then(|| self.waiting.get(&flow_key(message.tenant, &message.envelope)))?
    }

    /// The first message that waits of each publisher and topic.
    pub(super) fn firsts(&self) -> impl Iterator<Item = &Held> {
        self.waiting.values().filter_map(|waiting| waiting.values().next())
    }

    /// Bytes of the messages held back.
    pub(super) fn held_bytes(&self) -> u64 {
        self.held_bytes.values().sum()
    }

    /// Bytes of everything here.
    pub(super) fn memory(&self) -> u64 {
        self.held_bytes() + self.flow_bytes
    }
}
