//! Dissemination between daemons: every message reaches every daemon once, and is delivered there
//! in its publisher's order.
//!
//! Messages spread by Plumtree (Leitão, Pereira and Rodrigues, SRDS 2007): pushed along a tree,
//! announced (IHAVE) on all other links, asked for (GRAFT) where the push didn't come. Each daemon
//! that accepts messages has a tree of its own (`tree`). What arrives is put in order (`order`)
//! and logged (`log`); subscriptions are filters on that log.
//!
//! No decision depends on a wall clock, but for one in `bridge`.
//! The engine never looks into a payload (P-6), opens no
//! connection and chooses no peers (I-1).

mod links;
mod tree;
mod missing;
mod assembly;
mod order;
mod hold;
mod log;
mod logged;
mod backlog;
mod history;
mod cut_off;
mod readers;
mod push;
mod publish;
mod announce_timer;
mod announce;
mod repair;
mod bridge;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::config::Gossip;
use crate::identity::{Incarnation, TenantId};
use crate::message::{Digest, Envelope, MessageId, Origin};
use crate::outbox::{Source, TrafficClass};
use crate::record::Record;
use crate::status::Reason;
use crate::time::Millis;

use announce_timer::AnnounceTimer;
use assembly::{Assemblies, Complete};
use backlog::{Backlog, RECENT_MS};
use bridge::Bridge;
use history::History;
use links::Links;
use log::{Entry, Log, Seen};
use missing::MissingMessages;
use order::{Order, Turn};
use push::Senders;
use readers::Readers;
use tree::Trees;

pub use announce_timer::{ANNOUNCE_MS, CALM_ANNOUNCE_MS};
pub use links::{LinkId, LinkSet, MAX_LINKS};
pub use log::Message;

/// A message that is older when it arrives is history: it is announced, not pushed.
const HISTORY_MS: u64 = 1_000;
/// Neighbours may have evicted what they logged before their oldest message, up to so much later than published.
const MAX_LOG_DELAY_MS: u64 = 5_000;
/// Without a new chunk for so long, the missing ones are asked for.
pub const STALL_MS: u64 = 300;
/// How long a peer may take to confirm a message.
pub const CONFIRM_MS: u64 = 3_000;
/// Asks [`Engine::push`] for a whole message. No set of at most 16 chunks has this value.
const WHOLE: u32 = u32::MAX;

/// The lane of everything but messages.
const CONTROL: (TrafficClass, Source) = (TrafficClass::Control, Source::Local);

/// How the engine sends: through queues that it doesn't own.
pub trait LinkOutboxes {
    /// Whether the link carries `tenant`.
    fn has_stream(&self, link: LinkId, tenant: TenantId) -> bool;
    /// Frames that the link's lane still takes for `tenant`; 0 if it doesn't carry that.
    fn room(&self, link: LinkId, tenant: TenantId, class: TrafficClass, source: Source) -> usize;
    /// Whether forwarded messages fill so much of the link's lane that whoever sends most of them must leave the rest to
    /// the others.
    fn is_busy(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> bool;
    /// Queues a record. False if there is no room.
    fn send(&mut self, link: LinkId, tenant: TenantId, lane: (TrafficClass, Source), payload: Bytes) -> bool;
    /// Whether the daemon's memory budget has room for `bytes` more.
    fn has_memory(&self, bytes: u64) -> bool;
}

/// A message for local subscribers, at its position in the log.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// Its position: each delivery has the next one.
    pub position: u64,
    /// Messages of its publisher and topic that were lost right before it.
    pub missed: u64,
    /// The message.
    pub message: Arc<Message>,
}

/// Counters, for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipStats {
    /// Gossip frames queued to links.
    pub tx: u64,
    /// Gossip frames received from links.
    pub rx: u64,
    /// Messages received again.
    pub duplicates: u64,
    /// Messages asked for.
    pub grafts: u64,
    /// Messages that neighbours announced and none sent.
    pub lost: u64,
}

