//! Dissemination between daemons: every message reaches every daemon once, and is delivered there in its publisher's
//! order, or its loss is reported.
//!
//! Messages spread by Plumtree (Leitão, Pereira and Rodrigues, SRDS 2007): they are pushed along a tree for each origin,
//! and asked for where the push didn't come. What is announced are counts, as in Scuttlebutt (van Renesse and others,
//! LADIS 2008). `docs/completeness.md` has the reasoning.
//!
//! | Modules | Decide |
//! | --- | --- |
//! | `ledger`, `summary` | what this daemon has of each origin, whether it is current, and what a position is |
//! | `link_id`, `links`, `exchange`, `peers` | which peers are within reach, and what each has |
//! | `publish`, `confirmations`, `receive`, `assembly` | when a message is complete, counted and confirmed |
//! | `tree`, `senders`, `push` | whom it is pushed to |
//! | `announce`, `lagging`, `fetch`, `answer` | how a daemon learns what it lacks, and gets it |
//! | `order`, `deliver`, `log` | when a message enters the log |
//! | `cursor`, `subscribe` | what a subscription gets of the log, where it begins, and what it is told |
//! | `compat` | everything that only older daemons need |
//!
//! No decision depends on a wall clock, but for one in `compat`. The engine never looks into a payload (P-6), opens no
//! connection and chooses no peers (I-1).

mod message;
mod summary;
mod ledger;
mod assembly;
mod exchange;
mod link_id;
mod links;
mod peers;
mod confirmations;
mod publish;
mod receive;
mod tree;
mod senders;
mod situation;
mod push;
mod announce_timer;
mod announce;
mod lagging;
mod fetch;
mod answer;
mod order;
mod deliver;
mod log;
mod cursor;
mod subscribe;
mod compat;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::config::Gossip;
use crate::counts::Serial;
use crate::identity::{Incarnation, TenantId};
use crate::outbox::{Source, TrafficClass};
use crate::record::{Name, Record};
use crate::status::Reason;
use crate::time::{Deadline, Millis};

use announce_timer::AnnounceTimer;
use assembly::{Head, Route};
use compat::state::Compat;
use confirmations::Confirmations;
use lagging::Lagging;
use ledger::{Ledger, Surroundings};
use links::{Link, Links};
use log::Log;
use order::Order;
use senders::Senders;
use tree::Trees;

pub use announce_timer::{ANNOUNCE_MS, CALM_ANNOUNCE_MS};
pub use compat::version::PeerVersion;
pub use confirmations::CONFIRM_MS;
pub use cursor::{Cursor, Events, Step};
pub use ledger::{Doubt, Loss};
pub(crate) use ledger::{MAX_LAG_MS, MAX_ORIGINS, Pursuit};
pub use link_id::LinkId;
pub use links::{MAX_LINKS, Remote};
pub use log::{Content, Entry, Standing};
pub use message::{Message, digest};
pub(crate) use situation::Situation;

/// A message that is older when it arrives is history: it is announced, not pushed.
const HISTORY_MS: u64 = 1_000;

/// The lane of everything but messages.
const CONTROL: (TrafficClass, Source) = (TrafficClass::Control, Source::Local);

/// How the engine sends: through queues that it doesn't own.
pub trait LinkOutboxes {
    /// Whether the link carries `tenant`.
    fn has_stream(&self, link: LinkId, tenant: TenantId) -> bool;
    /// Whether it does so in both directions.
    fn is_exchanging(&self, link: LinkId, tenant: TenantId) -> bool;
    /// Frames that the link's lane still takes for `tenant`; 0 if it doesn't carry that.
    fn capacity(&self, link: LinkId, tenant: TenantId, class: TrafficClass, source: Source) -> usize;
    /// Whether forwarded messages fill so much of the link's lane that whoever sends most of them must leave the rest to
    /// the others.
    fn is_busy(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> bool;
    /// Queues a record. False if there is no capacity.
    fn send(&mut self, link: LinkId, tenant: TenantId, lane: (TrafficClass, Source), payload: Bytes) -> bool;
    /// Whether the daemon's memory budget has capacity for `bytes` more.
    fn has_memory(&self, bytes: u64) -> bool;
}

/// A new entry of the log, for local subscribers.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// Its position: each delivery has the next one.
    pub position: u64,
    /// The entry.
    pub entry: Entry,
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
    /// Requests for messages.
    pub grafts: u64,
    /// Losses that were logged of messages published since the start. Each stands for at least one message that
    /// is lost, or may be.
    pub lost: u64,
}

