//! Subscriptions see the log, so the order in which entries enter it is the order that applications get. The
//! [`Sequencer`] is the only way into the log. It holds a message back until its turn, releases the messages that
//! waited for it, and tells the ledger what was logged and what was evicted.

use std::collections::VecDeque;
use std::sync::Arc;

use overlay_protocol::counts::Cause;
use overlay_protocol::identity::TenantId;
use overlay_protocol::time::{Deadline, Millis};

use super::order::{Held, ReorderBuffer, Turn};
use super::waiting::must_wait;
use crate::gossip::links::Route;
use crate::gossip::message::Message;
use crate::gossip::state::context::Context;
use crate::gossip::state::log::{Content, Delivery, Disposition, Entry};

/// How often the held messages are checked.
const CHECK_MS: u64 = 100;

/// Puts messages and losses into the log, in order.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Sequencer {
    buffer: ReorderBuffer,
    next_check: Deadline,
    /// The new entries that local subscribers have not been offered yet.
    deliveries: VecDeque<Delivery>,
}

impl Sequencer {
    pub(in crate::gossip) fn buffer(&self) -> &ReorderBuffer {
        &self.buffer
    }

    #[cfg(test)]
    pub(in crate::gossip) fn buffer_mut(&mut self) -> &mut ReorderBuffer {
        &mut self.buffer
    }

    pub(in crate::gossip) fn limit_flows(&mut self, bytes: u64) {
        self.buffer.limit_flows(bytes);
    }

    pub(in crate::gossip) fn poll_delivery(&mut self) -> Option<Delivery> {
        self.deliveries.pop_front()
    }

    pub(in crate::gossip) fn poll_timeout(&self) -> Option<Millis> {
        self.next_check.get()
    }

    /// Checks the held messages, if that is due.
    pub(in crate::gossip) fn handle_timeout(&mut self, cx: &mut Context, now: Millis) {
        if self.next_check.take_due(now) {
            self.release_due(cx, now);
        }
    }

    /// The bytes of the held messages, and of what is remembered about their order.
    pub(in crate::gossip) fn memory(&self) -> u64 {
        self.buffer.memory()
    }

    /// Holds a message back until its turn.
    pub(super) fn hold(&mut self, cx: &mut Context, held: Held, entry: Entry, now: Millis) {
        cx.log.hold(held.message.id, entry);
        self.buffer.hold(held);
        self.next_check.by(now.after(CHECK_MS));
    }

    /// Delivers the held messages that need not wait any longer, the oldest first.
    pub(in crate::gossip) fn release_due(&mut self, cx: &mut Context, now: Millis) {
        let firsts = self.buffer.first_held_of_each_flow();
        let due = oldest_first(firsts.filter(|held| !must_wait(cx, &self.buffer, held, now)));
        for message in due {
            self.release(cx, &message, now);
            while let Some(next) = self.buffer.first_held_in_flow_of(&message)
                && !must_wait(cx, &self.buffer, next, now)
            {
                let next = Arc::clone(&next.message);
                self.release(cx, &next, now);
            }
        }
        if !self.buffer.is_empty() {
            self.next_check.by(now.after(CHECK_MS));
        }
    }

    /// At the end of the start, delivers the fetched messages that wait for ones which no peer has any more. Otherwise
    /// the first positions of subscriptions would lie before these old messages.
    pub(in crate::gossip) fn release_history(&mut self, cx: &mut Context, tenant: TenantId, now: Millis) {
        let doubt = cx.ledger(tenant).and_then(|ledger| ledger.doubt());
        if doubt.is_some_and(|doubt| doubt.cause != Cause::Behind) {
            // A daemon that is out of reach may have the missing messages.
            return;
        }
        let is_history =
            |held: &&Held| held.message.tenant == tenant && held.route != Route::Pushed && held.message.is_old(now);
        loop {
            let due = oldest_first(self.buffer.first_held_of_each_flow().filter(is_history));
            if due.is_empty() {
                return;
            }
            for message in due {
                self.release(cx, &message, now);
            }
        }
    }

    /// Delivers the held messages that come before this one in its flow.
    pub(super) fn release_before(&mut self, cx: &mut Context, message: &Message, now: Millis) {
        while let Some(earlier) = self.buffer.first_held_before(message) {
            let earlier = Arc::clone(&earlier.message);
            self.release(cx, &earlier, now);
        }
    }

    fn release(&mut self, cx: &mut Context, message: &Message, now: Millis) {
        self.buffer.release(message);
        if let Some(entry) = cx.log.take_held(&message.id) {
            self.deliver(cx, entry, now);
        }
    }

    /// Logs a message that need not wait, and then the messages that waited for it.
    pub(in crate::gossip) fn deliver(&mut self, cx: &mut Context, first: Entry, now: Millis) {
        let mut released = VecDeque::new();
        self.log_message(cx, first, &mut released, now);
        while let Some(entry) = released.pop_front() {
            self.log_message(cx, entry, &mut released, now);
        }
    }

