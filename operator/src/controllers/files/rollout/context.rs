//! The clients and the shared state that all parts of one rollout use.
//!
//! Each ConfigMap that is written to a single key has a context, even if the spec has no `rollout` for it. The user may
//! have turned `rollout` off while pods still mount the stable copy, which must then follow the user's ConfigMap.

use overlay_client::{TopicFilter, Values};
use tokio::sync::watch;

use crate::api::Rollout;
use crate::controllers::files::observed::Observed;
use crate::controllers::files::plan::{Plan, PlannedConfigMap};
use crate::controllers::files::sync::config_maps::ConfigMaps;

pub(crate) struct RolloutContext<'a> {
    pub cluster: &'a kube::Client,
    /// Reads and writes the ConfigMaps in the mesh's namespace.
    pub config_maps: &'a ConfigMaps,
    /// All ConfigMaps and applications of the mesh.
    pub plan: &'a Plan,
    /// The name, the key and the settings of the user's ConfigMap. Its `rollout` is None if the spec has none.
    pub config_map: &'a PlannedConfigMap,
    /// A client that may read the key of that ConfigMap.
    pub values: Values,
    /// The latest knowledge about the mesh's keys and pods. The rollout publishes its decisions here.
    pub observed: &'a watch::Sender<Observed>,
}

impl RolloutContext<'_> {
    /// The key in the mesh that has the stable version: the last version that was rolled out successfully.
    ///
    /// The type is a filter because other ConfigMaps are written to a prefix, such as `flags/*`. Those have no context,
    /// so this filter always names exactly one key.
    pub(crate) fn key(&self) -> &TopicFilter {
        &self.config_map.destination
    }

    /// Whether the rollout has `newTemplates: Latest`, with which pods of a changed pod template start with the user's
    /// ConfigMap. Pods then need a list of the templates that start with the stable version.
    pub(super) fn starts_with_latest(&self) -> bool {
        self.config_map.rollout.as_ref().is_some_and(Rollout::starts_with_latest)
    }
}
