//! Decides when a version is offered to the program again, because something that it needs may have been late. Performs no I/O.
//!
//! One commit adds a certificate to a Secret, and names it in the configuration. The mesh brings the configuration at once,
//! and the kubelet brings the certificate up to 90 s later. The program's first answer then says nothing about the commit.

use std::time::Duration;

use overlay_client::ObjectName;

use crate::target::LAPSE;

/// The kubelet has updated all volumes of a pod after this time.
const KUBELET_DELAY: Duration = LAPSE;
/// The pause between two attempts while a refusal does not count yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// How a follower allows for late inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// A refusal is final until the key is set again.
    Never,
    /// A refusal counts at once, and the version is retried when the kubelet has caught up.
    Once,
    /// A refusal is retried until the kubelet has caught up, and counts only then.
    Patient,
    /// A program can't refuse a signal, so the signal is repeated when the kubelet has caught up.
    RepeatSignal,
}

/// The program's refusals of one version.
#[derive(Clone, Copy, Debug)]
struct Refusals {
    content: ObjectName,
    first: Duration,
    last: Duration,
}

/// The retries of one follower.
#[derive(Debug)]
pub(super) struct LateInputs {
    pub(super) policy: RetryPolicy,
    refusals: Option<Refusals>,
    /// When the signal is repeated.
    pub(super) signal_at: Option<Duration>,
}

impl LateInputs {
    pub(super) fn new(policy: RetryPolicy) -> Self {
        Self { policy, refusals: None, signal_at: None }
    }

    /// Forgets the refusals of other versions than the wanted one.
    pub(super) fn handle_wanted(&mut self, content: ObjectName) {
        self.refusals.take_if(|refusals| refusals.content != content);
    }

    pub(super) fn handle_refusal(&mut self, content: ObjectName, now: Duration) {
        let first = self.refusals.map_or(now, |refusals| refusals.first);
        self.refusals = Some(Refusals { content, first, last: now });
    }

    /// The program has taken another version than the one with which it started.
    pub(super) fn handle_change(&mut self, now: Duration) {
        if self.policy == RetryPolicy::RepeatSignal {
            self.signal_at = Some(now + KUBELET_DELAY);
        }
    }

    pub(super) fn is_first_attempt(&self) -> bool {
        self.refusals.is_none()
    }

    /// When the refused version gets its next attempt.
    pub(super) fn retry_at(&self) -> Option<Duration> {
        let refusals = self.refusals?;
        let caught_up = refusals.first + KUBELET_DELAY;
        match self.policy {
            _ if refusals.last >= caught_up => None,
            RetryPolicy::Never | RetryPolicy::RepeatSignal => None,
            RetryPolicy::Once => Some(caught_up),
            RetryPolicy::Patient => Some(caught_up.min(refusals.last + RETRY_INTERVAL)),
        }
    }

    /// Whether the program's refusal does not count yet.
    pub(super) fn excuses_refusal(&self) -> bool {
        self.policy == RetryPolicy::Patient && self.retry_at().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_attempt_comes_when_the_kubelet_has_caught_up() {
        for (policy, expected) in [
            (RetryPolicy::Never, vec![0]),
            (RetryPolicy::Once, vec![0, 120]),
            (RetryPolicy::Patient, vec![0, 15, 30, 45, 60, 75, 90, 105, 120]),
        ] {
            let mut inputs = LateInputs::new(policy);
            let mut attempts = Vec::new();
            let mut next = Some(Duration::ZERO);
            while let Some(now) = next {
                attempts.push(now.as_secs());
                inputs.handle_refusal(ObjectName::of(b""), now);
                assert_eq!(inputs.excuses_refusal(), policy == RetryPolicy::Patient && now < KUBELET_DELAY);
                next = inputs.retry_at();
            }
            assert_eq!(attempts, expected);
        }
    }
}
