//! Decides which version is the fallback. Performs no I/O.
//!
//! Only one fallback is kept.
//!
//! The previous version is not always the right one. For example, the program accepts A and goes down. B and C are
//! installed meanwhile, and the program then refuses C. It has never run B, so the fallback must still be A.
//!
//! The rule is that the fallback is the version that the program most likely runs.

use overlay_client::ObjectName;
use serde::{Deserialize, Serialize};

/// How a follower learns whether the program accepts a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    /// By the command of `--exec`. A failure may mean either that the program refuses or that it is down.
    Command,
    /// By the HTTP request of `--notify`, or by a signal. Both can tell when the program is down. The follower then
    /// keeps the version pending, and does not roll back.
    Endpoint,
    /// This follower notifies nobody and then ends, as with `--once`. A later follower may still ask the program.
    NextFollower,
    /// This follower keeps running, and never asks the program.
    Nobody,
}

impl Listener {
    /// Whether this follower gets an answer from the program.
    pub(crate) fn answers(self) -> bool {
        matches!(self, Self::Command | Self::Endpoint)
    }
}

/// Whether the program has accepted a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Acceptance {
    /// The program was not notified, as after `--once`. It has probably started with this version.
    Unasked,
    /// The program was notified or is about to be, and has not accepted the version. The program may be down, or the
    /// version may have killed it.
    #[default]
    Asked,
    /// The program was notified, and has accepted the version.
    Accepted,
}

/// The saved version that a rollback restores. This description is a part of the follower's state on the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fallback {
    pub(super) content: ObjectName,
    /// The version's acceptance when it was saved.
    #[serde(rename = "standing")]
    pub(super) acceptance: Acceptance,
    /// The name under which the files are kept on the disk, unpacked. None if they were packed into an archive.
    pub(super) retained: Option<String>,
}

/// Whether the version that is about to be replaced becomes the fallback.
///
/// `replaced` is the acceptance of that version. `fallback` is that of the present fallback, or None if there is none.
pub(super) fn becomes_fallback(replaced: Acceptance, fallback: Option<Acceptance>, listener: Listener) -> bool {
    match (replaced, listener) {
        // A program that is never asked refuses nothing, so it needs no fallback.
        (_, Listener::Nobody) => false,
        (Acceptance::Accepted, _) => true,
        // This follower asks nobody, so it creates no fallback. But a later follower may restore an existing one, which
        // must therefore not fall behind through many runs of `--once`.
        (Acceptance::Unasked, Listener::NextFollower) => fallback.is_some(),
        // The program has probably started with this version, but an accepted fallback is safer.
        (Acceptance::Unasked, _) => fallback != Some(Acceptance::Accepted),
        // An unaccepted version is better than no fallback, but only with an endpoint. Suppose that version has killed
        // the program, and the next version corrects it. A command then fails because the program is down, which looks
        // like a refusal, and the rollback would restore the fatal version. An endpoint tells the two cases apart.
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
