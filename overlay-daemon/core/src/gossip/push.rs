//! Sends messages over links.

use bytes::Bytes;

use super::compat::version::PeerVersion;
use super::link_id::{LinkId, LinkSet};
use super::links::Link;
use super::message::Message;
use super::{Engine, LinkOutboxes};
use crate::identity::TenantId;
use crate::outbox::{Source, TrafficClass};
use crate::time::Millis;

impl Engine {
    /// Pushes a new message along its origin's tree. The link that brings most messages leaves capacity for the others':
    /// peers ask for what it brings beyond that, as fast as they can take it.
    pub(super) fn spread(&mut self, message: &Message, from: Option<LinkId>, now: Millis, out: &mut impl LinkOutboxes) {
        let origin = message.label.serial.origin;
        let fanout = self.config.fanout as usize;
        let links: LinkSet = self.links.keys().copied().collect();
        self.trees.start(origin, links, fanout, now);
        if let Some(link) = from {
            self.trees.handle_new(origin, link, now);
        }
        self.senders.handle_new(from);
        let is_heavy = from.is_some() && self.senders.is_heaviest(from);
        let mut eager = links.difference(self.trees.lazy(origin, now));
        // A peer confirms only what it gets from the origin itself, so an own message must go to another node directly.
        let elsewhere = || self.links.iter().filter(|(_, link)| !link.remote.shares_node).map(|(id, _)| *id);
        if from.is_none() && !elsewhere().any(|link| eager.contains(link)) {
            elsewhere().for_each(|link| eager.insert(link));
        }
        for link in eager.iter().filter(|link| Some(*link) != from) {
            let has_it = |it: &Link| it.exchanges.get(&message.tenant).is_some_and(|it| it.has(message.label.serial));
            if from.is_some() && self.links.get(&link).is_some_and(has_it) {
                continue;
            }
            let may_push = !is_heavy || !out.is_busy(link, message.tenant, message.class());
            // Version 1 is sent the log instead.
            if self.version(link) != Some(PeerVersion::One) && !(may_push && self.push(link, message, out)) {
                self.announcements.handle_disturbance(now);
            }
        }
        // With more links than `fanout`, some get a new origin's messages only by asking for what is announced.
        if self.links.len() > fanout {
            self.announcements.handle_disturbance(now);
        }
    }

    /// Queues a message for one link. False, and nothing is queued, if there is no capacity.
    pub(super) fn push(&mut self, link: LinkId, message: &Message, out: &mut impl LinkOutboxes) -> bool {
        let lane = (message.class(), message.source);
        if out.capacity(link, message.tenant, lane.0, lane.1) < message.frames.len() {
            return false;
        }
        for frame in message.frames(self.version(link) == Some(PeerVersion::Counting)) {
            self.send(link, message.tenant, lane, frame, out);
        }
        true
    }

    pub(super) fn version(&self, link: LinkId) -> Option<PeerVersion> {
        self.links.get(&link).map(|link| link.remote.version)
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
