//! The values of each tenant with the streams of its clients, and the limits that all tenants share.

use std::collections::BTreeMap;

use super::capacity::{self, Usage};
use super::client_record::{ClientVersion, CopyProgress, KeyChange, Request, Scope, Update};
use super::replica::Replica;
use super::table::Rules;
use super::versioning::Versioning;
use super::watcher::Watchers;
use super::wire::Batch;
use super::write_record::Offer;
use super::writer::{Opening, Protocol, Writer};
use crate::config::ValueLimits;
use crate::control::MAX_TOPICS;
use crate::counts::Serial;
use crate::gossip;
use crate::grant::{Action, Grant};
use crate::identity::{Incarnation, MAX_TOPIC_BYTES, TenantId, TopicFilter};
use crate::status::{Refusal, Rejection, Status};
use crate::time::Millis;
use crate::transfer::{Command, StreamId};

const NO_KEYS: Rejection = Rejection::new(Status::BadRequest, "a watch has 1 to 64 keys or prefixes");
const NO_PREFIX: Rejection =
    Rejection::new(Status::BadRequest, "a prefix has at most 254 bytes and ends with '*', such as flags/*");

/// Who opens a stream.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The new stream.
    pub stream: StreamId,
    /// What its token allows.
    pub grant: &'a Grant,
    /// What the client understands.
    pub version: ClientVersion,
}

#[derive(Debug)]
pub(super) struct Tenant {
    id: TenantId,
    pub(super) replica: Replica,
    pub(super) writers: BTreeMap<StreamId, Writer>,
    pub(super) watchers: Watchers,
    /// The position in the tally up to which gossip was told.
    vouched: u64,
}

impl Tenant {
    /// Opens the stream of a client. Returns its answer, if that is the only one.
    pub(super) fn handle_start(
        &mut self,
        request: Request,
        caller: Caller<'_>,
        rules: Rules<'_>,
        now: Millis,
    ) -> Result<Option<Command>, Rejection> {
        let opening = match request {
            Request::Read { key } => return self.read(&TopicFilter::from(&key), caller, rules).map(Some),
            Request::Watch { keys } => return self.watch(&keys, caller).map(|()| None),
            Request::Copy => return self.copy(caller).map(|()| None),
            Request::Begin { prefix, at_least } => return self.begin(prefix, at_least, caller, rules).map(Some),
            Request::Write { id, complete } => {
                Opening { id, scope: complete.map_or(Scope::Keys, Scope::Complete), protocol: Protocol::Legacy }
            }
            Request::Commit { id, scope, receipt } => {
                Opening { id, scope, protocol: Protocol::Committed { needs_receipt: receipt } }
            }
        };
        self.permit_write(&opening.scope, caller)?;
        let writer = Writer::open(opening, caller.grant.clone(), self.id, &self.replica, rules, now)?;
        self.writers.insert(caller.stream, writer);
        Ok(None)
    }

    fn permit(&self, action: Action<'_>, caller: Caller<'_>) -> Result<(), Rejection> {
        caller.grant.permit(action, self.id).map_err(|refusal| self.replica.explain(refusal))
    }

    fn permit_write(&self, scope: &Scope, caller: Caller<'_>) -> Result<(), Rejection> {
        if let Scope::Replace(prefix) | Scope::Delete(prefix) = scope
            && (prefix.prefix().is_none() || prefix.as_str().len() > MAX_TOPIC_BYTES)
        {
            return Err(NO_PREFIX);
        }
        self.permit(scope.prefix().map_or(Action::WriteSome, Action::Write), caller)
    }

    fn read(&self, key: &TopicFilter, caller: Caller<'_>, rules: Rules<'_>) -> Result<Command, Rejection> {
        self.permit(Action::Read(key), caller)?;
        self.replica.admit_read()?;
        let table = &self.replica.table;
        let mut batch = Batch::default();
        if let Some(entry) = table.store().get(key.as_str().as_bytes()) {
            batch.push(entry);
        }
        let standing = self.replica.standing(rules.limits);
        let standing = standing.for_client(std::slice::from_ref(key), table.lost(), caller.version);
        Ok(Command::Finish(caller.stream, Update::encode(true, Some(&standing), CopyProgress::default(), batch)))
    }

    fn watch(&mut self, keys: &[TopicFilter], caller: Caller<'_>) -> Result<(), Rejection> {
        if keys.is_empty() || keys.len() > MAX_TOPICS {
            return Err(NO_KEYS);
        }
        for filter in keys {
            self.permit(Action::Read(filter), caller)?;
        }
        self.replica.admit_read()?;
        self.watchers.add(caller.stream, keys, caller.version, &self.replica.table);
        Ok(())
    }

    fn copy(&mut self, caller: Caller<'_>) -> Result<(), Rejection> {
        self.permit(Action::ReadSome, caller)?;
        self.replica.admit_read()?;
        self.watchers.add_copy(caller.stream, caller.grant.clone(), &self.replica.table);
        Ok(())
    }

    /// Changes the keys of a copy, whose names may take `room` more bytes.
    pub(super) fn change_keys(&mut self, stream: StreamId, change: &KeyChange, room: u64) -> Result<(), Rejection> {
        let Some(grant) = self.watchers.grant_of_copy(stream) else { return Ok(()) };
        for filter in &change.added {
            grant.permit(Action::Read(filter), self.id)?;
        }
        self.watchers.handle_change(stream, change, room, &self.replica.table)
    }

