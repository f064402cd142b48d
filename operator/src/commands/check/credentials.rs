//! Checks the certificates and tokens of meshes.
//!
//! The operator renews them long before they expire. A failed renewal has no visible effect at first, so it is reported
//! here while there is still time to repair it.

use std::collections::BTreeMap;

use overlay_api::build::{client_secret_names, names};
use overlay_api::resource::{OverlayNode, RotationPhase};
use overlay_api::trust::LEAF_LIFETIME;
use overlay_protocol::report::metric_names;

use super::facts::{Facts, PodFacts, Workloads};
use super::report::{Report, short_list};

/// A renewal is overdue if less than this time is left: the last third of the lifetime. The renewal was due after the
/// first third. Certificates and tokens have the same lifetime, `LEAF_LIFETIME`.
const OVERDUE_SECONDS: i64 = LEAF_LIFETIME.as_secs() as i64 / 3;

/// Reports missing Secrets. The operator doesn't watch Secrets, so no status shows that a Secret was deleted.
pub(super) fn secrets(workloads: &Workloads, report: &mut Report) {
    let Some(existing) = report.value_or_finding("list the Secrets of meshes", &workloads.secrets) else { return };
    for node in workloads.nodes() {
        // Without `status.tls`, the operator has not reported any credentials for this mesh yet.
        let Some(tls) = node.status.as_ref().and_then(|status| status.tls.as_ref()) else { continue };
        // The spec lists the Secrets of clients. They need not exist yet while the mesh is paused or not ready.
        let is_applied = !node.spec.paused && node.status.as_ref().is_some_and(|status| status.is("Ready"));
        let mut missing = if is_applied { client_secret_names(node) } else { Vec::new() };
        // The daemons need their tokens, and the Secret of their certificate if they share one.
        missing.extend(tls.secret_name.iter().cloned().chain([names::token_secret(node)]));
        missing.retain(|name| {
            !existing.iter().any(|(namespace, secret)| namespace == names::namespace(node) && secret == name)
        });
        if !missing.is_empty() {
            let message =
                format!("Secrets that new pods of {} need are missing: {}", names::mesh_id(node), short_list(&missing));
            report.warning(message, "wait: a running operator issues them again within five minutes");
        }
    }
}

/// Mentions each of the installation's keys that is being rotated. All meshes share these keys, so each key gets one
/// line. A rotation is not a problem.
pub(super) fn rotation(workloads: &Workloads, report: &mut Report) {
    let trusts = workloads.nodes().filter_map(|node| node.status.as_ref()?.trust.as_ref());
    let keys = trusts.flat_map(|trust| [("CA", trust.ca.phase), ("token root", trust.token_root.phase)]);
    let rotating: BTreeMap<_, _> = keys.filter(|(_, phase)| *phase != RotationPhase::Stable).collect();
    for (key, phase) in rotating {
        report.ok(format!("the {key} is in phase {phase:?} of a rotation: see `overlay-operator trust status`"));
    }
}

/// Reports the meshes that a change of the keys has not reached. Their own status may look healthy.
pub(super) fn left_behind(facts: &Facts, report: &mut Report) {
    const REMEDY: &str = "if that lasts, restore the operator's permissions there, or read its log";
    let action = format!("read Secret {}/{}", facts.namespace, names::TRUST_SECRET);
    let Some(rotation) = report.value_or_finding(&action, &facts.rotation) else { return };
    if let Some(unseen) = &rotation.unseen {
        report.warning(format!("a rotation may have to wait, because the operator cannot read {unseen}"), REMEDY);
    }
    for node in facts.nodes() {
        let Some(trust) = node.status.as_ref().and_then(|status| status.trust.as_ref()) else { continue };
        for (kind, key) in [("CA", &trust.ca), ("token root", &trust.token_root)] {
            if let Some(id) = key.trusted.iter().find(|id| rotation.dropped.contains(id)) {
                report.error(format!("{} still trusts the dropped {kind} {id}", names::mesh_id(node)), REMEDY);
            }
        }
    }
}

