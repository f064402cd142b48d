//! The stream of a client that writes. Its entries are collected, get their version, and are stored together. The answer
//! comes once a peer has them all.
//!
//! A client of version 0.3 sends no commit. Each of its entries is stored as it comes, with a clock that the daemon chooses.

use bytes::Bytes;

use super::capacity::{self, Usage};
use super::client_record::Scope;
use super::clock::TOLERANCE_MS;
use super::entry::{Entry, Kind, MAX_CONTENT_BYTES, Version};
use super::notes::{Note, PrefixClocks};
use super::purge::Watermark;
use super::replica::Replica;
use super::reports;
use super::stage::{Clocks, Stage};
use super::table::Rules;
use super::versioning::{Decision, OUTDATED, Versioning};
use super::wire::Batch;
use super::write_record::{Accepted, Commit, Offer, Stamping};
use crate::counts::Serial;
use crate::gossip::CONFIRM_MS;
use crate::grant::{Action, Grant};
use crate::identity::{TenantId, TopicFilter};
use crate::status::{Refusal, Rejection, Status};
use crate::time::Millis;

/// Stamps wait for the last answer, unless there are more bytes of them than this.
const MAX_STAMP_BYTES: usize = 4_096;
/// How long a write waits for a purge. Together with [`CONFIRM_MS`], that is less than a client waits for its answer.
const PURGE_WAIT_MS: u64 = 1_000;
/// A client that sends nothing for this long loses what it has not committed.
const STALL_MS: u64 = 60_000;

const MALFORMED: Rejection = Rejection::new(Status::BadRequest, "the frame is no batch of values and deletions");
const NO_SOURCE: Rejection =
    Rejection::new(Status::BadRequest, "only a prefix in values.sources can be marked as complete");
const OUTSIDE: Rejection = Rejection::new(Status::BadRequest, "a key is outside the prefix that is to be complete");
const OUTSIDE_REPLACE: Rejection = Rejection::new(Status::BadRequest, "a key is outside the prefix that is replaced");
const TOO_LONG: Rejection = Rejection::new(Status::BadRequest, "the lifetime is too long");
/// This is no 503, since the same keys must not be sent again: the mesh may have lost one that was set after they were read.
const INTERRUPTED: Rejection = Rejection::new(
    Status::BadRequest,
    "the prefix became unknown again while it was being filled: read the source once more, and fill with that",
);
const STALLED: Rejection = Rejection::unavailable("the client has not gone on with its write for a minute");
const BUSY: Rejection =
    Rejection::retry_after(Status::QuotaExhausted, "other large writes take the daemon's memory for now", 500);
const TOO_MANY_PREFIXES: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "1,024 prefixes were replaced or deleted while a daemon is missing, and further ones must wait until it is back",
    30_000,
);
const PURGING: Rejection =
    Rejection::retry_after(Status::QuotaExhausted, "the daemons are still agreeing to purge tombstones for room", 200);
/// The client takes a 503 with these words for a write that may have taken effect.
pub const UNCONFIRMED: Rejection = Rejection::unavailable("no peer has confirmed the write in time");

/// What a client has asked for in its START.
#[derive(Debug)]
pub(super) struct Opening {
    pub(super) id: u64,
    pub(super) scope: Scope,
    pub(super) protocol: Protocol,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// The daemon chooses the clock, as in version 0.3.
    Legacy,
    /// The client commits.
    Committed { needs_receipt: bool },
}

/// What the engine must do for a writer.
#[derive(Debug)]
pub(super) enum Effect {
    /// A further answer.
    Send(Bytes),
    /// So many keys were written, and these stamps are due.
    Stored {
        keys: u64,
        stamps: Option<Bytes>,
    },
    /// The write goes on once the engine has purged tombstones that take this much.
    Lacks(Usage),
    /// The write is larger than everything that a daemon may hold.
    Exceeds(Usage),
    None,
}

