//! One reconciliation of an OverlayNode: dereference → validate → build → apply → follow up → report.
//!
//! [`apply_spec`] takes the first four steps, and stops at the first problem. The last two steps run even then, because
//! the daemons of the previous spec are still running. For example, a configuration that is too large for its ConfigMap
//! is never applied. But certificates must still be renewed, and the status must still say how many daemons are ready.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::jiff::Timestamp;
use overlay_api::build::{self, names};
use overlay_api::resource::{OverlayNode, Upgrade};
use overlay_protocol::identity::SpiffeId;

use super::apply::{PodReport, apply_objects};
use super::context::Context;
use super::dereferenced::Dereferenced;
use super::desired::DesiredMesh;
use super::facts::{Applied, Built, Facts, Held, HoldReason, SpecState};
use super::pod_template::TemplateChoice;
use super::poll::Answers;
use super::rolling::{growth, scale, upgrade};
use super::trust::distributed::Distributed;
use super::trust::distribution::distribute;
use super::trust::exported_secrets::ExportMode;
use super::trust::removed_clients;
use super::validate::validate;
use super::{follow_up, report, sidecars, zones};
use crate::dereference::PodCounts;
use crate::k8s::scope;
use crate::log_target;
use crate::problem::Problem;

/// The result of a reconciliation.
pub(super) enum Outcome {
    /// Nothing has failed. After `requeue_after`, a renewal, a diagnosis or a check is due.
    Done { requeue_after: Option<Duration> },
    /// The spec cannot be applied, or credentials cannot be renewed.
    Blocked(Problem),
}

/// Applies the spec of `stored` and updates its status.
///
/// # Errors
/// The status cannot be written. Other problems are in the outcome and in the status.
pub(super) async fn reconcile(context: &Context, stored: &OverlayNode) -> Result<Outcome, kube::Error> {
    // An invalid item of an application's `files` must not block the rest of the spec. So all steps use `node`, in
    // which such an application has its last valid files. Only the warnings use `stored`.
    let node = &*build::with_last_valid_files(stored);

    let mut partial = PartialResults::new(node);
    let mut spec = match apply_spec(context, node, &mut partial).await {
        Ok(spec) => spec,
        Err(problem) => {
            // Kubernetes deletes the objects of a deleted namespace in any order, and creates none there. Failures are
            // then expected, and the OverlayNode is about to go too, so nothing is reported.
            if scope::is_deleted(&context.reader.client, names::namespace(node)).await {
                return Ok(Outcome::Done { requeue_after: None });
            }
            log_problem(node, &problem);
            SpecState::Failed { problem, built: partial.built.map(Box::new) }
        }
    };

    // Follow up: look after the daemons that run, whatever has become of the spec.
    let daemons = follow_up::check_daemons(context, node, &spec, &partial.pods).await;
    let versions = &partial.answers.versions;
    let trust = follow_up::keep_credentials_valid(context, node, &spec, versions, partial.distributed).await;
    let files = follow_up::update_files_and_sidecar(context, node, &mut spec, daemons.pods).await;
    follow_up::note_derived_limits(context, node, &mut spec).await;

    // Report.
    let zones = zones::ZoneFacts::new(node, &partial.answers.zones, partial.has_zone_rule);
    partial.pods.warnings.extend(partial.answers.memory_limits.warning(node));
    let now = Timestamp::now();
    let mut warnings = report::warnings(stored, partial.pods.warnings);
    warnings.new_copies = report::rotation_warnings(node, &trust);
    if spec.paused().is_some() || spec.problem().is_some_and(|problem| problem.reason.is_stall()) {
        warnings.general.extend(removed_clients::warning(node, &partial.admitted_clients, &context.trust_domain));
    }
    let facts = Facts {
        previous: node.status.as_ref(),
        generation: node.metadata.generation,
        warnings,
        upgrade: partial.upgrade.map(|upgrade| report::upgrade_status(node, upgrade, &daemons, now)),
        values: report::value_state(node, node, &partial.answers, now),
        links: partial.answers.links.clone(),
        zones,
        spec,
        daemons,
        trust,
        files,
        now,
    };
    let outcome = outcome(&facts, &partial.answers);
    report::write_status(context, node, facts, &partial.answers).await?;
    Ok(outcome)
}

