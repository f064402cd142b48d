//! A message that only one daemon has would die with that daemon. So a publisher is told that its message is accepted
//! only once a peer has *confirmed* it with an Ack.
//!
//! The peer should be on another node, since both holders are otherwise lost with one machine:
//!
//! | The Ack comes from | The message is accepted |
//! | --- | --- |
//! | another node | at once |
//! | this node, if the placement excludes that | never by this Ack |
//! | this node, while a running peer on another node is connected | after [`CONFIRM_MS`], unless that peer is faster |
//! | this node, otherwise | at once |

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use super::context::Context;
use super::links::{Link, LinkId};
use crate::identity::TenantId;
use crate::message::MessageId;
use crate::record::{Name, Stage};
use crate::time::Millis;

/// How long a peer may take to confirm a message.
pub const CONFIRM_MS: u64 = 3_000;

#[derive(Clone, Copy, Debug)]
struct Awaited {
    since: Millis,
    /// Whether a peer on this node has confirmed it. That is enough if no other peer does so in time.
    has_ack_from_own_node: bool,
}

/// Whether a published message has a second holder.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    pub(super) id: MessageId,
    pub(super) is_confirmed: bool,
}

/// The messages that were published here and wait for a second holder. Their number is limited by that of the
/// requests in flight.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// Whether peers on this daemon's own node confirm nothing.
    excludes_own_node: bool,
    /// The name of that node, if this daemon's row tells the mesh so.
    excluded_node: Option<Name>,
    awaited: BTreeMap<MessageId, Awaited>,
    /// When each wait began, the oldest first. It may have messages that are confirmed by now.
    by_age: VecDeque<(Millis, MessageId)>,
    outcomes: VecDeque<Outcome>,
}

impl Confirmations {
    /// Sets whether peers on this daemon's own node confirm nothing, and which node its row names for that.
    pub(super) fn set_placement(&mut self, cx: &mut Context, excludes_own_node: bool, node: Option<Name>, now: Millis) {
        self.excludes_own_node = excludes_own_node;
        if self.excluded_node == node {
            return;
        }
        self.excluded_node = node;
        for ledger in cx.ledgers.values_mut() {
            // Whoever gets the new row must know of the messages that only this node may have.
            ledger.declare_confirmed();
            ledger.set_excluded_node(node);
        }
        cx.next_review.by(now);
    }

    /// Whether the peer of a link may be the second holder of a message.
    pub(super) fn may_confirm(&self, link: &Link) -> bool {
        !(self.excludes_own_node && link.remote.shares_node)
    }

    /// Begins to wait for the confirmation of a message, unless that wait has begun already.
    pub(super) fn begin_wait(&mut self, id: MessageId, now: Millis) {
        if let Entry::Vacant(entry) = self.awaited.entry(id) {
            entry.insert(Awaited { since: now, has_ack_from_own_node: false });
            self.by_age.push_back((now, id));
        }
    }

    /// The peer of a link says that it has a message.
    pub(super) fn handle_ack(&mut self, cx: &mut Context, link: LinkId, id: MessageId, now: Millis) {
        let Some(sender) = cx.links.get(link) else { return };
        if !self.may_confirm(sender) {
            return;
        }
        let prefers_other_node =
            sender.remote.shares_node && cx.log.get(&id).is_some_and(|entry| reaches_other_node(cx, entry.tenant));
        mark_confirmed(cx, id);
        if prefers_other_node {
            if let Some(awaited) = self.awaited.get_mut(&id) {
                awaited.has_ack_from_own_node = true;
            }
            return;
        }
        let Some(awaited) = self.awaited.remove(&id) else { return };
        self.outcomes.push_back(Outcome { id, is_confirmed: true });
        while self.by_age.front().is_some_and(|(_, oldest)| !self.awaited.contains_key(oldest)) {
            self.by_age.pop_front();
        }
        if let Some(sender) = cx.links.get_mut(link) {
            sender.round_trip.update(now.since(awaited.since));
        }
    }

    /// Ends the waits that have lasted for [`CONFIRM_MS`].
    pub(super) fn handle_timeout(&mut self, now: Millis) {
        while let Some(&(since, id)) = self.by_age.front()
            && now.since(since) >= CONFIRM_MS
        {
            self.by_age.pop_front();
            // The same message may be in a later wait by now.
            if let Some(&awaited) = self.awaited.get(&id)
                && awaited.since == since
            {
                self.awaited.remove(&id);
                self.outcomes.push_back(Outcome { id, is_confirmed: awaited.has_ack_from_own_node });
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.by_age.front().map(|(since, _)| since.after(CONFIRM_MS))
    }

    pub(super) fn poll_outcome(&mut self) -> Option<Outcome> {
        self.outcomes.pop_front()
    }

    /// How many messages wait.
    pub(super) fn awaited(&self) -> usize {
        self.awaited.len()
    }
}

/// Notes in the log and in the ledger that a second daemon has a message.
fn mark_confirmed(cx: &mut Context, id: MessageId) {
    let Some(entry) = cx.log.get_mut(&id) else { return };
    let Some(message) = entry.message() else { return };
    if entry.is_confirmed {
        return;
    }
    if let Some(ledger) = cx.ledgers.get_mut(&entry.tenant) {
        ledger.handle_confirmed(message.label.serial.number);
    }
    entry.is_confirmed = true;
}

/// Whether a peer on another node can be expected to confirm a message.
fn reaches_other_node(cx: &Context, tenant: TenantId) -> bool {
    let Some(ledger) = cx.ledger(tenant) else { return false };
    cx.links.counting(tenant).any(|peer| {
        let is_running = ledger.membership().stage_of(peer.link.remote.daemon) == Some(Stage::Running);
        is_running && peer.exchange.is_live() && !peer.link.remote.shares_node
    })
}
