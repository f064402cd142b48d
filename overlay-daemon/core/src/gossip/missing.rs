//! Messages that neighbours have and this daemon lacks: who has them, who was asked, and when to
//! ask again. Bounded for each link; what isn't due costs nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::HISTORY_MS;
use super::links::{LinkId, LinkSet};
use crate::identity::TenantId;
use crate::message::MessageId;
use crate::time::Millis;

/// Missing messages that one link may be the first to announce: 2 MiB of entries, and four seconds of what a
/// Micronode's link carries. A link that invents ids fills only its own share.
const MAX_MISSING_PER_LINK: usize = 8_192;
/// Messages that one link is asked for at a time, at most. The answers take a quarter of a Micronode's lane, so that
/// new messages still have room there.
pub(super) const MAX_ASKED_PER_LINK: usize = 64;
/// The same at first: what the smallest lane holds. Each answer adds one, so it doubles with each round trip.
const FIRST_ASKED_PER_LINK: usize = 8;
/// How many fewer it is asked for after each question that it doesn't answer in time. More than an answer adds, so
/// that a link which answers only every other question is asked less and less.
const UNANSWERED_COST: usize = 2;
/// Questions after which a message waits behind those that were announced later. Otherwise messages that nobody sends
/// would take every turn.
const FIRST_ATTEMPTS: usize = 4;
/// Questions in a row that nobody answers before a message is given up, however few have it. An honest link drops an
/// answer while its lane is full, so a few prove nothing.
const MIN_ATTEMPTS: u8 = 6;
/// The same for each link that has it, so that the only honest one is asked too.
const ATTEMPTS_PER_LINK: usize = 2;
/// How long to wait before asking for a message again that there was no room for. The log evicts once a second.
const NO_ROOM_MS: u64 = 1_000;
/// How long to wait for one link's answer while another one has the message too, or while this one sends others. It is
/// the most that a slow or hostile link can delay a message by announcing it first.
const MAX_PATIENCE_MS: u64 = 500;
/// A message may still come for so long after the first question, and from a link that is silent for less. By default,
/// a write may stall as long before its session ends.
const MAX_SILENCE_MS: u64 = 5_000;
/// Bytes that a missing message counts in the memory budget: an estimate of its entry and of its keys in the indexes.
const MISSING_BYTES: u64 = 256;
/// How long to wait while every link that has a message is asked for enough others. All who wait are looked at together,
/// so that the oldest is first.
const BUSY_MS: u64 = 50;

/// A message as it was announced. The same id on another tenant's stream is another message.
pub(super) type Key = (TenantId, MessageId);

#[derive(Debug)]
struct Missing {
    holders: LinkSet,
    /// Those of them that said so. Others sent a message that follows it, and may lack it too.
    announcers: LinkSet,
    /// The latest time at which it can have been published, as far as its holders say.
    published_at: Millis,
    since: Millis,
    /// How many were announced before it.
    number: usize,
    /// Questions so far. It also says whose turn it is: the holders are asked one after another.
    asked: usize,
    asked_links: LinkSet,
    first_asked_at: Option<Millis>,
    unanswered: u8,
    due_at: Millis,
    /// Who was asked last, and when.
    asked_of: Option<(LinkId, Millis)>,
    /// Whose quota it counts against.
    announcer: LinkId,
}

/// What one link announced, and how it answers.
#[derive(Debug)]
struct Holder {
    /// Missing messages that it was the first to announce.
    announced: usize,
    /// Messages that it was asked for and may still send.
    asked: usize,
    /// How many that may be.
    max_asked: usize,
    /// When it last sent a message or chunk.
    active_at: Option<Millis>,
    /// When it was first asked after its last answer.
    silent_since: Option<Millis>,
}

impl Default for Holder {
    fn default() -> Self {
        Self { announced: 0, asked: 0, max_asked: FIRST_ASKED_PER_LINK, active_at: None, silent_since: None }
    }
}

impl Holder {
    fn handle_answer(&mut self) {
        self.max_asked = (self.max_asked + 1).min(MAX_ASKED_PER_LINK);
        self.silent_since = None;
    }

