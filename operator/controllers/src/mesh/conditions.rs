//! The conditions of an OverlayNode, with their reasons and messages. Performs no I/O.
//!
//! | Condition | True if |
//! | --- | --- |
//! | `Ready` | all daemons are ready and, unless the mesh is paused, up to date |
//! | `Reconciling` | the operator is still working towards the spec |
//! | `Stalled` | a person has to solve a problem first |
//! | `Degraded` | daemons are [lost](super::degradation), or the mesh is partitioned |
//! | `TrustReady` | certificates and tokens are valid, and are being renewed |
//! | `ValuesReady` | the mesh's key-value store has no [`Trouble`], such as being full or having lost values |
//! | `FilesApplied` | all ConfigMaps are written, and all pods have applied their files |
//!
//! `Reconciling` and `Stalled` follow the kstatus convention. `lastTransitionTime` changes only with the condition's
//! status, so that the same facts always result in the same conditions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use overlay_api::daemon_admin::values::{self, Trouble};
use overlay_api::reason::Reason;
use overlay_api::resource::{ConfigMapState, FileState, Finding, OverlayNodeStatus, TlsSource, UpgradePhase};

use super::degradation::{self, has_lost_daemons_since_ready};
use super::facts::{Facts, SpecState};
use super::links::LinkTrouble;
use super::values::ValueState;
use crate::files::FilesStatus;
use crate::k8s::time::whole_seconds;
use crate::problem::{Problem, truncate};

/// Longest message of a condition, in bytes. Errors of the API server can be much longer.
pub(super) const MAX_MESSAGE: usize = 1_024;
/// The most pods that a message names.
const MAX_NAMES: usize = 5;

/// All conditions except [`files_applied`], which needs the `appliedGeneration` of the new status.
pub(super) fn of_mesh(facts: &Facts<'_>) -> Vec<Condition> {
    let mut conditions = vec![
        condition(facts, "Ready", with_link_troubles(facts, ready(facts))),
        condition(facts, "Reconciling", reconciling(facts)),
        condition(facts, "Stalled", stalled(facts)),
        condition(facts, "Degraded", degraded(facts)),
    ];
    conditions.extend(trust_ready(facts));
    conditions.extend(values_ready(facts));
    conditions
}

/// The reason and message of `Ready`, if the caller should publish them as a Kubernetes event. None if reason and
/// generation are unchanged, or if a new OverlayNode has nothing to warn about.
#[must_use]
pub(super) fn transition(facts: &Facts<'_>) -> Option<(Reason, String)> {
    let Assessment { reason, message, .. } = ready(facts);
    let is_same = match find(facts.previous, "Ready") {
        Some(previous) => previous.reason == reason.as_str() && previous.observed_generation == facts.generation,
        None => !reason.is_warning(),
    };
    (!is_same).then_some((reason, message))
}

/// The troubles of the key-value store that the previous status doesn't have. The caller publishes an event for each.
#[must_use]
pub(super) fn new_troubles(facts: &Facts<'_>) -> Vec<Trouble> {
    let troubles = facts.values.iter().flat_map(|values| &values.troubles).copied();
    troubles.filter(|trouble| facts.previous.is_none_or(|previous| !trouble.is_in(previous))).collect()
}

/// The new state of a condition.
struct Assessment {
    is_true: bool,
    reason: Reason,
    message: String,
}

impl Assessment {
    fn yes(reason: Reason, message: impl Into<String>) -> Self {
        Self { is_true: true, reason, message: message.into() }
    }

    fn no(reason: Reason, message: impl Into<String>) -> Self {
        Self { is_true: false, reason, message: message.into() }
    }
}

/// Builds the condition `kind`. It keeps its previous `lastTransitionTime` unless its status changes.
fn condition(facts: &Facts<'_>, kind: &str, assessment: Assessment) -> Condition {
    let status = if assessment.is_true { "True" } else { "False" };
    let unchanged = find(facts.previous, kind).filter(|c| c.status == status);
    Condition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        observed_generation: facts.generation,
        last_transition_time: unchanged
            .map_or_else(|| whole_seconds(facts.now), |condition| condition.last_transition_time.clone()),
        reason: assessment.reason.as_str().to_owned(),
        message: truncate(assessment.message, MAX_MESSAGE),
    }
}

