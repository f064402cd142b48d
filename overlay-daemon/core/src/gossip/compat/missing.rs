//! Messages that an older daemon has announced and this one lacks. Each link has a queue of its own, so one that invents
//! ids delays only itself.

use std::collections::VecDeque;

use super::version::{PeerVersion, RECENT_MS};
use crate::gossip::assembly::{Arrival, Route, STALL_MS};
use crate::gossip::link_id::LinkId;
use crate::gossip::{CONTROL, Engine, HISTORY_MS, LinkOutboxes};
use crate::identity::TenantId;
use crate::message::MessageId;
use crate::record::{MAX_IHAVE_IDS, Record};
use crate::time::Millis;

/// Messages in the queue of a link: as many as a log holds by default. Beyond it, the oldest one is dropped.
const MAX_QUEUED: usize = 65_536;
/// Messages that a link is asked for at a time. The answers take a quarter of a Micronode's lane.
pub(super) const MAX_ASKED: usize = 64;
/// How often a link is asked for a message. An honest one drops an answer while its lane is full.
const MAX_ATTEMPTS: u8 = 8;

/// A message as it was announced. The same id on another tenant's stream is another message.
type Key = (TenantId, MessageId);

#[derive(Clone, Copy, Debug)]
struct Announced {
    key: Key,
    published_at: Millis,
    /// When it is asked for, or asked for again.
    due_at: Millis,
    attempts: u8,
}

/// What one link has announced.
#[derive(Debug, Default)]
pub(super) struct Missing {
    queue: VecDeque<Announced>,
    asked: Vec<Announced>,
}

impl Missing {
    fn add(&mut self, key: Key, published_at: Millis, due_at: Millis) {
        if self.queue.len() >= MAX_QUEUED {
            self.queue.pop_front();
        }
        self.queue.push_back(Announced { key, published_at, due_at, attempts: 0 });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.asked.is_empty()
    }

    pub(super) fn memory(&self) -> u64 {
        ((self.queue.capacity() + self.asked.len()) * size_of::<Announced>()) as u64
    }
}

impl Engine {
    fn missing_mut(&mut self, link: LinkId) -> Option<&mut Missing> {
        self.older_mut(link).map(|older| &mut older.missing)
    }

    /// Whether an older daemon has announced a message that has not come.
    pub(in crate::gossip) fn awaits_older(&self) -> bool {
        self.links.values().filter_map(|link| link.older.as_ref()).any(|older| !older.missing.is_empty())
    }

    /// A link has these messages, each with its age.
    pub(super) fn handle_ihave(
        &mut self,
        (id, tenant): (LinkId, TenantId),
        messages: &[(MessageId, u32)],
        now: Millis,
    ) {
        if let [(_, oldest), .., (_, newest)] = messages
            && messages.len() == MAX_IHAVE_IDS
            && u64::from(oldest.abs_diff(*newest)) < RECENT_MS
            && self.version(id) != Some(PeerVersion::Three)
        {
            self.compat.horizon = self.compat.horizon.max(Some(self.started_at.before(RECENT_MS)));
        }
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(missing) = link.older.as_mut().map(|older| &mut older.missing) else { return };
        for (message, age_ms) in messages.iter().filter(|(message, _)| !self.log.knows(message)) {
            // Nobody pushes an old message, so there is nothing to wait for.
            let grace_ms = if u64::from(*age_ms) < HISTORY_MS { link.round_trip.timeout_ms() } else { 0 };
            missing.add((tenant, *message), now.before((*age_ms).into()), now.after(grace_ms));
        }
    }

    /// Asks a link for the next messages that it has announced, unless another one was just asked.
    pub(super) fn ask_for_missing(&mut self, link: LinkId, now: Millis, out: &mut impl LinkOutboxes) {
        let Some(Missing { mut queue, mut asked }) = self.missing_mut(link).map(std::mem::take) else { return };
        let timeout_ms = self.links.get(&link).map_or(0, |link| link.round_trip.timeout_ms()).max(STALL_MS);
        let is_open = |engine: &Self, it: &Announced| {
            !engine.log.knows(&it.key.1) && it.attempts < MAX_ATTEMPTS && Some(it.published_at) >= engine.compat.horizon
        };
        asked.retain(|it| is_open(self, it));
        let mut due: Vec<Announced> = asked.extract_if(.., |it| it.due_at <= now).collect();
        while asked.len() + due.len() < MAX_ASKED
            && let Some(next) = queue.front().copied().filter(|next| next.due_at <= now)
        {
            queue.pop_front();
            due.extend(is_open(self, &next).then_some(next));
        }
        for mut next in due {
            let record = Record::Graft { id: next.key.1, chunks: 0 };
            if !self.is_coming(next.key, now) && self.send(link, next.key.0, CONTROL, record.encode(), out) {
                self.stats.grafts += 1;
                self.announcements.handle_disturbance(now);
                next.attempts += 1;
            }
            asked.push(Announced { due_at: now.after(timeout_ms << (next.attempts / 2)), ..next });
        }
        let queued = queue.front().filter(|_| asked.len() < MAX_ASKED);
        asked.iter().chain(queued).for_each(|it| self.compat.check.by(it.due_at));
        if queue.is_empty() {
            queue = VecDeque::new();
        }
        if let Some(missing) = self.missing_mut(link) {
            *missing = Missing { queue, asked };
        }
    }

    /// Whether the chunks of a message are coming, or another link was asked for it for the first time.
    fn is_coming(&self, key: Key, now: Millis) -> bool {
        self.links.values().any(|link| {
            let mut asked = link.older.iter().flat_map(|older| &older.missing.asked);
            asked.any(|it| it.key == key && it.attempts == 1 && now < it.due_at)
                || link.assemblies.advancing(now).any(|arrival| (arrival.tenant, arrival.id) == key)
        })
    }

    /// Ends the request for a message. Returns when it was published, if this link was asked for it: one that comes
    /// unasked is new, whatever others say.
    pub(super) fn take_request(&mut self, link: LinkId, key: Key, now: Millis) -> Option<Millis> {
        let asked = &mut self.missing_mut(link)?.asked;
        let answered = asked.iter().position(|it| it.key == key && it.attempts > 0).map(|at| asked.remove(at))?;
        self.compat.check.by(now.after(1));
        Some(answered.published_at)
    }

    /// Gives a message that an older daemon was asked for the age that it announced.
    pub(in crate::gossip) fn match_older_request(&mut self, arrival: &mut Arrival, now: Millis) {
        if let Some(at) = arrival.from.and_then(|link| self.take_request(link, (arrival.tenant, arrival.id), now)) {
            (arrival.published_at, arrival.route) = (at, Route::Fetched);
        }
    }

    /// A message was dropped. If it came from an older daemon, nothing else would remind of it.
    pub(in crate::gossip) fn ask_older_again(&mut self, arrival: &Arrival, now: Millis) {
        self.ask_older_for(arrival.from, (arrival.tenant, arrival.id), arrival.published_at, now);
    }

    /// The same by its parts.
    pub(in crate::gossip) fn ask_older_for(
        &mut self,
        from: Option<LinkId>,
        key: Key,
        published_at: Millis,
        now: Millis,
    ) {
        if let Some(missing) = from.and_then(|link| self.missing_mut(link)) {
            missing.add(key, published_at, now.after(HISTORY_MS));
            self.compat.check.by(now.after(HISTORY_MS));
        }
    }
}