    fn handle_no_answer(&mut self) {
        self.max_asked = self.max_asked.saturating_sub(UNANSWERED_COST).max(1);
    }

    fn is_silent(&self, now: Millis) -> bool {
        self.silent_since.is_some_and(|since| now.since(since) >= MAX_SILENCE_MS)
    }
}

/// What to do about a message that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Nobody has it or answers.
    GiveUp,
    /// Every holder is asked for enough others.
    Wait,
    /// Ask this link.
    Ask(LinkId),
}

/// The missing messages.
#[derive(Debug, Default)]
pub(super) struct MissingMessages {
    messages: BTreeMap<Key, Missing>,
    by_time: BTreeSet<(Millis, Key)>,
    links: BTreeMap<LinkId, Holder>,
    /// How many were ever announced.
    count: usize,
}

impl MissingMessages {
    /// A link has a message that was published at `published_at`. It is asked for at `due_at`
    /// unless it arrives before.
    pub(super) fn add(&mut self, key: Key, link: LinkId, published_at: Millis, due_at: Millis, now: Millis) {
        if let Some(missing) = self.messages.get_mut(&key) {
            missing.holders.insert(link);
            missing.published_at = missing.published_at.max(published_at);
            let patience = missing.asked_of.map_or(due_at, |(_, at)| at.after(MAX_PATIENCE_MS));
            if due_at.max(patience) < missing.due_at {
                self.schedule(key, due_at.max(patience));
            }
            return;
        }
        let holder = self.links.entry(link).or_default();
        if holder.announced >= MAX_MISSING_PER_LINK {
            return;
        }
        holder.announced += 1;
        self.count += 1;
        let missing = Missing {
            holders: LinkSet::from_iter([link]),
            announcers: LinkSet::default(),
            published_at,
            since: now,
            number: self.count,
            asked: 0,
            asked_links: LinkSet::default(),
            first_asked_at: None,
            unanswered: 0,
            due_at,
            asked_of: None,
            announcer: link,
        };
        self.messages.insert(key, missing);
        self.by_time.insert((due_at, key));
    }

    /// A link announced a message that was added before. If it doesn't send that, it is asked for less.
    pub(super) fn handle_announced(&mut self, key: &Key, link: LinkId) {
        if let Some(missing) = self.messages.get_mut(key) {
            missing.announcers.insert(link);
        }
    }

    /// A message must be asked for again, since it didn't arrive whole or there was no room for it.
    pub(super) fn add_again(&mut self, key: Key, holders: LinkSet, published_at: Millis, now: Millis) {
        holders.iter().for_each(|link| self.add(key, link, published_at, now, now));
        if let Some(missing) = self.messages.get_mut(&key) {
            missing.announcers = missing.announcers.union(holders);
            missing.asked_links = missing.asked_links.union(holders); // they may still answer earlier questions
        }
    }

    /// Whether a message is announced and may still come: its turn comes as long as a link that has it answers, and
    /// the answer soon after that.
    pub(super) fn may_come(&self, key: &Key, now: Millis) -> bool {
        let Some(missing) = self.messages.get(key) else { return false };
        let answers = |link: LinkId| self.links.get(&link).is_some_and(|holder| !holder.is_silent(now));
        match missing.first_asked_at {
            Some(at) => now.since(at) < MAX_SILENCE_MS,
            None => missing.holders.iter().any(answers),
        }
    }

    /// Whether a link announced so much that only new messages should be added.
    pub(super) fn is_half_full(&self, link: LinkId) -> bool {
        self.links.get(&link).is_some_and(|holder| holder.announced >= MAX_MISSING_PER_LINK / 2)
    }

    /// When a missing message was published, as far as is known.
    pub(super) fn published_at(&self, key: &Key) -> Option<Millis> {
        self.messages.get(key).map(|missing| missing.published_at)
    }

    /// Whether a message is announced.
    pub(super) fn contains(&self, key: &Key) -> bool {
        self.messages.contains_key(key)
    }

