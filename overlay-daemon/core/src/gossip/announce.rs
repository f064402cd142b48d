//! Tells links of the logged messages that they may lack: the oldest first, and new ones without delay.

use std::collections::BTreeMap;

use super::links::LinkId;
use super::missing::MAX_ASKED_PER_LINK;
use super::{CONTROL, Engine, HISTORY_MS, LinkOutboxes};
use crate::identity::TenantId;
use crate::message::MessageId;
use crate::record::{MAX_IHAVE_IDS, Record};
use crate::time::Millis;

/// Messages that are announced ahead of older ones at a time: they fit beside those that a link notes as missing.
pub(super) const MAX_AHEAD: u64 = 3 * MAX_IHAVE_IDS as u64;

impl Engine {
    pub(super) fn announce(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        // No faster than a link could carry what is then asked for.
        let pace_ms = MAX_IHAVE_IDS as u64 * 1_000 / u64::from(self.config.burst_frames.max(1));
        let rounds = (MAX_IHAVE_IDS / MAX_ASKED_PER_LINK) as u64;
        for link in self.links.all().iter() {
            if self.links.is_paused(link, (pace_ms, rounds), now) {
                self.announce_news(link, now, out);
                self.announcements.schedule_soon(now);
                continue;
            }
            let start = self.links.cursor(link).max(self.log.start());
            let reached = match self.bridge.has_link(link) {
                true => self.push_logged(link, start, self.backlog.tells_since(link), out),
                false => self.announce_to(link, start, now, out),
            };
            self.links.set_cursor(link, reached);
            if reached < self.log.end() {
                if start < reached {
                    self.links.pause(link, now);
                }
                self.announcements.schedule_soon(now);
            }
        }
    }

    /// Tells one link of the logged messages from `start` on that it may lack. Returns the position
    /// that it has heard of everything before.
    fn announce_to(&mut self, link: LinkId, start: u64, now: Millis, out: &mut impl LinkOutboxes) -> u64 {
        let carried = self.tenants.iter().copied().filter(|tenant| out.has_stream(link, *tenant));
        let mut batches: BTreeMap<TenantId, Vec<(MessageId, u32)>> =
            carried.map(|tenant| (tenant, Vec::new())).collect();
        if batches.is_empty() {
            return start; // it will hear of them when it carries a tenant
        }
        let (mut position, since) = (start, self.backlog.tells_since(link));
        while let Some(entry) = self.log.at(position) {
            let message = &entry.message;
            if !entry.known.contains(link)
                && message.published_at >= since
                && let Some(batch) = batches.get_mut(&message.tenant)
            {
                if batch.len() == MAX_IHAVE_IDS {
                    break;
                }
                let age_ms = u32::try_from(now.since(message.published_at)).unwrap_or(u32::MAX);
                batch.push((message.id, age_ms));
            }
            position += 1;
        }
        let complete = position == self.log.end() && self.links.tell_all(link);
        let history =
            Record::History(u32::try_from(self.history_ms(now).min(now.since(since))).unwrap_or(u32::MAX)).encode();
        let mut sent = true;
        for (tenant, messages) in batches {
            if complete {
                self.send(link, tenant, CONTROL, history.clone(), out);
            }
            if complete || !messages.is_empty() {
                sent &= self.send(link, tenant, CONTROL, Record::IHave { complete, messages }.encode(), out);
            }
        }
        if sent { position } else { start }
    }

    /// A new link takes seconds to hear of a full log. If it has pruned every neighbour, it would get nothing meanwhile.
    fn announce_news(&mut self, link: LinkId, now: Millis, out: &mut impl LinkOutboxes) {
        let Some(start) = self.links.advance_news(link, self.log.end()) else { return };
        for tenant in self.tenants.clone() {
            self.announce_ahead((link, tenant), start, HISTORY_MS, now, out);
        }
    }

    /// Tells a link of the messages from `start` on that are younger than `max_age_ms`, although it hasn't heard of all
    /// older ones.
    pub(super) fn announce_ahead(
        &mut self,
        (link, tenant): (LinkId, TenantId),
        start: u64,
        max_age_ms: u64,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        let start = start.max(self.links.cursor(link)).max(self.log.end().saturating_sub(MAX_AHEAD));
        let newest: Vec<_> = (start..self.log.end())
            .filter_map(|position| self.log.at(position))
            .filter(|entry| entry.message.tenant == tenant && !entry.known.contains(link))
            .filter_map(|entry| Some((entry.message.id, u32::try_from(now.since(entry.message.published_at)).ok()?)))
            .filter(|(_, age_ms)| u64::from(*age_ms) < max_age_ms)
            .collect();
        for messages in newest.chunks(MAX_IHAVE_IDS) {
            self.send(
                link,
                tenant,
                CONTROL,
                Record::IHave { complete: false, messages: messages.to_vec() }.encode(),
                out,
            );
        }
    }
}