/// The state for one tenant. Each has its own counts, since not every daemon carries it.
#[derive(Debug)]
struct Tenant {
    ledger: Ledger,
    lagging: Lagging,
    /// What the last session has shown about peers that take no part in the counting.
    kinds: BTreeMap<Name, PeerKind>,
    /// The highest own number that a peer has confirmed.
    confirmed: u64,
    /// What peers must have before this daemon stops. Once that is set, it confirms nothing more.
    handover: Option<Vec<Serial>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerKind {
    /// Its version does not count.
    Older,
    /// It does not carry the tenant.
    Foreign,
}

/// When the engine's own work is due.
#[derive(Debug, Default)]
struct Timers {
    review: Deadline,
    /// For requests whose answers had no capacity.
    answer: Deadline,
    /// For messages that wait for an earlier one.
    release: Deadline,
    tick: Millis,
}

/// The gossip engine of one daemon.
///
/// Call [`Self::publish`] for a local publisher's message and [`Self::handle_record`] for every gossip record. After
/// either, and after [`Self::handle_timeout`], call [`Self::poll_news`], then [`Self::poll_delivery`] and
/// [`Self::poll_confirmation`] until they return nothing, and [`Self::flush`] before the outboxes are emptied.
#[derive(Debug)]
pub struct Engine {
    daemon: Incarnation,
    started_at: Millis,
    config: Gossip,
    /// The configured peers. If there are any, a message is accepted only when one of them has it.
    peers: Vec<Name>,
    tenants: BTreeMap<TenantId, Tenant>,
    links: Links,
    trees: Trees,
    senders: Senders,
    order: Order,
    log: Log,
    compat: Compat,
    confirmations: Confirmations,
    deliveries: VecDeque<Delivery>,
    announcements: AnnounceTimer,
    timers: Timers,
    /// The memory of ledgers and links at the last tick. It is too slow to add up for each message.
    table_bytes: u64,
    stats: GossipStats,
}

impl Engine {
    /// An engine without links, for the process `daemon` of the daemon `name`.
    #[must_use]
    pub fn new(
        (daemon, name): (Incarnation, Name),
        config: Gossip,
        tenants: &[TenantId],
        peers: Vec<Name>,
        now: Millis,
    ) -> Self {
        let tenant = |id: &TenantId| {
            let mut ledger = Ledger::new(daemon, name, now);
            if peers.is_empty() {
                ledger.review(&Surroundings::default(), now);
            }
            (*id, Tenant { ledger, lagging: Lagging::default(), kinds: BTreeMap::new(), confirmed: 0, handover: None })
        };
        let tenants: BTreeMap<TenantId, Tenant> = tenants.iter().map(tenant).collect();
        let mut timers = Timers { tick: now.next_tick(), ..Timers::default() };
        timers.review.by(now);
        Self {
            daemon,
            started_at: now,
            table_bytes: tenants.values().map(|tenant| tenant.ledger.memory()).sum(),
            tenants,
            peers,
            links: Links::new(),
            trees: Trees::default(),
            senders: Senders::default(),
            order: Order::default(),
            log: Log::new(config.clone()),
            config,
            compat: Compat::default(),
            confirmations: Confirmations::default(),
            deliveries: VecDeque::new(),
            announcements: AnnounceTimer::default(),
            timers,
            stats: GossipStats::default(),
        }
    }

    /// Changes the limits.
    pub fn handle_config(&mut self, config: &Gossip) {
        self.log.resize(config.clone());
        self.config = config.clone();
    }

    fn ledger(&self, tenant: TenantId) -> Option<&Ledger> {
        self.tenants.get(&tenant).map(|tenant| &tenant.ledger)
    }

    fn ledgers(&self) -> impl Iterator<Item = &Ledger> {
        self.tenants.values().map(|tenant| &tenant.ledger)
    }

    fn tenant_ids(&self) -> Vec<TenantId> {
        self.tenants.keys().copied().collect()
    }

    fn link_ids(&self) -> Vec<LinkId> {
        self.links.keys().copied().collect()
    }

    /// A record came from a link, on the stream of `tenant`. `frame` is its payload, in memory of its own.
    ///
    /// # Errors
    /// The record, or a part of it, is counted with this reason and has no effect.
    pub fn handle_record(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        (record, frame): (Record, Bytes),
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        self.stats.rx += 1;
        if !self.tenants.contains_key(&tenant) {
            return Err(Reason::Auth);
        }
        self.handle_activity(link, now);
        let pushed = Head { link, tenant, label: None, route: Route::Pushed, published_at: now };
        match record {
            Record::Message { .. } | Record::Begin { .. } => self.handle_head(pushed, (record, frame), now, out)?,
            Record::Chunk(chunk) => self.handle_chunk((link, tenant), (&chunk, &frame), now, out)?,
            Record::Ack(ids) => ids.into_iter().for_each(|id| self.handle_ack(id, link, now)),
            Record::Prune(origin) => self.trees.handle_prune(origin, link),
            Record::GraftAll => {
                self.trees.reset_link(link);
                self.announcements.handle_changed_links(now);
            }
            _ if self.version(link) != Some(PeerVersion::Counting) => {
                self.handle_older((link, tenant), record, now, out)?
            }
            Record::Numbered(label, inner) => {
                let record = Record::decode(inner).ok_or(Reason::Protocol)?;
                self.handle_head(Head { label: Some(label), ..pushed }, (record, frame), now, out)?;
            }
            Record::Table(table) => self.handle_table(link, tenant, table, now),
            Record::Sync(number) => self.handle_sync(link, tenant, number, now),
            Record::Want(ranges) => self.handle_want((link, tenant), ranges, now, out),
            Record::Page(page) => self.handle_page((link, tenant), page, now, out)?,
            _ => return Err(Reason::Protocol),
        }
        self.push_to_version1(now, out);
        Ok(())
    }

