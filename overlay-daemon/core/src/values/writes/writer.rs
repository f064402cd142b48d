//! The daemon's side of one write, from its START to its last answer.
//!
//! A write must be stored as a whole, and may be answered only when a second daemon has it. So a writer collects the
//! client's batches, stores them when the commit comes, and then waits for a peer's confirmation. If the write needs a
//! purge first, it waits for that in between.
//!
//! The engine in `server/` owns the writers, and carries out each `WriterEffect`. `admit_write` checks that the replica
//! can store a write and have it confirmed. It runs at the START, at each batch and at the commit, because that can
//! change meanwhile.

use bytes::Bytes;
use overlay_protocol::counts::Serial;
use overlay_protocol::limits::CONFIRM_MS;
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::{Setting, Status};
use overlay_protocol::time::Millis;
use overlay_protocol::values::model::entry::{Entry, MAX_CONTENT_BYTES};
use overlay_protocol::values::model::reports;
use overlay_protocol::values::model::wire::Batch;
use overlay_protocol::values::records::client_record::Scope;
use overlay_protocol::values::records::write_record::{Accepted, Commit};

use super::commit::{self, Committed};
use super::stage::StagedWrite;
use super::write_rights::{MALFORMED, WriteRights};
use crate::values::replication::admission;
use crate::values::replication::purging;
use crate::values::replication::replica::Replica;
use crate::values::storage::capacity::{self, Usage};
use crate::values::storage::table::TableContext;

/// How long a write waits for a purge. Together with [`CONFIRM_MS`], that is less than a client waits for its answer.
const PURGE_WAIT_MS: u64 = 1_000;
/// A client that sends nothing for this long loses the entries that it has sent and not committed. A writer that holds
/// no such entries does not time out.
const STALL_MS: u64 = 60_000;
/// A write with more bytes than this is refused if other staged writes have even more, and all don't fit together.
const LARGE_WRITE_BYTES: u64 = 2 * MAX_CONTENT_BYTES as u64;

const NO_SOURCE: Rejection =
    Rejection::new(Status::BadRequest, "only a prefix in values.sources can be marked as complete");
/// The refusal of a fill whose prefix has become unknown again. It is not a 503, since the client must not send the
/// same keys again. The mesh may have lost a key that was set after the source read them.
const INTERRUPTED: Rejection = Rejection::new(
    Status::BadRequest,
    "the prefix became unknown again while it was being filled: read the source once more, and fill with that",
);
const STALLED: Rejection = Rejection::unavailable("the client has not gone on with its write for a minute");
const BUSY: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "other large writes take the daemon's memory for now: raise values.memory",
    500,
)
.capped_by(Setting::ValueBytes);
const PURGING: Rejection =
    Rejection::retry_after(Status::QuotaExhausted, "the daemons are still agreeing to purge tombstones for room", 200);

/// What a client has asked for in its START.
#[derive(Debug)]
pub(crate) struct WriteStart {
    /// A random number, which stays the same if the client repeats the request.
    pub(crate) id: u64,
    pub(crate) scope: Scope,
    pub(crate) needs_receipt: bool,
}

/// What the engine must do for a writer.
#[derive(Debug)]
pub(crate) enum WriterEffect {
    /// Send this answer, which is not the last.
    Send(Bytes),
    /// Entries were stored.
    Stored,
    /// Purge tombstones that take this much, and then call `resume`.
    NeedsRoom(Usage),
    /// Refuse the write, which exceeds the daemon's whole memory for values by this much.
    TooLarge(Usage),
    None,
}

/// The last answer to a write.
#[derive(Debug)]
pub(crate) enum WriteResult {
    /// A peer has the write. Gossip announces its number `write`, so that other daemons can tell if they lack it.
    Confirmed { write: Serial, answer: Bytes },
    /// The write is stored here, but no peer has confirmed it in time.
    Unconfirmed,
}

#[derive(Debug)]
enum Phase {
    /// The client is sending batches, or has yet to commit. Each frame moves the deadline.
    Receiving { deadline: Millis },
    /// The commit is decided again when the purge has ended.
    AwaitingPurge { commit: Commit, deadline: Millis },
    /// The write is stored, and a peer must acknowledge `position`. That is the total position just after the write.
    AwaitingConfirmation { write: Serial, position: u64, answer: Accepted, deadline: Millis },
}

#[derive(Debug)]
pub(crate) struct Writer {
    rights: WriteRights,
    staged: StagedWrite,
    phase: Phase,
}

