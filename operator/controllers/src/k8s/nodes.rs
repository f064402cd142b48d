//! The little that the operator needs to know of the cluster's nodes.
//!
//! A cluster may have thousands, of about 10 KiB each. So all meshes share one list, which is read in small pages, and
//! only the fields that are kept are parsed.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams, ObjectMeta};
use kube::{Client, Resource, ResourceExt};
use overlay_api::build::labels::ZONE;
use overlay_api::k8s::paging::Pages;
use serde::Deserialize;

use super::shared_query::{Answer, SharedQuery};

const NODES_PER_PAGE: u32 = 100;

/// What is kept of a node.
#[derive(Debug)]
pub(crate) struct NodeSummary {
    pub zone: Option<String>,
    /// Empty if its kubelet has never reported.
    pub kubelet_version: String,
}

/// All nodes, by name.
pub(crate) type Nodes = BTreeMap<String, NodeSummary>;

/// The shared list of nodes.
pub(crate) struct NodeList {
    client: Client,
    query: SharedQuery<Nodes>,
}

impl NodeList {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, query: SharedQuery::default() }
    }

    /// Lists the nodes, unless a list is under way or has ended within `max_age`.
    pub(crate) async fn get(&self, max_age: Duration) -> Answer<Nodes> {
        self.query.get(max_age, list(self.client.clone())).await
    }
}

#[derive(Clone, Debug, Deserialize, Resource)]
#[resource(inherit = Node)]
struct ListedNode {
    metadata: ObjectMeta,
    #[serde(default)]
    status: Status,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    node_info: NodeInfo,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct NodeInfo {
    kubelet_version: String,
}

async fn list(client: Client) -> kube::Result<Nodes> {
    let mut pages = Pages::new(Api::<ListedNode>::all(client), ListParams::default().limit(NODES_PER_PAGE));
    let mut nodes = Nodes::new();
    while let Some(page) = pages.next_page().await? {
        for node in page {
            let name = node.name_any();
            let zone = node.labels().get(ZONE).filter(|zone| !zone.is_empty()).cloned();
            nodes.insert(name, NodeSummary { zone, kubelet_version: node.status.node_info.kubelet_version });
        }
    }
    Ok(nodes)
}
