//! Runs the controller: each change of an OverlayNode or of an object that it owns triggers a
//! reconciliation, and each reconciliation decides when the next one is due.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc;
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::{Client, Resource, ResourceExt};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::args::Args;
use crate::api::{KIND, OverlayNode};
use crate::build::{labels, names};
use crate::controllers::apply::Writer;
use crate::controllers::capabilities::CapabilityCache;
use crate::controllers::dereference::Reader;
use crate::controllers::events::Events;
use crate::controllers::files::Links;
use crate::controllers::installation::Installation;
use crate::controllers::mesh::context::Context;
use crate::controllers::mesh::diagnose::Diagnoses;
use crate::controllers::mesh::rolling::rollout::RolloutChecks;
use crate::controllers::mesh::steps::{self, Outcome};
use crate::controllers::mesh::values::ValuePolls;
use crate::controllers::problem::describe;
use crate::controllers::signer::Signer;
use crate::controllers::watch::{self, Watches};
use crate::k8s::backoff::Backoff;
use crate::k8s::scope::{self, Scope};
use crate::k8s::shutdown::stopped_before_sync;
use crate::log_target;
use crate::telemetry::health::Health;
use crate::telemetry::metrics::{Metrics, ReconcileResult};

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

/// The controller's clients of the API server. Each has its own connections.
pub(crate) struct Clients {
    pub general: Client,
    /// Carries the contents of the ConfigMaps that meshes name.
    pub contents: Client,
}

/// Reconciles OverlayNodes and signs pod certificates until `stop` is triggered, and then finishes
/// what has begun.
pub(crate) async fn run(
    clients: Clients,
    args: Args,
    metrics: Arc<Metrics>,
    health: Arc<Health>,
    stop: CancellationToken,
) {
    let client = clients.general;
    let scope = Scope::new(&args.watch_namespaces);
    let (watches, caches) = watch::start(&client, &scope, &health, &metrics);
    metrics.observe(caches.nodes.clone());
    let reader = Reader { client: client.clone(), scope, caches };
    let events = Arc::new(Events::new(client.clone(), args.pod_name, metrics.clone()));
    let writer = Writer::new(client.clone(), metrics.clone(), events);
    let namespace = args.namespace;
    let propagation = args.trust_propagation;
    let installation = Arc::new(Installation::new(reader.clone(), writer.clone(), namespace.clone(), propagation));
    let signer = Signer {
        reader: reader.clone(),
        writer: writer.clone(),
        trust_domain: args.trust_domain.clone(),
        installation: installation.clone(),
        metrics: metrics.clone(),
    };
    let (census_changed, census_changes) = mpsc::channel(0);
    let links = Arc::new(Links::new(client.clone(), clients.contents, args.trust_domain.clone(), census_changed));
    let context = Context {
        lease: args.leader_elect.then(|| format!("{namespace}/{}", args.lease_name)),
        namespace,
        trust_domain: args.trust_domain,
        daemon_image: args.daemon_image,
        daemon_pull_policy: args.daemon_image_pull_policy,
        max_concurrent_upgrades: args.max_concurrent_upgrades.get(),
        reader,
        writer,
        installation,
        capabilities: CapabilityCache::new(client),
        diagnoses: Diagnoses::default(),
        rollouts: RolloutChecks::new(),
        values: ValuePolls::default(),
        links,
        metrics,
    };
    futures::join!(reconcile_all(watches, census_changes, context, stop.clone()), signer.run(stop));
}

