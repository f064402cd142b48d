//! Decides when to offer a version to the program again, because another input may have been late. Performs no I/O.
//!
//! For example, one commit adds a certificate to a Secret, and names the certificate in the configuration. The mesh
//! delivers the configuration at once, and the kubelet delivers the certificate up to 90 s later. The program's first
//! refusal then says nothing about the commit. So the last attempt comes [`KUBELET_DELAY`] after that refusal.
//!
//! The kubelet counts as *caught up* after that delay of two minutes.

use std::time::Duration;

use overlay_client::ObjectName;

use crate::timing::{KUBELET_DELAY, REFUSAL_RETRY_INTERVAL};

/// How a follower allows for late inputs. `related_changes.rs` chooses the policy from the follower's options.
///
/// `Patient` and `RepeatSignal` are for a program that is known to read other volumes of the kubelet. Other followers
/// that the operator configures use `Once`, unless they run with `--once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// A refusal is final until the key is set again.
    Never,
    /// A refusal is reported at once. The version is retried when the kubelet has caught up.
    Once,
    /// The version is retried at intervals until the kubelet has caught up. Until then, a refusal is reported as
    /// pending.
    Patient,
    /// A program can't refuse a signal, so the signal is repeated when the kubelet has caught up.
    RepeatSignal,
}

/// When the program first and last refused one version.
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
    /// When the signal is repeated. The caller clears this timer when it sends the signal.
    pub(super) signal_at: Option<Duration>,
}

impl LateInputs {
    pub(super) fn new(policy: RetryPolicy) -> Self {
        Self { policy, refusals: None, signal_at: None }
    }

    /// Forgets the refusals if a different version is wanted now.
    pub(super) fn handle_wanted(&mut self, content: ObjectName) {
        self.refusals.take_if(|refusals| refusals.content != content);
    }

    /// Records a refusal of the wanted version. `handle_wanted` has already forgotten those of any other version.
    pub(super) fn handle_refusal(&mut self, content: ObjectName, now: Duration) {
        let first = self.refusals.map_or(now, |refusals| refusals.first);
        self.refusals = Some(Refusals { content, first, last: now });
    }

    /// Schedules the repeated signal after the applied version has changed. Don't call it for the follower's first
    /// version: the program starts with that version, so there is no reload to repeat.
    pub(super) fn handle_change(&mut self, now: Duration) {
        if self.policy == RetryPolicy::RepeatSignal {
            self.signal_at = Some(now + KUBELET_DELAY);
        }
    }

    /// Whether the wanted version has not been refused so far.
    pub(super) fn is_first_attempt(&self) -> bool {
        self.refusals.is_none()
    }

    /// When the refused version gets its next attempt. None if there is no refusal, or the refusal is final.
    pub(super) fn retry_at(&self) -> Option<Duration> {
        let refusals = self.refusals?;
        let caught_up = refusals.first + KUBELET_DELAY;
        match self.policy {
            // The program has refused the version even with all its inputs.
            _ if refusals.last >= caught_up => None,
            // `RepeatSignal` has its own timer, `signal_at`.
            RetryPolicy::Never | RetryPolicy::RepeatSignal => None,
            RetryPolicy::Once => Some(caught_up),
            RetryPolicy::Patient => Some(caught_up.min(refusals.last + REFUSAL_RETRY_INTERVAL)),
        }
    }

    /// Whether the follower's report says "pending" instead of "refused", because a retry may still succeed.
    pub(super) fn reports_refusal_as_pending(&self) -> bool {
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
                assert_eq!(inputs.reports_refusal_as_pending(), policy == RetryPolicy::Patient && now < KUBELET_DELAY);
                next = inputs.retry_at();
            }
            assert_eq!(attempts, expected);
        }
    }
}
