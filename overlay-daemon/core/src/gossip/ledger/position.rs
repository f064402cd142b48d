//! A subscription must be able to resume at any daemon, although each daemon's log has its own order. So its position
//! is not an offset in a log but a set of counts, one for each origin. This module makes such positions, and finds the
//! place in the log at which one of them goes on.
//!
//! For example, a subscription presents A = 7, B = 2, and the log has A6, B2, B3, A7, A8. It reads from B3 on, and
//! skips A7 because its counts cover that. If B3 had been evicted, it would get a gap on the topic of B3 instead.

use std::collections::BTreeSet;

use overlay_protocol::counts::{Counts, MAX_COUNT, Serial};
use overlay_protocol::identity::{Topic, TopicFilter};
use overlay_protocol::record::Reached;
use overlay_protocol::time::Millis;

use super::currency::Currency;
use super::ended::SPREAD_MS;
use super::origin_table::OriginTable;
use super::sequence::{Sequence, Slot};
use crate::gossip::summary::is_wanted;

/// The topics on which a subscription has missed messages. None stands for any topic.
pub(in crate::gossip) type Gaps = BTreeSet<Option<Topic>>;

/// Where a subscription goes on.
#[derive(Debug)]
pub(in crate::gossip) struct Resumption {
    /// The position in the log of the first message that its counts don't cover. None if they cover all.
    pub(in crate::gossip) position: Option<u64>,
    /// The topics of the messages that its counts don't cover, and that are gone.
    pub(in crate::gossip) gaps: Gaps,
}

/// A view of a ledger that makes and reads positions.
#[derive(Clone, Copy, Debug)]
pub(in crate::gossip) struct Positions<'a> {
    table: &'a OriginTable,
    currency: &'a Currency,
    mesh_started_at: Millis,
    /// The origins that a position lists, at most.
    max_listed: usize,
}

impl<'a> Positions<'a> {
    pub(super) fn new(
        table: &'a OriginTable,
        currency: &'a Currency,
        mesh_started_at: Millis,
        max_listed: usize,
    ) -> Self {
        Self { table, currency, mesh_started_at, max_listed }
    }

    /// The counts up to which the log has had everything.
    pub(in crate::gossip) fn logged_counts(self) -> Counts {
        self.table.sequences.listed().map(|(origin, sequence)| Serial { origin, number: sequence.logged() }).collect()
    }

    /// Whether [`Self::logged_counts`] cover everything that the log has had. Retired origins don't matter: what one of
    /// them has left ahead of a hole was never accepted, or has another number too.
    pub(in crate::gossip) fn is_exact(self) -> bool {
        self.table.sequences.listed().all(|(origin, sequence)| sequence.is_exact() || self.table.is_retired(origin))
    }

    /// The counts that a daemon in doubt has heard of and has not logged yet. These messages are older than a
    /// subscription that begins now, so it skips them.
    pub(in crate::gossip) fn backlog(self) -> Counts {
        if self.currency.doubt().is_none() {
            return Counts::default();
        }
        let behind = self.table.sequences.listed().filter(|(_, sequence)| sequence.heard() > sequence.logged());
        behind.map(|(origin, sequence)| Serial { origin, number: sequence.heard() }).collect()
    }

    /// The position of a subscription that has read the whole log, and that also has what `covered` covers.
    pub(in crate::gossip) fn at_end_of_log(self, covered: &Counts) -> Reached {
        let mut counts = self.logged_counts();
        // This daemon is always listed, so that a mesh which has lost everything sees an unknown origin.
        counts.retain(|serial| serial.number > 0 || serial.origin == self.table.sequences.own());
        for serial in covered.iter() {
            if self.is_beyond_log(serial) {
                counts.raise(serial);
            }
        }
        if counts.len() > self.max_listed {
            return Reached::Counts { counts: self.truncate(&counts), is_exact: false };
        }
        Reached::Counts { counts, is_exact: self.is_exact() }
    }

    /// Keeps the most important origins. Leaving one out is safe: its messages are then repeated, or
    /// reported as a gap. That does not hold for an unknown origin, so those come first.
    fn truncate(self, counts: &Counts) -> Counts {
        let mut serials: Vec<Serial> = counts.iter().collect();
        serials.sort_by_cached_key(|serial| {
            let is_known = self.table.sequences.contains(serial.origin);
            let is_other_daemon = serial.origin != self.table.sequences.own();
            (is_known, is_other_daemon, self.table.is_retired(serial.origin))
        });
        serials.into_iter().take(self.max_listed).collect()
    }

    /// If counts are so many that they may be [cut short](Self::truncate), lets them cover all of each other origin.
    pub(in crate::gossip) fn add_left_out(self, counts: &mut Counts) {
        if counts.len() < self.max_listed {
            return;
        }
        for (origin, _) in self.table.sequences.iter() {
            if !counts.lists(origin) {
                counts.raise(Serial { origin, number: MAX_COUNT });
            }
        }
    }