/// The gossip engine of one daemon.
///
/// Call [`Self::publish`] for a local publisher's message and [`Self::handle_record`] for every
/// gossip record. After either, and after [`Self::handle_timeout`], call [`Self::poll_delivery`] and
/// [`Self::poll_confirmation`] until they return nothing, and [`Self::flush`] before the outboxes
/// are emptied.
#[derive(Debug)]
pub struct Engine {
    daemon: Incarnation,
    config: Gossip,
    tenants: Vec<TenantId>,
    /// Peers are configured, so that a message is accepted only when one of them has it.
    has_peers: bool,
    links: Links,
    trees: Trees,
    senders: Senders,
    missing: MissingMessages,
    assemblies: Assemblies,
    order: Order,
    log: Log,
    history: History,
    readers: Readers,
    backlog: Backlog,
    bridge: Bridge,
    has_begun_anew: bool,
    /// Messages accepted here that no peer has confirmed, and since when.
    unconfirmed: BTreeMap<MessageId, Millis>,
    /// The same, oldest first, with some that were confirmed.
    unconfirmed_since: VecDeque<(Millis, MessageId)>,
    acks: BTreeMap<(LinkId, TenantId), Vec<MessageId>>,
    deliveries: VecDeque<Delivery>,
    confirmations: VecDeque<(MessageId, bool)>,
    announcements: AnnounceTimer,
    /// When old messages are evicted.
    purge_at: Millis,
    stats: GossipStats,
}

impl Engine {
    /// An engine without links.
    #[must_use]
    pub fn new(daemon: Incarnation, config: Gossip, tenants: Vec<TenantId>, has_peers: bool, now: Millis) -> Self {
        Self {
            daemon,
            tenants,
            has_peers,
            links: Links::default(),
            trees: Trees::default(),
            senders: Senders::default(),
            missing: MissingMessages::default(),
            assemblies: Assemblies::default(),
            order: Order::default(),
            log: Log::new(&config, now),
            history: History::new(has_peers, now),
            readers: Readers::default(),
            backlog: Backlog::new(now),
            bridge: Bridge::new(now),
            has_begun_anew: false,
            config,
            unconfirmed: BTreeMap::new(),
            unconfirmed_since: VecDeque::new(),
            acks: BTreeMap::new(),
            deliveries: VecDeque::new(),
            confirmations: VecDeque::new(),
            announcements: AnnounceTimer::default(),
            purge_at: now.next_tick(),
            stats: GossipStats::default(),
        }
    }

    /// Changes the limits.
    pub fn handle_config(&mut self, config: &Gossip) {
        self.log.resize(config);
        self.config = config.clone();
    }

    /// Peers were configured, or none are any more.
    pub fn handle_peers(&mut self, has_peers: bool) {
        self.has_peers = has_peers;
        if !has_peers && self.links.all().is_empty() {
            self.history.finish();
        }
    }

    /// A link to a daemon process is up. `has_log_pages` says whether that lets others read its log. None if
    /// [`MAX_LINKS`] are up.
    pub fn handle_link_up(&mut self, daemon: Incarnation, has_log_pages: bool, now: Millis) -> Option<LinkId> {
        if self.links.all().is_empty() {
            self.history.handle_reconnection(now);
        }
        let link = self.links.add(daemon, has_log_pages, self.log.start(), now)?;
        if !has_log_pages {
            self.backlog.add_link(link, daemon, self.log.end() - self.log.position_at(now.before(RECENT_MS)), now);
        }
        self.history.handle_link(now);
        self.trees.reset_link(link);
        self.announcements.handle_changed_links(now);
        Some(link)
    }

    /// A link carries one more tenant: it hears of all its messages.
    pub fn handle_tenant_up(&mut self, link: LinkId, now: Millis) {
        self.links.set_cursor(link, self.log.start());
        self.history.handle_link(now);
        self.readers.handle_link(now);
        self.announcements.handle_changed_links(now);
    }

