//! Extracts from an OverlayNode the work of its *link*, the task that syncs its ConfigMaps. Performs no I/O.
//!
//! A plan says, for example: write ConfigMap `settings` to the key `conf`, and count the pods of application `web`,
//! which *follows* that key, so that its pods get the value as files. A link is replaced whenever its plan changes. So
//! a plan must not depend on the link's own results.
//!
//! With a rollout, that key has only the last version that was rolled out successfully. The operator keeps this version
//! in a ConfigMap of its own, the *stable copy*.
//!
//! A new pod gets its first files from a ConfigMap that the kubelet mounts. With a rollout, that should be the stable
//! copy, since the user's ConfigMap may have an untested version. This module also makes that choice, in
//! `status.sidecar`.

use std::collections::BTreeSet;

use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;
use overlay_core::identity::{TenantId, Topic, TopicFilter};
use overlay_files::target::TargetKeys;

use crate::api::{ApplicationStatus, ConfigMapSource, FileEntry, OverlayNode, Rollout, SidecarStatus, Takeover};
use crate::build::{self, names};

/// The most followed keys in one group of [`Plan::surveys`]. A key with a rollout adds a second key, for its new
/// version. A watch of the mesh has at most 64 filters, and the reports need one, which leaves 31 pairs.
const MAX_SURVEYED_KEYS: usize = 31;
/// The most bytes that the keys of a survey take in its token, whose size is limited.
const MAX_SURVEYED_BYTES: usize = 600;

/// The mesh of a link, and its work there.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    pub(super) node: ObjectRef<OverlayNode>,
    /// The UID of the OverlayNode.
    pub(super) uid: String,
    /// The addresses at which the operator reaches the daemons: that of the ready daemons, and that of all daemons.
    pub(super) addresses: Vec<String>,
    pub(super) tenant: TenantId,
    pub(super) config_maps: Vec<PlannedConfigMap>,
    pub(super) applications: Vec<PlannedApplication>,
}

/// A ConfigMap to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedConfigMap {
    pub(super) name: String,
    /// The key that gets the whole ConfigMap, or the prefix under which each of its files gets a key.
    pub(super) destination: TopicFilter,
    pub(super) rollout: Option<Rollout>,
}

/// An application whose pods have files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedApplication {
    /// The name under which its pods report: `ACCOUNT`, or `NAMESPACE/ACCOUNT`.
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) service_account: String,
    /// The items of its `files`.
    pub(super) entries: Vec<FileEntry>,
    /// The items that replace a ConfigMap volume of the pod.
    pub(super) takeovers: Vec<Takeover>,
}

impl Plan {
    /// The plan for these ConfigMaps, and for the files that `sidecar` gives to new pods. None if there are neither.
    pub(crate) fn new(
        node: &OverlayNode,
        config_maps: &[ConfigMapSource],
        sidecar: Option<&SidecarStatus>,
    ) -> Option<Self> {
        let config_maps: Vec<_> = config_maps.iter().filter_map(PlannedConfigMap::of).collect();
        // Assume that all stable copies exist. Otherwise, creating a copy would change the plan and restart the link.
        let mut sidecar = sidecar.cloned();
        if let Some(sidecar) = &mut sidecar {
            choose_mounted_config_maps(names::name(node), &config_maps, sidecar, &BTreeSet::new());
        }
        let applications = sidecar.iter().flat_map(|sidecar| &sidecar.applications);
        let applications: Vec<_> = applications.filter_map(|status| PlannedApplication::of(node, status)).collect();
        if config_maps.is_empty() && applications.is_empty() {
            return None;
        }
        Some(Self {
            node: ObjectRef::new(names::name(node)).within(names::namespace(node)),
            uid: node.uid().unwrap_or_default(),
            addresses: vec![names::client_address(node), names::daemons_address(node)],
            tenant: build::files_tenant(node),
            config_maps,
            applications,
        })
    }

    pub(super) fn namespace(&self) -> &str {
        self.node.namespace.as_deref().unwrap_or_default()
    }

    /// The keys that any application follows.
    pub(super) fn followed_keys(&self) -> BTreeSet<&TopicFilter> {
        self.applications.iter().flat_map(|application| &application.entries).map(|entry| &entry.key).collect()
    }

    /// Splits the followed keys into groups that each fit into one token. Each group gets a *survey*, which reads the
    /// pods' reports about its keys. Most meshes need only one.
    pub(super) fn surveys(&self) -> Vec<Vec<TopicFilter>> {
        let mut surveys: Vec<Vec<TopicFilter>> = Vec::new();
        for key in self.followed_keys() {
            match surveys.last_mut() {
                Some(survey) if self.has_capacity(survey, key) => survey.push(key.clone()),
                _ => surveys.push(vec![key.clone()]),
            }
        }
        surveys
    }

