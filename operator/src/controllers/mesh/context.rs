//! The state that the reconciliations of all meshes share. `runtime/controller.rs` builds it once.
//!
//! A *mesh* is the set of daemons that one OverlayNode describes.

use std::sync::Arc;

use super::diagnose::Diagnoses;
use super::rolling::config_check::ConfigChecks;
use super::values::ValuePolls;
use crate::api::PullPolicy;
use crate::controllers::capabilities::CapabilityCache;
use crate::controllers::dereference::Reader;
use crate::controllers::files::Bridges;
use crate::controllers::installation::Installation;
use crate::controllers::writer::Writer;
use crate::telemetry::metrics::Metrics;

/// The operator's settings, its clients and its caches.
pub(crate) struct Context {
    // Settings.
    /// The operator's namespace.
    pub namespace: String,
    /// The operator's Lease, as NAMESPACE/NAME. None without leader election. Each status names the Lease, so that
    /// `overlay-operator wait` can see whether an operator runs.
    pub lease: Option<String>,
    /// The trust domain of all SPIFFE ids that the operator issues.
    pub trust_domain: String,
    /// The daemon's image, for OverlayNodes without `spec.image`.
    pub daemon_image: String,
    /// When that image is pulled, for OverlayNodes without `spec.image.pullPolicy`.
    pub daemon_pull_policy: Option<PullPolicy>,
    /// How many meshes change to a new `daemon_image` at the same time. The limit keeps a bad image from breaking all
    /// meshes at once.
    pub max_concurrent_upgrades: usize,

    // Access to the cluster.
    /// Reads Kubernetes objects from the watches' caches, or from the API server.
    pub reader: Reader,
    /// Writes to the API server.
    pub writer: Writer,
    /// The keys that sign certificates and tokens. All meshes of this operator use the same keys.
    pub installation: Arc<Installation>,
    /// Whether the cluster can give each pod its own certificate, and whether it assigns user ids, as OpenShift does.
    pub capabilities: CapabilityCache,

    // State of each mesh that outlasts a reconciliation.
    /// Why daemons are not ready.
    pub diagnoses: Diagnoses,
    /// Which daemons run the configuration that was written for them. A *rollout* here is that spread of a
    /// configuration, and not the delivery of a ConfigMap to canaries.
    pub config_checks: ConfigChecks,
    /// The daemons' last reports about their key-value store. Values change without an event in Kubernetes, so the
    /// operator polls the daemons.
    pub values: ValuePolls,
    /// A *bridge* for each mesh that has ConfigMaps or files. A bridge is a task that connects to the mesh as a client,
    /// writes the ConfigMaps, and reads which pods have applied them. A reconciliation copies its result to the status.
    pub bridges: Arc<Bridges>,

    // Telemetry.
    /// The operator's metrics.
    pub metrics: Arc<Metrics>,
}
