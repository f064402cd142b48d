//! Finds out whether anything would notice that a version of a pod's files is broken.
//!
//! A rollout goes on if its canaries stay healthy. But many programs ignore a broken file, and keep running with their
//! previous configuration. The version then passes the rollout, and breaks each pod at its next start.
//!
//! So a pod should *confirm* each version: its program answers the request of `notify`, or a probe checks the files.

use std::path::Path;

use serde_json::Value;

use crate::api::Takeover;
use crate::build::{files_volume, latest_volume};
use crate::k8s::pod_json::{containers, lasting_containers, list, program_mounts, text};

/// The settings of the OverlayNode that protect pods from a broken version of one key.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Safeguards {
    pub(crate) has_rollout: bool,
    /// Whether the item of `files` has `notify`, so that the program can refuse a version.
    pub(crate) can_refuse: bool,
}

impl Safeguards {
    /// Whether new pods start with the user's ConfigMap only because the operator's copy of the stable version does not
    /// exist.
    pub(crate) fn lacks_stable_copy(self, takeover: &Takeover) -> bool {
        self.has_rollout && takeover.original == takeover.config_map
    }
}

/// The warnings for a pod that may become a canary. `index` is the position of the key in this pod's `files`.
pub(crate) fn rollout_warnings(pod: &Value, index: usize, safeguards: Safeguards) -> Vec<String> {
    let mut warnings = Vec::new();
    if containers(pod).all(|container| container["readinessProbe"].is_null()) {
        warnings.push("has no readinessProbe, so a rollout notices only refusals and crashes: add one".to_owned());
    }
    let volume = files_volume(index);
    let sees_changes = lasting_containers(pod).any(|container| program_mounts(container, &volume).next().is_some());
    // With `newTemplates: Latest` and a checksum annotation, each version starts new pods. A starting program has no
    // previous configuration to keep, so a broken version shows.
    let mounts_latest = list(&pod["spec"]["volumes"]).iter().any(|volume| volume["name"] == latest_volume(index));
    let restarts_with_each_version = mounts_latest && checksum_annotation(pod).is_some();
    if sees_changes && !restarts_with_each_version && !is_confirmed(pod, index, safeguards) {
        let warning = "has a program that does not confirm a version, so a broken one that it ignores can pass the rollout: \
                       use notify in files, or check the files by their path in the command of its readinessProbe";
        warnings.push(warning.to_owned());
    }
    warnings
}

/// Whether a running pod shows that a version is broken, even if its program just keeps the previous one.
pub(super) fn is_confirmed(pod: &Value, index: usize, safeguards: Safeguards) -> bool {
    safeguards.can_refuse || lasting_containers(pod).any(|container| probes_volume(container, &files_volume(index)))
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
pub(super) fn checksum_annotation(pod: &Value) -> Option<&str> {
    let mut annotations = pod["metadata"]["annotations"].as_object()?.iter();
    let is_hash = |value: &str| value.len() >= 8 && value.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (name, _) = annotations
        .find(|(name, value)| name.contains("checksum") && !name.contains("secret") && is_hash(text(value)))?;
    Some(name)
}
