//! Nearly every part of the engine needs the time, the limits and the peer streams, and has something to report. The
//! context carries these, so that they are one parameter.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `peer_streams` | The streams to peers, and the queue of commands |
//! | `removal` | The tombstones of removed objects |
//! | `named` | The objects that values name |

pub(super) mod peer_streams;
pub(super) mod removal;
pub(super) mod named;

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::identity::TenantId;
use overlay_protocol::object::{Description, Need, TTL_MS};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::report::ObjectStats;
use overlay_protocol::time::Time;

use self::named::NamedObjects;
use self::peer_streams::PeerStreams;
use self::removal::Removals;
use super::model::events::{Peers, Warning};
use super::model::key::ObjectKey;

/// How far another daemon's clock may be ahead. A later time is not believed, since it could block a name for good.
pub(super) const MAX_SKEW_MS: u64 = 3_600_000;

pub(super) const STOPPING: Rejection = Rejection { retry_after_ms: 100, ..crate::routine::STOPPING };

#[derive(Debug)]
pub(super) struct Context {
    /// The time of the current call.
    pub(super) time: Time,
    pub(super) limits: ObjectLimits,
    pub(super) is_draining: bool,
    pub(super) peer_streams: PeerStreams,
    pub(super) removals: Removals,
    pub(super) named: NamedObjects,
    pub(super) warnings: Vec<Warning>,
    /// The statistics that only grow. The others are computed when they are asked for.
    pub(super) totals: ObjectStats,
}

impl Context {
    pub(super) fn new(peers: Peers, limits: ObjectLimits, time: Time) -> Self {
        Self {
            time,
            limits,
            is_draining: false,
            peer_streams: PeerStreams::new(peers),
            removals: Removals::default(),
            named: NamedObjects::default(),
            warnings: Vec::new(),
            totals: ObjectStats::default(),
        }
    }

    /// Whether an object has neither expired nor been removed, and its times can be believed.
    pub(super) fn is_alive(&self, key: ObjectKey, description: &Description) -> bool {
        let is_removed = description.put_at_ms <= self.removals.removed_at_ms(key);
        let is_from_future = description.put_at_ms >= self.time.unix_ms + MAX_SKEW_MS;
        !is_removed && !is_from_future && self.is_possible_expiry(description.expires_at_ms)
    }

    /// Whether a time is in the future, but no further than the longest lifetime.
    pub(super) fn is_possible_expiry(&self, at_ms: u64) -> bool {
        let now_ms = self.time.unix_ms;
        now_ms < at_ms && at_ms < now_ms + MAX_SKEW_MS + TTL_MS.end()
    }

    /// Whether an object is *spare*: it was kept only for values that are gone. Even a keeper may evict it then.
    pub(super) fn is_spare(&self, key: ObjectKey, description: &Description) -> bool {
        let is_released = description.lease.is_some_and(|lease| lease.claim.need == Need::Released);
        is_released && !self.is_promised(description) && !self.named.contains(key)
    }

    /// Whether an object is within the lifetime that `put` and `extend` have given it.
    pub(super) fn is_promised(&self, description: &Description) -> bool {
        self.time.unix_ms < description.promised_until_ms()
    }

    /// Whether this daemon and its peers can all answer a bulk census, and no copy is about to leave with one of them.
    pub(super) fn is_settled(&self, tenant: TenantId) -> bool {
        !self.is_draining && self.peer_streams.are_settled(tenant)
    }
}
