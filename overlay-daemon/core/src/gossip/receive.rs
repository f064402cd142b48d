//! A message comes from a peer or a publisher: it is verified, gets its number, and is passed on.

use std::sync::Arc;

use bytes::Bytes;

use super::assembly::{Arrival, Head, Route};
use super::ledger::Stored;
use super::link_id::LinkId;
use super::log::{Content, Entry, Standing};
use super::message::{Message, digest};
use super::order::Held;
use super::{CONTROL, Engine, HISTORY_MS, LinkOutboxes};
use crate::identity::TenantId;
use crate::message::MessageId;
use crate::outbox::Source;
use crate::record::{Chunk, Label, Record};
use crate::status::Reason;
use crate::time::Millis;

/// Further numbers of one entry, at most. For one more, the message is logged again, so that the log bounds them.
const MAX_ALIASES: usize = 8;

impl Engine {
    /// A link sent a Message or a Begin. `frame` is what is kept of it.
    pub(super) fn handle_head(
        &mut self,
        Head { link, tenant, label, route, published_at }: Head,
        (record, frame): (Record, Bytes),
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let (origin, envelope, payload) = match record {
            Record::Message { origin, envelope, payload } => (origin, envelope, Some(payload)),
            Record::Begin { origin, envelope } => (origin, envelope, None),
            _ => return Err(Reason::Protocol),
        };
        let id = envelope.id(tenant);
        let from = Some(link);
        let frames = vec![frame];
        let mut arrival = Arrival { id, tenant, from, label, origin, envelope, published_at, route, frames };
        self.match_older_request(&mut arrival, now);
        if self.absorb_duplicate(&arrival, now, out) {
            return Ok(());
        }
        match payload {
            Some(payload) if digest(&payload) == arrival.envelope.hash => self.accept(arrival, now, out),
            Some(_) => Err(Reason::Protocol),
            None => {
                let dropped = match self.links.get_mut(&link).filter(|_| out.has_memory(arrival.envelope.size.into())) {
                    Some(link) => link.assemblies.begin(arrival, now),
                    None => Some(arrival),
                };
                dropped.into_iter().for_each(|arrival| self.ask_older_again(&arrival, now));
                Ok(())
            }
        }
    }

    pub(super) fn handle_chunk(
        &mut self,
        (link, tenant): (LinkId, TenantId),
        (chunk, frame): (&Chunk, &Bytes),
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let complete = self.links.get_mut(&link).map(|link| link.assemblies.add(tenant, chunk, frame, now));
        let mut result = Ok(());
        for (arrival, is_valid) in complete.into_iter().flatten() {
            if !is_valid {
                result = Err(Reason::Protocol);
            } else if !self.absorb_duplicate(&arrival, now, out) {
                result = result.and(self.accept(arrival, now, out));
            }
        }
        result
    }

    /// Deals with a message that is here already. False if it is new, or must be logged again for a new number.
    fn absorb_duplicate(&mut self, arrival: &Arrival, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        let &Arrival { id, tenant, label, origin, route, published_at, .. } = arrival;
        // A checksum that differs makes a daemon fetch messages that it has. One of them may be evicted before the answer
        // comes, together with its id, and must not count as new then. Nor must a message from before the start, if this
        // daemon has skipped its number because another peer had evicted it.
        let is_gone = |Label { serial, .. }: Label| {
            let sequence = self.ledger(tenant)?.sequence(serial.origin)?;
            Some(sequence.is_gone(serial.number) || serial.number <= sequence.base() && published_at < self.started_at)
        };
        if route == Route::Fetched && label.and_then(is_gone) == Some(true) {
            return true;
        }
        let Some(link) = arrival.from.filter(|_| self.log.knows(&id)) else { return false };
        let is_free = |label: &Label| self.tenants.get_mut(&tenant).is_some_and(|it| it.ledger.is_free(label.serial));
        if let Some(label) = label.filter(is_free) {
            if !self.add_alias(tenant, id, label, now) {
                return false;
            }
        } else if route == Route::Pushed {
            let tree = label.map_or(origin.daemon, |label| label.serial.origin);
            if self.trees.handle_duplicate(tree, link, now) {
                self.send(link, tenant, CONTROL, Record::Prune(tree).encode(), out);
            }
        }
        self.stats.duplicates += 1;
        self.queue_ack(link, (tenant, id), origin);
        true
    }

