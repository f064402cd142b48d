//! The engine has no sockets, and shares each session with other traffic. So it sends through queues that its caller
//! owns.

use bytes::Bytes;
use overlay_protocol::identity::TenantId;

use crate::gossip::links::LinkId;
use crate::outbox::{Source, TrafficClass};

/// The queues of a daemon's links.
pub trait LinkOutboxes {
    /// Whether the link carries `tenant` towards the peer.
    fn has_stream(&self, link: LinkId, tenant: TenantId) -> bool;
    /// Whether the link carries `tenant` in both directions.
    fn is_exchanging(&self, link: LinkId, tenant: TenantId) -> bool;
    /// How many more frames of `tenant` the link's lane takes. 0 if the link doesn't carry the tenant.
    fn capacity(&self, link: LinkId, tenant: TenantId, class: TrafficClass, source: Source) -> usize;
    /// Whether forwarded messages fill so much of the link's lane that the heaviest sender must leave the rest to the
    /// others.
    fn is_busy(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> bool;
    /// Queues a record. Returns false if there is no capacity.
    fn send(&mut self, link: LinkId, tenant: TenantId, class: TrafficClass, source: Source, payload: Bytes) -> bool;
    /// The records of `tenant` that are still in a lane, in order. The default suits an outbox that sends everything at
    /// once.
    fn payloads(&self, _link: LinkId, _tenant: TenantId, _class: TrafficClass) -> impl Iterator<Item = &Bytes> {
        std::iter::empty()
    }
    /// Visits those records, and removes the ones for which `keeps` is false.
    fn retain(&mut self, _link: LinkId, _tenant: TenantId, _class: TrafficClass, _keeps: impl FnMut(&Bytes) -> bool) {}

    /// Whether the daemon's memory budget has capacity for `bytes` more.
    fn has_memory(&self, bytes: u64) -> bool;
}
