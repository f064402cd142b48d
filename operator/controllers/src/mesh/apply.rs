//! The apply step: writes the objects of a mesh, and takes the next step of a rolling restart.
//!
//! The built objects describe the goal. Written as they are, they would let Kubernetes replace a daemon that holds the
//! only copy of some data. So [`restart`] first adjusts them to the step that is safe now.

use overlay_api::build::{Objects, names};
use overlay_api::k8s::client_error::describe;
use overlay_api::resource::{Warning, WarningKind};

use super::context::Context;
use super::dereferenced::Dereferenced;
use super::poll::Answers;
use super::rolling::{Notes, loss, restart};
use super::trust::tls_source::CertificateMode;
use crate::apply::apply_changes;
use crate::dereference::PodCounts;
use crate::diff::DesiredObject;
use crate::k8s::kind::ObjectKind;
use crate::log_target;
use crate::problem::Problem;

/// The state of the daemons' pods, as scaling and applying have found it.
#[derive(Default)]
pub(super) struct PodReport {
    /// The counts of the newest StatefulSet that was read or written.
    pub counts: PodCounts,
    /// Why the next daemon is not stopped yet, or which data may be lost.
    pub gate: Notes,
    /// Why `kubectl drain` cannot evict the pods, or why a drain or the loss of a zone may lose data.
    pub warnings: Vec<Warning>,
}

/// Writes the `objects` that differ from the existing ones, and deletes the outdated pods that may restart now.
///
/// `values` is what the daemons said about their key-value store in the last poll. It shows whether a restart or an
/// eviction may lose values. `report.gate` may already have the notes of a scale-down, which is decided earlier.
///
/// # Errors
/// A name belongs to something else, or a request fails. `report` then has the findings up to that point.
pub(super) async fn apply_objects(
    context: &Context,
    mesh: &Dereferenced<'_>,
    mut objects: Objects,
    values: &Answers,
    report: &mut PodReport,
) -> Result<(), Problem> {
    let Context { reader, writer, metrics, .. } = context;
    let node = mesh.node;

    // A shared certificate is renewed in its Secret. A pod's own certificate is renewed early only by replacing the pod.
    // `ca_renewal` is set while a rotation of the CA needs that. Pods that were created before its `renew_before` then
    // count as outdated.
    let ca_renewal = match mesh.certificate_mode() {
        CertificateMode::Shared => None,
        CertificateMode::PerPod { .. } => mesh.keys.renewal(),
    };
    let pod_labels =
        objects.stateful_set.spec.as_ref().and_then(|spec| spec.template.metadata.as_ref()?.labels.clone());
    let user_budget = reader.foreign_budget(node, &pod_labels.unwrap_or_default()).await?;
    let budget = reader.disruption_budget(node, user_budget.as_deref()).await?;
    let mut step =
        restart::pace(reader, node, mesh.stateful_set(), budget.as_deref(), ca_renewal, values, &mut objects).await?;
    let mut desired = DesiredObject::all(&objects)?;

    // Kubernetes evicts no pod that has two disruption budgets, so the user's budget takes precedence.
    if let Some(user_budget) = user_budget {
        let kind = ObjectKind::PodDisruptionBudget;
        let name = names::name(node);
        desired.retain(|object| object.kind != kind);
        // A budget that the operator created before the user's is not deleted, so the user has to choose.
        let has_own_budget = budget.is_some() && user_budget != name;
        // The user's budget doesn't block evictions while data is at risk.
        let is_data_at_risk = step.notes.eviction_warning.take().is_some();
        if has_own_budget {
            report.warnings.push(Warning::new(
                WarningKind::Evictions,
                format!("no drain can evict the pods, which have the {kind}s {name} and {user_budget}"),
                "delete one of them",
            ));
        } else if is_data_at_risk {
            report.warnings.push(Warning::new(
                WarningKind::Evictions,
                format!("a drain may lose objects or values, because the {kind} {user_budget} replaces the operator's"),
                "delete it to let drains wait for a second copy",
            ));
        }
    }

    apply_changes(reader, writer, node, &mesh.existing.secrets, &desired, &mut report.counts).await?;
    step.correct(&mut report.counts);
    for pod in &step.delete {
        // The objects are applied, so a failure here does not fail the step. The partition no longer protects this pod,
        // so in most cases Kubernetes deletes the pod too.
        if let Err(error) = writer.delete_pod(pod).await {
            tracing::warn!(
                target: log_target::STEPS,
                pod = pod.metadata.name,
                "cannot delete an outdated pod: {}",
                describe(&error)
            );
        }
    }

    report.gate = std::mem::take(&mut report.gate).and(step.notes);
    report.warnings.extend(report.gate.eviction_warning.take());
    loss::record(writer, metrics, node, &report.gate).await;
    Ok(())
}
