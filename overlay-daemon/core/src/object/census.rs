//! The parts of the records with which a daemon asks all others about an object.

use bytes::{Buf, Bytes};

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
    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        match from.try_get_u8().ok()? {
            3 => from.try_get_u64().ok().map(Self::Extension),
            kind => [Self::Copy, Self::Keeper, Self::NearbyKeeper].get(usize::from(kind)).copied(),
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        match self {
            Self::Copy => vec![0],
            Self::Keeper => vec![1],
            Self::NearbyKeeper => vec![2],
            Self::Extension(at_ms) => [&[3][..], &at_ms.to_be_bytes()].concat(),
        }
    }
}

impl Tally {
    /// Nobody needs to know of more daemons than these.
    pub const ENOUGH: u8 = 2;

    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        let (found, state) = (from.try_get_u8().ok()?, usize::from(from.try_get_u8().ok()?));
        Some(Self { found, state: *[Counted::Pending, Counted::Some, Counted::All].get(state)? })
    }
}
