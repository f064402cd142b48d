//! Local publishers: what they publish, and whether another daemon has confirmed it.

use std::sync::Arc;

use bytes::Bytes;

use super::assembly::{Arrival, Route};
use super::exchange::SyncState;
use super::ledger::Ledger;
use super::link_id::LinkId;
use super::links::{Link, exchanges};
use super::{CONTROL, Engine, LinkOutboxes};
use crate::identity::TenantId;
use crate::message::{Envelope, MessageId, Origin};
use crate::record::{MAX_ACK_IDS, Name, Record, Stage, split_chunks};
use crate::status::{Rejection, Status};
use crate::time::{Millis, Time};

const STALE: Rejection =
    Rejection::new(Status::BadRequest, "later messages of this publisher were delivered before this one");
const NEWCOMER: Rejection =
    Rejection::retry_after(Status::Unavailable, "this daemon is new, and has not reached the running mesh yet", 500);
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
    /// 403 for a tenant that isn't carried here. 503 if the mesh has not met this newcomer, if no peer is connected that
    /// could confirm the message, if the log is full of messages that are too young to be evicted, or if too many wait
    /// for others.
    pub fn publish(
        &mut self,
        tenant: TenantId,
        envelope: Envelope,
        payload: Bytes,
        time: Time,
        out: &mut impl LinkOutboxes,
    ) -> Result<(MessageId, bool), Rejection> {
        if !self.tenants.contains_key(&tenant) {
            return Err(Rejection::new(Status::Forbidden, "this daemon does not carry the tenant"));
        }
        if self.ledger(tenant).is_some_and(Ledger::awaits_introduction) {
            return Err(NEWCOMER);
        }
        let has_peers = !self.peers.is_empty();
        let may_confirm =
            |(id, link): (&LinkId, &Link)| self.confirmations.may_confirm(link) && out.has_stream(*id, tenant);
        if has_peers && !self.links.iter().any(may_confirm) {
            return Err(Rejection::retry_after(Status::Unavailable, "no peer is connected that could confirm it", 500));
        }
        if self.log.is_full(envelope.size.into(), time.now) {
            return Err(LOG_FULL);
        }
        let id = envelope.id(tenant);
        if self.log.knows(&id) {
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
        let published_at = time.now;
        let route = Route::Pushed;
        let arrival = Arrival { id, tenant, from: None, label: None, origin, envelope, published_at, route, frames };
        self.accept(arrival, time.now, out).map_err(|_| TOO_MANY_WAIT)?;
        if self.log.is_late(&id) {
            return Err(STALE);
        }
        if has_peers {
            self.confirmations.expect(id, time.now);
        }
        self.push_to_version1(time.now, out);
        Ok((id, !has_peers))
    }

    /// A publisher repeats a message, since it got no answer. Returns whether another daemon has it; else it is pushed
    /// again.
    fn repeat(&mut self, id: MessageId, now: Millis, out: &mut impl LinkOutboxes) -> Result<bool, Rejection> {
        if self.log.is_late(&id) {
            return Err(STALE);
        }
        let unconfirmed = self.log.get_mut(&id).filter(|entry| !entry.is_confirmed);
        let Some(entry) = unconfirmed.map(|entry| entry.clone()) else { return Ok(true) };
        // The message may have come from a peer on this node. Other peers confirm it only to its origin, but their counts
        // show whether they have it.
        let peers = || exchanges(&self.links, entry.tenant).filter(|(_, link, _)| !link.remote.shares_node);
        let is_elsewhere = peers().any(|(.., peer)| entry.serials().any(|it| it.origin != self.daemon && peer.has(it)));
        let Some(message) = entry.message().filter(|_| !is_elsewhere) else { return Ok(true) };
        self.confirmations.expect(id, now);
        for link in self.links.keys().copied().collect::<Vec<_>>() {
            if self.push(link, message, out) {
                self.handle_pushed(link, id, now);
            }
        }
        Ok(false)
    }

    /// A message came from a link. The daemon that accepted it wants to know that another one has it.
    pub(super) fn queue_ack(&mut self, link: LinkId, (tenant, id): (TenantId, MessageId), origin: Origin) {
        let is_origin = self.links.get(&link).is_some_and(|link| link.remote.daemon == origin.daemon);
        if is_origin && self.tenants.get(&tenant).is_some_and(|tenant| tenant.handover.is_none()) {
            self.confirmations.owed.entry((link, tenant)).or_default().push(id);
        }
    }

    /// Says whether peers on this daemon's own node confirm nothing. `node` is that node if other daemons may rely on it.
    pub fn handle_placement(&mut self, excludes_own_node: bool, node: Option<Name>, now: Millis) {
        self.confirmations.excludes_own_node = excludes_own_node;
        if std::mem::replace(&mut self.confirmations.excluded_node, node) == node {
            return;
        }
        for tenant in self.tenants.values_mut() {
            // Whoever gets the new row must know of the messages that only this node may have.
            tenant.ledger.vouch(tenant.confirmed);
            tenant.ledger.set_excluded_node(node);
        }
        self.timers.review.by(now);
    }

    /// Whether a peer on another node can be expected to confirm a message.
    fn reaches_another_node(&self, tenant: TenantId) -> bool {
        let stage = |link: &Link| self.ledger(tenant)?.stage_of(link.remote.daemon);
        exchanges(&self.links, tenant).any(|(_, link, exchange)| {
            !link.remote.shares_node && exchange.state == SyncState::Live && stage(link) == Some(Stage::Running)
        })
    }

    pub(super) fn handle_ack(&mut self, id: MessageId, link: LinkId, now: Millis) {
        let Some(state) = self.links.get(&link).filter(|link| self.confirmations.may_confirm(link)) else { return };
        let waits = state.remote.shares_node
            && self.log.get_mut(&id).map(|entry| entry.tenant).is_some_and(|tenant| self.reaches_another_node(tenant));
        if let Some(entry) = self.log.get_mut(&id).filter(|entry| !entry.is_confirmed)
            && let Some(number) = entry.message().map(|message| message.label.serial.number)
        {
            entry.is_confirmed = true;
            self.tenants.entry(entry.tenant).and_modify(|tenant| tenant.confirmed = tenant.confirmed.max(number));
        }
        if waits {
            self.confirmations.handle_ack_on_own_node(id);
        } else if let Some(since) = self.confirmations.confirm(id) {
            self.links.entry(link).and_modify(|link| link.round_trip.update(now.since(since)));
        }
    }

    /// Queues the acknowledgements of everything received since the last call.
    pub fn flush(&mut self, out: &mut impl LinkOutboxes) {
        for ((link, tenant), ids) in std::mem::take(&mut self.confirmations.owed) {
            for ids in ids.chunks(MAX_ACK_IDS) {
                self.send(link, tenant, CONTROL, Record::Ack(ids.to_vec()).encode(), out);
            }
        }
    }

    /// The next message that a peer confirmed, or that none confirmed in time (false).
    pub fn poll_confirmation(&mut self) -> Option<(MessageId, bool)> {
        self.confirmations.results.pop_front()
    }

    /// Messages accepted here that no peer has confirmed yet.
    #[must_use]
    pub fn unconfirmed(&self) -> usize {
        self.confirmations.awaited()
    }
}
