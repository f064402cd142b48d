//! One reconciliation, step by step: dereference → validate → build → diff → apply → status.
//! Only the first step and the last two talk to the API server.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::EventType;
use kube::{Resource, ResourceExt};
use overlay_core::identity::SpiffeId;

use super::context::Context;
use super::rolling::rollout::TargetConfig;
use super::rolling::{Notes, earlier_daemons, growth, loss, restart, scale, upgrade};
use super::sidecars::{count_pods, handed_out};
use super::status::{Built, Facts, Held, new_troubles, status, transition, whole_seconds};
use super::trust::credentials::{Subject, ValidCredentials};
use super::trust::distributed::Distributed;
use super::trust::distribution::distribute;
use super::trust::renewal::{credentials_for, renew};
use super::trust::tls_source::{self, CertificateMode, uses_pod_identities};
use super::validate::validate;
use super::values::{self, Answers};
use crate::api::{ConfigMapStatus, OverlayNode, SidecarStatus, TlsSource, TlsStatus, Upgrade};
use crate::build::{self, BuildError, Inputs, Layout, Objects, labels, names};
use crate::controllers::apply::apply_changes;
use crate::controllers::dereference::{Existing, PodCounts};
use crate::controllers::diff::{DesiredObject, is_subset};
use crate::controllers::events::Notice;
use crate::controllers::files::{Census, Plan};
use crate::controllers::problem::{Problem, Reason, describe};
use crate::k8s::kind::ObjectKind;
use crate::k8s::scope;
use crate::key_secrets::CaRenewal;
use crate::log_target;

/// The status names at most so many invalid entries of `files`.
const MAX_NAMED_FILES: usize = 16;

/// The result of a reconciliation.
pub(crate) struct Outcome {
    /// What prevents the spec from being applied, or credentials from being renewed.
    pub problem: Option<Problem>,
    /// When to reconcile again at the latest: a certificate, a diagnosis or a check is due.
    pub requeue_after: Option<Duration>,
}

/// What the steps have found out so far. The status reports it even if a later step fails.
#[derive(Default)]
struct Progress {
    pods: PodCounts,
    built: Option<Built>,
    distributed: Option<Distributed>,
    held: Option<Held>,
    upgrade: Option<Upgrade>,
    next_upgrade_step: Option<Duration>,
    target: Option<TargetConfig>,
    renew_after: Option<Duration>,
    gate: Notes,
    values: Answers,
    warnings: Vec<String>,
}

