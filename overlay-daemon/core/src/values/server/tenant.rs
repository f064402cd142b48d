//! The values of one tenant, with the streams of its clients. It checks each request against the client's token, and
//! hands it to a writer or to the watchers.
//!
//! This file also passes the numbers of writes between gossip and `freshness::write_counts`.

use std::collections::BTreeMap;

use overlay_protocol::control::MAX_TOPICS;
use overlay_protocol::counts::Serial;
use overlay_protocol::grant::{Action, Grant};
use overlay_protocol::identity::{Incarnation, MAX_TOPIC_BYTES, TenantId, TopicFilter};
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;
use overlay_protocol::time::Millis;
use overlay_protocol::values::model::reports;
use overlay_protocol::values::model::wire::Batch;
use overlay_protocol::values::records::client_record::{CopyProgress, KeyChange, Request, Scope, UpdateHead};
use overlay_protocol::values::records::standing::ClientVersion;
use overlay_protocol::values::records::write_record::Offer;
use overlay_protocol::values::records::write_record::UNCONFIRMED;

use super::watchers::Watchers;
use crate::gossip;
use crate::objects::{Command, StreamId};
use crate::values::replication::admission;
use crate::values::replication::replica::Replica;
use crate::values::storage::table::TableContext;
use crate::values::writes::versioning::Versioning;
use crate::values::writes::write_rights::WriteRights;
use crate::values::writes::writer::{WriteResult, WriteStart, Writer};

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
pub(crate) struct Tenant {
    id: TenantId,
    pub(crate) replica: Replica,
    /// The writes that await their last answer, one for each stream.
    pub(crate) writers: BTreeMap<StreamId, Writer>,
    pub(crate) watchers: Watchers,
    /// The changes of the write counts are numbered. `report_writes` has handled those up to this position.
    reported_position: u64,
}

impl Tenant {
    pub(crate) fn new(id: TenantId, daemon: Incarnation) -> Self {
        let replica = Replica::new(daemon);
        Self { id, replica, writers: BTreeMap::new(), watchers: Watchers::default(), reported_position: 0 }
    }

    /// Opens the stream of a client. Returns the answer to a request that has only one and needs no further frames.
    pub(crate) fn handle_start(
        &mut self,
        request: Request,
        caller: Caller<'_>,
        cx: TableContext<'_>,
        now: Millis,
    ) -> Result<Option<Command>, Refusal> {
        let mut answer = None;
        match request {
            Request::Read { key } => answer = Some(self.read(&TopicFilter::from(&key), caller, cx)?),
            Request::Begin { prefix, at_least } => answer = Some(self.begin_replace(prefix, at_least, caller, cx)?),
            Request::Watch { keys } => self.open_watch(&keys, caller)?,
            Request::Copy => self.open_copy(caller)?,
            Request::Commit { id, scope, receipt } => {
                self.open_writer(WriteStart { id, scope, needs_receipt: receipt }, caller, cx, now)?;
            }
        }
        Ok(answer)
    }

    /// Opens a write. The writer keeps the token's rights, to check each key when it arrives.
    fn open_writer(
        &mut self,
        start: WriteStart,
        caller: Caller<'_>,
        cx: TableContext<'_>,
        now: Millis,
    ) -> Result<(), Refusal> {
        self.permit_write(&start.scope, caller)?;
        let rights = WriteRights { grant: caller.grant.clone(), tenant: self.id };
        let writer = Writer::open(start, rights, &self.replica, cx, now)?;
        self.writers.insert(caller.stream, writer);
        Ok(())
    }

    /// Checks that the token allows an action.
    fn permit(&self, action: Action<'_>, caller: Caller<'_>) -> Result<(), Refusal> {
        caller.grant.require(action, self.id)
    }

    /// Checks the scope of a write. A scope with a prefix needs the right to write the whole prefix. Otherwise the keys
    /// are not known yet, so the right to write any key (`WriteSome`) is enough for now.
    fn permit_write(&self, scope: &Scope, caller: Caller<'_>) -> Result<(), Refusal> {
        // A scope that replaces or deletes a prefix must name a real prefix.
        if let Some(prefix) = scope.replaced_prefix()
            && (prefix.prefix().is_none() || prefix.as_str().len() > MAX_TOPIC_BYTES)
        {
            return Err(NO_PREFIX.into());
        }
        self.permit(scope.prefix().map_or(Action::WriteSome, Action::Write), caller)
    }

    /// Answers a read with the key's entry, if there is one. Like a watch or a copy, a read is not admitted until the
    /// daemon has loaded the values of its peers.
    fn read(&self, key: &TopicFilter, caller: Caller<'_>, cx: TableContext<'_>) -> Result<Command, Refusal> {
        self.permit(Action::Read(key), caller)?;
        admission::admit_read(&self.replica)?;
        let table = &self.replica.table;
        let mut batch = Batch::default();
        if let Some(entry) = table.store().get(key.as_str().as_bytes())
            && !reports::is_hidden(entry, caller.grant.readable())
        {
            batch.push(entry);
        }
        let standing = self.replica.standing(cx.limits);
        let standing = standing.for_client(std::slice::from_ref(key), table.lost(), caller.version);
        let head = UpdateHead { is_drained: true, standing: Some(&standing), progress: CopyProgress::default() };
        Ok(Command::Finish(caller.stream, head.encode(batch)))
    }

