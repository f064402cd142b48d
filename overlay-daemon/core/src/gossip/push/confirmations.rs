//! A message that only one daemon has would die with that daemon. So a publisher is told that its message is accepted
//! only once a peer has *confirmed* it with an Ack.
//!
//! The peer should be on another Kubernetes node, since one machine's failure would otherwise lose both copies:
//!
//! | The Ack comes from | The message is accepted |
//! | --- | --- |
//! | this node or zone, if the placement excludes that | never by this Ack |
//! | another node | at once |
//! | this node, while a running peer on another node is connected | when that peer confirms it, or else after [`CONFIRM_MS`], once no earlier message waits |
//! | this node, otherwise | at once |

use std::collections::{BTreeMap, VecDeque};

use overlay_protocol::identity::TenantId;
use overlay_protocol::limits::CONFIRM_MS;
use overlay_protocol::message::MessageId;
use overlay_protocol::record::Stage;
use overlay_protocol::time::Millis;

use super::eager::peer_has;
use crate::admission::window::{Permit, Window};
use crate::gossip::links::LinkId;
use crate::gossip::state::context::Context;
use crate::gossip::state::log;
use crate::outbox::TrafficClass;

/// The longest wait for a confirmation. Progress restarts the timeout of [`CONFIRM_MS`], so without this limit a very
/// slow peer could block a publisher for ever.
const MAX_CONFIRM_MS: u64 = 30_000;
/// How long the links count as full after a confirmation was delayed by a queue. Only a message's first confirmation is
/// measured, so such a delay means that even the fastest link has a queue.
const FULL_FOR_MS: u64 = 10_000;

/// A message that waits for its confirmation.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    since: Millis,
    lane: TrafficClass,
    /// The message's share of its lane's [`Window`]. None if the log had already evicted it when the wait began.
    permit: Option<Permit>,
    /// Whether a peer on this node has confirmed it. That is enough if no other peer does so in time.
    has_ack_from_own_node: bool,
}

/// Whether a published message has a second holder.
#[derive(Clone, Copy, Debug)]
pub(in crate::gossip) struct Outcome {
    pub(in crate::gossip) id: MessageId,
    pub(in crate::gossip) is_confirmed: bool,
}

/// The messages that were published here and wait for a second holder. The limit on requests in flight bounds their
/// number.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Confirmations {
    awaited: BTreeMap<MessageId, Awaited>,
    /// When each wait began, the oldest first. A wait that has ended is removed only when it reaches the front.
    by_age: VecDeque<(Millis, MessageId)>,
    outcomes: VecDeque<Outcome>,
    /// The time of the last progress: the oldest message was confirmed, or a peer said that chunks are arriving.
    advanced_at: Millis,
    /// The window of all lanes but `Bulk`.
    small: Window,
    /// The window of the `Bulk` lane.
    large: Window,
    /// Until when the links count as full. See [`FULL_FOR_MS`].
    full_until: Millis,
}

impl Confirmations {
    /// Begins to wait for the confirmation of a message, unless that wait has begun already.
    pub(in crate::gossip) fn begin_wait(&mut self, cx: &Context, id: MessageId, now: Millis) {
        if self.awaited.contains_key(&id) {
            return;
        }
        let message = cx.log.get(&id).and_then(log::Entry::message);
        let lane = message.map_or(TrafficClass::Interactive, |message| message.lane);
        let permit = message.map(|message| self.window_mut(lane).enter(message.bytes(), message.frames.len()));
        self.awaited.insert(id, Awaited { since: now, lane, permit, has_ack_from_own_node: false });
        self.by_age.push_back((now, id));
    }

    fn end_wait(&mut self, outcome: Outcome) {
        let Some(awaited) = self.awaited.remove(&outcome.id) else { return };
        if let Some(permit) = awaited.permit {
            self.window_mut(awaited.lane).leave(permit);
        }
        self.outcomes.push_back(outcome);
        // Remove ended waits from the front. A publisher may have repeated a message, which began a new wait with the
        // same id, so the times are compared too.
        while let Some((since, id)) = self.by_age.front()
            && self.awaited.get(id).is_none_or(|awaited| awaited.since != *since)
        {
            self.by_age.pop_front();
        }
    }

    fn oldest(&self) -> Option<(MessageId, Awaited)> {
        let (_, id) = self.by_age.front()?;
        Some((*id, *self.awaited.get(id)?))
    }

    pub(in crate::gossip) fn window(&self, class: TrafficClass) -> &Window {
        if class == TrafficClass::Bulk { &self.large } else { &self.small }
    }

    fn window_mut(&mut self, class: TrafficClass) -> &mut Window {
        if class == TrafficClass::Bulk { &mut self.large } else { &mut self.small }
    }

