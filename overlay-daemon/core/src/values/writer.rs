//! The stream of a client that writes: its entries are stored as they come, and answered once a peer has them all.

use bytes::Bytes;

use super::entry::Kind;
use super::replica::{Replica, unavailable};
use super::table::Rules;
use super::wire::Batch;
use crate::counts::Serial;
use crate::gossip::CONFIRM_MS;
use crate::grant::{Action, Grant};
use crate::identity::{Incarnation, TenantId, TopicFilter};
use crate::status::{Refusal, Rejection, Status};
use crate::time::Millis;

/// Stamps wait for the last answer, unless there are more bytes of them than this.
const MAX_STAMP_BYTES: usize = 4_096;

const MALFORMED: Rejection = Rejection::new(Status::BadRequest, "the frame is no batch of values and deletions");
const NO_SOURCE: Rejection =
    Rejection::new(Status::BadRequest, "only a prefix in values.sources can be marked as complete");
const OUTSIDE: Rejection = Rejection::new(Status::BadRequest, "a key is outside the prefix that is to be complete");
/// This is no 503, since the same keys must not be sent again: the mesh may have lost one that was set after they were read.
const INTERRUPTED: Rejection = Rejection::new(
    Status::BadRequest,
    "the prefix became unknown again while it was being filled: read the source once more, and fill with that",
);
/// The client takes a 503 with these words for a write that may have taken effect.
pub const UNCONFIRMED: Rejection = unavailable("no peer has confirmed the write in time");

#[derive(Debug)]
pub(super) struct Writer {
    grant: Grant,
    id: u64,
    /// The prefix that it fills, and since when that is unknown.
    fill: Option<(TopicFilter, u64)>,
    stamps: Vec<u8>,
    /// Once it has written everything: its number, the position that a peer must confirm, and until when.
    awaited: Option<(Serial, u64, Millis)>,
}

/// Until when the keys of a prefix are stale: those that a fill leaves out are then deleted.
fn stale_ms(replica: &Replica, source: &TopicFilter) -> u64 {
    replica.table.filled_ms(source).err().unwrap_or(0)
}

impl Writer {
    pub(super) fn open(
        grant: Grant,
        (id, complete): (u64, Option<TopicFilter>),
        replica: &Replica,
        rules: Rules<'_>,
    ) -> Result<Self, Rejection> {
        if complete.as_ref().is_some_and(|prefix| !rules.limits.sources.contains(prefix)) {
            return Err(NO_SOURCE);
        }
        replica.admit_write()?;
        let fill =
            complete.map(|source| (stale_ms(replica, &source), source)).map(|(stale_ms, source)| (source, stale_ms));
        Ok(Self { grant, id, fill, stamps: Vec::new(), awaited: None })
    }

    /// Stores a batch. Returns how many entries it had, and stamps that are to be sent now.
    pub(super) fn handle_batch(
        &mut self,
        (tenant, payload): (TenantId, &[u8]),
        replica: &mut Replica,
        rules: Rules<'_>,
    ) -> Result<(u64, Option<Bytes>), Refusal> {
        let drafts = Batch::decode(payload).filter(|_| self.awaited.is_none()).ok_or(MALFORMED)?;
        replica.admit_write()?;
        for draft in &drafts {
            let is_allowed = !draft.is_mark() && matches!(draft.kind(), Kind::Bytes | Kind::Object | Kind::Deleted);
            let key: TopicFilter = draft.key().parse().ok().filter(|_| is_allowed).ok_or(MALFORMED)?;
            self.grant.permit(Action::Write(&key), tenant).map_err(|no| Refusal(no, format!(": {key}")))?;
            if self.fill.as_ref().is_some_and(|(source, _)| !source.covers(&key)) {
                return Err(Refusal(OUTSIDE, format!(": {key}")));
            }
        }
        let after_ms = self.fill.as_ref().map_or(0, |(_, stale_ms)| *stale_ms);
        for draft in &drafts {
            self.stamps.extend(replica.table.write(draft, self.id, after_ms, rules)?.encode());
        }
        Ok((
            drafts.len() as u64,
            (self.stamps.len() > MAX_STAMP_BYTES).then(|| std::mem::take(&mut self.stamps).into()),
        ))
    }

    /// The client has sent everything to this `origin`.
    pub(super) fn handle_end(
        &mut self,
        origin: Incarnation,
        replica: &mut Replica,
        rules: Rules<'_>,
        now: Millis,
    ) -> Result<(), Refusal> {
        if self.awaited.is_some() {
            return Err(MALFORMED.into());
        }
        if let Some((source, began_with_ms)) = &self.fill {
            if stale_ms(replica, source) > *began_with_ms {
                return Err(INTERRUPTED.into());
            }
            replica.table.complete(source, self.id, *began_with_ms, rules)?;
        }
        let write = replica.tally.count(origin);
        self.awaited = Some((write, replica.ask_for_confirmation(), now.after(CONFIRM_MS)));
        Ok(())
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.awaited.is_some()
    }

    /// The last answer, once there is one. A write that is accepted comes with its number.
    pub(super) fn poll_answer(&mut self, replica: &Replica, now: Millis) -> Option<Result<(Serial, Bytes), Rejection>> {
        let (write, position, deadline) = self.awaited?;
        if replica.is_confirmed(position) {
            return Some(Ok((write, std::mem::take(&mut self.stamps).into())));
        }
        (now >= deadline).then_some(Err(UNCONFIRMED))
    }
}
