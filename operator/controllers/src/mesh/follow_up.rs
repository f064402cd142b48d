//! Looks after a running mesh: checks its daemons, renews its credentials, and updates its files.
//!
//! A mesh may stay paused or invalid for weeks. Its certificates would expire within a day, and its applications still
//! need their files. So each step also runs without an applied spec: after a failure, and while the mesh is held.
//!
//! No step can end the reconciliation. Each returns its part of the [facts](super::facts) for the status.

use overlay_api::build::{self, names};
use overlay_api::reason::Reason;
use overlay_api::resource::{ConfigMapStatus, OverlayNode};

use super::apply::PodReport;
use super::context::Context;
use super::facts::{DaemonFacts, FileFacts, SpecState, TrustFacts};
use super::trust::distributed::Distributed;
use super::trust::renewal::renew;
use super::version_check::DaemonVersions;
use crate::dereference::PodCounts;
use crate::files::{FilesStatus, Plan};
use crate::k8s::time;
use crate::log_target;

/// Finds out why daemons are not ready, and whether they run the configuration that was applied.
///
/// `report` has what scaling and applying have found out about the pods. The result also has the delay before the next
/// check.
pub(super) async fn check_daemons(
    context: &Context,
    node: &OverlayNode,
    spec: &SpecState,
    report: &PodReport,
) -> DaemonFacts {
    let Context { reader, writer, diagnoses, config_checks, node_zones, .. } = context;
    // The spec of a held mesh is not applied, so such a mesh brings its own pod counts.
    let pods = match spec {
        SpecState::Held(held) => held.pods,
        SpecState::Applied(_) | SpecState::Failed { .. } => report.counts,
    };
    // `replicas` is how many daemons should run. The StatefulSet of a paused mesh may be scaled by hand, and its number
    // then counts. The exception is 0: the spec's number counts, so that all daemons are reported as missing.
    let replicas = match spec.paused().and_then(|held| held.replicas) {
        Some(scaled) if scaled > 0 => scaled,
        _ => node.spec.replicas,
    };
    let diagnosis = diagnoses.diagnose(reader, node_zones, node, replicas, pods, spec.problem().is_some()).await;

    // This also refreshes the volumes of the daemons that lag.
    let mut config_progress = None;
    let mut next_config_check = None;
    if let SpecState::Applied(applied) = spec
        && let Some((checked, delay)) = config_checks.check(reader, writer, node, &applied.target).await
    {
        config_progress = Some(checked);
        next_config_check = delay;
    }

    let next_check = [report.gate.next, diagnosis.next, next_config_check].into_iter().flatten().min();
    DaemonFacts {
        replicas,
        pods,
        gate: report.gate.clone(),
        cause: diagnosis.findings.cause,
        missing: diagnosis.findings.missing,
        config_progress,
        next_check,
    }
}

/// Renews certificates and tokens, unless applying the spec has done so.
///
/// `distributed` describes the credentials that the apply step has written, if it got that far: their signing keys,
/// and the Secrets in other namespaces. A renewal replaces that description.
pub(super) async fn keep_credentials_valid(
    context: &Context,
    node: &OverlayNode,
    spec: &SpecState,
    versions: &DaemonVersions,
    distributed: Option<Distributed>,
) -> TrustFacts {
    let without_renewal = TrustFacts { distributed, ..TrustFacts::default() };
    if matches!(spec, SpecState::Applied(_)) {
        return without_renewal;
    }
    let is_refused = spec.problem().is_some_and(|problem| problem.reason == Reason::DaemonTooOld);
    if is_refused && !versions.read_new_tokens() {
        return without_renewal;
    }
    match renew(context, node).await {
        Ok(Some(renewed)) => TrustFacts {
            distributed: Some(renewed.distributed),
            renewed_until: renewed.not_after.and_then(time::from_system),
            renewal_error: None,
        },
        // The mesh was never applied, and has no credentials.
        Ok(None) => without_renewal,
        Err(problem) => {
            if problem.reason.is_warning() {
                let namespace = names::namespace(node);
                let name = names::name(node);
                tracing::warn!(
                    target: log_target::STEPS,
                    namespace,
                    name,
                    "cannot renew certificate and tokens: {}",
                    problem.message
                );
            }
            TrustFacts { renewal_error: Some(problem), ..without_renewal }
        }
    }
}

/// Tells the [files controller](crate::files) which ConfigMaps and files the mesh has, and returns their
/// state.
///
/// Also corrects the sidecar in `spec`. While a stable copy is missing, new pods must mount the user's ConfigMap.
pub(super) async fn update_files_and_sidecar(
    context: &Context,
    node: &OverlayNode,
    spec: &mut SpecState,
    daemons: PodCounts,
) -> FileFacts {
    let lease = context.lease.clone();
    let Some(plan) = files_plan(node, spec) else {
        context.bridges.remove(node);
        return FileFacts { status: FilesStatus::default(), lease };
    };
    let keys = context.installation.keys().await.ok();
    let status = context.bridges.update(node, &plan, daemons, keys.as_deref());
    let missing = context.bridges.missing_copies(&plan, &status).await;
    // This sidecar becomes `status.sidecar`, which new pods get. After a failure, the status keeps its old sidecar.
    if let Some(sidecar) = spec.sidecar_mut() {
        plan.avoid_missing_copies(sidecar, &missing);
    }
    FileFacts { status, lease }
}

/// Tells the admission policy whether the cluster derives pod-level limits. While that is unknown, the last answer stays.
pub(super) async fn note_derived_limits(context: &Context, node: &OverlayNode, spec: &mut SpecState) {
    let Some(sidecar) = spec.sidecar_mut() else { return };
    let previous = node.status.as_ref().and_then(|status| status.sidecar.as_ref());
    let last_answer = previous.is_some_and(|previous| previous.derives_pod_limits);
    sidecar.derives_pod_limits = context.capabilities.derives_pod_limits().await.unwrap_or(last_answer);
}

/// The ConfigMaps and files that the files controller should look after. None if the mesh has none.
///
/// While the spec is held or has failed, the plan comes from the status, which describes the last applied spec.
fn files_plan(node: &OverlayNode, spec: &SpecState) -> Option<Plan> {
    if let SpecState::Applied(applied) = spec {
        return Plan::new(node, build::config_maps(node), applied.sidecar.as_ref());
    }
    let status = node.status.as_ref()?;
    let config_maps: Vec<_> = status.config_maps.iter().map(ConfigMapStatus::source).collect();
    Plan::new(node, &config_maps, status.sidecar.as_ref())
}
