//! Tells older daemons of the logged messages, the oldest first, and sends those that they ask for.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::missing::MAX_ASKED;
use super::version::{PeerVersion, RECENT_MS};
use crate::gossip::link_id::LinkId;
use crate::gossip::links::{MAX_LINKS, Remote};
use crate::gossip::log::Standing;
use crate::gossip::message::Message;
use crate::gossip::{CONTROL, Engine, HISTORY_MS, LinkOutboxes};
use crate::identity::{Incarnation, TenantId};
use crate::message::MessageId;
use crate::record::{MAX_IHAVE_IDS, Record};
use crate::time::Millis;

/// Messages that are announced ahead of older ones at a time: they fit beside those that a link notes as missing.
pub(super) const MAX_AHEAD: u64 = 3 * MAX_IHAVE_IDS as u64;

/// What a link has been told.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// It is told only of what was published since then.
    since: Millis,
    /// It was told of the log before this position.
    cursor: u64,
    /// The same for new messages, which are announced ahead while `cursor` is behind.
    news_cursor: u64,
    /// It was told that it knows of every message here.
    has_heard_all: bool,
    /// When more was announced to it than it can ask for at once, and whether it has asked for any of that.
    paused: Option<(Millis, bool)>,
}

impl Announcer {
    pub(super) fn restart(&mut self) {
        self.cursor = 0;
    }
}

/// The processes that had a link last. One that returns hasn't just started, and hears of all that it missed.
#[derive(Debug, Default)]
pub(super) struct Returning(VecDeque<(Incarnation, Millis)>);

impl Returning {
    /// For a new link. The log has `recent` messages of the last [`RECENT_MS`].
    pub(super) fn announcer(&mut self, remote: &Remote, recent: u64, now: Millis) -> Announcer {
        let known = self.0.iter().position(|(known, _)| *known == remote.daemon).and_then(|at| self.0.remove(at));
        let is_too_much = remote.version != PeerVersion::Three && recent > MAX_IHAVE_IDS as u64;
        let since = known.map_or(if is_too_much { now.before(RECENT_MS) } else { Millis(0) }, |(_, since)| since);
        self.0.push_front((remote.daemon, since));
        self.0.truncate(2 * MAX_LINKS);
        Announcer { since, ..Announcer::default() }
    }
}

fn age_ms(message: &Message, now: Millis) -> u32 {
    u32::try_from(now.since(message.published_at)).unwrap_or(u32::MAX)
}

impl Engine {
    fn announcer_mut(&mut self, link: LinkId) -> Option<&mut Announcer> {
        self.older_mut(link).map(|older| &mut older.announcer)
    }

    /// The message at a position of the log, unless it is there for the second time.
    fn message_at(&self, position: u64) -> Option<&Arc<Message>> {
        self.log.at(position).filter(|entry| entry.standing != Standing::Hidden)?.message()
    }

    pub(in crate::gossip) fn announce_to_older(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        self.push_to_version1(now, out);
        // No faster than a link could carry what is then asked for.
        let pace_ms = MAX_IHAVE_IDS as u64 * 1_000 / u64::from(self.config.burst_frames.max(1));
        for id in self.older_links() {
            let Some(link) = self.links.get(&id).filter(|link| link.remote.version != PeerVersion::One) else {
                continue;
            };
            let timeout_ms = link.round_trip.timeout_ms();
            let is_paused =
                link.older.as_ref().and_then(|older| older.announcer.paused).is_some_and(|(since, asks)| {
                    let rounds = (MAX_IHAVE_IDS / MAX_ASKED) as u64;
                    now.since(since) < if asks { pace_ms.max(rounds * timeout_ms) } else { 2 * timeout_ms }
                });
            if is_paused {
                self.announce_news(id, now, out);
            }
            if is_paused || !self.announce_log(id, now, out) {
                self.announcements.schedule_soon(now);
            }
        }
    }

    /// Tells a link of the next part of the log. Returns whether it has heard of all of it.
    fn announce_log(&mut self, link: LinkId, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        let mut batches: BTreeMap<TenantId, Vec<_>> =
            self.carried(link, out).into_iter().map(|it| (it, Vec::new())).collect();
        let Some(&mut Announcer { since, cursor, has_heard_all, .. }) = self.announcer_mut(link) else { return true };
        if batches.is_empty() {
            return true; // it will hear of them when it carries a tenant
        }
        let mut position = cursor.max(self.log.start());
        while position < self.log.end() {
            let message = self.message_at(position).filter(|message| message.published_at >= since);
            if let Some((batch, message)) = message.and_then(|it| Some((batches.get_mut(&it.tenant)?, it))) {
                if batch.len() == MAX_IHAVE_IDS {
                    break;
                }
                batch.push((message.id, age_ms(message, now)));
            }
            position += 1;
        }
        let is_all = position == self.log.end();
        let mut is_sent = true;
        let complete = is_all && !has_heard_all;
        let history = Record::History(u32::try_from(self.history_ms(now).min(now.since(since))).unwrap_or(u32::MAX));
        for (tenant, messages) in batches.into_iter().filter(|(_, messages)| complete || !messages.is_empty()) {
            if complete {
                self.send(link, tenant, CONTROL, history.encode(), out);
            }
            is_sent &= self.send(link, tenant, CONTROL, Record::IHave { complete, messages }.encode(), out);
        }
        if let Some(announcer) = self.announcer_mut(link).filter(|_| is_sent) {
            (announcer.cursor, announcer.paused) = (position, (!is_all).then_some((now, false)));
            announcer.has_heard_all |= is_all;
        }
        is_all && is_sent
    }

