//! Parses a warning in the status of an OverlayNode.
//!
//! The CRD has each warning as one string, and the cluster's operator may be older than this command. Operators write
//! `PROBLEM: REMEDY`, or only the problem. The problem may contain colons too, so the remedy begins after the last
//! colon that a space follows. A remedy must therefore not contain such a colon.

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