/// Applies the spec of `node` and updates its status.
///
/// # Errors
/// The status cannot be written. Other problems are in the outcome and in the status.
pub(crate) async fn reconcile(context: &Context, node: &OverlayNode) -> Result<Outcome, kube::Error> {
    let namespace = names::namespace(node);
    let name = names::name(node);
    let mut progress = Progress {
        pods: context.reader.pod_counts(node),
        warnings: build::warnings(node),
        upgrade: node.status.as_ref().and_then(|status| status.upgrade.clone()),
        ..Progress::default()
    };
    let invalid_files = build::invalid_files(node).take(MAX_NAMED_FILES).map(|file| file.warning()).collect();
    let effective = build::with_last_valid_files(node);
    let node = &*effective;
    let problem = apply_spec(context, node, &mut progress).await.err();
    // Kubernetes deletes the objects of a namespace in any order, and creates none there.
    if problem.is_some() && scope::is_deleted(&context.reader.client, namespace).await {
        return Ok(Outcome { problem: None, requeue_after: None });
    }
    if let Some(problem) = problem.as_ref().filter(|problem| problem.reason.is_warning()) {
        tracing::warn!(target: log_target::STEPS, namespace, name, reason = problem.reason.as_str(), "cannot apply the spec: {}", problem.message);
    }
    let paused = progress.held.as_ref().filter(|held| held.is_paused);
    // A paused mesh may be scaled by hand. If it is stopped that way, it lacks all daemons of its spec.
    let replicas = paused.and_then(|held| held.replicas).filter(|scaled| *scaled > 0).unwrap_or(node.spec.replicas);
    let diagnosis = context.diagnoses.diagnose(&context.reader, node, replicas, progress.pods, problem.is_some()).await;
    let rollout = match &progress.target {
        Some(target) if problem.is_none() => {
            context.rollouts.check(&context.reader, &context.writer, node, target, progress.pods).await
        }
        _ => None,
    };
    let (rollout, next_check) = rollout.unzip();
    let renewal = if problem.is_some() || progress.held.is_some() { renew(context, node).await } else { Ok(None) };
    if let Some(problem) = renewal.as_ref().err().filter(|problem| problem.reason.is_warning()) {
        tracing::warn!(target: log_target::STEPS, namespace, name, "cannot renew certificate and tokens: {}", problem.message);
    }
    let (renewed_until, renewed) = renewal.clone().ok().flatten().map(|r| (r.not_after, r.distributed)).unzip();
    let distributed = renewed.or(progress.distributed.take());
    let requeue_after = [
        distributed.as_ref().and_then(Distributed::retry_after),
        progress.renew_after,
        progress.gate.next,
        progress.values.next,
        progress.next_upgrade_step,
        diagnosis.next,
        next_check.flatten(),
    ]
    .into_iter()
    .flatten()
    .min();
    let applied = if problem.is_none() { progress.built.as_ref() } else { None };
    let census = update_link(context, node, link_plan(node, applied), &mut progress).await;
    let now = Timestamp::now();
    if let Some(upgrade) = &mut progress.upgrade {
        upgrade.held_since = upgrade::held_since(node, &progress.gate, progress.pods, whole_seconds(now));
    }
    let facts = Facts {
        values: None,
        census,
        invalid_files,
        lease: context.lease.as_deref(),
        previous: node.status.as_ref(),
        generation: node.metadata.generation,
        replicas,
        pods: progress.pods,
        built: progress.built,
        problem: problem.clone(),
        held: progress.held,
        upgrade: progress.upgrade,
        renewed_until: renewed_until.flatten().and_then(time),
        renewal_problem: renewal.clone().err().or_else(|| distributed.as_ref()?.problem.clone()),
        distributed,
        warnings: progress.warnings,
        cause: diagnosis.cause,
        waiting: progress.gate.waiting,
        rollout,
        now,
    };
    update_status(context, node, facts, &progress.values).await?;
    Ok(Outcome { problem: problem.or(renewal.err()), requeue_after })
}

async fn apply_spec(context: &Context, node: &OverlayNode, progress: &mut Progress) -> Result<(), Problem> {
    // Dereference.
    progress.values = context.values.answers(&context.reader, node, progress.pods).await?;
    let existing = context.reader.existing(node).await?;
    let stateful_set = existing.stateful_set.as_deref();
    if node.spec.paused {
        progress.upgrade = upgrade::while_paused(node, &context.daemon_image);
        hold(context, node, stateful_set, progress);
        return Ok(());
    }
    let cluster_assigns_user = context.capabilities.assigns_users().await.map_err(|error| {
        let message = format!("cannot find out whether the cluster assigns user ids: {}", describe(&error));
        Problem { reason: Reason::ApplyFailed, message }
    })?;
    let (image, should_hold) = choose_image(context, node, stateful_set, cluster_assigns_user, progress);
    if should_hold && context.reader.is_intact(node, &existing).await? {
        hold(context, node, stateful_set, progress);
        return Ok(());
    }
    let source = choose_tls_source(context, node, &image, stateful_set, cluster_assigns_user).await?;
    let keys = context.installation.keys().await?;
    let (interim, notes) = scale::step(&context.reader, node, stateful_set).await?;
    let node = interim.as_ref().unwrap_or(node);
    progress.gate = notes;
    let first_newcomer = growth::first_newcomer(&context.reader, node, stateful_set, &image).await?;

    // Validate.
    let mode = CertificateMode::new(source, stateful_set);
    let pod_identities = uses_pod_identities(mode, stateful_set, existing.config_map.as_deref());
    let oldest = earlier_daemons::oldest(node, &existing);
    let pods = stateful_set.and_then(|set| set.spec.as_ref()?.replicas).map_or(0, i32::unsigned_abs);
    earlier_daemons::check_size(oldest, node, pods)?;
    let connected = earlier_daemons::fully_connected(oldest, node);
    let valid =
        validate(connected.as_ref().unwrap_or(node), &context.trust_domain, source, pod_identities, first_newcomer)?;

    // Build.
    let uid = node.uid().unwrap_or_default();
    let clients = build::clients(node, &valid.identity).map_err(|error| Problem::invalid_spec(&error))?;
    let tenants = &valid.config.overlay.tenants;
    let token_version = earlier_daemons::token_version(oldest);
    let subject = Subject { uid: &uid, id: &valid.identity, tenants, mode, clients: &clients, token_version };
    let credentials = credentials_for(context, &existing.secrets, &keys, subject)?;
    progress.renew_after = Some(credentials.renew_at.duration_since(SystemTime::now()).unwrap_or_default());
    let inputs = Inputs {
        node,
        config: &valid.config,
        earlier_config: &earlier_daemons::config(node, &existing, &valid.config),
        peers: &valid.peers,
        image: &image,
        pull_policy: build::pull_policy(node, context.daemon_pull_policy),
        source,
        cluster_assigns_user,
        operator_namespace: &context.namespace,
        credentials: &credentials.credentials,
    };
    let target = TargetConfig::new(&inputs, oldest).map_err(|e| Problem::invalid_spec(&e))?;
    let built = built(node, inputs.image, source, &credentials, &target);
    progress.built = Some(built.clone());
    progress.target = Some(target);
    let mut objects = build::objects(&inputs).map_err(|error| build_problem(&error))?;
    growth::annotate(&mut objects.stateful_set, first_newcomer);

    // Diff and apply.
    let renewal = keys.renewal().filter(|_| mode != CertificateMode::Shared);
    apply_objects(context, node, &existing, (objects, renewal), progress).await?;
    progress.distributed = Some(distribute(context, node, &keys, subject, true).await?);
    progress.built = Some(Built { sidecar: sidecar(context, &inputs, &valid.identity, progress.pods)?, ..built });
    Ok(())
}

