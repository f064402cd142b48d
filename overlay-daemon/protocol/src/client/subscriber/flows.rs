//! After a subscription has resumed, it may get messages again that it has had, or lack some without a daemon knowing.
//! Both show in the numbers that a publisher gives to its messages on one topic, which are called a *flow*.
//!
//! For example, 4 was the last message of a flow. Then 4 is a repetition, 5 is new, and 8 needs a gap of three before
//! it.

use lru::LruCache;

use crate::counts::Serial;
use crate::identity::{Incarnation, Topic};
use crate::message::PublisherId;

/// What a flow takes in [`Flows`] besides the text of its topic, with its share of a table that doubles.
const FLOW_BYTES: usize = 176;

/// How a message follows those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Novelty {
    New,
    Repeated,
    /// A gap of at least this many messages is due on its topic. Report it, and then insert the message again.
    Gap(u32),
}

/// The place of a message in its flow.
#[derive(Clone, Copy, Debug)]
pub(super) struct FlowMessage<'a> {
    pub(super) publisher: PublisherId,
    pub(super) topic: &'a Topic,
    /// The number that its publisher gave it.
    pub(super) number: u64,
    /// See [`Envelope::skips`](crate::message::Envelope::skips).
    pub(super) skips: u32,
    /// The number that its origin gave it, if the daemon has sent that.
    pub(super) serial: Option<Serial>,
    /// Whether the subscription's position has counts.
    pub(super) is_counted: bool,
}

/// What a subscription has had of one flow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flow {
    /// Every number from this one up to `last` was delivered, reported, or given up by its publisher.
    pub(super) complete_from: u64,
    pub(super) last: u64,
    /// The origin that counted `last`, if that is known.
    pub(super) origin: Option<Incarnation>,
    /// Whether a gap has come since `last` that may stand for messages of this flow.
    pub(super) follows_gap: bool,
    /// Whether the numbers that are skipped after `last` are certainly lost. They are not before a subscription has
    /// been current: it may then get an old message whose successors its first position covers.
    pub(super) are_skips_losses: bool,
}

impl Flow {
    /// The flow as it would be if it began with `message`. `was_current` says whether the subscription has been current.
    pub(super) fn begin(message: FlowMessage<'_>, was_current: bool) -> Self {
        Self {
            complete_from: message.number,
            last: message.number,
            origin: message.serial.map(|serial| serial.origin),
            follows_gap: false,
            are_skips_losses: was_current || !message.is_counted,
        }
    }

    /// Notes a further message, and returns how it follows those before it. `restarted` is from [`Self::begin`].
    pub(super) fn advance(&mut self, restarted: Self, message: FlowMessage<'_>) -> Novelty {
        let FlowMessage { number, skips, .. } = message;
        let last_owed = number.saturating_sub(1).saturating_sub(skips.into());
        if number < self.complete_from && !self.is_extra_history(message) {
            // It was neither delivered nor reported, and delivering it now would break the publisher's order. This one
            // gap stands for all earlier messages.
            self.complete_from = 0;
            Novelty::Gap(0)
        } else if number <= self.last {
            Novelty::Repeated
        } else if last_owed <= self.last {
            *self = Self { complete_from: self.complete_from, ..restarted };
            Novelty::New
        } else if self.follows_gap {
            *self = restarted;
            Novelty::New
        } else {
            let lost = self.lost_before(&restarted, last_owed);
            self.last = number - 1;
            Novelty::Gap(lost)
        }
    }

    /// Whether a message from before the flow's beginning is certainly older than the subscription wants. One that resumes
    /// without counts asks for a little more history than at first.
    ///
    /// A daemon sends a number only once it has logged all earlier ones of that origin. So if `last` has the same origin,
    /// its daemon had this message, and has skipped it for its age. Any other message may have been held up.
    fn is_extra_history(&self, message: FlowMessage<'_>) -> bool {
        !message.is_counted && message.serial.is_some_and(|serial| Some(serial.origin) == self.origin)
    }

    /// How many messages are certainly lost between `last` and a later message, up to the number `last_owed`.
    fn lost_before(&self, next: &Self, last_owed: u64) -> u32 {
        // A daemon that was frozen publishes what the publisher has long since repeated elsewhere. The messages between
        // that one and the next may have been delivered before the subscription resumed.
        let has_moved = self.origin.zip(next.origin).is_some_and(|(before, after)| before != after);
        if has_moved || !self.are_skips_losses {
            return 0;
        }
        u32::try_from(last_owed - self.last).unwrap_or(u32::MAX)
    }
}

/// An LRU cache of flows. The next message of an evicted flow counts as its first.
#[derive(Debug)]
pub(super) struct Flows {
    flows: LruCache<(PublisherId, Topic), Flow>,
    capacity: usize,
    bytes: usize,
    was_current: bool,
}

impl Flows {
    pub(super) fn new(capacity: usize) -> Self {
        // A cache with a capacity would allocate all of it at once.
        Self { flows: LruCache::unbounded(), capacity, bytes: 0, was_current: false }
    }

    /// The memory that the flows take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Notes that the subscription is current.
    pub(super) fn handle_current(&mut self) {
        self.was_current = true;
    }

    /// Notes a gap that came from upstream, so that the same messages are not reported again. None stands for any
    /// topic.
    pub(super) fn handle_gap(&mut self, gap_topic: Option<&Topic>) {
        for ((_, topic), flow) in &mut self.flows {
            if gap_topic.is_none_or(|gap_topic| gap_topic == topic) {
                flow.follows_gap = true;
            }
        }
    }

    /// Notes a message, and returns how it follows those before it.
    pub(super) fn insert(&mut self, message: FlowMessage<'_>) -> Novelty {
        let key = (message.publisher, message.topic.clone());
        let restarted = Flow::begin(message, self.was_current);
        if let Some(flow) = self.flows.get_mut(&key) {
            return flow.advance(restarted, message);
        }
        self.flows.put(key, restarted);
        self.bytes += flow_bytes(message.topic);
        if self.flows.len() > self.capacity
            && let Some(((_, topic), _)) = self.flows.pop_lru()
        {
            self.bytes -= flow_bytes(&topic);
        }
        Novelty::New
    }
}

fn flow_bytes(topic: &Topic) -> usize {
    FLOW_BYTES + topic.as_str().len()
}
