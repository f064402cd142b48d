//! Within one subscription, an application gets each message once, and the accepted messages of one sender in order. Over
//! HTTP, a subscription is one response, however often the sidecar changes its feed.

use std::collections::BTreeMap;

use super::ground_truth::{GroundTruth, MessageIndex};
use super::process_set::ProcessSet;

/// A session holds a message back for this long at most, before one of its ends gives up.
const MAX_TRANSIT_MS: u64 = 15_000;

/// When an application got a message, and from which daemon process.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) at: u64,
    pub(super) daemon: ProcessSet,
}

/// The messages that an application has got since it last subscribed.
pub(super) struct Response {
    arrivals: BTreeMap<MessageIndex, Arrival>,
    /// The newest message of each sender.
    newest: BTreeMap<u64, MessageIndex>,
    /// The nonce and the last arrival of each flow, the latest at the end. Each nonce has one topic.
    flows: Vec<(u64, Arrival)>,
    /// The flows that the table may have evicted, each with its newest message until then.
    forgotten: BTreeMap<u64, MessageIndex>,
    has_gone_back: bool,
    /// The size of the subscriber's table of flows.
    max_flows: usize,
    /// Whether the application has paused, so that its messages may have waited for any time.
    pub(super) has_paused: bool,
}

impl Response {
    pub(super) fn new(max_flows: usize) -> Self {
        Self {
            arrivals: BTreeMap::new(),
            newest: BTreeMap::new(),
            flows: Vec::new(),
            forgotten: BTreeMap::new(),
            has_gone_back: false,
            max_flows,
            has_paused: false,
        }
    }

    /// The next response of the same application.
    pub(super) fn next(&self) -> Self {
        Self::new(self.max_flows)
    }

    /// Notes a message, and says what is wrong with it.
    pub(super) fn insert(
        &mut self,
        index: MessageIndex,
        arrival: Arrival,
        truth: &mut GroundTruth,
    ) -> Result<(), String> {
        let message = &truth.messages[index];
        // Beyond a full table, a subscriber can't recognise a message. That is a limit of the promise.
        if self.may_have_evicted(message.publisher, arrival) {
            self.forgotten.insert(message.publisher, self.newest[&message.sender]);
        }
        let has_full_table = self.forgotten.get(&message.publisher).is_some_and(|newest| index <= *newest);
        self.has_gone_back |= has_full_table;
        self.flows.retain(|(nonce, _)| *nonce != message.publisher);
        self.flows.push((message.publisher, arrival));
        truth.coverage.beyond_full_table += u64::from(self.forgotten.contains_key(&message.publisher));

        if let Some(first) = self.arrivals.insert(index, arrival) {
            let is_excused = has_full_table && !self.is_logged_twice(first, arrival, truth);
            return if is_excused { Ok(()) } else { Err(format!("a message twice, first at {}", first.at)) };
        }
        let newest = self.newest.entry(message.sender).or_insert(index);
        *newest = index.max(*newest);
        // A message that was given up has no place among those of a later nonce.
        let has_place = message.accepted_at.is_some() || message.publisher == truth.messages[*newest].publisher;
        if *newest > index && has_place && !has_full_table {
            return Err(format!("a message out of order, after {newest}"));
        }
        Ok(())
    }

    /// Whether a flow has begun again in its middle. The subscriber may then take messages that it has had for lost ones.
    pub(super) fn has_gone_back(&self) -> bool {
        self.has_gone_back
    }

    /// Whether it has had more flows than the subscriber's table holds.
    pub(super) fn has_overflowed(&self) -> bool {
        self.flows.len() > self.max_flows
    }

    /// Whether the table, which evicts the flow that was used least recently, may have lost this one.
    fn may_have_evicted(&self, nonce: u64, arrival: Arrival) -> bool {
        let Some(index) = self.flows.iter().position(|(flow, _)| *flow == nonce) else { return false };
        let later_flows = self.flows.len() - index - 1;
        // Another daemon sends repeats. The application doesn't see them, but they count as uses of their flows.
        let may_be_reordered = self.flows[index].1.daemon != arrival.daemon && self.flows.len() > self.max_flows;
        later_flows >= self.max_flows || (later_flows > 0 && may_be_reordered)
    }

    /// Whether one daemon has delivered a message again after it had left its history, although it knew the flow.
    fn is_logged_twice(&self, first: Arrival, second: Arrival, truth: &GroundTruth) -> bool {
        let had_expired = second.at - first.at > truth.retention.ms.saturating_add(MAX_TRANSIT_MS);
        had_expired && first.daemon == second.daemon && !self.has_paused && truth.tables.daemon_flows.is_none()
    }
}
