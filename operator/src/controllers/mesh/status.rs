//! The status of an OverlayNode: counts, values in force and conditions. Performs no I/O.
//!
//! Conditions follow the kstatus convention: `Reconciling` and `Stalled` are true while the spec is
//! not applied, `Stalled` if a person has to solve a problem first. `lastTransitionTime` changes
//! only with the condition's status, so that the same facts always result in the same status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use super::rolling::rollout::Rollout;
use super::trust::distributed::Distributed;
use super::values::ValueState;
use crate::api::{
    ConfigMapState, Effective, FileState, OverlayNodeStatus, SidecarStatus, TlsSource, TlsStatus, Upgrade,
    UpgradePhase, Versions,
};
use crate::controllers::dereference::PodCounts;
use crate::controllers::files::Census;
use crate::controllers::problem::{Problem, Reason, truncate};
use crate::daemon_admin::values::{self, Trouble};
use crate::k8s::foreign_text::clean_messages;

/// Longest message of a condition, in bytes. Errors of the API server can be much longer.
const MAX_MESSAGE: usize = 1_024;
/// Pods that a message names.
const MAX_NAMES: usize = 5;

/// What was built from the spec, whether or not it could be applied.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Built {
    /// The label selector of the pods.
    pub selector: String,
    /// The hash of the common configuration.
    pub config_hash: String,
    /// The hash of the common configuration and of every peers file.
    pub running_hash: String,
    /// Values in force.
    pub effective: Effective,
    /// Where the certificates come from.
    pub tls: TlsStatus,
    /// The sidecar of applications.
    pub sidecar: Option<SidecarStatus>,
}

/// A mesh whose objects were left alone on purpose.
#[derive(Clone, Debug, Default)]
pub(crate) struct Held {
    /// Whether `spec.paused` is the reason. Otherwise the mesh waits for its upgrade.
    pub is_paused: bool,
    /// The replicas of its StatefulSet, if it has one.
    pub replicas: Option<i32>,
    /// The sidecar that it had, with current counts.
    pub sidecar: Option<SidecarStatus>,
}

/// Everything that a status depends on.
pub(crate) struct Facts<'a> {
    /// The current status.
    pub previous: Option<&'a OverlayNodeStatus>,
    /// The generation of the spec that was reconciled.
    pub generation: Option<i64>,
    /// The daemons that should run.
    pub replicas: i32,
    /// The pods.
    pub pods: PodCounts,
    /// None if a problem prevented the build.
    pub built: Option<Built>,
    /// Set instead of `built` if the objects were left alone.
    pub held: Option<Held>,
    /// The change to a new default image.
    pub upgrade: Option<Upgrade>,
    /// When the shared certificate expires, if renewal went on without the spec being applied.
    pub renewed_until: Option<Time>,
    /// What prevents the spec from being applied.
    pub problem: Option<Problem>,
    /// What prevents certificates or tokens from being renewed.
    pub renewal_problem: Option<Problem>,
    /// None if the credentials could not be written.
    pub distributed: Option<Distributed>,
    /// Settings that are probably mistakes.
    pub warnings: Vec<String>,
    /// Why daemons are not ready, if known.
    pub cause: Option<Problem>,
    /// Why the next daemon is not stopped yet.
    pub waiting: Option<String>,
    /// Which daemons run their target configuration. None if the previous status confirms all.
    pub rollout: Option<Rollout>,
    /// None if no daemon can tell, so that the status goes on saying the same about values.
    pub values: Option<ValueState>,
    /// Which ConfigMaps the mesh has, and which pods have their files.
    pub census: Census,
    /// Warnings about the entries of `files` that are not applied.
    pub invalid_files: Vec<String>,
    /// The operator's Lease, as NAMESPACE/NAME.
    pub lease: Option<&'a str>,
    /// The current time.
    pub now: Timestamp,
}

