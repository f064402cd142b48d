//! The links of one daemon. Everything that is known of a link is in it, and ends with it.

use std::collections::BTreeMap;

use super::assembly::Assemblies;
use super::compat::state::OlderLink;
use super::compat::version::PeerVersion;
use super::exchange::Exchange;
use super::link_id::LinkId;
use crate::identity::{Incarnation, TenantId};
use crate::record::Name;
use crate::time::Millis;

/// Links that one daemon may have: one for each configured peer.
pub const MAX_LINKS: usize = crate::config::MAX_PEERS;

/// How often a link may be sent everything that the log holds or gets, in answers and within [`WINDOW_MS`].
const MAX_READS: u64 = 3;
const WINDOW_MS: u64 = 60_000;

/// An estimate of how long a link takes to answer: RFC 6298, without its lower bound of a second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoundTrip {
    smoothed_ms: u64,
    variation_ms: u64,
    measured: bool,
}

impl RoundTrip {
    /// Before the first answer: enough for another region, not for Tor.
    const INITIAL_MS: u64 = 200;
    const MIN_MS: u64 = 20;
    const MIN_PAGE_MS: u64 = 500;
    const MAX_MS: u64 = 5_000;

    pub(super) fn update(&mut self, sample_ms: u64) {
        if self.measured {
            self.variation_ms = (3 * self.variation_ms + self.smoothed_ms.abs_diff(sample_ms)) / 4;
            self.smoothed_ms = (7 * self.smoothed_ms + sample_ms) / 8;
        } else {
            *self = Self { smoothed_ms: sample_ms, variation_ms: sample_ms / 2, measured: true };
        }
    }

    /// Milliseconds after which a request counts as unanswered.
    pub(super) fn timeout_ms(&self) -> u64 {
        if self.measured {
            (self.smoothed_ms + 4 * self.variation_ms).clamp(Self::MIN_MS, Self::MAX_MS)
        } else {
            Self::INITIAL_MS
        }
    }

    /// The same for a page, which waits behind large messages. It is the most by which a slow or hostile link can delay
    /// a message that another one has too.
    pub(super) fn page_timeout_ms(&self) -> u64 {
        self.timeout_ms().max(Self::MIN_PAGE_MS)
    }
}

/// The daemon at the other end of a link.
#[derive(Clone, Copy, Debug)]
pub struct Remote {
    /// Its process.
    pub daemon: Incarnation,
    /// Its name.
    pub name: Name,
    /// What it speaks.
    pub version: PeerVersion,
    /// Whether it runs on this daemon's own node.
    pub shares_node: bool,
    /// Without a frame for so many milliseconds, it counts as out of reach.
    pub silence_timeout_ms: u64,
}

/// Bounds what a peer can make this daemon send.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    /// When the window began, and how much had been logged until then.
    since: Option<(Millis, u64)>,
    spent: u64,
}

impl Allowance {
    /// Whether the peer may get another answer from a log of `store_bytes` that has had `total_bytes` so far.
    pub(super) fn is_left(&mut self, store_bytes: u64, total_bytes: u64, now: Millis) -> bool {
        if self.since.is_none_or(|(since, _)| now.since(since) >= WINDOW_MS) {
            *self = Self { since: Some((now, total_bytes)), spent: 0 };
        }
        self.spent < MAX_READS * (store_bytes + self.since.map_or(0, |(_, before)| total_bytes - before))
    }

    pub(super) fn spend(&mut self, bytes: u64) {
        self.spent += bytes;
    }
}

/// A session with a peer, as gossip sees it.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) remote: Remote,
    /// When its last frame came.
    pub(super) heard_at: Millis,
    /// Whether it has been silent for longer than its timeout.
    pub(super) is_silent: bool,
    pub(super) round_trip: RoundTrip,
    pub(super) allowance: Allowance,
    pub(super) assemblies: Assemblies,
    /// One for each tenant, if the peer counts.
    pub(super) exchanges: BTreeMap<TenantId, Exchange>,
    /// Set if it doesn't.
    pub(super) older: Option<OlderLink>,
}

impl Link {
    pub(super) fn new(remote: Remote, now: Millis) -> Self {
        Self {
            remote,
            heard_at: now,
            is_silent: false,
            round_trip: RoundTrip::default(),
            allowance: Allowance::default(),
            assemblies: Assemblies::default(),
            exchanges: BTreeMap::new(),
            older: None,
        }
    }

    /// When it will count as silent.
    pub(super) fn silent_at(&self) -> Option<Millis> {
        (!self.is_silent).then(|| self.heard_at.after(self.remote.silence_timeout_ms))
    }

    /// An estimate of the memory that it takes besides its assemblies.
    pub(super) fn memory(&self) -> u64 {
        let exchanges: u64 = self.exchanges.values().map(Exchange::memory).sum();
        exchanges + self.older.as_ref().map_or(0, OlderLink::memory)
    }
}

/// At most [`MAX_LINKS`].
pub(super) type Links = BTreeMap<LinkId, Link>;

/// An id that no link has.
pub(super) fn free_id(links: &Links) -> Option<LinkId> {
    (0..MAX_LINKS).filter_map(|index| u8::try_from(index).ok().map(LinkId)).find(|id| !links.contains_key(id))
}

/// The state of each counting link for a tenant.
pub(super) fn exchanges(links: &Links, tenant: TenantId) -> impl Iterator<Item = (LinkId, &Link, &Exchange)> {
    links.iter().filter_map(move |(id, link)| Some((*id, link, link.exchanges.get(&tenant)?)))
}

/// The state of one link for a tenant, if it counts.
pub(super) fn exchange_mut(links: &mut Links, link: LinkId, tenant: TenantId) -> Option<&mut Exchange> {
    links.get_mut(&link)?.exchanges.get_mut(&tenant)
}
