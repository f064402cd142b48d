//! The values of all tenants of a daemon, and the streams of its clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client_record::{Request, Standing, Update};
use super::entry::Entry;
use super::objects::Leases;
use super::peer_record::PeerRecord;
use super::replica::{Replica, unavailable};
use super::table::{Rules, Usage};
use super::watcher::Watcher;
use super::wire::Batch;
use super::writer::Writer;
use crate::config::ValueLimits;
use crate::control::MAX_TOPICS;
use crate::counts::Serial;
use crate::gossip::{self, LinkId, LinkOutboxes};
use crate::grant::{Action, Grant};
use crate::identity::{Incarnation, TenantId, TopicFilter};
use crate::status::{Refusal, Rejection, Status};
use crate::time::{Millis, Time};
use crate::transfer::{Command, StreamId};

const TOO_SLOW: Rejection = unavailable("the watcher has read too slowly, and may have missed a deletion");

/// How the engine reaches peers and clients.
pub trait Outboxes: LinkOutboxes {
    /// Whether a watcher may be sent another update.
    fn has_room(&self, stream: StreamId) -> bool;
    /// Queues an update.
    fn send_update(&mut self, stream: StreamId, payload: Bytes);
}

/// What metrics and `status` say about values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the help texts of the metrics describe them")]
pub struct ValueStats {
    pub values: u64,
    pub tombstones: u64,
    pub without_source: u64,
    pub lost_contents: u64,
    pub max_keys: u64,
    pub bytes: u64,
    pub tombstone_bytes: u64,
    pub max_bytes: u64,
    pub watchers: u64,
    pub writes: u64,
    pub returned: u64,
    pub losses: u64,
    pub capacity_refusals: u64,
    pub remembers_since_ms: u64,
    pub differing_peers: u64,
    pub unknown_sources: u64,
    pub is_current: bool,
    pub is_full: bool,
    pub has_wrong_clock: bool,
}

#[derive(Debug)]
struct Tenant {
    replica: Replica,
    writers: BTreeMap<StreamId, Writer>,
    watchers: BTreeMap<StreamId, Watcher>,
    /// The last standing that watchers were to be told, and how many there have been.
    standing: (u64, Option<Standing>),
    /// The head up to which all watchers were served. None if one may lack something.
    served: Option<u64>,
    /// The position in the tally up to which gossip was told.
    vouched: u64,
}

/// The values of a daemon. Call [`Self::flush`] before the outboxes are emptied, and then carry out
/// [`Self::take_commands`].
#[derive(Debug)]
pub struct Engine {
    daemon: Incarnation,
    limits: ValueLimits,
    tenants: BTreeMap<TenantId, Tenant>,
    commands: Vec<Command>,
    /// Something has changed since the last flush.
    has_news: bool,
    /// The last flush has met a full outbox.
    is_blocked: bool,
    /// Until the first tick, the time of day is not known.
    has_ticked: bool,
    pub(super) leases: Leases,
    writes: u64,
}

impl Engine {
    /// An engine without values, for the process `daemon`.
    #[must_use]
    pub fn new(daemon: Incarnation, limits: ValueLimits, tenants: &[TenantId]) -> Self {
        let tenant = |id: &TenantId| {
            let (writers, watchers) = (BTreeMap::new(), BTreeMap::new());
            (*id, Tenant { replica: Replica::new(), writers, watchers, standing: (0, None), served: None, vouched: 0 })
        };
        let (tenants, commands) = (tenants.iter().map(tenant).collect(), Vec::new());
        Self {
            daemon,
            limits,
            tenants,
            commands,
            has_news: false,
            is_blocked: false,
            has_ticked: false,
            leases: Leases::default(),
            writes: 0,
        }
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.tenants.values().map(|tenant| &tenant.replica)
    }

    fn usage(&self) -> Usage {
        let add = |sum: Usage, own: Usage| Usage { keys: sum.keys + own.keys, bytes: sum.bytes + own.bytes };
        self.replicas().map(|replica| replica.table.usage()).fold(Usage::default(), add)
    }

    /// A tenant that is about to change, and the rules for that.
    fn change(&mut self, id: TenantId, time: Time) -> Option<(&mut Tenant, Rules<'_>)> {
        let (all, tenant) = (self.usage(), self.tenants.get_mut(&id)?);
        self.has_news = true;
        tenant.replica.handle_time(time);
        let own = tenant.replica.table.usage();
        let others = Usage { keys: all.keys - own.keys, bytes: all.bytes - own.bytes };
        let rules = Rules { limits: &self.limits, others, now_ms: tenant.replica.clock().mesh_ms(time.now) };
        Some((tenant, rules))
    }

    /// Applies other limits. Nothing is evicted for them.
    pub fn handle_limits(&mut self, limits: ValueLimits) {
        (self.limits, self.has_news) = (limits, true);
        self.tenants.values_mut().for_each(|tenant| tenant.replica.table.handle_limits());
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
        self.change(tenant, time).into_iter().for_each(|(tenant, _)| tenant.replica.handle_stream_up(link));
    }

