//! A new message must reach the mesh fast, so it is pushed along its origin's tree without being asked for. A push may
//! fail, for example when an outbox is full. That loses nothing: the peer sees the next count, and fetches the message.

use super::context::Context;
use super::links::{LinkId, LinkSet, PeerVersion};
use super::message::Message;
use super::outboxes::LinkOutboxes;
use super::senders::Senders;
use super::tree::Trees;
use crate::time::Millis;

/// Chooses the links to which a new message is pushed.
#[derive(Debug, Default)]
pub(super) struct Pusher {
    trees: Trees,
    senders: Senders,
}

impl Pusher {
    /// The trees, for prunes and grafts.
    pub(super) fn trees_mut(&mut self) -> &mut Trees {
        &mut self.trees
    }

    /// Pushes a new message along its origin's tree. `from` is None if it was published here.
    pub(super) fn spread(
        &mut self,
        cx: &mut Context,
        message: &Message,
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
            // Version 1 is sent the whole log instead.
            let is_version1 = cx.links.version(link) == Some(PeerVersion::One);
            if Some(link) == from || has_it || is_version1 {
                continue;
            }
            // The heaviest sender leaves room for the others. Peers fetch the rest of its messages at their own pace.
            let must_yield = is_from_heaviest && out.is_busy(link, message.tenant, message.class());
            let is_pushed = if must_yield { false } else { push(cx, link, message, out) };
            if !is_pushed {
                cx.announcements.handle_disturbance(now);
            }
        }
        // With more links than `fanout`, some peers get a new origin's messages only by asking for what is announced.
        if cx.links.len() > cx.config.fanout as usize {
            cx.announcements.handle_disturbance(now);
        }
    }

    /// Updates the tree of a new message, and returns its eager links.
    fn eager_links(&mut self, cx: &Context, message: &Message, from: Option<LinkId>, now: Millis) -> LinkSet {
        let origin = message.label.serial.origin;
        let links = cx.links.ids();
        self.trees.start(origin, links, cx.config.fanout as usize, now);
        if let Some(link) = from {
            self.trees.handle_new(origin, link, now);
        }
        let mut eager = links.difference(self.trees.lazy(origin, now));
        if from.is_none() {
            // A peer confirms only what it gets from the origin itself, so an own message must go directly to another
            // node.
            let on_other_nodes = cx.links.ids_where(|link| !link.remote.shares_node);
            if !on_other_nodes.iter().any(|link| eager.contains(link)) {
                for link in on_other_nodes.iter() {
                    eager.insert(link);
                }
            }
        }
        eager
    }
}

/// Whether the count of a link's peer covers a message.
fn peer_has(cx: &Context, link: LinkId, message: &Message) -> bool {
    let exchange = cx.links.get(link).and_then(|link| link.exchanges.get(&message.tenant));
    exchange.is_some_and(|exchange| exchange.has(message.label.serial))
}

/// Queues a message for one link. Returns false, and queues nothing, unless there is capacity for all of its frames.
pub(super) fn push(cx: &mut Context, link: LinkId, message: &Message, out: &mut impl LinkOutboxes) -> bool {
    let class = message.class();
    if out.capacity(link, message.tenant, class, message.source) < message.frames.len() {
        return false;
    }
    let is_numbered = cx.links.version(link) == Some(PeerVersion::Counting);
    for frame in message.frames(is_numbered) {
        cx.send(link, message.tenant, class, message.source, frame, out);
    }
    true
}
