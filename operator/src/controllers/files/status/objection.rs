//! The states that a version of a key can have in one pod, and the reasons for them.

/// The state of one version in one pod, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodFileState {
    Applied,
    /// The program does not have the version yet, or its health is not known yet.
    Pending,
    /// The program has crashed or turned unready, probably because of the version.
    Unhealthy,
    /// The follower reports that the version was refused.
    Refused,
}

impl PodFileState {
    pub(super) fn is_failure(self) -> bool {
        matches!(self, Self::Unhealthy | Self::Refused)
    }
}

/// A reason why a pod does not count as having applied the version.
pub(super) struct Objection {
    pub(super) state: PodFileState,
    /// The rest of a sentence that begins with the pod's name.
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