/// The status that results from `facts`.
#[must_use]
pub(crate) fn status(facts: &Facts<'_>) -> OverlayNodeStatus {
    let mut status = facts.previous.cloned().unwrap_or_default();
    status.applied_generation = status.last_applied();
    let assessments = [
        ("Ready", ready(facts)),
        ("Reconciling", reconciling(facts)),
        ("Stalled", stalled(facts)),
        ("Degraded", degraded(facts)),
    ];
    let conditions = assessments.into_iter().map(|(kind, assessment)| condition(facts, kind, assessment));
    status.conditions = conditions.chain(trust_ready(facts)).chain(values_ready(facts)).collect();
    if let Some(values) = &facts.values {
        status.values = Some(values.status.clone());
    }
    status.config_maps.clone_from(&facts.census.config_maps);
    status.files.clone_from(&facts.census.files);
    status.observed_generation = facts.generation;
    status.oldest_daemon = facts.rollout.as_ref().and_then(|rollout| rollout.oldest).or(status.oldest_daemon);
    status.warnings.clone_from(&facts.warnings);
    status.warnings.extend_from_slice(&facts.invalid_files);
    if let Some(Distributed { trust, exported, .. }) = facts.distributed.clone() {
        status.trust = Some(trust);
        status.exported_secrets = exported.secrets.into_iter().collect();
        status.warnings.extend(exported.warnings);
    }
    status.replicas = facts.pods.existing;
    status.ready_replicas = facts.pods.ready;
    status.updated_replicas = facts.pods.updated;
    status.versions = Some(Versions::current());
    status.upgrade.clone_from(&facts.upgrade);
    if let Some(held) = &facts.held {
        status.sidecar.clone_from(&held.sidecar);
    }
    if let (Some(tls), Some(time)) = (&mut status.tls, &facts.renewed_until) {
        tls.not_after = Some(time.clone());
    }
    if let Some(built) = &facts.built {
        status.selector = Some(built.selector.clone());
        status.effective = Some(built.effective.clone());
        // Hashes and certificate describe what runs, so they change only if the spec is applied.
        if facts.problem.is_none() {
            status.applied_generation = facts.generation;
            status.config_hash = Some(built.config_hash.clone());
            // Cleared during a rollout: some daemons run the previous configuration, others not.
            status.running_hash = pending_rollout(facts).is_none().then(|| built.running_hash.clone());
            status.tls = Some(built.tls.clone());
            status.sidecar = built.sidecar.clone();
        }
    }
    let files_applied = files_applied(facts, status.applied_generation);
    status.operator_lease = facts.lease.filter(|_| files_applied.is_some()).map(str::to_owned);
    status.conditions.extend(files_applied);
    clean_messages(&mut status);
    status
}

/// The reason and message of `Ready`, if its reason or the generation has changed. A new OverlayNode that makes
/// progress returns None.
#[must_use]
pub(crate) fn transition(facts: &Facts<'_>) -> Option<(Reason, String)> {
    let Assessment { reason, message, .. } = ready(facts);
    let is_same = match find(facts.previous, "Ready") {
        Some(previous) => previous.reason == reason.as_str() && previous.observed_generation == facts.generation,
        None => !reason.is_warning(),
    };
    (!is_same).then_some((reason, message))
}

/// The troubles of values that the previous status doesn't have.
#[must_use]
pub(crate) fn new_troubles(facts: &Facts<'_>) -> Vec<Trouble> {
    let said = find(facts.previous, values::CONDITION).map_or("", |condition| &condition.message);
    let troubles = facts.values.iter().flat_map(|values| &values.troubles);
    troubles.filter(|trouble| !said.contains(&trouble.effect())).copied().collect()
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

fn find<'a>(status: Option<&'a OverlayNodeStatus>, kind: &str) -> Option<&'a Condition> {
    status?.condition(kind)
}

/// The API server stores times without fractions. With them, the status would always differ from
/// the stored one.
#[must_use]
pub(crate) fn whole_seconds(time: Timestamp) -> Time {
    Time(Timestamp::from_second(time.as_second()).unwrap_or(time))
}

fn ready(facts: &Facts<'_>) -> Assessment {
    if let Some(problem) = &facts.problem {
        Assessment::no(problem.reason, problem.message.clone())
    } else if let Some(held) = facts.held.as_ref().filter(|held| held.is_paused) {
        let message = format!("{}; no change is applied until you remove spec.paused", ready_count(facts));
        let (reason, message) = with_cause(facts, Reason::Paused, message);
        Assessment { is_true: held.replicas.is_some() && facts.pods.ready >= facts.replicas, reason, message }
    } else if is_complete(facts) {
        match pending_rollout(facts) {
            _ if facts.replicas == 0 => Assessment::yes(Reason::ScaledToZero, "spec.replicas is 0"),
            Some((reason, message)) => Assessment::no(reason, message),
            None => {
                let parts = [ready_count(facts), values_note(facts), files_note(facts), upgrade_note(facts)];
                Assessment::yes(Reason::AllReady, parts.concat())
            }
        }
    } else if has_lost_daemons(facts) {
        let (reason, message) = with_cause(facts, Reason::DaemonsNotReady, ready_count(facts));
        Assessment::no(reason, message)
    } else {
        let (reason, message) = with_cause(facts, Reason::Progressing, progress(facts));
        Assessment::no(reason, message)
    }
}

