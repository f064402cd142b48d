//! A daemon that had no neighbours for a while, since its machine slept or its network was down. It compares its log with
//! the newest messages of the first neighbour that returns.

use super::history::History;
use super::links::{LinkId, LinkSet};
use super::log::Message;
use super::{Engine, LinkOutboxes};
use crate::time::Millis;

/// How long to compare, at most.
const MAX_COMPARISON_MS: u64 = 5_000;

/// The newest messages of a neighbour, beside this daemon's.
#[derive(Debug)]
pub(super) struct Comparison {
    /// When it is given up.
    pub(super) until: Millis,
    /// Whether any of them is known.
    knows_some: bool,
    /// The others, newest first, and their bytes.
    missed: Vec<Message>,
    bytes: u64,
}

impl Comparison {
    pub(super) fn new(now: Millis) -> Self {
        Self { until: now.after(MAX_COMPARISON_MS), knows_some: false, missed: Vec::new(), bytes: 0 }
    }

    /// Adds the next message.
    pub(super) fn add(&mut self, message: Message, is_known: bool) {
        if is_known {
            self.knows_some = true;
        } else {
            self.bytes += message.bytes();
            self.missed.push(message);
        }
    }

    /// Whether to read on: nothing is known yet, and what is missed is less than `max_bytes`.
    pub(super) fn is_open(&self, max_bytes: u64) -> bool {
        !self.knows_some && self.bytes < max_bytes
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Engine {
    /// A neighbour's newest messages are here. If this daemon knows none of them and there are more, fetching those one by
    /// one would hold up new ones.
    pub(super) fn finish_comparison(
        &mut self,
        comparison: Comparison,
        has_more: bool,
        link: LinkId,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        self.history.finish();
        if !comparison.knows_some && has_more {
            return self.begin_anew(now);
        }
        for message in comparison.missed.into_iter().rev() {
            self.missing.give_up((message.tenant, message.id));
            if self.log.seen(&message.id).is_none() {
                let _is_accepted = self.accept(message, LinkSet::from_iter([link]), Some(link), now, out);
            }
        }
    }

    /// Forgets everything, and begins as after a start. Subscriptions end, and their clients resume them.
    fn begin_anew(&mut self, now: Millis) {
        self.log.clear(now);
        (self.order, self.missing, self.assemblies) = Default::default();
        self.history = History::new(true, now);
        self.history.handle_link(now);
        self.links.begin_anew(self.log.start());
        self.deliveries.clear();
        self.unconfirmed_since.clear();
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        self.confirmations.extend(unconfirmed.into_keys().map(|id| (id, false)));
        self.has_begun_anew = true;
    }

    /// Whether this daemon has lost its log since the last call, so that all subscriptions must begin again.
    pub fn poll_new_beginning(&mut self) -> bool {
        std::mem::take(&mut self.has_begun_anew)
    }
}
