//! What all parts of one rollout work with.

use overlay_client::{TopicFilter, Values};
use tokio::sync::watch;

use super::super::config_maps::ConfigMaps;
use super::super::observed::Observed;
use super::super::plan::{Plan, PlannedConfigMap};

pub(in crate::reconcile::files) struct RolloutContext<'a> {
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
    pub(super) fn key(&self) -> &TopicFilter {
        &self.config_map.target
    }
}
