//! The values of all tenants of a daemon, as the rest of the daemon sees them.

use super::capacity;
use super::client_record::{KeyChange, Request};
use super::entry::Entry;
use super::objects::Leases;
use super::peer_record::PeerRecord;
use super::replica::Replica;
use super::stats::ValueStats;
use super::table::Rules;
use super::tenant::{Caller, Tenant, Tenants};
use super::watcher::Outboxes;
use super::writer::{Effect, Writer};
use crate::config::ValueLimits;
use crate::gossip::{self, LinkId};
use crate::identity::{Incarnation, TenantId};
use crate::object::ObjectName;
use crate::status::{Refusal, Rejection, Status};
use crate::time::{Millis, TICK_MS, Time};
use crate::transfer::{Command, StreamId};

const NO_TENANT: Rejection = Rejection::new(Status::Forbidden, "no such tenant");
const NO_WRITE: Rejection = Rejection::new(Status::BadRequest, "only a write or a copy takes further frames");
const PAUSED: Rejection = Rejection::unavailable("the daemon was paused, and does not know yet whether it is current");

/// Without a tick for this long, the process has been paused.
const PAUSE_MS: u64 = 3 * TICK_MS;

/// The values of a daemon. Call [`Self::flush`] before the outboxes are emptied, and then carry out
/// [`Self::take_commands`].
#[derive(Debug)]
pub struct Engine {
    tenants: Tenants,
    commands: Vec<Command>,
    /// Something has changed since the last flush.
    has_news: bool,
    /// The last flush has met a full outbox.
    is_blocked: bool,
    /// Until the first tick, the time of day is not known.
    ticked_at: Option<Millis>,
    pub(super) leases: Leases,
    writes: u64,
    capacity_refusals: u64,
}

impl Engine {
    /// An engine without values, for the process `daemon`.
    #[must_use]
    pub fn new(daemon: Incarnation, limits: ValueLimits, tenants: &[TenantId]) -> Self {
        Self {
            tenants: Tenants::new(daemon, limits, tenants),
            commands: Vec::new(),
            has_news: false,
            is_blocked: false,
            ticked_at: None,
            leases: Leases::default(),
            writes: 0,
            capacity_refusals: 0,
        }
    }

    /// A tenant that is about to change, and the rules for that.
    fn change(&mut self, id: TenantId, time: Time) -> Option<(&mut Tenant, Rules<'_>)> {
        self.has_news = true;
        self.tenants.by_id.get_mut(&id)?.replica.handle_time(time);
        self.tenants.with_rules(id, time.now)
    }

    /// Applies other limits. Nothing is evicted for them.
    pub fn handle_limits(&mut self, limits: ValueLimits) {
        self.has_news = true;
        for tenant in self.tenants.by_id.values_mut() {
            tenant.replica.table.handle_limits(&limits);
        }
        self.tenants.limits = limits;
    }

    /// Gossip may see the mesh differently now.
    pub fn handle_gossip_news(&mut self) {
        self.has_news = true;
    }

    /// A writer has sent its batch, so an outbox may have room again.
    pub fn handle_sent(&mut self) {
        self.has_news |= self.is_blocked;
    }

    /// A peer has accepted this daemon's stream. What was sent to it before may be lost.
    pub fn handle_stream_up(&mut self, link: LinkId, tenant: TenantId, time: Time) {
        if let Some((tenant, _)) = self.change(tenant, time) {
            tenant.replica.handle_stream_up(link);
        }
    }

    /// The session with a peer has ended.
    pub fn handle_link_down(&mut self, link: LinkId) {
        self.has_news = true;
        for tenant in self.tenants.by_id.values_mut() {
            tenant.replica.handle_link_down(link);
        }
    }

    /// Handles a record of a peer. Returns false if it is not well-formed.
    pub fn handle_record(&mut self, link: LinkId, id: TenantId, payload: &[u8], time: Time) -> bool {
        let Some(record) = PeerRecord::decode(payload) else { return false };
        let Some((tenant, _)) = self.change(id, time) else { return false };
        // The record may show that this daemon's clock is wrong, and its entries must not expire by that clock.
        tenant.replica.read_clock(link, &record, time.now);
        let Some((tenant, rules)) = self.tenants.with_rules(id, time.now) else { return false };
        tenant.replica.handle_record(link, record, rules, time.now);
        true
    }

