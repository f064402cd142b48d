//! The parts of the records with which a daemon asks all others about an object.

use bytes::{Buf, Bytes};

use super::lease::LEASE_MS;
use crate::identity::Incarnation;

/// Tells one census from all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CensusId {
    /// The process that began it.
    pub daemon: Incarnation,
    /// Its number there.
    pub number: u32,
}

/// Which daemons a census counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Those with a whole copy.
    Copy,
    /// The keepers.
    Keeper,
    /// The keepers among the sender's peers. This census is not passed on.
    NearbyKeeper,
    /// The keepers that have lengthened the lifetime until this time, in milliseconds since 1970.
    Extension(u64),
    /// The keepers that keep it for a value which a client is about to write at this time, in milliseconds since 1970.
    Claim(u64),
    /// None. The value for which it was claimed has lost against a later one, so no daemon is to wait for that.
    Superseded,
}

/// Which daemons have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// More answers will follow.
    Pending,
    /// No more will follow, but some daemon was out of reach.
    Some,
    /// All of them.
    All,
}

/// An answer to a census.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// How many daemons were counted since the sender's last answer.
    pub found: u8,
    /// Which have answered.
    pub state: Counted,
}

impl CensusId {
    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        Some(Self { daemon: Incarnation(from.try_get_u64().ok()?), number: from.try_get_u32().ok()? })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [&self.daemon.0.to_be_bytes()[..], &self.number.to_be_bytes()].concat()
    }
}

impl Subject {
    /// Until when every copy is to live. None for a census that only counts.
    pub fn expiry_ms(self) -> Option<u64> {
        match self {
            Self::Extension(until_ms) => Some(until_ms),
            Self::Claim(at_ms) => Some(at_ms.saturating_add(LEASE_MS)),
            Self::Copy | Self::Keeper | Self::NearbyKeeper | Self::Superseded => None,
        }
    }

    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        match from.try_get_u8().ok()? {
            3 => from.try_get_u64().ok().map(Self::Extension),
            4 => from.try_get_u64().ok().map(Self::Claim),
            5 => Some(Self::Superseded),
            kind => [Self::Copy, Self::Keeper, Self::NearbyKeeper].get(usize::from(kind)).copied(),
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        match self {
            Self::Copy => vec![0],
            Self::Keeper => vec![1],
            Self::NearbyKeeper => vec![2],
            Self::Extension(at_ms) => [&[3][..], &at_ms.to_be_bytes()].concat(),
            Self::Claim(at_ms) => [&[4][..], &at_ms.to_be_bytes()].concat(),
            Self::Superseded => vec![5],
        }
    }
}

impl Counted {
    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        [Self::Pending, Self::Some, Self::All].get(usize::from(from.try_get_u8().ok()?)).copied()
    }
}

impl Tally {
    /// Nobody needs to know of more daemons than these.
    pub const ENOUGH: u8 = 2;

    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        Some(Self { found: from.try_get_u8().ok()?, state: Counted::decode(from)? })
    }
}
