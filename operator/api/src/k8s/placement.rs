//! Where a pod runs, for messages about a node or a zone that may be down.

use std::fmt;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use crate::build::labels::ZONE;

/// A pod's node and zone. It is displayed as an addition to the pod's name, such as " on node a in zone b".
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// None until the pod is scheduled.
    pub node: Option<String>,
    /// Pods have the zone of their node from Kubernetes 1.35 on.
    pub zone: Option<String>,
}

impl Placement {
    /// Reads it from the pod's spec and labels.
    pub fn of(pod: &Pod) -> Self {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
        let zone = pod.labels().get(ZONE).filter(|zone| !zone.is_empty()).cloned();
        Self { node, zone }
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(node) = &self.node {
            write!(f, " on node {node}")?;
        }
        if let Some(zone) = &self.zone {
            write!(f, " in zone {zone}")?;
        }
        Ok(())
    }
}
