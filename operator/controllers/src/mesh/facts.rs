//! The results of the steps of a reconciliation, from which [`status`](super::status) derives the status.
//!
//! Daemons may be running even if the spec is not applied. So the other facts are collected in any case.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use overlay_api::resource::{Effective, Finding, OverlayNodeStatus, SidecarStatus, TlsStatus, Upgrade, Warning};

use super::diagnose::MissingDaemon;
use super::links::{LinkTrouble, Verdicts};
use super::rolling::Notes;
use super::rolling::config_check::{ConfigProgress, TargetConfig};
use super::trust::distributed::Distributed;
use super::values::ValueState;
use super::zones::ZoneFacts;
use crate::dereference::PodCounts;
use crate::files::FilesStatus;
use crate::problem::Problem;

/// Everything that a status depends on.
pub(super) struct Facts<'a> {
    /// The status that the OverlayNode has now.
    pub previous: Option<&'a OverlayNodeStatus>,
    /// The generation of the spec that was reconciled.
    pub generation: Option<i64>,
    pub spec: SpecState,
    pub warnings: Warnings,
    /// The mesh's place in the queue for a new default image. None if the mesh neither waits for its turn nor has it.
    pub upgrade: Option<Upgrade>,
    pub daemons: DaemonFacts,
    pub trust: TrustFacts,
    /// The state of the mesh's key-value store. None if no daemon can tell: that part of the status then stays.
    pub values: Option<ValueState>,
    pub links: Verdicts,
    pub zones: ZoneFacts,
    pub files: FileFacts,
    pub now: Timestamp,
}

impl Facts<'_> {
    /// The troubles between daemons that the new status reports, with their findings.
    pub(super) fn link_troubles(&self) -> BTreeMap<LinkTrouble, &Finding> {
        self.links.troubles(self.previous)
    }

    /// The findings about the key-value store. While no daemon can tell, those of the previous status stay.
    pub(super) fn value_findings(&self) -> Vec<Finding> {
        if let Some(values) = &self.values {
            return values.troubles.iter().map(|trouble| trouble.finding()).collect();
        }
        let previous = self.previous.iter().flat_map(|previous| &previous.findings);
        previous.filter(|finding| finding.kind.is_about_values()).cloned().collect()
    }
}

/// How the attempt to apply the spec has ended.
pub(super) enum SpecState {
    Applied(Box<Applied>),
    Held(Box<Held>),
    /// A step has failed. The daemons of the previous spec may still be running.
    Failed {
        problem: Problem,
        /// The status shows its selector and effective settings despite the failure. None if the problem arose before
        /// the settings were known.
        built: Option<Box<Built>>,
    },
}

impl SpecState {
    /// The problem that prevents the spec from being applied.
    pub(super) fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Failed { problem, .. } => Some(problem),
            Self::Applied(_) | Self::Held(_) => None,
        }
    }

    /// The held mesh, if `spec.paused` is the reason.
    pub(super) fn paused(&self) -> Option<&Held> {
        match self {
            Self::Held(held) if held.reason == HoldReason::Paused => Some(held),
            _ => None,
        }
    }

    /// The new `status.sidecar`, which describes the sidecar that new pods of applications get. After a failure there
    /// is none, and the status keeps its sidecar.
    ///
    /// `follow_up` corrects it, so that new pods don't mount a copy of a ConfigMap that is missing.
    pub(super) fn sidecar_mut(&mut self) -> Option<&mut SidecarStatus> {
        match self {
            Self::Applied(applied) => applied.sidecar.as_mut(),
            Self::Held(held) => held.sidecar.as_mut(),
            Self::Failed { .. } => None,
        }
    }

    /// The delay until a credential is due for renewal, or the mesh checks for its turn to upgrade.
    pub(super) fn next_check(&self) -> Option<Duration> {
        match self {
            Self::Applied(applied) => applied.next_check,
            Self::Held(held) => match held.reason {
                HoldReason::AwaitsUpgrade { next_check } => next_check,
                HoldReason::Paused => None,
            },
            Self::Failed { .. } => None,
        }
    }
}

