//! Sends peers the pieces that they ask for, in the order of their requests and within `cache.rate`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::events::{Key, StreamId};
use super::parts::Parts;
use crate::object::ObjectRecord;
use crate::time::Millis;

/// Pieces that one link may wait for. More than an honest one asks for; further ones are ignored.
const MAX_WAITING: usize = 128;
/// How much unused time of the rate may be caught up with, in microseconds.
const BURST_US: u64 = 100_000;

/// The pieces that peers wait for.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    waiting: VecDeque<(StreamId, Key, u32)>,
    counts: BTreeMap<StreamId, usize>,
    /// When the rate allows the next one, in microseconds.
    next_at_us: u64,
}

impl SendQueue {
    pub(super) fn push(&mut self, link: StreamId, key: Key, ranges: Vec<Range<u32>>) {
        let count = self.counts.entry(link).or_default();
        for index in ranges.into_iter().flatten().take(MAX_WAITING - *count) {
            // At a low rate, a peer asks again for what it still waits for.
            if !self.waiting.contains(&(link, key, index)) {
                *count += 1;
                self.waiting.push_back((link, key, index));
            }
        }
    }

    pub(super) fn remove_link(&mut self, link: StreamId) {
        self.waiting.retain(|(other, ..)| *other != link);
        self.counts.remove(&link);
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        (!self.waiting.is_empty()).then(|| Millis(self.next_at_us.div_ceil(1_000)))
    }

    /// Sends what the rate allows. A piece that is not here is passed through.
    pub(super) fn advance(&mut self, parts: &mut Parts) {
        let now = parts.cx.time.now;
        while let Some((link, key, index)) = self.pop(now) {
            let copy = parts.copies.get(key);
            let known = copy.map(|copy| copy.description.layout).or_else(|| parts.passages.layout(key));
            let Some(layout) = known.or_else(|| Some(parts.offer(key)?.description.layout)) else { continue };
            let is_here = copy.is_some_and(|copy| copy.has(index));
            let bytes = layout.piece(index).count() as u64;
            // A piece that passes through is sent once, however often it is asked for meanwhile.
            if is_here || !parts.passages.is_wanted_by(key, index, link) {
                self.count(bytes, parts.cx.limits.bytes_per_second, now);
            }
            if !is_here {
                parts.passages.want((key, layout), index, Some(link), now);
            } else if let Some(piece) = parts.copies.read_piece(&mut parts.cx, key, index) {
                parts.cx.totals.sent_bytes += bytes;
                parts.cx.links.send(link, &piece);
            }
        }
    }

    fn pop(&mut self, now: Millis) -> Option<(StreamId, Key, u32)> {
        self.poll_timeout().filter(|at| *at <= now)?;
        let next = self.waiting.pop_front()?;
        self.counts.entry(next.0).and_modify(|count| *count -= 1);
        Some(next)
    }

    fn count(&mut self, bytes: u64, bytes_per_second: u64, now: Millis) {
        let earliest = now.0.saturating_mul(1_000).saturating_sub(BURST_US);
        self.next_at_us = self.next_at_us.max(earliest) + bytes * 1_000_000 / bytes_per_second.max(1);
    }
}

/// A peer asks for pieces. Without a stripe, it passes them through, and is done once it has asked for the last one.
pub(super) fn note_passer(parts: &mut Parts, link: StreamId, key: Key, ranges: &[Range<u32>]) {
    let Some(copy) = parts.copies.get_mut(key).filter(|copy| !copy.readers.contains(&link)) else { return };
    if ranges.last().is_some_and(|last| last.end >= copy.description.layout.pieces()) {
        copy.passers.remove(&link);
    } else {
        copy.passers.insert(link, parts.cx.time.now);
    }
}

/// A peer begins or ends to read a whole copy, so the stripes are dealt anew.
pub(super) fn set_reader(parts: &mut Parts, link: StreamId, key: Key, reads: bool) {
    let Some(copy) = parts.copies.get_mut(key) else { return };
    copy.passers.remove(&link);
    let has_changed = if reads { copy.readers.insert(link) } else { copy.readers.remove(&link) };
    let readers = u8::try_from(copy.readers.len()).unwrap_or(u8::MAX);
    for (remainder, reader) in (0..readers).zip(&copy.readers).filter(|_| has_changed) {
        parts.cx.links.send(*reader, &ObjectRecord::Stripe { name: key.1, remainder, readers });
    }
}