    /// Some of what was sent over a link was dropped at its other end: it hears of every message
    /// again.
    pub fn handle_dropped(&mut self, link: LinkId, now: Millis) {
        self.log.forget_link(link);
        self.handle_tenant_up(link, now);
    }

    /// A link is closed, with everything that it had queued. The others push again what they only
    /// announced: this link may have been a branch of their trees.
    pub fn handle_link_down(&mut self, link: LinkId, out: &mut impl LinkOutboxes) {
        self.links.remove(link);
        self.history.remove_link(link);
        self.readers.remove_link(link);
        self.backlog.remove_link(link);
        self.bridge.remove_link(link);
        self.log.forget_link(link);
        self.trees.reset_link(link);
        self.assemblies.remove_link(link);
        self.acks.retain(|(of, _), _| *of != link);
        self.stats.lost += self.missing.remove_link(link);
        for other in self.links.all().iter() {
            for tenant in self.tenants.clone() {
                if out.has_stream(other, tenant) && self.send(other, tenant, CONTROL, Record::GraftAll.encode(), out) {
                    break;
                }
            }
        }
    }

    /// A record came from a link, on the stream of `tenant`. `frame` is its payload, in memory of
    /// its own.
    ///
    /// # Errors
    /// The record is counted with this reason and has no effect.
    pub fn handle_record(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        (record, frame): (Record, Bytes),
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        self.stats.rx += 1;
        if !self.tenants.contains(&tenant) {
            return Err(Reason::Auth);
        }
        match record {
            Record::Message { origin, envelope, payload } => {
                self.missing.handle_activity(link, now);
                let id = envelope.id(tenant);
                if self.log.seen(&id).is_some() {
                    self.handle_duplicate((tenant, id), origin, link, now, out);
                    return Ok(());
                }
                if digest(&payload) != envelope.hash {
                    return Err(Reason::Protocol);
                }
                let arrived = Complete {
                    id,
                    from: link,
                    holders: LinkSet::from_iter([link]),
                    tenant,
                    origin,
                    envelope,
                    published_at: None,
                    frames: vec![frame],
                };
                self.handle_arrival(arrived, now, out)
            }
            Record::Begin { origin, envelope } => {
                self.missing.handle_activity(link, now);
                self.handle_begin(link, tenant, (origin, envelope, frame), now, out)
            }
            Record::Chunk(chunk) => {
                self.missing.handle_activity(link, now);
                self.handle_chunk(link, tenant, (&chunk, &frame), now, out)
            }
            Record::IHave { complete, messages } => {
                self.backlog.handle_ihave(link, &messages);
                for (id, age_ms) in messages {
                    self.handle_ihave(id, age_ms, link, tenant, now);
                }
                if complete {
                    self.links.hear_all(link);
                    self.finish_sync();
                }
                Ok(())
            }
            Record::Graft { id, chunks } => {
                self.handle_graft((id, chunks), link, tenant, now, out);
                Ok(())
            }
            Record::Prune(origin) => {
                self.trees.handle_prune(origin, link);
                Ok(())
            }
            Record::GraftAll => {
                self.trees.reset_link(link);
                self.announcements.handle_changed_links(now);
                Ok(())
            }
            Record::Ack(ids) => {
                for id in ids {
                    self.handle_ack(id, link, now);
                }
                Ok(())
            }
            Record::History(ms) => {
                self.links.hear_history(link, Millis(now.0.saturating_sub(ms.into())));
                Ok(())
            }
            Record::ReadLog { before } => {
                self.handle_read_log(link, before, now, out);
                Ok(())
            }
            Record::AnnounceNewest => {
                self.handle_announce_newest(link, now, out);
                Ok(())
            }
            Record::LogPage(page) => self.handle_log_page(link, page, now, out),
            _ => Err(Reason::Protocol),
        }
    }

