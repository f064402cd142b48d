//! The control loop of meshes: decides when an OverlayNode is reconciled.
//!
//! Each change of an OverlayNode or of an object that it owns triggers a reconciliation. Each reconciliation then
//! schedules the next: with backoff after a failure, and otherwise when a check is due, within [`RESYNC`] at the latest.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc;
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::{Resource, ResourceExt};
use overlay_api::build::{labels, names};
use overlay_api::k8s::client_error::describe;
use overlay_api::resource::{KIND, OverlayNode};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::context::Context;
use super::steps::{self, Outcome};
use crate::k8s::backoff::Backoff;
use crate::k8s::scope;
use crate::k8s::shutdown::stopped_before_sync;
use crate::log_target;
use crate::telemetry::metrics::ReconcileResult;
use crate::watch::Watches;

/// How often every OverlayNode is reconciled without a change. Secrets are not watched, so this is
/// how changes to them are noticed.
const RESYNC: Duration = Duration::from_secs(300);
/// The interval is shorter by up to this much, different for each OverlayNode, to spread the load.
const RESYNC_SPREAD: Duration = Duration::from_secs(60);
/// Longest delay before a failed reconciliation is retried.
const LONGEST_RETRY: Duration = Duration::from_secs(60);
/// OverlayNodes that are reconciled at the same time. Most of the time is spent waiting for the API
/// server.
const CONCURRENCY: u16 = 16;
/// Changes of one OverlayNode within this time trigger one reconciliation.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// The sources of reconciliations, apart from timers.
pub(crate) struct Triggers {
    /// Changes of OverlayNodes, of the objects that they own, and of the pods that should have a sidecar.
    pub watches: Watches,
    /// The keys that sign certificates and tokens have changed, which concerns all meshes.
    pub key_changes: mpsc::Receiver<()>,
    /// The files controller, which delivers ConfigMaps through a mesh, has a new result for the status of this mesh.
    pub file_changes: mpsc::Receiver<ObjectRef<OverlayNode>>,
}

/// Reconciles OverlayNodes until `stop` is triggered, and then finishes the reconciliations that have begun.
pub(crate) async fn run(context: Context, triggers: Triggers, stop: CancellationToken) {
    let Triggers { mut watches, key_changes, file_changes } = triggers;
    // kube's controller waits only for the list of OverlayNodes.
    if stop.run_until_cancelled(watches.wait_for_first_lists(&context.reader.caches)).await.is_none() {
        return;
    }
    let nodes = context.reader.caches.nodes.last_seen().clone();
    // After a timeout above, the list of OverlayNodes may still be missing. kube's controller would wait for that list
    // for ever, even when it is stopped.
    let stopped_early = stopped_before_sync(nodes.clone(), stop.clone());
    let reconciler = Arc::new(Reconciler { context, retries: Backoff::new(LONGEST_RETRY) });
    // No event reports an object that was deleted while a watch was broken. So each new list triggers all meshes.
    let relists = futures::stream::unfold(watches.listed, |listed| async move {
        listed.notified().await;
        Some(((), listed))
    });
    let controller = Controller::for_stream(watches.nodes, nodes)
        .with_config(controller::Config::default().concurrency(CONCURRENCY).debounce(DEBOUNCE))
        .watches_stream(watches.stateful_sets, overlay_nodes_of)
        .watches_stream(watches.config_maps, overlay_nodes_of)
        .watches_stream(watches.services, overlay_nodes_of)
        .watches_stream(watches.service_accounts, overlay_nodes_of)
        .watches_stream(watches.disruption_budgets, overlay_nodes_of)
        .watches_stream(watches.applications, overlay_nodes_of)
        .reconcile_all_on(relists)
        .reconcile_all_on(key_changes)
        .reconcile_on(file_changes)
        .graceful_shutdown_on(stop.cancelled_owned())
        .run(reconcile, handle_error, reconciler)
        .for_each(|result| async move {
            match result {
                // `handle_error` has logged a failed reconciliation. A `QueueError` comes from a watch, which logs it.
                Ok(_) | Err(controller::Error::ReconcilerFailed(..) | controller::Error::QueueError(_)) => {}
                // The OverlayNode was deleted before its reconciliation started.
                Err(controller::Error::ObjectNotFound(_)) => {}
                Err(error) => {
                    tracing::warn!(target: log_target::CONTROLLER, %error, "the controller reported an error")
                }
            }
        });
    tokio::select! {
        () = controller => {}
        () = stopped_early => {}
    }
}

