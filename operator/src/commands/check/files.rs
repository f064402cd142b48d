//! Checks that ConfigMaps reach the pods as files, by the status of their mesh.
//!
//! A change takes two steps. The operator writes the ConfigMap into the mesh (`status.configMaps`), and then the pods
//! apply it (`status.files`). A step that is under way is at most a warning. A failure that needs a person is an error.

use overlay_api::build::{self, names};
use overlay_api::resource::{
    ConfigMapState, ConfigMapStatus, FileState, FileStatus, MessageKind, RolloutState, SKIP_ROLLOUT, Warning, ways_on,
};

use super::facts::Workloads;
use super::report::Report;

const ALLOW_DNS: &str = "let the operator's pods reach the cluster's DNS on port 53, over UDP and TCP";

pub(super) fn files(workloads: &Workloads, report: &mut Report) {
    for node in workloads.nodes() {
        let Some(status) = &node.status else { continue };
        let mesh = names::mesh_id(node);
        // An application with an invalid entry keeps its previous files, so `status.files` may look healthy. The
        // operator does not apply the spec of a paused mesh.
        if !node.spec.paused && build::invalid_files(node).next().is_some() {
            report.error(format!("{mesh}: an entry of files is invalid"), "correct it as the mesh's warning says");
        }
        for config_map in &status.config_maps {
            judge_config_map(&mesh, config_map, report);
        }
        for file in &status.files {
            let source = status.config_maps.iter().find(|config_map| config_map.target == file.key);
            judge_file(&mesh, file, source, report);
        }
    }
}

/// Reports whether the pods have applied one key. `source` is the ConfigMap that is written to this key, if any.
fn judge_file(mesh: &str, file: &FileStatus, source: Option<&ConfigMapStatus>, report: &mut Report) {
    // These say that a change may not reach a program, for example because its pod reads the ConfigMap into
    // environment variables. They do not affect `file.state`.
    for Warning { problem, remedy, .. } in &file.warning_details {
        let remedy = remedy.as_deref().unwrap_or("restart its pods after a change");
        report.warning(format!("{mesh}: {}: {problem}", file.key), remedy);
    }
    let summary = format!("{mesh}: {}", file.summary());
    // While a rollout observes its canaries, a pending key is normal.
    let is_observed = source.and_then(ConfigMapStatus::trial_state) == Some(RolloutState::Observing);
    match file.state {
        FileState::Pending if file.message_kind == Some(MessageKind::LookupFailed) && !has_lasting_failure(file) => {
            report.warning(summary, ALLOW_DNS)
        }
        FileState::Pending if is_observed && !has_lasting_failure(file) => report.ok(summary),
        FileState::Applied if file.unasked > 0 => {
            report.ok(format!("{summary}; without notify, {} of them could not have refused it", file.unasked));
        }
        FileState::Applied => report.ok(summary),
        // The change may just be on its way. The summary names only the first pod that is behind.
        FileState::Pending if !has_lasting_failure(file) => {
            report.warning(summary, "if that lasts, status.files of the OverlayNode names more pods")
        }
        // A pod has refused the version, or has failed on it. Unhealthy pods have no state of their own, and leave the
        // key pending.
        FileState::Pending | FileState::Refused => {
            report.error(summary, "correct or revert the content, since new pods start with it")
        }
    }
}

/// Reports the state of an unfinished or failed rollout, or else whether the ConfigMap is written into the mesh.
fn judge_config_map(mesh: &str, config_map: &ConfigMapStatus, report: &mut Report) {
    let ConfigMapStatus { name, target, .. } = config_map;
    let problem = format!("{mesh}: {}", config_map.problem());
    match (config_map.trial_state(), config_map.state) {
        (Some(RolloutState::RolledBack), _) => report.error(problem, ways_on()),
        (_, ConfigMapState::Pending) if config_map.message_kind == Some(MessageKind::LookupFailed) => {
            report.warning(problem, ALLOW_DNS)
        }
        (Some(RolloutState::Waiting), _) => {
            report
                .warning(problem, format!("if that lasts, mend it, or give the annotation {SKIP_ROLLOUT} a new value"));
        }
        // Here, `problem` only describes the step.
        (Some(_), _) => report.ok(problem),
        (None, ConfigMapState::Written) => {
            // A finished rollout has a message only if the stable version was lost, and the ConfigMap has become stable
            // without canaries.
            match config_map.rollout.as_ref().and_then(|rollout| rollout.message.as_ref()) {
                Some(warning) => {
                    report.warning(format!("{mesh}: ConfigMap {name}: {warning}"), "see whether it is good")
                }
                None => report.ok(format!("{mesh}: ConfigMap {name} is written to {target}")),
            }
        }
        // The operator writes as a client of the mesh, so it needs a session with a daemon.
        (None, ConfigMapState::Pending) => report.warning(
            problem,
            "if that lasts while the mesh is ready, let the operator's pods reach the daemons' port for sessions",
        ),
        (None, ConfigMapState::Failed) => {
            report.error(problem, "mend what the message names; the operator tries again")
        }
    }
}

/// Whether a pending key is unlikely to recover.
///
/// `unhealthy` counts the pods that have crashed or turned unready since the change, except those that a rolling update
/// is replacing. `has_failures` says that any pod has failed on this version, even one that is being replaced or is
/// deleted. That alone is not enough, because its successor may yet apply the version. A `message` gives a cause other
/// than the present pods, for example that the application has none left. Then the key is not just waiting for a
/// successor.
fn has_lasting_failure(file: &FileStatus) -> bool {
    file.unhealthy > 0 || (file.has_failures() && file.message.is_some())
}
