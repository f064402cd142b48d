//! Sends messages over links.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::links::LinkId;
use super::log::{Entry, Message};
use super::{Engine, LinkOutboxes, WHOLE, class_of};
use crate::identity::TenantId;
use crate::outbox::{Source, TrafficClass};
use crate::time::Millis;

/// After so many new messages, those before them count half.
const RECENT_MESSAGES: u32 = 1_024;

/// Who brought the last new messages: a link, or none for local publishers.
#[derive(Debug, Default)]
pub(super) struct Senders {
    counts: BTreeMap<Option<LinkId>, u32>,
    total: u32,
}

impl Senders {
    pub(super) fn handle_new(&mut self, from: Option<LinkId>) {
        *self.counts.entry(from).or_default() += 1;
        self.total += 1;
        if self.total >= RECENT_MESSAGES {
            self.counts.values_mut().for_each(|count| *count /= 2);
            self.total = self.counts.values().sum();
        }
    }

    /// Whether one brings more than all others together.
    fn is_heaviest(&self, from: Option<LinkId>) -> bool {
        self.counts.get(&from).is_some_and(|count| count * 2 > self.total)
    }
}

impl Engine {
    /// Pushes a new message along its origin's tree. The link that brings most messages leaves room for the others':
    /// neighbours ask for what it brings beyond that, as fast as they can take it.
    pub(super) fn spread(&mut self, entry: &mut Entry, from: Option<LinkId>, now: Millis, out: &mut impl LinkOutboxes) {
        self.senders.handle_new(from);
        let links = self.links.all();
        let is_heavy = from.is_some() && self.senders.is_heaviest(from);
        let lazy = self.trees.lazy(entry.message.origin.daemon, now);
        for link in links.difference(lazy).difference(entry.known).iter() {
            let may_push = !is_heavy || !out.is_busy(link, entry.message.tenant, class_of(&entry.message));
            if may_push && self.push(link, &entry.message, WHOLE, out) {
                entry.known.insert(link);
            } else {
                self.announcements.handle_disturbance(now);
            }
        }
        // With more links than `fanout`, some get a new origin's messages only by asking for what is announced.
        if links.len() > self.config.fanout as usize {
            self.announcements.handle_disturbance(now);
        }
    }

    /// Pushes a link the logged messages from `start` on that it may lack, if they were published at `since` or later.
    /// Returns the position of the first one that there is no room for.
    pub(super) fn push_logged(&mut self, link: LinkId, start: u64, since: Millis, out: &mut impl LinkOutboxes) -> u64 {
        let mut position = start;
        while let Some(entry) = self.log.at(position) {
            let message = Arc::clone(&entry.message);
            let is_due =
                !entry.known.contains(link) && message.published_at >= since && out.has_stream(link, message.tenant);
            if is_due && !self.push(link, &message, WHOLE, out) {
                break;
            }
            position += 1;
        }
        position
    }

    /// Queues a message for one link: the whole of it for [`WHOLE`], else chunk n for each bit n.
    /// False, and nothing is queued, if there is no room.
    pub(super) fn push(&mut self, link: LinkId, message: &Message, chunks: u32, out: &mut impl LinkOutboxes) -> bool {
        let (class, source) = (class_of(message), message.source);
        let wanted = |index: usize| match index.checked_sub(1) {
            None => chunks == WHOLE,
            Some(chunk) => u32::try_from(chunk).ok().and_then(|n| chunks.checked_shr(n)).unwrap_or(0) & 1 == 1,
        };
        let count = (0..message.frames.len()).filter(|index| wanted(*index)).count();
        if out.room(link, message.tenant, class, source) < count {
            return false;
        }
        for (_, frame) in message.frames.iter().enumerate().filter(|(index, _)| wanted(*index)) {
            self.send(link, message.tenant, (class, source), frame.clone(), out);
        }
        true
    }

    pub(super) fn send(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        lane: (TrafficClass, Source),
        payload: Bytes,
        out: &mut impl LinkOutboxes,
    ) -> bool {
        let sent = out.send(link, tenant, lane, payload);
        self.stats.tx += u64::from(sent);
        sent
    }
}
