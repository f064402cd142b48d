//! What daemons tell each other about values, on their gossip streams.

use bytes::{Buf, BufMut, Bytes};

use super::entry::Entry;
use super::notes::Note;
use super::purge::Purge;
use super::table::BUCKETS;
use super::wire::{Batch, Horizon, pack, unpack};
use crate::counts::Serial;

/// The first byte of these records, beside the kinds in [`crate::record`].
pub const RECORD_KIND: u8 = 32;
/// Numbers of writes that a daemon puts into one record, at most.
pub(super) const MAX_WRITES: u8 = 64;

const HELLO: u8 = 0;
const COMPARE: u8 = 1;
const ENTRIES: u8 = 2;
const ACK: u8 = 3;

/// What a daemon says about itself whenever it has sent all its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    /// The sender's round of catching up, and the last one of the receiver's that it has heard of: see `currency`.
    pub(super) round: u32,
    pub(super) echo: u32,
    pub(super) depth: u8,
    /// Not 0 while entries are held up on a link, here or nearby: see `currency`.
    pub(super) holdup: u8,
    pub(super) horizon: Horizon,
    pub(super) role: Role,
}

/// What daemons of version 0.4 add to each record with entries. It counts like a progress, and only beside one. The exception
/// is the released fence, which makes room for the entries of the same record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Upkeep {
    pub(super) purge: Purge,
    /// Not 0 while the mesh has a daemon of version 0.3. It is highest beside that daemon, and one less with each hop.
    pub(super) older: u8,
}

/// Whether a daemon can be relied on to hold what it is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Role {
    /// It has dropped entries for lack of memory.
    pub(super) is_full: bool,
    pub(super) is_draining: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PeerRecord {
    /// The sender's stream is open, and what it has sent before may be lost.
    Hello { unix_ms: u64, is_empty: bool, has_notes: bool },
    /// The sender asks for the buckets whose digests differ, and then for every change, in records from number `first` on.
    /// A daemon without entries sends no digests.
    Compare { unix_ms: u64, first: u64, digests: Vec<u64> },
    /// With `progress`, the sender has no more entries to send. It then also tells the numbers that have changed in its
    /// tally.
    Entries {
        unix_ms: u64,
        number: u64,
        wants_ack: bool,
        progress: Option<(Progress, Vec<Serial>)>,
        upkeep: Option<Upkeep>,
        /// They count as if they came behind the entries.
        notes: Vec<Note>,
        entries: Vec<Entry>,
    },
    /// The sender has handled the entries up to this record.
    Ack { number: u64, role: Role },
}

impl PeerRecord {
    /// Encodes the record. `batch` stands for the entries.
    pub(super) fn encode(&self, batch: Batch) -> Bytes {
        let mut head = vec![RECORD_KIND];
        let mut begin = |kind: u8, numbers: &[u64], flags: u8| {
            head.put_slice(&[kind, flags]);
            numbers.iter().for_each(|number| head.put_u64(*number));
        };
        match self {
            Self::Hello { unix_ms, is_empty, has_notes } => begin(HELLO, &[*unix_ms], pack([*is_empty, *has_notes])),
            Self::Compare { unix_ms, first, digests } => {
                begin(COMPARE, &[&[*unix_ms, *first], &digests[..]].concat(), 0)
            }
            Self::Ack { number, role } => begin(ACK, &[*number], pack([role.is_full, role.is_draining])),
            Self::Entries { unix_ms, number, wants_ack, progress, upkeep, notes, .. } => {
                let role = progress.as_ref().map(|(progress, _)| progress.role).unwrap_or_default();
                let flags = pack([
                    role.is_full,
                    role.is_draining,
                    *wants_ack,
                    progress.is_some(),
                    upkeep.is_some(),
                    !notes.is_empty(),
                ]);
                begin(ENTRIES, &[*unix_ms, *number], flags);
                if let Some((progress, writes)) = progress {
                    head.put_u32(progress.round);
                    head.put_u32(progress.echo);
                    head.put_slice(&[progress.depth, progress.holdup]);
                    progress.horizon.encode(&mut head);
                    head.put_u8(u8::try_from(writes.len()).unwrap_or(MAX_WRITES));
                    writes.iter().for_each(|write| write.encode(&mut head));
                }
                if let Some(upkeep) = upkeep {
                    upkeep.purge.encode(&mut head);
                    head.put_u8(upkeep.older);
                }
                if !notes.is_empty() {
                    head.put_u8(u8::try_from(notes.len()).unwrap_or(u8::MAX));
                    notes.iter().for_each(|note| note.encode(&mut head));
                }
            }
        }
        batch.encode(&head)
    }

    /// None if the payload is not well-formed.
    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        let (&[RECORD_KIND, kind], mut rest) = payload.split_first_chunk()? else { return None };
        let [first_flag, second_flag, wants_ack, has_progress, has_upkeep, has_notes] = unpack(&mut rest)?;
        let role = Role { is_full: first_flag, is_draining: second_flag };
        let leading = rest.try_get_u64().ok()?;
        Some(match kind {
            HELLO => Self::Hello { unix_ms: leading, is_empty: first_flag, has_notes: second_flag },
            ACK => Self::Ack { number: leading, role },
            COMPARE => {
                let first = rest.try_get_u64().ok().filter(|_| [0, 8 * BUCKETS].contains(&rest.len()))?;
                let digests = rest.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect();
                Self::Compare { unix_ms: leading, first, digests }
            }
            ENTRIES => {
                let number = rest.try_get_u64().ok()?;
                let mut progress = None;
                if has_progress {
                    let round = rest.try_get_u32().ok()?;
                    let echo = rest.try_get_u32().ok()?;
                    let depth = rest.try_get_u8().ok()?;
                    let holdup = rest.try_get_u8().ok()?;
                    let horizon = Horizon::decode(&mut rest)?;
                    let writes =
                        (0..rest.try_get_u8().ok()?).map(|_| Serial::decode(&mut rest)).collect::<Option<_>>()?;
                    progress = Some((Progress { round, echo, depth, holdup, horizon, role }, writes));
                }
                let mut upkeep = None;
                if has_upkeep {
                    upkeep = Some(Upkeep { purge: Purge::decode(&mut rest)?, older: rest.try_get_u8().ok()? });
                }
                let count = if has_notes { rest.try_get_u8().ok()? } else { 0 };
                let notes = (0..count).map(|_| Note::decode(&mut rest)).collect::<Option<_>>()?;
                Self::Entries {
                    unix_ms: leading,
                    number,
                    wants_ack,
                    progress,
                    upkeep,
                    notes,
                    entries: Batch::decode(rest)?,
                }
            }
            _ => return None,
        })
    }
}
