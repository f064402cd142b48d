//! The lifecycle of one daemon: when it starts, restarts and counts as ready.
//!
//! A state machine without processes or clocks. Times are durations since the run began. Every input is a
//! `handle_*` method; [`Lifecycle::poll_start`] says when to start the program.
//!
//! A kubelet waits 10 s to 5 min between restarts. That is too long for somebody who watches, so here it
//! is 1 s to 60 s.

use std::time::Duration;

/// The delay before the first restart.
const FIRST_BACK_OFF: Duration = Duration::from_secs(1);
/// The longest delay before a restart.
const MAX_BACK_OFF: Duration = Duration::from_secs(60);
/// After a daemon was ready for this long, its next delay is [`FIRST_BACK_OFF`] again.
const HEALTHY_AFTER: Duration = Duration::from_secs(60);

/// A condition of `/readyz` that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FailedCondition {
    pub(super) name: String,
    pub(super) reason: String,
}

/// What a daemon's `/metrics` say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gauges {
    /// The number of open sessions, if the daemon reports it.
    pub(super) sessions: Option<u64>,
    /// The number of objects that lack their second keeper.
    pub(super) unpaired_objects: u64,
}

/// The result of probing a daemon. It has `gauges` if the probe has read `/metrics`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProbeResult {
    Ready {
        gauges: Option<Gauges>,
    },
    NotReady {
        failed: Vec<FailedCondition>,
        gauges: Option<Gauges>,
    },
    /// The daemon did not answer.
    Unreachable,
}

impl ProbeResult {
    pub(super) fn gauges(&self) -> Option<Gauges> {
        match self {
            Self::Ready { gauges } | Self::NotReady { gauges, .. } => *gauges,
            Self::Unreachable => None,
        }
    }
}

/// The state of a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Not running. Starts at `until`.
    Waiting { until: Duration },
    /// Running, and ready without interruption since `ready_since`.
    Running { ready_since: Option<Duration>, failed: Vec<FailedCondition>, sessions: Option<u64> },
    /// Told to stop, but still running.
    Stopping,
    /// Not running, and never started again.
    Stopped,
}

/// The state machine of one daemon.
#[derive(Clone, Debug)]
pub(super) struct Lifecycle {
    phase: Phase,
    stop: bool,
    restarts: u32,
    back_off: Duration,
    last_exit: Option<String>,
}

impl Lifecycle {
    /// A daemon that has to start at once.
    pub(super) fn new() -> Self {
        Self {
            phase: Phase::Waiting { until: Duration::ZERO },
            stop: false,
            restarts: 0,
            back_off: FIRST_BACK_OFF,
            last_exit: None,
        }
    }

    /// Returns true once when the program has to start. The caller then starts it.
    pub(super) fn poll_start(&mut self, now: Duration) -> bool {
        let due = matches!(self.phase, Phase::Waiting { until } if until <= now);
        if due {
            self.phase = Phase::Running { ready_since: None, failed: Vec::new(), sessions: None };
        }
        due
    }

    /// When [`Self::poll_start`] will return true.
    pub(super) fn next_start(&self) -> Option<Duration> {
        match self.phase {
            Phase::Waiting { until } => Some(until),
            _ => None,
        }
    }

    /// Returns whether readiness changed. Ignores a result that arrives after the daemon exited.
    pub(super) fn handle_probe(&mut self, now: Duration, result: ProbeResult) -> bool {
        let Phase::Running { ready_since, failed, sessions } = &mut self.phase else { return false };
        let was_ready = ready_since.is_some();
        *sessions = result.gauges().and_then(|gauges| gauges.sessions);
        match result {
            ProbeResult::Ready { .. } => {
                *ready_since = ready_since.or(Some(now));
                failed.clear();
            }
            ProbeResult::NotReady { failed: conditions, .. } => {
                *ready_since = None;
                *failed = conditions;
            }
            ProbeResult::Unreachable => *ready_since = None,
        }
        was_ready != ready_since.is_some()
    }

    /// Handles that the program exited or could not start. Returns the delay until the restart, or `None`
    /// after [`Self::handle_stop`].
    pub(super) fn handle_exit(&mut self, now: Duration, reason: String) -> Option<Duration> {
        self.last_exit = Some(reason);
        if self.stop {
            self.phase = Phase::Stopped;
            return None;
        }
        let was_healthy = matches!(
            self.phase,
            Phase::Running { ready_since: Some(since), .. } if now.saturating_sub(since) >= HEALTHY_AFTER
        );
        let delay = if was_healthy { FIRST_BACK_OFF } else { self.back_off };
        self.back_off = (delay * 2).min(MAX_BACK_OFF);
        self.restarts = self.restarts.saturating_add(1);
        self.phase = Phase::Waiting { until: now + delay };
        Some(delay)
    }

    /// From now on the daemon never starts again.
    pub(super) fn handle_stop(&mut self) {
        self.stop = true;
        self.phase = match self.phase {
            Phase::Running { .. } | Phase::Stopping => Phase::Stopping,
            Phase::Waiting { .. } | Phase::Stopped => Phase::Stopped,
        };
    }

