//! `spec` of an OverlayNode, and the rules that involve several of its sections.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Affinity, Toleration, TopologySpreadConstraint};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::clients::Sidecar;
use super::empty_objects::none_if_default;
use super::gossip::Gossip;
use super::limits::Limits;
use super::logging::Logging;
use super::network_policy::NetworkPolicy;
use super::objects::{Cache, Storage};
use super::peers::Peers;
use super::pod::{self, Image, PodMetadata, PodOverrides, Resources, SecretName};
use super::readiness::{Drain, Readiness};
use super::security::{Auth, Tls};
use super::service::ClientService;
use super::status::OverlayNodeStatus;
use super::transports::Transports;
use super::values::Values;

/// A mesh with more replicas has compact peers files, and further rules.
pub const MAX_SMALL_MESH: u32 = 100;

/// The desired state of the mesh.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "overlay.rustyonions.io",
    version = "v1alpha1",
    kind = "OverlayNode",
    plural = "overlaynodes",
    singular = "overlaynode",
    shortname = "onode",
    category = "overlay",
    namespaced,
    status = "OverlayNodeStatus",
    derive = "PartialEq",
    doc = "A mesh of overlay daemons. A message published at one daemon reaches the subscribers of all.",
    validation = crate::resource::object_rules::NAME_LENGTH.in_crd(),
    validation = crate::resource::object_rules::NAME_CHARACTERS.in_crd(),
    validation = crate::resource::object_rules::PEER_NAMES.in_crd(),
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Profile", type_ = "string", json_path = ".spec.profile"),
    printcolumn(name = "Desired", type_ = "integer", json_path = ".spec.replicas"),
    printcolumn(name = "Ready", type_ = "integer", json_path = ".status.readyReplicas"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.summary"),
    printcolumn(name = "PQ", type_ = "string", json_path = ".status.effective.keyExchange"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Files", type_ = "string", json_path = ".status.conditions[?(@.type==\"FilesApplied\")].reason"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message"),
    printcolumn(name = "Image", type_ = "string", json_path = ".status.effective.image", priority = 1),
    printcolumn(name = "Generation", type_ = "integer", json_path = ".metadata.generation", priority = 1),
    printcolumn(name = "Observed", type_ = "integer", json_path = ".status.observedGeneration", priority = 1)
)]
#[x_kube(
    validation = Rule::new("self.profile != 'Micronode' || self.amnesia")
        .message("must be true with profile Micronode, which never writes to a disk; set profile to Macronode to turn it off")
        .field_path(".amnesia")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("!has(self.storage) || !self.amnesia")
        .message("needs profile Macronode and amnesia: false, since amnesia never writes to a disk; cache.memory adds room in memory")
        .field_path(".storage")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("!has(self.cache) || !has(self.cache.memory) || !isQuantity(self.cache.memory) || has(self.limits.memory) && !isQuantity(self.limits.memory) || quantity(self.cache.memory).asApproximateFloat() <= 0.75 * quantity(has(self.limits.memory) ? self.limits.memory : (self.profile == 'Micronode' ? '128Mi' : '1Gi')).asApproximateFloat()")
        .message("must be at most three quarters of limits.memory (default 128Mi with profile Micronode, 1Gi with Macronode): raise that too")
        .field_path(".cache.memory")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("!has(self.values) || !has(self.values.memory) || !isQuantity(self.values.memory) || has(self.limits.memory) && !isQuantity(self.limits.memory) || quantity(self.values.memory).asApproximateFloat() <= 0.25 * quantity(has(self.limits.memory) ? self.limits.memory : (self.profile == 'Micronode' ? '128Mi' : '1Gi')).asApproximateFloat()")
        .message("must be at most a quarter of limits.memory (default 128Mi with profile Micronode, 1Gi with Macronode): raise that too")
        .field_path(".values.memory")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("!self.amnesia || !has(self.values) || !has(self.values.maxLifetime) || !self.values.maxLifetime.matches('^([0-9.]+(ms|s|m|h))+$') || duration(self.values.maxLifetime) <= duration('720h')")
        .message("must be at most 720h with amnesia, which keeps nothing for longer than 30 days")
        .field_path(".values.maxLifetime")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("!self.transports.quic.enabled || self.tls.keyExchange == 'RequireHybrid'")
        .message("must be false unless tls.keyExchange is RequireHybrid: QUIC does not report which key exchange a session used")
        .field_path(".transports.quic.enabled")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("self.peers.transport != 'QUIC' || self.transports.quic.enabled")
        .message("must be TCP unless transports.quic.enabled is true")
        .field_path(".peers.transport")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("self.peers.transport != 'Tor'")
        .message("must be TCP or QUIC: replicas have no onion services. Only entries of peers.static can have transport Tor")
        .field_path(".peers.transport")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("self.transports.tor.enabled || !has(self.peers.static) || !self.peers.static.exists(peer, has(peer.transport) && peer.transport == 'Tor')")
        .message("must be true because an entry of peers.static has transport Tor")
        .field_path(".transports.tor.enabled")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("self.tls.keyExchange == 'RequireHybrid' || !has(self.peers.static) || !self.peers.static.exists(peer, has(peer.transport) && peer.transport == 'QUIC')")
        .message("must not have transport QUIC unless tls.keyExchange is RequireHybrid: QUIC does not report which key exchange a session used")
        .field_path(".peers.static")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("!has(self.peers.static) || self.gossip.fanout + size(self.peers.static) <= 64 || self.replicas + size(self.peers.static) <= 65")
        .message("must leave each daemon at most 64 peers, counting gossip.fanout of the other replicas: remove static peers or lower gossip.fanout")
        .field_path(".peers.static")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("self.replicas <= 100 || self.gossip.fanout >= 4 && self.gossip.fanout <= 16")
        .message("must be 4 to 16 with more than 100 replicas: fewer peers form a ring, and more make the configuration too large")
        .field_path(".gossip.fanout")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("self.replicas <= 100 || !has(self.peers.static) || size(self.peers.static) == 0")
        .message("must be empty with more than 100 replicas: each of them would dial a static peer, which has at most 64 peers")
        .field_path(".peers.static")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("!has(self.sidecar) || !has(self.sidecar.metricsPort) || self.sidecar.metricsPort != self.sidecar.port")
        .message("must differ from sidecar.port, which only the application may reach")
        .field_path(".sidecar.metricsPort")
        .reason(Reason::FieldValueInvalid),
    validation = Rule::new("!has(self.transports.tor.port) || self.transports.tor.port != self.transports.tcp.port")
        .message("must differ from transports.tcp.port")
        .field_path(".transports.tor.port")
        .reason(Reason::FieldValueInvalid)
)]
#[serde(rename_all = "camelCase")]
pub struct OverlayNodeSpec {
    /// The size of each daemon: Micronode is small, and Macronode is large. The profile sets the defaults of limits and
    /// of the gossip settings. Both profiles have the same features. Default: Micronode. A change restarts the pods.
    #[serde(default)]
    pub profile: Profile,
    /// Keep everything in memory: the daemons write nothing to a disk. The kernel enforces it (Landlock)
    /// where it can. Must be true with profile Micronode. Default: true. A change restarts the pods.
    #[serde(default = "default_amnesia")]
    pub amnesia: bool,
    /// The number of daemons. A mesh of 2 accepts no writes while one daemon is unreachable. Scaling does not restart
    /// the pods that stay. Before the operator removes a daemon, it waits until the remaining daemons have that
    /// daemon's objects. Scaling to 0 loses all data. A mesh of more than 100 needs a `gossip.fanout` of 4 to 16, and
    /// can't have `peers.static`. Default: 3. Range: 0 to 1000.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 0, max = overlay_protocol::topology::MAX_MEMBERS))]
    pub replicas: i32,
    /// Set this to true while you repair a mesh by hand. The operator then leaves the pods, their configuration and the
    /// Services alone: it neither applies changes of the spec to them, nor reverts your edits. The operator still
    /// updates the status, and renews certificates and tokens. Changed permissions do apply, because they are in the
    /// tokens. Removing a client or application has no immediate effect, because the list of who may connect is in the
    /// daemons' configuration. A removed client or application keeps its access until its credentials expire, which
    /// takes up to a day, or up to the client's `lifetime`. The operator restarts the pods of a paused mesh only if you
    /// replace a leaked CA.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Before a daemon is stopped for a restart, a scale-down or an eviction, the operator checks that the mesh stays
    /// connected and keeps its data. If this field is true, it skips those checks, so publishing may pause, and objects
    /// and values may be lost. Set it only if the mesh is stuck with the status WaitingForMesh or DaemonTooOld, and you
    /// accept that loss. Remove it afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_regardless: bool,
    /// The daemon's image. What is left out comes from the operator's own setting (the chart's value
    /// `daemonImage`). A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "none_if_default")]
    pub image: Option<Image>,
    /// Secrets with credentials for the image's registry, in the OverlayNode's namespace. At most 16. A
    /// change restarts the pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub image_pull_secrets: Vec<SecretName>,
    /// How clients and peers can connect: TCP always, QUIC and Tor if enabled.
    #[serde(default)]
    pub transports: Transports,
    /// The Service with the OverlayNode's name, at which clients reach the ready daemons.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "none_if_default")]
    pub service: Option<ClientService>,
    /// Certificates and key exchange. Every session is TLS 1.3 with certificates on both sides.
    #[serde(default)]
    pub tls: Tls,
    /// Which messages the mesh carries, and which clients may connect to it.
    #[serde(default)]
    pub auth: Auth,
    /// Gives applications in other pods access to the mesh over HTTP. Each pod of this namespace that has the
    /// label overlay.rustyonions.io/sidecar with the OverlayNode's name gets a sidecar when it is created.
    /// status.sidecar counts these pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sidecar: Option<Sidecar>,
    /// If set, even to {}, a NetworkPolicy lets only these connect to the daemons: each other, the operator, Prometheus,
    /// pods with the sidecar, and clients in pods that have the label overlay.rustyonions.io/client with the
    /// OverlayNode's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_policy: Option<NetworkPolicy>,
    /// How the daemons connect to each other, and to daemons outside this OverlayNode.
    #[serde(default)]
    pub peers: Peers,
    /// Limits of each daemon. A request that exceeds a limit, such as one publish too many, is rejected with 429 and a
    /// time to retry. Changes apply without a restart.
    #[serde(default)]
    #[x_kube(
        validation = Rule::new("!has(self.perPeerInflight) || self.perPeerInflight <= self.inflight")
            .message("must be at most inflight, the daemon's total (default 512)")
            .field_path(".perPeerInflight").reason(Reason::FieldValueInvalid),
        validation = Rule::new("!has(self.perPeerRequestsPerSecond) || self.perPeerRequestsPerSecond <= self.requestsPerSecond")
            .message("must be at most requestsPerSecond, the daemon's total (default 500)")
            .field_path(".perPeerRequestsPerSecond").reason(Reason::FieldValueInvalid)
    )]
    pub limits: Limits,
    /// How messages spread between daemons. Changes apply without a restart.
    #[serde(default)]
    pub gossip: Gossip,
    /// Limits for objects, which are blobs that clients store in the mesh and fetch by their hash. Changes apply
    /// without a restart.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "none_if_default")]
    pub cache: Option<Cache>,
    /// Disk capacity for objects, which are blobs that clients store in the mesh and fetch by their hash. Needs profile
    /// Macronode and amnesia: false. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,
    /// The limits of the mesh's key-value store, and the programs and ConfigMaps that fill it. Changes apply without a
    /// restart.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "none_if_default")]
    pub values: Option<Values>,
    /// When a daemon is ready, and when it rejects publishing. The percentages refer to the daemon's utilization, which
    /// is the highest of four: that of requests in flight, of memory, of file descriptors and of the queues to its
    /// peers. Changes apply without a restart.
    #[serde(default)]
    #[x_kube(
        validation = Rule::new("self.shedAtPercent <= self.unreadyAtPercent")
            .message("must be at most unreadyAtPercent, since writes fail first: set it too, and recoverAtPercent below it")
            .field_path(".shedAtPercent").reason(Reason::FieldValueInvalid),
        validation = Rule::new("self.recoverAtPercent < self.shedAtPercent")
            .message("must be less than shedAtPercent: set it too, if its default is too high")
            .field_path(".recoverAtPercent").reason(Reason::FieldValueInvalid)
    )]
    pub readiness: Readiness,
    /// What a daemon does between SIGTERM and its exit. Changes restart the pods.
    #[serde(default)]
    pub drain: Drain,
    /// What the daemons log, to standard error.
    #[serde(default)]
    pub logging: Logging,
    /// Compute resources of the daemon's container. By default, the container has no limits, and requests no cpu or
    /// memory. If you set spec.storage without a storageClassName, the container requests ephemeral-storage for that
    /// volume. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "none_if_default")]
    pub resources: Option<Resources>,
    /// Labels that a Kubernetes node must have to run a daemon. At most 32. A change restarts the pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "pod::node_selector")]
    pub node_selector: BTreeMap<String, String>,
    /// Taints of Kubernetes nodes that the daemons tolerate, as in `kubectl explain pod.spec.tolerations`. A
    /// change restarts the pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "pod::kubernetes::<Vec<Toleration>>")]
    pub tolerations: Vec<Toleration>,
    /// Rules that attract the daemons to nodes and to other pods, or keep them away, as in `kubectl explain
    /// pod.spec.affinity`. The daemons have the label overlay.rustyonions.io/name with the OverlayNode's
    /// name. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "pod::kubernetes::<Affinity>")]
    pub affinity: Option<Affinity>,
    /// How the daemons are spread, as in `kubectl explain pod.spec.topologySpreadConstraints`. An entry
    /// without labelSelector counts the daemons of this OverlayNode. Default: over nodes and zones, where
    /// possible, by a constraint and a preferred anti-affinity. An empty list turns that off. A change restarts
    /// the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "pod::kubernetes::<Vec<TopologySpreadConstraint>>")]
    pub topology_spread_constraints: Option<Vec<TopologySpreadConstraint>>,
    /// The PriorityClass of the pods. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,
    /// Labels and annotations that the pods get in addition to the operator's own.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "none_if_default")]
    pub pod_metadata: Option<PodMetadata>,
    /// Other settings of the pods, such as sidecar containers, volumes or runtimeClassName.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_overrides: Option<PodOverrides>,
}

/// The size of a daemon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Profile {
    /// Small, and never writes to a disk.
    #[default]
    Micronode,
    /// Large.
    Macronode,
}

const fn default_amnesia() -> bool {
    true
}

const fn default_replicas() -> i32 {
    3
}

impl Default for OverlayNodeSpec {
    fn default() -> Self {
        Self {
            profile: Profile::default(),
            amnesia: default_amnesia(),
            replicas: default_replicas(),
            paused: false,
            stop_regardless: false,
            image: None,
            image_pull_secrets: Vec::new(),
            transports: Transports::default(),
            service: None,
            tls: Tls::default(),
            auth: Auth::default(),
            sidecar: None,
            network_policy: None,
            peers: Peers::default(),
            limits: Limits::default(),
            gossip: Gossip::default(),
            cache: None,
            values: None,
            storage: None,
            readiness: Readiness::default(),
            drain: Drain::default(),
            logging: Logging::default(),
            resources: None,
            node_selector: BTreeMap::new(),
            tolerations: Vec::new(),
            affinity: None,
            topology_spread_constraints: None,
            priority_class_name: None,
            pod_metadata: None,
            pod_overrides: None,
        }
    }
}
