//! A peer that lacks messages sends a Want with ranges of numbers, perhaps the whole log. The answer must not hold up
//! new messages, and must leave the peer's log in the order of age. So it has the oldest messages of all ranges first,
//! packs many of them into a page, and ends after about a second on the link. The peer then asks for the rest.
//! It leaves out the messages that are in flight.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::ops::ControlFlow;

use bytes::Bytes;
use overlay_protocol::counts::Serial;
use overlay_protocol::frame::MAX_MESSAGE_BYTES;
use overlay_protocol::identity::{TenantId, Topic};
use overlay_protocol::record::{Label, Page, PageEntry, Range, Record, Trace};
use overlay_protocol::time::{Deadline, Millis};

use crate::gossip::ledger::{Ledger, Slot};
use crate::gossip::links::{Exchange, LinkId, MAX_ANSWER_BYTES};
use crate::gossip::push::queued::withdraw_old;
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;
use crate::outbox::{Source, TrafficClass};

/// An answer of this size may take a thin link longer than the peer waits for its first page.
const LARGE_ANSWER_BYTES: u64 = 16 << 10;
/// How long to wait before the next attempt when a link has no capacity for an answer.
pub(in crate::gossip) const RETRY_MS: u64 = 20;

/// Answers the Wants of peers.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Responder {
    /// When to try again the answers for which there was no capacity.
    next_retry: Deadline,
}

impl Responder {
    /// A link asks for messages. This replaces an earlier request that is not answered yet.
    pub(in crate::gossip) fn handle_want(
        &mut self,
        cx: &mut Context,
        link: LinkId,
        tenant: TenantId,
        ranges: Vec<Range>,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        cx.announcements.handle_disturbance(now);
        // The peer reports a lag only for messages that it knows to be accepted. In a line A-B-C, if C confirms the
        // messages of B, only B can tell A so.
        if ranges.iter().any(|range| range.origin == cx.daemon)
            && let Some(ledger) = cx.ledgers.get_mut(&tenant)
        {
            ledger.declare_confirmed();
            cx.announcements.handle_changed_count(now);
        }
        if let Some(exchange) = cx.links.exchange_mut(link, tenant) {
            exchange.set_peer_want(ranges);
            self.answer(cx, link, tenant, now, out);
        }
    }

    pub(in crate::gossip) fn poll_timeout(&self) -> Option<Millis> {
        self.next_retry.get()
    }

    pub(in crate::gossip) fn handle_timeout(&mut self, cx: &mut Context, now: Millis, out: &mut impl LinkOutboxes) {
        if !self.next_retry.take_due(now) {
            return;
        }
        for link in cx.links.ids().iter() {
            for tenant in cx.tenants() {
                self.answer(cx, link, tenant, now, out);
            }
        }
    }

    /// Answers a link's Want, if it has one. It is dropped if the link has used up its quota.
    fn answer(&mut self, cx: &mut Context, link: LinkId, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) {
        let Some(exchange) = cx.links.exchange_mut(link, tenant) else { return };
        let Some(ranges) = exchange.take_peer_want() else { return };
        if !out.has_stream(link, tenant) {
            return;
        }
        let has_quota = cx.check_quota(link, now);
        if !has_quota {
            return;
        }
        let queued = withdraw_old(cx, link, tenant, now, out);
        let must_wait =
            cx.links.exchange(link, tenant).is_some_and(|exchange| awaits_pushes(exchange, &ranges, &queued));
        let is_sent = if must_wait { false } else { send_answer(cx, link, tenant, &ranges, Occasion::Want, now, out) };
        if !is_sent && let Some(exchange) = cx.links.exchange_mut(link, tenant) {
            exchange.set_peer_want(ranges);
            self.next_retry.by(now.after(RETRY_MS));
        }
    }
}

/// Whether all that a peer wants is in flight, and some of it is still `queued`. An empty answer must not overtake that,
/// or the peer would ask somebody else. Any other answer does not wait, since a full link always has queued pushes.
fn awaits_pushes(exchange: &Exchange, ranges: &[Range], queued: &BTreeSet<Serial>) -> bool {
    let mut is_queued = false;
    for &Range { origin, after, last } in ranges {
        let mut next = Serial { origin, number: after + 1 };
        is_queued |= queued.range(next..).next().is_some_and(|serial| serial.origin == origin && serial.number <= last);
        while next.number <= last {
            let Some(end) = exchange.in_flight_up_to(next) else { return false };
            next.number = end + 1;
        }
    }
    is_queued
}

