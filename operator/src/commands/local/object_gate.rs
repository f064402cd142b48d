//! A restarted daemon is ready before it has copied any objects, and even before it has a session for them. If its peer
//! stopped at that moment, the drain would find nobody to hand them to. So a daemon's restart waits at this gate until
//! the daemon says that each of its objects has a second keeper.
//!
//! Times are durations since the run began.

use std::time::Duration;

/// How long a restart waits at most. The edit may have left the other daemons without capacity for the objects.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ObjectGate {
    reached_at: Duration,
    /// What the last probe since then has found.
    unpaired_objects: Option<u64>,
}

impl ObjectGate {
    pub(super) fn new(now: Duration) -> Self {
        Self { reached_at: now, unpaired_objects: None }
    }

    pub(super) fn handle_probe(&mut self, began_at: Duration, unpaired_objects: u64) {
        // An earlier probe may have counted on a partner that has stopped since.
        if began_at >= self.reached_at {
            self.unpaired_objects = Some(unpaired_objects);
        }
    }

    /// Whether the daemon has said that some of its objects lack their second keeper.
    pub(super) fn awaits_copies(self) -> bool {
        self.unpaired_objects.is_some_and(|count| count > 0)
    }

    pub(super) fn is_open(self, now: Duration) -> bool {
        self.unpaired_objects == Some(0) || now >= self.reached_at + TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn only_a_probe_that_began_at_the_gate_opens_it() {
        let mut gate = ObjectGate::new(s(100));
        gate.handle_probe(s(99), 0);
        assert!(!gate.is_open(s(101)));
        gate.handle_probe(s(101), 0);
        assert!(gate.is_open(s(101)));
    }

    #[test]
    fn the_wait_for_copies_ends_at_the_timeout() {
        let mut gate = ObjectGate::new(s(100));
        gate.handle_probe(s(101), 2);
        assert!(gate.awaits_copies());
        assert!(!gate.is_open(s(129)));
        assert!(gate.is_open(s(130)));
    }
}