    /// A link brought a message that is here already.
    fn handle_duplicate(
        &mut self,
        key: (TenantId, MessageId),
        origin: Origin,
        link: LinkId,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        self.stats.duplicates += 1;
        let (tenant, id) = key;
        self.missing.handle_arrival(key, link);
        if let Some(entry) = self.entry_mut(&id) {
            entry.known.insert(link);
        }
        if self.log.seen(&id) != Some(Seen::Stale) {
            self.queue_ack(link, key, origin);
        }
        if self.trees.handle_duplicate(origin.daemon, link, now) {
            self.send(link, tenant, CONTROL, Record::Prune(origin.daemon).encode(), out);
        }
    }

    /// A new message is complete.
    fn handle_arrival(&mut self, arrived: Complete, now: Millis, out: &mut impl LinkOutboxes) -> Result<(), Reason> {
        let Complete { id, from, holders, tenant, origin, envelope, published_at, frames } = arrived;
        let (others, asked_for) = self.handle_answer((tenant, id), from, now);
        // It isn't older than the one before it, whatever those say who announced it.
        let before = self.log.get_mut(&envelope.previous).map(|entry| entry.message.published_at);
        let published_at = published_at.or(asked_for).unwrap_or(now).max(before.unwrap_or_default());
        let message = Message { id, tenant, origin, source: Source::Forwarded, envelope, published_at, frames };
        self.accept(message, holders.union(others), Some(from), now, out)?;
        self.queue_ack(from, (tenant, id), origin);
        Ok(())
    }

    /// Passes a new message on, and delivers it when it is its turn.
    fn accept(
        &mut self,
        message: Message,
        known: LinkSet,
        from: Option<LinkId>,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let (origin, previous) = (message.origin.daemon, message.envelope.previous);
        self.trees.start(origin, self.links.all(), self.config.fanout as usize, now);
        if let Some(link) = from {
            self.trees.handle_new(origin, link, now);
        }
        let turn = match self.order.turn(&message, self.log.seen(&previous)) {
            Turn::Later { missing } => self.hold_or_postpone(&message, missing, (known, from), now)?,
            turn => turn,
        };
        if turn == Turn::Stale {
            self.log.remember(message.id, Seen::Stale, now);
            self.stats.lost += 1;
            return Err(Reason::Stale);
        }
        let mut entry = Entry::new(message, known, from.is_some() || !self.has_peers, now);
        if now.since(entry.message.published_at) < HISTORY_MS {
            self.spread(&mut entry, from, now, out);
        } else {
            self.announcements.handle_disturbance(now);
        }
        match turn {
            Turn::Later { .. } => {
                self.log.remember(entry.message.id, Seen::Held, now);
                self.order.hold(entry, from, now);
            }
            Turn::Now | Turn::Stale => self.deliver_in_sequence(entry, now),
        }
        Ok(())
    }

    /// Logs a message whose turn it is, and those that waited for it.
    fn deliver(&mut self, entry: Entry, now: Millis) {
        let (mut first, mut next) = (Some(entry), VecDeque::new());
        while let Some(mut entry) = first.take().or_else(|| next.pop_front()) {
            let Envelope { previous, number, .. } = *entry.message.envelope;
            let before = self.log.seen(&previous);
            if !self.order.is_plausible(&entry.message, before, now) {
                self.log.remember(entry.message.id, Seen::Stale, now);
                self.stats.lost += 1;
                continue;
            }
            let follows = matches!(before, Some(Seen::Logged { .. }));
            entry.missed = entry.missed.max(self.order.handle_delivery(&entry.message, self.log.end(), follows, now));
            if before.is_none() && number > 1 {
                self.log.remember(previous, Seen::Stale, now); // from now on it would be out of order
            }
            if !self.links.all().difference(entry.known).is_empty() {
                self.announcements.handle_logged(entry.message.bytes(), now);
            }
            let (missed, message) = (entry.missed, Arc::clone(&entry.message));
            let position = self.log.append(entry, now);
            next.extend(self.order.take_successors(&message.id));
            self.deliveries.push_back(Delivery { position, missed, message });
        }
    }

