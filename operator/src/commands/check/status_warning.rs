//! Reads the warnings in the status of an OverlayNode that have no typed finding. No other module of `check` depends on their text.
//!
//! The CRD has each warning as one string. The operator writes
//! `PROBLEM: REMEDY`, or only the problem. The problem may contain colons too, so the remedy begins after the last
//! colon that a space follows. A remedy must therefore not contain such a colon.

use overlay_api::build::too_little_memory;
use overlay_api::resource::OverlayNodeStatus;

/// Whether `status` warns that `limit` is too little memory for the daemon in `pod`.
pub(super) fn warns_of_memory(status: &OverlayNodeStatus, pod: &str, limit: &str) -> bool {
    let problem = too_little_memory(pod, limit);
    status.warnings.iter().any(|warning| warning.starts_with(&problem))
}

/// An item of `status.warnings` or of `status.files[].warnings`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StatusWarning<'a> {
    pub problem: &'a str,
    /// None if the warning has no such colon. The caller then shows a general remedy.
    pub remedy: Option<&'a str>,
}

impl<'a> StatusWarning<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        match text.rsplit_once(": ") {
            Some((problem, remedy)) => Self { problem, remedy: Some(remedy) },
            None => Self { problem: text, remedy: None },
        }
    }
}
