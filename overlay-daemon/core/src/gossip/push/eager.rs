//! A new message must reach the mesh fast, so it is pushed along its origin's tree without being asked for. A push may
//! fail, for example when an outbox is full. That loses nothing: the peer sees the next count, and fetches the message.
//!
//! A peer that has fallen behind is pushed only [quiet] flows, since other messages would compete with those that it needs
//! first. It fetches at its own pace, and its last Want makes one link eager again.

use std::sync::Arc;

use overlay_protocol::time::Millis;

use super::quiet;
use super::senders::Senders;
use super::tree::Trees;
use crate::gossip::ledger::Slot;
use crate::gossip::links::{LinkId, LinkSet};
use crate::gossip::message::Message;
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;

/// Chooses the links to which a new message is pushed.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Pusher {
    trees: Trees,
    senders: Senders,
}

impl Pusher {
    pub(in crate::gossip) fn trees(&self) -> &Trees {
        &self.trees
    }

    /// The trees, for prunes and grafts.
    pub(in crate::gossip) fn trees_mut(&mut self) -> &mut Trees {
        &mut self.trees
    }

    /// Pushes a new message along its origin's tree. `from` is None if it was published here.
    pub(in crate::gossip) fn spread(
        &mut self,
        cx: &mut Context,
        message: &Arc<Message>,
        from: Option<LinkId>,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        let eager = self.eager_links(cx, message, from, now);
        self.senders.handle_new(from);
        let is_from_heaviest = from.is_some_and(|link| self.senders.is_heaviest(link));
        for link in eager.iter() {
            // An own message is pushed even to a peer that has it, because the peer must confirm it.
            let has_it = from.is_some() && peer_has(cx, link, message);
            if Some(link) == from || has_it {
                continue;
            }
            // The heaviest sender leaves room for the others. Peers fetch the rest of its messages at their own pace.
            let must_yield = is_from_heaviest && out.is_busy(link, message.tenant, message.lane);
            let is_pushed = if must_yield { false } else { push(cx, link, message, out) };
            if !is_pushed {
                cx.announcements.handle_disturbance(now);
            }
        }
        for link in self.quiet_links(cx, message, eager, now).iter().filter(|link| Some(*link) != from) {
            push_quiet(cx, link, message, now, out);
        }
        // With more links than `fanout`, some peers get a new origin's messages only by asking for what is announced.
        if cx.links.len() > cx.config.fanout as usize {
            cx.announcements.handle_disturbance(now);
        }
    }

    /// The links that get only quiet flows. A peer that is behind may have pruned all its links, so an origin ignores that.
    fn quiet_links(&self, cx: &Context, message: &Message, eager: LinkSet, now: Millis) -> LinkSet {
        let origin = message.label.serial.origin;
        let mut links = self.trees.paused(origin).difference(eager);
        if origin == cx.daemon {
            for link in cx.links.ids().difference(eager).iter().filter(|link| is_behind(cx, *link, message, now)) {
                links.insert(link);
            }
        }
        links.difference(cx.links.standby(message.tenant))
    }

    /// Updates the tree of a new message, and returns its eager links.
    fn eager_links(&mut self, cx: &Context, message: &Message, from: Option<LinkId>, now: Millis) -> LinkSet {
        let origin = message.label.serial.origin;
        let links = cx.links.in_use(message.tenant);
        self.trees.start(origin, links, cx.config.fanout as usize, now);
        if let Some(link) = from {
            self.trees.handle_new(origin, link, now);
        }
        let mut eager = LinkSet::default();
        for link in links.difference(self.trees.lazy(origin, now)).iter() {
            if is_behind(cx, link, message, now) {
                self.trees.pause(origin, link);
            } else {
                eager.insert(link);
            }
        }
        if from.is_none() {
            add_confirmers(cx, message, &mut eager, now);
        }
        eager
    }
}

/// A peer confirms only what it gets from the origin itself. So an own message must be pushed to some peer, and to one
/// that is [apart](Context::is_apart) if there is any.
fn add_confirmers(cx: &Context, message: &Message, eager: &mut LinkSet, now: Millis) {
    let apart = cx.links.ids_where(|link| cx.is_apart(link)).difference(cx.links.standby(message.tenant));
    let confirmers = if apart.iter().next().is_some() { apart } else { cx.links.in_use(message.tenant) };
    if confirmers.iter().any(|link| eager.contains(link)) {
        return;
    }
    // If all have fallen behind, those that have come furthest get it. A message that stays unconfirmed is repeated to all.
    let progress = |link| {
        let offer = cx.links.exchange(link, message.tenant).and_then(|exchange| exchange.offer(cx.daemon));
        if is_behind(cx, link, message, now) { offer.map(|count| count.have) } else { Some(u64::MAX) }
    };
    let furthest = confirmers.iter().filter_map(progress).max();
    for link in confirmers.iter() {
        if progress(link) == furthest {
            eager.insert(link);
        }
    }
}

/// Whether the peer of a link has fallen behind the origin of a message.
fn is_behind(cx: &Context, id: LinkId, message: &Message, now: Millis) -> bool {
    let origin = message.label.serial.origin;
    let Some(link) = cx.links.get(id) else { return false };
    let Some(exchange) = link.exchanges.get(&message.tenant) else { return false };
    let Some(sequence) = cx.ledger(message.tenant).and_then(|ledger| ledger.sequence(origin)) else { return false };
    if exchange.lacks_withdrawn(message.label.serial) {
        return true;
    }
    let have = exchange.claim(origin).map_or(0, |count| count.have);
    let Some((_, Slot::Message(first_lacking))) = sequence.slots_after(have).next() else { return false };
    link.speed.is_behind(now.since(first_lacking.message.published_at))
}

/// Whether the count of a link's peer covers a message.
pub(super) fn peer_has(cx: &Context, link: LinkId, message: &Message) -> bool {
    cx.links.exchange(link, message.tenant).is_some_and(|exchange| exchange.has(message.label.serial))
}

fn push_quiet(cx: &mut Context, link: LinkId, message: &Arc<Message>, now: Millis, out: &mut impl LinkOutboxes) {
    for message in quiet::select(cx, link, message, now) {
        let is_pushed = push(cx, link, &message, out);
        if !is_pushed {
            return;
        }
    }
}

/// Queues a message for one link, unless it is in flight there. Returns false, and queues nothing, unless there is
/// capacity for all of its frames.
pub(in crate::gossip) fn push(cx: &mut Context, link: LinkId, message: &Message, out: &mut impl LinkOutboxes) -> bool {
    let serial = message.label.serial;
    if cx.links.exchange(link, message.tenant).is_some_and(|exchange| exchange.in_flight_up_to(serial).is_some()) {
        return true;
    }
    let class = message.lane;
    if out.capacity(link, message.tenant, class, message.source) < message.frames.len() {
        return false;
    }
    if let Some(exchange) = cx.links.exchange_mut(link, message.tenant) {
        exchange.in_flight.insert(serial);
    }
    for frame in &message.frames {
        cx.send(link, message.tenant, class, message.source, frame.clone(), out);
    }
    true
}