/// While the spec is paused or can't be applied, the link goes on with what was applied last.
fn link_plan(node: &OverlayNode, applied: Option<&Built>) -> Option<Plan> {
    match (applied, &node.status) {
        (Some(built), _) => Plan::new(node, build::config_maps(node), built.sidecar.as_ref()),
        (None, Some(status)) => {
            let config_maps: Vec<_> = status.config_maps.iter().map(ConfigMapStatus::source).collect();
            Plan::new(node, &config_maps, status.sidecar.as_ref())
        }
        (None, None) => None,
    }
}

/// Keeps the link for ConfigMaps and files running, and offers new pods only the stable copies that exist.
async fn update_link(context: &Context, node: &OverlayNode, plan: Option<Plan>, progress: &mut Progress) -> Census {
    let Some(plan) = plan else {
        context.links.remove(node);
        return Census::default();
    };
    let keys = context.installation.keys().await.ok();
    let census = context.links.update(node, &plan, progress.pods, keys.as_deref());
    let missing = context.links.missing_copies(&plan, &census).await;
    let built = progress.built.as_mut().and_then(|built| built.sidecar.as_mut());
    let held = progress.held.as_mut().and_then(|held| held.sidecar.as_mut());
    for sidecar in built.into_iter().chain(held) {
        plan.avoid_missing_copies(sidecar, &missing);
    }
    census
}

/// Notes what the status says about a mesh whose objects stay as they are.
fn hold(context: &Context, node: &OverlayNode, set: Option<&StatefulSet>, progress: &mut Progress) {
    let sidecar = node.status.as_ref().and_then(|status| status.sidecar.clone());
    progress.pods = set.map(PodCounts::of).unwrap_or_default();
    progress.held = Some(Held {
        is_paused: node.spec.paused,
        replicas: set.and_then(|set| set.spec.as_ref()?.replicas),
        sidecar: sidecar.map(|sidecar| with_counts(context, node, sidecar)),
    });
}

