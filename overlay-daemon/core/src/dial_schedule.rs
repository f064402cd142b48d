//! When to dial a peer: when there is no session with it, and before a session ends because a certificate
//! expires. In that case the new session replaces the old one without a gap.

use overlay_protocol::backoff::Jitter;
use overlay_protocol::time::Millis;

/// The first pause after a failure. Pauses double up to [`MAX_PAUSE_MS`]. Jitter makes them up to twice as
/// long, so that the daemons of a mesh do not dial at the same time.
const MIN_PAUSE_MS: u64 = 100;
/// The longest pause, before jitter.
const MAX_PAUSE_MS: u64 = 10_000;
/// A session that lasts this long resets the backoff.
const STABLE_AFTER_MS: u64 = 10_000;

/// When to dial one peer. A new schedule dials at once.
///
/// The shell makes one dial at a time, and reports its result before the end of any session.
#[derive(Debug)]
pub struct DialSchedule {
    /// The pause after the next failure, before jitter.
    pause_ms: u64,
    not_before: Millis,
    /// When to dial although there is a session, because it will end.
    replace_at: Option<Millis>,
    /// The number of the newest dialed session, and when it began.
    newest: Option<(u64, Millis)>,
}

impl Default for DialSchedule {
    fn default() -> Self {
        Self { pause_ms: MIN_PAUSE_MS, not_before: Millis::AT_ONCE, replace_at: None, newest: None }
    }
}

impl DialSchedule {
    /// When to dial. `is_connected` tells whether there is a session with the peer, whichever side dialed it.
    #[must_use]
    pub fn next_dial(&self, is_connected: bool) -> Option<Millis> {
        if is_connected { self.replace_at.map(|at| at.max(self.not_before)) } else { Some(self.not_before) }
    }

    /// Handles a new session, which ends after `lifetime_ms`, and whose HELLO must be answered until
    /// `handshake_deadline`. Returns the session's number.
    pub fn handle_session(
        &mut self,
        lifetime_ms: u64,
        handshake_deadline: Millis,
        now: Millis,
        jitter: &mut Jitter,
    ) -> u64 {
        let number = self.newest.map_or(1, |(number, _)| number + 1);
        self.newest = Some((number, now));
        self.replace_at = Some(now.after(renewal_delay_ms(lifetime_ms, jitter)));
        // Until then the session is reported as connected, or it has ended.
        self.not_before = handshake_deadline;
        number
    }

    /// Handles the end of a session. `number` is `None` if its task panicked. `still_open` counts the other dialed
    /// sessions.
    pub fn handle_end(&mut self, number: Option<u64>, still_open: usize, now: Millis, jitter: &mut Jitter) {
        let Some((_, began)) = self.newest.filter(|(newest, _)| number.is_none_or(|number| number == *newest)) else {
            return; // it was replaced
        };
        if now.since(began) >= STABLE_AFTER_MS {
            self.pause_ms = MIN_PAUSE_MS;
        }
        self.handle_failure(now, jitter);
        // The session that it was to replace will still end soon.
        self.replace_at = (still_open > 0).then_some(self.not_before);
    }

    /// Handles a failed dial.
    pub fn handle_failure(&mut self, now: Millis, jitter: &mut Jitter) {
        self.not_before = now.after(self.pause_ms + jitter.below(self.pause_ms));
        self.pause_ms = MAX_PAUSE_MS.min(2 * self.pause_ms);
    }
}

/// A random time from 70 to 80 % of a session's lifetime. Certificates that were issued together expire together, and
/// the sessions of a mesh must not all be replaced at one instant.
fn renewal_delay_ms(lifetime_ms: u64, jitter: &mut Jitter) -> u64 {
    let tenth_ms = lifetime_ms / 10;
    7 * tenth_ms + jitter.below(tenth_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn sessions_that_end_together_are_replaced_at_different_times() {
        let jitter = &mut Jitter::new(1);
        let seconds = (0..1_000).map(|_| renewal_delay_ms(100_000, jitter) / 1_000);
        assert_eq!(std::collections::BTreeSet::from_iter(seconds), (70..80).collect());
    }

    #[test]
    fn pauses_double_until_a_session_is_stable() {
        let jitter = &mut Jitter::new(1);
        let mut schedule = DialSchedule::default();
        let assert_pause = |schedule: &DialSchedule, now: Millis, least_ms: u64| {
            let pause_ms = schedule.next_dial(false).unwrap().since(now);
            assert!((least_ms..2 * least_ms).contains(&pause_ms), "{pause_ms} for at least {least_ms}");
        };
        let mut now = Millis(0);
        for least_ms in [100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000] {
            schedule.handle_failure(now, jitter);
            assert_pause(&schedule, now, least_ms);
        }
        for (lasted_ms, least_ms) in [(9_999, 10_000), (10_000, 100)] {
            let number = schedule.handle_session(HOUR_MS, now.after(3_000), now, jitter);
            now = now.after(lasted_ms);
            schedule.handle_end(Some(number), 0, now, jitter);
            assert_pause(&schedule, now, least_ms);
        }
    }

    #[test]
    fn a_session_is_replaced_before_its_certificate_expires() {
        let jitter = &mut Jitter::new(1);
        let mut schedule = DialSchedule::default();
        let now = Millis(HOUR_MS);
        let deadline = now.after(3_000);
        let wait_ms = |schedule: &DialSchedule, is_connected| schedule.next_dial(is_connected).map(|at| at.since(now));
        assert_eq!(wait_ms(&schedule, false), Some(0), "at once");

        let first = schedule.handle_session(HOUR_MS, deadline, now, jitter);
        assert_eq!(wait_ms(&schedule, false), Some(3_000), "its handshake may still succeed");
        let waited_ms = wait_ms(&schedule, true).unwrap();
        assert!((2_520_000..2_880_000).contains(&waited_ms), "after 70 to 80 % of its lifetime: {waited_ms}");

        let second = schedule.handle_session(HOUR_MS, deadline, now, jitter);
        schedule.handle_end(Some(second), 1, now, jitter);
        let waited_ms = wait_ms(&schedule, true).unwrap();
        assert!(waited_ms < 2 * MIN_PAUSE_MS, "the first session still needs a replacement: {waited_ms}");

        let third = schedule.handle_session(24 * HOUR_MS, deadline, now, jitter);
        schedule.handle_end(Some(first), 1, now, jitter);
        let waited_ms = wait_ms(&schedule, true).unwrap();
        assert!(waited_ms > 16 * HOUR_MS, "the end of a replaced session changes nothing: {waited_ms}");

        schedule.handle_end(Some(third), 0, now, jitter);
        assert_eq!(wait_ms(&schedule, true), None, "the peer has dialed a session");
        assert!(wait_ms(&schedule, false).is_some());
    }
}