    /// Whether a subscription with this count has more than the log has had, or knows an origin that is unknown here.
    pub(in crate::gossip) fn is_beyond_log(self, serial: Serial) -> bool {
        let Some(sequence) = self.table.sequences.get(serial.origin) else { return true };
        // An origin that crashes may have delivered messages that no peer has. Nobody will ever log those.
        let is_finished = self.table.is_retired(serial.origin) && sequence.logged() >= sequence.heard();
        serial.number > sequence.logged() && !is_finished
    }

    /// Whether counts name an origin that is unknown here.
    pub(in crate::gossip) fn has_unknown(self, counts: &Counts) -> bool {
        counts.iter().any(|serial| !self.table.sequences.contains(serial.origin))
    }

    /// Whether the log lacks messages that their origin had already when this daemon first heard its count.
    pub(in crate::gossip) fn lacks_history(self) -> bool {
        self.table.sequences.listed().any(|(_, sequence)| sequence.lacks_history())
    }

    /// Whether this daemon would by now have heard of every origin that existed at the time `since`.
    pub(in crate::gossip) fn would_know_origins(self, since: Millis, now: Millis) -> bool {
        let Some(current_since) = self.currency.current_since() else { return false };
        self.table.membership.is_alone() || now.since(since.max(current_since)) >= SPREAD_MS
    }

    /// Removes the origins that are unknown here.
    pub(in crate::gossip) fn remove_unknown(self, counts: &mut Counts) {
        counts.retain(|serial| self.table.sequences.contains(serial.origin));
    }

    /// Adds the retired origins that counts imply, as far as their messages are in the log or may still come.
    pub(in crate::gossip) fn add_implied(self, counts: &mut Counts) {
        self.table.retirements.add_implied(counts);
        self.remove_finished(counts);
    }

    /// Removes the origins that are no longer listed, and of which the log has nothing.
    fn remove_finished(self, counts: &mut Counts) {
        let sequences = &self.table.sequences;
        counts.retain(|Serial { origin, .. }| {
            let is_all_evicted = sequences.get(origin).is_some_and(|sequence| sequence.base() == sequence.have());
            sequences.is_listed(origin) || !is_all_evicted
        });
    }

    /// Finds where a subscription with these counts and topics goes on. It also [adds](Self::add_implied) the origins
    /// that the counts imply.
    pub(in crate::gossip) fn resume(self, counts: &mut Counts, topics: &[TopicFilter]) -> Resumption {
        self.table.retirements.add_implied(counts);
        let mut resumption = Resumption { position: None, gaps: Gaps::new() };
        for (origin, sequence) in self.table.sequences.iter() {
            resumption.include_after(sequence, counts.get(origin), topics);
        }
        self.remove_finished(counts);
        resumption
    }

    /// The wanted topics of the messages that were published at `since` or later, and are gone.
    pub(in crate::gossip) fn gone_since(self, since: Millis, topics: &[TopicFilter]) -> Gaps {
        if self.mesh_started_at >= since {
            return Gaps::from([None]);
        }
        let mut gaps = Gaps::new();
        if self.table.sequences.newest_gone_at() < since {
            return gaps;
        }
        for (_, sequence) in self.table.sequences.iter() {
            for (topic, newest) in sequence.summary().iter() {
                if newest.published_at >= since && is_wanted(topics, topic) {
                    gaps.insert(topic.cloned());
                }
            }
            // A message that is gone enters the summary only once all earlier ones of its origin are gone too.
            for (_, slot) in sequence.slots_after(sequence.base()) {
                let Slot::Gone { topic, published_at } = slot else { continue };
                if *published_at >= since && is_wanted(topics, topic.as_ref()) {
                    gaps.insert(topic.clone());
                }
            }
        }
        gaps
    }
}

impl Resumption {
    /// Includes everything that a sequence has or had after the number `count`.
    fn include_after(&mut self, sequence: &Sequence, count: u64, topics: &[TopicFilter]) {
        if count < sequence.base() {
            for (topic, newest) in sequence.summary().iter() {
                if newest.number > count {
                    self.include_gap(topic, topics);
                }
            }
            self.include_position(sequence.first_skipped_position(count));
        }
        for (_, slot) in sequence.slots_after(count) {
            match slot {
                Slot::Message(stored) => self.include_position(stored.position),
                Slot::Gone { topic, .. } => self.include_gap(topic.as_ref(), topics),
                Slot::Retirement => {}
            }
        }
        for (number, stored) in sequence.ahead() {
            if number > count {
                self.include_position(stored.position);
            }
        }
    }

    fn include_position(&mut self, position: Option<u64>) {
        let Some(position) = position else { return };
        if self.position.is_none_or(|first| position < first) {
            self.position = Some(position);
        }
    }

    fn include_gap(&mut self, topic: Option<&Topic>, wanted: &[TopicFilter]) {
        if is_wanted(wanted, topic) {
            self.gaps.insert(topic.cloned());
        }
    }
}
