//! `spec.service`: the Service at which clients reach the mesh.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// The Service for clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "!has(self.loadBalancerSourceRanges) || size(self.loadBalancerSourceRanges) == 0 || self.type == 'LoadBalancer'",
    "fieldPath": ".loadBalancerSourceRanges",
    "message": "must be empty unless type is LoadBalancer",
}]))]
pub struct ClientService {
    /// With NodePort or LoadBalancer, clients outside the cluster can connect. They need a certificate and a token
    /// like all others. Default: ClusterIP. A change applies without a restart.
    #[serde(rename = "type")]
    pub type_: ServiceType,
    /// Annotations of the Service, such as those that configure a load balancer. At most 32. A change applies
    /// without a restart.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
    /// The networks from which a load balancer accepts clients, such as 192.0.2.0/24. At most 64. Without them it
    /// accepts all. A change applies without a restart.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 49)))]
    pub load_balancer_source_ranges: Vec<String>,
}

/// From where a Service can be reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// Within the cluster.
    #[default]
    ClusterIP,
    /// Also at a port of every node.
    NodePort,
    /// Also through a load balancer.
    LoadBalancer,
}

impl ServiceType {
    /// The `type` of a Service.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ClusterIP => "ClusterIP",
            Self::NodePort => "NodePort",
            Self::LoadBalancer => "LoadBalancer",
        }
    }
}

fn annotations(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object", "maxProperties": 32, "additionalProperties": { "type": "string", "maxLength": 4_096 },
        "x-kubernetes-validations": [{
            "rule": "self.all(key, !key.startsWith('overlay.rustyonions.io/'))",
            "message": "must not contain keys that the operator sets: overlay.rustyonions.io/*",
        }],
    })
}
