//! After a subscription has resumed, it may get messages again that it has had, or lack some without a daemon knowing.
//! Both show in the numbers that a publisher gives to its messages on one topic, which are called a *flow*.
//!
//! For example, 4 was the last message of a flow. Then 4 is a repetition, 5 is new, and 8 needs a gap of three before
//! it.
//!
//! Times are milliseconds since 1970.

use lru::LruCache;

use crate::counts::Serial;
use crate::identity::{Incarnation, Topic};
use crate::message::PublisherId;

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
    /// The number that its origin gave it, if the daemon has sent that.
    pub(super) serial: Option<Serial>,
    /// Whether the subscription's position has counts. Without them, resuming brings old messages as a matter of
    /// course.
    pub(super) is_counted: bool,
}

/// What a subscription has had of one flow.
#[derive(Clone, Copy, Debug)]
struct Flow {
    /// Every number from this one up to `last` was delivered or reported.
    complete_from: u64,
    last: u64,
    /// The origin that counted `last`, if that is known.
    origin: Option<Incarnation>,
    delivered_at: u64,
    /// Whether a gap has come since `last` that may stand for messages of this flow.
    follows_gap: bool,
    /// Whether the numbers that are skipped after `last` are certainly lost. They are not before a subscription has
    /// been current: it may then get an old message whose successors its first position covers.
    are_skips_losses: bool,
}

impl Flow {
    /// How many messages are certainly lost between `last` and a later message.
    fn lost_before(&self, next: &Self) -> u32 {
        // A daemon that was frozen publishes what the publisher has long since repeated elsewhere. The messages between
        // that one and the next may have been delivered before the subscription resumed.
        let has_moved = self.origin.zip(next.origin).is_some_and(|(before, after)| before != after);
        if has_moved || !self.are_skips_losses {
            return 0;
        }
        u32::try_from(next.last - self.last - 1).unwrap_or(u32::MAX)
    }
}

/// An LRU cache of flows. The next message of an evicted flow counts as its first.
#[derive(Debug)]
pub(super) struct Flows {
    flows: LruCache<(PublisherId, Topic), Flow>,
    capacity: usize,
    known_since: u64,
    was_current: bool,
}

impl Flows {
    pub(super) fn new(capacity: usize, now: u64) -> Self {
        // A cache with a capacity would allocate all of it at once.
        Self { flows: LruCache::unbounded(), capacity, known_since: now, was_current: false }
    }

    /// Every message that was delivered after this time is recognised if it comes again.
    pub(super) fn known_since(&self) -> u64 {
        self.known_since
    }

    /// Notes that the subscription is current.
    pub(super) fn handle_current(&mut self) {
        self.was_current = true;
    }

    /// Notes a gap that came from upstream, so that the same messages are not reported again. None stands for any
    /// topic.
    pub(super) fn handle_gap(&mut self, gap_topic: Option<&Topic>, now: u64) {
        self.known_since = now;
        for ((_, topic), flow) in &mut self.flows {
            if gap_topic.is_none_or(|gap_topic| gap_topic == topic) {
                flow.follows_gap = true;
            }
        }
    }

    /// Notes a message, and returns how it follows those before it.
    pub(super) fn insert(&mut self, message: FlowMessage<'_>, now: u64) -> Novelty {
        let FlowMessage { publisher, topic, number, serial, is_counted } = message;
        let key = (publisher, topic.clone());
        // The flow as it would be if it began with this message.
        let restarted = Flow {
            complete_from: number,
            last: number,
            origin: serial.map(|serial| serial.origin),
            delivered_at: now,
            follows_gap: false,
            are_skips_losses: self.was_current || !is_counted,
        };
        let Some(flow) = self.flows.get_mut(&key) else {
            self.flows.put(key, restarted);
            self.evict_excess();
            return Novelty::New;
        };
        if number < flow.complete_from && is_counted {
            // It was neither delivered nor reported, and delivering it now would break the publisher's order. This one
            // gap stands for all earlier messages.
            flow.complete_from = 0;
            Novelty::Gap(0)
        } else if number <= flow.last {
            Novelty::Repeated
        } else if number - 1 == flow.last {
            *flow = Flow { complete_from: flow.complete_from, ..restarted };
            Novelty::New
        } else if flow.follows_gap {
            *flow = restarted;
            Novelty::New
        } else {
            let lost = flow.lost_before(&restarted);
            flow.last = number - 1;
            Novelty::Gap(lost)
        }
    }

    fn evict_excess(&mut self) {
        while self.flows.len() > self.capacity {
            let Some((_, evicted)) = self.flows.pop_lru() else { break };
            self.known_since = self.known_since.max(evicted.delivered_at);
        }
    }
}
