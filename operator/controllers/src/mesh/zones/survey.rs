//! What one poll of a mesh has found out about its zones.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use overlay_api::daemon_admin::daemon_metrics::DaemonMetrics;
use overlay_api::k8s::placement::Placement;
use overlay_api::k8s::pods::{is_ready, is_terminating};
use overlay_protocol::report::metric_names;

use super::node_zones::NodeZones;
use crate::mesh::daemons::Responses;

/// A smaller mesh that spans three zones has one daemon in each, and needs no rule. So no nodes are listed for it.
pub(super) const MIN_REPLICAS: usize = 4;

/// What a daemon says about its zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZoneReport {
    /// Its pod had no zone when it started.
    Unknown,
    Known,
}

impl ZoneReport {
    /// None if the metric is missing.
    pub(crate) fn parse(metrics: DaemonMetrics<'_>) -> Option<Self> {
        let is_known = metrics.value(metric_names::ZONE_KNOWN)? != 0;
        Some(if is_known { Self::Known } else { Self::Unknown })
    }
}

/// A daemon whose pod is scheduled.
#[derive(Clone, Debug)]
pub(super) struct Daemon {
    pub node: String,
    /// The zone of its pod, or else that of its node.
    pub zone: Option<String>,
    pub has_zone_label: bool,
    /// When its pod was created.
    pub created: Option<Timestamp>,
    /// Whether its pod is ready, and it has answered if it was asked.
    pub is_reachable: bool,
    /// None if it has not answered. In a large mesh, only a sample is asked.
    pub report: Option<ZoneReport>,
}

impl Daemon {
    fn of(pod: &Pod, response: Option<Option<ZoneReport>>) -> Option<Self> {
        let Placement { node, zone } = Placement::of(pod);
        let is_silent = response == Some(None);
        Some(Self {
            node: node?,
            has_zone_label: zone.is_some(),
            zone,
            created: pod.creation_timestamp().map(|time| time.0),
            is_reachable: is_ready(pod) && !is_terminating(pod) && !is_silent,
            report: response.flatten(),
        })
    }

    pub(super) fn knows_zone(&self) -> bool {
        self.has_zone_label && self.report.is_none_or(|report| report == ZoneReport::Known)
    }
}

/// The scheduled daemons of a mesh.
#[derive(Clone, Debug, Default)]
pub(crate) struct ZoneSurvey {
    /// By the name of the pod.
    pub(super) daemons: BTreeMap<String, Daemon>,
    /// Whether a daemon reports a partition.
    pub(super) is_partitioned: bool,
    /// Whether a pod has no zone, and that of its node could not be read yet.
    pub(super) lacks_node_zones: bool,
}

impl ZoneSurvey {
    pub(crate) fn new(pods: &[Pod], reports: &Responses<ZoneReport>, is_partitioned: bool) -> Self {
        let mut daemons = BTreeMap::new();
        for pod in pods {
            let name = pod.name_any();
            if let Some(daemon) = Daemon::of(pod, reports.get(&name).copied()) {
                daemons.insert(name, daemon);
            }
        }
        Self { daemons, is_partitioned, lacks_node_zones: false }
    }

    /// Gives the daemons whose pods have no zone that of their nodes.
    pub(crate) async fn add_node_zones(&mut self, node_zones: &NodeZones) {
        if self.daemons.len() < MIN_REPLICAS || self.daemons.values().all(|daemon| daemon.has_zone_label) {
            return;
        }
        let nodes = node_zones.get().await;
        for daemon in self.daemons.values_mut().filter(|daemon| !daemon.has_zone_label) {
            match nodes.get(&daemon.node) {
                Some(node) => daemon.zone.clone_from(&node.zone),
                None => self.lacks_node_zones = true,
            }
        }
    }
}