#[derive(Debug)]
enum Phase {
    Receiving {
        until: Millis,
    },
    /// The commit is decided again when the purge has ended.
    Purging {
        commit: Commit,
        until: Millis,
    },
    /// A peer must confirm everything up to `position`.
    Confirming {
        write: Serial,
        position: u64,
        until: Millis,
    },
}

#[derive(Debug)]
pub(super) struct Writer {
    grant: Grant,
    tenant: TenantId,
    id: u64,
    protocol: Protocol,
    stage: Stage,
    phase: Phase,
    /// The stamps that the client has not been sent yet, or how its committed entries were stored.
    stamps: Vec<u8>,
    accepted: Option<Accepted>,
}

/// Until when the keys of a prefix are stale: those that a fill leaves out are then deleted.
fn stale_ms(scope: &Scope, replica: &Replica) -> u64 {
    match scope {
        Scope::Complete(source) => replica.table.fill(source).stale_ms(),
        Scope::Keys | Scope::Replace(_) | Scope::Delete(_) => 0,
    }
}

impl Writer {
    pub(super) fn open(
        opening: Opening,
        grant: Grant,
        tenant: TenantId,
        replica: &Replica,
        rules: Rules<'_>,
        now: Millis,
    ) -> Result<Self, Rejection> {
        let Opening { id, scope, protocol } = opening;
        if matches!(&scope, Scope::Complete(prefix) if !rules.limits.sources.contains(prefix)) {
            return Err(NO_SOURCE);
        }
        replica.admit_write(&scope)?;
        let stale_ms = stale_ms(&scope, replica);
        let needs_receipt = protocol == Protocol::Committed { needs_receipt: true };
        let stage = Stage::new(id, scope, stale_ms, needs_receipt);
        let phase = Phase::Receiving { until: now.after(STALL_MS) };
        Ok(Self { grant, tenant, id, protocol, stage, phase, stamps: Vec::new(), accepted: None })
    }

    /// The bytes of the entries that it has received and not stored.
    pub(super) fn staged_bytes(&self) -> u64 {
        self.stage.usage().memory()
    }

    /// Handles a frame of the client. All writers of the daemon have `all_staged` bytes.
    pub(super) fn handle_frame(
        &mut self,
        payload: &[u8],
        all_staged: u64,
        replica: &mut Replica,
        rules: Rules<'_>,
        now: Millis,
    ) -> Result<Effect, Refusal> {
        if !matches!(self.phase, Phase::Receiving { .. }) {
            return Err(MALFORMED.into());
        }
        self.phase = Phase::Receiving { until: now.after(STALL_MS) };
        match (self.protocol, Commit::decode(payload)) {
            (Protocol::Legacy, _) if payload.is_empty() => self.end_legacy(replica, rules, now),
            (Protocol::Legacy, _) => self.store_batch(payload, replica, rules),
            (Protocol::Committed { .. }, Some(commit)) => {
                self.commit(commit, now.after(PURGE_WAIT_MS), replica, rules, now)
            }
            (Protocol::Committed { .. }, None) => self.stage_batch(payload, all_staged, replica, rules),
        }
    }

    /// Reads a batch, of which the client may write every entry.
    fn check_batch(&self, payload: &[u8], replica: &Replica, rules: Rules<'_>) -> Result<Vec<Entry>, Refusal> {
        let drafts = Batch::decode(payload).filter(|drafts| !drafts.is_empty()).ok_or(MALFORMED)?;
        replica.admit_write(&self.stage.scope)?;
        for draft in &drafts {
            let is_allowed = !draft.is_mark() && matches!(draft.kind(), Kind::Bytes | Kind::Object | Kind::Deleted);
            let key: TopicFilter = draft.key().parse().ok().filter(|_| is_allowed).ok_or(MALFORMED)?;
            self.grant.permit(Action::Write(&key), self.tenant).map_err(|no| Refusal(no, format!(": {key}")))?;
            reports::check_size(draft)?;
            match &self.stage.scope {
                Scope::Complete(prefix) if !prefix.covers(&key) => return Err(Refusal(OUTSIDE, format!(": {key}"))),
                Scope::Replace(prefix) if !prefix.covers(&key) => {
                    return Err(Refusal(OUTSIDE_REPLACE, format!(": {key}")));
                }
                Scope::Delete(_) => return Err(MALFORMED.into()),
                Scope::Keys | Scope::Complete(_) | Scope::Replace(_) => {}
            }
            if draft.stamp().at_ms > rules.limits.max_ttl_ms {
                return Err(Refusal(
                    TOO_LONG,
                    format!(": values.maxLifetime is {} s", rules.limits.max_ttl_ms / 1_000),
                ));
            }
        }
        Ok(drafts)
    }