    /// A new link takes seconds to hear of a full log. If it has pruned every peer, it would get nothing meanwhile.
    /// Version 2 would conclude that it has heard of all older messages.
    fn announce_news(&mut self, link: LinkId, now: Millis, out: &mut impl LinkOutboxes) {
        let end = self.log.end();
        let may_skip = self.version(link) == Some(PeerVersion::Three);
        if let Some(announcer) = self.announcer_mut(link).filter(|announcer| may_skip && !announcer.has_heard_all) {
            let start = std::mem::replace(&mut announcer.news_cursor, end);
            self.announce_ahead(link, start, HISTORY_MS, now, out);
        }
    }

    /// Tells a link of the messages from `start` on that are younger than `max_age_ms`, although it hasn't heard of all
    /// older ones.
    pub(super) fn announce_ahead(
        &mut self,
        link: LinkId,
        start: u64,
        max_age_ms: u64,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        let positions = start.max(self.log.end().saturating_sub(MAX_AHEAD))..self.log.end();
        for tenant in self.carried(link, out) {
            let messages = positions.clone().filter_map(|position| self.message_at(position));
            let newest = messages.filter(|it| it.tenant == tenant && now.since(it.published_at) < max_age_ms);
            for messages in newest.map(|it| (it.id, age_ms(it, now))).collect::<Vec<_>>().chunks(MAX_IHAVE_IDS) {
                let record = Record::IHave { complete: false, messages: messages.to_vec() };
                self.send(link, tenant, CONTROL, record.encode(), out);
            }
        }
    }

    /// Pushes the links of version 1 what they have not been sent of the log: they cannot ask by this version's ids.
    pub(in crate::gossip) fn push_to_version1(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        let links = self.links.iter().filter(|(_, link)| link.remote.version == PeerVersion::One);
        for link in links.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some(&mut Announcer { since, cursor, .. }) = self.announcer_mut(link) else { continue };
            let mut position = cursor.max(self.log.start());
            while position < self.log.end() {
                let is_due = |it: &&Arc<Message>| it.published_at >= since && out.has_stream(link, it.tenant);
                if let Some(message) = self.message_at(position).filter(is_due).cloned() {
                    if !self.push(link, &message, out) {
                        self.announcements.schedule_soon(now);
                        break;
                    }
                    self.handle_pushed(link, message.id, now);
                }
                position += 1;
            }
            self.announcer_mut(link).into_iter().for_each(|announcer| announcer.cursor = position);
        }
    }

    /// A message was pushed. Version 1 confirms none, so that must do.
    pub(in crate::gossip) fn handle_pushed(&mut self, link: LinkId, id: MessageId, now: Millis) {
        if self.version(link) == Some(PeerVersion::One) {
            self.handle_ack(id, link, now);
        }
    }

    /// A link asks for a message, or for chunk n of it for each bit n. If its lane has no capacity, it asks again.
    pub(super) fn handle_graft(
        &mut self,
        (id, tenant): (LinkId, TenantId),
        (message, chunks): (MessageId, u32),
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        self.announcements.handle_disturbance(now);
        let message =
            self.log.get_mut(&message).filter(|entry| entry.tenant == tenant).and_then(|it| it.message().cloned());
        let (Some(message), Some(link)) = (message, self.links.get_mut(&id)) else { return };
        if let Some((since, asks @ false)) = link.older.as_mut().and_then(|older| older.announcer.paused.as_mut()) {
            link.round_trip.update(now.since(*since));
            *asks = true;
        }
        if chunks == 0 {
            self.trees.handle_graft(message.label.serial.origin, id);
        }
        let is_wanted = |index: usize| chunks == 0 || index > 0 && (chunks >> (index - 1)) & 1 == 1;
        let frames: Vec<_> = message.frames(false).enumerate().filter(|(index, _)| is_wanted(*index)).collect();
        let lane = (message.class(), message.source);
        let has_capacity = out.capacity(id, tenant, lane.0, lane.1) >= frames.len();
        if has_capacity && link.allowance.is_left(self.config.store_bytes, self.log.total_bytes(), now) {
            link.allowance.spend(message.bytes());
            for (_, frame) in frames {
                self.send(id, tenant, lane, frame, out);
            }
        }
    }
}
