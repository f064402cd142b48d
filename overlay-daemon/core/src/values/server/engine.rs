//! The one type through which the rest of the daemon uses values.
//!
//! The `handle_*` methods only change state. [`Engine::flush`] then works out what peers and clients have to be sent,
//! so that a burst of changes costs one pass.
//!
//! Objects belong to the object engine in `crate::objects`. The `Daemon` passes it the `Event`s of the `poll_*`
//! methods, so that it keeps the objects that values name.

use overlay_protocol::config::ValueLimits;
use overlay_protocol::grant::{Action, Grant};
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::object::ObjectName;
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::{ErrorReason, Status};
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::values::model::entry::Entry;
use overlay_protocol::values::model::stats::ValueStats;
use overlay_protocol::values::records::client_record::{KeyChange, Request};

use super::objects::NamedObjects;
use super::report_eviction;
use super::stats::add_tenant;
use super::tenant::{Caller, Tenant};
use super::tenants::Tenants;
use super::watchers::Outboxes;
use crate::gossip::{self, LinkId};
use crate::objects::{Command, Event, Naming, StreamId};
use crate::values::freshness::promise::PAUSE_MS;
use crate::values::records::peer_record::PeerRecord;
use crate::values::replication::purging;
use crate::values::replication::replica::Replica;
use crate::values::storage::capacity;
use crate::values::storage::table::TableContext;
use crate::values::writes::writer::{Writer, WriterEffect};

const NO_TENANT: Rejection = Rejection::new(Status::Forbidden, "no such tenant");
const NO_WRITE: Rejection = Rejection::new(Status::BadRequest, "only a write or a copy takes further frames");
const PAUSED: Rejection = Rejection::unavailable("the daemon was paused, and does not know yet whether it is current");

