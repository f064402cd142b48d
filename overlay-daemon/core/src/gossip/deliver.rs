//! When a message enters the log: after the one before it, or when that can't be waited for any longer.

use std::collections::VecDeque;
use std::sync::Arc;

use super::ledger::Loss;
use super::log::{Content, Entry, Standing};
use super::message::Message;
use super::order::{Held, Turn};
use super::{Delivery, Engine, HISTORY_MS};
use crate::counts::Cause;
use crate::identity::TenantId;
use crate::time::Millis;

/// How long a message waits for one that is known to be missing, after the last old message has arrived.
const WAIT_MS: u64 = 10_000;
/// How long it waits while old messages keep arriving.
const MAX_WAIT_MS: u64 = 60_000;
/// How often the messages that wait are looked at.
const CHECK_MS: u64 = 100;

impl Engine {
    fn turn(&self, message: &Message, now: Millis) -> Turn {
        self.order.turn(message, self.log.delivered_number(&message.envelope.previous), now)
    }

    /// Whether the message before this one may still come. Ending a wait too soon loses nothing silently: if that
    /// message comes after all, subscriptions get a gap for it.
    pub(super) fn must_wait(&self, Held { message, is_pushed, since, .. }: &Held, now: Millis) -> bool {
        let Some(ledger) = self.ledger(message.tenant) else { return false };
        let waited_ms = now.since(ledger.backlog_at().max(*since));
        let is_overdue = waited_ms >= WAIT_MS || now.since(*since) >= MAX_WAIT_MS;
        if is_overdue && !self.awaits_its_origin(message, *since, now) {
            return false;
        }
        // The log evicts from its front, so new messages stay behind those from before the start.
        if *is_pushed && ledger.is_starting() {
            return true;
        }
        let Turn::Later { missed } = self.turn(message, now) else { return false };
        let serial = message.label.serial;
        if self.order.first_beside(message).is_some_and(|first| first.message.envelope.number < message.envelope.number)
        {
            return true;
        }
        if message.label.continues {
            return ledger.have(serial.origin) + 1 < serial.number;
        }
        // Its publisher has changed daemons. If nothing is known of it, the last message may be long evicted, and after a
        // loss it may be gone.
        let is_unsure = ledger.doubt().is_some_and(|doubt| !matches!(doubt.cause, Cause::Behind | Cause::OlderPeer));
        missed.is_some() && !self.order.follows_loss(message)
            || is_unsure
            || self.awaits_older()
            || waited_ms < HISTORY_MS
    }

    /// Whether a cut has come between a message and the earlier ones of the same origin. Unless its publisher has moved
    /// since, that cut hides the later ones too, so waiting for it to heal delays nothing else.
    fn awaits_its_origin(&self, message: &Message, since: Millis, now: Millis) -> bool {
        let cut_at = self.ledger(message.tenant).and_then(|ledger| ledger.cut_at());
        let origin = message.label.serial.origin;
        message.label.continues
            && cut_at.is_some_and(|at| now.since(at) < WAIT_MS)
            && self.order.last_beside(message).is_some_and(|last| last.message.label.serial.origin == origin)
            && now.since(since) < self.config.dedupe_window_ms
    }

    pub(super) fn hold(&mut self, held: Held, entry: Entry, now: Millis) {
        self.log.hold(held.message.id, entry);
        self.order.hold(held);
        self.timers.release.by(now.after(CHECK_MS));
    }

    /// Delivers the messages that need not wait any longer, the oldest first.
    pub(super) fn release_due(&mut self, now: Millis) {
        let mut due: Vec<Held> = self.order.firsts().filter(|held| !self.must_wait(held, now)).cloned().collect();
        due.sort_by_key(|held| held.message.published_at);
        for held in due {
            let mut next = Some(held);
            while let Some(Held { message, .. }) = next {
                self.release(&message, now);
                next = self.order.first_beside(&message).filter(|held| !self.must_wait(held, now)).cloned();
            }
        }
        if self.order.firsts().next().is_some() {
            self.timers.release.by(now.after(CHECK_MS));
        }
    }

