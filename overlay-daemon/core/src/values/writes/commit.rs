//! Carries out a client's commit. `versioning` decides what should happen to the write. This module stores it, or
//! starts the purge that has to come first.
//!
//! A replace can need a purge even if the table has room, because it needs the agreement on a fence:
//!
//! - It leaves a cutoff in a note. The notes are limited in number, and the oldest cutoff may be evicted only when the
//!   fence refuses every write that this cutoff would delete.
//! - If the fence has passed its clock, it must be lifted: see "Slow replaces" in `versioning`.

use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;
use overlay_protocol::values::model::entry::{Entry, Kind, Version};
use overlay_protocol::values::model::reports;
use overlay_protocol::values::model::wire::Batch;
use overlay_protocol::values::records::write_record::{Accepted, Commit, Offer, Stamping};

use super::stage::StagedWrite;
use super::storing;
use super::versioning::{Decision, Versioning, outdated};
use super::write_rights::WriteRights;
use crate::values::freshness::clock::TOLERANCE_MS;
use crate::values::replication::purging;
use crate::values::replication::replica::Replica;
use crate::values::storage::capacity::Usage;
use crate::values::storage::notes::{Note, PrefixClocks};
use crate::values::storage::purge::Watermark;
use crate::values::storage::table::{TableContext, ValueTable};

const TOO_MANY_PREFIXES: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "1,024 prefixes were replaced or deleted while a daemon is missing, and further ones must wait until it is back",
    30_000,
);

/// What has become of a commit.
#[derive(Debug)]
pub(crate) enum Committed {
    /// Nothing was stored. The client may commit again with this clock.
    Offered(Offer),
    /// The write is stored. The client gets this answer once a peer has confirmed it.
    Stored(Accepted),
    /// The commit is decided again when the purge that is under way has ended.
    AwaitsPurge,
    /// The write does not fit, by this amount. Nothing was stored, and the engine tries to free that much.
    NeedsRoom(Usage),
}

/// Decides about a commit, and acts on the decision. The stream's `Writer` calls this for each commit frame, and again
/// with the same commit after a purge. `replica` has the table of the write's tenant.
///
/// # Errors
/// A replace can no longer use its clock, or the write needs a purge while not all daemons can take part.
pub(crate) fn carry_out(
    staged: &StagedWrite,
    commit: Commit,
    rights: &WriteRights,
    replica: &mut Replica,
    cx: TableContext<'_>,
) -> Result<Committed, Refusal> {
    let versioning = Versioning { table: &replica.table, cx };
    let decision = versioning.decide(staged, commit)?;
    let is_overtaken = versioning.is_overtaken(staged, decision);
    let endangered_cutoff = staged.scope.replaced_prefix().and_then(|prefix| versioning.endangered_cutoff(prefix));
    let stamping = match (decision, endangered_cutoff) {
        (Decision::Offer(clock), _) => return Ok(Committed::Offered(Offer { clock, now_ms: cx.now_ms })),
        // An earlier attempt was stored, or the write has lost to later ones. Nothing is stored, but the client gets
        // the usual answer.
        (Decision::Done(clock), _) => {
            // The keepers of the objects that this write names must stop waiting for its values.
            storing::record_written_objects(staged, replica);
            storing::stamping(staged, clock, cx)
        }
        (Decision::Store(clocks), None) => match storing::store(staged, clocks, replica, cx) {
            Ok(stamping) => stamping,
            Err(shortfall) => return Ok(Committed::NeedsRoom(shortfall)),
        },
        // The replace must be lifted, but the agreement for that could not end. The client has to begin again with a
        // new clock.
        (Decision::Claim | Decision::Wait, _) if !purging::is_possible(replica) => {
            return Err(outdated("tombstones were purged since, and a daemon is missing"));
        }
        // `Store`, `Claim` and `Wait` all lead to a note on the prefix, so room for that note comes first.
        (_, Some(cutoff)) => {
            raise_fence_past_cutoff(cutoff, replica, cx)?;
            return Ok(Committed::AwaitsPurge);
        }
        (Decision::Claim, None) => {
            claim_lift(staged, commit.clock, replica, cx);
            return Ok(Committed::AwaitsPurge);
        }
        (Decision::Wait, None) => return Ok(Committed::AwaitsPurge),
    };
    let winners = is_overtaken.then(|| winners(staged, stamping, rights, &replica.table, cx));
    Ok(Committed::Stored(Accepted { stamping, now_ms: cx.now_ms, winners }))
}

/// Makes room for the note on another prefix. The oldest cutoff may be evicted once the fence refuses every write that
/// this cutoff would delete.
fn raise_fence_past_cutoff(cutoff: u64, replica: &mut Replica, cx: TableContext<'_>) -> Result<(), Rejection> {
    if !purging::is_possible(replica) {
        return Err(TOO_MANY_PREFIXES);
    }
    // The fence rises to at least a second ago (`TOLERANCE_MS`), so the same agreement lets the other old cutoffs be
    // evicted too.
    let version_ms = Version::ms_of(cutoff).max(cx.now_ms.saturating_sub(TOLERANCE_MS));
    purging::request(replica, Watermark::fence_only(version_ms), cx);
    Ok(())
}

/// Tells the mesh that a replace wants to be lifted, and starts an agreement that brings all competing claims here.
fn claim_lift(staged: &StagedWrite, clock: u64, replica: &mut Replica, cx: TableContext<'_>) {
    // Only a replace gets here, and a replace always has a prefix.
    let Some(prefix) = staged.scope.prefix() else { return };
    let claim = PrefixClocks { claimed: clock, ..PrefixClocks::default() };
    replica.table.add_note(Note::Prefix(prefix.clone(), claim), cx);
    // The fence rises by a millisecond only because an agreement needs a new fence. No further tombstone is selected.
    let next_fence = Watermark::fence_only(replica.table.fence_ms() + 1);
    purging::request(replica, next_fence, cx);
}

/// What the keys of an overtaken write have now, as far as the client may read them and one batch takes them.
/// The client shows these entries to its readers instead of its own.
fn winners(
    staged: &StagedWrite,
    stamping: Stamping,
    rights: &WriteRights,
    table: &ValueTable,
    cx: TableContext<'_>,
) -> Vec<Entry> {
    let mut batch = Batch::default();
    let mut winners = Vec::new();
    for (index, draft) in staged.drafts().iter().enumerate() {
        if !rights.may_read(draft.key()) || staged.scope.ignores(draft) {
            continue;
        }
        let own = stamping.entry(index, draft);
        let winner = match table.store().get(draft.key_bytes()) {
            // The table has a value, or a tombstone that is no older than this write.
            Some(held) if !held.is_tombstone() || !own.supersedes(held) => held.clone(),
            // The tombstone that beat the write was purged, or a replace has deleted the key without leaving one.
            Some(_) | None => own.ended(Kind::Deleted, cx.now_ms),
        };
        if reports::is_hidden(&winner, rights.grant.readable()) {
            continue;
        }
        let fits = batch.push(&winner);
        if !fits {
            break;
        }
        winners.push(winner);
    }
    winners
}