    /// The session with a peer has ended.
    pub fn handle_link_down(&mut self, link: LinkId) {
        self.has_news = true;
        self.tenants.values_mut().for_each(|tenant| tenant.replica.handle_link_down(link));
    }

    /// Handles a record of a peer. Returns false if it is not well-formed.
    pub fn handle_record(&mut self, link: LinkId, tenant: TenantId, payload: &[u8], time: Time) -> bool {
        let Some((record, (tenant, rules))) = PeerRecord::decode(payload).zip(self.change(tenant, time)) else {
            return false;
        };
        tenant.replica.handle_record(link, record, rules, time.now);
        true
    }

    /// Opens the stream of a client.
    ///
    /// # Errors
    /// The token does not allow it, or the daemon can't serve it now.
    pub fn handle_start(
        &mut self,
        (stream, id): (StreamId, TenantId),
        request: Request,
        grant: &Grant,
        time: Time,
    ) -> Result<(), Rejection> {
        let (tenant, rules) = self.change(id, time).ok_or(Rejection::new(Status::Forbidden, "no such tenant"))?;
        let (replica, store) = (&tenant.replica, tenant.replica.table.store());
        let permit = |action: Action<'_>| grant.permit(action, id).map_err(|refusal| replica.explain(refusal));
        match request {
            Request::Read { key } => {
                let keys = [TopicFilter::from(&key)];
                permit(Action::Read(&keys[0]))?;
                replica.admit_read()?;
                let (mut batch, standing) = (Batch::default(), replica.standing(rules.limits).concerning(&keys));
                store.get(key.as_str().as_bytes()).map(|entry| batch.push(entry));
                self.commands.push(Command::Finish(stream, Update::encode(true, Some(&standing), batch)));
            }
            Request::Watch { keys } => {
                if keys.is_empty() || keys.len() > MAX_TOPICS {
                    return Err(Rejection::new(Status::BadRequest, "a watch has 1 to 64 keys or prefixes"));
                }
                keys.iter().try_for_each(|keys| permit(Action::Read(keys)))?;
                replica.admit_read()?;
                tenant.watchers.insert(stream, Watcher::new(&keys, store));
                tenant.served = None;
            }
            Request::Write { id: request, complete } => {
                permit(complete.as_ref().map_or(Action::WriteSome, Action::Write))?;
                tenant.writers.insert(stream, Writer::open(grant.clone(), (request, complete), replica, rules)?);
            }
        }
        Ok(())
    }

    /// Handles a further frame of a client's stream.
    pub fn handle_request(&mut self, (stream, id): (StreamId, TenantId), payload: &[u8], time: Time) {
        let daemon = self.daemon;
        let Some((Tenant { replica, writers, .. }, rules)) = self.change(id, time) else { return };
        let handled = match writers.get_mut(&stream) {
            None => Err(Rejection::new(Status::BadRequest, "only a write takes further frames").into()),
            Some(writer) if payload.is_empty() => {
                writer.handle_end(daemon, replica, rules, time.now).map(|()| (0, None))
            }
            Some(writer) => writer.handle_batch((id, payload), replica, rules),
        };
        match handled {
            Ok((writes, stamps)) => {
                self.writes += writes;
                self.commands.extend(stamps.map(|stamps| Command::Send(stream, stamps)));
            }
            Err(Refusal(rejection, detail)) => self.commands.push(Command::Reject(stream, rejection, detail)),
        }
    }

    /// The stream of a client has ended.
    pub fn handle_closed(&mut self, stream: StreamId, tenant: TenantId) {
        if let Some(tenant) = self.tenants.get_mut(&tenant) {
            tenant.writers.remove(&stream);
            tenant.watchers.remove(&stream);
        }
    }

    /// The daemon is about to stop. Watchers are ended with `rejection`.
    pub fn handle_drain(&mut self, rejection: &Rejection) {
        self.has_news = true;
        for tenant in self.tenants.values_mut() {
            tenant.replica.handle_drain();
            let watchers = std::mem::take(&mut tenant.watchers).into_keys();
            self.commands.extend(watchers.map(|stream| Command::Reject(stream, rejection.clone(), String::new())));
        }
    }

    /// Does what is due, about once a second.
    pub fn tick(&mut self, time: Time) {
        for id in self.tenants.keys().copied().collect::<Vec<_>>() {
            self.change(id, time).into_iter().for_each(|(tenant, rules)| tenant.replica.tick(rules, time.now));
        }
        self.has_ticked = true;
    }

    /// Nothing is sent until the first tick.
    #[must_use]
    pub fn has_ticked(&self) -> bool {
        self.has_ticked
    }

