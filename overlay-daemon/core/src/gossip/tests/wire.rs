//! The network of the test mesh: links with a delay and a bandwidth, and the outboxes through which engines send.

use super::*;

/// One direction of a link, with the frames that are queued or on their way. Messages arrive in order; control frames
/// overtake them.
pub(super) struct Wire {
    pub(super) to: usize,
    pub(super) delay_ms: u64,
    /// Bytes of messages that it carries in a millisecond.
    pub(super) bandwidth: u64,
    /// When the last message will have left, in microseconds.
    pub(super) busy_until_us: u64,
    /// How many frames were pushed so far.
    pub(super) frames: u64,
    /// The frames on their way, by their time of arrival and then in the order of pushing.
    pub(super) sent: BTreeMap<(Millis, u64), Bytes>,
}

impl Wire {
    /// The outbox counts as full when this many frames are on their way.
    const MAX_FRAMES: usize = 192;

    pub(super) fn push(&mut self, class: TrafficClass, payload: Bytes, now: Millis) {
        let mut leaves_at = now;
        if class != TrafficClass::Control {
            let begins_at_us = self.busy_until_us.max(now.0 * 1_000);
            let duration_us = payload.len() as u64 * 1_000 / self.bandwidth;
            self.busy_until_us = begins_at_us + duration_us;
            leaves_at = Millis(self.busy_until_us / 1_000);
        }
        self.frames += 1;
        self.sent.insert((leaves_at.after(self.delay_ms), self.frames), payload);
    }

    /// Whether a frame has reached the other end.
    pub(super) fn has_arrival(&self, now: Millis) -> bool {
        self.sent.first_key_value().is_some_and(|((arrives_at, _), _)| *arrives_at <= now)
    }

    /// Takes the first frame that has reached the other end.
    pub(super) fn pop(&mut self, now: Millis) -> Option<Bytes> {
        if !self.has_arrival(now) {
            return None;
        }
        self.sent.pop_first().map(|(_, payload)| payload)
    }
}

/// The outboxes of the member `own`. What its engine sends goes straight onto the wires.
pub(super) struct Outbox<'a> {
    pub(super) own: usize,
    pub(super) links: &'a BTreeMap<usize, LinkId>,
    pub(super) wires: &'a mut BTreeMap<(usize, usize), Wire>,
    pub(super) now: Millis,
}

impl Outbox<'_> {
    /// The member at the other end of a link.
    fn peer_of(&self, link: LinkId) -> Option<usize> {
        self.links.iter().find(|(_, known)| **known == link).map(|(peer, _)| *peer)
    }
}

impl LinkOutboxes for Outbox<'_> {
    fn has_stream(&self, link: LinkId, _: TenantId) -> bool {
        self.links.values().any(|known| *known == link)
    }
    fn is_exchanging(&self, link: LinkId, tenant: TenantId) -> bool {
        self.has_stream(link, tenant)
    }
    fn capacity(&self, link: LinkId, _: TenantId, _: TrafficClass, _: Source) -> usize {
        let Some(to) = self.peer_of(link) else { return 0 };
        let Some(wire) = self.wires.get(&(self.own, to)) else { return 0 };
        Wire::MAX_FRAMES.saturating_sub(wire.sent.len())
    }
    fn is_busy(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> bool {
        self.capacity(link, tenant, class, Source::Forwarded) < Wire::MAX_FRAMES * 3 / 4
    }
    fn send(&mut self, link: LinkId, _: TenantId, class: TrafficClass, _: Source, payload: Bytes) -> bool {
        let Some(to) = self.peer_of(link) else { return false };
        let Some(wire) = self.wires.get_mut(&(self.own, to)) else { return false };
        wire.push(class, payload, self.now);
        true
    }
    fn has_memory(&self, _: u64) -> bool {
        true
    }
}