/// Brings the objects of `node` in line with its spec, unless the mesh is held. Each step stores its result in
/// `partial`, which outlasts an error.
async fn apply_spec(context: &Context, node: &OverlayNode, partial: &mut PartialResults) -> Result<SpecState, Problem> {
    // Dereference: read the mesh as it is.
    let reader = &context.reader;
    let set = reader.stateful_set(node).await?;
    partial.pods.counts = set.as_deref().map(PodCounts::of).unwrap_or_default();
    partial.has_zone_rule = set.as_deref().is_some_and(zones::rule::stored);
    // The daemons are polled first, because the status needs the answers of a held mesh too.
    partial.answers = context.polls.answers(reader, &context.node_zones, node, partial.pods.counts).await?;
    let existing = reader.existing(node, set).await?;
    partial.admitted_clients = existing.stored_setting("clients").unwrap_or_default();
    partial.answers.versions.check(node)?;
    let set = existing.stateful_set.as_deref();
    if node.spec.paused {
        partial.upgrade = upgrade::while_paused(node, &context.daemon_image);
        return Ok(hold(context, node, set, HoldReason::Paused));
    }
    // Each of the following steps builds something from the sizes.
    node.spec.check_sizes().map_err(|error| Problem::invalid_spec(&error))?;

    // If applying its unchanged spec would restart the pods of a mesh that waits for its upgrade, the mesh is held. The
    // exception is a mesh that needs a repair, for example because a Service is missing.
    let template = TemplateChoice::new(context, node, set).await?;
    partial.upgrade = template.decision.upgrade.clone();
    if template.would_restart_out_of_turn() && reader.is_intact(node, &existing).await? {
        return Ok(hold(context, node, set, HoldReason::AwaitsUpgrade { next_check: template.decision.wait }));
    }

    // Settle what the spec leaves open: certificates, keys, and the size of the mesh in this step of a scale-down.
    let tls_source = template.choose_tls_source().await?;
    let keys = context.installation.keys().await?;
    let (interim, scaling_notes) = scale::step(reader, node, set).await?;
    partial.pods.gate = scaling_notes;
    // `interim` is a copy of `node` with the number of replicas to apply for now.
    let scaled = interim.as_ref().unwrap_or(node);
    let mesh = Dereferenced {
        node: scaled,
        existing: &existing,
        keys: &keys,
        image: &template.decision.image,
        tls_source,
        cluster_assigns_user: template.cluster_assigns_user,
        first_newcomer: growth::first_newcomer(reader, scaled, set).await?,
        has_zone_rule: zones::rule::next(scaled, set, &partial.answers.zones),
    };

    // Validate and build, without any request.
    let valid = validate(&mesh, &context.trust_domain)?;
    let desired = DesiredMesh::new(context, &mesh, &valid)?;
    let target = desired.target_config()?;
    let built = desired.summary(&target);
    partial.built = Some(built.clone());
    let objects = desired.objects()?;

    // Apply: first the mesh's own objects, then the credentials and the sidecar of its applications.
    apply_objects(context, &mesh, objects, &partial.answers, &mut partial.pods).await?;
    partial.distributed = Some(distribute(context, mesh.node, &keys, desired.profile(), ExportMode::FollowSpec).await?);
    let sidecar = sidecars::for_new_pods(reader, &desired.inputs(), &valid.identity, partial.pods.counts)?;

    let next_check = earliest([Some(desired.renew_after), template.decision.wait]);
    Ok(SpecState::Applied(Box::new(Applied { built, target, sidecar, next_check })))
}

/// The results of steps that the status reports even if a later step fails.
struct PartialResults {
    /// The daemons' reports about their values and links.
    answers: Answers,
    /// The mesh's place in the queue for a new default image.
    upgrade: Option<Upgrade>,
    /// The settings that were built from the spec.
    built: Option<Built>,
    /// The counts of the daemons' pods, and why the gate or an eviction is blocked.
    pods: PodReport,
    /// The clients that the daemons admitted before this reconciliation.
    admitted_clients: Vec<SpiffeId>,
    /// Whether the rule for zones was on before this reconciliation.
    has_zone_rule: bool,
    /// The credentials that were written.
    distributed: Option<Distributed>,
}

impl PartialResults {
    /// Before the first step, only the previous status is known.
    fn new(node: &OverlayNode) -> Self {
        Self {
            answers: Answers::default(),
            upgrade: node.status.as_ref().and_then(|status| status.upgrade.clone()),
            built: None,
            pods: PodReport { counts: PodCounts::last_reported(node), ..PodReport::default() },
            admitted_clients: Vec::new(),
            has_zone_rule: false,
            distributed: None,
        }
    }
}

/// Describes a mesh whose objects stay as they are.
fn hold(context: &Context, node: &OverlayNode, set: Option<&StatefulSet>, reason: HoldReason) -> SpecState {
    SpecState::Held(Box::new(Held {
        reason,
        replicas: set.and_then(|set| set.spec.as_ref()?.replicas),
        pods: set.map(PodCounts::of).unwrap_or_default(),
        sidecar: sidecars::unchanged(&context.reader, node),
    }))
}

/// Decides whether the reconciliation has failed, and otherwise when the next one is due.
fn outcome(facts: &Facts<'_>, answers: &Answers) -> Outcome {
    if let Some(problem) = facts.spec.problem().or(facts.trust.renewal_error.as_ref()) {
        return Outcome::Blocked(problem.clone());
    }
    // A Secret in another namespace that could not be written or deleted does not block the mesh, but is retried.
    let export_retry = facts.trust.distributed.as_ref().and_then(Distributed::retry_after);
    // In this order: a renewal or the turn to upgrade, a check of the daemons, that retry, and a poll.
    let delays = [facts.spec.next_check(), facts.daemons.next_check, export_retry, answers.next];
    Outcome::Done { requeue_after: earliest(delays) }
}

fn earliest(delays: impl IntoIterator<Item = Option<Duration>>) -> Option<Duration> {
    delays.into_iter().flatten().min()
}

fn log_problem(node: &OverlayNode, Problem { reason, message }: &Problem) {
    // A problem that is no warning is part of normal operation, and is not logged. For example, a newer spec has
    // overtaken this reconciliation.
    if reason.is_warning() {
        let namespace = names::namespace(node);
        let name = names::name(node);
        let reason = reason.as_str();
        tracing::warn!(target: log_target::STEPS, namespace, name, reason, "cannot apply the spec: {message}");
    }
}
