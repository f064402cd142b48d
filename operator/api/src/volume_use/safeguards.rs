//! Finds out whether anything would notice that a version of a pod's files is broken.
//!
//! A rollout goes on if its canaries stay healthy. But many programs ignore a broken file, and keep running with their
//! previous configuration. The version then passes the rollout, and breaks each pod at its next start.
//!
//! A pod *confirms* each version if its program answers the request of `notify`, or a probe checks the files. This
//! module reads these settings from a pod, and `advice` judges their combination.

use std::path::Path;

use serde_json::Value;

use super::advice::{Probe, Reload, Rollout, Setup, advise};
use crate::build::{files_volume, names};
use crate::k8s::pod_json::{containers, lasting_containers, list, program_mounts, text};
use crate::resource::{Takeover, Warning, WarningKind};

/// The settings of the OverlayNode that protect pods from a broken version of one key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Safeguards {
    /// Whether canaries try each version first.
    pub has_rollout: bool,
    /// Whether the item of `files` has `notify`, so that the program can refuse a version.
    pub can_refuse: bool,
}

impl Safeguards {
    /// Whether new pods start with the user's ConfigMap only because the operator's copy of the stable version does not
    /// exist.
    pub fn lacks_stable_copy(self, takeover: &Takeover) -> bool {
        self.has_rollout && takeover.original == takeover.config_map
    }
}

/// How much of a pod gets a change without a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    All,
    Part,
    Nothing,
}

/// The warnings about what a broken version would do. `index` is the position of the key in this pod's `files`.
pub(super) fn warnings(
    pod: &Value,
    index: usize,
    takeover: Option<&Takeover>,
    safeguards: Safeguards,
    reach: Reach,
) -> Vec<Warning> {
    // Pods that are meant to end, such as those of a Job, take part in neither a rollout nor a rolling update.
    if pod["spec"]["restartPolicy"].as_str().is_some_and(|policy| policy != "Always") {
        return Vec::new();
    }
    let rollout = if !safeguards.has_rollout {
        Rollout::Off
    } else if takeover.is_some_and(|takeover| takeover.template_list.is_some()) {
        Rollout::Latest
    } else {
        Rollout::Stable
    };
    let reload = if reach == Reach::Nothing {
        Reload::Never
    } else if safeguards.can_refuse {
        Reload::Notify
    } else if has_signal(pod, index) {
        Reload::Signal
    } else {
        Reload::Neither
    };
    let is_checked = lasting_containers(pod).any(|container| probes_volume(container, &files_volume(index)));
    let probe = if is_checked { Probe::Checked } else { Probe::Unchecked };
    // Without a takeover, the files are not from a ConfigMap of the pod's chart.
    let checksum = if takeover.is_some() { checksum_annotation(pod) } else { None };

    let setup = Setup { rollout, reload, probe, checksum, needs_restarts: reach != Reach::All };
    let mut warnings = advise(setup);
    if safeguards.has_rollout && containers(pod).all(|container| container["readinessProbe"].is_null()) {
        let problem = "has no readinessProbe, so a rollout notices only refusals and crashes";
        warnings.push(Warning::new(WarningKind::WeakSafeguards, problem, "add one"));
    }
    warnings
}

/// Whether the pod's follower sends a signal for this item of `files`.
fn has_signal(pod: &Value, index: usize) -> bool {
    let follower = containers(pod).filter(|container| container["name"] == names::FILES_CONTAINER);
    let command = follower.flat_map(|follower| list(&follower["command"]));
    let Some(entries) = command.map(text).skip_while(|word| *word != "--entries").nth(1) else { return false };
    serde_json::from_str::<Value>(entries).is_ok_and(|entries| entries[index]["signal"].is_object())
}

/// Whether the command of a probe has a path in this volume, as `haproxy -c -f /etc/haproxy/haproxy.cfg` does.
fn probes_volume(container: &Value, volume: &str) -> bool {
    let is_separator = |c: char| c.is_whitespace() || "=;&|<()'\"".contains(c);
    let arguments =
        ["readinessProbe", "livenessProbe"].into_iter().flat_map(|probe| list(&container[probe]["exec"]["command"]));
    let words = arguments.flat_map(|argument| text(argument).split(is_separator));
    // Charts keep the scripts of their probes beside the configuration. Running such a script does not check the other files.
    let mut paths = words.filter(|word| !word.ends_with(".sh")).map(Path::new);
    paths.any(|path| program_mounts(container, volume).any(|mount| path.starts_with(text(&mount["mountPath"]))))
}

/// The name of an annotation that probably changes with the ConfigMap, and so restarts the pods.
fn checksum_annotation(pod: &Value) -> Option<&str> {
    let mut annotations = pod["metadata"]["annotations"].as_object()?.iter();
    let is_hash = |value: &str| value.len() >= 8 && value.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (name, _) = annotations
        .find(|(name, value)| name.contains("checksum") && !name.contains("secret") && is_hash(text(value)))?;
    Some(name)
}
