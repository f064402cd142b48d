//! The targets of the operator's log events.
//!
//! Users name a target in `--log-level`, as in `info,overlay_operator::reconcile::lease=debug`, and query their logs by
//! it. The default target is the module's path, which changes when a file moves. So every event names one of these.

pub(crate) use overlay_api::log_target::RUNTIME;

pub(crate) const APPLY: &str = "overlay_operator::reconcile::apply";
pub(crate) const CONTROLLER: &str = "overlay_operator::reconcile::controller";
pub(crate) const DIAGNOSE: &str = "overlay_operator::reconcile::diagnose";
pub(crate) const EVENTS: &str = "overlay_operator::reconcile::events";
pub(crate) const FILES_BRIDGE: &str = "overlay_operator::reconcile::files::link";
pub(crate) const FILES_BRIDGES: &str = "overlay_operator::reconcile::files::links";
pub(crate) const FILES_PODS: &str = "overlay_operator::reconcile::files::pods";
pub(crate) const FILES_ROLLOUT_OWNED: &str = "overlay_operator::reconcile::files::rollout::owned";
pub(crate) const FILES_SOURCE: &str = "overlay_operator::reconcile::files::source";
pub(crate) const FILES_TARGETS: &str = "overlay_operator::reconcile::files::targets";
pub(crate) const FILES_VERSIONS: &str = "overlay_operator::reconcile::files::versions";
pub(crate) const LEASE: &str = "overlay_operator::reconcile::lease";
pub(crate) const LEASE_INSTALLATIONS: &str = "overlay_operator::reconcile::lease::installations";
pub(crate) const ROLLING_LOSS: &str = "overlay_operator::reconcile::rolling::loss";
pub(crate) const ROLLING_CONFIG_CHECK: &str = "overlay_operator::reconcile::rolling::rollout";
pub(crate) const SCOPE: &str = "overlay_operator::reconcile::scope";
pub(crate) const STEPS: &str = "overlay_operator::reconcile::steps";
pub(crate) const TRUST_INSTALLATION: &str = "overlay_operator::reconcile::trust::installation";
pub(crate) const TRUST_SIGNER: &str = "overlay_operator::reconcile::trust::signer";
pub(crate) const WATCH: &str = "overlay_operator::reconcile::watch";

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    fn source_files(folder: &Path) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                files.extend(source_files(&path));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            }
        }
        files
    }

    #[test]
    fn every_event_names_a_target() {
        let mut events = 0;
        let operator = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for path in ["api/src", "controllers/src", "src"].iter().flat_map(|src| source_files(&operator.join(src))) {
            let source = fs::read_to_string(&path).unwrap();
            for name in ["trace", "debug", "info", "warn", "error", "event"] {
                for (start, call) in source.match_indices(&format!("{name}!(")) {
                    let is_other_macro = source[..start].ends_with(|c: char| c.is_alphanumeric() || c == '_');
                    if is_other_macro {
                        continue;
                    }
                    let (before, arguments) = source.split_at(start + call.len());
                    let has_target = arguments.trim_start().starts_with("target: log_target::");
                    assert!(has_target, "{}:{}: the event names no target", path.display(), before.lines().count());
                    events += 1;
                }
            }
        }
        assert!(events >= 30, "only {events} events were found");
    }
}