    fn open_watch(&mut self, keys: &[TopicFilter], caller: Caller<'_>) -> Result<(), Refusal> {
        if keys.is_empty() || keys.len() > MAX_TOPICS {
            return Err(NO_KEYS.into());
        }
        for filter in keys {
            self.permit(Action::Read(filter), caller)?;
        }
        admission::admit_read(&self.replica)?;
        self.watchers.add_watch(caller.stream, keys, caller.version, caller.grant, &self.replica.table);
        Ok(())
    }

    /// Opens a copy, which has no keys yet. The right to read any key (`ReadSome`) is therefore enough. The copy keeps
    /// the token's rights, so that `change_keys` can check each key that is added.
    fn open_copy(&mut self, caller: Caller<'_>) -> Result<(), Refusal> {
        self.permit(Action::ReadSome, caller)?;
        admission::admit_read(&self.replica)?;
        self.watchers.add_copy(caller.stream, caller.grant.clone(), &self.replica.table);
        Ok(())
    }

    /// Adds and removes keys of a copy, and does nothing if the stream is no copy. The daemon stores the names of those
    /// keys, and they may take `spare_bytes` more than they do now.
    pub(crate) fn change_keys(
        &mut self,
        stream: StreamId,
        change: &KeyChange,
        spare_bytes: u64,
    ) -> Result<(), Refusal> {
        let Some(grant) = self.watchers.grant_of_copy(stream) else { return Ok(()) };
        for filter in &change.added {
            grant.require(Action::Read(filter), self.id)?;
        }
        Ok(self.watchers.handle_change(stream, change, spare_bytes, &self.replica.table)?)
    }

    /// Answers `Begin` with the clock for a replace of `prefix`. The client asks before it reads its input, so that its
    /// values lose to whatever is written during that reading. `at_least` is the lowest clock that the client wants.
    fn begin_replace(
        &mut self,
        prefix: TopicFilter,
        at_least: u64,
        caller: Caller<'_>,
        cx: TableContext<'_>,
    ) -> Result<Command, Refusal> {
        let scope = Scope::Replace(prefix.clone());
        self.permit_write(&scope, caller)?;
        admission::admit_write(&self.replica)?;
        let begun = Versioning { table: &self.replica.table, cx }.begin_replace(&prefix, at_least);
        // The note keeps later tombstones under the prefix from being purged. Without those tombstones, the replace
        // would bring deleted keys back.
        if let Some(note) = begun.note {
            self.replica.table.add_note(note, cx);
        }
        Ok(Command::Finish(caller.stream, Offer { clock: begun.clock, now_ms: cx.now_ms }.encode()))
    }

    /// Tells gossip which writes of other origins have arrived, so that gossip announces them.
    ///
    /// That must happen before this daemon confirms a write to its origin. The origin may fail after it has answered
    /// its client, and other daemons must then hear of the write from this daemon. This daemon's own writes are
    /// announced by `answer_writers`.
    pub(crate) fn report_writes(&mut self, gossip: &mut gossip::Engine, now: Millis) {
        let own_origin = self.replica.origin();
        let write_counts = &mut self.replica.write_counts;
        let changed = write_counts.after(self.reported_position).map(|(_, write)| write);
        let of_others: Vec<Serial> = changed.filter(|write| write.origin != own_origin).collect();
        self.reported_position = write_counts.head();
        for write in of_others {
            let is_origin_known = gossip.vouch_for_write(self.id, write, now);
            if !is_origin_known {
                write_counts.handle_unknown_origin(write.origin);
            }
        }
    }

    /// Gives the write counts each origin's latest announced write, so that they can detect missing writes. The number
    /// is None if gossip has forgotten the origin.
    pub(crate) fn take_announcements(&mut self, gossip: &mut gossip::Engine) {
        for (origin, number) in gossip.take_writes(self.id) {
            match number {
                Some(number) => self.replica.write_counts.handle_announcement(Serial { origin, number }),
                None => self.replica.write_counts.handle_unknown_origin(origin),
            }
        }
    }

    /// Answers and removes the writers whose entries are confirmed, or were not confirmed in time.
    pub(crate) fn answer_writers(&mut self, gossip: &mut gossip::Engine, commands: &mut Vec<Command>, now: Millis) {
        let mut answered = Vec::new();
        for (stream, writer) in &self.writers {
            match writer.result(&self.replica, now) {
                Some(WriteResult::Confirmed { write, answer }) => {
                    // The client is told that the write has succeeded, so gossip must announce the write.
                    gossip.vouch_for_write(self.id, write, now);
                    commands.push(Command::Finish(*stream, answer));
                }
                Some(WriteResult::Unconfirmed) => commands.push(Command::Reject(*stream, UNCONFIRMED, String::new())),
                None => continue,
            }
            answered.push(*stream);
        }
        for stream in answered {
            self.writers.remove(&stream);
        }
    }
}
