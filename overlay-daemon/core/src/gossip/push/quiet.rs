//! A peer that has fallen behind fetches the messages of an origin in one order, so a flood would delay all others there.
//! Therefore the small messages of *quiet* flows are still pushed to it.
//!
//! Each link has an allowance for them. As at the [throttle](crate::admission::throttle), a flow is quiet if it has
//! recently sent less than is left of that.

use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::config::Gossip;
use overlay_protocol::frame::HEADER_LEN;
use overlay_protocol::time::Millis;

use crate::admission::usage::Usage;
use crate::gossip::links::LinkId;
use crate::gossip::message::Message;
use crate::gossip::state::context::Context;
use crate::outbox::TrafficClass;

/// As a [`Usage`], this is 32 KiB a second. One flow gets at most half of it, which is about 50 messages of 100 bytes a
/// second, or 13 of 1 KiB.
const ALLOWANCE_BYTES: u64 = 256 << 10;
/// An older message is left to be fetched, because a push does not tell its age.
const MAX_AGE_MS: u64 = 10_000;

/// What a message counts for: its bytes on the wire. The allowance takes at most a quarter of the gossip cap.
pub(in crate::gossip) fn cost(frames: &[Bytes], config: &Gossip) -> u64 {
    let frame_cost = ALLOWANCE_BYTES / 2 / u64::from(config.burst_frames.max(1));
    frame_cost.max(frames.iter().map(|frame| (HEADER_LEN + frame.len()) as u64).sum())
}

/// Charges a message to what is `taken` of an allowance, if it is quiet. Returns whether it is.
pub(in crate::gossip) fn admit(taken: &mut Usage, message: &Message, config: &Gossip, now: Millis) -> bool {
    let fits = message.flow_usage.bytes(message.published_at) + taken.bytes(now) <= ALLOWANCE_BYTES;
    let is_quiet = fits && message.lane == TrafficClass::Interactive && now.since(message.published_at) < MAX_AGE_MS;
    if is_quiet {
        taken.add(cost(&message.frames, config), now);
    }
    is_quiet
}

/// What to push for a new message to a peer that is behind, in order: the earlier ones of its flow that the link has
/// missed, and then itself. It is empty unless all can be pushed, since the message would only wait there for the others.
pub(super) fn select(cx: &mut Context, id: LinkId, message: &Arc<Message>, now: Millis) -> Vec<Arc<Message>> {
    let Some(link) = cx.links.get_mut(id) else { return Vec::new() };
    let Some(exchange) = link.exchanges.get(&message.tenant) else { return Vec::new() };
    let flow = std::iter::successors(Some(message), |later| cx.log.message(&later.envelope.previous));
    let mut taken = link.quiet_usage;
    let mut messages = Vec::new();
    for message in flow.take_while(|message| !exchange.has_or_was_sent(message.label.serial)) {
        // A peer that starts must fetch its history, with the ages. It would log a push after newer messages, and evict those
        // first.
        let is_history = message.published_at < link.opened_at && message.is_old(now);
        let is_quiet = admit(&mut taken, message, &cx.config, now);
        if is_history || !is_quiet {
            return Vec::new();
        }
        messages.push(Arc::clone(message));
    }
    link.quiet_usage = taken;
    messages.reverse();
    messages
}
