//! `spec.networkPolicy`: who may connect to the daemons.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::clients::dns_label;

/// Who else may connect to the daemons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NetworkPolicy {
    /// Who else may open sessions: clients in other namespaces or outside the cluster, static peers, a Tor proxy. At
    /// most 64. A change applies without a restart.
    #[schemars(length(max = 64))]
    pub clients: Vec<NetworkPeer>,
    /// Who may read the daemons' metrics. At most 16. Without this field: pods with the label app.kubernetes.io/name:
    /// prometheus in the namespace monitoring. A change applies without a restart.
    #[schemars(length(max = 16))]
    pub monitoring: Vec<NetworkPeer>,
}

/// The CRD has both defaults. When a server-side apply removes one field, the other keeps the object from turning null.
impl Default for NetworkPolicy {
    fn default() -> Self {
        let prometheus = NetworkPeer {
            namespace: Some("monitoring".to_owned()),
            pod_labels: [("app.kubernetes.io/name".to_owned(), "prometheus".to_owned())].into(),
            cidr: None,
        };
        Self { clients: Vec::new(), monitoring: vec![prometheus] }
    }
}

/// Pods, or a range of addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "has(self.cidr) != (has(self.__namespace__) || has(self.podLabels))",
    "message": "must have either cidr, or namespace, podLabels or both",
}]))]
pub struct NetworkPeer {
    /// The namespace of the pods, if it is not that of the OverlayNode.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "dns_label")]
    pub namespace: Option<String>,
    /// Labels that the pods have. At most 16. Without them, all pods of the namespace.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "pod_labels")]
    pub pod_labels: BTreeMap<String, String>,
    /// A range of addresses, such as 192.0.2.0/24.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "cidr")]
    pub cidr: Option<String>,
}

fn pod_labels(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object", "maxProperties": 16, "additionalProperties": { "type": "string", "maxLength": 63 } })
}

/// Kubernetes 1.29 has no `isCIDR`.
fn cidr(_: &mut SchemaGenerator) -> Schema {
    let byte = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])";
    let v4 = format!("({byte}[.]){{3}}{byte}/(3[0-2]|[12]?[0-9])");
    let v6 = "([0-9a-fA-F]{0,4}:){2,7}[0-9a-fA-F]{0,4}/(12[0-8]|1[01][0-9]|[1-9]?[0-9])";
    json_schema!({
        "type": "string", "maxLength": 49,
        "x-kubernetes-validations": [{
            "rule": format!("self.matches('^({v4}|{v6})$')"),
            "message": "must be a range of addresses, such as 192.0.2.0/24",
        }],
    })
}
