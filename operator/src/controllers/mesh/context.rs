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

/// The installation's settings, its clients and its caches.
pub(crate) struct Context {
    /// The operator's namespace.
    pub namespace: String,
    /// Its Lease, as NAMESPACE/NAME. None without leader election.
    pub lease: Option<String>,
    /// The installation's trust domain.
    pub trust_domain: String,
    /// The daemon's image, for OverlayNodes without `spec.image`.
    pub daemon_image: String,
    /// When it is pulled, for OverlayNodes without `spec.image.pullPolicy`.
    pub daemon_pull_policy: Option<PullPolicy>,
    /// How many meshes change to a new `daemon_image` at the same time.
    pub max_concurrent_upgrades: usize,
    /// Reads from caches and API server.
    pub reader: Reader,
    /// Writes to the API server.
    pub writer: Writer,
    /// The keys that sign certificates and tokens.
    pub installation: Arc<Installation>,
    /// What the cluster supports.
    pub capabilities: CapabilityCache,
    /// Why daemons are not ready.
    pub diagnoses: Diagnoses,
    /// Which daemons run their target configuration.
    pub rollouts: RolloutChecks,
    /// What daemons say about their values.
    pub values: ValuePolls,
    /// The operator's sessions with the meshes that have ConfigMaps or files.
    pub links: Arc<Links>,
    /// The operator's metrics.
    pub metrics: Arc<Metrics>,
}