/// A mesh whose objects were written. Its daemons may not have caught up yet.
pub(super) struct Applied {
    pub built: Built,
    /// The hashes of the configuration that the daemons should run.
    pub target: TargetConfig,
    /// The sidecar for new pods of applications.
    pub sidecar: Option<SidecarStatus>,
    /// The delay until a credential is due for renewal, or the mesh checks for its turn to upgrade.
    pub next_check: Option<Duration>,
}

/// The settings that were built from the spec, whether or not they could be applied.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Built {
    /// The label selector of the pods.
    pub selector: String,
    /// The hash of the configuration that all daemons share. It becomes `status.configHash` when the spec is applied.
    pub config_hash: String,
    /// The hash of the shared configuration and of each daemon's list of peers. It becomes `status.runningHash` only
    /// when all daemons run these files.
    pub running_hash: String,
    /// The settings with their defaults filled in.
    pub effective: Effective,
    /// Where the certificates come from.
    pub tls: TlsStatus,
}

/// A mesh whose objects were left alone on purpose.
pub(super) struct Held {
    pub reason: HoldReason,
    /// The replicas of its StatefulSet, if it has one.
    pub replicas: Option<i32>,
    /// The pods of that StatefulSet.
    pub pods: PodCounts,
    /// The previous `status.sidecar`, with current counts of the pods that have a sidecar.
    pub sidecar: Option<SidecarStatus>,
}

/// Why the objects of a mesh were left alone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldReason {
    /// `spec.paused` is true.
    Paused,
    /// Applying the spec would restart the daemons before their turn to upgrade. After `next_check`, the mesh checks
    /// for its turn again.
    AwaitsUpgrade { next_check: Option<Duration> },
}

/// The warnings of the status that come neither from findings nor from exported Secrets.
#[derive(Default)]
pub(super) struct Warnings {
    /// Settings that are probably mistakes, and reasons why the disruption budget allows no eviction of a daemon.
    pub general: Vec<Warning>,
    /// Requests for new copies of the clients' Secrets, during a rotation of the keys.
    pub new_copies: Vec<Warning>,
    /// A warning for each invalid item of an application's `files`. Such an item is not applied, but the rest of the
    /// spec is. These warnings are separate because they also make the condition `FilesApplied` false.
    pub invalid_files: Vec<Warning>,
}

/// The state of the daemons.
#[derive(Default)]
pub(super) struct DaemonFacts {
    /// How many daemons should run.
    pub replicas: i32,
    pub pods: PodCounts,
    /// During a restart or a scale-down, why the next daemon is not stopped yet.
    pub gate: Notes,
    /// Why daemons are not ready, if known.
    pub cause: Option<Problem>,
    /// Which daemons are not ready. None if all are, or the pods have not been read.
    pub missing: Option<Vec<MissingDaemon>>,
    /// Which daemons run the applied configuration. None if nothing was applied, or the previous status already
    /// confirms that all do.
    pub config_progress: Option<ConfigProgress>,
    /// The delay until the daemons have to be checked again.
    pub next_check: Option<Duration>,
}

/// The state of certificates and tokens.
#[derive(Default)]
pub(super) struct TrustFacts {
    /// The result of writing the credentials: the keys for which they were issued, and the Secrets in other namespaces.
    /// None if the credentials could not be written.
    pub distributed: Option<Distributed>,
    /// When the certificate that all daemons share expires. Set only after a *separate renewal*, which keeps the
    /// credentials valid while the spec is held or has failed.
    pub renewed_until: Option<Time>,
    /// Why a separate renewal has failed.
    pub renewal_error: Option<Problem>,
}

impl TrustFacts {
    /// A problem with the mesh's own credentials, or else with a new key or with Secrets in other namespaces.
    pub(super) fn problem(&self) -> Option<&Problem> {
        self.renewal_error.as_ref().or_else(|| self.distributed.as_ref()?.problem.as_ref())
    }
}

/// The state of ConfigMaps and files.
#[derive(Default)]
pub(super) struct FileFacts {
    /// Which ConfigMaps the mesh has, and which pods have their files.
    pub status: FilesStatus,
    /// The operator's Lease, as NAMESPACE/NAME.
    pub lease: Option<String>,
}