/// Why pages are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    Want,
    /// No page is marked as the last, since that would end a request that the peer may have open.
    Adoption,
}

/// Sends the peers the newly adopted messages, as far as one answer holds them. Call it when they are announced.
///
/// A daemon adopts messages when its links fail, so a Want may never reach it. A peer that has only heard of the new
/// numbers would then report a gap, for messages that it usually has. Unlike a push, a page keeps their age.
pub(super) fn send_adopted(cx: &mut Context, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) {
    let Some(ranges) = cx.adopted.remove(&tenant) else { return };
    for link in cx.links.ids_where(|link| link.exchanges.contains_key(&tenant)).iter() {
        if out.has_stream(link, tenant) {
            send_answer(cx, link, tenant, &ranges, Occasion::Adoption, now, out);
        }
    }
}

/// Queues what this daemon has in `ranges`. Returns false if there is no capacity for any of it.
fn send_answer(
    cx: &mut Context,
    id: LinkId,
    tenant: TenantId,
    ranges: &[Range],
    occasion: Occasion,
    now: Millis,
    out: &mut impl LinkOutboxes,
) -> bool {
    let Some(ledger) = cx.ledgers.get(&tenant) else { return true };
    let Some(link) = cx.links.get_mut(id) else { return true };
    let Some(exchange) = link.exchanges.get_mut(&tenant) else { return true };
    let max_frames = out.capacity(id, tenant, TrafficClass::Repair, Source::Forwarded);
    let max_bytes = match occasion {
        Occasion::Want => link.speed.answer_bytes(now),
        Occasion::Adoption => MAX_ANSWER_BYTES,
    };
    // Pages are copies, so a daemon with little memory makes fewer.
    let max_bytes = max_bytes.min((cx.log.max_bytes() / 8).max(MAX_MESSAGE_BYTES as u64));

    let mut answer = Answer { max_frames, max_bytes, free_bytes: Page::CAPACITY, ..Answer::default() };
    let filled = answer.fill(ledger, exchange, ranges, now);
    if max_frames == 0 || (filled.is_break() && answer.open_page.is_empty()) {
        return false;
    }
    for serial in &answer.serials {
        exchange.in_flight.insert(*serial);
    }
    link.quota.spend(answer.bytes);
    link.speed.handle_answer(answer.bytes, now);

    if answer.bytes >= LARGE_ANSWER_BYTES {
        // An empty page tells the peer that the answer is coming.
        cx.send_control(id, tenant, &Record::Page(Page { is_last: false, entries: Vec::new() }), out);
    }
    for frame in answer.into_frames(occasion) {
        cx.send(id, tenant, TrafficClass::Repair, Source::Forwarded, frame, out);
    }
    true
}

/// An answer that is being built. Its methods break when nothing more may be added.
#[derive(Default)]
struct Answer {
    max_frames: usize,
    /// It ends with the entry that reaches this size.
    max_bytes: u64,
    bytes: u64,
    /// The numbers of its messages.
    serials: Vec<Serial>,
    /// The full pages, each followed by the chunks of its last entry.
    frames: Vec<Bytes>,
    open_page: Vec<PageEntry>,
    /// The bytes that are left on the open page.
    free_bytes: usize,
    /// The chunks of the open page's last entry.
    chunks: Vec<Bytes>,
}

impl Answer {
    fn fill(&mut self, ledger: &Ledger, exchange: &Exchange, ranges: &[Range], now: Millis) -> ControlFlow<()> {
        self.add_evictions(ledger, ranges, now)?;
        self.add_slots(ledger, exchange, ranges, now)
    }

    /// Adds the summary of each origin for which the peer asks for evicted numbers.
    fn add_evictions(&mut self, ledger: &Ledger, ranges: &[Range], now: Millis) -> ControlFlow<()> {
        let mut last_added = None;
        for &Range { origin, after, last } in ranges {
            let Some(sequence) = ledger.sequence(origin) else { continue };
            if after >= last.min(sequence.base()) || last_added == Some(origin) {
                continue;
            }
            last_added = Some(origin);
            let topics = sequence.summary().iter();
            let traces = topics.map(|(topic, newest)| trace(topic, newest.number, newest.published_at, now)).collect();
            self.add(PageEntry::Evicted(Serial { origin, number: sequence.base() }, traces), Vec::new())?;
        }
        ControlFlow::Continue(())
    }

