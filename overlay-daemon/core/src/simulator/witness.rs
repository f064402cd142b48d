//! Judges what one application sees: messages, gaps, and whether its subscription says that it is current.

use std::collections::{BTreeMap, BTreeSet};

use super::clock::Drift;
use super::excuses::Exemption;
use super::ledger::{DELAY_MS, Gaps, Ledger, Message, Serial};
use super::network::Heard;

/// The first position of an application.
#[derive(Clone, Copy)]
struct Beginning {
    at: u64,
    /// What was accepted before this time is history.
    horizon: u64,
    /// The processes that the daemon had heard of which gave it its first counts, and all at which it was current.
    /// Daemons that know nothing of a process, since all that did were gone or out of reach, can't tell its old messages
    /// from new ones.
    heard: Heard,
}

#[derive(Debug)]
pub(super) struct Gap {
    at: u64,
    /// None stands for all topics of the subscription.
    topic: Option<String>,
    missed: u64,
}

impl Gap {
    fn concerns(&self, topic: &str) -> bool {
        self.topic.as_deref().is_none_or(|own| own == topic)
    }
}

/// What an application has seen since it last subscribed.
#[derive(Default)]
struct Subscription {
    delivered: BTreeSet<Serial>,
    /// The last message of each publisher.
    last: BTreeMap<u64, Serial>,
    /// The index of its first gap.
    first_gap: usize,
    /// Its clock was set ahead before it resumed, so it may ask for more than the mesh has ever had.
    asks_too_early: bool,
}

pub(super) struct Witness {
    pub(super) name: String,
    pub(super) topics: &'static [&'static str],
    pub(super) is_current: bool,
    pub(super) delivered: BTreeSet<Serial>,
    pub(super) gaps: Vec<Gap>,
    /// The messages that these gaps stand for.
    reported: BTreeSet<Serial>,
    /// Messages that were sent before this time may be skipped, since its clock was set back before it resumed.
    skips_until: u64,
    /// The topics on which it got messages without a number.
    pub(super) overtaking: BTreeSet<&'static str>,
    /// The same when it last resumed, unless its position was exact. It cannot tell these messages from lost ones.
    pub(super) uncovered: BTreeSet<&'static str>,
    heard: Heard,
    /// What its present daemon has heard of.
    heard_by_daemon: Heard,
    beginning: Option<Beginning>,
    has_counts: bool,
    subscription: Subscription,
    /// How many of the accepted messages were judged.
    judged: usize,
}

