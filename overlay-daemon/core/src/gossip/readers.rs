//! Neighbours that have just started and read this daemon's log. Each gets one answer at a time, in the lane of large
//! messages, so that new ones never wait for it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::announce::MAX_AHEAD;
use super::links::{LinkId, LinkSet};
use super::log::Entry;
use super::{Engine, LinkOutboxes};
use crate::identity::TenantId;
use crate::outbox::{Source, TrafficClass};
use crate::record::{LogFrame, LogPage, Next, Record};
use crate::time::Millis;

/// Pages of one answer, at most, unless one message alone needs more.
const MAX_PAGES: usize = 16;
/// Messages of other tenants that are passed over for one answer, at most.
const MAX_LOOKUPS: u64 = 65_536;
/// What looking up one message costs a link, in bytes of the log.
const LOOKUP_BYTES: u64 = 64;
/// The newest messages are those of so many milliseconds.
const NEWEST_MS: u64 = 15_000;
/// How long to wait while a link has no room for an answer.
const BUSY_MS: u64 = 20;
/// How long a new link may take to carry all tenants.
const TENANTS_MS: u64 = 100;
/// How often a link may read everything that the log can hold, within [`WINDOW_MS`].
const MAX_READS: u64 = 3;
const WINDOW_MS: u64 = 60_000;

/// What the links read: one open question each.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// The position before which each wants to read.
    waiting: BTreeMap<LinkId, u64>,
    /// Those that want to hear of the newest messages.
    want_newest: LinkSet,
    /// Bytes that each was sent since then.
    sent: BTreeMap<LinkId, (Millis, u64)>,
    check_at: Option<Millis>,
}

impl Readers {
    /// A link is closed, and its index will name another.
    pub(super) fn remove_link(&mut self, link: LinkId) {
        self.waiting.remove(&link);
        self.want_newest.remove(link);
        self.sent.remove(&link);
    }

    /// A link carries one more tenant, and may be answered now.
    pub(super) fn handle_link(&mut self, now: Millis) {
        self.check_at = (!self.unanswered().is_empty()).then_some(now);
    }

    fn unanswered(&self) -> LinkSet {
        self.want_newest.union(self.waiting.keys().copied().collect())
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.check_at
    }

    /// Whether a link may be sent more of a log of `max_bytes`.
    fn admit(&mut self, link: LinkId, max_bytes: u64, now: Millis) -> bool {
        let (since, bytes) = self.sent.entry(link).or_insert((now, 0));
        if now.since(*since) >= WINDOW_MS {
            (*since, *bytes) = (now, 0);
        }
        *bytes < MAX_READS * max_bytes
    }

    fn count(&mut self, link: LinkId, cost: u64) {
        if let Some((_, bytes)) = self.sent.get_mut(&link) {
            *bytes += cost;
        }
    }
}

impl Engine {
    /// A link asks for the part of the log before a position.
    pub(super) fn handle_read_log(&mut self, link: LinkId, before: u64, now: Millis, out: &mut impl LinkOutboxes) {
        if self.readers.admit(link, self.config.store_bytes, now) {
            self.readers.waiting.insert(link, before);
            self.readers.check_at = Some(now);
            self.serve_readers(now, out);
        }
    }

    /// A link reads a log, and wants to know what that lacks if its daemon lags.
    pub(super) fn handle_announce_newest(&mut self, link: LinkId, now: Millis, out: &mut impl LinkOutboxes) {
        if self.readers.admit(link, self.config.store_bytes, now) {
            self.readers.count(link, LOOKUP_BYTES * MAX_AHEAD);
            self.readers.want_newest.insert(link);
            self.readers.check_at = Some(now);
            self.serve_readers(now, out);
        }
    }

