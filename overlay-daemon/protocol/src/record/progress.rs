//! What a daemon tells a subscription besides messages and gaps: how far it has come, and whether it is current.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::counts::{Cause, Counts};

/// The state of a subscription after the events before this record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Why it is not current, and for how many milliseconds. None if it is current.
    pub doubt: Option<(Cause, u32)>,
    /// Its position.
    pub reached: Reached,
}

/// The position of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reached {
    /// The position is what earlier records made it.
    Unchanged,
    /// There are no counts for now. The client forgets its own, and resumes by time.
    Uncounted,
    /// Everything that the counts cover was delivered or reported. They replace the client's.
    Counts {
        /// The counts.
        counts: Counts,
        /// Whether they also cover everything that was delivered or reported.
        is_exact: bool,
    },
}

impl Progress {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let (cause, for_ms) = self.doubt.map_or((0, 0), |(cause, for_ms)| (cause as u8, for_ms));
        out.put_u8(cause);
        out.put_u32(for_ms);
        match &self.reached {
            Reached::Unchanged => out.put_u8(0),
            Reached::Uncounted => out.put_u8(1),
            Reached::Counts { counts, is_exact } => {
                out.put_u8(2 + u8::from(*is_exact));
                counts.encode(out);
            }
        }
    }

    pub(super) fn decode(mut from: Bytes) -> Option<Self> {
        let code = from.try_get_u8().ok()?;
        let for_ms = from.try_get_u32().ok()?;
        // A later version may have more causes.
        let cause = Cause::ALL.into_iter().find(|cause| *cause as u8 == code).unwrap_or(Cause::Behind);
        let reached = match (from.try_get_u8().ok()?, from.is_empty()) {
            (0, true) => Reached::Unchanged,
            (1, true) => Reached::Uncounted,
            (kind @ (2 | 3), _) => Reached::Counts { counts: Counts::decode(from)?, is_exact: kind == 3 },
            _ => return None,
        };
        Some(Self { doubt: (code != 0).then_some((cause, for_ms)), reached })
    }
}
