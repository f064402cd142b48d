//! The table that decides what we advise against a broken version of a pod's files.
//!
//! The settings depend on each other. For example, a probe that checks the files stops a broken version at the canary
//! of a rollout, but without a rollout it makes all pods unready. So only [`advise`] combines them.
//!
//! operator/docs/config-maps.md#what-a-broken-file-does names the recommended and the dangerous combinations.

use crate::resource::{Warning, WarningKind};

/// Whether the key has a rollout, and if so, its `newTemplates`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rollout {
    Off,
    Stable,
    Latest,
}

/// How a running program learns of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reload {
    /// By a request, which lets it refuse the version.
    Notify,
    Signal,
    /// The program may watch its files.
    Neither,
    /// No running container mounts the follower's files.
    Never,
}

/// Whether a readiness or liveness probe checks the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Checked,
    Unchecked,
}

/// The settings that decide what a broken version does to one pod.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup<'a> {
    pub(super) rollout: Rollout,
    pub(super) reload: Reload,
    pub(super) probe: Probe,
    /// The name of the annotation that restarts the pod with each version.
    pub(super) checksum: Option<&'a str>,
    /// Whether a part of the pod gets a version only by a restart.
    pub(super) needs_restarts: bool,
}

// A probe may only read a file, as `curl --cacert FILE` does. The text must be true for that too.
const OUTAGE: &str = "has a probe that uses the files, but no rollout, so a version that fails the probe can make all pods \
                      unready at once";
const AVOID_OUTAGE: &str = "if it checks a file that you change, turn rollout on, or remove that check from the probe";
const UNCONFIRMED: &str = "has a program that does not confirm a version, so a broken one that it ignores can pass the \
                           rollout";
const CONFIRM: &str = "use notify in files, or check the files by their path in the command of its readinessProbe";

// The remedies for a pod with a checksum annotation.
const TURN_OFF: &str = "turn it off, as operator/docs/config-maps.md#the-checksum-annotation describes";
const USE_LATEST: &str = "keep it, and set rollout.newTemplates to Latest, or they restart with the previous version";
const REPLACE_SIGNAL: &str = "keep it, set rollout.newTemplates to Latest, and remove signal from files, or new pods \
                              start with the previous version while old pods load an untested one";
const REMOVE_SIGNAL: &str = "keep it, and remove signal from files. The signal makes old pods load a broken version \
                             too, so the annotation does not protect them";
const KEEP_FOR_RESTARTS: &str = "keep it for as long as a change needs a restart";
const KEEP: &str = "keep it, unless the program can refuse a version by notify";

/// The warnings for a setup, with their remedies.
pub(super) fn advise(setup: Setup<'_>) -> Vec<Warning> {
    let mut warnings = Vec::from_iter(main_warning(setup));
    // Whatever the user does about the probe, such a pod needs its checksum.
    if let Setup { rollout: Rollout::Off, probe: Probe::Checked, checksum: Some(name), needs_restarts: true, .. } =
        setup
    {
        warnings.push(about_checksum(name, KEEP_FOR_RESTARTS));
    }
    warnings
}

/// The first row that matches decides.
fn main_warning(setup: Setup<'_>) -> Option<Warning> {
    use Probe::{Checked, Unchecked};
    use Reload::{Neither, Notify, Signal};
    use Rollout::{Latest, Off, Stable};

    let Setup { rollout, reload, probe, checksum, needs_restarts } = setup;
    match (rollout, reload, probe, checksum) {
        (Off, _, Checked, _) => Some(weakness(OUTAGE, AVOID_OUTAGE)),
        (Stable | Latest, Signal | Neither, Unchecked, None) => Some(weakness(UNCONFIRMED, CONFIRM)),
        (_, _, _, None) => None,

        (Off | Stable, Notify, _, Some(name)) if !needs_restarts => Some(about_checksum(name, TURN_OFF)),
        (Stable, _, Checked, Some(name)) if !needs_restarts => Some(about_checksum(name, TURN_OFF)),
        (Stable, Signal, Unchecked, Some(name)) => Some(about_checksum(name, REPLACE_SIGNAL)),
        (Stable, _, _, Some(name)) => Some(about_checksum(name, USE_LATEST)),
        (Off | Latest, Signal, Unchecked, Some(name)) => Some(about_checksum(name, REMOVE_SIGNAL)),
        (Off, _, _, Some(name)) if needs_restarts => Some(about_checksum(name, KEEP_FOR_RESTARTS)),
        (Off, _, _, Some(name)) => Some(about_checksum(name, KEEP)),
        // Each version starts new pods. These have no previous configuration to keep, so a broken version shows.
        (Latest, _, _, Some(_)) => None,
    }
}

fn about_checksum(annotation: &str, remedy: &str) -> Warning {
    let problem =
        format!("has the annotation {annotation}. If that covers the ConfigMap, each change restarts all pods");
    weakness(&problem, remedy)
}

fn weakness(problem: &str, remedy: &str) -> Warning {
    Warning::new(WarningKind::WeakSafeguards, problem, remedy)
}
