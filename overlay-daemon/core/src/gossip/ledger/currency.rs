//! Whether a daemon is current: nothing is hidden from it, and it has what it had heard of a moment ago.

use crate::counts::{Cause, Serial};
use crate::time::Millis;

/// A daemon or subscription that lacks a message for so long says that it is behind.
pub(crate) const MAX_LAG_MS: u64 = 5_000;

/// Why a daemon or subscription is not current, and since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The latest cause.
    pub cause: Cause,
    /// When the first one arose.
    pub since: Millis,
}

/// Follows the distance between what a daemon has heard of and what it has.
#[derive(Debug, Default)]
pub(crate) struct Pursuit {
    /// What it lacked at that time.
    goal: Option<(Millis, Vec<Serial>)>,
    /// It has everything that it had heard of then.
    reached_at: Option<Millis>,
}

impl Pursuit {
    /// `lacking` is what the daemon lacks now, and `has` says whether it has a number. Returns whether it keeps up.
    pub(crate) fn update(&mut self, lacking: Vec<Serial>, has: impl Fn(Serial) -> bool, now: Millis) -> bool {
        // What only a lost peer had offered is not waited for.
        let is_lacking = |origin| lacking.binary_search_by_key(&origin, |serial| serial.origin).is_ok();
        let is_reached = |goal: &[Serial]| goal.iter().all(|serial| has(*serial) || !is_lacking(serial.origin));
        if let Some((at, _)) = self.goal.take_if(|(_, goal)| is_reached(goal)) {
            self.reached_at = Some(at);
        }
        if lacking.is_empty() {
            self.reached_at = Some(now);
        } else {
            self.goal.get_or_insert((now, lacking));
        }
        self.reached_at.is_some_and(|at| now.since(at) <= MAX_LAG_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Incarnation;

    #[test]
    fn a_daemon_keeps_up_while_it_has_what_it_had_heard_of_five_seconds_ago() {
        let mut pursuit = Pursuit::default();
        // The origin that it lacks, up to which number, and how much it has of each origin.
        for (ms, (origin, heard), have, keeps_up, case) in [
            (0, (1, 2), 0, false, "it has never had everything"),
            (1_000, (1, 4), 2, true, "it has reached its first goal"),
            (5_000, (1, 6), 3, true, "that was heard of five seconds ago"),
            (5_001, (1, 6), 3, false, "and now longer"),
            (5_002, (2, 9), 3, true, "nobody offers the first origin any more"),
            (6_001, (2, 9), 3, false, "its second goal was from 1,000"),
        ] {
            let lacking = vec![Serial { origin: Incarnation(origin), number: heard }];
            assert_eq!(pursuit.update(lacking, |serial| serial.number <= have, Millis(ms)), keeps_up, "{case}");
        }
        assert!(pursuit.update(Vec::new(), |_| false, Millis(60_000)));
    }
}
