//! Checks the promise of completeness for one application, from nothing but what the application is told.
//!
//! - While its subscription says that it is current, it has each message that was accepted long enough ago, or it got a
//!   gap for it.
//! - One [`Response`] has no message twice, and each sender's messages in order.
//! - It gets no *history*, that is, no message that was accepted well before its first position.
//! - Each gap has a cause, and the gaps together count no more messages than the application lacks.

mod hearsay;
mod history;
mod gaps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use gaps::Gap;
use hearsay::Hearsay;
use history::Beginning;

use super::connection::Connection;
use super::ground_truth::{CURRENT_MS, GroundTruth, MessageIndex};
use super::network::Host;
use super::process_set::ProcessSet;
use super::response::{Arrival, Response};

/// What an application has seen since it last subscribed.
#[derive(Default)]
struct Subscription {
    /// The index of its first gap in [`Checker::gaps`].
    first_gap: usize,
    /// Whether the clock was set ahead before it resumed, so that it may ask for more than the mesh has ever had.
    asks_too_early: bool,
    /// When it resumed at a position that is only a time, until it gets the gap for that.
    resumed_by_time_at: Option<u64>,
}

/// The checker of one application.
pub(super) struct Checker {
    pub(super) name: String,
    pub(super) topics: &'static [&'static str],
    pub(super) has_sidecar: bool,
    /// Whether the subscription says that it is current.
    pub(super) is_current: bool,
    pub(super) delivered: BTreeSet<MessageIndex>,
    /// Each message that it got, and when.
    pub(super) arrivals: Vec<(MessageIndex, u64)>,
    pub(super) gaps: Vec<Gap>,
    /// The messages that these gaps cover.
    reported: BTreeSet<MessageIndex>,
    /// How many of [`GroundTruth::accepted`] have been checked.
    checked: usize,
    /// Those of them that are checked again, because they [may be with a newcomer](GroundTruth::is_with_unheard_pair).
    pub(super) postponed: Vec<MessageIndex>,
    /// When it was last current in a settled mesh, or 0.
    settled_at: u64,
    subscription: Subscription,
    response: Response,
    beginning: Option<Beginning>,
    /// Whether the application has had a position with counts. One without them is only a time.
    has_counts: bool,
    /// The topics on which it got a message that had overtaken another. Its position does not include such a message.
    /// Each has the time of the last one.
    overtaking_topics: BTreeMap<&'static str, u64>,
    /// What `overtaking_topics` held when it last resumed. On these topics, the subscription can't tell a message that
    /// it has had from a lost one.
    ambiguous_topics: BTreeSet<&'static str>,
    /// The daemon that last served it.
    daemon: Option<Host>,
    /// When that daemon accepted its subscription, or its feed.
    session_at: u64,
    heard: Hearsay,
    /// The processes that its present daemon has heard of.
    heard_by_daemon: ProcessSet,
}

