//! Positions: the counts that a subscription is told, and where it goes on when it presents them again.

use std::collections::BTreeSet;

use super::review::SPREAD_MS;
use super::{Ledger, Sequence, Slot};
use crate::counts::{Counts, MAX_LISTED, Serial};
use crate::gossip::summary::is_wanted;
use crate::identity::{Topic, TopicFilter};
use crate::record::Reached;
use crate::time::Millis;

/// The topics on which a subscription has missed messages. None stands for any topic.
pub(in crate::gossip) type Gaps = BTreeSet<Option<Topic>>;

impl Ledger {
    /// Whether a position need not list an origin with this count, since it has passed a retirement that says as much.
    fn is_implied(&self, last: Serial) -> bool {
        self.retirements.of(last.origin).any(|retirement| {
            let is_passed = self.passed(retirement.entry.origin) >= retirement.entry.number;
            retirement.is_settled && is_passed && last.number <= retirement.last.number
        })
    }

    pub(super) fn shorten_list(&mut self) {
        let mut listed = std::mem::take(&mut self.listed);
        listed.retain(|origin| {
            let last = Serial { origin: *origin, number: self.sequence(*origin).map_or(0, Sequence::heard) };
            !(self.is_retired(*origin) && self.is_implied(last))
        });
        self.listed = listed;
    }

    /// Whether the counts cover everything that the log has had. What a retired origin left ahead of a hole was not
    /// accepted, or has another number too.
    pub(in crate::gossip) fn is_exact(&self) -> bool {
        let is_exact = |origin| self.sequence(origin).is_none_or(Sequence::is_exact) || self.is_retired(origin);
        self.listed.iter().copied().all(is_exact)
    }

    /// Everything that the log has had without a hole.
    pub(in crate::gossip) fn frontier(&self) -> Counts {
        self.listed.iter().map(|origin| Serial { origin: *origin, number: self.passed(*origin) }).collect()
    }

    /// The counts that a daemon in doubt has heard of and has not logged yet. A subscription that begins now skips them.
    pub(in crate::gossip) fn backlog(&self) -> Counts {
        let listed = self.listed.iter().filter(|_| self.doubt().is_some() && self.is_counting());
        let heard =
            listed.filter_map(|origin| Some(Serial { origin: *origin, number: self.sequence(*origin)?.heard() }));
        heard.filter(|serial| serial.number > self.passed(serial.origin)).collect()
    }

    /// The position of a subscription that has read the whole log, and that began with the counts `floor`.
    pub(in crate::gossip) fn reached(&self, floor: &Counts) -> Reached {
        if !self.is_counting() {
            return Reached::Uncounted;
        }
        let mut counts = self.frontier();
        // This origin is always listed, so that a mesh which has forgotten everything does not know the position.
        counts.retain(|serial| serial.number > 0 || serial.origin == self.own);
        floor.iter().filter(|serial| self.is_beyond(*serial)).for_each(|serial| counts.raise(serial));
        let is_exact = self.is_exact() && counts.len() <= MAX_LISTED;
        Reached::Counts { counts: self.truncate(counts), is_exact }
    }

    /// Leaving out an origin only repeats its messages, or reports them. An unknown one stays: a gap is due for it.
    fn truncate(&self, counts: Counts) -> Counts {
        if counts.len() <= MAX_LISTED {
            return counts;
        }
        let mut serials: Vec<Serial> = counts.iter().collect();
        serials.sort_by_cached_key(|Serial { origin, .. }| {
            (self.sequences.contains_key(origin), *origin != self.own, self.is_retired(*origin))
        });
        serials.into_iter().take(MAX_LISTED).collect()
    }

    /// Whether a subscription with this count has more than the log has had, or knows an origin that is unknown here.
    pub(in crate::gossip) fn is_beyond(&self, serial: Serial) -> bool {
        self.sequence(serial.origin).is_none_or(|sequence| {
            // An origin that crashes may have delivered messages which no peer has.
            let is_void = self.is_retired(serial.origin) && sequence.passed() >= sequence.heard();
            serial.number > sequence.passed() && !is_void
        })
    }

    /// Whether counts name an origin that is unknown here.
    pub(in crate::gossip) fn has_unknown(&self, counts: &Counts) -> bool {
        counts.iter().any(|serial| !self.sequences.contains_key(&serial.origin))
    }

    /// Drops the unknown origins from counts that were presented at `since`, if news of them would have come by now.
    /// Returns whether it did: their messages are lost.
    pub(in crate::gossip) fn drop_unknown(&self, counts: &mut Counts, since: Millis, now: Millis) -> bool {
        let is_alone = self.membership.rows.get(&self.own).is_some_and(|row| row.peers.is_empty());
        let has_waited = is_alone || now.since(since.max(self.state.current_since)) >= SPREAD_MS;
        let is_due = self.doubt().is_none() && has_waited && self.has_unknown(counts);
        if is_due {
            counts.retain(|serial| self.sequences.contains_key(&serial.origin));
        }
        is_due
    }

    /// Adds the origins that counts leave out, as far as their messages are in the log or may still come.
    pub(in crate::gossip) fn expand(&self, counts: &mut Counts) {
        self.retirements.expand(counts);
        self.prune(counts);
    }

    fn prune(&self, counts: &mut Counts) {
        counts.retain(|Serial { origin, .. }| {
            self.listed.contains(&origin) || self.sequence(origin).is_none_or(|known| known.base() < known.have())
        });
    }

    /// Finds what counts don't cover: the first such position in the log, and the topics of what is gone. The counts are
    /// [expanded](Self::expand).
    pub(in crate::gossip) fn resume(&self, counts: &mut Counts, topics: &[TopicFilter]) -> (Option<u64>, Gaps) {
        self.retirements.expand(counts);
        let mut first = u64::MAX;
        let mut gaps = Gaps::new();
        for (origin, sequence) in &self.sequences {
            let count = counts.get(*origin);
            let mut add_gap = |topic: Option<&Topic>| gaps.extend(is_wanted(topics, topic).then(|| topic.cloned()));
            if count < sequence.base() {
                let unseen = sequence.summary().iter().filter(|(_, mark)| mark.number > count);
                unseen.for_each(|(topic, _)| add_gap(topic));
                first = sequence.skipped_after(count).map_or(first, |position| first.min(position));
            }
            for (_, slot) in sequence.slots_after(count) {
                match slot {
                    Slot::Message(stored) => first = first.min(stored.position.unwrap_or(u64::MAX)),
                    Slot::Gone(topic, _) => add_gap(topic.as_ref()),
                    Slot::Retirement => {}
                }
            }
            let ahead = sequence.ahead().filter(|(number, _)| *number > count);
            first = ahead.filter_map(|(_, stored)| stored.position).fold(first, u64::min);
        }
        self.prune(counts);
        (Some(first).filter(|first| *first < u64::MAX), gaps)
    }

    /// The topics of what was published at `since` or later, and is gone.
    pub(in crate::gossip) fn gone_since(&self, since: Millis, topics: &[TopicFilter]) -> Gaps {
        if self.history.born_at >= since {
            return Gaps::from([None]);
        }
        let summaries = self.sequences.values().filter(|_| self.history.gone_at >= since).map(Sequence::summary);
        let gone = summaries.flat_map(|summary| summary.iter()).filter(|(_, mark)| mark.at >= since);
        gone.filter(|(topic, _)| is_wanted(topics, *topic)).map(|(topic, _)| topic.cloned()).collect()
    }
}