pub(super) fn find<'a>(status: Option<&'a OverlayNodeStatus>, kind: &str) -> Option<&'a Condition> {
    status?.condition(kind)
}

/// The condition `Ready`. A problem with the spec makes it false even if the daemons of the previous spec are ready.
fn ready(facts: &Facts<'_>) -> Assessment {
    if let Some(problem) = facts.spec.problem() {
        Assessment::no(problem.reason, problem.message.clone())
    } else if let Some(held) = facts.spec.paused() {
        let message = format!("{}; no change is applied until you remove spec.paused", ready_count(facts));
        let (reason, message) = with_cause(facts, Reason::Paused, message);
        // A mesh that was created with `spec.paused` has no StatefulSet, and is not ready even with 0 replicas.
        let has_stateful_set = held.replicas.is_some();
        Assessment { is_true: has_stateful_set && facts.daemons.pods.ready >= facts.daemons.replicas, reason, message }
    } else if are_all_pods_ready_and_updated(facts) {
        if facts.daemons.replicas == 0 {
            return Assessment::yes(Reason::ScaledToZero, "spec.replicas is 0");
        }
        match pending_config(facts) {
            // Most settings change without a restart, so an updated pod may still run the old configuration.
            Some((reason, message)) => Assessment::no(reason, message),
            None => {
                let parts = [ready_count(facts), values_note(facts), files_note(facts), upgrade_note(facts)];
                Assessment::yes(Reason::AllReady, parts.concat())
            }
        }
    } else if has_lost_daemons_since_ready(facts) {
        let (reason, message) = with_cause(facts, Reason::DaemonsNotReady, ready_count(facts));
        Assessment::no(reason, message)
    } else {
        let (reason, message) = with_cause(facts, Reason::Progressing, progress_message(facts));
        Assessment::no(reason, message)
    }
}

/// The condition `Reconciling`. A stall is reported by `Stalled` instead. Any other problem may pass with a retry, so
/// the operator is still at work.
fn reconciling(facts: &Facts<'_>) -> Assessment {
    match facts.spec.problem() {
        Some(problem) if problem.reason.is_stall() => Assessment::no(problem.reason, ""),
        Some(problem) => Assessment::yes(problem.reason, problem.message.clone()),
        None if facts.spec.paused().is_some() => Assessment::no(Reason::Paused, ""),
        None if are_all_pods_ready_and_updated(facts) => match pending_config(facts) {
            Some((reason, message)) => Assessment::yes(reason, message),
            None => Assessment::no(Reason::UpToDate, ""),
        },
        // The spec was reached before, so the operator has nothing left to apply. `Degraded` reports the loss.
        None if has_lost_daemons_since_ready(facts) => Assessment::no(Reason::UpToDate, ""),
        None => {
            let (reason, message) = with_cause(facts, Reason::Progressing, progress_message(facts));
            Assessment::yes(reason, message)
        }
    }
}

fn stalled(facts: &Facts<'_>) -> Assessment {
    match facts.spec.problem() {
        Some(problem) if problem.reason.is_stall() => Assessment::yes(problem.reason, problem.message.clone()),
        _ => Assessment::no(Reason::NotStalled, ""),
    }
}

/// The condition `Degraded`. It is true after a loss of daemons, and in a partition. The other branches just choose the
/// reason.
fn degraded(facts: &Facts<'_>) -> Assessment {
    let partition = facts.link_troubles().get(&LinkTrouble::Partitioned).copied();
    if degradation::loss(facts).is_some() {
        let (reason, mut message) = with_cause(facts, Reason::DaemonsNotReady, ready_count(facts));
        if let Some(partition) = partition {
            message = format!("{message}; {partition}");
        }
        Assessment::yes(reason, message)
    } else if let Some(partition) = partition {
        Assessment::yes(Reason::Partitioned, partition.to_string())
    } else if let Some(problem) = facts.spec.problem() {
        Assessment::no(problem.reason, "")
    } else if are_all_pods_ready_and_updated(facts) {
        Assessment::no(if facts.daemons.replicas == 0 { Reason::ScaledToZero } else { Reason::AllReady }, "")
    } else {
        Assessment::no(Reason::Progressing, "")
    }
}