impl Checker {
    /// `max_flows` is the size of the table with which its subscriptions recognise messages.
    pub(super) fn new(name: String, topics: &'static [&'static str], max_flows: usize) -> Self {
        Self {
            name,
            topics,
            has_sidecar: false,
            is_current: false,
            delivered: BTreeSet::new(),
            arrivals: Vec::new(),
            gaps: Vec::new(),
            reported: BTreeSet::new(),
            checked: 0,
            postponed: Vec::new(),
            settled_at: 0,
            subscription: Subscription::default(),
            response: Response::new(max_flows),
            beginning: None,
            has_counts: false,
            overtaking_topics: BTreeMap::new(),
            ambiguous_topics: BTreeSet::new(),
            daemon: None,
            session_at: 0,
            heard: Hearsay::default(),
            heard_by_daemon: ProcessSet::EMPTY,
        }
    }

    /// Records the application's present daemon, and what that has heard of.
    pub(super) fn hear(&mut self, connection: &Connection, now: u64) {
        self.daemon = connection.daemon().or(self.daemon);
        self.session_at = connection.started_at;
        self.heard.add(connection.heard, now);
        self.heard_by_daemon = connection.heard;
    }

    /// The process of the daemon that last served it.
    fn process(&self, truth: &GroundTruth) -> ProcessSet {
        self.daemon.map_or(ProcessSet::EMPTY, |daemon| truth.latest_process(daemon))
    }

    fn assert_owed_no_gap(&self, now: u64) {
        let is_owed = self.subscription.resumed_by_time_at.is_some();
        assert!(!is_owed, "{now}: {} has resumed at a time, and got no gap", self.name);
    }

    /// The application gets a message that has overtaken an earlier one from the same daemon.
    pub(super) fn handle_overtaking(&mut self, topic: &'static str, now: u64) {
        self.overtaking_topics.insert(topic, now);
    }

    /// The application resumes at a position that includes every message that it got.
    pub(super) fn handle_exact_resumption(&mut self) {
        self.overtaking_topics.clear();
        self.ambiguous_topics.clear();
    }

    /// The application resumes at a position that may leave out messages that have overtaken others.
    pub(super) fn handle_inexact_resumption(&mut self) {
        self.ambiguous_topics = self.overtaking_topics.keys().copied().collect();
    }

    pub(super) fn handle_message(&mut self, index: MessageIndex, now: u64, truth: &mut GroundTruth) {
        self.assert_owed_no_gap(now);
        self.check_completeness(now, truth);
        let name = &self.name;
        let message = &truth.messages[index];
        assert!(self.topics.contains(&message.topic), "{now}: {name} gets a foreign message: {index} {message:?}");
        let may_be_uncounted = self.may_have_lost_retirement(message, truth) || truth.has_too_many_origins();
        let is_unwanted = self.is_history(message) && !may_be_uncounted;
        assert!(!is_unwanted, "{now}: {name} gets history: {index} {message:?}");
        let arrival = Arrival { at: now, daemon: self.process(truth), session_at: self.session_at };
        if let Err(fault) = self.response.insert(index, arrival, truth) {
            panic!("{now}: {name} gets {fault}: {index} {:?}", truth.messages[index]);
        }
        truth.handle_delivered(index, now);
        self.delivered.insert(index);
        self.arrivals.push((index, now));
    }

    /// The application stops reading for a while.
    pub(super) fn handle_pause(&mut self, now: u64, truth: &mut GroundTruth) {
        self.handle_not_current(now, truth);
        self.response.has_paused = true;
    }

    /// The subscription says that it is current.
    pub(super) fn handle_current(&mut self, now: u64, truth: &mut GroundTruth) {
        self.assert_owed_no_gap(now);
        self.check_completeness(now, truth);
        self.is_current = true;
        self.narrow_history(truth);
        self.check_completeness(now, truth);
    }

    /// The subscription says that it is not current.
    pub(super) fn handle_not_current(&mut self, now: u64, truth: &mut GroundTruth) {
        self.check_completeness(now, truth);
        self.is_current = false;
    }

    /// If the subscription says that it is current, checks the accepted messages that are old enough by now.
    pub(super) fn check_completeness(&mut self, now: u64, truth: &mut GroundTruth) {
        let Some(beginning) = self.beginning else { return };
        if !self.is_current {
            return;
        }
        if truth.settled_at == now {
            self.settled_at = now;
            // Being current says nothing about the messages that recent ones have overtaken.
            self.overtaking_topics.retain(|_, at| now <= *at + CURRENT_MS);
        }
        for index in std::mem::take(&mut self.postponed) {
            self.check_owed_message(index, now, truth);
        }
        while let Some(&index) = truth.accepted.get(self.checked) {
            let message = &truth.messages[index];
            if truth.noticed_by(message.accepted_at.unwrap()) >= now {
                return;
            }
            self.checked += 1;
            let is_owed = self.topics.contains(&message.topic) && message.sent_at.unwrap() > beginning.at;
            if is_owed {
                self.check_owed_message(index, now, truth);
            }
        }
    }

    fn check_owed_message(&mut self, index: MessageIndex, now: u64, truth: &mut GroundTruth) {
        if self.delivered.contains(&index) {
            truth.coverage.delivered += 1;
            return;
        }
        let message = &truth.messages[index];
        if self.reported.contains(&index) || self.gaps.iter().any(|gap| gap.covers_hidden(message)) {
            truth.coverage.reported += 1;
            return;
        }
        if truth.is_with_unheard_pair(index, self.heard.by(now.saturating_sub(CURRENT_MS))) {
            self.postponed.push(index);
            return;
        }
        let Some(exemption) = truth.exemption(index, self.heard.all()) else {
            panic!("{now}: {} is current, and lacks {index} {message:?}. Its gaps: {:?}", self.name, self.gaps);
        };
        if super::trace_level() > 0 {
            eprintln!("{now:>7} {} may lack message {index}: {exemption:?}", self.name);
        }
        truth.coverage.exempt += 1;
    }

    /// The subscription ends. Checks the counts of its gaps, for each topic and for all topics together.
    pub(super) fn handle_end(&mut self, now: u64, truth: &mut GroundTruth) {
        self.handle_not_current(now, truth);
        if !self.response.has_gone_back() && !self.may_feed_have_gone_back(truth) {
            for topic in self.topics {
                self.check_gap_counts(&[*topic], now, truth);
            }
            self.check_gap_counts(self.topics, now, truth);
        }
        self.response = self.response.next();
        self.subscription = Subscription { first_gap: self.gaps.len(), ..Subscription::default() };
    }

    /// Whether a flow may have begun again in the feed of its sidecar, which has a table of its own. Positions that are cut
    /// short bring the repeats for that. The feed's next gap may then count messages that were delivered.
    fn may_feed_have_gone_back(&self, truth: &GroundTruth) -> bool {
        self.has_sidecar && truth.has_too_many_origins() && truth.flows() > truth.tables.subscriber.flows
    }

    /// The application goes back to its first position, and must get everything again. That position knows nothing of the
    /// processes that the application has met since.
    pub(super) fn rewind(&mut self) {
        if let Some(beginning) = self.beginning {
            self.heard.forget_after(beginning.given_at);
        }
        self.postponed.clear();
        self.delivered.clear();
        self.gaps.clear();
        self.reported.clear();
        self.checked = 0;
        self.settled_at = 0;
        self.subscription = Subscription::default();
        self.has_counts = false;
    }

    /// How many lost messages its gaps have counted.
    pub(super) fn missed(&self) -> u64 {
        self.gaps.iter().map(|gap| gap.missed).sum()
    }
}
