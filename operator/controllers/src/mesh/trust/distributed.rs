//! The result of [writing a mesh's credentials](super::distribution) for its daemons and applications, for the status.
//!
//! A pod can't mount a Secret of another namespace. So the operator *exports* credentials: it writes a Secret into the
//! namespace of each application outside the mesh's own. A failure there does not block the mesh.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::resource::{TrustStatus, Warning};

use crate::problem::Problem;

/// The delay before a failed write or deletion of a Secret in another namespace is retried.
const RETRY: Duration = Duration::from_secs(30);

/// Credentials that were written.
#[derive(Clone, Debug)]
pub(crate) struct Distributed {
    /// The installation's keys for which all credentials of the mesh were written. This becomes `status.trust`.
    /// After a `renewal_failure`, it still names the previous keys, so that a rotation waits for those sidecars.
    pub trust: TrustStatus,
    /// The Secrets in other namespaces.
    pub exported: Exported,
    /// Why the condition `TrustReady` is false, although the mesh itself has valid credentials. Either there is a
    /// `renewal_failure`, or a new signing key is unusable and the previous key still signs.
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
    /// The Secrets that may exist, as NAMESPACE/NAME. A Secret stays listed if a request about it fails. The status
    /// keeps this list, so that the operator can delete a Secret after its application is removed from the spec.
    pub secrets: BTreeSet<String>,
    /// A message for each Secret that could not be written or deleted.
    pub warnings: Vec<Warning>,
    /// Why a Secret that sidecars use could not be renewed. Unlike a Secret that was never created, this is more than a
    /// warning, because running sidecars may depend on credentials that will expire.
    pub renewal_failure: Option<String>,
}
