//! What goes to one peer: the entries in which it differs, then every change, and how much of that it has confirmed.

use std::collections::VecDeque;

use bytes::Bytes;

use super::entry::MAX_CONTENT_BYTES;
use super::inbound::WINDOW;
use super::notes::{MAX_NOTE_BYTES, Note};
use super::peer_record::{MAX_WRITES, PeerRecord, Progress, Role, Upkeep};
use super::table::{BUCKETS, Table, bucket};
use super::tally::Tally;
use super::wire::Batch;

/// The position that peers acknowledge. All its parts only grow, so whoever has reached it has the entries, their notes
/// and their numbers.
pub(super) fn end_position(table: &Table, tally: &Tally) -> u64 {
    table.store().head() + table.notes().head() + tally.head()
}

/// A record after which there was nothing more to send.
#[derive(Clone, Copy, Debug)]
struct End {
    number: u64,
    /// The [`end_position`] at that time, and the part of it that is the position in the notes.
    position: u64,
    noted: u64,
}

/// The answer to one comparison.
#[derive(Debug)]
struct Feed {
    /// Everything up to here was sent, or the peer has it.
    position: u64,
    /// The position in the tally up to which the peer has the numbers.
    tallied: u64,
    /// The same in the notes.
    noted: u64,
    /// The head at the time of the comparison, and the buckets that differed. Of the others, only later entries are sent.
    differing: Option<(u64, Vec<bool>)>,
    next: u64,
    acknowledged: u64,
    /// Those that are not acknowledged yet.
    ends: VecDeque<End>,
    told: Option<(Progress, Option<Upkeep>)>,
    /// The highest [`end_position`] for which an acknowledgement was asked.
    asked: u64,
}

impl Feed {
    /// The next notes, as many as surely fit into `bytes`.
    fn take_notes(&mut self, table: &Table, bytes: usize) -> Vec<Note> {
        let mut notes = Vec::new();
        let mut unsent = table.notes().after(self.noted);
        for (position, note) in unsent.by_ref().take(bytes / MAX_NOTE_BYTES) {
            notes.push(note.clone());
            self.noted = position;
        }
        if unsent.next().is_none() {
            self.noted = table.notes().head();
        }
        notes
    }
}

#[derive(Debug, Default)]
pub(super) struct Outbound {
    /// The first number and the digests of a comparison that is not answered yet.
    request: Option<(u64, Vec<u64>)>,
    feed: Option<Feed>,
    /// The peer has everything up to this [`end_position`], or later versions of it.
    received: u64,
    /// The same, as far as it said so while it was not draining.
    confirmed: u64,
    /// The peer has the notes up to this position. They are not compared, so the next feed goes on from here.
    noted: u64,
    /// By how much each bucket differed at the last comparison, if it did.
    differences: Vec<(usize, u64)>,
    /// A bucket has differed in the same way at two comparisons in a row.
    differs: bool,
}

impl Outbound {
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    pub(super) fn differs(&self) -> bool {
        self.differs
    }

    /// Whether the peer has asked for a comparison.
    pub(super) fn is_asked(&self) -> bool {
        self.request.is_some() || self.feed.is_some()
    }

    /// Nothing more is sent until the peer asks again.
    pub(super) fn stop(&mut self) {
        (self.request, self.feed) = (None, None);
    }

    pub(super) fn handle_comparison(&mut self, first: u64, digests: Vec<u64>) {
        (self.request, self.feed) = (Some((first, digests)), None);
    }

    pub(super) fn handle_ack(&mut self, number: u64, role: Role) {
        let Some(feed) = self.feed.as_mut().filter(|feed| (feed.acknowledged..feed.next).contains(&number)) else {
            return;
        };
        feed.acknowledged = number + 1;
        while let Some(end) = feed.ends.front().copied().filter(|end| end.number <= number) {
            feed.ends.pop_front();
            if !role.is_full {
                self.received = end.position;
                self.noted = end.noted;
                self.confirmed = if role.is_draining { self.confirmed } else { end.position };
            }
        }
    }

    /// The store has grown from `before` to `after` by what this peer has sent, which need not go back.
    pub(super) fn skip(&mut self, before: u64, after: u64) {
        self.feed.iter_mut().filter(|feed| feed.position == before).for_each(|feed| feed.position = after);
    }

