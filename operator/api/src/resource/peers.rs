//! `spec.peers`: how the replicas connect to each other, and peers outside the OverlayNode.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::address;

/// Peers that one daemon can have (P-5).
pub const MAX_PEERS: usize = overlay_protocol::config::MAX_PEERS;

/// The peers of a mesh's daemons.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Peers {
    /// The transport with which the replicas dial each other: TCP, or QUIC if transports.quic.enabled is true. Tor is
    /// allowed only in peers.static. Default: TCP. A change applies to new sessions, without a restart.
    pub transport: PeerTransport,
    /// Daemons that you run yourself as members of this mesh, for example on a machine outside Kubernetes. Each becomes
    /// a peer of every replica, and must always run. It needs this mesh's credentials and a list of the replicas, as
    /// the manual's page "Daemons without Kubernetes" shows. If a program elsewhere only needs to use the mesh, list it
    /// in auth.clients instead. A daemon has at most 64 peers, counting the other replicas. A change applies without a
    /// restart.
    #[serde(rename = "static", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "static_peers_schema")]
    pub static_peers: Vec<StaticPeer>,
}

/// The transport with which a daemon dials a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "with comments on its variants, this type's comment would replace that of a field")]
pub enum PeerTransport {
    #[default]
    #[serde(rename = "TCP")]
    Tcp,
    #[serde(rename = "QUIC")]
    Quic,
    Tor,
}

/// A peer outside the OverlayNode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StaticPeer {
    /// The peer's name in its own configuration, in metrics and in logs. At most 63 characters. It must not
    /// be named like a replica.
    #[schemars(schema_with = "peer_name")]
    pub name: String,
    /// HOST:PORT at which the replicas dial the peer. An onion address needs transport Tor.
    #[schemars(schema_with = "address::peer")]
    pub address: String,
    /// The transport with which the replicas dial the peer: TCP, QUIC (needs tls.keyExchange
    /// RequireHybrid) or Tor (needs transports.tor.enabled). Default: TCP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transport: Option<PeerTransport>,
}

fn peer_name(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string", "minLength": 1, "maxLength": 63,
        "x-kubernetes-validations": [
            {
                "rule": "self.matches('^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$')",
                "message": "must be lowercase letters, digits, '-' and '.', and start and end with a letter or digit",
            },
            {
                "rule": "self != 'other'",
                "message": "must not be other, which metrics use for peers that are not configured",
            },
        ],
    })
}

fn static_peers_schema(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "maxItems": MAX_PEERS,
        "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "items": generator.subschema_for::<StaticPeer>(),
        "x-kubernetes-validations": [{
            "rule": format!(
                "self.all(peer, (has(peer.transport) && peer.transport == 'Tor') || !peer.address.matches('{}'))",
                address::ONION
            ),
            "message": "must set transport: Tor for a peer with an onion address",
        }],
    })
}