/// Reports the certificates and tokens of daemons whose renewal is overdue.
pub(super) fn expiry(facts: &Facts, workloads: &Workloads, report: &mut Report) {
    let running: Vec<&PodFacts> = workloads.daemons.iter().flatten().filter(|pod| pod.is_running).collect();
    // A mesh's status has the expiry of a shared certificate. A daemon's metrics show the credentials that the daemon
    // has really loaded.
    let mut certificates: Vec<Expiry> = workloads.nodes().filter_map(shared_certificate).collect();
    certificates.extend(from_metric(&running, metric_names::CERTIFICATE_EXPIRY_TIMESTAMP_SECONDS));
    report_expiries(facts, "certificate", &certificates, report);
    let tokens = from_metric(&running, metric_names::TOKEN_EXPIRY_TIMESTAMP_SECONDS);
    report_expiries(facts, "token", &tokens, report);
    report_silent(&running, report);
}

/// Reports the running daemons without metrics. The checks of versions, peers and values need those too.
fn report_silent(running: &[&PodFacts], report: &mut Report) {
    const CHECKS: &str = "expiry, version, peers and values";
    let silent = running.iter().filter(|pod| pod.metrics.is_none());
    let (ready, unready): (Vec<&PodFacts>, Vec<&PodFacts>) = silent.partition(|pod| pod.is_ready);
    // The pods of a dead node stay `Running`, but turn unready.
    if !unready.is_empty() {
        let pods: Vec<_> = unready.into_iter().map(PodFacts::id_with_placement).collect();
        report.skipped(format!(
            "{CHECKS} of unready daemons that gave no answer, whose nodes may be down: {}",
            short_list(&pods)
        ));
    }
    if !ready.is_empty() {
        report.skipped(format!(
            "{CHECKS} of {} daemons: if their nodes are up, that needs `get pods/proxy` or, behind a NetworkPolicy, `get` and `create` on pods/portforward; and --namespace if they are hundreds",
            ready.len()
        ));
    }
}

/// When one certificate or token expires.
struct Expiry {
    /// The mesh or pod that has the credential.
    holder: String,
    unix_seconds: i64,
}

/// The expiry of the certificate that all daemons of a mesh share, if they do.
fn shared_certificate(node: &OverlayNode) -> Option<Expiry> {
    let not_after = node.status.as_ref()?.tls.as_ref()?.not_after.as_ref()?;
    Some(Expiry { holder: names::mesh_id(node), unix_seconds: not_after.0.as_second() })
}

/// The expiries that the daemons report in the gauge `metric`. Daemons without that gauge are left out.
fn from_metric(daemons: &[&PodFacts], metric: &str) -> Vec<Expiry> {
    daemons.iter().filter_map(|pod| Some(Expiry { holder: pod.id(), unix_seconds: pod.gauge(metric)? })).collect()
}

/// Adds one finding for all credentials of a `kind`, which is their name in the message.
fn report_expiries(facts: &Facts, kind: &str, expiries: &[Expiry], report: &mut Report) {
    let seconds_left = |expiry: &Expiry| expiry.unix_seconds.saturating_sub(facts.now.as_second());
    let Some(least_left) = expiries.iter().map(seconds_left).min() else { return };
    let overdue = expiries.iter().filter(|expiry| seconds_left(expiry) < OVERDUE_SECONDS);
    let overdue: Vec<String> = overdue.map(|expiry| expiry.holder.clone()).collect();
    if overdue.is_empty() {
        return report.ok(format!("the daemons' {kind}s are valid for {} more hours", least_left / 3_600));
    }
    let when =
        if least_left > 0 { format!("expires in {} minutes", least_left / 60) } else { "has expired".to_owned() };
    report.error(
        format!("the {kind}s of {} were not renewed, and the first {when}", short_list(&overdue)),
        "mend the operator or its keys, which renews them; if both are well, read the pods' logs and delete them",
    );
}
