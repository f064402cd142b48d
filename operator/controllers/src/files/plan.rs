//! Extracts from an OverlayNode the work of its bridge. Performs no I/O.
//!
//! A plan says, for example: write ConfigMap `settings` to the key `conf`, and count the pods of application `web`,
//! which *follows* that key, so that its pods get the value as files. A bridge is replaced whenever its plan changes.
//! So a plan must not depend on the bridge's own results.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;
use overlay_api::build::{self, names};
use overlay_api::resource::{
    ApplicationStatus, ConfigMapSource, FileEntry, OverlayNode, Rollout, SidecarStatus, Takeover,
};
use overlay_files::target::TargetKeys;
use overlay_protocol::identity::{TenantId, Topic, TopicFilter};

use super::mounts::set_mounted_config_maps;

/// The mesh of a bridge, and its work there.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    pub(super) node: ObjectRef<OverlayNode>,
    /// The UID of the OverlayNode.
    pub(super) uid: String,
    /// The addresses at which the operator reaches the daemons: that of the ready daemons, and that of all daemons.
    pub(super) addresses: Vec<String>,
    /// The tenant in which the bridge reads and writes keys.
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
    /// The settings of its rollout. None if all pods get each change at once. The schema allows none with a prefix.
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
    /// The items of `entries` that replace a ConfigMap volume of the pod.
    pub(super) takeovers: Vec<Takeover>,
}

impl Plan {
    /// The plan for these ConfigMaps, and for the files that `sidecar` gives to new pods. None if there are neither.
    ///
    /// The caller passes `sidecar` and `config_maps` separately, because both must describe the last applied spec,
    /// which may be older than that of `node`.
    pub(crate) fn new(
        node: &OverlayNode,
        config_maps: &[ConfigMapSource],
        sidecar: Option<&SidecarStatus>,
    ) -> Option<Self> {
        let config_maps: Vec<_> = config_maps.iter().filter_map(PlannedConfigMap::of).collect();
        // In the status, `sidecar` mounts only those stable copies that exist: see `avoid_missing_copies`. The plan
        // names all of them, by passing an empty set of missing copies. Otherwise, creating a copy would change the
        // plan and restart the bridge.
        let mut sidecar = sidecar.cloned();
        if let Some(sidecar) = &mut sidecar {
            set_mounted_config_maps(names::name(node), &rollout_keys(&config_maps), sidecar, &BTreeSet::new());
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

    /// The OverlayNode, as the subject of an event.
    pub(super) fn object_reference(&self) -> ObjectReference {
        ObjectReference { uid: Some(self.uid.clone()), ..self.node.clone().into() }
    }

    /// The keys that any application follows.
    pub(super) fn followed_keys(&self) -> BTreeSet<&TopicFilter> {
        self.applications.iter().flat_map(|application| &application.entries).map(|entry| &entry.key).collect()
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

    /// Whether the bridge must run even without daemons, which is so if pods follow a key with a rollout. New pods
    /// mount the stable copy, which the bridge maintains. The annotation `skip-rollout`, which makes a version stable
    /// at once, must also work while the mesh is down.
    pub(super) fn works_without_mesh(&self) -> bool {
        self.followed_keys().into_iter().any(|key| self.has_rollout(key))
    }

    pub(super) fn stable_copy(&self, config_map: &PlannedConfigMap) -> String {
        names::stable_copy(&self.node.name, &config_map.name, config_map.destination.as_str())
    }

    pub(super) fn template_list(&self, config_map: &PlannedConfigMap) -> String {
        names::template_list(&self.node.name, &config_map.name, config_map.destination.as_str())
    }

    /// Makes new pods mount the user's ConfigMap for the keys in `missing`, and the stable copy for other rollouts.
    pub(crate) fn avoid_missing_copies(&self, sidecar: &mut SidecarStatus, missing: &BTreeSet<TopicFilter>) {
        set_mounted_config_maps(&self.node.name, &rollout_keys(&self.config_maps), sidecar, missing);
    }
}

/// The keys of the ConfigMaps that have a rollout.
fn rollout_keys(config_maps: &[PlannedConfigMap]) -> BTreeSet<TopicFilter> {
    let with_rollout = config_maps.iter().filter(|config_map| config_map.rollout.is_some());
    with_rollout.map(|config_map| config_map.destination.clone()).collect()
}

impl PlannedConfigMap {
    /// None if `source` names neither a key nor a prefix, which the schema rules out.
    fn of(source: &ConfigMapSource) -> Option<Self> {
        Some(Self { name: source.name.clone(), destination: source.target()?.clone(), rollout: source.rollout.clone() })
    }

    fn rolls_out(&self, key: &TopicFilter) -> bool {
        self.destination == *key && self.rollout.is_some()
    }

    /// The operator's two keys that accompany the key of this ConfigMap. None if the ConfigMap is written to a prefix.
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