fn reconciling(facts: &Facts<'_>) -> Assessment {
    match &facts.problem {
        Some(problem) if problem.reason.is_stall() => Assessment::no(problem.reason, ""),
        Some(problem) => Assessment::yes(problem.reason, problem.message.clone()),
        None if facts.held.as_ref().is_some_and(|held| held.is_paused) => Assessment::no(Reason::Paused, ""),
        None if is_complete(facts) => match pending_rollout(facts) {
            Some((reason, message)) => Assessment::yes(reason, message),
            None => Assessment::no(Reason::UpToDate, ""),
        },
        None if has_lost_daemons(facts) => Assessment::no(Reason::UpToDate, ""),
        None => {
            let (reason, message) = with_cause(facts, Reason::Progressing, progress(facts));
            Assessment::yes(reason, message)
        }
    }
}

fn stalled(facts: &Facts<'_>) -> Assessment {
    match &facts.problem {
        Some(problem) if problem.reason.is_stall() => Assessment::yes(problem.reason, problem.message.clone()),
        _ => Assessment::no(Reason::NotStalled, ""),
    }
}

fn degraded(facts: &Facts<'_>) -> Assessment {
    if has_lost_daemons(facts) {
        let (reason, message) = with_cause(facts, Reason::DaemonsNotReady, ready_count(facts));
        Assessment::yes(reason, message)
    } else if let Some(problem) = &facts.problem {
        Assessment::no(problem.reason, "")
    } else if is_complete(facts) {
        Assessment::no(if facts.replicas == 0 { Reason::ScaledToZero } else { Reason::AllReady }, "")
    } else {
        Assessment::no(Reason::Progressing, "")
    }
}

fn trust_ready(facts: &Facts<'_>) -> Option<Condition> {
    const KIND: &str = "TrustReady";
    let assessment = match (&facts.problem, &facts.renewal_problem, &facts.built) {
        (Some(problem), ..) | (_, Some(problem), _) if problem.reason.is_about_trust() => {
            Assessment::no(problem.reason, problem.message.clone())
        }
        (_, Some(problem), _) => {
            let message =
                format!("certificates or tokens are not renewed, and expire within a day: {}", problem.message);
            Assessment::no(Reason::RenewalFailed, message)
        }
        (None, None, Some(built)) => {
            let secret = built.tls.secret_name.as_deref().unwrap_or_default();
            let message = match built.tls.source {
                TlsSource::PodCertificate => "each pod requests its own certificate; the tokens are valid".to_owned(),
                TlsSource::SelfManaged => format!("the certificate in Secret {secret} and the tokens are valid"),
            };
            Assessment::yes(Reason::Issued, message)
        }
        // Other problems do not affect trust, once there are credentials.
        _ => {
            facts.previous?.tls.as_ref()?;
            Assessment::yes(Reason::Issued, "certificates and tokens are renewed, although the spec is not applied")
        }
    };
    Some(condition(facts, KIND, assessment))
}

/// Values don't affect `Ready`: a source may wait for that before it fills its prefix.
fn values_ready(facts: &Facts<'_>) -> Option<Condition> {
    let Some(ValueState { troubles, .. }) = &facts.values else {
        return find(facts.previous, values::CONDITION).cloned();
    };
    let texts: Vec<String> = troubles.iter().map(Trouble::to_string).collect();
    let assessment = match troubles.first() {
        Some(first) => Assessment::no(Reason::Values(*first), texts.join("; ")),
        None => Assessment::yes(Reason::Available, ""),
    };
    Some(condition(facts, values::CONDITION, assessment))
}