    /// Notes that this log has what the neighbours' logs have, once all of that has arrived.
    fn finish_sync(&mut self) {
        let arrived = self.missing.is_empty() && self.assemblies.bytes() == 0 && self.order.held_bytes() == 0;
        let is_read = self.history.has_read(self.links.with_log_pages());
        if !self.history.is_done() && !self.history.is_comparing() && arrived && is_read && self.links.have_heard_all()
        {
            self.history.finish();
            let oldest = self.log.oldest().map(|oldest| oldest.after(MAX_LOG_DELAY_MS));
            [oldest, self.links.history_since()]
                .into_iter()
                .flatten()
                .for_each(|since| self.log.extend_back_to(since.max(self.backlog.asks_since())));
        }
    }

    /// The next message for local subscribers.
    pub fn poll_delivery(&mut self) -> Option<Delivery> {
        self.deliveries.pop_front()
    }

    /// The log's positions: from the oldest message to the next one.
    #[must_use]
    pub fn log_range(&self) -> std::ops::Range<u64> {
        self.log.start()..self.log.end()
    }

    /// A position before every message that was published at `since` or later. Some there may be older.
    #[must_use]
    pub fn position_at(&self, since: Millis) -> u64 {
        self.log.position_at(since.before(self.history.delay_ms()))
    }

    /// The position in the log of a message that was delivered here, if it is still there.
    #[must_use]
    pub fn position(&self, id: &MessageId) -> Option<u64> {
        self.log.delivered_position(id)
    }

    /// The delivery at a position in the log, if it wasn't evicted.
    #[must_use]
    pub fn logged(&self, position: u64) -> Option<Delivery> {
        let entry = self.log.at(position)?;
        Some(Delivery { position, missed: entry.missed, message: Arc::clone(&entry.message) })
    }

    /// A message that is here, delivered or not.
    fn entry_mut(&mut self, id: &MessageId) -> Option<&mut Entry> {
        match self.log.seen(id)? {
            Seen::Held => self.order.get_mut(id),
            Seen::Logged { .. } => self.log.get_mut(id),
            Seen::Stale => None,
        }
    }

    /// What was done so far.
    #[must_use]
    pub fn stats(&self) -> GossipStats {
        self.stats
    }

    /// Bytes of all messages, each counted once however many queues share it, and of what is
    /// remembered of older ones.
    #[must_use]
    pub fn memory(&self) -> u64 {
        let waiting = self.order.memory() + self.assemblies.bytes() + self.missing.memory() + self.history.bytes();
        self.log.memory() + waiting + self.bridge.bytes()
    }

    /// Whether the log has everything that was published at `since` or later.
    #[must_use]
    pub fn has_history(&self, since: Millis) -> bool {
        self.log.complete_since() < since
    }

    /// For how many milliseconds the log goes back without a hole: what `since` can ask for.
    #[must_use]
    pub fn history_ms(&self, now: Millis) -> u64 {
        self.log.history_ms(now)
    }

    /// How late a subscriber is who gets the message at `position` next, in milliseconds.
    #[must_use]
    pub fn lag_ms(&self, position: u64, now: Millis) -> u64 {
        self.log.age_ms(position, now)
    }

    /// Messages in the log, and their bytes.
    #[must_use]
    pub fn logged_size(&self) -> (usize, u64) {
        self.log.size()
    }
}

/// The lane of a message: chunks give way to small messages.
#[must_use]
pub fn class_of(message: &Message) -> TrafficClass {
    if message.frames.len() > 1 { TrafficClass::Bulk } else { TrafficClass::Interactive }
}

/// The BLAKE3-256 of a payload.
#[must_use]
pub fn digest(payload: &[u8]) -> Digest {
    blake3::hash(payload).into()
}

#[cfg(test)]
mod tests;
