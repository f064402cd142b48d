//! What a daemon tells its peers when an announcement has reached it too late.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::decode_all;
use crate::counts::Serial;

/// Numbers that one Overdue lists, at most.
pub const MAX_OVERDUE_SERIALS: usize = 1_024;

/// What the numbers of an origin count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Series {
    /// Its messages.
    Messages = 0,
    /// Its writes of values.
    Writes = 1,
}

/// Numbers that may be so old that a daemon which lacks them is not current.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// What they count.
    pub series: Series,
    /// The highest such number of some origins.
    pub serials: Vec<Serial>,
}

impl Overdue {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.series as u8);
        for serial in &self.serials {
            serial.encode(out);
        }
    }

    pub(super) fn decode(mut from: Bytes) -> Option<Self> {
        let series = *[Series::Messages, Series::Writes].get(usize::from(from.try_get_u8().ok()?))?;
        let serials = decode_all(from, Serial::decode)?;
        (serials.len() <= MAX_OVERDUE_SERIALS).then_some(Self { series, serials })
    }
}