/// Files don't affect `Ready` either. A mesh without ConfigMaps and files lacks the condition.
fn files_applied(facts: &Facts<'_>, applied_generation: Option<i64>) -> Option<Condition> {
    if facts.census == Census::default() && facts.invalid_files.is_empty() {
        return None;
    }
    let is_paused = facts.held.as_ref().is_some_and(|held| held.is_paused);
    let problem = match facts.invalid_files.first() {
        Some(warning) if !is_paused => Some(Problem::invalid_spec(warning)),
        _ => facts.census.problem(),
    };
    let assessment = match problem {
        Some(problem) => Assessment::no(problem.reason, problem.message),
        None if is_paused || applied_generation == facts.generation => Assessment::yes(Reason::FilesApplied, ""),
        None => Assessment::no(Reason::FilesPending, "the spec is not in force yet: the condition Ready says why"),
    };
    Some(condition(facts, "FilesApplied", assessment))
}

/// `kubectl get` shows only the message of `Ready`.
fn values_note(facts: &Facts<'_>) -> String {
    let failed = values_ready(facts).filter(|condition| condition.status != "True");
    failed.map(|failed| format!(", but {} is false ({})", failed.type_, failed.reason)).unwrap_or_default()
}

fn files_note(Facts { census, .. }: &Facts<'_>) -> String {
    let failed = census.config_maps.iter().find(|config_map| config_map.state == ConfigMapState::Failed);
    let refused = census.files.iter().find(|file| file.state == FileState::Refused);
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
fn is_complete(facts: &Facts<'_>) -> bool {
    let pods = facts.pods;
    let replicas = facts.replicas;
    let are_updated = pods.settled && pods.updated == replicas && facts.waiting.is_none();
    are_updated && pods.ready == replicas && pods.existing == replicas
}

/// Whether daemons are missing that were ready before, with the same spec and without a rolling
/// update.
fn has_lost_daemons(facts: &Facts<'_>) -> bool {
    let was_true = |kind| {
        find(facts.previous, kind).is_some_and(|c| c.status == "True" && c.observed_generation == facts.generation)
    };
    facts.pods.settled && facts.pods.ready < facts.replicas && (was_true("Ready") || was_true("Degraded"))
}

/// Reason and message while some daemons do not run their target configuration.
fn pending_rollout(facts: &Facts<'_>) -> Option<(Reason, String)> {
    let rollout = facts.rollout.as_ref().filter(|rollout| !rollout.is_complete())?;
    if rollout.is_for_other_release {
        return Some((Reason::ConfigPending, "writing the configuration for the release of the daemons".to_owned()));
    }
    let running = format!("{} of {} daemons run the new configuration", rollout.current, rollout.total);
    if rollout.unreachable.is_empty() {
        return Some((Reason::ConfigPending, running));
    }
    let names = rollout.unreachable.iter().take(MAX_NAMES).map(String::as_str).collect::<Vec<_>>().join(", ");
    let message = format!(
        "{running}; the operator gets no response from port overlay-admin of {names}: check whether a NetworkPolicy blocks it"
    );
    Some((Reason::DaemonUnreachable, message))
}

fn ready_count(facts: &Facts<'_>) -> String {
    // A mesh that is scaled down has more pods for a while.
    format!("{} of {} daemons are ready", facts.pods.ready.min(facts.replicas), facts.replicas)
}

fn upgrade_note(facts: &Facts<'_>) -> String {
    let waiting = facts.upgrade.as_ref().filter(|upgrade| upgrade.phase == UpgradePhase::Waiting);
    waiting.map(|upgrade| format!("; they get the image {} after other meshes", upgrade.image)).unwrap_or_default()
}

fn progress(facts: &Facts<'_>) -> String {
    let pods = facts.pods;
    let replicas = facts.replicas;
    if pods.existing > replicas {
        format!("{}, stopping {} more", ready_count(facts), pods.existing - replicas)
    } else if pods.updated < replicas {
        format!("{}, {} of {replicas} are updated", ready_count(facts), pods.updated)
    } else {
        ready_count(facts)
    }
}

/// Adds the diagnosed cause and what the gate waits for, and uses the reason of the first of these.
fn with_cause(facts: &Facts<'_>, reason: Reason, message: String) -> (Reason, String) {
    let waiting = facts.waiting.as_ref().map(|text| (Reason::WaitingForMesh, text));
    let details: Vec<_> = facts.cause.iter().map(|cause| (cause.reason, &cause.message)).chain(waiting).collect();
    let reason = details.first().map_or(reason, |(reason, _)| *reason);
    (reason, details.iter().fold(message, |message, (_, detail)| format!("{message}; {detail}")))
}

#[cfg(test)]
mod tests;
