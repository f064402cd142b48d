//! Links to daemons whose records have [version 1](crate::record::version1), during an upgrade from the first release.
//!
//! Such a daemon stops pushing to a link that brings it one duplicate, and only announces. Its ids are asked for like
//! any others. It is pushed every message, because it cannot ask by our ids. Its messages name no previous one, so they
//! are put in order by the numbers that it gives them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::gossip::ledger::Loss;
use crate::gossip::link_id::LinkId;
use crate::gossip::log::{Content, Entry, Standing};
use crate::gossip::message::Message;
use crate::gossip::{Engine, LinkOutboxes};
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
    waiting: BTreeMap<u64, Arc<Message>>,
    /// When the first one that waits is delivered anyway.
    due_at: Option<Millis>,
}

/// The messages of daemons of version 1 that wait for their turn.
#[derive(Debug, Default)]
pub(super) struct Sequences {
    sequences: BTreeMap<Incarnation, Sequence>,
    bytes: u64,
}

impl Sequences {
    fn sequence_of(&mut self, envelope: &Envelope) -> Option<(&mut Sequence, u64)> {
        let (origin, number) = sequence(envelope)?;
        let has_capacity = self.sequences.len() < MAX_ORIGINS || self.sequences.contains_key(&origin);
        has_capacity.then(|| (self.sequences.entry(origin).or_default(), number))
    }

    /// A message is from before this daemon's start, so that none waits for it.
    fn pass_over(&mut self, envelope: &Envelope, now: Millis) {
        if let Some((sequence, number)) =
            self.sequence_of(envelope).filter(|(sequence, number)| sequence.last < *number)
        {
            sequence.last = number;
            let wait_ms = |first: &u64| if first - 1 <= number { 0 } else { MAX_WAIT_MS };
            sequence.due_at = sequence.waiting.keys().next().map(|first| now.after(wait_ms(first)));
        }
    }

    /// Keeps a message of version 1 for [`Self::take_due`]. False for all others, and those that are too late to wait.
    fn hold(&mut self, message: &Arc<Message>, now: Millis) -> bool {
        let Some((sequence, number)) = self.sequence_of(&message.envelope) else { return false };
        if number <= sequence.last || sequence.waiting.contains_key(&number) {
            return false;
        }
        sequence.waiting.insert(number, Arc::clone(message));
        sequence.due_at.get_or_insert(now.after(if sequence.last == 0 { FIRST_WAIT_MS } else { MAX_WAIT_MS }));
        self.bytes += message.bytes();
        true
    }

    /// Takes the messages whose turn it is, each with how many are missing before it. Once a wait is over, none of
    /// that daemon waits for its other holes.
    fn take_due(&mut self, now: Millis) -> Vec<(Arc<Message>, u64)> {
        let mut due = Vec::new();
        let is_full = self.bytes > MAX_WAITING_BYTES;
        for sequence in self.sequences.values_mut() {
            let Some(first) = sequence.waiting.keys().next() else { continue };
            let gives_up = first - 1 > sequence.last && (is_full || sequence.due_at.is_some_and(|at| at <= now));
            while let Some(next) = sequence.waiting.first_entry().filter(|e| gives_up || e.key() - 1 <= sequence.last) {
                let (number, message) = next.remove_entry();
                due.push((message, if sequence.last == 0 { 0 } else { (number - 1).saturating_sub(sequence.last) }));
                sequence.last = sequence.last.max(number);
                sequence.due_at = (!sequence.waiting.is_empty()).then(|| now.after(MAX_WAIT_MS));
            }
        }
        self.bytes -= due.iter().map(|(message, _)| message.bytes()).sum::<u64>();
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
    /// A record came from a link of version 1.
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
        self.handle_activity(link, now);
        let mut was_asked = false;
        if let Received::Message { id, .. } = received {
            was_asked = self.take_request(link, (tenant, *id), now).is_some();
            self.log.remember(*id, now); // so that it isn't asked for again
        }
        let Some(record) = received.record() else { return Ok(()) };
        if let Record::Message { origin, envelope, .. } | Record::Begin { origin, envelope } = record
            && unix_ms.saturating_sub(origin.time_ms) > now.since(self.started_at) + MARGIN_MS
            // A pushed message with a new number is new, whatever its daemon's clock says.
            && (was_asked || self.compat.sequences.sequence_of(envelope).is_some_and(|(sequence, number)| number <= sequence.last))
        {
            self.compat.sequences.pass_over(envelope, now);
            return Ok(());
        }
        self.handle_record(link, tenant, (record.clone(), record.encode()), now, out)
    }

    /// Delivers a message that waits for no earlier one of its publisher: one of version 1 when it is its turn.
    pub(in crate::gossip) fn deliver_in_sequence(&mut self, entry: Entry, now: Millis) {
        match entry.message().filter(|message| self.compat.sequences.hold(message, now)).map(|message| message.id) {
            None => self.deliver(entry, now),
            Some(id) => {
                self.log.hold(id, entry);
                self.deliver_sequences(now);
            }
        }
    }

    pub(super) fn deliver_sequences(&mut self, now: Millis) {
        for (message, missed) in self.compat.sequences.take_due(now) {
            if missed > 0 {
                // The topics of the missing ones aren't known: the gap is reported on that of this one.
                let topic = Some(message.envelope.topic.clone());
                let missed = u32::try_from(missed).unwrap_or(u32::MAX);
                let loss = Loss { topic, missed, published_at: message.published_at, serial: None };
                self.append(Entry::new(message.tenant, Content::Loss(loss), Standing::Ahead), now);
            }
            self.log.take_held(&message.id).into_iter().for_each(|entry| self.deliver(entry, now));
        }
    }
}