    /// Sends what peers and watchers lack, and answers the writers that wait no longer.
    pub fn flush(&mut self, gossip: &mut gossip::Engine, now: Millis, out: &mut impl Outboxes) {
        if !self.has_ticked() || !std::mem::take(&mut self.has_news) {
            return;
        }
        self.is_blocked = false;
        for (id, tenant) in &mut self.tenants {
            tenant.exchange_writes(self.daemon, (*id, gossip), now);
            tenant.replica.review(gossip.situation(*id, out), |origin| gossip.reaches(*id, origin), now);
            self.is_blocked |= !tenant.replica.flush(*id, now, out);
            self.is_blocked |= !tenant.serve_watchers(&self.limits, &mut self.commands, out);
            tenant.writers.retain(|stream, writer| {
                let Some(answer) = writer.poll_answer(&tenant.replica, now) else { return true };
                self.commands.push(match answer {
                    Ok((write, stamps)) => {
                        gossip.vouch_for_write(*id, write, now);
                        Command::Finish(*stream, stamps)
                    }
                    Err(rejection) => Command::Reject(*stream, rejection, String::new()),
                });
                false
            });
        }
    }

    /// What is to be done on the streams of clients.
    pub fn take_commands(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.commands)
    }

    /// The values whose content is an object.
    pub fn large_values(&self) -> impl Iterator<Item = (TenantId, &Entry)> {
        self.tenants.iter().flat_map(|(id, tenant)| tenant.replica.table.objects().map(|entry| (*id, entry)))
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

    /// Whether the daemon has just started, and is getting the values of its connected peers.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.replicas().any(Replica::is_loading)
    }

    /// Whether every write has its answer, and peers have all values.
    #[must_use]
    pub fn has_handed_over(&self) -> bool {
        self.tenants.values().all(|it| it.replica.has_handed_over() && !it.writers.values().any(Writer::is_waiting))
    }

    /// The bytes that values take.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.usage().bytes
    }

    /// The present figures.
    #[must_use]
    pub fn stats(&self) -> ValueStats {
        let (max_keys, max_bytes) = (self.limits.max_keys, self.limits.memory_bytes);
        let mut stats =
            ValueStats { max_keys, max_bytes, writes: self.writes, is_current: true, ..ValueStats::default() };
        for Tenant { replica, watchers, .. } in self.tenants.values() {
            let (counts, standing) = (replica.table.counts(), replica.standing(&self.limits));
            stats.values += counts.values;
            stats.tombstones += counts.tombstones;
            stats.tombstone_bytes += counts.tombstone_bytes;
            stats.capacity_refusals += counts.capacity_refusals;
            let store = replica.table.store();
            let sourced = self.limits.sources.iter().flat_map(|source| store.matching(source));
            stats.without_source += counts.values - sourced.filter(|entry| !entry.is_tombstone()).count() as u64;
            if replica.admit_read().is_ok() {
                stats.remembers_since_ms = stats.remembers_since_ms.max(standing.horizon.remembers_since_ms());
            }
            stats.returned += counts.returned;
            stats.losses += replica.losses();
            stats.bytes += replica.table.usage().bytes;
            stats.watchers += watchers.len() as u64;
            stats.differing_peers += replica.differing_peers();
            stats.unknown_sources += standing.sources.iter().filter(|source| source.filled_ms.is_none()).count() as u64;
            stats.is_current &= standing.doubt.is_none();
            stats.is_full |= standing.is_full;
            stats.has_wrong_clock |= replica.clock().is_far();
        }
        stats
    }
}

impl Tenant {
    /// Tells gossip the writes of others before this `daemon` confirms them, and takes those that gossip has heard of.
    fn exchange_writes(&mut self, daemon: Incarnation, (id, gossip): (TenantId, &mut gossip::Engine), now: Millis) {
        let tally = &mut self.replica.tally;
        let raised = tally.after(std::mem::replace(&mut self.vouched, tally.head())).map(|(_, write)| write);
        for write in raised.filter(|write| write.origin != daemon).collect::<Vec<_>>() {
            if !gossip.vouch_for_write(id, write, now) {
                tally.set_aside(write.origin);
            }
        }
        for (origin, number) in gossip.take_writes(id) {
            match number {
                Some(number) => tally.hear(Serial { origin, number }),
                None => tally.set_aside(origin),
            }
        }
    }

    /// Returns false if a watcher had no room for everything.
    fn serve_watchers(&mut self, limits: &ValueLimits, commands: &mut Vec<Command>, out: &mut impl Outboxes) -> bool {
        if self.watchers.is_empty() {
            return true;
        }
        let (store, standing) = (self.replica.table.store(), self.replica.standing(limits));
        if self.standing.1.as_ref() != Some(&standing) {
            (self.standing, self.served) = ((self.standing.0 + 1, Some(standing.clone())), None);
        }
        if self.served.replace(store.head()) == Some(store.head()) {
            return true;
        }
        self.watchers.retain(|stream, watcher| {
            if watcher.has_missed(store) {
                commands.push(Command::Reject(*stream, TOO_SLOW, String::new()));
                return false;
            }
            while out.has_room(*stream) {
                let Some(update) = watcher.poll(store, (self.standing.0, &standing)) else { return true };
                out.send_update(*stream, update);
            }
            self.served = None;
            true
        });
        self.served.is_some()
    }
}