    /// Whether nothing is missing.
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// A message arrived from a link. Returns who else has it, and when it was published if this link was asked for it; a
    /// message that comes unasked is new, whatever others say.
    pub(super) fn handle_arrival(&mut self, key: Key, link: LinkId) -> (LinkSet, Option<Millis>) {
        let Some(missing) = self.remove(key) else { return (LinkSet::default(), None) };
        let was_asked = missing.asked_links.contains(link);
        if was_asked && let Some(holder) = self.links.get_mut(&link) {
            holder.handle_answer();
        }
        (missing.announcers, was_asked.then_some(missing.published_at))
    }

    /// A message is of no interest any more.
    pub(super) fn give_up(&mut self, key: Key) {
        self.remove(key);
    }

    fn remove(&mut self, key: Key) -> Option<Missing> {
        let missing = self.messages.remove(&key)?;
        self.by_time.remove(&(missing.due_at, key));
        if let Some(holder) = self.links.get_mut(&missing.announcer) {
            holder.announced = holder.announced.saturating_sub(1);
        }
        if let Some((link, _)) = missing.asked_of {
            self.end_question(link);
        }
        Some(missing)
    }

    fn end_question(&mut self, link: LinkId) {
        if let Some(holder) = self.links.get_mut(&link) {
            holder.asked = holder.asked.saturating_sub(1);
        }
    }

    /// Who was asked for a message last, and when.
    pub(super) fn asked_of(&self, key: &Key) -> Option<(LinkId, Millis)> {
        self.messages.get(key).and_then(|missing| missing.asked_of)
    }

    /// A link sent a message or chunk: it is slow at worst, not silent.
    pub(super) fn handle_activity(&mut self, link: LinkId, now: Millis) {
        self.links.entry(link).or_default().active_at = Some(now);
    }

    /// A link is closed, and its index will name another. Returns how many messages nobody else
    /// has.
    pub(super) fn remove_link(&mut self, link: LinkId) -> u64 {
        self.links.remove(&link);
        let mut lost = Vec::new();
        for (key, missing) in &mut self.messages {
            missing.holders.remove(link);
            missing.announcers.remove(link);
            missing.asked_links.remove(link);
            missing.asked_of = missing.asked_of.filter(|(asked, _)| *asked != link);
            if missing.announcer != link {
                continue;
            }
            match missing.holders.iter().next() {
                Some(next) => {
                    missing.announcer = next;
                    self.links.entry(next).or_default().announced += 1;
                }
                None => lost.push(*key),
            }
        }
        let count = lost.len() as u64;
        for key in lost {
            self.remove(key);
        }
        count
    }

    /// The messages that are due, oldest first.
    pub(super) fn take_due(&mut self, now: Millis) -> Vec<Key> {
        const LAST: Key = (TenantId(u128::MAX), MessageId([u8::MAX; 32]));
        let keys: Vec<Key> = self.by_time.range(..=(now, LAST)).map(|(_, key)| *key).collect();
        let mut due = Vec::with_capacity(keys.len());
        for key in keys {
            let Some(missing) = self.messages.get_mut(&key) else { continue };
            if let Some((link, at)) = missing.asked_of
                && let Some(holder) = self.links.get_mut(&link)
            {
                let is_active = holder.active_at.is_some_and(|active| active >= at);
                let patience = at.after(MAX_PATIENCE_MS);
                if is_active && now < patience {
                    self.schedule(key, next_turn(patience)); // the answer is behind others
                    continue;
                }
                holder.asked = holder.asked.saturating_sub(1);
                if missing.announcers.contains(link) {
                    holder.handle_no_answer();
                }
                missing.unanswered = missing.unanswered.saturating_add(u8::from(!is_active));
            }
            missing.asked_of = None;
            due.push((missing.asked / FIRST_ATTEMPTS, missing.published_at, missing.number, key));
        }
        due.sort_unstable();
        due.into_iter().map(|(.., key)| key).collect()
    }