    /// Opens the stream of a client.
    ///
    /// # Errors
    /// The token does not allow it, or the daemon can't serve it now.
    pub fn handle_start(
        &mut self,
        id: TenantId,
        request: Request,
        caller: Caller<'_>,
        time: Time,
    ) -> Result<(), Rejection> {
        // A read is answered at once, and so perhaps before the timers that show how long peers have been silent.
        let was_paused = self.ticked_at.is_some_and(|at| time.now.since(at) > PAUSE_MS);
        if was_paused && matches!(request, Request::Read { .. }) {
            return Err(PAUSED);
        }
        let (tenant, rules) = self.change(id, time).ok_or(NO_TENANT)?;
        let answer = tenant.handle_start(request, caller, rules, time.now)?;
        self.commands.extend(answer);
        Ok(())
    }

    /// Whether a stream is that of a [`Request::Copy`], whose further frames go to [`Self::handle_key_change`].
    #[must_use]
    pub fn is_copy(&self, stream: StreamId, id: TenantId) -> bool {
        self.tenants.by_id.get(&id).is_some_and(|tenant| tenant.watchers.grant_of_copy(stream).is_some())
    }

    /// Changes the keys of a copy. Their names, in all copies together, may take as much memory as the values.
    ///
    /// # Errors
    /// The token does not allow to read them, or they are too many. The stream must then end.
    pub fn handle_key_change(&mut self, stream: StreamId, id: TenantId, change: &KeyChange) -> Result<(), Rejection> {
        self.has_news = true;
        let room = self.tenants.limits.memory_bytes.saturating_sub(self.tenants.copied_bytes());
        self.tenants.by_id.get_mut(&id).ok_or(NO_TENANT)?.change_keys(stream, change, room)
    }

    /// Handles a further frame of any other stream of a client.
    pub fn handle_request(&mut self, stream: StreamId, id: TenantId, payload: &[u8], time: Time) {
        let staged = self.tenants.staged_bytes();
        let Some((Tenant { replica, writers, .. }, rules)) = self.change(id, time) else { return };
        let effect = match writers.get_mut(&stream) {
            Some(writer) => writer.handle_frame(payload, staged, replica, rules, time.now),
            None => Err(NO_WRITE.into()),
        };
        self.handle_effect(stream, id, effect, time.now);
    }

    fn handle_effect(&mut self, stream: StreamId, id: TenantId, effect: Result<Effect, Refusal>, now: Millis) {
        if let Err(Refusal(rejection, detail)) = effect.and_then(|effect| self.carry_out(stream, id, effect, now)) {
            self.capacity_refusals += u64::from(rejection == capacity::NO_ROOM);
            self.commands.push(Command::Reject(stream, rejection, detail));
            self.handle_closed(stream, id);
        }
    }

    fn carry_out(&mut self, stream: StreamId, id: TenantId, effect: Effect, now: Millis) -> Result<(), Refusal> {
        match effect {
            Effect::Send(payload) => self.commands.push(Command::Send(stream, payload)),
            Effect::Stored { keys, stamps } => {
                self.writes += keys;
                self.tenants.purge_excess(now);
                self.commands.extend(stamps.map(|stamps| Command::Send(stream, stamps)));
            }
            Effect::Lacks(lack) => {
                self.tenants.make_room(lack, now)?;
                let writer = self.tenants.by_id.get(&id).and_then(|tenant| tenant.writers.get(&stream));
                writer.map_or(Ok(()), Writer::handle_purging)?;
            }
            Effect::Exceeds(lack) => return Err(capacity::no_room(lack, &self.tenants.limits, "")),
            Effect::None => {}
        }
        Ok(())
    }

    /// The stream of a client has ended.
    pub fn handle_closed(&mut self, stream: StreamId, tenant: TenantId) {
        if let Some(tenant) = self.tenants.by_id.get_mut(&tenant) {
            tenant.writers.remove(&stream);
            tenant.watchers.remove(stream);
        }
    }

    /// The daemon is about to stop. Watchers are ended with `rejection`.
    pub fn handle_drain(&mut self, rejection: &Rejection) {
        self.has_news = true;
        for tenant in self.tenants.by_id.values_mut() {
            tenant.replica.handle_drain();
            for stream in tenant.watchers.take_streams() {
                self.commands.push(Command::Reject(stream, rejection.clone(), String::new()));
            }
        }
    }

    /// Does what is due, about once a second.
    pub fn tick(&mut self, time: Time) {
        for id in self.tenants.ids() {
            if let Some((tenant, rules)) = self.change(id, time) {
                tenant.replica.tick(rules, time.now);
            }
        }
        self.ticked_at = Some(time.now);
    }

    /// Nothing is sent until the first tick.
    #[must_use]
    pub fn has_ticked(&self) -> bool {
        self.ticked_at.is_some()
    }

