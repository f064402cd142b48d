//! Pushing, fetching, announcing and delivering all need the ledgers, the links and the log. The [`Context`] holds that
//! common state, and is passed to each of them as `cx`. What only one of them needs stays private to it.

use std::collections::BTreeMap;

use bytes::Bytes;
use overlay_protocol::config::Gossip;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::{Name, Range, Record};
use overlay_protocol::time::{Deadline, Millis};

use super::announce_timer::AnnounceTimer;
use super::log::Log;
use super::outboxes::LinkOutboxes;
use super::peers::Peers;
use super::placement::OwnPlacement;
use crate::gossip::ledger::{Ledger, PeerSnapshot};
use crate::gossip::links::{Link, LinkId, Links};
use crate::outbox::{Source, TrafficClass};

/// Counters for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipStats {
    /// The records that the engine has queued for links.
    pub tx: u64,
    /// Messages received again.
    pub duplicates: u64,
    /// Requests for messages.
    pub grafts: u64,
    /// Logged losses of messages that were published since the start. Each stands for at least one message that is
    /// lost, or may be.
    pub lost: u64,
    /// The rejected messages for each [`Bottleneck`](crate::gossip::Bottleneck).
    pub throttled: [u64; 2],
    /// How many daemons of the mesh lag at present.
    pub lagging: usize,
}

/// The state that all parts of the engine work on.
#[derive(Debug)]
pub(in crate::gossip) struct Context {
    /// This daemon's process, and so its own origin.
    pub(in crate::gossip) daemon: Incarnation,
    pub(in crate::gossip) started_at: Millis,
    pub(in crate::gossip) config: Gossip,
    pub(in crate::gossip) peers: Peers,
    pub(in crate::gossip) placement: OwnPlacement,
    /// Each tenant has its own counts, because not every daemon carries it.
    pub(in crate::gossip) ledgers: BTreeMap<TenantId, Ledger>,
    pub(in crate::gossip) links: Links,
    pub(in crate::gossip) log: Log,
    pub(in crate::gossip) announcements: AnnounceTimer,
    /// The peers without a live link whose messages this daemon may have to adopt. Each has a link or a message.
    pub(in crate::gossip) lost_peers: BTreeMap<TenantId, BTreeMap<Incarnation, Name>>,
    /// The own numbers of the messages that were adopted since the last announcement, in as many ranges as fit into a
    /// Want. Peers have to ask for any further ones.
    pub(in crate::gossip) adopted: BTreeMap<TenantId, Vec<Range>>,
    /// When the ledgers next draw their conclusions.
    pub(in crate::gossip) next_review: Deadline,
    pub(in crate::gossip) stats: GossipStats,
}

impl Context {
    pub(in crate::gossip) fn new(
        daemon: Incarnation,
        name: Name,
        config: Gossip,
        tenants: &[TenantId],
        peers: Vec<Name>,
        now: Millis,
    ) -> Self {
        let mut ledgers = BTreeMap::new();
        for tenant in tenants {
            let mut ledger = Ledger::new(daemon, name, now);
            if peers.is_empty() {
                // There is nothing to fetch, so the start is over before the first subscription.
                ledger.review(&PeerSnapshot::default(), now);
            }
            ledgers.insert(*tenant, ledger);
        }
        let mut next_review = Deadline::default();
        next_review.by(now);
        Self {
            daemon,
            started_at: now,
            log: Log::new(config.clone()),
            config,
            peers: Peers::new(peers),
            placement: OwnPlacement::default(),
            ledgers,
            links: Links::default(),
            announcements: AnnounceTimer::default(),
            lost_peers: BTreeMap::new(),
            adopted: BTreeMap::new(),
            next_review,
            stats: GossipStats::default(),
        }
    }

    pub(in crate::gossip) fn ledger(&self, tenant: TenantId) -> Option<&Ledger> {
        self.ledgers.get(&tenant)
    }

    /// Whether the peer of a link may be the second holder of a message.
    pub(in crate::gossip) fn may_confirm(&self, link: &Link) -> bool {
        self.placement.exclusions().allow(link.remote.proximity)
    }

    /// Whether the peer of a link is on another node, and in another zone if that is required.
    pub(in crate::gossip) fn is_apart(&self, link: &Link) -> bool {
        self.placement.exclusions().prefer(link.remote.proximity)
    }

    /// All tenants. The list borrows nothing, so a loop over it may change the context.
    pub(in crate::gossip) fn tenants(&self) -> Vec<TenantId> {
        self.ledgers.keys().copied().collect()
    }

    /// The tenants that a link carries.
    pub(in crate::gossip) fn tenants_of(&self, link: LinkId, out: &impl LinkOutboxes) -> Vec<TenantId> {
        self.ledgers.keys().copied().filter(|tenant| out.has_stream(link, *tenant)).collect()
    }

    /// Whether a link carries a tenant in both directions, and is not silent.
    pub(in crate::gossip) fn is_working(&self, link: LinkId, tenant: TenantId, out: &impl LinkOutboxes) -> bool {
        self.links.get(link).is_some_and(|link| !link.is_silent) && out.is_exchanging(link, tenant)
    }

    /// For how many milliseconds the log goes back without a loss, in every tenant.
    pub(in crate::gossip) fn history_ms(&self, now: Millis) -> u64 {
        let history_ms = |ledger: &Ledger| if ledger.is_starting() { 0 } else { now.since(ledger.complete_since()) };
        self.ledgers.values().map(history_ms).min().unwrap_or(0)
    }

    /// Queues a frame, and counts it. Returns false if there is no capacity.
    pub(in crate::gossip) fn send(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        class: TrafficClass,
        source: Source,
        payload: Bytes,
        out: &mut impl LinkOutboxes,
    ) -> bool {
        let is_sent = out.send(link, tenant, class, source, payload);
        if is_sent {
            self.stats.tx += 1;
        }
        is_sent
    }

    /// Queues a record that carries no message. Returns false if there is no capacity.
    pub(in crate::gossip) fn send_control(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        record: &Record,
        out: &mut impl LinkOutboxes,
    ) -> bool {
        self.send(link, tenant, TrafficClass::Control, Source::Local, record.encode(), out)
    }

    /// Queues a record that concerns all tenants, on the stream of the first one that the link carries. Returns false
    /// if it carries none, or if there is no capacity.
    pub(in crate::gossip) fn send_to_link(
        &mut self,
        link: LinkId,
        record: &Record,
        out: &mut impl LinkOutboxes,
    ) -> bool {
        let Some(&tenant) = self.tenants_of(link, out).first() else { return false };
        self.send_control(link, tenant, record, out)
    }

    /// Returns whether a link's quota allows another answer.
    pub(in crate::gossip) fn check_quota(&mut self, link: LinkId, now: Millis) -> bool {
        let Some(link) = self.links.get_mut(link) else { return false };
        link.quota.check(self.config.store_bytes, self.log.total_bytes(), now)
    }
}