/// The OverlayNodes to reconcile when `object` has changed: its owner, and the meshes that its labels name. Labels
/// cover an object that has lost its owner reference, and a pod with a sidecar.
fn overlay_nodes_of<K: Resource>(object: K) -> Vec<ObjectRef<OverlayNode>> {
    let owners = object.owner_references().iter().filter(|owner| owner.kind == KIND).map(|owner| &owner.name);
    let labels = [labels::NAME, labels::SIDECAR].into_iter().filter_map(|label| object.labels().get(label));
    let mut references: Vec<&String> = owners.chain(labels).collect();
    references.dedup();
    let namespace = object.namespace().unwrap_or_default();
    let nodes = references.into_iter().map(|reference| names::resolve(reference, &namespace));
    nodes.map(|(name, namespace)| ObjectRef::new(name).within(namespace)).collect()
}

/// Reconciles OverlayNodes and schedules retries.
struct Reconciler {
    context: Context,
    /// The delay before the next retry, for each OverlayNode.
    retries: Backoff,
}

/// Runs the steps for one OverlayNode, and schedules its next reconciliation.
///
/// An `Err` means only that the status could not be written. Any other failure is an `Outcome::Blocked`.
async fn reconcile(node: Arc<OverlayNode>, reconciler: Arc<Reconciler>) -> Result<Action, kube::Error> {
    let Reconciler { context, retries } = &*reconciler;
    let nodes = context.reader.caches.nodes.last_seen();
    // Kubernetes deletes the owned objects, and a reconciliation would create them again.
    if node.is_being_deleted() {
        return Ok(Action::await_change());
    }
    let started = Instant::now();
    let outcome = steps::reconcile(context, &node).await;
    // A retry is pointless in a namespace that is being deleted.
    if outcome.is_err() && scope::is_deleted(&context.reader.client, names::namespace(&node)).await {
        return Ok(Action::await_change());
    }
    context.metrics.count_reconcile(metric_label(&outcome), started.elapsed());
    match outcome? {
        Outcome::Blocked(_) => Ok(Action::requeue(retries.failed(&node, nodes))),
        Outcome::Done { requeue_after } => {
            retries.reset(&node);
            let resync = RESYNC.saturating_sub(resync_offset(&node));
            Ok(Action::requeue(requeue_after.map_or(resync, |delay| delay.min(resync))))
        }
    }
}

/// How a reconciliation counts in the metrics.
fn metric_label(outcome: &Result<Outcome, kube::Error>) -> ReconcileResult {
    match outcome {
        Ok(Outcome::Done { .. }) => ReconcileResult::Applied,
        // A reason that is no warning is a part of normal operation. For example, a newer spec has overtaken this
        // reconciliation, or Kubernetes has yet to delete the objects of an earlier mesh with the same name.
        Ok(Outcome::Blocked(problem)) if !problem.reason.is_warning() => ReconcileResult::Applied,
        Ok(Outcome::Blocked(problem)) if problem.reason.is_stall() => ReconcileResult::Stalled,
        Ok(Outcome::Blocked(_)) | Err(_) => ReconcileResult::Failed,
    }
}

/// Handles a status that could not be written.
fn handle_error(node: Arc<OverlayNode>, error: &kube::Error, reconciler: Arc<Reconciler>) -> Action {
    let namespace = names::namespace(&node);
    let name = names::name(&node);
    tracing::warn!(target: log_target::CONTROLLER, namespace, name, "cannot write the status: {}", describe(error));
    Action::requeue(reconciler.retries.failed(&node, reconciler.context.reader.caches.nodes.last_seen()))
}

/// A part of [`RESYNC_SPREAD`] that is always the same for an OverlayNode.
fn resync_offset(node: &OverlayNode) -> Duration {
    let uid = node.metadata.uid.as_deref().unwrap_or_default();
    let [first_byte, ..] = *blake3::hash(uid.as_bytes()).as_bytes();
    let fraction = f64::from(first_byte) / 256.0;
    RESYNC_SPREAD.mul_f64(fraction)
}
