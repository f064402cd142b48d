//! When to dial a peer: when there is no session with it, and before a session ends because a certificate
//! expires. In that case the new session replaces the old one without a gap.

use std::time::Duration;

use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::{Instant, sleep_until};

use overlay_transport::system::backoff::Backoff;
use overlay_transport::system::clock::Clock;

/// The first pause after a failure. Pauses double up to [`MAX_PAUSE`]. Jitter makes them up to twice as
/// long, so that the daemons of a mesh do not dial at the same time.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause, before jitter.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// A session that lasts this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// The longest lifetime of a session that is planned for. An `Instant` could not represent the end of
/// certificates that never expire.
const MAX_LIFETIME: Duration = Duration::from_secs(365 * 86_400);

/// When to dial one peer.
pub(super) struct DialSchedule {
    clock: Clock,
    backoff: Backoff,
    not_before: Instant,
    /// When to dial although there is a session, because it will end.
    replace_at: Option<Instant>,
    /// The number of the newest dialed session, and when it began.
    newest: Option<(u64, Instant)>,
}

impl DialSchedule {
    /// Dials at once.
    pub(super) fn new(clock: Clock) -> Self {
        let backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        Self { clock, backoff, not_before: clock.instant(), replace_at: None, newest: None }
    }

    /// Waits until it is time to dial. `connected` tells whether there is a session with the peer,
    /// whichever side dialed it.
    pub(super) async fn due(&self, connected: &mut watch::Receiver<bool>) -> Result<(), RecvError> {
        sleep_until(self.not_before).await;
        let replace = async {
            match self.replace_at {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            disconnected = connected.wait_for(|connected| !connected) => disconnected.map(drop),
            () = replace => Ok(()),
        }
    }

    /// Handles a new session, which ends at `ends_ms` (since 1970), and whose HELLO must be answered until
    /// `handshake_deadline`. Returns the session's number.
    pub(super) fn handle_session(&mut self, ends_ms: u64, handshake_deadline: Instant) -> u64 {
        let now = self.clock.instant();
        let lifetime = Duration::from_millis(ends_ms.saturating_sub(self.clock.unix_ms())).min(MAX_LIFETIME);
        let number = self.newest.map_or(1, |(number, _)| number + 1);
        self.newest = Some((number, now));
        self.replace_at = Some(now + renewal_delay(lifetime));
        // Until then the hub has reported the session as connected, or it has ended.
        self.not_before = handshake_deadline;
        number
    }

    /// Handles the end of a session. `number` is `None` if its task panicked. `others` tells whether
    /// another dialed session is still open.
    pub(super) fn handle_end(&mut self, number: Option<u64>, others: bool) {
        let Some((_, began)) = self.newest.filter(|(newest, _)| number.is_none_or(|number| number == *newest)) else {
            return; // it was replaced
        };
        if began.elapsed() >= STABLE_AFTER {
            self.backoff.reset();
        }
        self.handle_failure();
        // The session that it was to replace will still end soon.
        self.replace_at = others.then_some(self.not_before);
    }

    /// Handles a failed dial.
    pub(super) fn handle_failure(&mut self) {
        self.not_before = self.clock.deadline(self.backoff.next_delay());
    }
}

/// A random time from 70 to 80 % of a session's lifetime. Certificates that were issued together expire together, and
/// the sessions of a mesh must not all be replaced at one instant.
fn renewal_delay(lifetime: Duration) -> Duration {
    lifetime * fastrand::u32(70_000..80_000) / 100_000
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How long the schedule waits, or `None` if it never dials.
    async fn wait(schedule: &DialSchedule, connected: &mut watch::Receiver<bool>) -> Option<Duration> {
        let began = Instant::now();
        let due = tokio::time::timeout(Duration::from_secs(10 * 86_400), schedule.due(connected)).await;
        due.ok().map(|due| {
            due.unwrap();
            began.elapsed()
        })
    }

    #[test]
    fn sessions_that_end_together_are_replaced_at_different_times() {
        let seconds = (0..1_000).map(|_| renewal_delay(Duration::from_secs(100)).as_secs());
        assert_eq!(std::collections::BTreeSet::from_iter(seconds), (70..80).collect());
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_is_replaced_before_its_certificate_expires() {
        let clock = Clock::start();
        let (sender, mut connected) = watch::channel(false);
        let mut schedule = DialSchedule::new(clock);
        assert_eq!(wait(&schedule, &mut connected).await, Some(Duration::ZERO), "at once");
        let hour = 3_600_000;
        let first = schedule.handle_session(clock.unix_ms() + hour, clock.deadline(Duration::from_secs(3)));
        sender.send_replace(true);
        let waited = wait(&schedule, &mut connected).await.unwrap();
        assert!((2_519..=2_880).contains(&waited.as_secs()), "after 70 to 80 % of its lifetime: {waited:?}");
        let second = schedule.handle_session(clock.unix_ms() + hour, clock.deadline(Duration::from_secs(3)));
        schedule.handle_end(Some(second), true);
        let waited = wait(&schedule, &mut connected).await.unwrap();
        assert!(waited <= MIN_PAUSE * 2, "the first session still needs a replacement: {waited:?}");
        let third = schedule.handle_session(clock.unix_ms() + 24 * hour, clock.deadline(Duration::from_secs(3)));
        schedule.handle_end(Some(first), true);
        let waited = wait(&schedule, &mut connected).await.unwrap();
        assert!(waited > Duration::from_secs(16 * 3_600), "the end of a replaced session changes nothing: {waited:?}");
        schedule.handle_end(Some(third), false);
        assert_eq!(wait(&schedule, &mut connected).await, None, "the peer has dialed a session");
        sender.send_replace(false);
        assert!(wait(&schedule, &mut connected).await.is_some());
    }
}