    /// Gives a message that is here one more number, which must be free. False if it is not here, or has too many.
    pub(super) fn add_alias(&mut self, tenant: TenantId, id: MessageId, label: Label, now: Millis) -> bool {
        let position = self.log.position(&id);
        let Some(entry) = self.log.get_mut(&id) else { return false };
        let has_capacity = entry.aliases.len() < MAX_ALIASES || label.serial.origin == self.daemon;
        let (Some(message), Some(tenant)) = (entry.message().filter(|_| has_capacity), self.tenants.get_mut(&tenant))
        else {
            return false;
        };
        tenant
            .ledger
            .insert(label.serial, Stored { message: Arc::clone(message), continues: label.continues, position });
        entry.aliases.push(label.serial);
        self.announcements.handle_change(0, now);
        true
    }

    /// Counts a verified message, passes it on, and delivers it when it is its turn.
    ///
    /// # Errors
    /// It would have to wait, and there is no capacity. It is asked for again later.
    pub(super) fn accept(&mut self, arrival: Arrival, now: Millis, out: &mut impl LinkOutboxes) -> Result<(), Reason> {
        let from = arrival.from;
        let route = arrival.route;
        let is_known = self.log.knows(&arrival.id);
        let Some(message) = self.number(arrival).map(Arc::new) else { return Err(Reason::Auth) };
        let sender = from.and_then(|link| self.links.get(&link)).map_or(self.daemon, |link| link.remote.daemon);
        let held = Held { message: Arc::clone(&message), from: sender, is_pushed: route == Route::Pushed, since: now };
        let mut waits = !is_known && self.must_wait(&held, now);
        if waits && !self.order.has_capacity(sender, message.bytes(), self.config.store_bytes / 4) {
            if route == Route::Pushed {
                self.ask_older_for(from, (message.tenant, message.id), message.published_at, now);
                return Err(Reason::Overflow);
            }
            self.release_before(&message, now);
            waits = false;
        }
        let Some(tenant) = self.tenants.get_mut(&message.tenant) else { return Err(Reason::Auth) };
        let stored = Stored { message: Arc::clone(&message), continues: message.label.continues, position: None };
        tenant.ledger.insert(message.label.serial, stored);
        self.announcements.handle_change(message.bytes(), now);
        if now.since(message.published_at) < HISTORY_MS {
            self.spread(&message, from, now, out);
        } else {
            tenant.ledger.handle_backlog(now);
            self.announcements.handle_disturbance(now);
        }
        from.into_iter().for_each(|link| self.queue_ack(link, (message.tenant, message.id), message.origin));
        let standing = if is_known { Standing::Hidden } else { Standing::Ahead };
        let mut entry = Entry::new(message.tenant, Content::Message(Arc::clone(&message), 0), standing);
        let sender = from.and_then(|link| self.links.get(&link));
        entry.is_confirmed = sender.map_or(self.peers.is_empty(), |link| self.confirmations.may_confirm(link));
        if is_known {
            self.append(entry, now);
        } else if waits {
            self.hold(held, entry, now);
        } else {
            self.deliver_in_sequence(entry, now);
        }
        Ok(())
    }

    /// Makes a message of an arrival. One without a free number gets the next of this daemon: it comes from a publisher
    /// or an older daemon, or another message has taken its number.
    fn number(&mut self, arrival: Arrival) -> Option<Message> {
        let Arrival { id, tenant, from, label: given, origin, envelope, published_at, route, mut frames } = arrival;
        let ledger = &mut self.tenants.get_mut(&tenant)?.ledger;
        let label = given.filter(|label| ledger.is_free(label.serial)).unwrap_or_else(|| {
            let continues =
                route == Route::Read || self.order.origin_of_previous(tenant, &envelope) == Some(self.daemon);
            Label { serial: ledger.next_serial(), continues }
        });
        let first = frames.first_mut()?;
        let is_numbered = given.is_some() && route == Route::Pushed;
        if !is_numbered || given != Some(label) {
            *first = Record::Numbered(label, first.slice(if is_numbered { Label::PREFIX_BYTES } else { 0 }..)).encode();
        }
        // It isn't older than the one before it, whatever its sender says.
        let previous = (route != Route::Pushed).then(|| self.log.get_mut(&envelope.previous)).flatten();
        let published_at = previous.map_or(published_at, |previous| previous.published_at().max(published_at));
        let source = if from.is_some() { Source::Forwarded } else { Source::Local };
        Some(Message { id, tenant, origin, label, source, envelope, published_at, frames })
    }
}