/// For a fill, the time until which the keys of its prefix are stale, so that the fill deletes those that it leaves
/// out. It is when the mesh last lost a part of the prefix, or 0 if the prefix is complete. It is 0 for any other
/// write.
fn stale_ms(scope: &Scope, replica: &Replica) -> u64 {
    match scope {
        Scope::Complete(source) => replica.table.fill(source).stale_ms(),
        Scope::Keys | Scope::Replace(_) | Scope::Delete(_) => 0,
    }
}

impl Writer {
    pub(crate) fn open(
        start: WriteStart,
        rights: WriteRights,
        replica: &Replica,
        cx: TableContext<'_>,
        now: Millis,
    ) -> Result<Self, Rejection> {
        let WriteStart { id, scope, needs_receipt } = start;
        if let Scope::Complete(prefix) = &scope
            && !cx.limits.source_prefixes().any(|source| source == prefix)
        {
            return Err(NO_SOURCE);
        }
        admission::admit_write(replica)?;
        let stale_ms = stale_ms(&scope, replica);
        let mut staged = StagedWrite::new(id, scope, stale_ms);
        staged.needs_receipt = needs_receipt;
        let phase = Phase::Receiving { deadline: now.after(STALL_MS) };
        Ok(Self { rights, staged, phase })
    }

    /// The bytes of the entries that this writer has received and not stored.
    pub(crate) fn staged_bytes(&self) -> u64 {
        self.staged.usage().memory()
    }

    /// Handles a frame of the client. `all_staged_bytes` is the sum over all writers of the daemon, with this one.
    pub(crate) fn handle_frame(
        &mut self,
        payload: &[u8],
        all_staged_bytes: u64,
        replica: &mut Replica,
        cx: TableContext<'_>,
        now: Millis,
    ) -> Result<WriterEffect, Refusal> {
        // After its commit, a client must wait for the answer.
        let Phase::Receiving { deadline } = &mut self.phase else { return Err(MALFORMED.into()) };
        *deadline = now.after(STALL_MS);
        match Commit::decode(payload) {
            Some(commit) => self.commit(commit, now.after(PURGE_WAIT_MS), replica, cx, now),
            None => self.stage_batch(payload, all_staged_bytes, replica, cx),
        }
    }

    /// Decodes a batch, and checks that the client may write each of its entries now.
    fn read_batch(&self, payload: &[u8], replica: &Replica, cx: TableContext<'_>) -> Result<Vec<Entry>, Refusal> {
        let drafts = Batch::decode(payload).filter(|drafts| !drafts.is_empty()).ok_or(MALFORMED)?;
        admission::admit_write(replica)?;
        for draft in &drafts {
            self.rights.check(draft, &self.staged.scope, cx.limits)?;
        }
        Ok(drafts)
    }

    /// Adds a batch to the staged write, and bounds the memory that uncommitted writes take.
    fn stage_batch(
        &mut self,
        payload: &[u8],
        all_staged_bytes: u64,
        replica: &Replica,
        cx: TableContext<'_>,
    ) -> Result<WriterEffect, Refusal> {
        let others_bytes = all_staged_bytes - self.staged_bytes();
        for draft in self.read_batch(payload, replica, cx)? {
            self.staged.push(draft);
        }
        // A token that allows only reports may write one key in each request.
        if self.staged.drafts().len() > 1 && !self.rights.may_write_several_keys() {
            return Err(reports::ONE_AT_A_TIME.into());
        }
        let own_bytes = self.staged_bytes();
        // A table can exceed its limit, as after a partition. A write that replaces all its entries must still fit.
        let max_bytes = cx.limits.memory_bytes.max(replica.table.usage().bytes);
        if own_bytes > max_bytes {
            return Ok(WriterEffect::TooLarge(Usage { bytes: own_bytes - max_bytes, ..Usage::default() }));
        }
        // If large writes don't fit together, the smaller one yields, so that one of them can finish.
        let fit_together = own_bytes + others_bytes <= max_bytes;
        if own_bytes > LARGE_WRITE_BYTES && !fit_together && own_bytes < others_bytes {
            return Err(BUSY.into());
        }
        Ok(WriterEffect::None)
    }