    /// What to do about a message that is due. After `window_ms` nobody has it any more.
    pub(super) fn action(&self, key: Key, window_ms: u64, now: Millis) -> Action {
        let Some(missing) = self.messages.get(&key) else { return Action::GiveUp };
        let holders: Vec<LinkId> = missing.holders.iter().collect();
        let attempts = usize::from(MIN_ATTEMPTS).max(ATTEMPTS_PER_LINK * holders.len());
        if holders.is_empty() || usize::from(missing.unanswered) >= attempts || now.since(missing.since) >= window_ms {
            return Action::GiveUp;
        }
        // Links share the work of sending history. For new messages the first one becomes a branch of the tree.
        let is_history = missing.since.since(missing.published_at) >= HISTORY_MS;
        let first = if is_history { missing.number } else { 0 };
        let (later, next) = holders.split_at((first + missing.asked) % holders.len());
        let is_free = |link: &&LinkId| self.links.get(link).is_none_or(|holder| holder.asked < holder.max_asked);
        next.iter().chain(later).find(is_free).map_or(Action::Wait, |link| Action::Ask(*link))
    }

    /// A link was asked, and has `timeout_ms` to answer. Each further round of questions waits longer.
    pub(super) fn handle_asked(&mut self, key: Key, link: LinkId, timeout_ms: u64, now: Millis) {
        let Some(missing) = self.messages.get_mut(&key) else { return };
        missing.asked_of = Some((link, now));
        missing.asked_links.insert(link);
        missing.first_asked_at.get_or_insert(now);
        let holders = missing.holders.iter().count().max(1);
        let timeout_ms = if holders > 1 { timeout_ms.min(MAX_PATIENCE_MS) } else { timeout_ms };
        let doublings = (usize::from(missing.unanswered) / holders).min(4);
        missing.asked = missing.asked.wrapping_add(1);
        let holder = self.links.entry(link).or_default();
        holder.asked += 1;
        holder.silent_since.get_or_insert(now);
        self.schedule(key, next_turn(now.after(timeout_ms << doublings)));
    }

    /// Nobody could be asked for a message. `ahead` others wait for the same link.
    pub(super) fn postpone(&mut self, key: Key, ahead: usize, now: Millis) {
        let rounds = 1 + (ahead / MAX_ASKED_PER_LINK) as u64;
        self.schedule(key, next_turn(now.after(1 + BUSY_MS * (rounds - 1))));
    }

    /// A message is asked for later, since there is no room for it or it may come anyway. Earlier questions count as
    /// answered.
    pub(super) fn ask_later(&mut self, key: Key, now: Millis) {
        self.schedule(key, now.after(NO_ROOM_MS));
        if let Some(missing) = self.messages.get_mut(&key) {
            missing.unanswered = 0;
            missing.first_asked_at = None;
            if let Some((link, _)) = missing.asked_of.take() {
                self.end_question(link);
            }
        }
    }

    /// Puts a message into the shortest queue of a link that has it. Returns how many would be ahead of it if the link
    /// were asked for [`MAX_ASKED_PER_LINK`] at a time.
    pub(super) fn enqueue(&self, key: Key, queues: &mut BTreeMap<LinkId, usize>) -> usize {
        let Some(missing) = self.messages.get(&key) else { return 0 };
        let ahead = |link: &LinkId| {
            let max_asked = self.links.get(link).map_or(MAX_ASKED_PER_LINK, |holder| holder.max_asked);
            queues.get(link).copied().unwrap_or(0) * MAX_ASKED_PER_LINK / max_asked
        };
        let shortest = missing.holders.iter().map(|link| (ahead(&link), link)).min();
        let Some((ahead, link)) = shortest else { return 0 };
        *queues.entry(link).or_default() += 1;
        ahead
    }

    fn schedule(&mut self, key: Key, at: Millis) {
        if let Some(missing) = self.messages.get_mut(&key) {
            self.by_time.remove(&(missing.due_at, key));
            missing.due_at = at;
            self.by_time.insert((at, key));
        }
    }

    /// Bytes of everything here.
    pub(super) fn memory(&self) -> u64 {
        self.messages.len() as u64 * MISSING_BYTES
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.by_time.first().map(|(at, _)| *at)
    }
}

/// The first time from `at` on at which those who wait are looked at.
fn next_turn(at: Millis) -> Millis {
    Millis(at.0.next_multiple_of(BUSY_MS))
}
