//! Judges the history of one subscriber. It knows nothing about daemons.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::partitions::history::{Content, Event, History, MessageId, Request};

/// A current subscription has what was accepted this long ago. The promise is 10 s for each fault, and this checker
/// sees overlapping faults and late readers too. `cases` checks the 10 s for one cut.
pub(crate) const CURRENT_WITHIN: Duration = Duration::from_secs(30);
/// Maximum size of a position in a settled mesh of five.
const MAX_POSITION_BYTES: usize = 200;

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Violation {
    #[error("{0:?} was accepted, and neither it nor a gap has come")]
    Missing(MessageId),
    #[error("{0:?} came, and nobody has sent it on these topics")]
    Unknown(MessageId),
    #[error("{0:?} came twice on one connection")]
    Repeated(MessageId),
    #[error("{0:?} came after a later message of its publisher")]
    Reordered(MessageId),
    #[error("the gaps up to {at:.1?} count {missed} messages, but at most {lost} were lost")]
    Overstated { at: Duration, missed: u64, lost: u64 },
    #[error("a gap came at {0:.1?}, and no fault justifies it")]
    UndueGap(Duration),
    #[error("the subscription was current at {at:.1?} without {lacked:?}")]
    FalselyCurrent { at: Duration, lacked: MessageId },
    #[error("the last position has {0} bytes")]
    LongPosition(usize),
}

impl Violation {
    /// Whether later events can end it.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::LongPosition(_))
    }
}

/// What is wrong with a history, and how much of it was checked.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) violations: Vec<Violation>,
    pub(crate) counts: Counts,
}

/// How much was checked.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Messages that were owed, and came.
    pub(crate) delivered: usize,
    /// Messages that were owed, and for which only a gap came.
    pub(crate) reported: usize,
    pub(crate) gaps: usize,
    /// Messages that the subscription had to have at a moment at which it was current.
    pub(crate) due_while_current: usize,
}

/// Judges a history. Messages that were accepted after `until` may still be on their way.
pub(crate) fn check(history: &History, until: Duration) -> Verdict {
    let mut checker = Checker::new(history);
    checker.check_completeness(until);
    checker.check_deliveries();
    checker.check_gaps();
    let bytes = history.events.last().map_or(0, |event| event.position.len());
    checker.verdict.violations.extend((bytes > MAX_POSITION_BYTES).then_some(Violation::LongPosition(bytes)));
    checker.verdict
}

/// A history with its indexes. Each `usize` is an index into its events.
struct Checker<'a> {
    history: &'a History,
    deliveries: BTreeMap<MessageId, Vec<usize>>,
    gaps: Vec<usize>,
    /// The events that came while the subscription was current. A busy one says so only when that changes.
    while_current: Vec<usize>,
    verdict: Verdict,
}

impl<'a> Checker<'a> {
    fn new(history: &'a History) -> Self {
        let mut deliveries = BTreeMap::<_, Vec<_>>::new();
        let mut gaps = Vec::new();
        let mut while_current = Vec::new();
        let mut current_connection = None;
        for (index, event) in history.events.iter().enumerate() {
            match event.content {
                Content::Message(id) => deliveries.entry(id).or_default().push(index),
                Content::Gap { .. } => gaps.push(index),
                Content::Current => current_connection = Some(event.connection),
                Content::NotCurrent { .. } => current_connection = None,
            }
            while_current.extend((current_connection == Some(event.connection)).then_some(index));
        }
        Self { history, deliveries, gaps, while_current, verdict: Verdict::default() }
    }

