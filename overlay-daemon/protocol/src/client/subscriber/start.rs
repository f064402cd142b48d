//! Where a subscription begins.
//!
//! Only counts and a monotonic clock can show that nothing is missing. A saved position without counts has neither: its
//! time is from a wall clock, which may be another machine's, or may have been set since.

use super::position::Position;
use crate::identity::Incarnation;
use crate::message::MessageId;
use crate::time::Time;

/// Where a subscription begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// With new messages.
    Now,
    /// With the messages that were published up to this many milliseconds before a daemon accepts it.
    Since(u64),
    /// Where an earlier subscription ended. If that position has no counts, a gap comes first.
    After(Position),
    /// At a moment that this process has timed itself, and that does not move while no daemon answers.
    Earlier {
        /// How long before the subscription's creation that moment was.
        age_ms: u64,
        /// See [`Position::last`].
        last: Option<(Incarnation, MessageId)>,
    },
}

impl Start {
    /// The position of a subscription that is created at `unix_ms`, until a daemon says more.
    #[must_use]
    pub fn position(&self, unix_ms: u64) -> Position {
        match self {
            Self::Now => Position::uncounted(unix_ms, None),
            Self::Since(since_ms) => Position::uncounted(unix_ms.saturating_sub(*since_ms), None),
            Self::After(position) => position.clone(),
            Self::Earlier { age_ms, last } => Position::uncounted(unix_ms.saturating_sub(*age_ms), *last),
        }
    }

    /// Whether it is a saved time, which can't prove that nothing is missing.
    #[must_use]
    pub fn needs_gap(&self) -> bool {
        matches!(self, Self::After(position) if position.counts.is_none())
    }

    /// How far in the past it lies, for a subscription that is created at `time`.
    #[must_use]
    pub fn age_ms(&self, time: Time) -> u64 {
        match self {
            Self::Now => 0,
            Self::Since(age_ms) | Self::Earlier { age_ms, .. } => *age_ms,
            Self::After(position) => time.unix_ms.saturating_sub(position.unix_ms),
        }
    }

    /// The start of a subscription that is created at `time`, in place of one that was created with this start at
    /// `created_at`. It gets what was published in between too, unless it wants only new messages.
    ///
    /// The monotonic clock may stand still while the machine sleeps. So the wall clock can add time, but take none away.
    #[must_use]
    pub fn postponed(&self, created_at: Time, time: Time) -> Self {
        let last = match self {
            Self::Now | Self::After(_) => return self.clone(),
            Self::Since(_) => None,
            Self::Earlier { last, .. } => *last,
        };
        let monotonic_ms = time.now.since(created_at.now);
        let wall_ms = time.unix_ms.saturating_sub(created_at.unix_ms);
        let age_ms = self.age_ms(created_at).saturating_add(monotonic_ms.max(wall_ms));
        Self::Earlier { age_ms, last }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Millis;

    #[test]
    fn a_postponed_start_is_as_old_as_the_faster_clock_says() {
        let created_at = Time { now: Millis(0), unix_ms: 100_000 };
        for (unix_ms, age_ms, case) in
            [(103_000, 3_500, "both agree"), (40_000, 3_500, "set back"), (160_000, 60_500, "the machine slept")]
        {
            let postponed = Start::Since(500).postponed(created_at, Time { now: Millis(3_000), unix_ms });
            assert_eq!(postponed, Start::Earlier { age_ms, last: None }, "{case}");
        }
    }
}