/// The condition `TrustReady`. A problem with the spec makes it false only if that problem is about trust.
fn trust_ready(facts: &Facts<'_>) -> Option<Condition> {
    const KIND: &str = "TrustReady";
    let spec_problem = facts.spec.problem();
    let credential_problem = facts.trust.problem();
    let assessment = match (spec_problem, credential_problem, &facts.spec) {
        // The guard is tried for the spec's problem first, and then for that of the credentials.
        (Some(problem), ..) | (_, Some(problem), _) if problem.reason.is_about_trust() => {
            Assessment::no(problem.reason, problem.message.clone())
        }
        // Any other problem with the credentials means that their renewal has failed.
        (_, Some(problem), _) => {
            let message =
                format!("certificates or tokens are not renewed, and expire within a day: {}", problem.message);
            Assessment::no(Reason::RenewalFailed, message)
        }
        (_, None, SpecState::Applied(applied)) => {
            let tls = &applied.built.tls;
            let secret = tls.secret_name.as_deref().unwrap_or_default();
            let message = match tls.source {
                TlsSource::PodCertificate => "each pod requests its own certificate; the tokens are valid".to_owned(),
                TlsSource::SelfManaged => format!("the certificate in Secret {secret} and the tokens are valid"),
            };
            Assessment::yes(Reason::Issued, message)
        }
        // The spec is held, or has failed for another reason. Existing credentials are renewed all the same.
        _ => {
            // A mesh without `status.tls` was never applied, and lacks the condition.
            facts.previous?.tls.as_ref()?;
            Assessment::yes(Reason::Issued, "certificates and tokens are renewed, although the spec is not applied")
        }
    };
    Some(condition(facts, KIND, assessment))
}

/// The condition `ValuesReady`. It is separate from `Ready`, because a writer of values may wait for `Ready` first.
fn values_ready(facts: &Facts<'_>) -> Option<Condition> {
    // While no daemon can tell, as when all are loading, the condition stays as it was.
    let Some(ValueState { troubles, .. }) = &facts.values else {
        return find(facts.previous, values::CONDITION).cloned();
    };
    let assessment = match troubles.first() {
        Some(first) => Assessment::no(Reason::Values(*first), Finding::join(&facts.value_findings())),
        None => Assessment::yes(Reason::Available, ""),
    };
    Some(condition(facts, values::CONDITION, assessment))
}

/// The condition `FilesApplied`, which does not affect `Ready`. None for a mesh without ConfigMaps and files.
///
/// `applied_generation` is the last generation of the spec that was applied.
pub(super) fn files_applied(facts: &Facts<'_>, applied_generation: Option<i64>) -> Option<Condition> {
    if facts.files.status == FilesStatus::default() && facts.warnings.invalid_files.is_empty() {
        return None;
    }
    // A paused mesh goes on with the files of its last applied spec, so a later edit is neither invalid nor pending.
    let is_paused = facts.spec.paused().is_some();
    let problem = match facts.warnings.invalid_files.first() {
        Some(warning) if !is_paused => Some(Problem::invalid_spec(warning)),
        _ => facts.files.status.problem(),
    };
    let assessment = match problem {
        Some(problem) => Assessment::no(problem.reason, problem.message),
        None if is_paused || applied_generation == facts.generation => Assessment::yes(Reason::FilesApplied, ""),
        // The files are in order, but they may be those of an earlier spec.
        None => Assessment::no(Reason::FilesPending, "the spec is not in force yet: the condition Ready says why"),
    };
    Some(condition(facts, "FilesApplied", assessment))
}

/// Mentions a trouble of values in the message of `Ready`, which is the only message that `kubectl get` shows.
fn values_note(facts: &Facts<'_>) -> String {
    let failed = values_ready(facts).filter(|condition| condition.status != "True");
    failed.map(|failed| format!(", but {} is false ({})", failed.type_, failed.reason)).unwrap_or_default()
}

/// Mentions the troubles between daemons in the message of `Ready`. Of a warning, it has only the first words.
fn with_link_troubles(facts: &Facts<'_>, mut ready: Assessment) -> Assessment {
    for (trouble, finding) in facts.link_troubles() {
        let note =
            if trouble == LinkTrouble::Partitioned { finding.to_string() } else { trouble.headline().to_owned() };
        ready.message = format!("{}; {note}", ready.message);
    }
    ready
}

