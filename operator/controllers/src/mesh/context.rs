//! The state that the reconciliations of all meshes share. `runtime/controller.rs` builds it once.

use std::sync::Arc;

use overlay_api::resource::PullPolicy;

use super::diagnose::Diagnoses;
use super::poll::Polls;
use super::rolling::config_check::ConfigChecks;
use super::zones::NodeZones;
use crate::capabilities::CapabilityCache;
use crate::dereference::Reader;
use crate::files::Bridges;
use crate::installation::Installation;
use crate::telemetry::metrics::Metrics;
use crate::writer::Writer;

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
    pub reader: Reader,
    pub writer: Writer,
    pub installation: Arc<Installation>,
    pub capabilities: CapabilityCache,
    pub node_zones: NodeZones,

    // State of each mesh that outlasts a reconciliation.
    /// Why daemons are not ready.
    pub diagnoses: Diagnoses,
    /// Which daemons run the configuration that was written for them.
    pub config_checks: ConfigChecks,
    /// The daemons' last reports about their values and links.
    pub polls: Polls,
    pub bridges: Arc<Bridges>,

    // Telemetry.
    pub metrics: Arc<Metrics>,
}
