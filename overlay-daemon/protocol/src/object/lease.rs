//! The part of an object's lifetime that it has only for the sake of a value.

use bytes::{Buf, Bytes};

/// An object that a value names, or is about to, is kept for this long from now on.
pub const LEASE_MS: u64 = 900_000;

/// What has become of the value for which an object was claimed. It only moves forward, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// No daemon is known to have the value yet.
    Awaited,
    /// Some daemon has the value.
    Named,
    /// A daemon that had the value has no value any more that names the object.
    Released,
}

/// A writer's word that a value is about to name an object. Of two claims, the greater one holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// When it was made, in milliseconds since 1970.
    pub at_ms: u64,
    /// What has become of the value.
    pub need: Need,
}

/// Says in which part of its lifetime an object may be evicted for other objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The end of the lifetime that `put` and `extend` have given it, in milliseconds since 1970. That always stays.
    pub promised_until_ms: u64,
    /// The latest claim.
    pub claim: Claim,
}

impl Lease {
    /// The lease of an object that no value has needed, so that all of its lifetime is promised.
    pub const fn unclaimed(promised_until_ms: u64) -> Self {
        Self { promised_until_ms, claim: Claim { at_ms: 0, need: Need::Awaited } }
    }

    /// What two daemons know together.
    pub fn merged(self, other: Self) -> Self {
        Self {
            promised_until_ms: self.promised_until_ms.max(other.promised_until_ms),
            claim: self.claim.max(other.claim),
        }
    }

    /// Replaces the claim with a later one, whatever the clock of the earlier one said.
    pub fn claim_again(&mut self, at_ms: u64, need: Need) {
        self.claim = Claim { at_ms: at_ms.max(self.claim.at_ms.saturating_add(1)), need };
    }

    /// Reads one from the start of `from`. None if it is cut short or invalid.
    pub fn decode(from: &mut Bytes) -> Option<Self> {
        let promised_until_ms = from.try_get_u64().ok()?;
        let at_ms = from.try_get_u64().ok()?;
        let need = *[Need::Awaited, Need::Named, Need::Released].get(usize::from(from.try_get_u8().ok()?))?;
        Some(Self { promised_until_ms, claim: Claim { at_ms, need } })
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [&self.promised_until_ms.to_be_bytes()[..], &self.claim.at_ms.to_be_bytes(), &[self.claim.need as u8]].concat()
    }
}