    fn stage_batch(
        &mut self,
        payload: &[u8],
        all_staged: u64,
        replica: &Replica,
        rules: Rules<'_>,
    ) -> Result<Effect, Refusal> {
        let others = all_staged - self.staged_bytes();
        for draft in self.check_batch(payload, replica, rules)? {
            self.stage.push(draft);
        }
        if self.stage.drafts().len() > 1 && self.grant.permit(Action::WriteLarge, self.tenant).is_err() {
            return Err(reports::ONE_AT_A_TIME.into());
        }
        // A mesh that is above its limits still takes a write that replaces what it has.
        let max_bytes = rules.limits.memory_bytes.max(replica.table.usage().bytes);
        if self.staged_bytes() > max_bytes {
            return Ok(Effect::Exceeds(Usage { bytes: self.staged_bytes() - max_bytes, ..Usage::default() }));
        }
        // Of large writes that don't fit together, the smaller one yields.
        let is_large = self.staged_bytes() > 2 * MAX_CONTENT_BYTES as u64;
        if is_large && others > self.staged_bytes() && others + self.staged_bytes() > max_bytes {
            return Err(BUSY.into());
        }
        Ok(Effect::None)
    }

    fn commit(
        &mut self,
        commit: Commit,
        until: Millis,
        replica: &mut Replica,
        rules: Rules<'_>,
        now: Millis,
    ) -> Result<Effect, Refusal> {
        replica.admit_write(&self.stage.scope)?;
        self.check_source(replica)?;
        let versioning = Versioning { table: &replica.table, rules };
        let decision = versioning.decide(&self.stage, commit)?;
        let is_overtaken = versioning.is_overtaken(&self.stage, decision);
        let unsettled = match &self.stage.scope {
            Scope::Replace(prefix) | Scope::Delete(prefix) => versioning.unsettled_cutoff(prefix),
            Scope::Keys | Scope::Complete(_) => None,
        };
        let stored = match (decision, unsettled) {
            (Decision::Offer(clock), _) => {
                self.phase = Phase::Receiving { until: now.after(STALL_MS) };
                return Ok(Effect::Send(Offer { clock, now_ms: rules.now_ms }.encode()));
            }
            (Decision::Done(clock), _) => {
                note_objects(&self.stage, replica);
                Ok(stamping(&self.stage, Clocks::at(clock), rules))
            }
            (Decision::Store(clocks), None) => store(&self.stage, clocks, replica, rules).map_err(Effect::Lacks),
            (Decision::Claim | Decision::Wait, _) if !replica.can_purge() => {
                return Err(Refusal(OUTDATED, ": tombstones were purged since, and a daemon is missing".to_owned()));
            }
            (_, Some(_)) if !replica.can_purge() => return Err(TOO_MANY_PREFIXES.into()),
            (_, Some(cutoff)) => {
                let version_ms = Version::ms_of(cutoff).max(rules.now_ms.saturating_sub(TOLERANCE_MS));
                replica.request_purge(Watermark { version_ms, ended_ms: 0 }, rules);
                Err(Effect::None)
            }
            (Decision::Claim, None) => {
                self.claim(commit.clock, replica, rules);
                Err(Effect::None)
            }
            (Decision::Wait, None) => Err(Effect::None),
        };
        match stored {
            Ok(stamping) => {
                let keys = self.stage.drafts().len() as u64;
                let winners = is_overtaken.then(|| self.winners(stamping, replica, rules));
                self.accepted = Some(Accepted { stamping, now_ms: rules.now_ms, winners });
                self.await_confirmation(replica, now);
                Ok(Effect::Stored { keys, stamps: None })
            }
            Err(meanwhile) => {
                self.phase = Phase::Purging { commit, until };
                Ok(meanwhile)
            }
        }
    }