    /// Sends what peers and watchers lack, and answers the writers that wait no longer.
    pub fn flush(&mut self, gossip: &mut gossip::Engine, now: Millis, out: &mut impl Outboxes) {
        if !self.has_ticked() || !std::mem::take(&mut self.has_news) {
            return;
        }
        let ids = self.tenants.ids();
        for &id in &ids {
            let Some((tenant, rules)) = self.tenants.with_rules(id, now) else { continue };
            tenant.exchange_writes(gossip, now);
            tenant.replica.review(gossip.situation(id, out), |origin| gossip.reaches(id, origin), now);
            tenant.replica.review_purge(rules);
        }
        for id in ids {
            self.review_writers(id, now);
        }
        self.is_blocked = false;
        for (id, tenant) in &mut self.tenants.by_id {
            self.is_blocked |= !tenant.replica.flush(*id, now, out);
            if tenant.watchers.len() > 0 {
                let standing = tenant.replica.standing(&self.tenants.limits);
                self.is_blocked |= !tenant.watchers.serve(&tenant.replica.table, standing, &mut self.commands, out);
            }
            tenant.answer_writers(gossip, &mut self.commands, now);
        }
    }

    /// Goes on with the writes that have waited for a purge, and ends those that have waited too long for anything.
    fn review_writers(&mut self, id: TenantId, now: Millis) {
        let has_purged = !self.replicas().any(Replica::awaits_purge);
        let Some(tenant) = self.tenants.by_id.get(&id) else { return };
        let is_due = |it: &Writer| has_purged && it.is_purging() || it.poll_timeout(&tenant.replica, now).is_some();
        let due: Vec<StreamId> =
            tenant.writers.iter().filter(|(_, it)| is_due(it)).map(|(stream, _)| *stream).collect();
        for stream in due {
            let Some((Tenant { replica, writers, .. }, rules)) = self.tenants.with_rules(id, now) else { return };
            let Some(writer) = writers.get_mut(&stream) else { continue };
            let effect = match writer.poll_timeout(replica, now) {
                Some(refusal) => Err(refusal),
                None => writer.resume(replica, rules, now),
            };
            self.handle_effect(stream, id, effect, now);
        }
    }

    /// What is to be done on the streams of clients.
    pub fn take_commands(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.commands)
    }

    /// The values whose content is an object. Those of a tenant are in the order of their arrival.
    pub fn large_values(&self) -> impl Iterator<Item = (TenantId, &Entry)> {
        self.tenants.by_id.iter().flat_map(|(id, tenant)| tenant.replica.table.objects().map(|entry| (*id, entry)))
    }

    /// The objects that clients' writes have named since the last call, whether those have won or not.
    pub(super) fn take_written_objects(&mut self) -> Vec<(TenantId, ObjectName)> {
        let mut written = Vec::new();
        for (id, tenant) in &mut self.tenants.by_id {
            written.extend(std::mem::take(&mut tenant.replica.written_objects).into_iter().map(|name| (*id, name)));
        }
        written
    }

    /// A number that grows whenever [`Self::large_values`] changes.
    #[must_use]
    pub fn large_value_changes(&self) -> u64 {
        self.replicas().map(|replica| replica.table.counts().object_changes).sum()
    }

    /// No daemon has the object that this value names. Nothing happens if the key has a later version by now.
    pub fn handle_lost_content(&mut self, tenant: TenantId, value: &Entry, time: Time) {
        if let Some((tenant, rules)) = self.change(tenant, time) {
            tenant.replica.table.forget_content(value, rules);
        }
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.tenants.replicas()
    }

    /// Whether the daemon has just started, and is getting the values of its connected peers.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.replicas().any(Replica::is_loading)
    }

    /// Whether every write has its answer, and peers have all values.
    #[must_use]
    pub fn has_handed_over(&self) -> bool {
        let is_done = |it: &Tenant| it.replica.has_handed_over() && !it.writers.values().any(Writer::is_waiting);
        self.tenants.by_id.values().all(is_done)
    }

    /// The bytes that values take, with those of writes that are not stored yet and the names of copied keys.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.tenants.usage().memory() + self.tenants.staged_bytes() + self.tenants.copied_bytes()
    }

    /// The present figures.
    #[must_use]
    pub fn stats(&self) -> ValueStats {
        let limits = &self.tenants.limits;
        let mut stats = ValueStats {
            max_keys: limits.max_keys,
            max_bytes: limits.memory_bytes,
            writes: self.writes,
            capacity_refusals: self.capacity_refusals,
            is_current: true,
            ..ValueStats::default()
        };
        for tenant in self.tenants.by_id.values() {
            stats.add(&tenant.replica, limits);
            stats.watchers += tenant.watchers.len() as u64;
        }
        stats
    }
}