async fn reconcile_all(
    watches: Watches,
    census_changes: mpsc::Receiver<ObjectRef<OverlayNode>>,
    context: Context,
    stop: CancellationToken,
) {
    let nodes = context.reader.caches.nodes.clone();
    let stopped_early = stopped_before_sync(nodes.clone(), stop.clone());
    let installation = context.installation.clone();
    let links = context.links.clone();
    let (keys_changed, key_changes) = mpsc::channel(0);
    let metrics = context.metrics.clone();
    let reconciler = Arc::new(Reconciler { context, retries: Backoff::new(LONGEST_RETRY) });
    let controller = Controller::for_stream(watches.nodes, nodes.clone())
        .with_config(controller::Config::default().concurrency(CONCURRENCY).debounce(DEBOUNCE))
        .watches_stream(watches.stateful_sets, overlay_nodes_of)
        .watches_stream(watches.config_maps, overlay_nodes_of)
        .watches_stream(watches.services, overlay_nodes_of)
        .watches_stream(watches.service_accounts, overlay_nodes_of)
        .watches_stream(watches.disruption_budgets, overlay_nodes_of)
        .watches_stream(watches.applications, overlay_nodes_of)
        .reconcile_all_on(futures::stream::unfold(watches.listed, |listed| async move {
            listed.notified().await;
            Some(((), listed))
        }))
        .reconcile_all_on(key_changes)
        .reconcile_on(census_changes)
        .graceful_shutdown_on(stop.cancelled_owned())
        .run(reconcile, handle_error, reconciler)
        .for_each(|result| async move {
            match result {
                // Reported by the reconciliation, or by the watch.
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
        never = installation.follow(keys_changed, &metrics) => match never {},
        never = links.sweep(&nodes) => match never {},
    }
}

/// The OverlayNodes to reconcile when `object` has changed: its owner, the one in its label, because it may have
/// lost its owner reference, and the one whose sidecar it has.
fn overlay_nodes_of<K: Resource>(object: K) -> Vec<ObjectRef<OverlayNode>> {
    let owners = object.owner_references().iter().filter(|owner| owner.kind == KIND).map(|owner| &owner.name);
    let labels = [labels::NAME, labels::SIDECAR].into_iter().filter_map(|label| object.labels().get(label));
    let mut names: Vec<&String> = owners.chain(labels).collect();
    names.dedup();
    let namespace = object.namespace().unwrap_or_default();
    let nodes = names.into_iter().map(|reference| names::resolve(reference, &namespace));
    nodes.map(|(name, namespace)| ObjectRef::new(name).within(namespace)).collect()
}

/// Reconciles OverlayNodes and schedules retries.
struct Reconciler {
    context: Context,
    retries: Backoff,
}

async fn reconcile(node: Arc<OverlayNode>, reconciler: Arc<Reconciler>) -> Result<Action, kube::Error> {
    let Reconciler { context, retries } = &*reconciler;
    let nodes = &context.reader.caches.nodes;
    if node.metadata.deletion_timestamp.is_some() {
        return Ok(Action::await_change());
    }
    let started = Instant::now();
    let outcome = steps::reconcile(context, &node).await;
    if outcome.is_err() && scope::is_deleted(&context.reader.client, names::namespace(&node)).await {
        return Ok(Action::await_change());
    }
    context.metrics.count_reconcile(result(&outcome), started.elapsed());
    let outcome = outcome?;
    if outcome.problem.is_some() {
        return Ok(Action::requeue(retries.failed(&node, nodes)));
    }
    retries.reset(&node);
    let resync = RESYNC.saturating_sub(resync_offset(&node));
    Ok(Action::requeue(outcome.requeue_after.map_or(resync, |delay| delay.min(resync))))
}

/// A reconciliation has not failed if a newer spec has overtaken it, or if it waits for Kubernetes.
fn result(outcome: &Result<Outcome, kube::Error>) -> ReconcileResult {
    match outcome.as_ref().map(|outcome| &outcome.problem) {
        Ok(None) => ReconcileResult::Applied,
        Ok(Some(problem)) if !problem.reason.is_warning() => ReconcileResult::Applied,
        Ok(Some(problem)) if problem.reason.is_stall() => ReconcileResult::Stalled,
        Ok(Some(_)) | Err(_) => ReconcileResult::Failed,
    }
}

/// Handles a status that could not be written.
fn handle_error(node: Arc<OverlayNode>, error: &kube::Error, reconciler: Arc<Reconciler>) -> Action {
    let namespace = names::namespace(&node);
    let name = names::name(&node);
    tracing::warn!(target: log_target::CONTROLLER, namespace, name, "cannot write the status: {}", describe(error));
    Action::requeue(reconciler.retries.failed(&node, &reconciler.context.reader.caches.nodes))
}

/// A part of [`RESYNC_SPREAD`] that is always the same for an OverlayNode.
fn resync_offset(node: &OverlayNode) -> Duration {
    let uid = node.metadata.uid.as_deref().unwrap_or_default();
    RESYNC_SPREAD.mul_f64(f64::from(blake3::hash(uid.as_bytes()).as_bytes()[0]) / 256.0)
}
