//! Before Kubernetes 1.35, only the nodes have the label with their zone. All meshes share one list of those labels.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use tokio::time::Instant;

use crate::build::labels::ZONE;
use crate::k8s::client_error::describe;
use crate::k8s::paging::Pages;
use crate::log_target;

/// How long a list, or its failure, is reused. A cluster may have thousands of nodes, and only a warning depends on it.
const MAX_AGE: Duration = Duration::from_secs(300);
const NODES_PER_PAGE: u32 = 100;

/// The zone of each node, by its name. A node without an entry has not been listed yet.
pub(super) type ZonesByNode = BTreeMap<String, Option<String>>;

#[derive(Default)]
struct Cached {
    zones: Arc<ZonesByNode>,
    asked_at: Option<Instant>,
}

/// A cache of the nodes' zones.
#[derive(Default)]
pub(crate) struct NodeZones(Mutex<Cached>);

impl NodeZones {
    /// The last list that has succeeded. One caller renews it when it is old, and the others don't wait for that.
    pub(super) async fn get(&self, client: &Client) -> Arc<ZonesByNode> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        {
            let mut cached = lock();
            if cached.asked_at.is_some_and(|at| at.elapsed() < MAX_AGE) {
                return cached.zones.clone();
            }
            cached.asked_at = Some(Instant::now());
        }
        match list(client).await {
            Ok(zones) => lock().zones = Arc::new(zones),
            Err(error) => {
                tracing::warn!(target: log_target::STEPS, "cannot read the zones of nodes: {}", describe(&error))
            }
        }
        lock().zones.clone()
    }
}

async fn list(client: &Client) -> kube::Result<ZonesByNode> {
    let mut pages = Pages::new(Api::<Node>::all(client.clone()), ListParams::default().limit(NODES_PER_PAGE));
    let mut zones = ZonesByNode::new();
    while let Some(nodes) = pages.next_page().await? {
        zones.extend(nodes.iter().map(|node| (node.name_any(), node.labels().get(ZONE).cloned())));
    }
    Ok(zones)
}
