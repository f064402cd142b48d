//! The operator's Prometheus metrics.

use std::sync::OnceLock;
use std::time::Duration;

use kube::runtime::reflector::Store;
use overlay_api::resource::OverlayNode;
use overlay_process::stderr;
use prometheus::core::Collector;
use prometheus::{
    Encoder, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};

use super::meshes;
use crate::k8s::kind::ObjectKind;

/// What a write to the API server changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// An object that an OverlayNode owns, including the ConfigMaps of rollouts, or a Secret of the installation.
    Object(ObjectKind),
    /// The status of an OverlayNode.
    Status,
    /// The status of a PodCertificateRequest.
    CertificateRequestStatus,
    /// An annotation of a pod.
    PodAnnotation,
    /// A pod that is deleted.
    PodDeletion,
    /// An event.
    Event,
}

impl WriteKind {
    /// Every kind but [`Self::Object`].
    const OTHERS: [Self; 5] =
        [Self::Status, Self::CertificateRequestStatus, Self::PodAnnotation, Self::PodDeletion, Self::Event];

    fn as_str(self) -> &'static str {
        match self {
            Self::Object(kind) => kind.as_str(),
            Self::Status => "OverlayNodeStatus",
            Self::CertificateRequestStatus => "PodCertificateRequestStatus",
            Self::PodAnnotation => "PodAnnotation",
            Self::PodDeletion => "PodDeletion",
            Self::Event => "Event",
        }
    }
}

/// The result of a reconciliation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReconcileResult {
    /// The spec is applied.
    Applied,
    /// A person has to solve a problem first.
    Stalled,
    /// It failed, and is retried.
    Failed,
}

impl ReconcileResult {
    const ALL: [Self; 3] = [Self::Applied, Self::Stalled, Self::Failed];

    fn as_str(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Stalled => "stalled",
            Self::Failed => "failed",
        }
    }
}

/// The result of handling a PodCertificateRequest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestResult {
    /// The certificate was issued.
    Issued,
    /// The request was denied.
    Denied,
    /// It has no answer yet, and is retried.
    Failed,
}

impl RequestResult {
    const ALL: [Self; 3] = [Self::Issued, Self::Denied, Self::Failed];

    fn as_str(self) -> &'static str {
        match self {
            Self::Issued => "issued",
            Self::Denied => "denied",
            Self::Failed => "failed",
        }
    }
}

const WRITES_BLOCKED: &str = "overlay_operator_writes_blocked_total";
/// The same metric's name in the first release, which dashboards and alerts may use.
const WRITES_REFUSED: &str = "overlay_operator_writes_refused_total";

/// All metrics. Every series but those of single OverlayNodes exists from the start, with value 0.
pub(crate) struct Metrics {
    registry: Registry,
    log_dropped: IntCounter,

    // Leader election.
    /// 1 while this operator leads.
    pub leader: IntGauge,
    /// Writes that were not sent because the lease may have expired.
    pub writes_blocked: IntCounter,

    // Requests to the API server.
    writes: Vec<(WriteKind, IntCounter)>,
    /// Failed watches.
    pub watch_errors: IntCounter,

    // Meshes.
    /// The OverlayNodes, once this operator leads.
    nodes: OnceLock<Store<OverlayNode>>,
    node_count: IntGauge,
    reconciles: [(ReconcileResult, IntCounter); ReconcileResult::ALL.len()],
    reconcile_duration: Histogram,
    /// How often daemons were stopped although they may have had the only copy of an object in the mesh's store.
    pub object_losses: IntCounter,

    // Credentials.
    certificate_requests: [(RequestResult, IntCounter); RequestResult::ALL.len()],
    /// Leaf certificates issued.
    pub certificates: IntCounter,
    /// Pairs of tokens issued.
    pub tokens: IntCounter,
    /// When the CA that signs expires, in seconds since 1970. 0 until the leader has read it.
    pub ca_expiry: IntGauge,
}