    /// What the keys of an overtaken write have now, as far as the client may read that and one batch takes it.
    fn winners(&self, stamping: Stamping, replica: &Replica, rules: Rules<'_>) -> Vec<Entry> {
        let may_read = |key: TopicFilter| self.grant.permit(Action::Read(&key), self.tenant).is_ok();
        let mut batch = Batch::default();
        let mut winners = Vec::new();
        for (index, draft) in self.stage.drafts().iter().enumerate() {
            let own = stamping.entry(index, draft);
            let winner = match replica.table.store().get(draft.key_bytes()) {
                Some(held) if !held.is_tombstone() || !own.supersedes(held) => held.clone(),
                // Its tombstone was purged, or a replace has deleted it without one.
                _ => own.ended(Kind::Deleted, rules.now_ms),
            };
            if !draft.key().parse().is_ok_and(may_read) {
                continue;
            }
            if !batch.push(&winner) {
                break;
            }
            winners.push(winner);
        }
        winners
    }

    fn claim(&self, clock: u64, replica: &mut Replica, rules: Rules<'_>) {
        let Some(prefix) = self.stage.scope.prefix() else { return };
        replica
            .table
            .add_note(Note::Prefix(prefix.clone(), PrefixClocks { claimed: clock, ..PrefixClocks::default() }), rules);
        replica.request_purge(Watermark { version_ms: replica.table.fence_ms() + 1, ended_ms: 0 }, rules);
    }

    fn check_source(&self, replica: &Replica) -> Result<(), Rejection> {
        if stale_ms(&self.stage.scope, replica) > self.stage.stale_ms { Err(INTERRUPTED) } else { Ok(()) }
    }

    fn store_batch(&mut self, payload: &[u8], replica: &mut Replica, rules: Rules<'_>) -> Result<Effect, Refusal> {
        let drafts = self.check_batch(payload, replica, rules)?;
        let keys = drafts.len() as u64;
        for draft in drafts {
            let mut single = Stage::new(self.id, Scope::Keys, self.stage.stale_ms, false);
            single.push(draft.clone());
            match store_legacy(&single, replica, rules) {
                Ok(stamping) => self.stamps.extend(stamping.entry(0, &draft).stamp().encode()),
                Err(lack) => return Ok(Effect::Lacks(lack)),
            }
        }
        let stamps = (self.stamps.len() > MAX_STAMP_BYTES).then(|| std::mem::take(&mut self.stamps).into());
        Ok(Effect::Stored { keys, stamps })
    }

    fn end_legacy(&mut self, replica: &mut Replica, rules: Rules<'_>, now: Millis) -> Result<Effect, Refusal> {
        self.check_source(replica)?;
        if self.stage.scope != Scope::Keys
            && let Err(lack) = store_legacy(&self.stage, replica, rules)
        {
            return Ok(Effect::Lacks(lack));
        }
        self.await_confirmation(replica, now);
        Ok(Effect::None)
    }

    fn await_confirmation(&mut self, replica: &mut Replica, now: Millis) {
        self.stage = Stage::new(self.id, Scope::Keys, 0, false);
        let write = replica.count_write();
        self.phase =
            Phase::Confirming { write, position: replica.ask_for_confirmation(), until: now.after(CONFIRM_MS) };
    }