    fn event(&self, index: usize) -> &'a Event {
        &self.history.events[index]
    }

    fn deliveries_of(&self, id: MessageId) -> &[usize] {
        self.deliveries.get(&id).map_or(&[], Vec::as_slice)
    }

    /// The first gap that may be about this request.
    fn gap_for(&self, request: &Request) -> Option<usize> {
        let is_about = |gap: &Event| gap.at > request.sent_at && gap.is_gap_for(request.topic);
        self.gaps.iter().copied().find(|index| is_about(self.event(*index)))
    }

    /// Each accepted message or its gap comes, and does so before the subscription is current without it.
    fn check_completeness(&mut self, until: Duration) {
        for request in self.history.requests.iter().filter(|request| request.sent_at > self.history.subscribed_at) {
            let Some(accepted_at) = request.accepted_at else { continue };
            let delivery = self.deliveries_of(request.id).first().copied();
            let gap = self.gap_for(request);
            match (delivery, gap) {
                (Some(_), _) => self.verdict.counts.delivered += 1,
                (None, Some(_)) => self.verdict.counts.reported += 1,
                (None, None) if accepted_at <= until => self.verdict.violations.push(Violation::Missing(request.id)),
                (None, None) => {}
            }
            let early =
                self.while_current.partition_point(|index| self.event(*index).at <= accepted_at + CURRENT_WITHIN);
            let Some(&due) = self.while_current.get(early) else { continue };
            self.verdict.counts.due_while_current += 1;
            if !delivery.into_iter().chain(gap).any(|index| index <= due) {
                self.verdict.violations.push(Violation::FalselyCurrent { at: self.event(due).at, lacked: request.id });
            }
        }
    }

    /// A connection has each message once and in order. A later connection may repeat messages, and may bring one for
    /// which a gap has come.
    fn check_deliveries(&mut self) {
        let requests: BTreeMap<_, _> = self.history.requests.iter().map(|request| (request.id, request)).collect();
        let mut seen = BTreeSet::new();
        let mut highest = BTreeMap::new();
        let mut highest_on_connection = BTreeMap::new();
        for (index, event) in self.history.events.iter().enumerate() {
            let Content::Message(id) = event.content else { continue };
            let Some(request) = requests.get(&id) else {
                self.verdict.violations.push(Violation::Unknown(id));
                continue;
            };
            if !seen.insert((event.connection, id)) {
                self.verdict.violations.push(Violation::Repeated(id));
            } else if request.accepted_at.is_some() {
                let here = highest_on_connection.entry((event.connection, id.publisher)).or_insert(id);
                let anywhere = highest.entry(id.publisher).or_insert(id);
                let is_news = self.deliveries_of(id)[0] == index && self.gap_for(request).is_none_or(|gap| gap > index);
                if id < *here || (id < *anywhere && is_news) {
                    self.verdict.violations.push(Violation::Reordered(id));
                }
                *here = id.max(*here);
                *anywhere = id.max(*anywhere);
            }
        }
    }

    /// Each gap has a cause, and the gaps of a connection together count no more than it lacks.
    fn check_gaps(&mut self) {
        let mut totals = BTreeMap::new();
        for &index in &self.gaps {
            let event = self.event(index);
            let Content::Gap { topic, missed } = &event.content else { continue };
            self.verdict.counts.gaps += 1;
            if !self.history.lossy_periods.iter().any(|period| period.contains(&event.at)) {
                self.verdict.violations.push(Violation::UndueGap(event.at));
            }
            let total = totals.entry((event.connection, topic)).or_insert(0_u64);
            *total = total.saturating_add(*missed);
            let lost = self.lost_at(index);
            if *missed > 0 && *total > lost {
                self.verdict.violations.push(Violation::Overstated { at: event.at, missed: *total, lost });
            }
        }
    }

    /// How many messages a gap may count. A request without an answer may have published one too.
    fn lost_at(&self, gap: usize) -> u64 {
        let gap = self.event(gap);
        let is_lost = |request: &&Request| {
            let has_come = self.deliveries_of(request.id).iter().any(|at| self.event(*at).connection <= gap.connection);
            request.sent_at < gap.at && gap.is_gap_for(request.topic) && !has_come
        };
        self.history.requests.iter().filter(is_lost).count() as u64
    }
}

#[cfg(test)]
mod tests;