    fn begin(
        &mut self,
        prefix: TopicFilter,
        at_least: u64,
        caller: Caller<'_>,
        rules: Rules<'_>,
    ) -> Result<Command, Rejection> {
        let scope = Scope::Replace(prefix.clone());
        self.permit_write(&scope, caller)?;
        self.replica.admit_write(&scope)?;
        let (clock, note) = Versioning { table: &self.replica.table, rules }.begin(&prefix, at_least);
        if let Some(note) = note {
            self.replica.table.add_note(note, rules);
        }
        Ok(Command::Finish(caller.stream, Offer { clock, now_ms: rules.now_ms }.encode()))
    }

    /// Tells gossip the writes of others before this daemon confirms them, and takes those that gossip has heard of.
    pub(super) fn exchange_writes(&mut self, gossip: &mut gossip::Engine, now: Millis) {
        let daemon = self.replica.origin();
        let tally = &mut self.replica.tally;
        let raised = tally.after(std::mem::replace(&mut self.vouched, tally.head())).map(|(_, write)| write);
        for write in raised.filter(|write| write.origin != daemon).collect::<Vec<_>>() {
            if !gossip.vouch_for_write(self.id, write, now) {
                tally.set_aside(write.origin);
            }
        }
        for (origin, number) in gossip.take_writes(self.id) {
            match number {
                Some(number) => tally.hear(Serial { origin, number }),
                None => tally.set_aside(origin),
            }
        }
    }

    /// Answers the writers whose entries are confirmed, or were not in time.
    pub(super) fn answer_writers(&mut self, gossip: &mut gossip::Engine, commands: &mut Vec<Command>, now: Millis) {
        self.writers.retain(|stream, writer| {
            let Some(answer) = writer.poll_answer(&self.replica, now) else { return true };
            commands.push(match answer {
                Ok((write, payload)) => {
                    gossip.vouch_for_write(self.id, write, now);
                    Command::Finish(*stream, payload)
                }
                Err(rejection) => Command::Reject(*stream, rejection, String::new()),
            });
            false
        });
    }
}

#[derive(Debug)]
pub(super) struct Tenants {
    pub(super) limits: ValueLimits,
    pub(super) by_id: BTreeMap<TenantId, Tenant>,
}

impl Tenants {
    pub(super) fn new(daemon: Incarnation, limits: ValueLimits, ids: &[TenantId]) -> Self {
        let tenant = |id: TenantId| Tenant {
            id,
            replica: Replica::new(daemon),
            writers: BTreeMap::new(),
            watchers: Watchers::default(),
            vouched: 0,
        };
        Self { limits, by_id: ids.iter().map(|id| (*id, tenant(*id))).collect() }
    }

    pub(super) fn ids(&self) -> Vec<TenantId> {
        self.by_id.keys().copied().collect()
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.by_id.values().map(|tenant| &tenant.replica)
    }

    pub(super) fn usage(&self) -> Usage {
        self.replicas().fold(Usage::default(), |sum, replica| sum + replica.table.usage())
    }

    /// The bytes that writers have received and not stored.
    pub(super) fn staged_bytes(&self) -> u64 {
        self.by_id.values().flat_map(|tenant| tenant.writers.values()).map(Writer::staged_bytes).sum()
    }

    /// The bytes for the names of the keys that clients copy.
    pub(super) fn copied_bytes(&self) -> u64 {
        self.by_id.values().map(|tenant| tenant.watchers.bytes()).sum()
    }

    /// A tenant that is about to change, and the rules for that.
    pub(super) fn with_rules(&mut self, id: TenantId, now: Millis) -> Option<(&mut Tenant, Rules<'_>)> {
        let all = self.usage();
        let tenant = self.by_id.get_mut(&id)?;
        let others = all.beyond(tenant.replica.table.usage());
        let rules = Rules { limits: &self.limits, others, now_ms: tenant.replica.clock().mesh_ms(now) };
        Some((tenant, rules))
    }

    fn tombstones(&self) -> Usage {
        self.replicas().fold(Usage::default(), |sum, replica| sum + replica.table.tombstones())
    }

    /// Begins a purge that frees `lack`, unless one is under way. The tombstones of every tenant count, since all share the
    /// limits.
    ///
    /// # Errors
    /// No purge can free that much now.
    pub(super) fn make_room(&mut self, lack: Usage, now: Millis) -> Result<(), Refusal> {
        if !lack.beyond(self.tombstones()).is_zero() {
            return Err(capacity::no_room(lack, &self.limits, ""));
        }
        if self.replicas().any(Replica::awaits_purge) {
            return Ok(());
        }
        let willing = self.replicas().filter(|replica| replica.can_purge());
        let spare = willing.flat_map(|replica| replica.table.spare_tombstones(replica.clock().mesh_ms(now)));
        let Some(watermark) = capacity::choose_tombstones(spare.collect(), lack, &self.limits) else {
            let is_whole = self.replicas().all(Replica::can_purge);
            let remark = if is_whole { capacity::KEPT_FOR_REPLACE } else { capacity::KEPT_FOR_DAEMONS };
            return Err(capacity::no_room(lack, &self.limits, remark));
        };
        for id in self.ids() {
            let Some((tenant, rules)) = self.with_rules(id, now) else { continue };
            if tenant.replica.can_purge() && !tenant.replica.table.tombstones().is_zero() {
                tenant.replica.request_purge(watermark, rules);
            }
        }
        Ok(())
    }

    /// Purges what a replace has left above the limits, so that the writes of other daemons stay below the hard cap.
    pub(super) fn purge_excess(&mut self, now: Millis) {
        let excess = self.usage().beyond(Usage::limit(&self.limits));
        let purgeable = excess.beyond(excess.beyond(self.tombstones()));
        if !purgeable.is_zero() {
            // If that can't be done now, the next write that lacks room tries again.
            let _ = self.make_room(purgeable, now);
        }
    }
}
