//! What daemons tell the whole mesh when they can't keep up with its publishers.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::identity::Incarnation;
use crate::limits::MAX_PEERS;

/// Reports that one record lists, at most.
pub const MAX_LAG_REPORTS: usize = 1_024;
/// The tag of an outrun peer. Those of [`Lag`] are lower.
const OUTRUN: u8 = 3;

/// With whose messages a daemon can't keep up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lag {
    /// It keeps up with all origins.
    #[default]
    None,
    /// It lags behind this origin alone.
    One(Incarnation),
    /// It lags behind several origins.
    Several,
}

/// What one daemon says about its lag. The others pass it on unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LagReport {
    /// The daemon.
    pub author: Incarnation,
    /// A higher version replaces a lower one.
    pub version: u64,
    /// Its lag.
    pub lag: Lag,
    /// The bytes a second that it gets from its peers or sends to them, whichever is more. It is the mean of the
    /// present rate and the recent peak.
    pub speed: u32,
    /// The peers that it has outrun.
    pub outrun: Vec<Incarnation>,
}

impl LagReport {
    /// Whether it reports a lag, or a peer that the daemon has outrun.
    pub fn has_trouble(&self) -> bool {
        self.lag != Lag::None || !self.outrun.is_empty()
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.author.0);
        out.put_u64(self.version);
        out.put_u32(self.speed);
        for peer in &self.outrun {
            out.put_u8(OUTRUN);
            out.put_u64(peer.0);
        }
        match self.lag {
            Lag::None => out.put_u8(0),
            Lag::One(origin) => {
                out.put_u8(1);
                out.put_u64(origin.0);
            }
            Lag::Several => out.put_u8(2),
        }
    }

    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        let author = Incarnation(from.try_get_u64().ok()?);
        let version = from.try_get_u64().ok()?;
        let speed = from.try_get_u32().ok()?;
        let mut outrun = Vec::new();
        while from.first() == Some(&OUTRUN) && outrun.len() < MAX_PEERS {
            from.advance(1);
            outrun.push(Incarnation(from.try_get_u64().ok()?));
        }
        let lag = match from.try_get_u8().ok()? {
            0 => Lag::None,
            1 => Lag::One(Incarnation(from.try_get_u64().ok()?)),
            2 => Lag::Several,
            _ => return None,
        };
        Some(Self { author, version, lag, speed, outrun })
    }
}
