//! Checks the promise of completeness for one application, from nothing but what the application is told.
//!
//! - While its subscription says that it is current, it has each message that was accepted long enough ago, or it got a
//!   gap for it.
//! - One [`Response`] has no message twice, and each sender's messages in order.
//! - It gets no *history*, that is, no message that was accepted well before its first position.
//! - Each gap has a cause, and the gaps together count no more messages than the application lacks.

use std::collections::BTreeSet;

use overlay_protocol::control::START_DELAY_MS;

use super::connection::Connection;
use super::excuses::Separation;
use super::gap_causes::{Circumstances, GapCause};
use super::ground_truth::{CURRENT_MS, DELAY_MS, Gaps, GroundTruth, Message, MessageIndex};
use super::network::Host;
use super::process_set::ProcessSet;
use super::response::{Arrival, Response};

/// What the first position of an application means for the checks.
#[derive(Clone, Copy)]
struct Beginning {
    /// The application must get the messages that are sent after this time.
    at: u64,
    /// It must not get those that were accepted before this time.
    history_until: u64,
    /// That holds only for messages whose holders are all in this set. A daemon that has never heard of a process can't
    /// tell its old messages from new ones. So during a disturbance, the set shrinks to what the application's daemons
    /// have heard of.
    known_holders: ProcessSet,
    /// [`GroundTruth::doubtful_retirements`] at that time. The application's positions can rely only on later ones.
    doubtful_retirements: ProcessSet,
}

/// A gap that the application was told.
#[derive(Debug)]
pub(super) struct Gap {
    at: u64,
    /// None stands for all topics of the subscription.
    topic: Option<String>,
    /// How many messages were lost, or 0 if that is unknown.
    missed: u64,
    separation: Separation,
}

impl Gap {
    fn concerns(&self, topic: &str) -> bool {
        self.topic.as_deref().is_none_or(|own| own == topic)
    }

    /// The messages on its topics that were sent by a certain time.
    fn messages_sent_by(&self, sent_by: u64, truth: &GroundTruth) -> Vec<MessageIndex> {
        let is_meant =
            |message: &Message| self.concerns(message.topic) && message.sent_at.is_some_and(|at| at <= sent_by);
        (0..truth.messages.len()).filter(|index| is_meant(&truth.messages[*index])).collect()
    }

    /// Whether it came while only a daemon that was cut off could have this message.
    fn covers_hidden(&self, message: &Message) -> bool {
        let was_sent = message.sent_at.is_some_and(|at| at <= self.at);
        was_sent && self.concerns(message.topic) && self.separation.hides(message.holders)
    }
}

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
    /// When it was last current in a settled mesh, or 0.
    settled_at: u64,
    subscription: Subscription,
    response: Response,
    beginning: Option<Beginning>,
    /// Whether the application has had a position with counts. One without them is only a time.
    has_counts: bool,
    /// The topics on which it got a message that had overtaken another. Its position does not include such a message.
    overtaking_topics: BTreeSet<&'static str>,
    /// What `overtaking_topics` held when it last resumed. On these topics, the subscription can't tell a message that
    /// it has had from a lost one.
    ambiguous_topics: BTreeSet<&'static str>,
    /// The daemon that last served it.
    daemon: Option<Host>,
    /// The processes that any of its daemons had heard of.
    heard: ProcessSet,
    /// The processes that its present daemon has heard of.
    heard_by_daemon: ProcessSet,
}

