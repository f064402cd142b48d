//! Recognises repeated and missing messages by their publishers' numbers. Times are milliseconds since 1970.

use lru::LruCache;

use crate::counts::Serial;
use crate::identity::{Incarnation, Topic};
use crate::message::PublisherId;

/// How a message follows those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Novelty {
    New,
    Repeated,
    /// Report a gap of at least so many messages on its topic, and then insert the message again.
    Gap(u32),
}

/// The messages of one publisher on one topic.
#[derive(Clone, Copy, Debug)]
struct Flow {
    /// Every number from this one up to `last` was delivered or reported.
    sure_from: u64,
    last: u64,
    /// The origin that counted `last`, if that is known.
    origin: Option<Incarnation>,
    delivered_at: u64,
    /// Since `last`, a gap has come that may stand for messages of this flow.
    follows_gap: bool,
    /// Whether the numbers that are skipped after `last` are lost. Until a subscription is current, it may get old
    /// messages whose successors its first position covers.
    counts_missed: bool,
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

    /// Everything that was delivered after this time is recognised if it comes again.
    pub(super) fn known_since(&self) -> u64 {
        self.known_since
    }

    /// Notes that the subscription is current.
    pub(super) fn handle_current(&mut self) {
        self.was_current = true;
    }

    /// Notes a gap that came from upstream, so that the same messages are not reported again.
    pub(super) fn handle_gap(&mut self, topic: Option<&Topic>, now: u64) {
        self.known_since = now;
        for ((_, own), flow) in &mut self.flows {
            flow.follows_gap |= topic.is_none_or(|topic| topic == own);
        }
    }

    /// Notes a message. `is_counted` says whether the position has counts: without them, resuming brings old messages.
    pub(super) fn insert(
        &mut self,
        key: (PublisherId, Topic),
        (number, serial): (u64, Option<Serial>),
        is_counted: bool,
        now: u64,
    ) -> Novelty {
        let counts_missed = self.was_current || !is_counted;
        let origin = serial.map(|serial| serial.origin);
        let first =
            Flow { sure_from: number, last: number, origin, delivered_at: now, follows_gap: false, counts_missed };
        let Some(flow) = self.flows.get_mut(&key) else {
            self.flows.put(key, first);
            if self.flows.len() > self.capacity
                && let Some((_, evicted)) = self.flows.pop_lru()
            {
                self.known_since = self.known_since.max(evicted.delivered_at);
            }
            return Novelty::New;
        };
        if number < flow.sure_from && is_counted {
            // It was neither delivered nor reported, and delivering it now would break the publisher's order.
            flow.sure_from = 0;
            return Novelty::Gap(0);
        }
        if number <= flow.last {
            return Novelty::Repeated;
        }
        match number - flow.last - 1 {
            0 => *flow = Flow { sure_from: flow.sure_from, ..first },
            _ if flow.follows_gap => *flow = first,
            missed => {
                flow.last = number - 1;
                // A daemon that was frozen publishes what its publisher has long since repeated elsewhere. The messages
                // between those and this one may have been delivered before the subscription resumed.
                let has_moved = flow.origin.zip(origin).is_some_and(|(before, now)| before != now);
                return Novelty::Gap(if flow.counts_missed && !has_moved {
                    missed.try_into().unwrap_or(u32::MAX)
                } else {
                    0
                });
            }
        }
        Novelty::New
    }
}
