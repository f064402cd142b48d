//! Before Kubernetes 1.35, only the nodes have the label with their zone.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use overlay_api::k8s::client_error::describe;
use tokio::time::Instant;

use crate::k8s::nodes::{NodeList, Nodes};
use crate::log_target;

/// How long a list, or its failure, is reused. A cluster may have thousands of nodes, and only messages depend on it.
const MAX_AGE: Duration = Duration::from_secs(300);

#[derive(Default)]
struct Cached {
    nodes: Arc<Nodes>,
    asked_at: Option<Instant>,
}

/// A cache of the nodes' zones.
pub(crate) struct NodeZones {
    list: Arc<NodeList>,
    cached: Mutex<Cached>,
}

impl NodeZones {
    pub(crate) fn new(list: Arc<NodeList>) -> Self {
        Self { list, cached: Mutex::default() }
    }

    /// The last list that has succeeded. One caller renews it when it is old, and the others don't wait for that.
    pub(crate) async fn get(&self) -> Arc<Nodes> {
        let lock = || self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        {
            let mut cached = lock();
            if cached.asked_at.is_some_and(|at| at.elapsed() < MAX_AGE) {
                return cached.nodes.clone();
            }
            cached.asked_at = Some(Instant::now());
        }
        match self.list.get(Duration::ZERO).await {
            Ok(nodes) => lock().nodes = nodes,
            Err(error) => {
                tracing::warn!(target: log_target::STEPS, "cannot read the zones of nodes: {}", describe(&error))
            }
        }
        lock().nodes.clone()
    }
}