/// The values of a daemon. Call [`Self::flush`] before the outboxes are emptied, and then carry out
/// [`Self::take_commands`].
#[derive(Debug)]
pub struct Engine {
    tenants: Tenants,
    /// The answers and rejections for clients' streams, until `take_commands`.
    commands: Vec<Command>,
    /// Something has changed since the last flush.
    has_news: bool,
    /// The last flush has met a full outbox.
    is_blocked: bool,
    /// None before the first tick. Until then, the time of day is not known.
    ticked_at: Option<Millis>,
    /// The objects that values named at the last `poll_object_events`.
    objects: NamedObjects,
    /// [`Self::poll_loaded`] has returned its event.
    has_reported_loaded: bool,
    /// How many writes were refused because the limits left no room.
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
            objects: NamedObjects::default(),
            has_reported_loaded: false,
            capacity_refusals: 0,
        }
    }

    /// Schedules a flush, and sets a tenant's clock. Returns that tenant, and the context for changing its table. None
    /// if there is no such tenant.
    fn prepare_change(&mut self, id: TenantId, time: Time) -> Option<(&mut Tenant, TableContext<'_>)> {
        self.has_news = true;
        self.tenants.by_id.get_mut(&id)?.replica.handle_time(time);
        self.tenants.with_context(id, time.now)
    }

    /// Applies other limits. Nothing is evicted for them.
    pub fn handle_limits(&mut self, limits: ValueLimits) {
        self.has_news = true;
        for tenant in self.tenants.by_id.values_mut() {
            tenant.replica.table.handle_limits(&limits);
        }
        self.tenants.limits = limits;
    }

    /// Schedules a flush, because gossip may see the mesh differently now.
    pub fn handle_gossip_news(&mut self) {
        self.has_news = true;
    }

    /// Schedules a flush if the last one was blocked. Call it when a session has sent something from its outbox.
    pub fn handle_sent(&mut self) {
        if self.is_blocked {
            self.has_news = true;
        }
    }

    /// Begins the exchange with a peer that has accepted this daemon's stream. What was sent to it before may be lost.
    pub fn handle_stream_up(&mut self, link: LinkId, tenant: TenantId, time: Time) {
        if let Some((tenant, _)) = self.prepare_change(tenant, time) {
            tenant.replica.handle_stream_up(link);
        }
    }

    /// Forgets a peer whose session has ended.
    pub fn handle_link_down(&mut self, link: LinkId) {
        self.has_news = true;
        for tenant in self.tenants.by_id.values_mut() {
            tenant.replica.handle_link_down(link);
        }
    }

    /// Handles a record of a peer. Returns false if it is not well-formed, or if the tenant is unknown.
    pub fn handle_record(&mut self, link: LinkId, id: TenantId, payload: &[u8], time: Time) -> bool {
        let Some(record) = PeerRecord::decode(payload) else { return false };
        let Some((tenant, _)) = self.prepare_change(id, time) else { return false };
        // The record may show that this daemon's clock is wrong, and its entries must not expire by that clock. So the
        // clock is corrected first, and the context is then made again with the new time.
        tenant.replica.read_peer_clock(link, &record, time.now);
        let Some((tenant, cx)) = self.tenants.with_context(id, time.now) else { return false };
        tenant.replica.handle_record(link, record, cx, time.now);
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
    ) -> Result<(), Refusal> {
        // Ticks have been missing for several seconds, so the process was paused. A read could now be answered as
        // current before the timers have shown that the peers are silent.
        let was_paused = self.ticked_at.is_some_and(|at| time.now.since(at) > PAUSE_MS);
        if was_paused && matches!(request, Request::Read { .. }) {
            return Err(PAUSED.into());
        }
        let (tenant, cx) = self.prepare_change(id, time).ok_or(NO_TENANT)?;
        let answer = tenant.handle_start(request, caller, cx, time.now)?;
        // Only a read and the request for the clock of a replace are answered at once. The others get a writer or a
        // watcher.
        self.commands.extend(answer);
        Ok(())
    }

    /// Whether a stream is that of a [`Request::Copy`], whose further frames go to [`Self::handle_key_change`].
    #[must_use]
    pub fn is_copy(&self, stream: StreamId, id: TenantId) -> bool {
        self.tenants.by_id.get(&id).is_some_and(|tenant| tenant.watchers.grant_of_copy(stream).is_some())
    }

    /// Whether a stream is that of a watcher whose last update says that there is nothing more to send, while the last
    /// flush had no room to send it more.
    ///
    /// The daemon then holds back its answer to the client's ping, which the client would take as proof that it is
    /// current.
    #[must_use]
    pub fn may_withhold_update(&self, stream: StreamId, id: TenantId) -> bool {
        self.tenants.by_id.get(&id).is_some_and(|tenant| tenant.watchers.may_withhold_update(stream))
    }

    /// Changes the keys of a copy. The names of the keys of all copies together may take as many bytes as the limit for
    /// values allows.
    ///
    /// # Errors
    /// The token does not allow reading them, or they are too many. The stream must then end.
    pub fn handle_key_change(&mut self, stream: StreamId, id: TenantId, change: &KeyChange) -> Result<(), Refusal> {
        self.has_news = true;
        let spare_bytes = self.tenants.limits.memory_bytes.saturating_sub(self.tenants.copied_name_bytes());
        let tenant = self.tenants.by_id.get_mut(&id).ok_or(NO_TENANT)?;
        tenant.change_keys(stream, change, spare_bytes)
    }

    /// Handles a frame that follows the START of a write.
    pub fn handle_request(&mut self, stream: StreamId, id: TenantId, payload: &[u8], time: Time) {
        // The writer needs the total of all writers: if large writes don't fit into memory together, the smaller one
        // yields.
        let all_staged_bytes = self.tenants.staged_bytes();
        let Some((Tenant { replica, writers, .. }, cx)) = self.prepare_change(id, time) else { return };
        let effect = match writers.get_mut(&stream) {
            Some(writer) => writer.handle_frame(payload, all_staged_bytes, replica, cx, time.now),
            None => Err(NO_WRITE.into()),
        };
        self.handle_effect(stream, id, effect, time.now);
    }

    /// Carries out what a writer asks for, or ends its stream with a refusal.
    fn handle_effect(&mut self, stream: StreamId, id: TenantId, effect: Result<WriterEffect, Refusal>, now: Millis) {
        let result = match effect {
            Ok(effect) => self.carry_out(stream, id, effect, now),
            Err(refusal) => Err(refusal),
        };
        if let Err(Refusal(rejection, detail)) = result {
            if rejection.reason == ErrorReason::NoRoom && rejection.status == Status::QuotaExhausted {
                self.capacity_refusals += 1;
            }
            self.commands.push(Command::Reject(stream, rejection, detail));
            self.handle_closed(stream, id);
        }
    }

    /// Does for a writer what needs the commands or all tenants. After an error, the caller ends the writer's stream.
    fn carry_out(&mut self, stream: StreamId, id: TenantId, effect: WriterEffect, now: Millis) -> Result<(), Refusal> {
        match effect {
            WriterEffect::Send(payload) => self.commands.push(Command::Send(stream, payload)),
            // A write that replaces a whole prefix may leave more tombstones than the limits allow.
            WriterEffect::Stored => self.tenants.purge_excess(now),
            WriterEffect::NeedsRoom(shortfall) => {
                // `make_room` starts a purge, after which `review_writers` resumes the write. If no purge can help, a
                // report may still be admitted at the expense of an application that uses more room for its reports.
                // Any other write is refused.
                if let Err(refusal) = self.tenants.make_room(shortfall, now) {
                    let resumed =
                        report_eviction::admit(&mut self.tenants, id, stream, shortfall, now).ok_or(refusal)?;
                    return self.carry_out(stream, id, resumed?, now);
                }
            }
            // The write alone exceeds the memory for values, so no purge can help.
            WriterEffect::TooLarge(excess) => {
                return Err(capacity::no_room(excess, &self.tenants.limits, capacity::NO_REMARK));
            }
            WriterEffect::None => {}
        }
        Ok(())
    }

    /// Forgets the writer or watcher of a stream that has ended.
    pub fn handle_closed(&mut self, stream: StreamId, tenant: TenantId) {
        if let Some(tenant) = self.tenants.by_id.get_mut(&tenant) {
            tenant.writers.remove(&stream);
            tenant.watchers.remove(stream);
        }
    }

    /// Begins to hand the values over, because the daemon is about to stop. Watchers are ended with `rejection`.
    pub fn handle_drain(&mut self, rejection: &Rejection) {
        self.has_news = true;
        for tenant in self.tenants.by_id.values_mut() {
            tenant.replica.handle_drain();
            for stream in tenant.watchers.take_streams() {
                self.commands.push(Command::Reject(stream, rejection.clone(), String::new()));
            }
        }
    }

    /// Expires entries, and starts the comparisons and purges that are due. Call it about once a second.
    pub fn tick(&mut self, time: Time) {
        for id in self.tenants.ids() {
            if let Some((tenant, cx)) = self.prepare_change(id, time) {
                tenant.replica.tick(cx, time.now);
            }
        }
        self.tenants.purge_early(time.now);
        self.ticked_at = Some(time.now);
    }

    /// Whether [`Self::tick`] was called. Nothing is sent before that.
    #[must_use]
    pub fn has_ticked(&self) -> bool {
        self.ticked_at.is_some()
    }

    /// Sends what peers and watchers lack, and answers the writes that have ended.
    pub fn flush(&mut self, gossip: &mut gossip::Engine, now: Millis, out: &mut impl Outboxes) {
        if !self.has_ticked() || !self.has_news {
            return;
        }
        self.has_news = false;
        let ids = self.tenants.ids();
        // All tenants come before any writer, because a write resumes only when no tenant is purging any more. Sending
        // comes last, so that it includes the resumed writes.
        for &id in &ids {
            self.review_tenant(id, gossip, now, out);
        }
        for id in ids {
            self.review_writers(id, now);
        }
        let has_sent_all = self.send_all(gossip, now, out);
        self.is_blocked = !has_sent_all;
    }

    /// Exchanges a tenant's news with gossip. Then decides whether its replica is current, and advances its purge.
    fn review_tenant(&mut self, id: TenantId, gossip: &mut gossip::Engine, now: Millis, out: &mut impl Outboxes) {
        let Some((tenant, cx)) = self.tenants.with_context(id, now) else { return };
        tenant.report_writes(gossip, now);
        tenant.take_announcements(gossip);
        let situation = gossip.situation(id, out);
        tenant.replica.review(situation, |origin| gossip.reaches(id, origin), gossip.overdue_writes(id), now);
        purging::advance(&mut tenant.replica, cx);
    }

    /// Sends to the peers, watchers and writers of every tenant. Returns false if an outbox was full.
    fn send_all(&mut self, gossip: &mut gossip::Engine, now: Millis, out: &mut impl Outboxes) -> bool {
        let mut has_sent_all = true;
        for (id, tenant) in &mut self.tenants.by_id {
            let has_served_peers = tenant.replica.flush(*id, now, out);
            has_sent_all &= has_served_peers;
            if !tenant.watchers.is_empty() {
                let standing = tenant.replica.standing(&self.tenants.limits);
                let has_served_watchers =
                    tenant.watchers.flush(&tenant.replica.table, standing, &mut self.commands, out);
                has_sent_all &= has_served_watchers;
            }
            tenant.answer_writers(gossip, &mut self.commands, now);
        }
        has_sent_all
    }

    /// Resumes the writes whose purge has ended, and refuses those that have waited too long.
    fn review_writers(&mut self, id: TenantId, now: Millis) {
        // The tenants share the limits, so the purge of any tenant may free the room that a write waits for.
        let has_purge_ended = !self.tenants.is_any_purging();
        let Some(tenant) = self.tenants.by_id.get(&id) else { return };
        let mut due = Vec::new();
        for (stream, writer) in &tenant.writers {
            let can_resume = has_purge_ended && writer.awaits_purge();
            if can_resume || writer.timeout_refusal(&tenant.replica, now).is_some() {
                due.push(*stream);
            }
        }
        for stream in due {
            let Some((Tenant { replica, writers, .. }, cx)) = self.tenants.with_context(id, now) else { return };
            let Some(writer) = writers.get_mut(&stream) else { continue };
            let effect = match writer.timeout_refusal(replica, now) {
                Some(refusal) => Err(refusal),
                None => writer.resume(replica, cx, now),
            };
            self.handle_effect(stream, id, effect, now);
        }
    }

    /// Takes the answers for the streams of clients.
    pub fn take_commands(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.commands)
    }

    /// The values whose content is an object. Those of a tenant are in the order of their arrival.
    pub fn large_values(&self) -> impl Iterator<Item = (TenantId, &Entry)> {
        self.tenants.by_id.iter().flat_map(|(id, tenant)| tenant.replica.table.objects().map(|entry| (*id, entry)))
    }

    /// A number that grows whenever [`Self::large_values`] changes.
    #[must_use]
    pub fn large_value_changes(&self) -> u64 {
        self.tenants.replicas().map(|replica| replica.table.stats().object_changes).sum()
    }

    /// Forgets a value whose object no daemon has. Nothing happens if the key has a later version by now.
    pub fn handle_lost_content(&mut self, tenant: TenantId, value: &Entry, time: Time) {
        if let Some((tenant, cx)) = self.prepare_change(tenant, time) {
            tenant.replica.table.forget_content(value, cx);
        }
    }

    /// Tells the object engine which objects values have begun or ceased to name, and which belong only to writes that
    /// have lost. Call it after each change, since a value that comes and goes between two calls is not seen.
    pub fn poll_object_events(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        let changes = self.large_value_changes();
        if changes != self.objects.seen_changes {
            self.objects.seen_changes = changes;
            for (id, tenant) in &self.tenants.by_id {
                self.objects.update(*id, tenant.replica.table.objects());
            }
            events = self.objects.take_events();
        }
        let superseded = self.take_superseded_objects();
        if !superseded.is_empty() {
            events.push(Event::Superseded(superseded));
        }
        events
    }

    /// Takes the objects that clients' writes have named since the last call, but that no value names. Those writes
    /// have lost against later versions.
    /// The daemons that keep such an object can stop waiting for its value.
    fn take_superseded_objects(&mut self) -> Vec<(TenantId, ObjectName)> {
        let mut superseded = Vec::new();
        for (id, tenant) in &mut self.tenants.by_id {
            for name in std::mem::take(&mut tenant.replica.written_objects) {
                if !self.objects.contains(*id, name) {
                    superseded.push((*id, name));
                }
            }
        }
        superseded
    }

    /// Returns an event the first time that the daemon has the values of the mesh. Call it about once a second, after
    /// [`Self::poll_object_events`].
    /// From this event on, the object engine knows all objects that values use.
    pub fn poll_loaded(&mut self) -> Option<Event> {
        if self.has_reported_loaded || !self.is_current() {
            return None;
        }
        self.has_reported_loaded = true;
        Some(Event::ValuesLoaded)
    }

    /// Whether any value names an object. The `Daemon` then opens the sessions that carry objects between peers.
    #[must_use]
    pub fn names_objects(&self) -> bool {
        !self.objects.is_empty()
    }

    /// Forgets the values that name these objects, which no daemon has any more.
    ///
    /// A daemon that is not current ignores this, and is told again later. Its values may have been replaced long ago,
    /// in which case their objects were rightly evicted.
    pub fn handle_lost_objects(&mut self, lost: &[Naming], time: Time) {
        if !self.is_current() {
            return;
        }
        for (tenant, entry) in self.objects.values_naming(lost) {
            self.handle_lost_content(tenant, &entry, time);
        }
    }

    /// Whether a value that the token may read names this object. The client may then read the object, even without a
    /// permission for objects.
    #[must_use]
    pub fn shows_object(&self, name: ObjectName, grant: &Grant, id: TenantId) -> bool {
        let Some(tenant) = self.tenants.by_id.get(&id) else { return false };
        let names_it = |entry: &Entry| entry.object_name() == Some(name);
        let may_read =
            |entry: &Entry| entry.key().parse().is_ok_and(|key| grant.permit(Action::Read(&key), id).is_ok());
        tenant.replica.table.objects().any(|entry| names_it(entry) && may_read(entry))
    }

    fn is_current(&self) -> bool {
        self.tenants.replicas().all(Replica::is_current)
    }

    /// Whether the daemon has just started, and is getting the values of its connected peers.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.tenants.replicas().any(Replica::is_loading)
    }

    /// Whether every stored write has its answer, and peers have all values. A draining daemon waits for this.
    #[must_use]
    pub fn has_handed_over(&self) -> bool {
        let is_done = |tenant: &Tenant| {
            tenant.replica.has_handed_over() && !tenant.writers.values().any(Writer::awaits_confirmation)
        };
        self.tenants.by_id.values().all(is_done)
    }

    /// The nominal size of values, reports and the names of copied keys. The limits for values bound it.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.tenants.usage().memory() + self.tenants.copied_name_bytes()
    }

    /// The memory that the same data really takes.
    #[must_use]
    pub fn footprint(&self) -> u64 {
        let tables: u64 = self.tenants.replicas().map(|replica| replica.table.store().footprint()).sum();
        tables + self.tenants.copied_name_bytes()
    }

    /// The bytes of the writes that are not stored yet.
    #[must_use]
    pub fn staged_bytes(&self) -> u64 {
        self.tenants.staged_bytes()
    }

    /// The figures for metrics and `status`.
    #[must_use]
    pub fn stats(&self) -> ValueStats {
        let limits = &self.tenants.limits;
        let mut stats = ValueStats {
            max_keys: limits.max_keys,
            max_bytes: limits.memory_bytes,
            capacity_refusals: self.capacity_refusals,
            is_current: true,
            ..ValueStats::default()
        };
        for tenant in self.tenants.by_id.values() {
            add_tenant(&mut stats, &tenant.replica, limits);
            stats.watchers += tenant.watchers.len() as u64;
        }
        stats
    }
}
