//! What a link is to do. A link is replaced when its plan changes.

use std::collections::BTreeSet;

use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;
use overlay_core::identity::{TenantId, Topic, TopicFilter};
use overlay_files::target::TargetKeys;

use crate::api::{ApplicationStatus, ConfigMapSource, FileEntry, OverlayNode, Rollout, SidecarStatus, Takeover};
use crate::build::{self, names};

/// The most keys of one survey. Each may bring the key of its candidate.
const MAX_SURVEYED_KEYS: usize = 31;
/// The most bytes that these keys take in its token, whose size is limited.
const MAX_SURVEYED_BYTES: usize = 600;

/// The mesh of a link, and its work there.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    pub(super) node: ObjectRef<OverlayNode>,
    pub(super) uid: String,
    pub(super) addresses: Vec<String>,
    pub(super) tenant: TenantId,
    pub(super) config_maps: Vec<PlannedConfigMap>,
    pub(super) applications: Vec<PlannedApplication>,
}

/// A ConfigMap to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedConfigMap {
    pub(super) name: String,
    /// The key or the prefix.
    pub(super) target: TopicFilter,
    pub(super) rollout: Option<Rollout>,
}

/// An application whose pods have files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedApplication {
    /// The name under which its followers report.
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) service_account: String,
    pub(super) entries: Vec<FileEntry>,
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
        // The plan is the same whether the stable copies exist or not.
        let mut sidecar = sidecar.cloned();
        if let Some(sidecar) = &mut sidecar {
            choose_originals(names::name(node), &config_maps, sidecar, &BTreeSet::new());
        }
        let applications = sidecar.iter().flat_map(|sidecar| &sidecar.applications);
        let applications: Vec<_> = applications.filter_map(|it| PlannedApplication::of(node, it)).collect();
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

    /// The followed keys in groups, each of which one token can name. Most meshes have one.
    pub(super) fn surveys(&self) -> Vec<Vec<TopicFilter>> {
        let mut surveys: Vec<Vec<TopicFilter>> = Vec::new();
        for key in self.followed_keys() {
            match surveys.last_mut().filter(|survey| self.has_room(survey, key)) {
                Some(survey) => survey.push(key.clone()),
                None => surveys.push(vec![key.clone()]),
            }
        }
        surveys
    }

    fn has_room(&self, survey: &[TopicFilter], next: &TopicFilter) -> bool {
        let json_bytes = |key: &TopicFilter| {
            let candidate = self.candidate_key(key).map_or(0, |candidate| candidate.as_str().len() + 3);
            serde_json::json!(key).to_string().len() + 1 + candidate
        };
        let bytes: usize = survey.iter().chain([next]).map(json_bytes).sum();
        survey.len() < MAX_SURVEYED_KEYS && bytes <= MAX_SURVEYED_BYTES
    }

    /// None unless `key` has a rollout.
    pub(super) fn candidate_key(&self, key: &TopicFilter) -> Option<Topic> {
        let config_map = self.config_maps.iter().find(|it| it.target == *key && it.rollout.is_some())?;
        Some(config_map.target_keys()?.candidate)
    }

    /// Whether the link has work even without daemons: new pods need the stable copy, and people may skip a rollout.
    pub(super) fn works_without_mesh(&self) -> bool {
        self.followed_keys().into_iter().any(|key| self.candidate_key(key).is_some())
    }

    /// The name of the operator's copy of a ConfigMap's stable content.
    pub(super) fn stable_copy(&self, config_map: &PlannedConfigMap) -> String {
        names::stable_copy(&self.node.name, &config_map.name, config_map.target.as_str())
    }

    /// The name of the ConfigMap with the templates that start with the stable version.
    pub(super) fn template_list(&self, config_map: &PlannedConfigMap) -> String {
        names::template_list(&self.node.name, &config_map.name, config_map.target.as_str())
    }

    /// Points new pods at the user's ConfigMap for these keys, which have no stable copy, and at the copy for the others.
    pub(crate) fn avoid_missing_copies(&self, sidecar: &mut SidecarStatus, missing: &BTreeSet<TopicFilter>) {
        choose_originals(&self.node.name, &self.config_maps, sidecar, missing);
    }
}

/// With a list of templates, a pod's volume of the copy is optional, and its follower chooses.
fn choose_originals(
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
            } else if config_maps.iter().any(|config_map| config_map.target == *key && config_map.rollout.is_some()) {
                takeover.original = names::stable_copy(mesh, &takeover.config_map, key.as_str());
            }
        }
    }
}

impl PlannedConfigMap {
    fn of(source: &ConfigMapSource) -> Option<Self> {
        Some(Self { name: source.name.clone(), target: source.target()?.clone(), rollout: source.rollout.clone() })
    }

    /// None for a prefix.
    pub(super) fn target_keys(&self) -> Option<TargetKeys> {
        TargetKeys::of(self.target.topic()?.as_str())
    }
}

impl PlannedApplication {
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