/// The image to apply, and whether to hold the mesh: it waits for its upgrade, and this version of the operator builds
/// other pods from the same spec. Applying that would restart all waiting meshes at once.
fn choose_image(
    context: &Context,
    node: &OverlayNode,
    set: Option<&StatefulSet>,
    cluster_assigns_user: bool,
    progress: &mut Progress,
) -> (String, bool) {
    let all = || context.reader.caches.nodes.state();
    let upgrade::Decision { image, upgrade, wait } =
        upgrade::decide(node, set, &context.daemon_image, context.max_concurrent_upgrades, Timestamp::now(), all);
    progress.upgrade = upgrade;
    progress.next_upgrade_step = wait;
    let is_applied = node.status.as_ref().is_some_and(|status| status.last_applied() == node.metadata.generation);
    let restarts =
        |set| restarts_pods(context, node, &image, set, tls_source::source_of_set(set), cluster_assigns_user);
    let should_hold = wait.is_some() && is_applied && set.is_some_and(restarts);
    (image, should_hold)
}

/// Writes what differs, and takes the next step of a rolling restart.
async fn apply_objects(
    context @ Context { reader, writer, .. }: &Context,
    node: &OverlayNode,
    existing: &Existing,
    (mut objects, renewal): (Objects, Option<CaRenewal<'_>>),
    progress: &mut Progress,
) -> Result<(), Problem> {
    let step =
        restart::pace(reader, node, existing.stateful_set.as_deref(), renewal, &progress.values, &mut objects).await?;
    let mut desired = DesiredObject::all(&objects)?;
    let pod_labels = objects.stateful_set.spec.and_then(|spec| spec.template.metadata?.labels).unwrap_or_default();
    if let Some(other) = reader.foreign_budget(node, &pod_labels).await? {
        let kind = ObjectKind::PodDisruptionBudget;
        let name = names::name(node);
        desired.retain(|object| object.kind != kind);
        progress.warnings.extend(reader.caches.object(kind, names::namespace(node), name).map(|_| {
            format!("no drain can evict the pods, which have the {kind}s {name} and {other}: delete one of them")
        }));
    }
    apply_changes(reader, writer, node, &existing.secrets, &desired, &mut progress.pods).await?;
    for pod in &step.delete {
        // No problem of the spec: in most cases Kubernetes deletes it too.
        if let Err(error) = writer.delete_pod(pod).await {
            tracing::warn!(target: log_target::STEPS, pod = pod.metadata.name, "cannot delete an outdated pod: {}", describe(&error));
        }
    }
    progress.gate = std::mem::take(&mut progress.gate).and(step.notes);
    progress.warnings.extend(progress.gate.eviction_warning.take());
    loss::record(context, node, &progress.gate).await;
    Ok(())
}

/// Chooses where the certificates come from. Queries the cluster's capabilities only if the choice
/// depends on them.
async fn choose_tls_source(
    context: &Context,
    node: &OverlayNode,
    image: &str,
    existing: Option<&StatefulSet>,
    cluster_assigns_user: bool,
) -> Result<TlsSource, Problem> {
    let requested = node.spec.tls.source;
    let will_restart =
        |set: &StatefulSet, source| restarts_pods(context, node, image, set, source, cluster_assigns_user);
    if let Some(source) = tls_source::choose(requested, existing, will_restart) {
        return Ok(source);
    }
    let cluster = context.capabilities.get().await.map_err(|error| {
        let message = format!("cannot find out whether the cluster supports pod certificates: {}", describe(&error));
        Problem { reason: Reason::ApplyFailed, message }
    })?;
    tls_source::choose_for_cluster(requested, &cluster)
}

/// Whether the spec changes the pods of `set`, and so restarts them, even if they keep `source`.
fn restarts_pods(
    context: &Context,
    node: &OverlayNode,
    image: &str,
    set: &StatefulSet,
    source: TlsSource,
    cluster_assigns_user: bool,
) -> bool {
    let config = build::daemon_config(node, &Layout::pod(node, source));
    let pull_policy = build::pull_policy(node, context.daemon_pull_policy);
    let template = build::pod_template(node, &config, image, pull_policy, source, cluster_assigns_user);
    // If the template cannot be built, nothing is applied.
    let (Ok(desired), Some(spec)) = (template.map(serde_json::to_value), &set.spec) else { return false };
    match (desired, serde_json::to_value(&spec.template)) {
        (Ok(desired), Ok(existing)) => !is_subset(&desired, &existing),
        _ => false,
    }
}

fn built(
    node: &OverlayNode,
    image: &str,
    source: TlsSource,
    credentials: &ValidCredentials,
    target: &TargetConfig,
) -> Built {
    let not_after = credentials.not_after;
    Built {
        selector: labels::selector_text(names::name(node)),
        config_hash: target.config_hash().to_owned(),
        running_hash: target.hash(),
        effective: build::effective(node, Some(image.to_owned())),
        tls: TlsStatus {
            source,
            not_after: not_after.and_then(time),
            secret_name: not_after.map(|_| names::tls_secret(node)),
        },
        sidecar: None,
    }
}

fn time(time: SystemTime) -> Option<Time> {
    Timestamp::try_from(time).ok().map(Time)
}

/// The sidecar that applications get, and how many have it.
fn sidecar(
    context: &Context,
    inputs: &Inputs<'_>,
    identity: &SpiffeId,
    daemons: PodCounts,
) -> Result<Option<SidecarStatus>, Problem> {
    let node = inputs.node;
    let Some(sidecar) = &node.spec.sidecar else { return Ok(None) };
    let latest = build::sidecar(node, sidecar, identity, inputs.image, inputs.pull_policy, inputs.cluster_assigns_user);
    let status = latest.and_then(|latest| handed_out(node, latest, daemons.has_ready_update));
    Ok(status.map_err(|error| Problem::invalid_spec(&error))?.map(|status| with_counts(context, node, status)))
}

fn with_counts(context: &Context, node: &OverlayNode, mut status: SidecarStatus) -> SidecarStatus {
    let pods = context.reader.caches.applications(node);
    count_pods(&mut status, pods.iter().map(Arc::as_ref));
    status
}

fn build_problem(error: &BuildError) -> Problem {
    let reason = match error {
        BuildError::ConfigTooLarge { .. } => Reason::ConfigTooLarge,
        BuildError::Toml(_) | BuildError::PodOverrides(_) => Reason::InvalidSpec,
    };
    Problem { reason, message: error.to_string() }
}

/// Writes the status if it differs from the stored one, and publishes events for new warnings, for new troubles of values
/// and files, and if the condition `Ready` has changed.
async fn update_status(
    context: &Context,
    node: &OverlayNode,
    mut facts: Facts<'_>,
    answers: &Answers,
) -> Result<(), kube::Error> {
    let now = facts.now;
    let value_state = |stored: &OverlayNode| {
        let previous = stored.status.as_ref().and_then(|status| status.values.as_ref());
        values::state(node, previous, &answers.reports, now)
    };
    facts.values = value_state(node);
    if node.status.as_ref() == Some(&status(&facts)) {
        return Ok(());
    }
    // The cached status may be stale.
    let live = context.reader.get::<OverlayNode>(names::namespace(node), names::name(node)).await?;
    let Some(live) = live else { return Ok(()) };
    // A newer spec, or a new OverlayNode with this name, triggers its own reconciliation.
    if live.metadata.uid != node.metadata.uid || live.metadata.generation != node.metadata.generation {
        return Ok(());
    }
    facts.previous = live.status.as_ref().filter(|status| !status.is_placeholder());
    facts.values = value_state(&live);
    let status = status(&facts);
    if live.status.as_ref() == Some(&status) {
        return Ok(());
    }
    context.writer.apply_status(node, &status).await?;
    for note in status.warnings.iter().filter(|note| facts.previous.is_none_or(|old| !old.warnings.contains(note))) {
        let notice = Notice { type_: EventType::Warning, action: "Reconcile", reason: "DoubtfulSpec", note };
        context.writer.events.publish(&node.object_ref(&()), notice).await;
    }
    for trouble in new_troubles(&facts) {
        let note = &trouble.to_string();
        let notice = Notice { type_: EventType::Warning, action: "Reconcile", reason: trouble.reason(), note };
        context.writer.events.publish(&node.object_ref(&()), notice).await;
    }
    for event in facts.census.events_since(&Census::of(facts.previous)) {
        let notice = Notice { type_: event.type_, action: "Reconcile", reason: event.reason, note: &event.note };
        context.writer.events.publish(&node.object_ref(&()), notice).await;
    }
    if let Some((reason, message)) = transition(&facts) {
        let type_ = if reason.is_warning() { EventType::Warning } else { EventType::Normal };
        let notice = Notice { type_, action: "Reconcile", reason: reason.as_str(), note: &message };
        context.writer.events.publish(&node.object_ref(&()), notice).await;
    }
    Ok(())
}