    /// Answers the links that have room for it.
    pub(super) fn serve_readers(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        if self.readers.check_at.is_none_or(|at| now < at) {
            return;
        }
        for link in self.readers.want_newest.iter() {
            for tenant in self.carried_tenants(link, now, out) {
                self.readers.want_newest.remove(link);
                self.announce_ahead((link, tenant), 0, NEWEST_MS, now, out);
            }
        }
        for (link, before) in std::mem::take(&mut self.readers.waiting) {
            if !self.serve_reader(link, before, now, out) {
                self.readers.waiting.insert(link, before);
            }
        }
        let has_stream = |link| self.tenants.iter().any(|tenant| out.has_stream(link, *tenant));
        self.readers.check_at = self.readers.unanswered().iter().any(has_stream).then(|| now.after(BUSY_MS));
    }

    /// The tenants that a link carries. None while it is new, and may be about to carry more.
    fn carried_tenants(&self, link: LinkId, now: Millis, out: &impl LinkOutboxes) -> Vec<TenantId> {
        let carried: Vec<_> = self.tenants.iter().copied().filter(|tenant| out.has_stream(link, *tenant)).collect();
        let is_new = carried.len() < self.tenants.len() && self.links.age_ms(link, now) < TENANTS_MS;
        if is_new { Vec::new() } else { carried }
    }

    /// False if a link can't be answered yet.
    fn serve_reader(&mut self, link: LinkId, before: u64, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        const LANE: (TrafficClass, Source) = (TrafficClass::Bulk, Source::Forwarded);
        let carried = self.carried_tenants(link, now, out);
        let Some(tenant) = carried.first().copied() else { return false };
        if out.is_busy(link, tenant, LANE.0) {
            return false;
        }
        let room = out.room(link, tenant, LANE.0, LANE.1);
        let Some((pages, lookups)) = self.pages(before, &carried, room, now) else { return false };
        self.readers.count(link, LOOKUP_BYTES * lookups);
        for page in pages {
            let payload = Record::LogPage(page).encode();
            self.readers.count(link, payload.len() as u64);
            self.send(link, tenant, LANE, payload, out);
        }
        true
    }

    /// The newest messages before a position, on at most `room` pages, and how many were looked up for them. None if
    /// the room isn't enough for the first one.
    fn pages(&self, before: u64, tenants: &[TenantId], room: usize, now: Millis) -> Option<(Vec<LogPage>, u64)> {
        let page = LogPage::new(Next::Page, millis(self.history_ms(now)));
        let (mut pages, mut free) = (vec![page.clone()], LogPage::ROOM);
        let newest = before.min(self.log.end());
        let mut position = newest;
        let start = self.log.start().max(position.saturating_sub(MAX_LOOKUPS));
        while let Some(entry) = position.checked_sub(1).filter(|at| *at >= start).and_then(|at| self.log.at(at)) {
            if tenants.contains(&entry.message.tenant) {
                let frames: Vec<LogFrame> = frames(entry, now).collect();
                let is_first = pages.iter().all(|page| page.frames.is_empty());
                let fits = frames.iter().map(LogFrame::len).sum::<usize>() <= free;
                let needed = pages.len() - usize::from(is_first) + if fits { 0 } else { frames.len() };
                if needed > if is_first { room } else { room.min(MAX_PAGES) } {
                    if is_first {
                        return None;
                    }
                    break;
                }
                for frame in frames {
                    if frame.len() > free {
                        pages.push(page.clone());
                        free = LogPage::ROOM;
                    }
                    free -= frame.len();
                    pages.last_mut()?.frames.push(frame);
                }
            }
            position -= 1;
        }
        pages.last_mut()?.next = match position > self.log.start() {
            true => Next::Before(position),
            false if self.history.is_unfinished() && self.log.size().0 > 0 => Next::Unfinished(position),
            false => Next::End,
        };
        Some((pages, newest - position))
    }
}

fn millis(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(u32::MAX)
}

/// The frames of a logged message.
fn frames(entry: &Entry, now: Millis) -> impl Iterator<Item = LogFrame> {
    let message = &entry.message;
    let about = LogFrame {
        tenant: message.tenant,
        logged_ms: millis(now.since(entry.logged_at)),
        published_ms: millis(now.since(message.published_at)),
        missed: u32::try_from(entry.missed).unwrap_or(u32::MAX),
        record: Bytes::new(),
    };
    message.frames.iter().map(move |record| LogFrame { record: record.clone(), ..about.clone() })
}