    pub(super) fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Running { ready_since: Some(_), .. })
    }

    pub(super) fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Number of restarts, including one that is waiting.
    pub(super) fn restarts(&self) -> u32 {
        self.restarts
    }

    /// Says in a few words why the daemon is not ready. `None` if it is ready.
    pub(super) fn why_not_ready(&self) -> Option<String> {
        match &self.phase {
            Phase::Running { ready_since: Some(_), .. } => None,
            Phase::Running { failed, .. } if !failed.is_empty() => {
                let conditions = failed
                    .iter()
                    .map(|c| if c.reason.is_empty() { c.name.clone() } else { format!("{} ({})", c.name, c.reason) });
                Some(format!("not ready: {}", conditions.collect::<Vec<_>>().join(", ")))
            }
            Phase::Running { .. } => Some("running, but not answering on its admin address yet".to_owned()),
            Phase::Waiting { .. } | Phase::Stopping | Phase::Stopped => {
                Some(self.last_exit.clone().unwrap_or_else(|| "not started".to_owned()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn failed() -> Vec<FailedCondition> {
        [("peers", "0 of 2"), ("kms", "")]
            .map(|(name, reason)| FailedCondition { name: name.into(), reason: reason.into() })
            .into()
    }

    fn ready() -> ProbeResult {
        ProbeResult::Ready { gauges: Some(Gauges { sessions: Some(2), unpaired_objects: 0 }) }
    }

    /// A daemon that exits at once: the delay doubles up to its maximum.
    #[test]
    fn back_off_doubles_up_to_the_maximum() {
        let mut lifecycle = Lifecycle::new();
        let mut now = s(0);
        for (nth, want) in [1, 2, 4, 8, 16, 32, 60, 60].into_iter().enumerate() {
            assert!(lifecycle.poll_start(now), "start {nth}");
            assert!(!lifecycle.poll_start(now), "starts only once");
            assert_eq!(lifecycle.handle_exit(now, "exited with status 1".into()), Some(s(want)), "exit {nth}");
            assert_eq!(lifecycle.next_start(), Some(now + s(want)));
            assert!(!lifecycle.poll_start(now + s(want) - Duration::from_millis(1)), "too early {nth}");
            now += s(want);
        }
        assert_eq!(lifecycle.restarts(), 8);
    }

    /// The time for which it was ready counts, not the time for which it ran.
    #[test]
    fn back_off_starts_over_after_a_minute_of_readiness() {
        for (ready_at, exit_at, want) in [(None, 500, 2), (Some(0), 59, 2), (Some(0), 60, 1), (Some(450), 500, 2)] {
            let mut lifecycle = Lifecycle::new();
            assert!(lifecycle.poll_start(s(0)));
            assert_eq!(lifecycle.handle_exit(s(0), "first".into()), Some(s(1)));
            assert!(lifecycle.poll_start(s(1)));
            if let Some(at) = ready_at {
                assert!(lifecycle.handle_probe(s(1 + at), ready()));
            }
            assert_eq!(
                lifecycle.handle_exit(s(1 + exit_at), "second".into()),
                Some(s(want)),
                "ready at {ready_at:?}, exit at {exit_at}"
            );
        }
    }

    #[test]
    fn an_interruption_resets_ready_since() {
        let mut lifecycle = Lifecycle::new();
        assert!(lifecycle.poll_start(s(0)));
        assert!(lifecycle.handle_probe(s(1), ready()));
        assert!(!lifecycle.handle_probe(s(2), ready()), "nothing changed");
        assert!(lifecycle.handle_probe(s(50), ProbeResult::NotReady { failed: failed(), gauges: None }));
        assert_eq!(lifecycle.why_not_ready().unwrap(), "not ready: peers (0 of 2), kms");
        assert!(lifecycle.handle_probe(s(51), ready()));
        assert_eq!(lifecycle.phase(), &Phase::Running { ready_since: Some(s(51)), failed: vec![], sessions: Some(2) });
        assert!(lifecycle.handle_probe(s(52), ProbeResult::Unreachable));
        assert!(!lifecycle.is_ready());
    }

    #[test]
    fn a_probe_result_after_the_exit_is_ignored() {
        let mut lifecycle = Lifecycle::new();
        assert!(lifecycle.poll_start(s(0)));
        lifecycle.handle_exit(s(1), "killed by SIGKILL".into());
        assert!(!lifecycle.handle_probe(s(1), ready()));
        assert!(!lifecycle.is_ready());
        assert_eq!(lifecycle.why_not_ready().unwrap(), "killed by SIGKILL");
    }

    #[test]
    fn a_stopped_daemon_never_starts() {
        let mut running = Lifecycle::new();
        assert!(running.poll_start(s(0)));
        running.handle_stop();
        assert_eq!(running.phase(), &Phase::Stopping);
        assert_eq!(running.handle_exit(s(3), "exited with status 0".into()), None);
        assert_eq!(running.phase(), &Phase::Stopped);
        assert_eq!(running.restarts(), 0);

        let mut waiting = Lifecycle::new();
        assert!(waiting.poll_start(s(0)));
        waiting.handle_exit(s(0), "exited with status 1".into());
        waiting.handle_stop();
        assert!(!waiting.poll_start(s(1_000)), "it waited for a restart");
        assert_eq!((waiting.phase(), waiting.next_start()), (&Phase::Stopped, None));
    }
}