impl Metrics {
    /// Registers all metrics.
    ///
    /// # Errors
    /// A name or label is invalid or exists twice.
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help)?);
        let gauge = |name: &str, help: &str| register(&registry, IntGauge::new(name, help)?);
        let labelled = |name: &str, help: &str, label: &str| {
            register(&registry, IntCounterVec::new(Opts::new(name, help), &[label])?)
        };
        let writes =
            labelled("overlay_operator_writes_total", "Writes sent to the API server, by what they change.", "kind")?;
        let reconciles = labelled("overlay_operator_reconciles_total", "Reconciliations, by result.", "result")?;
        let requests = labelled(
            "overlay_operator_certificate_requests_total",
            "Handled certificate requests of pods, by result. Failed ones are retried.",
            "result",
        )?;
        let info = Opts::new("overlay_operator_build_info", "Always 1; the label is the operator's version.");
        let info = register(&registry, IntGaugeVec::new(info, &["version"])?)?;
        info.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        let kinds = ObjectKind::ALL.into_iter().map(WriteKind::Object).chain(WriteKind::OTHERS);
        Ok(Self {
            writes: kinds.map(|kind| (kind, writes.with_label_values(&[kind.as_str()]))).collect(),
            reconciles: ReconcileResult::ALL.map(|result| (result, reconciles.with_label_values(&[result.as_str()]))),
            certificate_requests: RequestResult::ALL
                .map(|result| (result, requests.with_label_values(&[result.as_str()]))),
            reconcile_duration: register(&registry, Histogram::with_opts(reconcile_duration_options())?)?,
            certificates: counter("overlay_operator_certificates_issued_total", "Issued certificates.")?,
            tokens: counter(
                "overlay_operator_tokens_issued_total",
                "Issued capability tokens. Those of one mesh's daemons count as one.",
            )?,
            object_losses: counter(
                "overlay_operator_object_losses_total",
                "Stops of daemons that may have had the only copy of objects.",
            )?,
            watch_errors: counter("overlay_operator_watch_errors_total", "Failed watches of the API server.")?,
            ca_expiry: gauge("overlay_operator_ca_expiry_timestamp_seconds", "When the CA expires; 0 if not known.")?,
            nodes: OnceLock::new(),
            node_count: gauge("overlay_operator_overlaynodes", "OverlayNodes in the cluster.")?,
            leader: gauge("overlay_operator_leader", "1 while this operator is the leader, 0 while it is a standby.")?,
            writes_blocked: counter(WRITES_BLOCKED, "Writes that were not sent because the lease may have expired.")?,
            log_dropped: counter("overlay_operator_log_dropped_total", stderr::DROPPED_HELP)?,
            registry,
        })
    }

    /// Reports on the OverlayNodes in this cache from now on.
    pub(crate) fn observe(&self, nodes: Store<OverlayNode>) {
        self.nodes.get_or_init(|| nodes);
    }

    /// Counts a write that is about to be sent.
    pub(crate) fn count_write(&self, kind: WriteKind) {
        increment(&self.writes, kind);
    }

    /// Counts a handled certificate request.
    pub(crate) fn count_certificate_request(&self, result: RequestResult) {
        increment(&self.certificate_requests, result);
    }

    /// Counts a reconciliation.
    pub(crate) fn count_reconcile(&self, result: ReconcileResult, duration: Duration) {
        self.reconcile_duration.observe(duration.as_secs_f64());
        increment(&self.reconciles, result);
    }

    /// All metrics in Prometheus' text format.
    ///
    /// # Errors
    /// The encoder fails.
    pub(crate) fn encode(&self) -> Result<String, prometheus::Error> {
        let mut text = Vec::new();
        let nodes = self.nodes.get().map(Store::state).unwrap_or_default();
        self.node_count.set(i64::try_from(nodes.len()).unwrap_or(i64::MAX));
        self.log_dropped.inc_by(stderr::take_dropped());
        let mut families = self.registry.gather();
        families.extend(meshes::gauges(&nodes)?.gather());
        // Serve this metric under its former name too.
        if let Some(mut alias) = families.iter().find(|family| family.name() == WRITES_BLOCKED).cloned() {
            alias.set_name(WRITES_REFUSED.to_owned());
            families.push(alias);
        }
        TextEncoder::new().encode(&families, &mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
}

fn increment<K: PartialEq>(counters: &[(K, IntCounter)], key: K) {
    if let Some((_, counter)) = counters.iter().find(|(k, _)| *k == key) {
        counter.inc();
    }
}

fn register<C: Collector + Clone + 'static>(registry: &Registry, metric: C) -> Result<C, prometheus::Error> {
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

fn reconcile_duration_options() -> HistogramOpts {
    HistogramOpts::new("overlay_operator_reconcile_duration_seconds", "Duration of reconciliations.")
        .buckets(vec![0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// I-10
    #[test]
    fn every_series_exists_from_the_start() {
        let metrics = Metrics::new().unwrap();
        metrics.count_write(WriteKind::Object(ObjectKind::Secret));
        metrics.count_write(WriteKind::Status);
        metrics.count_reconcile(ReconcileResult::Stalled, Duration::from_millis(3));
        let text = metrics.encode().unwrap();
        for line in [
            "overlay_operator_writes_total{kind=\"Secret\"} 1",
            "overlay_operator_writes_total{kind=\"StatefulSet\"} 0",
            "overlay_operator_writes_total{kind=\"OverlayNodeStatus\"} 1",
            "overlay_operator_reconciles_total{result=\"stalled\"} 1",
            "overlay_operator_reconciles_total{result=\"applied\"} 0",
            "overlay_operator_reconcile_duration_seconds_count 1",
            "overlay_operator_watch_errors_total 0",
            "overlay_operator_leader 0",
            "overlay_operator_writes_blocked_total 0",
            "overlay_operator_writes_refused_total 0",
            "overlay_operator_certificate_requests_total{result=\"denied\"} 0",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
    }
}
