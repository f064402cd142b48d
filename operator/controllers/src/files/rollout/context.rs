//! The clients and the shared state that all parts of one rollout use.
//!
//! Each ConfigMap that is written to a single key has a context, even if the spec has no `rollout` for it. The user may
//! have turned `rollout` off while pods still mount the stable copy, which must then follow the user's ConfigMap.

use overlay_api::resource::Rollout;
use overlay_client::{TopicFilter, Values};
use tokio::sync::watch;

use crate::files::observed::Observed;
use crate::files::plan::{Plan, PlannedConfigMap};
use crate::files::sync::config_maps::ConfigMaps;

/// What the rollout of one ConfigMap borrows from its bridge.
pub(crate) struct RolloutContext<'a> {
    /// Lists the applications' pods and their events, in any namespace.
    pub cluster: &'a kube::Client,
    /// Reads and writes the ConfigMaps in the mesh's namespace.
    pub config_maps: &'a ConfigMaps,
    pub plan: &'a Plan,
    /// The name, the key and the settings of the user's ConfigMap.
    pub config_map: &'a PlannedConfigMap,
    /// A client of the mesh's key-value store. If the stable copy is lost, its files may still be read from the key.
    pub values: Values,
    /// The latest knowledge about the mesh's keys and pods. The rollout publishes its decisions here.
    pub observed: &'a watch::Sender<Observed>,
}

impl RolloutContext<'_> {
    /// The key in the mesh that has the stable version. A new version is written to another key.
    ///
    /// The type is a filter because other ConfigMaps are written to a prefix, such as `flags/*`. Those have no context,
    /// so this filter always names exactly one key.
    pub(crate) fn key(&self) -> &TopicFilter {
        &self.config_map.destination
    }

    /// Whether the rollout has `newTemplates: Latest`.
    pub(super) fn starts_with_latest(&self) -> bool {
        self.config_map.rollout.as_ref().is_some_and(Rollout::starts_with_latest)
    }
}