    /// Logs a message, and adds the messages that waited for it to `released`.
    fn log_message(&mut self, cx: &mut Context, mut entry: Entry, released: &mut VecDeque<Entry>, now: Millis) {
        let Content::Message { message, missed } = &mut entry.content else { return };
        let turn = self.buffer.turn(message, &cx.log, now);
        if let Turn::AfterMissing(count) = turn {
            *missed = count.saturating_sub(message.envelope.skips().into());
        }
        if matches!(turn, Turn::Late | Turn::AfterTooMany) {
            entry.disposition = Disposition::Late;
            self.buffer.handle_late(message);
        } else {
            entry.may_be_second_copy = self.buffer.may_be_second_copy(message);
            self.buffer.handle_delivery(message, turn, now);
        }
        for successor in self.buffer.successors(message) {
            self.buffer.release(&successor);
            if let Some(held) = cx.log.take_held(&successor.id) {
                released.push_back(held);
            }
        }
        self.append(cx, entry, now);
    }

    /// Logs the losses that a tenant's ledger has found.
    pub(in crate::gossip) fn log_losses(&mut self, cx: &mut Context, tenant: TenantId, now: Millis) {
        let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
        // No subscription has begun while the daemon is starting.
        let disposition = if ledger.is_starting() { Disposition::Hidden } else { Disposition::Ahead };
        for loss in ledger.take_losses() {
            self.buffer.handle_loss(now);
            self.append(cx, Entry::new(tenant, Content::Loss(loss), disposition), now);
        }
    }

    /// Adds an entry to the log without regard to its turn, and evicts what doesn't fit then.
    pub(in crate::gossip) fn append(&mut self, cx: &mut Context, mut entry: Entry, now: Millis) {
        let Some(ledger) = cx.ledgers.get_mut(&entry.tenant) else { return };
        let position = cx.log.end();
        if let Some(message) = entry.message() {
            let serial = message.label.serial;
            ledger.handle_logged(serial, message, position);
            let is_in_order = ledger.logged(serial.origin) >= serial.number;
            for alias in &entry.aliases {
                ledger.handle_logged(*alias, message, position);
            }
            if is_in_order && entry.disposition == Disposition::Ahead {
                entry.disposition = Disposition::InOrder;
            }
        }
        if entry.published_at() >= cx.started_at {
            cx.stats.lost += lost_messages(&entry);
        }
        // What is fetched after a start is kept no longer than the peers keep it.
        let kept_since = if ledger.is_starting() { entry.published_at() } else { now };
        self.deliveries.push_back(Delivery { position, entry: entry.clone() });
        cx.log.append(entry, kept_since, now);
        evict(cx, now);
    }
}

fn oldest_first<'a>(held: impl Iterator<Item = &'a Held>) -> Vec<Arc<Message>> {
    let mut messages: Vec<Arc<Message>> = held.map(|held| Arc::clone(&held.message)).collect();
    messages.sort_by_key(|message| message.published_at);
    messages
}

/// How many lost messages an entry stands for, at least.
fn lost_messages(entry: &Entry) -> u64 {
    match (&entry.content, entry.disposition) {
        (Content::Loss(loss), Disposition::Ahead) => u64::from(loss.missed).max(1),
        (_, Disposition::Late) => 1,
        _ => 0,
    }
}

/// Evicts the entries that are beyond the limits of the log, and tells the ledgers.
pub(in crate::gossip) fn evict(cx: &mut Context, now: Millis) {
    while let Some(entry) = cx.log.evict(now) {
        let Some(message) = entry.message() else { continue };
        let Some(ledger) = cx.ledgers.get_mut(&entry.tenant) else { continue };
        let mut stays_counted = false;
        for serial in entry.serials() {
            let number_stays_counted = ledger.handle_evicted(serial, message);
            stays_counted |= number_stays_counted;
        }
        if !stays_counted && !entry.is_hidden() {
            // The message was ahead of a hole, so no count covers it and no summary records its eviction. If it comes
            // again, it must count as new, so that whoever has missed it still gets it.
            cx.log.forget(&message.id);
            declare_unadopted(cx, &entry);
        }
    }
}

/// An evicted message can't be adopted any more, although this daemon may have confirmed it to a peer. So it announces
/// that peer's number. If the peer has crashed, the mesh then reports the loss.
fn declare_unadopted(cx: &mut Context, entry: &Entry) {
    let Some(ledger) = cx.ledgers.get_mut(&entry.tenant) else { return };
    for serial in entry.serials() {
        let is_peer = cx.links.values().any(|link| link.remote.daemon == serial.origin);
        let was_peer = cx.lost_peers.get(&entry.tenant).is_some_and(|peers| peers.contains_key(&serial.origin));
        if is_peer || was_peer {
            ledger.hear(serial);
        }
    }
}
