//! Decides which version a follower goes back to if the program refuses the next one. Performs no I/O.

use overlay_client::ObjectName;
use serde::{Deserialize, Serialize};

/// Who answers for a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    /// `--exec`, which can't tell a program that is down from one that refuses.
    Command,
    /// `--notify` or a signal, which can.
    Endpoint,
    /// This follower tells nobody and then ends, so the next one may still ask the program.
    NextFollower,
    Nobody,
}

impl Listener {
    pub(crate) fn answers(self) -> bool {
        matches!(self, Self::Command | Self::Endpoint)
    }
}

/// What the program has said to a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Acceptance {
    /// Nobody has told it, as after `--once`. It has probably started with this version.
    Unasked,
    /// It was told, and has not accepted the version. That may be what has killed it.
    #[default]
    Asked,
    Accepted,
}

/// The version to go back to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fallback {
    pub(super) content: ObjectName,
    #[serde(rename = "standing")]
    pub(super) acceptance: Acceptance,
    /// The name under which the layout retains it. Without one, it is an archive.
    pub(super) retained: Option<String>,
}

/// Whether the version that is about to be replaced becomes the fallback.
pub(super) fn becomes_fallback(replaced: Acceptance, fallback: Option<Acceptance>, listener: Listener) -> bool {
    match (replaced, listener) {
        (_, Listener::Nobody) => false,
        (Acceptance::Accepted, _) => true,
        // A path whose program is never asked needs none. Otherwise it must not grow old through many runs of `--once`.
        (Acceptance::Unasked, Listener::NextFollower) => fallback.is_some(),
        (Acceptance::Unasked, _) => fallback != Some(Acceptance::Accepted),
        // If it has killed the program, a command fails on the correction too, and would so undo it.
        (Acceptance::Asked, _) => listener == Listener::Endpoint && fallback.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::Acceptance::{Accepted, Asked, Unasked};
    use super::*;

    #[test]
    fn the_fallback_is_the_version_that_the_program_most_likely_runs() {
        for (case, replaced, fallback, listener, expected) in [
            ("an ordinary change", Accepted, None, Listener::Command, true),
            ("a restart by the start script", Accepted, None, Listener::NextFollower, true),
            ("a change just after the start script", Unasked, None, Listener::Command, true),
            ("the same after a restart", Unasked, Some(Accepted), Listener::Command, false),
            ("--once again and again", Unasked, Some(Accepted), Listener::NextFollower, true),
            ("only ever --once", Unasked, None, Listener::NextFollower, false),
            ("a program that does not listen yet", Asked, None, Listener::Endpoint, true),
            ("two changes while the program is down", Asked, Some(Accepted), Listener::Endpoint, false),
            ("the correction of a fatal first version", Asked, None, Listener::Command, false),
        ] {
            assert_eq!(becomes_fallback(replaced, fallback, listener), expected, "{case}");
        }
    }
}
