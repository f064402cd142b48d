//! Local publishers: what they publish, and whether another daemon has confirmed it.

use std::collections::btree_map;
use std::sync::Arc;

use bytes::Bytes;

use super::links::{LinkId, LinkSet};
use super::log::{Message, Seen};
use super::{CONTROL, Engine, LinkOutboxes, WHOLE};
use crate::identity::TenantId;
use crate::message::{Envelope, MessageId, Origin};
use crate::outbox::Source;
use crate::record::{MAX_ACK_IDS, Record, split_chunks};
use crate::status::{Reason, Rejection, Status};
use crate::time::{Millis, Time};

const STALE: Rejection =
    Rejection::new(Status::BadRequest, "later messages of this publisher were delivered before this one");
const LOG_FULL: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "more was published within two seconds than the daemon keeps: raise gossip.store_bytes (up to half of \
     spec.limits.memory)",
    500,
);
const TOO_MANY_WAIT: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "too many messages wait for earlier ones: they may take a quarter of gossip.store_bytes",
    500,
);

impl Engine {
    /// Publishes a message. It is accepted once it is confirmed: at once if this returns true, else
    /// when [`Self::poll_confirmation`] says so. A publisher that repeats a message gets the same
    /// id, and the message is delivered once.
    ///
    /// # Errors
    /// 403 for a tenant that isn't carried here. 503 if no peer is connected that could confirm the
    /// message, if the log is full of messages that are too young to be evicted, or if too many wait for others.
    pub fn publish(
        &mut self,
        tenant: TenantId,
        envelope: Envelope,
        payload: Bytes,
        time: Time,
        out: &mut impl LinkOutboxes,
    ) -> Result<(MessageId, bool), Rejection> {
        if !self.tenants.contains(&tenant) {
            return Err(Rejection::new(Status::Forbidden, "this daemon does not carry the tenant"));
        }
        if self.has_peers && !self.links.iter().any(|link| out.has_stream(link, tenant)) {
            return Err(Rejection::retry_after(Status::Unavailable, "no peer is connected that could confirm it", 500));
        }
        if self.log.is_full(envelope.size.into(), time.now) {
            return Err(LOG_FULL);
        }
        let id = envelope.id(tenant);
        if self.log.seen(&id).is_some() {
            return Ok((id, self.repeat(id, time.now, out)?));
        }
        let origin = Origin { daemon: self.daemon, time_ms: time.unix_ms };
        let envelope = Arc::new(envelope);
        let frames = if envelope.chunk_count() == 0 {
            vec![Record::Message { origin, envelope: Arc::clone(&envelope), payload }.encode()]
        } else {
            let begin = Record::Begin { origin, envelope: Arc::clone(&envelope) }.encode();
            let chunks = split_chunks(&payload, envelope.hash).map(|chunk| Record::Chunk(chunk).encode());
            std::iter::once(begin).chain(chunks).collect()
        };
        let message = Message { id, tenant, origin, source: Source::Local, envelope, published_at: time.now, frames };
        self.accept(message, LinkSet::default(), None, time.now, out).map_err(|reason| match reason {
            Reason::Overflow => TOO_MANY_WAIT,
            _ => STALE,
        })?;
        if self.has_peers {
            self.await_confirmation(id, time.now);
        }
        Ok((id, !self.has_peers))
    }

    /// A publisher repeats a message, since it got no answer. Whether another daemon has it; else it is pushed
    /// again.
    fn repeat(&mut self, id: MessageId, now: Millis, out: &mut impl LinkOutboxes) -> Result<bool, Rejection> {
        if self.log.seen(&id) == Some(Seen::Stale) {
            return Err(STALE);
        }
        let Some(entry) = self.entry_mut(&id) else { return Ok(true) }; // delivered, and evicted since
        if entry.confirmed {
            return Ok(true);
        }
        let message = Arc::clone(&entry.message);
        self.await_confirmation(id, now);
        for link in self.links.all().iter() {
            self.push(link, &message, WHOLE, out);
        }
        Ok(false)
    }

    /// The daemon that accepted a message wants to know that another one has it.
    pub(super) fn queue_ack(&mut self, link: LinkId, (tenant, id): (TenantId, MessageId), origin: Origin) {
        if self.links.leads_to(link, origin.daemon) {
            self.acks.entry((link, tenant)).or_default().push(id);
        }
    }

    fn await_confirmation(&mut self, id: MessageId, now: Millis) {
        if let btree_map::Entry::Vacant(entry) = self.unconfirmed.entry(id) {
            entry.insert(now);
            self.unconfirmed_since.push_back((now, id));
        }
    }

    pub(super) fn handle_ack(&mut self, id: MessageId, link: LinkId, now: Millis) {
        if let Some(entry) = self.entry_mut(&id) {
            entry.known.insert(link);
            entry.confirmed = true;
        }
        if let Some(since) = self.unconfirmed.remove(&id) {
            self.links.handle_round_trip(link, now.since(since));
            self.confirmations.push_back((id, true));
        }
        while self.unconfirmed_since.front().is_some_and(|(_, id)| !self.unconfirmed.contains_key(id)) {
            self.unconfirmed_since.pop_front();
        }
    }

    /// Queues the acknowledgements of everything received since the last call.
    pub fn flush(&mut self, out: &mut impl LinkOutboxes) {
        for ((link, tenant), ids) in std::mem::take(&mut self.acks) {
            for ids in ids.chunks(MAX_ACK_IDS) {
                self.send(link, tenant, CONTROL, Record::Ack(ids.to_vec()).encode(), out);
            }
        }
    }

    /// The next message that a peer confirmed, or that none confirmed in time (false).
    pub fn poll_confirmation(&mut self) -> Option<(MessageId, bool)> {
        self.confirmations.pop_front()
    }

    /// Messages accepted here that no peer has confirmed yet.
    #[must_use]
    pub fn unconfirmed(&self) -> usize {
        self.unconfirmed.len()
    }
}
