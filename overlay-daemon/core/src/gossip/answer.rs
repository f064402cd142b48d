//! Answers a peer that asks for ranges of numbers: with the oldest messages first, and many on a page.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use super::ledger::{Ledger, Slot};
use super::link_id::LinkId;
use super::links::exchange_mut;
use super::{Engine, LinkOutboxes};
use crate::counts::Serial;
use crate::identity::{TenantId, Topic};
use crate::outbox::{Source, TrafficClass};
use crate::record::{Label, Page, PageEntry, Range, Record, Trace};
use crate::time::Millis;

/// Pages of one answer, at most.
const MAX_PAGES: usize = 16;
/// How long to wait while a link has no capacity for an answer.
pub(super) const BUSY_MS: u64 = 20;

/// The frames of an answer.
struct Answer {
    /// Frames that it may have.
    capacity: usize,
    full: Vec<Bytes>,
    page: Vec<PageEntry>,
    free: usize,
    chunks: Vec<Bytes>,
}

impl Answer {
    /// Adds an entry, and the chunks that follow it. False if the answer must end, with it or without.
    fn add(&mut self, entry: PageEntry, chunks: Vec<Bytes>) -> bool {
        let fits = entry.bytes() <= self.free;
        let pages = self.full.len() + if fits { 1 } else { 2 };
        if pages > MAX_PAGES || pages + chunks.len() > self.capacity {
            return false;
        }
        if !fits {
            self.full.push(Record::Page(Page { is_last: false, entries: std::mem::take(&mut self.page) }).encode());
            self.free = Page::CAPACITY;
        }
        self.free = self.free.saturating_sub(entry.bytes());
        self.page.push(entry);
        self.chunks = chunks;
        self.chunks.is_empty()
    }

    /// Adds what a ledger has in these ranges. Returns whether that was all.
    fn fill(&mut self, ledger: &Ledger, ranges: &[Range], now: Millis) -> bool {
        let trace = |topic: Option<&Topic>, number, at| Trace { topic: topic.cloned(), number, age_ms: now.since(at) };
        let next = |index: usize, after| {
            let Range { origin, last, .. } = *ranges.get(index)?;
            let (number, slot) = ledger.sequence(origin)?.slots_after(after).next().filter(|(it, _)| *it <= last)?;
            Some((Serial { origin, number }, slot))
        };
        let age = |index, after| match next(index, after)?.1 {
            Slot::Message(stored) => Some(Reverse((stored.message.published_at, index, after))),
            Slot::Gone(..) | Slot::Retirement => Some(Reverse((Millis(0), index, after))),
        };
        let mut told = None;
        for &Range { origin, after, .. } in ranges {
            let Some(sequence) = ledger.sequence(origin).filter(|it| after < it.base() && told != Some(origin)) else {
                continue;
            };
            told = Some(origin);
            let traces = sequence.summary().iter().map(|(topic, mark)| trace(topic, mark.number, mark.at)).collect();
            if !self.add(PageEntry::Evicted(Serial { origin, number: sequence.base() }, traces), Vec::new()) {
                return false;
            }
        }
        let mut oldest: BinaryHeap<_> =
            ranges.iter().enumerate().filter_map(|(at, range)| age(at, range.after)).collect();
        while let Some(Reverse((_, index, after))) = oldest.pop() {
            let Some((serial, slot)) = next(index, after) else { continue };
            let goes_on = match slot {
                Slot::Message(stored) => {
                    let label = Label { serial, continues: stored.continues };
                    let mut frames = stored.message.frames(false);
                    let age_ms = u32::try_from(now.since(stored.message.published_at)).unwrap_or(u32::MAX);
                    let record = frames.next().unwrap_or_default();
                    self.add(PageEntry::Message { label, age_ms, record }, frames.collect())
                }
                Slot::Gone(topic, at) => {
                    self.add(PageEntry::Lost(serial.origin, trace(topic.as_ref(), serial.number, *at)), Vec::new())
                }
                // The peer was told of it before it asked, and ignores this unless it had no capacity for it.
                Slot::Retirement => {
                    self.add(PageEntry::Lost(serial.origin, trace(None, serial.number, now)), Vec::new())
                }
            };
            if !goes_on {
                return false;
            }
            oldest.extend(age(index, serial.number));
        }
        true
    }
}

impl Engine {
    /// A link asks for messages. It replaces an earlier request that is not answered yet.
    pub(super) fn handle_want(
        &mut self,
        (link, tenant): (LinkId, TenantId),
        ranges: Vec<Range>,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        ranges.iter().for_each(|range| self.trees.handle_graft(range.origin, link));
        self.announcements.handle_disturbance(now);
        if let Some(exchange) = exchange_mut(&mut self.links, link, tenant) {
            exchange.wanted = Some(ranges);
            self.answer(link, tenant, now, out);
        }
    }

    /// Answers a link's request, or tries again soon if its lanes have no capacity.
    pub(super) fn answer(&mut self, id: LinkId, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) {
        let (Some(link), Some(ledger)) = (self.links.get_mut(&id), self.tenants.get(&tenant).map(|it| &it.ledger))
        else {
            return;
        };
        let Some(exchange) = link.exchanges.get_mut(&tenant) else { return };
        let Some(ranges) = exchange.wanted.take().filter(|_| out.has_stream(id, tenant)) else { return };
        if !link.allowance.is_left(self.config.store_bytes, self.log.total_bytes(), now) {
            return;
        }
        let [small, bulk] =
            [TrafficClass::Interactive, TrafficClass::Bulk].map(|it| out.capacity(id, tenant, it, Source::Forwarded));
        let capacity = bulk.max(small.min(1));
        let mut answer =
            Answer { capacity, full: Vec::new(), page: Vec::new(), free: Page::CAPACITY, chunks: Vec::new() };
        if capacity == 0 || !answer.fill(ledger, &ranges, now) && answer.page.is_empty() {
            exchange.wanted = Some(ranges);
            self.timers.answer.by(now.after(BUSY_MS));
            return;
        }
        let last = Record::Page(Page { is_last: true, entries: answer.page }).encode();
        let frames: Vec<Bytes> = answer.full.into_iter().chain([last]).chain(answer.chunks).collect();
        link.allowance.spend(frames.iter().map(|frame| frame.len() as u64).sum());
        let class = if frames.len() == 1 && small > 0 { TrafficClass::Interactive } else { TrafficClass::Bulk };
        for frame in frames {
            self.send(id, tenant, (class, Source::Forwarded), frame, out);
        }
    }
}
