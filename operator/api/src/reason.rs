//! The reasons that the conditions of an OverlayNode report.
//!
//! A reason also decides whether a condition is a warning, and whether it is a *stall*, which no retry can end until a
//! person changes something.
//!
//! All conditions share one enum of reasons. From `AllReady` to `NotReady`, the reasons describe the spec and the pods,
//! as in the condition `Ready`. The later ones name their condition, and those that begin with `Files` belong to
//! `FilesApplied`.

use serde::Deserialize;

use crate::daemon_admin::values::Trouble;

/// The reasons of an OverlayNode's conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Reason {
    /// Every daemon is ready.
    AllReady,
    /// `spec.replicas` is 0, and no daemon runs.
    ScaledToZero,
    /// `spec.paused` is true.
    Paused,
    /// Pods are being created, updated or deleted.
    Progressing,
    /// A restart or scale-down waits, because stopping the next daemon would lose data or split the mesh.
    WaitingForMesh,
    /// All daemons are ready, but some still run an older configuration.
    ConfigPending,
    /// As [`Self::ConfigPending`], and the operator gets no answer from some daemons.
    DaemonUnreachable,
    /// All daemons were ready, and some no longer are.
    DaemonsNotReady,
    /// Something else owns an object with a name that the OverlayNode needs.
    NameConflict,
    /// Objects of a deleted OverlayNode with the same name still exist, until Kubernetes' garbage collector deletes
    /// them.
    AwaitingCollection,
    /// The configuration does not fit into a ConfigMap.
    ConfigTooLarge,
    /// The spec passed the CRD's schema, but daemons would reject the resulting configuration.
    InvalidSpec,
    /// The Secret of the CA or of the token root is missing while OverlayNodes depend on it.
    #[serde(rename = "CAMissing")]
    CaMissing,
    /// The CA or the token root cannot be used.
    #[serde(rename = "CAInvalid")]
    CaInvalid,
    /// The cluster lacks a feature that the spec requires.
    UnsupportedCluster,
    /// A running daemon is older than the oldest version that works with this operator.
    DaemonTooOld,
    /// The API server rejected an object as invalid.
    Rejected,
    /// A request to the API server failed; a retry may succeed.
    ApplyFailed,
    /// An image cannot be pulled.
    ImagePullFailed,
    /// A container crashes repeatedly.
    CrashLooping,
    /// A ResourceQuota prevents the creation of pods.
    QuotaExceeded,
    /// Pod Security, an admission policy or a webhook rejects pods.
    AdmissionDenied,
    /// Pods cannot be created for another reason.
    PodsNotCreated,
    /// The container runtime cannot create a container.
    ContainerNotCreated,
    /// A volume cannot be mounted.
    VolumeNotMounted,
    /// No node can run a pod.
    Unschedulable,
    /// Deleted pods outlast their grace period, as on a node that is down, so they are not replaced.
    StuckTerminating,
    /// Daemons run and report that they are not ready.
    NotReady,
    /// `Degraded` is true: daemons run, but cannot reach each other or any of their peers.
    Partitioned,
    /// `TrustReady` is false: a Secret with certificates or tokens cannot be renewed.
    RenewalFailed,
    /// `TrustReady` is true: certificates and tokens are valid.
    Issued,
    /// `Reconciling` is false: there is nothing left to apply.
    UpToDate,
    /// `Stalled` is false: nothing has to be changed by a person.
    NotStalled,
    /// `ValuesReady` is true: nothing is wrong with the mesh's key-value store.
    Available,
    /// `ValuesReady` is false: the key-value store has a trouble, such as being full or having lost values.
    #[serde(skip)]
    Values(Trouble),
    /// All ConfigMaps are written, and all pods have applied their files.
    #[serde(rename = "Applied")]
    FilesApplied,
    /// A ConfigMap or a pod is still behind, or the operator can't tell.
    #[serde(rename = "Pending")]
    FilesPending,
    /// A ConfigMap cannot be written.
    #[serde(rename = "NotWritten")]
    FilesNotWritten,
    /// A pod has refused a version of its files.
    #[serde(rename = "Refused")]
    FilesRefused,
    /// A pod crashes or is unready since a change.
    #[serde(rename = "Unhealthy")]
    FilesUnhealthy,
    /// A few pods, the canaries, are trying a new version of a ConfigMap.
    #[serde(rename = "RollingOut")]
    FilesRollingOut,
    /// A new version has failed in its rollout.
    #[serde(rename = "RolledBack")]
    FilesRolledBack,
}

