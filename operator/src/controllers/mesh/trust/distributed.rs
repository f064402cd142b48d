//! The result of [writing a mesh's credentials](super::distribution) for its daemons and applications, for the status.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::api::TrustStatus;
use crate::controllers::problem::Problem;

/// The delay before a failed write or deletion of a Secret in another namespace is retried.
const RETRY: Duration = Duration::from_secs(30);

/// Credentials that were written.
#[derive(Clone, Debug)]
pub(crate) struct Distributed {
    /// The installation's keys for which all credentials of the mesh were written.
    pub trust: TrustStatus,
    /// The Secrets in other namespaces.
    pub exported: Exported,
    /// Why `TrustReady` is false, although the mesh itself has valid credentials.
    pub problem: Option<Problem>,
}

impl Distributed {
    /// The delay before failed Secrets are tried again. None if no Secret has failed.
    #[must_use]
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        (!self.exported.warnings.is_empty()).then_some(RETRY)
    }
}

/// The Secrets of applications in other namespaces.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exported {
    /// The Secrets that may exist, as NAMESPACE/NAME.
    pub secrets: BTreeSet<String>,
    /// A message for each Secret that could not be written or deleted.
    pub warnings: Vec<String>,
    /// Why a Secret that sidecars use could not be renewed.
    pub renewal_failure: Option<String>,
}