    /// Delivers what was fetched at the start, and waits for messages that no peer has any more. Otherwise first
    /// positions would lie before it.
    pub(super) fn release_history(&mut self, tenant: TenantId, now: Millis) {
        let doubt = self.ledger(tenant).and_then(|ledger| ledger.doubt());
        if doubt.is_some_and(|doubt| doubt.cause != Cause::Behind) {
            return;
        }
        let is_history = |held: &&Held| held.message.tenant == tenant && !held.is_pushed;
        loop {
            let firsts = self.order.firsts().filter(is_history).map(|held| Arc::clone(&held.message));
            let mut due: Vec<_> = firsts.filter(|message| now.since(message.published_at) >= HISTORY_MS).collect();
            if due.is_empty() {
                return;
            }
            due.sort_by_key(|message| message.published_at);
            due.iter().for_each(|message| self.release(message, now));
        }
    }

    /// Delivers the earlier messages of a publisher and topic that wait.
    pub(super) fn release_before(&mut self, message: &Message, now: Millis) {
        while let Some(first) = self.order.first_beside(message).map(|first| Arc::clone(&first.message))
            && first.envelope.number < message.envelope.number
        {
            self.release(&first, now);
        }
    }

    fn release(&mut self, message: &Message, now: Millis) {
        self.order.release(message);
        if let Some(entry) = self.log.take_held(&message.id) {
            self.deliver_in_sequence(entry, now);
        }
    }

    /// Logs a message, and those that waited for it.
    pub(super) fn deliver(&mut self, entry: Entry, now: Millis) {
        let mut first = Some(entry);
        let mut next = VecDeque::new();
        while let Some(mut entry) = first.take().or_else(|| next.pop_front()) {
            let Content::Message(message, missed) = &mut entry.content else { continue };
            match self.turn(message, now) {
                Turn::Late => entry.standing = Standing::Late,
                turn => {
                    *missed = if let Turn::Later { missed } = turn { missed.unwrap_or(0) } else { 0 };
                    self.order.handle_delivery(message, now);
                }
            }
            for successor in self.order.successors(message) {
                self.order.release(&successor);
                next.extend(self.log.take_held(&successor.id));
            }
            self.append(entry, now);
        }
    }

    /// Logs the losses that a ledger has found.
    pub(super) fn log_losses(&mut self, tenant: TenantId, now: Millis) {
        let Some(ledger) = self.tenants.get_mut(&tenant).map(|tenant| &mut tenant.ledger) else { return };
        // Among older daemons, the same messages may have come with other numbers.
        let standing = if ledger.is_counting() { Standing::Ahead } else { Standing::Hidden };
        for loss in ledger.take_losses() {
            self.order.handle_loss(now);
            self.append(Entry::new(tenant, Content::Loss(loss), standing), now);
        }
    }

    /// Adds an entry to the log, and evicts what doesn't fit then.
    pub(super) fn append(&mut self, mut entry: Entry, now: Millis) {
        let Some(ledger) = self.tenants.get_mut(&entry.tenant).map(|tenant| &mut tenant.ledger) else { return };
        let position = self.log.end();
        if let Some(message) = entry.message() {
            let is_in_order = ledger.handle_logged(message.label.serial, message, position);
            entry.aliases.iter().for_each(|alias| _ = ledger.handle_logged(*alias, message, position));
            if is_in_order && entry.standing == Standing::Ahead {
                entry.standing = Standing::InOrder;
            }
        }
        let lost = match (&entry.content, entry.standing) {
            (Content::Loss(Loss { missed, .. }), Standing::Ahead) => u64::from(*missed).max(1),
            (_, standing) => u64::from(standing == Standing::Late),
        };
        self.stats.lost += if entry.published_at() >= self.started_at { lost } else { 0 };
        // What is fetched after a start is not kept for longer than its peers keep it.
        let kept_since = if ledger.is_starting() { entry.published_at() } else { now };
        self.deliveries.push_back(Delivery { position, entry: entry.clone() });
        self.log.append(entry, kept_since, now);
        self.evict(now);
    }

    pub(super) fn evict(&mut self, now: Millis) {
        while let Some(entry) = self.log.evict(now) {
            let (Some(message), Some(tenant)) = (entry.message(), self.tenants.get_mut(&entry.tenant)) else {
                continue;
            };
            let counted = entry.serials().filter(|serial| tenant.ledger.handle_evicted(*serial, message)).count();
            if counted == 0 && entry.standing != Standing::Hidden {
                self.log.forget(&message.id); // no summary has it, so whoever has missed it must still be told
            }
        }
    }
}
