//! Daemons of version 3 that have just started and read this daemon's log. Each gets one answer at a time, in the lane of
//! large messages, so that new ones never wait for it.

use bytes::Bytes;

use super::announce::MAX_AHEAD;
use crate::gossip::answer::BUSY_MS;
use crate::gossip::link_id::LinkId;
use crate::gossip::log::{Content, Entry, Standing};
use crate::gossip::{ANNOUNCE_MS, Engine, LinkOutboxes};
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

impl Engine {
    /// Answers what a link has asked about the log, or tries again soon.
    pub(super) fn serve_log(&mut self, id: LinkId, now: Millis, out: &mut impl LinkOutboxes) {
        let carried = self.carried(id, out);
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(older) = link.older.as_mut().filter(|it| it.wants_newest || it.reads_before.is_some()) else { return };
        // A new link may be about to carry more tenants.
        if carried.len() < self.tenants.len() && (carried.is_empty() || now.since(older.up_at) < ANNOUNCE_MS) {
            return self.compat.check.by(now.after(if carried.is_empty() { ANNOUNCE_MS } else { BUSY_MS }));
        }
        let wants_newest = std::mem::take(&mut older.wants_newest);
        let before = older.reads_before.take();
        if !link.allowance.is_left(self.config.store_bytes, self.log.total_bytes(), now) {
            return;
        }
        if wants_newest {
            link.allowance.spend(LOOKUP_BYTES * MAX_AHEAD);
            self.announce_ahead(id, 0, NEWEST_MS, now, out);
        }
        if before.is_some_and(|before| !self.send_pages(id, before, &carried, now, out)) {
            self.older_mut(id).into_iter().for_each(|older| older.reads_before = before);
            self.compat.check.by(now.after(BUSY_MS));
        }
    }

    /// False if a link has no capacity for the answer.
    fn send_pages(
        &mut self,
        link: LinkId,
        before: u64,
        carried: &[TenantId],
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> bool {
        const LANE: (TrafficClass, Source) = (TrafficClass::Bulk, Source::Forwarded);
        let Some(tenant) = carried.first().copied().filter(|it| !out.is_busy(link, *it, LANE.0)) else { return false };
        let capacity = out.capacity(link, tenant, LANE.0, LANE.1);
        let Some((pages, lookups)) = self.pages(before, carried, capacity, now) else { return false };
        let mut cost = LOOKUP_BYTES * lookups;
        for payload in pages.into_iter().map(|page| Record::LogPage(page).encode()) {
            cost += payload.len() as u64;
            self.send(link, tenant, LANE, payload, out);
        }
        self.links.entry(link).and_modify(|link| link.allowance.spend(cost));
        true
    }

    /// The newest messages before a position, on at most `capacity` pages, and how many were looked up for them. None if
    /// the capacity isn't enough for the first one.
    fn pages(&self, before: u64, tenants: &[TenantId], capacity: usize, now: Millis) -> Option<(Vec<LogPage>, u64)> {
        let page = LogPage::new(Next::Page, millis(self.history_ms(now)));
        let mut pages = vec![page.clone()];
        let mut free = LogPage::ROOM;
        let newest = before.min(self.log.end());
        let mut position = newest;
        if self.ledgers().any(|ledger| ledger.is_starting()) {
            return Some((vec![LogPage::new(Next::End, 0)], 0)); // it turns to another peer
        }
        let start = self.log.start().max(position.saturating_sub(MAX_LOOKUPS));
        while let Some(entry) = position.checked_sub(1).filter(|at| *at >= start).and_then(|at| self.log.at(at)) {
            if tenants.contains(&entry.tenant) && matches!(entry.standing, Standing::InOrder | Standing::Ahead) {
                let frames: Vec<LogFrame> = frames(entry, now);
                let is_first = pages.iter().all(|page| page.frames.is_empty());
                let fits = frames.iter().map(LogFrame::len).sum::<usize>() <= free;
                let needed = pages.len() - usize::from(is_first) + if fits { 0 } else { frames.len() };
                if needed > if is_first { capacity } else { capacity.min(MAX_PAGES) } {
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
        pages.last_mut()?.next = if position > self.log.start() { Next::Before(position) } else { Next::End };
        Some((pages, newest - position))
    }
}

fn millis(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(u32::MAX)
}

/// The frames of a logged message.
fn frames(entry: &Entry, now: Millis) -> Vec<LogFrame> {
    let Content::Message(message, missed) = &entry.content else { return Vec::new() };
    let about = LogFrame {
        tenant: message.tenant,
        logged_ms: millis(now.since(entry.logged_at)),
        published_ms: millis(now.since(message.published_at)),
        missed: u32::try_from(*missed).unwrap_or(u32::MAX),
        record: Bytes::new(),
    };
    message.frames(false).map(|record| LogFrame { record, ..about.clone() }).collect()
}
