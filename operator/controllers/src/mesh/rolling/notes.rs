//! What scaling and restarting tell the rest of a reconciliation: messages for the user, and when to requeue.
//!
//! Scaling down and restarting each return `Notes`, and `apply.rs` merges them.

use std::time::Duration;

use overlay_api::resource::Warning;

use super::gate::Wait;
use super::survey::Member;

/// How often the operator checks again while the gate is closed. It has to poll, because sessions and objects change
/// without any event in Kubernetes.
pub(super) const GATE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// What the status and the events say about the gate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notes {
    /// Why the next daemon is not stopped yet. The ordinary wait for a pod that is being replaced has no message.
    pub waiting: Option<String>,
    /// Whether the operator waits because objects or values would be lost, rather than for a pod, an answer or
    /// sessions. During an upgrade, `upgrade::held_since` does not blame such a wait on the new image.
    pub waits_for_copies: bool,
    /// A warning that objects may be lost, because daemons are stopped without the gate's consent, as with
    /// `spec.stopRegardless` or after a crash. `loss::record` logs it, and publishes it as an event.
    pub object_loss: Option<String>,
    /// A warning that values may be lost, for the same reason.
    pub value_loss: Option<String>,
    /// Why the PodDisruptionBudget allows no eviction, for `status.warnings`. The operator blocks evictions while a
    /// node drain could lose data. There is no message while pods are being replaced.
    pub eviction_warning: Option<Warning>,
    /// The delay after which to reconcile again. None if scaling and restarting need no further check.
    pub next: Option<Duration>,
}

impl Notes {
    /// Asks for another check soon, without telling the user anything.
    pub(super) fn poll_again() -> Self {
        Self { next: Some(GATE_POLL_INTERVAL), ..Self::default() }
    }

    /// Says why `member` is not stopped yet, and asks for another check soon.
    pub(super) fn waiting(member: &Member, wait: &Wait) -> Self {
        let message = format!("{} is not stopped yet: {wait}. To go on anyway, set spec.stopRegardless", member.name);
        let waits_for_copies = matches!(wait, Wait::Objects { .. } | Wait::Values(_));
        Self { waiting: Some(message), waits_for_copies, ..Self::poll_again() }
    }

    /// Merges the notes of two steps. It keeps the shorter delay, and the message of `self` where both have one.
    #[must_use]
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            waiting: self.waiting.or(other.waiting),
            waits_for_copies: self.waits_for_copies || other.waits_for_copies,
            object_loss: self.object_loss.or(other.object_loss),
            value_loss: self.value_loss.or(other.value_loss),
            eviction_warning: self.eviction_warning.or(other.eviction_warning),
            next: [self.next, other.next].into_iter().flatten().min(),
        }
    }
}