    /// Decides about a commit, and enters the next phase. `resume` calls this again after a purge, with the same
    /// `purge_deadline`, so that several purges don't lengthen the wait.
    fn commit(
        &mut self,
        commit: Commit,
        purge_deadline: Millis,
        replica: &mut Replica,
        cx: TableContext<'_>,
        now: Millis,
    ) -> Result<WriterEffect, Refusal> {
        admission::admit_write(replica)?;
        self.check_fill_is_uninterrupted(replica)?;
        match commit::carry_out(&self.staged, commit, &self.rights, replica, cx)? {
            Committed::Offered(offer) => {
                self.phase = Phase::Receiving { deadline: now.after(STALL_MS) };
                Ok(WriterEffect::Send(offer.encode()))
            }
            Committed::Stored(accepted) => {
                self.await_confirmation(accepted, replica, now);
                Ok(WriterEffect::Stored)
            }
            // The write waits for an agreement that is under way already. For `NeedsRoom`, the engine must start one.
            Committed::AwaitsPurge => {
                self.phase = Phase::AwaitingPurge { commit, deadline: purge_deadline };
                Ok(WriterEffect::None)
            }
            Committed::NeedsRoom(shortfall) => {
                self.phase = Phase::AwaitingPurge { commit, deadline: purge_deadline };
                Ok(WriterEffect::NeedsRoom(shortfall))
            }
        }
    }

    /// Refuses a fill whose prefix has become unknown again since the START.
    fn check_fill_is_uninterrupted(&self, replica: &Replica) -> Result<(), Rejection> {
        if stale_ms(&self.staged.scope, replica) > self.staged.stale_ms { Err(INTERRUPTED) } else { Ok(()) }
    }

    /// Numbers the stored write, and asks the peers to acknowledge everything up to it.
    fn await_confirmation(&mut self, answer: Accepted, replica: &mut Replica, now: Millis) {
        self.staged.free_drafts();
        let write = replica.number_write();
        let position = replica.request_acks();
        self.phase = Phase::AwaitingConfirmation { write, position, answer, deadline: now.after(CONFIRM_MS) };
    }

    /// The report that this write sets, if it sets nothing else. When the write lacks room, the engine asks this to
    /// decide whether to evict reports of another application. None after `resume_above_limit`, so that a write causes
    /// only one eviction.
    pub(crate) fn competing_report(&self) -> Option<&Entry> {
        if self.staged.may_exceed_limit { None } else { self.staged.single_report() }
    }

    /// Stores a report after the engine has evicted other reports for it. The evicted reports leave tombstones, whose
    /// purge needs every daemon. So the write does not wait, and may exceed the limit meanwhile.
    pub(crate) fn resume_above_limit(
        &mut self,
        replica: &mut Replica,
        cx: TableContext<'_>,
        now: Millis,
    ) -> Result<WriterEffect, Refusal> {
        self.staged.may_exceed_limit = true;
        self.resume(replica, cx, now)
    }

    pub(crate) fn awaits_purge(&self) -> bool {
        matches!(self.phase, Phase::AwaitingPurge { .. })
    }

    pub(crate) fn awaits_confirmation(&self) -> bool {
        matches!(self.phase, Phase::AwaitingConfirmation { .. })
    }

    /// Goes on with a write that has waited for a purge.
    pub(crate) fn resume(
        &mut self,
        replica: &mut Replica,
        cx: TableContext<'_>,
        now: Millis,
    ) -> Result<WriterEffect, Refusal> {
        let Phase::AwaitingPurge { commit, deadline } = self.phase else { return Ok(WriterEffect::None) };
        self.commit(commit, deadline, replica, cx, now)
    }

    /// The refusal for a write that has waited too long for its client or for a purge.
    pub(crate) fn timeout_refusal(&self, replica: &Replica, now: Millis) -> Option<Refusal> {
        match self.phase {
            Phase::Receiving { deadline } if now >= deadline && self.staged_bytes() > 0 => Some(STALLED.into()),
            Phase::AwaitingPurge { deadline, .. } if now >= deadline => {
                // If all daemons take part, the purge is only slow, and the client may retry soon.
                Some(if purging::is_possible(replica) { PURGING.into() } else { capacity::waits_for_daemons() })
            }
            Phase::Receiving { .. } | Phase::AwaitingPurge { .. } | Phase::AwaitingConfirmation { .. } => None,
        }
    }

    /// The result of a stored write, once a peer has confirmed it or the time for that is over.
    pub(crate) fn result(&self, replica: &Replica, now: Millis) -> Option<WriteResult> {
        let Phase::AwaitingConfirmation { write, position, answer, deadline } = &self.phase else { return None };
        if !replica.peers().have_confirmed(*position) {
            return (now >= *deadline).then_some(WriteResult::Unconfirmed);
        }
        // The client learns the time of the mesh from `now_ms`, so that time is taken when the answer is sent.
        let answer = Accepted { now_ms: replica.clock().mesh_ms(now), ..answer.clone() }.encode();
        Some(WriteResult::Confirmed { write: *write, answer })
    }
}
