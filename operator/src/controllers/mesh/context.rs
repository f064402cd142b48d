//! What all reconciliations share.

use std::sync::Arc;

use super::diagnose::Diagnoses;
use super::rolling::rollout::RolloutChecks;
use super::values::ValuePolls;
use crate::api::PullPolicy;
use crate::controllers::capabilities::CapabilityCache;
use crate::controllers::dereference::Reader;
use crate::controllers::files::Links;
use crate::controllers::installation::Installation;
use crate::controllers::writer::Writer;
use crate::telemetry::metrics::Metrics;

/// The operator's settings, its clients and its caches.
pub(crate) struct Context {
    // Settings.
    /// The operator's namespace.
    pub namespace: String,
    /// The operator's Lease, as NAMESPACE/NAME. None without leader election.
    pub lease: Option<String>,
    /// The trust domain of all SPIFFE ids that the operator issues.
    pub trust_domain: String,
    /// The daemon's image, for OverlayNodes without `spec.image`.
    pub daemon_image: String,
    /// When that image is pulled, for OverlayNodes without `spec.image.pullPolicy`.
    pub daemon_pull_policy: Option<PullPolicy>,
    /// How many meshes change to a new `daemon_image` at the same time.
    pub max_concurrent_upgrades: usize,

    // Access to the cluster.
    /// Reads from caches and API server.
    pub reader: Reader,
    /// Writes to the API server.
    pub writer: Writer,
    /// The keys that sign certificates and tokens.
    pub installation: Arc<Installation>,
    /// What the cluster supports.
    pub capabilities: CapabilityCache,

    // State of each mesh that outlasts a reconciliation.
    /// Why daemons are not ready.
    pub diagnoses: Diagnoses,
    /// Which daemons run the configuration that was written for them.
    pub rollouts: RolloutChecks,
    /// The daemons' last reports about their key-value store.
    pub values: ValuePolls,
    /// The operator's sessions with the meshes that have ConfigMaps or files.
    pub links: Arc<Links>,

    // Telemetry.
    /// The operator's metrics.
    pub metrics: Arc<Metrics>,
}