    fn has_capacity(&self, survey: &[TopicFilter], next: &TopicFilter) -> bool {
        // The token has the keys as a JSON array. Only the user's key may need escapes.
        const QUOTES: usize = 2;
        const COMMA: usize = 1;
        let json_bytes = |key: &TopicFilter| {
            let new_version_bytes = self.new_version_key(key).map_or(0, |key| key.as_str().len() + QUOTES + COMMA);
            serde_json::json!(key).to_string().len() + COMMA + new_version_bytes
        };
        let bytes: usize = survey.iter().chain([next]).map(json_bytes).sum();
        survey.len() < MAX_SURVEYED_KEYS && bytes <= MAX_SURVEYED_BYTES
    }

    /// The key from which canaries get the new version, while `key` has the stable version. None without a rollout.
    pub(super) fn new_version_key(&self, key: &TopicFilter) -> Option<Topic> {
        let config_map = self.config_maps.iter().find(|config_map| config_map.rolls_out(key))?;
        Some(config_map.target_keys()?.new_version)
    }

    pub(super) fn has_rollout(&self, key: &TopicFilter) -> bool {
        self.new_version_key(key).is_some()
    }

    /// The applications that follow `key`.
    pub(super) fn applications_with(&self, key: &TopicFilter) -> Vec<&PlannedApplication> {
        self.applications.iter().filter(|application| application.entry(key).is_some()).collect()
    }

    /// Whether the link has work even without daemons: new pods need the stable copy, and users may skip a rollout.
    pub(super) fn works_without_mesh(&self) -> bool {
        self.followed_keys().into_iter().any(|key| self.has_rollout(key))
    }

    /// The name of the *stable copy*: the operator's ConfigMap with the last version that was rolled out successfully.
    pub(super) fn stable_copy(&self, config_map: &PlannedConfigMap) -> String {
        names::stable_copy(&self.node.name, &config_map.name, config_map.destination.as_str())
    }

    /// The name of the *list of templates*: the ConfigMap that says which pod templates start with the stable version.
    /// Pods of other templates start with the user's ConfigMap. Only `newTemplates: Latest` uses the list.
    pub(super) fn template_list(&self, config_map: &PlannedConfigMap) -> String {
        names::template_list(&self.node.name, &config_map.name, config_map.destination.as_str())
    }

    /// Makes new pods mount the user's ConfigMap for the keys in `missing`, and the stable copy for other rollouts.
    /// `missing` has the keys whose stable copy does not exist: a pod that had to mount it could not start.
    pub(crate) fn avoid_missing_copies(&self, sidecar: &mut SidecarStatus, missing: &BTreeSet<TopicFilter>) {
        choose_mounted_config_maps(&self.node.name, &self.config_maps, sidecar, missing);
    }
}

/// Chooses the ConfigMap from which a new pod gets its first files.
///
/// A *takeover* is an item of `files` that replaces a ConfigMap volume of the pod. Its `config_map` is the user's
/// ConfigMap, and its `original`, which is set here, is the one that the kubelet mounts.
///
/// A volume with a list of templates is left alone: there the stable copy is optional, and the pod chooses at its
/// start.
fn choose_mounted_config_maps(
    mesh: &str,
    config_maps: &[PlannedConfigMap],
    sidecar: &mut SidecarStatus,
    missing: &BTreeSet<TopicFilter>,
) {
    for files in sidecar.applications.iter_mut().flat_map(|application| &mut application.files) {
        for takeover in files.takeovers.iter_mut().filter(|takeover| takeover.template_list.is_none()) {
            let Some(FileEntry { key, .. }) = files.entries.get(takeover.entry) else { continue };
            if missing.contains(key) {
                takeover.original.clone_from(&takeover.config_map);
            } else if config_maps.iter().any(|config_map| config_map.rolls_out(key)) {
                takeover.original = names::stable_copy(mesh, &takeover.config_map, key.as_str());
            }
        }
    }
}

impl PlannedConfigMap {
    fn of(source: &ConfigMapSource) -> Option<Self> {
        Some(Self { name: source.name.clone(), destination: source.target()?.clone(), rollout: source.rollout.clone() })
    }

    fn rolls_out(&self, key: &TopicFilter) -> bool {
        self.destination == *key && self.rollout.is_some()
    }

    /// The operator's two keys that accompany the key of this ConfigMap: one tells pods which version to have, and one
    /// has a rollout's new version. None if the ConfigMap is written to a prefix.
    pub(super) fn target_keys(&self) -> Option<TargetKeys> {
        TargetKeys::of(self.destination.topic()?.as_str())
    }
}

impl PlannedApplication {
    /// The item of `files` that follows `key`.
    pub(super) fn entry(&self, key: &TopicFilter) -> Option<&FileEntry> {
        self.entries.iter().find(|entry| entry.key == *key)
    }

    /// None if the application has no files.
    fn of(node: &OverlayNode, application: &ApplicationStatus) -> Option<Self> {
        let files = application.files.as_ref()?;
        let name = &application.name;
        let (namespace, service_account) = name.split_once('/').unwrap_or((names::namespace(node), name));
        Some(Self {
            name: name.clone(),
            namespace: namespace.to_owned(),
            service_account: service_account.to_owned(),
            entries: files.entries.clone(),
            takeovers: files.takeovers.clone(),
        })
    }
}