    /// The tally has grown from `before` to `after` by this peer's numbers, which need not go back either.
    pub(super) fn skip_tally(&mut self, before: u64, after: u64) {
        self.feed.iter_mut().filter(|feed| feed.tallied == before).for_each(|feed| feed.tallied = after);
    }

    /// The same for the notes.
    pub(super) fn skip_notes(&mut self, before: u64, after: u64) {
        self.feed.iter_mut().filter(|feed| feed.noted == before).for_each(|feed| feed.noted = after);
    }

    /// Tells the progress again, also if it has not changed.
    pub(super) fn repeat_progress(&mut self) {
        self.feed.iter_mut().for_each(|feed| feed.told = None);
    }

    fn compare(&mut self, first: u64, theirs: &[u64], table: &Table) -> Feed {
        let digest = |digests: &[u64], bucket: usize| digests.get(bucket).copied().unwrap_or(0);
        let differences = (0..BUCKETS).map(|bucket| (bucket, digest(table.digests(), bucket) ^ digest(theirs, bucket)));
        let differences: Vec<_> = differences.filter(|(_, difference)| *difference != 0).collect();
        self.differs = differences.iter().any(|difference| self.differences.binary_search(difference).is_ok());
        let mut buckets = vec![false; BUCKETS];
        let head = table.store().head();
        differences.iter().for_each(|(bucket, _)| buckets[*bucket] = true);
        let (position, differing) = if differences.is_empty() { (head, None) } else { (0, Some((head, buckets))) };
        self.differences = differences;
        let ends = VecDeque::new();
        let asked = self.received;
        Feed {
            position,
            tallied: 0,
            noted: self.noted,
            differing,
            next: first,
            acknowledged: first,
            ends,
            told: None,
            asked,
        }
    }

    /// The next record, which must be sent. The peer is to acknowledge once it has everything up to `wanted`.
    pub(super) fn poll(
        &mut self,
        (table, tally): (&Table, &Tally),
        progress: Progress,
        upkeep: Option<Upkeep>,
        wanted: u64,
        unix_ms: u64,
    ) -> Option<Bytes> {
        if let Some((first, digests)) = self.request.take() {
            self.feed = Some(self.compare(first, &digests, table));
        }
        let feed = self.feed.as_mut().filter(|feed| feed.next - feed.acknowledged < WINDOW)?;
        let mut batch = Batch::default();
        let head = table.store().head();
        let is_lacking = |position, entry| {
            feed.differing.as_ref().is_none_or(|(compared, buckets)| position > *compared || buckets[bucket(entry)])
        };
        let mut lacking = table.store().after(feed.position).filter(|(position, entry)| is_lacking(*position, *entry));
        let left_out = lacking.find(|(_, entry)| !batch.push(entry)).map(|(position, _)| position);
        drop(lacking);
        feed.position = left_out.map_or(head, |position| position - 1);
        let mut notes = Vec::new();
        if upkeep.is_none() {
            feed.noted = table.notes().head();
        } else if left_out.is_none() {
            notes = feed.take_notes(table, MAX_CONTENT_BYTES.saturating_sub(batch.bytes()));
        }
        let has_sent_all = left_out.is_none() && feed.noted == table.notes().head();
        let mut untold = tally.after(if has_sent_all { feed.tallied } else { tally.head() });
        let (positions, writes): (Vec<_>, Vec<_>) = untold.by_ref().take(MAX_WRITES.into()).unzip();
        let is_end = has_sent_all && untold.next().is_none();
        feed.tallied = if is_end { tally.head() } else { positions.last().copied().unwrap_or(feed.tallied) };
        let wants_ack = is_end && feed.asked < wanted;
        if batch.is_empty()
            && notes.is_empty()
            && writes.is_empty()
            && !wants_ack
            && feed.told == Some((progress, upkeep))
        {
            return None;
        }
        let number = feed.next;
        let progress = has_sent_all.then_some(progress);
        feed.next = number.checked_add(1)?;
        feed.told = progress.map(|progress| (progress, upkeep));
        if is_end {
            let end = end_position(table, tally);
            feed.differing = None;
            feed.ends.push_back(End { number, position: end, noted: feed.noted });
            feed.asked = if wants_ack { end } else { feed.asked };
        }
        let progress = progress.map(|progress| (progress, writes));
        Some(
            PeerRecord::Entries { unix_ms, number, wants_ack, progress, upkeep, notes, entries: Vec::new() }
                .encode(batch),
        )
    }
}