impl Reason {
    /// The inverse of [`Self::as_str`]. None for a reason that this version does not know, and for [`Self::Values`]: a
    /// `Trouble` may contain data, such as the time of a loss, which can't be recovered from the text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_value(text.into()).ok()
    }

    /// The text in a condition.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::AllReady => "AllReady",
            Self::ScaledToZero => "ScaledToZero",
            Self::Paused => "Paused",
            Self::Progressing => "Progressing",
            Self::WaitingForMesh => "WaitingForMesh",
            Self::ConfigPending => "ConfigPending",
            Self::DaemonUnreachable => "DaemonUnreachable",
            Self::DaemonsNotReady => "DaemonsNotReady",
            Self::NameConflict => "NameConflict",
            Self::AwaitingCollection => "AwaitingCollection",
            Self::ConfigTooLarge => "ConfigTooLarge",
            Self::InvalidSpec => "InvalidSpec",
            Self::CaMissing => "CAMissing",
            Self::CaInvalid => "CAInvalid",
            Self::UnsupportedCluster => "UnsupportedCluster",
            Self::DaemonTooOld => "DaemonTooOld",
            Self::Rejected => "Rejected",
            Self::ApplyFailed => "ApplyFailed",
            Self::ImagePullFailed => "ImagePullFailed",
            Self::CrashLooping => "CrashLooping",
            Self::QuotaExceeded => "QuotaExceeded",
            Self::AdmissionDenied => "AdmissionDenied",
            Self::PodsNotCreated => "PodsNotCreated",
            Self::ContainerNotCreated => "ContainerNotCreated",
            Self::VolumeNotMounted => "VolumeNotMounted",
            Self::Unschedulable => "Unschedulable",
            Self::StuckTerminating => "StuckTerminating",
            Self::NotReady => "NotReady",
            Self::Partitioned => "Partitioned",
            Self::RenewalFailed => "RenewalFailed",
            Self::Issued => "Issued",
            Self::UpToDate => "UpToDate",
            Self::NotStalled => "NotStalled",
            Self::Available => "Available",
            Self::Values(trouble) => trouble.kind().as_str(),
            Self::FilesApplied => "Applied",
            Self::FilesPending => "Pending",
            Self::FilesNotWritten => "NotWritten",
            Self::FilesRefused => "Refused",
            Self::FilesUnhealthy => "Unhealthy",
            Self::FilesRollingOut => "RollingOut",
            Self::FilesRolledBack => "RolledBack",
        }
    }

    /// Whether a person has to change something before a retry can succeed. Such a problem sets the condition
    /// `Stalled`.
    #[must_use]
    pub fn is_stall(self) -> bool {
        matches!(
            self,
            Self::NameConflict
                | Self::ConfigTooLarge
                | Self::InvalidSpec
                | Self::CaMissing
                | Self::CaInvalid
                | Self::UnsupportedCluster
                | Self::DaemonTooOld
                | Self::Rejected
        )
    }

    /// Whether somebody should look at the mesh. Such a reason is logged as a warning, and its event has the type
    /// `Warning`. The other reasons are a part of normal operation.
    #[must_use]
    pub fn is_warning(self) -> bool {
        !matches!(
            self,
            Self::AllReady
                | Self::ScaledToZero
                | Self::Paused
                | Self::Progressing
                | Self::WaitingForMesh
                | Self::ConfigPending
                | Self::AwaitingCollection
                | Self::Issued
                | Self::UpToDate
                | Self::NotStalled
                | Self::Available
                | Self::FilesApplied
                | Self::FilesPending
                | Self::FilesRollingOut
        )
    }

    /// Whether the reason concerns the CA or the token root. The condition `TrustReady` then reports it too.
    #[must_use]
    pub fn is_about_trust(self) -> bool {
        matches!(self, Self::CaMissing | Self::CaInvalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_parsed_from_its_text() {
        let of_files = ["Applied", "Pending", "NotWritten", "Refused", "Unhealthy", "RollingOut", "RolledBack"];
        for text in ["AllReady", "CAMissing", "CAInvalid"].into_iter().chain(of_files) {
            assert_eq!(Reason::parse(text).map(Reason::as_str), Some(text));
        }
        for text in ["", "CaMissing", "Values", "ValuesLost"] {
            assert_eq!(Reason::parse(text), None, "{text}");
        }
    }
}
