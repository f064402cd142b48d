//! The write protocol of version 0.3, which clients of that version still use.
//!
//! Such a client sends no commit. The daemon stores each entry as it comes, with a clock of its own choice, and answers
//! with the stamps of the entries. An empty frame ends the write.
//!
//! A *draft* is an entry as the client sends it. Its *stamp* is what the daemon adds: its version, and when it expires.
//! A *fill* is a write of all keys of a prefix. It ends by deleting the *stale* keys, which were last set up to
//! `stale_ms`.

use bytes::Bytes;

use super::stage::{StagedWrite, WriteClocks};
use super::storing;
use super::versioning::Versioning;
use crate::values::model::entry::Entry;
use crate::values::records::client_record::Scope;
use crate::values::records::write_record::Stamping;
use crate::values::replication::replica::Replica;
use crate::values::storage::capacity::Usage;
use crate::values::storage::table::TableContext;

/// Stamps wait for the last answer, unless there are more bytes of them than this.
const MAX_UNSENT_STAMP_BYTES: usize = 4_096;

#[derive(Debug)]
pub(crate) struct LegacyWrite {
    id: u64,
    unsent_stamps: Vec<u8>,
}

impl LegacyWrite {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, unsent_stamps: Vec::new() }
    }

    /// Stores each draft as a write of its own. `stale_ms` is that of the whole request.
    ///
    /// # Errors
    /// A draft does not fit, by the returned amount. Those before it stay stored.
    pub(crate) fn store_batch(
        &mut self,
        drafts: Vec<Entry>,
        stale_ms: u64,
        replica: &mut Replica,
        cx: TableContext<'_>,
    ) -> Result<(), Usage> {
        for draft in drafts {
            let mut single = StagedWrite::new(self.id, Scope::Keys, stale_ms);
            single.push(draft.clone());
            let stamping = store(&single, replica, cx)?;
            let stamp = stamping.entry(0, &draft).stamp();
            self.unsent_stamps.extend(stamp.encode());
        }
        Ok(())
    }

    /// The unsent stamps, if there are too many to keep them for the last answer.
    pub(crate) fn take_overdue_stamps(&mut self) -> Option<Bytes> {
        if self.unsent_stamps.len() > MAX_UNSENT_STAMP_BYTES { Some(self.take_stamps()) } else { None }
    }

    pub(crate) fn take_stamps(&mut self) -> Bytes {
        std::mem::take(&mut self.unsent_stamps).into()
    }
}

/// Ends a write. If it is a fill, this deletes the stale keys and marks the prefix as complete.
///
/// # Errors
/// That does not fit, by the returned amount.
pub(crate) fn finish(staged: &StagedWrite, replica: &mut Replica, cx: TableContext<'_>) -> Result<(), Usage> {
    if staged.scope != Scope::Keys {
        store(staged, replica, cx)?;
    }
    Ok(())
}

/// Stores a write with a new clock, unless it is the repetition of one that is stored already.
fn store(staged: &StagedWrite, replica: &mut Replica, cx: TableContext<'_>) -> Result<Stamping, Usage> {
    let versioning = Versioning { table: &replica.table, cx };
    if let Some(clock) = versioning.earlier_clock(staged) {
        return Ok(storing::stamping(staged, clock, cx));
    }
    let clock = versioning.new_clock(staged);
    storing::store(staged, WriteClocks::at(clock), replica, cx)
}