    /// Handles a peer's notice that the chunks of a large message are still arriving, which counts as progress.
    pub(in crate::gossip) fn handle_receiving(&mut self, cx: &Context, link: LinkId, now: Millis) {
        // A peer that already has the oldest message from another daemon will not confirm it. So that peer's progress
        // must not extend the wait.
        let oldest = self.oldest().and_then(|(id, _)| cx.log.message(&id));
        let has_oldest = oldest.is_some_and(|message| peer_has(cx, link, message));
        if !has_oldest && cx.links.get(link).is_some_and(|link| cx.may_confirm(link)) {
            self.advanced_at = now;
        }
    }

    /// Handles a peer's Ack of a message, by the table at the top of this file.
    pub(in crate::gossip) fn handle_ack(&mut self, cx: &mut Context, link: LinkId, id: MessageId, now: Millis) {
        let Some(sender) = cx.links.get(link) else { return };
        if !cx.may_confirm(sender) {
            return;
        }
        let prefers_other_node =
            !cx.is_apart(sender) && cx.log.get(&id).is_some_and(|entry| reaches_other_node(cx, entry.tenant));
        mark_confirmed(cx, id);
        if prefers_other_node {
            if let Some(awaited) = self.awaited.get_mut(&id) {
                awaited.has_ack_from_own_node = true;
            }
            return;
        }
        let Some(&awaited) = self.awaited.get(&id) else { return };
        if self.oldest().is_some_and(|(oldest, _)| oldest == id) {
            self.advanced_at = now;
        }
        self.end_wait(Outcome { id, is_confirmed: true });

        // The duration of the wait is a sample for the link's round-trip time and for the size of the window.
        let Some(sender) = cx.links.get_mut(link) else { return };
        let elapsed_ms = now.since(awaited.since);
        sender.speed.round_trip.update(elapsed_ms);
        if let Some(permit) = awaited.permit {
            self.window_mut(awaited.lane).measure(permit, elapsed_ms, sender.speed.round_trip.min_ms());
        }
        if sender.speed.has_queued(elapsed_ms) {
            self.full_until = now.after(FULL_FOR_MS);
        }
    }

    /// Ends the waits that are overdue.
    pub(in crate::gossip) fn handle_timeout(&mut self, now: Millis) {
        while let Some((id, awaited)) = self.oldest()
            && self.deadline(awaited) <= now
        {
            self.end_wait(Outcome { id, is_confirmed: awaited.has_ack_from_own_node });
            // Count the timeout as a slow confirmation, so that the window shrinks. The message may still be queued
            // in a link, and its publisher would otherwise queue another full window behind it.
            if !awaited.has_ack_from_own_node
                && let Some(permit) = awaited.permit
            {
                self.window_mut(awaited.lane).measure(permit, now.since(awaited.since), 0);
            }
        }
    }

    /// When a wait times out. Progress restarts the timeout, because the message may be queued behind others. That does
    /// not apply once a peer on this node has confirmed the message, since the timeout then accepts it.
    fn deadline(&self, Awaited { since, has_ack_from_own_node, .. }: Awaited) -> Millis {
        let counts_from = if has_ack_from_own_node { since } else { since.max(self.advanced_at) };
        counts_from.after(CONFIRM_MS).min(since.after(MAX_CONFIRM_MS))
    }

    pub(in crate::gossip) fn poll_timeout(&self) -> Option<Millis> {
        self.oldest().map(|(_, awaited)| self.deadline(awaited))
    }

    /// Whether a confirmation was recently delayed by a queue. `congestion` takes that as a sign of full links.
    pub(in crate::gossip) fn are_links_full(&self, now: Millis) -> bool {
        now < self.full_until
    }

    /// Since when a message has waited.
    pub(in crate::gossip) fn waiting_since(&self, id: MessageId) -> Option<Millis> {
        self.awaited.get(&id).map(|awaited| awaited.since)
    }

    pub(in crate::gossip) fn poll_outcome(&mut self) -> Option<Outcome> {
        self.outcomes.pop_front()
    }

    /// How many messages wait.
    pub(in crate::gossip) fn awaited(&self) -> usize {
        self.awaited.len()
    }
}

/// Notes in the log and in the ledger that a second daemon has a message.
fn mark_confirmed(cx: &mut Context, id: MessageId) {
    let Some(entry) = cx.log.get_mut(&id) else { return };
    if entry.is_confirmed {
        return;
    }
    // The message may have no number of this daemon: its publisher may have repeated it here after it had already
    // arrived from another origin.
    let own_serial = entry.serials().find(|serial| serial.origin == cx.daemon);
    if let Some(serial) = own_serial
        && let Some(ledger) = cx.ledgers.get_mut(&entry.tenant)
    {
        ledger.handle_confirmed(serial.number);
    }
    entry.is_confirmed = true;
}

/// Whether a peer on another node can be expected to confirm a message.
fn reaches_other_node(cx: &Context, tenant: TenantId) -> bool {
    let Some(ledger) = cx.ledger(tenant) else { return false };
    cx.links.of_tenant(tenant).any(|peer| {
        let is_running = ledger.membership().stage_of(peer.link.remote.daemon) == Some(Stage::Running);
        is_running && peer.exchange.is_live() && cx.is_apart(peer.link)
    })
}
