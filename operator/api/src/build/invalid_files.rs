//! Confines an entry of `files` that has no folder, as after a typo, to its application.
//!
//! It is not enough to leave the entry out. Running pods would lose the permission to read the key that it had before, and
//! new pods would mount their ConfigMap past its rollout. So the application keeps the files that were last applied.

use std::borrow::Cow;

use overlay_protocol::identity::TopicFilter;

use super::files::{config_maps, file_mounts, takeovers};
use super::names;
use crate::resource::{Application, ApplicationFiles, ConfigMapStatus, FileMount, OverlayNode, Warning, WarningKind};

/// A key that differs from another in at most so many characters may be a typo of it.
const MAX_TYPOS: usize = 2;

/// An entry of `files` that has no `mountPath`, and can take over no volume.
#[derive(Clone, Copy, Debug)]
pub struct InvalidFile<'a> {
    node: &'a OverlayNode,
    application: &'a Application,
    key: &'a TopicFilter,
}

impl InvalidFile<'_> {
    /// Names the mistake and its fix.
    #[must_use]
    pub fn problem(&self) -> String {
        format!("{}: {}", self.mistake(), self.remedy())
    }

    /// Also names the effect in a cluster.
    #[must_use]
    pub fn warning(&self) -> Warning {
        let problem = format!("an application keeps its previous files, because {}", self.mistake());
        Warning::new(WarningKind::InvalidFiles, problem, self.remedy())
    }

    fn mistake(&self) -> String {
        format!("{} has no mountPath for {}", name_of(self.node, self.application), self.key)
    }

    fn remedy(&self) -> String {
        format!(
            "add one, or make {} the key of a ConfigMap in spec.values.configMaps that its pods mount themselves, in \
             the namespace of the OverlayNode",
            self.key,
        )
    }

    /// Whether the entry is probably meant for `config_map`, or blocks a change of an entry that is.
    #[must_use]
    pub fn concerns(&self, config_map: &ConfigMapStatus) -> bool {
        let ConfigMapStatus { name, target, .. } = config_map;
        let is_covered = |file: &&FileMount| target.covers(&file.key);
        let desired = self.application.files.iter().filter(is_covered);
        let applied = last_applied(self.node, self.application).into_iter().flat_map(|files| &files.spec);
        let blocks_change = desired.ne(applied.filter(is_covered));

        let key = self.key.as_str();
        let is_similar = key == name || strsim::osa_distance(key, target.as_str()) <= MAX_TYPOS;
        let is_followed = file_mounts(self.node).any(|file| target.covers(&file.key));
        target.covers(self.key) || blocks_change || (is_similar && !is_followed)
    }
}

/// The invalid entries of all applications.
pub fn invalid_files(node: &OverlayNode) -> impl Iterator<Item = InvalidFile<'_>> {
    let applications = node.spec.sidecar.iter().flat_map(|sidecar| &sidecar.applications);
    applications.flat_map(move |application| {
        invalid_keys(node, application).into_iter().map(move |key| InvalidFile { node, application, key })
    })
}

/// The OverlayNode to apply: each application with an invalid entry has its previous files, and those have their ConfigMaps.
/// An application without previous files gets its valid entries.
#[must_use]
pub fn with_last_valid_files(node: &OverlayNode) -> Cow<'_, OverlayNode> {
    if invalid_files(node).next().is_none() {
        return Cow::Borrowed(node);
    }
    let mut effective = node.clone();
    let mut kept_files = Vec::new();
    for application in effective.spec.sidecar.iter_mut().flat_map(|sidecar| &mut sidecar.applications) {
        let invalid: Vec<_> = invalid_keys(node, application).into_iter().cloned().collect();
        if invalid.is_empty() {
            continue;
        }
        match last_applied(node, application).map(ApplicationFiles::recorded_list) {
            // Without the previous list, the spec stays invalid as a whole.
            Some(None) => {}
            Some(Some(previous)) => {
                application.files = previous.to_vec();
                kept_files.extend(previous);
            }
            None => application.files.retain(|file| !invalid.contains(&file.key)),
        }
    }

    // The same edit may have changed the key in `configMaps`, or the typo may be there.
    for previous in node.status.iter().flat_map(|status| &status.config_maps) {
        let is_needed = kept_files.iter().any(|file| previous.target.covers(&file.key));
        let mut targets = config_maps(node).iter().filter_map(|source| source.target());
        let has_source = targets.any(|target| target.covers(&previous.target) || previous.target.covers(target));
        if is_needed && !has_source {
            effective.spec.values.get_or_insert_default().config_maps.push(previous.source());
        }
    }
    Cow::Owned(effective)
}

/// The keys of the invalid entries of `application`.
pub(super) fn invalid_keys<'a>(node: &OverlayNode, application: &'a Application) -> Vec<&'a TopicFilter> {
    let takeovers = takeovers(node, application);
    let mut keys = Vec::new();
    for (index, file) in application.files.iter().enumerate() {
        if file.mount_path.is_none() && takeovers.iter().all(|takeover| takeover.entry != index) {
            keys.push(&file.key);
        }
    }
    keys
}

fn last_applied<'a>(node: &'a OverlayNode, application: &Application) -> Option<&'a ApplicationFiles> {
    let name = name_of(node, application);
    let applications = &node.status.as_ref()?.sidecar.as_ref()?.applications;
    applications.iter().find(|applied| applied.name == name)?.files.as_ref()
}

fn name_of(node: &OverlayNode, application: &Application) -> String {
    let home = names::namespace(node);
    names::application(home, application.namespace.as_deref().unwrap_or(home), &application.service_account)
}