impl Checker {
    /// `max_flows` is the size of the table with which its subscriptions recognise messages.
    pub(super) fn new(name: String, topics: &'static [&'static str], max_flows: usize) -> Self {
        Self {
            name,
            topics,
            is_current: false,
            delivered: BTreeSet::new(),
            arrivals: Vec::new(),
            gaps: Vec::new(),
            reported: BTreeSet::new(),
            checked: 0,
            settled_at: 0,
            subscription: Subscription::default(),
            response: Response::new(max_flows),
            beginning: None,
            has_counts: false,
            overtaking_topics: BTreeSet::new(),
            ambiguous_topics: BTreeSet::new(),
            daemon: None,
            heard: ProcessSet::EMPTY,
            heard_by_daemon: ProcessSet::EMPTY,
        }
    }

    /// Records the application's present daemon, and what that has heard of.
    pub(super) fn hear(&mut self, connection: &Connection) {
        self.daemon = connection.daemon().or(self.daemon);
        self.heard.add(connection.heard);
        self.heard_by_daemon = connection.heard;
    }

    pub(super) fn is_cut_off_from_history(&self, truth: &GroundTruth) -> bool {
        self.daemon.is_some_and(|daemon| truth.is_cut_off_from_history(daemon))
    }

    /// The application gets its first position, from a feed that was last up to date at `up_to_date_at`. It has asked
    /// for `since_ms` of history.
    pub(super) fn handle_first_position(
        &mut self,
        up_to_date_at: u64,
        since_ms: u64,
        now: u64,
        truth: &mut GroundTruth,
    ) {
        // A daemon in doubt lets messages wait for their predecessors, and a new subscription gets those that overtake.
        let undisturbed_until = truth.disturbed_since.unwrap_or(now).min(truth.two_down_since.unwrap_or(now));
        let history_until = undisturbed_until.min(up_to_date_at).saturating_sub(since_ms + DELAY_MS);
        // The protocol sends no gap for the first moments of the history that is asked for.
        let at = now - since_ms.saturating_sub(START_DELAY_MS);
        let doubtful_retirements = truth.doubtful_retirements;
        self.beginning = Some(Beginning { at, history_until, known_holders: ProcessSet::ALL, doubtful_retirements });
        let is_own_history = |message: &&Message| self.topics.contains(&message.topic) && self.is_history(message);
        truth.coverage.history += truth.messages.iter().filter(is_own_history).count() as u64;
    }

    fn is_history(&self, message: &Message) -> bool {
        let Some(beginning) = self.beginning else { return false };
        let is_old = message.accepted_at.is_some_and(|at| at < beginning.history_until);
        is_old && message.holders.is_subset_of(beginning.known_holders)
    }

    /// Whether the mesh may have lost the retirement of a holder of this message, after the application's position had
    /// left that holder out. The message then comes as new, which is a limit of the promise.
    fn may_have_lost_retirement(&self, message: &Message, truth: &GroundTruth) -> bool {
        let Some(beginning) = self.beginning else { return false };
        message.holders.overlaps(truth.doubtful_retirements.without(beginning.doubtful_retirements))
    }

    /// The application has a position with counts. Only the first such position matters.
    pub(super) fn handle_counts(&mut self, truth: &GroundTruth) {
        if !self.has_counts {
            self.has_counts = true;
            self.narrow_history(truth);
        }
    }

    /// An application that began at a time has a position with counts, from a daemon that a cut has kept from the old
    /// messages. If these are its first counts, they end the filter by time before that daemon could fetch those
    /// messages. So it may get any history, which is a limit of the promise.
    pub(super) fn handle_counts_without_history(&mut self) {
        if self.has_counts {
            return;
        }
        self.has_counts = true;
        if let Some(beginning) = &mut self.beginning {
            beginning.known_holders = ProcessSet::EMPTY;
        }
    }

    /// The application is told that its daemon does not know its position. Messages that the mesh has lost may
    /// return later with a daemon that was away, and are then delivered as new. That is a limit of the promise.
    pub(super) fn handle_unknown_position(&mut self, truth: &GroundTruth) {
        self.narrow_history(truth);
    }

    fn narrow_history(&mut self, truth: &GroundTruth) {
        let Some(beginning) = &mut self.beginning else { return };
        if truth.disturbed_since.is_some() {
            beginning.known_holders = beginning.known_holders.intersection(self.heard_by_daemon);
        }
    }

    /// The application resumes at a position that is only a time. It must get a gap before anything else, which stands
    /// for all that was sent until now.
    pub(super) fn handle_resumption_by_time(&mut self, now: u64) {
        self.subscription.resumed_by_time_at = Some(now);
    }

    /// The application's position is only a time, and its clock was set ahead. So it may ask for that much more history.
    pub(super) fn handle_clock_set_ahead(&mut self, ahead_ms: u64) {
        if let Some(beginning) = &mut self.beginning {
            beginning.history_until = beginning.history_until.saturating_sub(ahead_ms);
        }
        self.subscription.asks_too_early |= ahead_ms > 0;
    }

    fn assert_owed_no_gap(&self, now: u64) {
        let is_owed = self.subscription.resumed_by_time_at.is_some();
        assert!(!is_owed, "{now}: {} has resumed at a time, and got no gap", self.name);
    }

    /// The application gets a message that has overtaken an earlier one from the same daemon.
    pub(super) fn handle_overtaking(&mut self, topic: &'static str) {
        self.overtaking_topics.insert(topic);
    }

    /// The application resumes at a position that includes every message that it got.
    pub(super) fn handle_exact_resumption(&mut self) {
        self.overtaking_topics.clear();
        self.ambiguous_topics.clear();
    }

    /// The application resumes at a position that may leave out messages that have overtaken others.
    pub(super) fn handle_inexact_resumption(&mut self) {
        self.ambiguous_topics.clone_from(&self.overtaking_topics);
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
        let daemon = self.daemon.map_or(ProcessSet::EMPTY, |daemon| truth.latest_process(daemon));
        if let Err(fault) = self.response.insert(index, Arrival { at: now, daemon }, truth) {
            panic!("{now}: {name} gets {fault}: {index} {:?}", truth.messages[index]);
        }
        self.delivered.insert(index);
        self.arrivals.push((index, now));
    }

    pub(super) fn handle_gap(&mut self, topic: Option<String>, missed: u64, now: u64, truth: &mut GroundTruth) {
        self.check_completeness(now, truth);
        let gap = Gap { at: now, topic, missed, separation: truth.separation(now) };
        let lost = self.lost_messages(&gap, truth);
        if let Some(resumed_at) = self.subscription.resumed_by_time_at.take() {
            self.reported.extend(gap.messages_sent_by(resumed_at, truth));
        } else {
            assert!(self.has_cause(&gap, &lost, truth), "{now}: {} gets a gap without a cause: {gap:?}", self.name);
        }
        // A feed with short positions gets messages again. A reader that may have forgotten one gets a gap in its place.
        if missed == 0 && truth.has_too_many_origins() && self.response.has_overflowed() {
            let replaced = gap.messages_sent_by(now, truth).into_iter().find(|index| self.still_lacks(*index, truth));
            self.reported.extend(replaced);
        }
        assert!(self.topics.iter().any(|topic| gap.concerns(topic)), "{now}: {} gets a foreign {gap:?}", self.name);
        truth.coverage.gaps += 1;
        if missed > 0 {
            truth.coverage.counted_gaps += 1;
        }
        self.reported.extend(lost);
        self.gaps.push(gap);
    }

    /// Whether it is owed an accepted message, and has had neither that nor a gap for it.
    fn still_lacks(&self, index: MessageIndex, truth: &GroundTruth) -> bool {
        let message = &truth.messages[index];
        let is_after_beginning = self.beginning.is_some_and(|beginning| message.sent_at > Some(beginning.at));
        let is_owed = is_after_beginning && message.accepted_at.is_some() && self.topics.contains(&message.topic);
        is_owed && !self.delivered.contains(&index) && !self.reported.contains(&index)
    }

    /// The messages that a gap stands for.
    fn lost_messages(&self, gap: &Gap, truth: &GroundTruth) -> Vec<MessageIndex> {
        let filled_since = truth.log_filled_since();
        let is_lacking = |index: &usize| gap.concerns(truth.messages[*index].topic) && !self.delivered.contains(index);
        let may_be_lost = |index: &usize| {
            let is_evicted_at = |daemon| truth.may_be_evicted_at_start(*index, daemon, filled_since);
            truth.loss(*index, filled_since, self.heard_by_daemon, gap.at).is_some()
                || self.daemon.is_some_and(is_evicted_at)
        };
        (0..truth.messages.len()).filter(is_lacking).filter(may_be_lost).collect()
    }

    /// Why a gap may come in a scenario with any faults.
    fn cause(&self, gap: &Gap, lost: &[MessageIndex], truth: &GroundTruth) -> Option<GapCause> {
        let concerns = |topic: &str| self.topics.contains(&topic) && gap.concerns(topic);
        let is_news = |message: &Message| {
            let is_recent = message.sent_at.is_some_and(|at| at + CURRENT_MS >= self.settled_at);
            concerns(message.topic)
                && is_recent
                && (!self.is_history(message) || self.may_have_lost_retirement(message, truth))
        };
        truth.gap_cause(&Circumstances {
            concerns: &concerns,
            may_be_for_all: gap.topic.is_none() || self.topics.len() == 1,
            at: gap.at,
            since: self.settled_at,
            follows_gap_for_all: self.gaps.iter().any(|gap| gap.topic.is_none() && gap.at >= self.settled_at),
            lacks_lost_message: lost.iter().any(|index| is_news(&truth.messages[*index])),
            has_had_overtaker: self.overtaking_topics.iter().any(|topic| concerns(topic)),
        })
    }

    fn has_cause(&self, gap: &Gap, lost: &[MessageIndex], truth: &GroundTruth) -> bool {
        if truth.gaps == Gaps::Allowed {
            let cause = self.cause(gap, lost, truth);
            if super::trace_level() > 0 {
                eprintln!("{:>7} {} may get that gap: {cause:?}", gap.at, self.name);
            }
            return cause.is_some() || self.subscription.asks_too_early;
        }
        if truth.allows_gap(|topic| self.topics.contains(&topic) && gap.concerns(topic)) {
            return true;
        }
        if gap.missed > 0 {
            return false;
        }
        // After a cut, a message that had overtaken another can come again behind its successors. A gap then comes in
        // its place, which is a limit of the promise.
        let is_ambiguous = gap.topic.as_deref().is_some_and(|topic| self.ambiguous_topics.contains(topic));
        (is_ambiguous && truth.gaps == Gaps::AfterMoves) || self.subscription.asks_too_early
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
            self.overtaking_topics.clear();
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

    fn check_owed_message(&self, index: MessageIndex, now: u64, truth: &mut GroundTruth) {
        if self.delivered.contains(&index) {
            truth.coverage.delivered += 1;
            return;
        }
        let message = &truth.messages[index];
        if self.reported.contains(&index) || self.gaps.iter().any(|gap| gap.covers_hidden(message)) {
            truth.coverage.reported += 1;
            return;
        }
        let Some(exemption) = truth.exemption(index, self.heard) else {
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
        if !self.response.has_gone_back() {
            for topic in self.topics {
                self.check_gap_counts(&[*topic], now, truth);
            }
            self.check_gap_counts(self.topics, now, truth);
        }
        self.response = self.response.next();
        self.subscription = Subscription { first_gap: self.gaps.len(), ..Subscription::default() };
    }

    /// Checks that the subscription's gaps within these topics never count more messages than the application lacks.
    fn check_gap_counts(&self, topics: &[&str], now: u64, truth: &GroundTruth) {
        let gaps = &self.gaps[self.subscription.first_gap..];
        let mut missed = 0;
        for gap in gaps {
            let is_within_topics = match gap.topic.as_deref() {
                Some(topic) => topics.contains(&topic),
                None => topics == self.topics,
            };
            if is_within_topics {
                missed += gap.missed;
                let lost = self.count_lacking(topics, gap.at, truth);
                assert!(missed <= lost, "{now}: {} is told of {missed} losses, but has {lost}: {gaps:?}", self.name);
            }
        }
    }

    /// How many messages on these topics the application lacks, of those that were sent by a certain time.
    fn count_lacking(&self, topics: &[&str], sent_by: u64, truth: &GroundTruth) -> u64 {
        let mut lacking = 0;
        for (index, message) in truth.messages.iter().enumerate() {
            let was_sent = topics.contains(&message.topic) && message.sent_at.is_some_and(|at| at <= sent_by);
            if was_sent && !self.delivered.contains(&index) && !self.is_history(message) {
                lacking += 1;
            }
        }
        lacking
    }

    /// The application goes back to its first position, and must get everything again.
    pub(super) fn rewind(&mut self) {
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

#[cfg(test)]
mod tests {
    use overlay_protocol::message::MessageId;

    use super::super::ground_truth::Retention;
    use super::*;

    const RETENTION: Retention = Retention { ms: 30_000, ..Retention::UNLIMITED };

    /// An application that began at 0, and lacks a message that two daemons accepted at 10 s.
    fn lacking_one() -> (Checker, GroundTruth) {
        let mut truth = GroundTruth::new(Gaps::Allowed);
        for daemon in [0, 1] {
            let process = truth.handle_start(daemon, RETENTION, 0);
            truth.heard_by_survivors.add(process);
        }
        let mut checker = Checker::new("it".to_owned(), &["news"], usize::MAX);
        checker.handle_first_position(0, 0, 0, &mut truth);
        let index = truth.add_message("news", 1, 16);
        truth.handle_sent(index, 10_000);
        truth.handle_confirmed(MessageId([0; 32]), 0, Some(1));
        truth.handle_accepted(index, MessageId([0; 32]), 10_000);
        (checker, truth)
    }

    fn reported_by_gap_at(at: u64) -> u64 {
        let (mut checker, mut truth) = lacking_one();
        // It may be for another message.
        truth.handle_given_up("news", at);
        checker.handle_gap(None, 0, at, &mut truth);
        checker.handle_current(60_000, &mut truth);
        truth.coverage.reported
    }

    #[test]
    fn a_gap_stands_for_a_message_that_has_expired() {
        assert_eq!(reported_by_gap_at(40_000), 1);
    }

    #[test]
    #[should_panic(expected = "gets a gap without a cause")]
    fn even_with_any_faults_a_gap_needs_a_cause_on_its_own_topic() {
        let (mut checker, mut truth) = lacking_one();
        truth.handle_given_up("prices", 15_000);
        checker.handle_gap(None, 0, 20_000, &mut truth);
    }

    #[test]
    #[should_panic(expected = "is current, and lacks")]
    fn a_gap_does_not_stand_for_a_message_that_is_lost_only_later() {
        reported_by_gap_at(39_999);
    }

    fn reported_after_resuming_by_time(at: u64) -> u64 {
        let (mut checker, mut truth) = lacking_one();
        checker.handle_resumption_by_time(at);
        checker.handle_gap(None, 0, 15_000, &mut truth);
        checker.handle_current(25_000, &mut truth);
        truth.coverage.reported
    }

    #[test]
    fn the_gap_for_a_time_stands_for_earlier_messages() {
        assert_eq!(reported_after_resuming_by_time(10_000), 1);
    }

    #[test]
    #[should_panic(expected = "is current, and lacks")]
    fn the_gap_for_a_time_stands_for_no_later_message() {
        reported_after_resuming_by_time(9_999);
    }
}
