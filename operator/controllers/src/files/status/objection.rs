//! Whether one pod has applied the present version of a key's files, and if not, why.
//!
//! The follower's report is not enough: for example, the program may crash just afterwards. So `pod_state.rs` checks
//! the pod's health, its report and its mounts, and each check can raise an *objection*. The objection with the worst
//! state decides.

/// The state of one version in one pod, from best to worst. The derived order is used to find the worst objection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodFileState {
    /// No check has raised an objection.
    Applied,
    /// The program does not have the version yet, or its health is not known yet.
    Pending,
    /// The program has crashed or turned unready, probably because of the version.
    Unhealthy,
    /// The follower reports that the version was refused, for example by the user's check command or by the program.
    Refused,
}

impl PodFileState {
    /// Whether the state is blamed on the version. `Pending` is not: such a pod may still apply the version.
    pub(super) fn is_failure(self) -> bool {
        matches!(self, Self::Unhealthy | Self::Refused)
    }
}

/// A reason why a pod does not count as having applied the version.
pub(super) struct Objection {
    /// The pod's state if this objection is the worst. Never `Applied`.
    pub(super) state: PodFileState,
    /// The rest of a sentence that begins with the pod's name, such as "has not applied it yet". The status shows it.
    pub(super) reason: String,
}

impl Objection {
    pub(super) fn pending(reason: impl Into<String>) -> Self {
        Self { state: PodFileState::Pending, reason: reason.into() }
    }

    pub(super) fn unhealthy(reason: impl Into<String>) -> Self {
        Self { state: PodFileState::Unhealthy, reason: reason.into() }
    }
}
