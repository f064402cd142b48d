//! `spec.tls` and `spec.auth`: certificates, key exchange, tenants and clients.

use overlay_protocol::identity::TenantId;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::clients::Client;

/// Certificates and key exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Tls {
    /// Which key exchanges the daemons accept. RequireHybrid: only X25519MLKEM768, which is post-quantum.
    /// PreferHybrid: also X25519, for clients that cannot do better. Classical: only X25519. Default:
    /// RequireHybrid. A change applies to new sessions, without a restart.
    pub key_exchange: KeyExchange,
    /// Where the daemons' certificates come from. With PodCertificate, each pod has its own key, which never leaves the
    /// pod. That needs Kubernetes 1.37 or newer on all nodes, and an API server that serves PodCertificateRequests.
    /// With SelfManaged, the pods share one key and certificate in a Secret, such as mesh-tls for the OverlayNode mesh.
    /// Auto chooses PodCertificate if the cluster supports it, and otherwise SelfManaged. status.tls.source shows that
    /// choice, which stays until the pods are replaced for another reason. Default: Auto. `overlay-operator local`
    /// supports only Auto and SelfManaged. A change restarts the pods.
    pub source: CertificateSource,
}

/// Where the daemons' certificates should come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CertificateSource {
    /// PodCertificate if the cluster supports it, otherwise SelfManaged.
    #[default]
    Auto,
    /// The kubelet generates a key for each pod, and the operator signs its certificate.
    PodCertificate,
    /// The operator issues one key and certificate for all pods, in the Secret NAME-tls.
    SelfManaged,
}

/// Which key exchanges a session may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum KeyExchange {
    /// X25519MLKEM768 only.
    #[default]
    RequireHybrid,
    /// X25519MLKEM768 if the other side supports it, otherwise X25519.
    PreferHybrid,
    /// X25519 only.
    Classical,
}

/// Which messages a mesh carries, and whose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Auth {
    /// Tenants whose messages the daemons accept and forward. Each is 0, a UUID, a ULID or 32 hexadecimal
    /// digits. 1 to 64 entries. HTTP requests to a sidecar use tenant 0. Default: only tenant 0. A change restarts the
    /// pods.
    #[schemars(schema_with = "tenants")]
    pub tenants: Vec<TenantId>,
    /// Clients that get no sidecar from the operator, such as those outside the cluster. At most 64. These clients can
    /// connect only if you list them here. Each client has its credentials in a Secret: for the OverlayNode mesh and
    /// the client billing, the Secret is mesh-client-billing. If you remove a client, it loses its session within
    /// seconds. `overlay-operator local` ignores them. A change applies without a restart.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "clients")]
    pub clients: Vec<Client>,
}

impl Default for Auth {
    fn default() -> Self {
        Self { tenants: vec![TenantId(0)], clients: Vec::new() }
    }
}

fn clients(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "maxItems": 64, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "items": generator.subschema_for::<Client>(),
    })
}

fn tenants(_: &mut SchemaGenerator) -> Schema {
    let id = "^(0|[0-9A-Fa-f]{32}|[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}|[0-7][0-9A-HJKMNP-TV-Za-hjkmnp-tv-z]{25})$";
    json_schema!({
        "type": "array", "minItems": 1, "maxItems": 64, "x-kubernetes-list-type": "set",
        "items": {
            "type": "string", "maxLength": 36,
            "x-kubernetes-validations": [{
                "rule": format!("self.matches('{id}')"),
                "message": "must be 0, a UUID, a ULID or 32 hexadecimal digits",
            }],
        },
    })
}
