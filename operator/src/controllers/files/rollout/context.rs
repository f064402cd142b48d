//! The clients and the shared state that all parts of one rollout use.

use overlay_client::{TopicFilter, Values};
use tokio::sync::watch;

use crate::controllers::files::observed::Observed;
use crate::controllers::files::plan::{Plan, PlannedConfigMap};
use crate::controllers::files::sync::config_maps::ConfigMaps;

pub(crate) struct RolloutContext<'a> {
    pub cluster: &'a kube::Client,
    pub config_maps: &'a ConfigMaps,
    pub plan: &'a Plan,
    /// The user's ConfigMap.
    pub config_map: &'a PlannedConfigMap,
    /// A client that may read the key of that ConfigMap.
    pub values: Values,
    pub observed: &'a watch::Sender<Observed>,
}

impl RolloutContext<'_> {
    /// The key that has the stable version.
    pub(crate) fn key(&self) -> &TopicFilter {
        &self.config_map.target
    }
}