    /// The engine has begun the purge that this writer needs.
    ///
    /// # Errors
    /// A client of version 0.3 sends on meanwhile, and so must repeat its request.
    pub(super) fn handle_purging(&self) -> Result<(), Rejection> {
        if self.protocol == Protocol::Legacy { Err(PURGING) } else { Ok(()) }
    }

    pub(super) fn is_purging(&self) -> bool {
        matches!(self.phase, Phase::Purging { .. })
    }

    /// Goes on with a write that has waited for a purge.
    pub(super) fn resume(&mut self, replica: &mut Replica, rules: Rules<'_>, now: Millis) -> Result<Effect, Refusal> {
        let Phase::Purging { commit, until } = self.phase else { return Ok(Effect::None) };
        self.commit(commit, until, replica, rules, now)
    }

    /// Why the write ends, if it has waited too long for its client or for a purge.
    pub(super) fn poll_timeout(&self, replica: &Replica, now: Millis) -> Option<Refusal> {
        match self.phase {
            Phase::Receiving { until } if now >= until && self.staged_bytes() > 0 => Some(STALLED.into()),
            Phase::Purging { until, .. } if now >= until && replica.can_purge() => Some(PURGING.into()),
            Phase::Purging { until, .. } if now >= until => Some(capacity::waits_for_daemons()),
            Phase::Receiving { .. } | Phase::Purging { .. } | Phase::Confirming { .. } => None,
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Confirming { .. })
    }

    /// The last answer, once there is one. A write that is accepted comes with its number.
    pub(super) fn poll_answer(&mut self, replica: &Replica, now: Millis) -> Option<Result<(Serial, Bytes), Rejection>> {
        let Phase::Confirming { write, position, until } = self.phase else { return None };
        if !replica.is_confirmed(position) {
            return (now >= until).then_some(Err(UNCONFIRMED));
        }
        let answer = match self.accepted.take() {
            Some(accepted) => Accepted { now_ms: replica.clock().mesh_ms(now), ..accepted }.encode(),
            None => std::mem::take(&mut self.stamps).into(),
        };
        Some(Ok((write, answer)))
    }
}

/// Stores a write with a clock of the daemon's choice.
fn store_legacy(stage: &Stage, replica: &mut Replica, rules: Rules<'_>) -> Result<Stamping, Usage> {
    let versioning = Versioning { table: &replica.table, rules };
    match versioning.earlier_clock(stage) {
        Some(clock) => Ok(stamping(stage, Clocks::at(clock), rules)),
        None => store(stage, Clocks::at(versioning.clock_for(stage)), replica, rules),
    }
}

/// Stores a write, or says what it lacks for that.
fn store(stage: &Stage, clocks: Clocks, replica: &mut Replica, rules: Rules<'_>) -> Result<Stamping, Usage> {
    let stamping = stamping(stage, clocks, rules);
    let plan = stage.plan(clocks, stamping, &replica.table, rules);
    let lack = plan.growth.lack(replica.table.usage() + rules.others, rules.limits);
    if !lack.is_zero() {
        return Err(lack);
    }
    plan.apply(&mut replica.table, rules);
    note_objects(stage, replica);
    Ok(stamping)
}

/// The write is done, so the objects that it names await it no longer.
fn note_objects(stage: &Stage, replica: &mut Replica) {
    replica.written_objects.extend(stage.drafts().iter().filter_map(|draft| Some(draft.object()?.0)));
}

/// Lifetimes begin with the version, so that every attempt stores the same entries. They begin now if that version is from
/// the future, or from before a source began to read.
fn stamping(stage: &Stage, clocks: Clocks, rules: Rules<'_>) -> Stamping {
    let first = Version { clock: clocks.stored, tag: stage.tag() };
    let is_present = first.unix_ms() <= rules.now_ms + TOLERANCE_MS && !matches!(stage.scope, Scope::Replace(_));
    let start_ms = if is_present { first.unix_ms() } else { rules.now_ms };
    Stamping { first, start_ms, max_ttl_ms: rules.limits.max_ttl_ms }
}