/// Mentions a failed ConfigMap or a refused file in the message of `Ready`.
fn files_note(facts: &Facts<'_>) -> String {
    let failed = facts.files.status.config_maps.iter().find(|config_map| config_map.state == ConfigMapState::Failed);
    let refused = facts.files.status.files.iter().find(|file| file.state == FileState::Refused);
    match (failed, refused) {
        (Some(config_map), _) if config_map.trial().is_some() => {
            format!("; ConfigMap {} was rolled back", config_map.name)
        }
        (Some(config_map), _) => format!("; ConfigMap {} is not written", config_map.name),
        (None, Some(file)) => format!("; pods refuse {}", file.key),
        (None, None) => String::new(),
    }
}

/// Whether exactly the desired pods exist, up to date and ready.
fn are_all_pods_ready_and_updated(facts: &Facts<'_>) -> bool {
    let pods = facts.daemons.pods;
    let replicas = facts.daemons.replicas;
    // A mesh that was ready stays so while Kubernetes has yet to see a new partition.
    let is_at_rest = (pods.is_at_rest && pods.settled) || degradation::is_at_rest_since_ready(facts);
    let are_updated = is_at_rest && pods.updated == replicas && facts.daemons.gate.waiting.is_none();
    are_updated && pods.are_exactly_ready(replicas)
}

/// Reason and message while some daemons do not run the configuration that was written for them.
fn pending_config(facts: &Facts<'_>) -> Option<(Reason, String)> {
    let progress = facts.daemons.config_progress.as_ref().filter(|progress| !progress.is_complete())?;
    if let Some(failure) = &progress.failure {
        return Some((failure.reason, failure.message.clone()));
    }
    let running = format!("{} of {} daemons run the new configuration", progress.current, progress.total);
    if progress.unreachable.is_empty() {
        return Some((Reason::ConfigPending, running));
    }
    let names = progress.unreachable.iter().take(MAX_NAMES).map(String::as_str).collect::<Vec<_>>().join(", ");
    let message = format!(
        "{running}; the operator gets no response from port overlay-admin of {names}: check whether a NetworkPolicy blocks it"
    );
    Some((Reason::DaemonUnreachable, message))
}

fn ready_count(facts: &Facts<'_>) -> String {
    // A mesh that is scaled down has more pods for a while.
    format!("{} of {} daemons are ready", facts.daemons.pods.ready.min(facts.daemons.replicas), facts.daemons.replicas)
}

/// Mentions in the message of `Ready` that the mesh waits for its turn to get a new image.
fn upgrade_note(facts: &Facts<'_>) -> String {
    let waiting = facts.upgrade.as_ref().filter(|upgrade| upgrade.phase == UpgradePhase::Waiting);
    waiting.map(|upgrade| format!("; they get the image {} after other meshes", upgrade.image)).unwrap_or_default()
}

/// The message while the mesh starts, scales or restarts.
fn progress_message(facts: &Facts<'_>) -> String {
    let pods = facts.daemons.pods;
    let replicas = facts.daemons.replicas;
    if pods.existing > replicas {
        format!("{}, stopping {} more", ready_count(facts), pods.existing - replicas)
    } else if pods.updated < replicas {
        format!("{}, {} of {replicas} are updated", ready_count(facts), pods.updated)
    } else {
        ready_count(facts)
    }
}

/// Appends the diagnosed cause, and why the next daemon is not stopped.
///
/// The reason is that of the cause, or else `WaitingForMesh` if a stop is delayed, or else `general_reason`.
fn with_cause(facts: &Facts<'_>, general_reason: Reason, mut message: String) -> (Reason, String) {
    let mut reason = None;
    if let Some(cause) = &facts.daemons.cause {
        reason = Some(cause.reason);
        message = format!("{message}; {}", cause.message);
    }
    if let Some(waiting) = &facts.daemons.gate.waiting {
        reason = reason.or(Some(Reason::WaitingForMesh));
        message = format!("{message}; {waiting}");
    }
    (reason.unwrap_or(general_reason), message)
}
