//! What the status says about the credentials of a mesh.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::api::TrustStatus;
use crate::controllers::problem::Problem;

/// When a Secret in another namespace that could not be written is tried again.
const RETRY: Duration = Duration::from_secs(30);

/// Credentials that were written.
#[derive(Clone, Debug)]
pub(crate) struct Distributed {
    /// The keys that all of them were written for.
    pub trust: TrustStatus,
    /// Those in other namespaces.
    pub exported: Exported,
    /// What makes `TrustReady` false, although the mesh itself has valid credentials.
    pub problem: Option<Problem>,
}

impl Distributed {
    /// When to try again what has failed.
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
    /// What could not be done.
    pub warnings: Vec<String>,
    /// Why a Secret that sidecars use could not be renewed.
    pub renewal_failure: Option<String>,
}
