//! `status` of an OverlayNode, written by the operator.

use k8s_openapi::api::core::v1::{Container, EnvVar, LocalObjectReference, ResourceRequirements, Volume, VolumeMount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::availability::{DaemonLoss, ZoneStatus};
use super::file_status::{ConfigMapStatus, FileEntry, FileStatus, SignalSender, Takeover};
use super::files::FileMount;
use super::findings::{Finding, FindingKind};
use super::security::KeyExchange;
use super::timestamp::time;
use super::trust::TrustStatus;
use super::versions::Versions;
use super::warning::Warning;

/// `observedGeneration` in the CRD's default status.
pub(super) const UNOBSERVED: i64 = -1;

/// The observed state of an OverlayNode.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
// With `remote`, serde derives inherent functions, which the implementations of its traits in `old_forms` call.
#[serde(remote = "Self", rename_all = "camelCase", default)]
#[schemars(rename = "OverlayNodeStatus")]
pub struct OverlayNodeStatus {
    /// The generation of the spec that this status describes, or -1 until an operator has seen the OverlayNode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The generation of the spec that was last applied in full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_generation: Option<i64>,
    /// Number of daemon pods that exist.
    pub replicas: i32,
    /// Number of daemon pods that are ready.
    pub ready_replicas: i32,
    /// Number of daemon pods that have the current image, ports and other pod settings.
    pub updated_replicas: i32,
    /// The number of replicas when all of them were last ready at once. The operator uses it to tell a lost daemon from
    /// one that is still starting after a scale-up. A new daemon gets ten minutes before it makes the mesh Degraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub established_replicas: Option<i32>,
    /// Names the pods whose absence makes the condition Degraded true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<DaemonLoss>,
    /// Whether the mesh would survive the loss of a zone. It is absent if the mesh is scaled to zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneStatus>,
    /// The label selector of the daemon pods, for kubectl scale and autoscalers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// Hash of the configuration that the operator last wrote for the daemons.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config_hash: Option<String>,
    /// Hash of the configuration and peers that every daemon confirmed to run. Absent until all of them
    /// run the latest change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_hash: Option<String>,
    /// The conditions Ready, Reconciling, Stalled, Degraded, TrustReady and ValuesReady, and with ConfigMaps or files also
    /// FilesApplied. The reason and message of Ready say what is wrong; kubectl get shows them.
    #[schemars(schema_with = "conditions")]
    pub conditions: Vec<Condition>,
    /// The column STATUS of kubectl get. It normally shows the reason of the condition Ready. If the mesh is ready, but
    /// is partitioned or has failed daemons, it shows the reason of the condition Degraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// The operator's version, and the versions of daemons, sidecars and clients that work with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<Versions>,
    /// The progress of the mesh's upgrade to the operator's new default image. It is present until the mesh runs that
    /// image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
    /// Warnings about things that do not stop the mesh, but are probably mistakes. These texts are for people. In a
    /// script, use status.findings and status.warningDetails instead.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The warnings of status.warnings in a form for scripts, apart from those that status.findings already lists. Most
    /// are about your settings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warning_details: Vec<Warning>,
    /// Problems that the operator has observed in the running mesh, such as a partition or a full key-value store, in a
    /// form for scripts. People can read the same texts in status.warnings and in the conditions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// The settings in use, including defaults that depend on the profile or the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effective: Option<Effective>,
    /// Where the daemons' certificates come from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsStatus>,
    /// The CA and the token signing key for which the operator last wrote the mesh's credentials, and the progress of
    /// their rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trust: Option<TrustStatus>,
    /// The Secrets with credentials that the operator has created for applications in other namespaces, as
    /// NAMESPACE/NAME.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exported_secrets: Vec<String>,
    /// What is added to the pods that get a sidecar, and how many pods have one. It needs spec.sidecar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sidecar: Option<SidecarStatus>,
    /// What the daemons last reported about the mesh's key-value store. The condition ValuesReady names any problem
    /// with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values: Option<ValuesStatus>,
    /// Whether the mesh has each ConfigMap of spec.values.configMaps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub config_maps: Vec<ConfigMapStatus>,
    /// For each key that applications get as files, how many pods have applied its current version, and which pods lag
    /// behind.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileStatus>,
    /// The operator's Lease for leader election, as NAMESPACE/NAME. `overlay-operator wait` reads the Lease to check
    /// that an operator still updates status.configMaps and status.files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operator_lease: Option<String>,
}

/// The values of a mesh.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ValuesStatus {
    /// Whether the mesh has values without a source, which is a program or ConfigMap from which they are written again
    /// after data loss.
    pub has_keys_without_source: bool,
    /// The time since which the mesh has lost no write to its key-value store.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "time")]
    pub remembers_since: Option<Time>,
    /// When the mesh last lost writes while it had values without a source, which is a program or ConfigMap from which
    /// they are written again after data loss.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "time")]
    pub lost_at: Option<Time>,
}

