//! Links to daemons whose records have [version 1](crate::record::version1), during an upgrade from the first release.
//!
//! Such a daemon stops pushing to a link that brings it one duplicate, and only announces. Its ids are asked for like
//! any others. It is pushed every message, because it cannot ask by our ids. Its messages name no previous one, so they
//! are put in order by the numbers that it gives them.

use std::collections::BTreeMap;

use super::links::{LinkId, LinkSet};
use super::log::{Entry, Seen};
use super::{Engine, LinkOutboxes};
use crate::identity::{Incarnation, TenantId};
use crate::message::Envelope;
use crate::record::Record;
use crate::record::version1::{Received, sequence};
use crate::status::Reason;
use crate::time::{Millis, Time};

/// Messages from so long before a daemon started still count as new. Version 1 has no ages,
/// only times of wall clocks, and those may differ.
const MARGIN_MS: u64 = 5_000;
/// How long messages wait for an earlier one. A new link announces all that it holds first, and that is asked for first.
const MAX_WAIT_MS: u64 = 5_000;
/// The same while nothing is known of a daemon. It may hold no earlier message any more.
const FIRST_WAIT_MS: u64 = 1_000;
/// Daemons whose numbers are followed. Messages of further ones are delivered as they come.
const MAX_ORIGINS: usize = 256;
/// Bytes of the messages that wait. Beyond it, they are delivered.
const MAX_WAITING_BYTES: u64 = 4 << 20;

/// The messages of one daemon of version 1.
#[derive(Debug, Default)]
struct Sequence {
    /// The highest number that was delivered or passed over.
    last: u64,
    waiting: BTreeMap<u64, Entry>,
    /// When the first one that waits is delivered anyway.
    due_at: Option<Millis>,
}

/// The links of version 1, and the messages of their daemons that wait for their turn.
#[derive(Debug)]
pub(super) struct Bridge {
    started_at: Millis,
    links: LinkSet,
    sequences: BTreeMap<Incarnation, Sequence>,
    bytes: u64,
}

impl Bridge {
    pub(super) fn new(now: Millis) -> Self {
        Self { started_at: now, links: LinkSet::default(), sequences: BTreeMap::new(), bytes: 0 }
    }

    pub(super) fn remove_link(&mut self, link: LinkId) {
        self.links.remove(link);
    }

    pub(super) fn has_link(&self, link: LinkId) -> bool {
        self.links.contains(link)
    }

    fn sequence_of(&mut self, envelope: &Envelope) -> Option<(&mut Sequence, u64)> {
        let (origin, number) = sequence(envelope)?;
        let has_room = self.sequences.len() < MAX_ORIGINS || self.sequences.contains_key(&origin);
        has_room.then(|| (self.sequences.entry(origin).or_default(), number))
    }

    /// A message is from before this daemon's start, so that none waits for it.
    pub(super) fn pass_over(&mut self, envelope: &Envelope, now: Millis) {
        if let Some((sequence, number)) =
            self.sequence_of(envelope).filter(|(sequence, number)| sequence.last < *number)
        {
            sequence.last = number;
            let wait_ms = |first: &u64| if first - 1 <= number { 0 } else { MAX_WAIT_MS };
            sequence.due_at = sequence.waiting.keys().next().map(|first| now.after(wait_ms(first)));
        }
    }

    /// Keeps a message of version 1 for [`Self::take_due`]. Returns all others, and those that are too late to wait.
    fn hold(&mut self, entry: Entry, now: Millis) -> Option<Entry> {
        let bytes = entry.message.bytes();
        let Some((sequence, number)) = self.sequence_of(&entry.message.envelope) else { return Some(entry) };
        if number <= sequence.last || sequence.waiting.contains_key(&number) {
            return Some(entry);
        }
        sequence.waiting.insert(number, entry);
        sequence.due_at.get_or_insert(now.after(if sequence.last == 0 { FIRST_WAIT_MS } else { MAX_WAIT_MS }));
        self.bytes += bytes;
        None
    }

    /// Takes the messages whose turn it is. Once a wait is over, none of that daemon waits for its other holes.
    fn take_due(&mut self, now: Millis) -> Vec<Entry> {
        let (mut due, is_full) = (Vec::new(), self.bytes > MAX_WAITING_BYTES);
        for sequence in self.sequences.values_mut() {
            let Some(first) = sequence.waiting.keys().next() else { continue };
            let gives_up = first - 1 > sequence.last && (is_full || sequence.due_at.is_some_and(|at| at <= now));
            while let Some(next) = sequence.waiting.first_entry().filter(|e| gives_up || e.key() - 1 <= sequence.last) {
                let (number, mut entry) = next.remove_entry();
                // The topics of the missing ones aren't known: the gap is reported on that of this one.
                entry.missed = if sequence.last == 0 { 0 } else { (number - 1).saturating_sub(sequence.last) };
                sequence.last = sequence.last.max(number);
                due.push(entry);
                sequence.due_at = (!sequence.waiting.is_empty()).then(|| now.after(MAX_WAIT_MS));
            }
        }
        self.bytes -= due.iter().map(|entry| entry.message.bytes()).sum::<u64>();
        due
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.sequences.values().filter_map(|sequence| sequence.due_at).min()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Engine {
    /// The link that has just come up leads to a daemon of version 1.
    pub fn handle_version1_link(&mut self, link: LinkId) {
        self.bridge.links.insert(link);
        self.links.hear_all(link); // it never says so
    }

    /// A record came from such a link.
    ///
    /// # Errors
    /// As [`Self::handle_record`].
    pub fn handle_version1_record(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        received: &Received,
        Time { now, unix_ms }: Time,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let mut was_asked = false;
        if let Received::Message { id, .. } = received {
            self.missing.handle_activity(link, now);
            was_asked = self.handle_answer((tenant, *id), link, now).1.is_some();
            self.log.remember(*id, Seen::Stale, now); // so that it isn't asked for again
        }
        let Some(record) = received.record() else { return Ok(()) };
        if let Record::Message { origin, envelope, .. } | Record::Begin { origin, envelope } = record
            && unix_ms.saturating_sub(origin.time_ms) > now.since(self.bridge.started_at) + MARGIN_MS
            // A pushed message with a new number is new, whatever its daemon's clock says.
            && (was_asked || self.bridge.sequence_of(envelope).is_some_and(|(sequence, number)| number <= sequence.last))
        {
            self.bridge.pass_over(envelope, now);
            return Ok(());
        }
        self.handle_record(link, tenant, (record.clone(), record.encode()), now, out)
    }

    /// Delivers a message that waits for no earlier one of its publisher: one of version 1 when it is its turn.
    pub(super) fn deliver_in_sequence(&mut self, entry: Entry, now: Millis) {
        let id = entry.message.id;
        match self.bridge.hold(entry, now) {
            Some(entry) => self.deliver(entry, now),
            None => {
                self.log.remember(id, Seen::Held, now);
                self.deliver_sequences(now);
            }
        }
    }

    pub(super) fn deliver_sequences(&mut self, now: Millis) {
        for entry in self.bridge.take_due(now) {
            // It may have been read from a neighbour's log meanwhile.
            if !matches!(self.log.seen(&entry.message.id), Some(Seen::Logged { .. })) {
                self.deliver(entry, now);
            }
        }
    }
}