impl Witness {
    pub(super) fn new(name: String, topics: &'static [&'static str]) -> Self {
        Self {
            name,
            topics,
            is_current: false,
            delivered: BTreeSet::new(),
            gaps: Vec::new(),
            reported: BTreeSet::new(),
            skips_until: 0,
            overtaking: BTreeSet::new(),
            uncovered: BTreeSet::new(),
            heard: 0,
            heard_by_daemon: 0,
            beginning: None,
            has_counts: false,
            subscription: Subscription::default(),
            judged: 0,
        }
    }

    pub(super) fn hear(&mut self, heard: Heard) {
        (self.heard, self.heard_by_daemon) = (self.heard | heard, heard);
    }

    pub(super) fn handle_first_position(&mut self, connected_at: u64, now: u64, ledger: &mut Ledger) {
        let horizon = ledger.disturbed_since.unwrap_or(now).min(connected_at).saturating_sub(DELAY_MS);
        self.beginning = Some(Beginning { at: now, horizon, heard: Heard::MAX });
        let is_avoided = |message: &&Message| self.topics.contains(&message.topic) && self.is_history(message);
        ledger.tally.history += ledger.messages.iter().filter(is_avoided).count() as u64;
    }

    /// It resumes at a position without counts, which it saved at `saved_at`. That is off by the drift of its clock.
    pub(super) fn handle_drift(&mut self, drift: Drift, saved_at: u64, now: u64) {
        if drift.back_ms > 0 {
            self.skips_until = self.skips_until.max(now.min(saved_at + drift.back_ms));
        }
        if let Some(beginning) = &mut self.beginning {
            beginning.horizon = beginning.horizon.saturating_sub(drift.ahead_ms);
        }
        self.subscription.asks_too_early = drift.ahead_ms > 0;
    }

    fn is_history(&self, message: &Message) -> bool {
        let is_before = |(at, first): (u64, Beginning)| at < first.horizon && message.holders & !first.heard == 0;
        message.accepted_at.zip(self.beginning).is_some_and(is_before)
    }

    pub(super) fn handle_message(&mut self, serial: Serial, now: u64, ledger: &mut Ledger) {
        self.judge(now, ledger);
        let name = &self.name;
        let message = &ledger.messages[serial];
        assert!(self.topics.contains(&message.topic), "{now}: {name} gets a foreign message: {serial} {message:?}");
        assert!(!self.is_history(message), "{now}: {name} gets history: {serial} {message:?}");
        assert!(self.subscription.delivered.insert(serial), "{now}: {name} gets a message twice: {serial} {message:?}");
        let last = self.subscription.last.insert(message.publisher, serial);
        assert!(last < Some(serial), "{now}: {name} gets messages out of order: {serial} after {last:?}");
        self.delivered.insert(serial);
    }

    pub(super) fn handle_gap(&mut self, topic: Option<String>, missed: u64, now: u64, ledger: &mut Ledger) {
        self.judge(now, ledger);
        let gap = Gap { at: now, topic, missed };
        let is_explained = ledger.explains_gap(|topic| self.topics.contains(&topic) && gap.concerns(topic));
        // A limit of the promise: after a cut, such a message can come again behind its successors.
        let is_uncovered = missed == 0 && gap.topic.as_deref().is_some_and(|topic| self.uncovered.contains(topic));
        let is_explained = is_explained || is_uncovered && ledger.gaps == Gaps::AfterMoves;
        let is_explained = is_explained || missed == 0 && self.subscription.asks_too_early;
        assert!(is_explained, "{now}: {} gets a gap without a cause: {gap:?}", self.name);
        assert!(self.topics.iter().any(|topic| gap.concerns(topic)), "{now}: {} gets a foreign {gap:?}", self.name);
        ledger.tally.gaps += 1;
        ledger.tally.counted_gaps += u64::from(missed > 0);
        for (serial, message) in ledger.messages.iter().enumerate() {
            let is_lacking = gap.concerns(message.topic) && !self.delivered.contains(&serial);
            if is_lacking && ledger.loss(serial, now).is_some() {
                self.reported.insert(serial);
            }
        }
        self.gaps.push(gap);
    }

    pub(super) fn handle_state(&mut self, is_current: bool, now: u64, ledger: &mut Ledger) {
        self.judge(now, ledger);
        self.is_current = is_current;
        if is_current {
            self.narrow_history(ledger);
        }
        self.judge(now, ledger);
    }

    /// The subscription has a position with counts. A limit of the promise: if it began by time, and an isolated daemon
    /// gives it these, they end the filter by time before that daemon could fetch the old messages.
    pub(super) fn handle_counts(&mut self, ends_filter_early: bool, ledger: &Ledger) {
        if !std::mem::replace(&mut self.has_counts, true) {
            self.beginning.iter_mut().filter(|_| ends_filter_early).for_each(|beginning| beginning.heard = 0);
            self.narrow_history(ledger);
        }
    }

    fn narrow_history(&mut self, ledger: &Ledger) {
        if let Some(beginning) = self.beginning.as_mut().filter(|_| ledger.disturbed_since.is_some()) {
            beginning.heard &= self.heard_by_daemon;
        }
    }

    /// While the subscription says that it is current, checks the messages that are old enough.
    pub(super) fn judge(&mut self, now: u64, ledger: &mut Ledger) {
        let Some(beginning) = self.beginning.filter(|_| self.is_current) else { return };
        while let Some(serial) = ledger.accepted.get(self.judged).copied() {
            let message = &ledger.messages[serial];
            if ledger.noticed_by(message.accepted_at.unwrap()) >= now {
                return;
            }
            self.judged += 1;
            let sent_at = message.sent_at.unwrap();
            if !self.topics.contains(&message.topic) || sent_at <= beginning.at {
                continue;
            }
            if self.delivered.contains(&serial) {
                ledger.tally.delivered += 1;
            } else if self.reported.contains(&serial) {
                ledger.tally.reported += 1;
            } else {
                let skipped = (sent_at <= self.skips_until).then_some(Exemption::ClockSetBack);
                let Some(exemption) = ledger.exemption(serial, self.heard).or(skipped) else {
                    panic!(
                        "{now}: {} is current, and lacks {serial} {message:?}. Its gaps: {:?}",
                        self.name, self.gaps
                    );
                };
                if super::trace_level() > 0 {
                    eprintln!("{now:>7} {} may lack message {serial}: {exemption:?}", self.name);
                }
                ledger.tally.exempt += 1;
            }
        }
    }

    /// Checks that the gaps of the subscription together count no more than the application lacks at its end.
    pub(super) fn handle_end(&mut self, now: u64, ledger: &mut Ledger) {
        self.handle_state(false, now, ledger);
        let gaps = &self.gaps[self.subscription.first_gap..];
        let scopes = self.topics.iter().map(std::slice::from_ref).chain([self.topics]);
        for scope in scopes.filter(|_| !gaps.is_empty()) {
            let is_within = |gap: &&Gap| gap.topic.as_deref().map_or(scope == self.topics, |own| scope.contains(&own));
            let mut missed = 0;
            for gap in gaps.iter().filter(is_within) {
                missed += gap.missed;
                let is_lost = |(serial, message): &(Serial, &Message)| {
                    let exists = scope.contains(&message.topic) && message.sent_at.is_some_and(|at| at <= gap.at);
                    exists && !self.delivered.contains(serial) && !self.is_history(message)
                };
                let lost = ledger.messages.iter().enumerate().filter(is_lost).count() as u64;
                assert!(missed <= lost, "{now}: {} is told of {missed} losses, but has {lost}: {gaps:?}", self.name);
            }
        }
        self.subscription = Subscription { first_gap: self.gaps.len(), ..Subscription::default() };
    }

    /// The application goes back to its first position, and needs everything again. One without counts names no daemon.
    pub(super) fn rewind(&mut self, has_counts: bool) {
        self.heard *= Heard::from(has_counts);
        (self.delivered, self.gaps, self.judged) = (BTreeSet::new(), Vec::new(), 0);
        (self.reported, self.skips_until) = (BTreeSet::new(), 0);
        (self.subscription, self.has_counts) = (Subscription::default(), false);
    }

    pub(super) fn missed(&self) -> u64 {
        self.gaps.iter().map(|gap| gap.missed).sum()
    }
}