/// The change of a mesh to a new default image.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    /// Waiting: the operator upgrades other meshes first. Rolling: the operator is upgrading this mesh, until all its
    /// daemons are ready with the new image.
    #[schemars(with = "String")]
    pub phase: UpgradePhase,
    /// The new image.
    pub image: String,
    /// The time since which the mesh's rolling restart has been blocked for a reason other than the new image. The
    /// operator then goes on to upgrade other meshes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "time")]
    pub held_since: Option<Time>,
}

/// How far an [`Upgrade`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradePhase {
    /// It is this mesh's turn.
    Rolling,
    /// Other meshes go first.
    #[serde(other)]
    Waiting,
}

impl OverlayNodeStatus {
    /// Whether this is the CRD's default, which stands for no status.
    #[must_use]
    pub fn is_placeholder(&self) -> bool {
        self.observed_generation == Some(UNOBSERVED)
    }

    /// The finding of this kind.
    #[must_use]
    pub fn finding(&self, kind: FindingKind) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.kind == kind)
    }

    /// The condition of this type.
    #[must_use]
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.type_ == kind)
    }

    /// Whether the condition of this type exists and is true.
    #[must_use]
    pub fn is(&self, kind: &str) -> bool {
        self.condition(kind).is_some_and(|condition| condition.status == "True")
    }
}

/// The settings in use, whether set in the spec or by default.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Effective {
    /// Peers to which each daemon must be connected to be ready.
    pub min_peers: i32,
    /// The most peers that a daemon has, besides static ones. It is an even number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fanout: Option<i64>,
    /// Utilization in percent at which a daemon starts to reject writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shed_at_percent: Option<i32>,
    /// Utilization in percent at which a daemon becomes unready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready_at_percent: Option<i32>,
    /// Utilization in percent below which a daemon accepts writes and is ready again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recover_at_percent: Option<i32>,
    /// The key exchanges that the daemons accept.
    pub key_exchange: KeyExchange,
    /// The daemon's image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The limits of each daemon.
    pub limits: EffectiveLimits,
}

/// The limits in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EffectiveLimits {
    /// Sessions that a daemon holds at once.
    pub max_sessions: i64,
    /// TLS handshakes that a daemon performs at once.
    pub max_handshakes_in_flight: i64,
    /// The memory budget in bytes, as in spec.limits.memory.
    #[serde(default)]
    pub memory_bytes: i64,
    /// Requests of all sessions that a daemon has not answered yet.
    pub inflight: i64,
    /// Requests of all sessions that a daemon accepts per second.
    pub requests_per_second: i64,
    /// Requests of one session that a daemon has not answered yet.
    pub per_peer_inflight: i64,
    /// Requests of one session that a daemon accepts per second.
    pub per_peer_requests_per_second: i64,
    /// Frames in each send queue of a session.
    pub lane_depth_frames: i64,
    /// Frames of messages and values that a daemon sends to one peer per second.
    pub burst_frames: i64,
    /// Message ids that a daemon remembers.
    pub dedupe_entries: i64,
}

/// The daemons' certificates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TlsStatus {
    /// PodCertificate: each pod has its own key and certificate. SelfManaged: the pods share one key and
    /// certificate.
    pub source: TlsSource,
    /// When the shared certificate expires, with SelfManaged. The operator replaces it after a third of its
    /// lifetime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "time")]
    pub not_after: Option<Time>,
    /// The Secret that holds the shared certificate, with SelfManaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
}

/// The source of the daemons' certificates, once `Auto` is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TlsSource {
    /// The kubelet generates a key for each pod, and the operator signs its certificate.
    PodCertificate,
    /// The operator issues one key and certificate for all pods.
    SelfManaged,
}

/// The sidecar: what is added to a pod that gets one, and how many have it. The chart's
/// MutatingAdmissionPolicy and `overlay-operator inject` read it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SidecarStatus {
    /// Running pods with the sidecar.
    pub pods: i32,
    /// The number of running pods that have an outdated version of the sidecar.
    pub outdated_pods: i32,
    /// Running pods that have the label, but no sidecar.
    pub missing_pods: i32,
    /// What to do about outdated and missing sidecars.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// A hash that identifies the current version of the sidecar, as this status describes it. Pods have the hash of
    /// their sidecar in an annotation.
    pub hash: String,
    /// The sidecar, which becomes the first of the pod's init containers.
    #[schemars(schema_with = "kubernetes_object")]
    pub container: Container,
    /// The volumes that are added to a pod that belongs to none of spec.sidecar.applications. If the list is empty,
    /// such a pod gets no sidecar.
    #[schemars(schema_with = "kubernetes_objects")]
    pub volumes: Vec<Volume>,
    /// Added to the pod's imagePullSecrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes_objects")]
    pub image_pull_secrets: Vec<LocalObjectReference>,
    /// Added to the environment of every other container.
    #[schemars(schema_with = "kubernetes_objects")]
    pub env: Vec<EnvVar>,
    /// Added to the volumeMounts of every other container.
    #[schemars(schema_with = "kubernetes_objects")]
    pub volume_mounts: Vec<VolumeMount>,
    /// Whether the cluster derives pod-level limits from those of a pod's containers, as Kubernetes does since 1.37. The
    /// admission policy then gives a pod the limits that it would get without the sidecar.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub derives_pod_limits: bool,
    /// The entries of spec.sidecar.applications.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub applications: Vec<ApplicationStatus>,
}