    /// Adds the slots of all ranges, merged so that the oldest message comes first.
    fn add_slots(&mut self, ledger: &Ledger, exchange: &Exchange, ranges: &[Range], now: Millis) -> ControlFlow<()> {
        // `rests` has what is left of each range. The heap `oldest` has the indexes of the ranges, and pops the one
        // whose first slot is oldest.
        let mut rests = ranges.to_vec();
        let mut oldest = BinaryHeap::new();
        for (index, rest) in rests.iter().enumerate() {
            if let Some((_, slot)) = first_slot(ledger, *rest) {
                oldest.push(Reverse((sort_time(slot), index)));
            }
        }
        while let Some(Reverse((_, index))) = oldest.pop() {
            let Some(rest) = rests.get_mut(index) else { continue };
            let Some((number, slot)) = first_slot(ledger, *rest) else { continue };
            let serial = Serial { origin: rest.origin, number };
            if let Some(last) = exchange.in_flight_up_to(serial) {
                rest.after = last;
            } else {
                self.add_slot(serial, slot, now)?;
                rest.after = number;
            }
            if let Some((_, slot)) = first_slot(ledger, *rest) {
                oldest.push(Reverse((sort_time(slot), index)));
            }
        }
        ControlFlow::Continue(())
    }

    fn add_slot(&mut self, serial: Serial, slot: &Slot, now: Millis) -> ControlFlow<()> {
        let lost = match slot {
            Slot::Message(stored) => {
                let label = Label { serial, continues: stored.continues };
                let mut frames = stored.message.unnumbered_frames();
                let record = frames.next().unwrap_or_default();
                let entry = PageEntry::Message { label, age_ms: stored.message.age_ms(now), record };
                self.add(entry, frames.collect())?;
                self.serials.push(serial);
                return ControlFlow::Continue(());
            }
            Slot::Gone { topic, published_at } => trace(topic.as_ref(), serial.number, *published_at, now),
            // A retirement has no message, so its number is answered as lost. The peer normally ignores that, because
            // the retirement was announced before it asked. Only a peer that had no capacity for the retirement takes
            // it as a loss.
            Slot::Retirement => trace(None, serial.number, now, now),
        };
        self.add(PageEntry::Lost(serial.origin, lost), Vec::new())
    }

    /// Adds an entry and its chunks, if they fit. An entry with chunks is the last one of its page.
    fn add(&mut self, entry: PageEntry, chunks: Vec<Bytes>) -> ControlFlow<()> {
        let needs_new_page = entry.bytes() > self.free_bytes || !self.chunks.is_empty();
        let frames_so_far = self.frames.len() + 1 + self.chunks.len();
        let added_frames = usize::from(needs_new_page) + chunks.len();
        if self.bytes >= self.max_bytes || frames_so_far + added_frames > self.max_frames {
            return ControlFlow::Break(());
        }
        if needs_new_page {
            let entries = std::mem::take(&mut self.open_page);
            self.frames.push(Record::Page(Page { is_last: false, entries }).encode());
            self.frames.append(&mut self.chunks);
            self.free_bytes = Page::CAPACITY;
        }
        self.free_bytes = self.free_bytes.saturating_sub(entry.bytes());
        self.bytes += (entry.bytes() + chunks.iter().map(Bytes::len).sum::<usize>()) as u64;
        self.open_page.push(entry);
        self.chunks = chunks;
        ControlFlow::Continue(())
    }

    fn into_frames(self, occasion: Occasion) -> Vec<Bytes> {
        let mut frames = self.frames;
        frames.push(Record::Page(Page { is_last: occasion == Occasion::Want, entries: self.open_page }).encode());
        frames.extend(self.chunks);
        frames
    }
}

/// The first slot that a ledger has in a range, with its number.
fn first_slot(ledger: &Ledger, range: Range) -> Option<(u64, &Slot)> {
    let (number, slot) = ledger.sequence(range.origin)?.slots_after(range.after).next()?;
    (number <= range.last).then_some((number, slot))
}

/// The time by which a slot is sorted into an answer. One without a message goes first.
fn sort_time(slot: &Slot) -> Millis {
    match slot {
        Slot::Message(stored) => stored.message.published_at,
        Slot::Gone { .. } | Slot::Retirement => Millis(0),
    }
}

fn trace(topic: Option<&Topic>, number: u64, published_at: Millis, now: Millis) -> Trace {
    Trace { topic: topic.cloned(), number, age_ms: now.since(published_at) }
}