    /// A deadline passed.
    pub fn handle_timeout(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        if now >= self.timers.tick {
            self.timers.tick = now.next_tick();
            self.timers.review.by(now);
            self.purge(now);
        }
        self.handle_older_timeout(now, out);
        for id in self.tenant_ids() {
            if self.tenants.get_mut(&id).is_some_and(|tenant| tenant.lagging.check.take_due(now)) {
                self.fetch(id, now, out);
            }
        }
        if self.timers.release.take_due(now) {
            self.release_due(now);
        }
        if self.timers.review.take_due(now) {
            self.review(now, out);
        }
        if self.announcements.take_due(now) {
            self.announce(now, out);
        }
        if self.timers.answer.take_due(now) {
            for link in self.link_ids() {
                self.tenant_ids().into_iter().for_each(|tenant| self.answer(link, tenant, now, out));
            }
        }
        self.confirmations.handle_timeout(now);
    }

    /// Frees what is old.
    fn purge(&mut self, now: Millis) {
        self.log.purge(now);
        self.evict(now);
        let stalled: Vec<_> = self.links.values_mut().flat_map(|link| link.assemblies.take_stalled(now)).collect();
        stalled.iter().for_each(|arrival| self.ask_older_again(arrival, now));
        for (tenant, exchange) in self.links.values_mut().flat_map(|link| &mut link.exchanges) {
            let Some(tenant) = self.tenants.get(tenant) else { continue };
            exchange.claims.retain(|origin, claim| tenant.ledger.is_of_interest(*origin, claim.count.have));
        }
        self.table_bytes = self.ledgers().map(Ledger::memory).chain(self.links.values().map(Link::memory)).sum();
    }

    /// When [`Self::handle_timeout`] has something to do next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let Timers { review, answer, release, tick } = self.timers;
        let own = [review.get(), answer.get(), release.get(), Some(tick), self.announcements.poll_timeout()];
        let parts = [self.confirmations.poll_timeout(), self.compat.poll_timeout()];
        let fetches = self.tenants.values().map(|tenant| tenant.lagging.check.get());
        own.into_iter().chain(parts).chain(fetches).flatten().min()
    }

    /// Whether [`Self::review_cursor`] must be called for every subscription, before the next delivery.
    pub fn poll_news(&mut self) -> bool {
        self.tenants.values_mut().map(|tenant| tenant.ledger.take_news()).filter(|has_news| *has_news).count() > 0
    }

    /// The next entry for local subscribers.
    pub fn poll_delivery(&mut self) -> Option<Delivery> {
        self.deliveries.pop_front()
    }

    /// The position that the next entry of the log will have.
    #[must_use]
    pub fn log_end(&self) -> u64 {
        self.log.end()
    }

    /// Whether this daemon has just started, and can't serve subscriptions yet.
    #[must_use]
    pub fn is_starting(&self, now: Millis) -> bool {
        self.ledgers().any(|ledger| ledger.delays_readiness(now))
    }

    /// Whether a peer runs, and is within reach only through others.
    #[must_use]
    pub fn lacks_session(&self) -> bool {
        self.ledgers().any(Ledger::lacks_session)
    }

    /// Why this daemon is not current, for the tenant with the gravest cause.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.ledgers().filter_map(Ledger::doubt).min_by_key(|doubt| doubt.cause)
    }

    /// What was done so far.
    #[must_use]
    pub fn stats(&self) -> GossipStats {
        self.stats
    }

    /// Bytes of all messages, each counted once however many queues share it, and of the bookkeeping about them.
    #[must_use]
    pub fn memory(&self) -> u64 {
        let arriving: u64 = self.links.values().map(|link| link.assemblies.bytes()).sum();
        self.log.memory() + self.order.memory() + self.compat.memory() + arriving + self.table_bytes
    }

    /// For how many milliseconds the log goes back without a loss: what `since` can ask for.
    #[must_use]
    pub fn history_ms(&self, now: Millis) -> u64 {
        let of = |ledger: &Ledger| if ledger.is_starting() { 0 } else { now.since(ledger.complete_since()) };
        self.ledgers().map(of).min().unwrap_or(0)
    }

    /// How late a subscriber is who gets the entry at `position` next, in milliseconds.
    #[must_use]
    pub fn lag_ms(&self, position: u64, now: Millis) -> u64 {
        self.log.at(position.max(self.log.start())).map_or(0, |entry| now.since(entry.logged_at))
    }

    /// Entries in the log, and their bytes.
    #[must_use]
    pub fn logged_size(&self) -> (usize, u64) {
        self.log.size()
    }
}

#[cfg(test)]
mod tests;