/// An application, and how its sidecar differs from that of others.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplicationStatus {
    /// The application's name in messages and metrics.
    pub name: String,
    /// The number of running pods that have the latest version of this application's sidecar.
    pub pods: i32,
    /// A hash that identifies the latest version of this application's sidecar. If `sidecar` or `files` is present
    /// beside this field, the hash in there applies instead.
    pub hash: String,
    /// The volumes that are added to the application's pods for the sidecar.
    #[schemars(schema_with = "kubernetes_objects")]
    pub volumes: Vec<Volume>,
    /// The settings of this application's sidecar, if they differ from those of other pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sidecar: Option<ApplicationSidecar>,
    /// What is added to the application's pods so that they get files from the mesh. It is absent if they get none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<ApplicationFiles>,
}

/// What is added to the pods of an application with files. It has its own hash, as the settings of a sidecar do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplicationFiles {
    /// A hash that identifies the version of the sidecar with these files. It ends with the hash of each item of the
    /// application's files, so a pod's annotation tells which items the pod has.
    pub hash: String,
    /// The application's list of files, as the operator last applied it. This list stays in force while the
    /// application's files in the spec have an invalid item.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes_objects")]
    pub spec: Vec<FileMount>,
    /// The items of the application's files that new pods get.
    pub entries: Vec<FileEntry>,
    /// Whether some files have a mode that lets only their owner and group read them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_group: bool,
    /// The items of the application's files that replace a ConfigMap volume of the pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub takeovers: Vec<Takeover>,
    /// Present if an item of the application's files has a signal. The pod's containers must then share their process
    /// namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<SignalSender>,
    /// The sidecar's compute resources, if its only client is the container overlay-files, which updates the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes_object")]
    pub sidecar_resources: Option<ResourceRequirements>,
    /// Whether followerResources has cpu or memory, which then also apply in a BestEffort pod.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_chosen_resources: bool,
    /// The container overlay-files, which updates the files. It becomes the second of the pod's init containers.
    #[schemars(schema_with = "kubernetes_object")]
    pub container: Container,
    /// The volumes that are added to the application's pods for their files.
    #[schemars(schema_with = "kubernetes_objects")]
    pub volumes: Vec<Volume>,
    /// Added to the volumeMounts of the pod's own containers.
    #[schemars(schema_with = "kubernetes_objects")]
    pub volume_mounts: Vec<VolumeMount>,
}

/// The settings of an application's sidecar. They have their own hash, so that a pod that lacks them counts as outdated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ApplicationSidecar {
    /// Identifies the version of the sidecar with these settings.
    pub hash: String,
    /// Replaces the environment of the sidecar's container.
    #[schemars(schema_with = "kubernetes_objects")]
    pub env: Vec<EnvVar>,
}

impl SidecarStatus {
    /// The annotation of an up-to-date pod. `application` is the name that an entry for its ServiceAccount would have.
    #[must_use]
    pub fn latest_hash(&self, application: &str) -> &str {
        let listed = self.applications.iter().find(|listed| listed.name == application);
        listed.map_or(&self.hash, ApplicationStatus::latest_hash)
    }
}

impl ApplicationStatus {
    /// The annotation of pods that have the latest version of its sidecar.
    #[must_use]
    pub fn latest_hash(&self) -> &str {
        match (&self.files, &self.sidecar) {
            (Some(files), _) => &files.hash,
            (None, Some(sidecar)) => &sidecar.hash,
            (None, None) => &self.hash,
        }
    }
}

/// An object of Kubernetes that the operator writes, so that its schema need not be repeated.
fn kubernetes_object(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
}

fn kubernetes_objects(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "array", "items": kubernetes_object(generator) })
}

/// The schema of Kubernetes' standard conditions, with bounds.
fn conditions(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "maxItems": 16,
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["type"],
        "items": {
            "type": "object",
            "required": ["type", "status", "reason", "message", "lastTransitionTime"],
            "properties": {
                "type": { "type": "string", "maxLength": 316 },
                "status": { "type": "string", "enum": ["True", "False", "Unknown"] },
                "observedGeneration": { "type": "integer", "format": "int64", "minimum": 0 },
                "lastTransitionTime": { "type": "string", "format": "date-time" },
                "reason": {
                    "type": "string", "minLength": 1, "maxLength": 1024,
                    "pattern": "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$",
                },
                "message": { "type": "string", "maxLength": 32768 },
            },
        },
    })
}
