//! Adds a rollout to the status of its ConfigMap. Performs no I/O.
//!
//! A pipeline may know nothing of rollouts, and only wait until its ConfigMap is `Written`. It must not go on while
//! only the canaries have the new version. So a version counts as written only once it is stable and the key has it.

use overlay_api::resource::{ConfigMapState, ConfigMapStatus, Rollout, RolloutState, RolloutStatus};
use overlay_files::rollout::{Decision, Outcome};
use overlay_files::short_name;

use crate::files::observed::ObservedRollout;

/// Returns the status of a ConfigMap with a rollout.
///
/// The key is written from the stable copy, and `of_copy` is the status of that write. Its `resource_version` is not
/// Kubernetes', but the `State::stamp` of the written state.
///
/// `observed` is the director's latest result, if it has one. It has no decision while the stable copy can't be read or
/// written. `previous` is this ConfigMap's item in the previous status.
pub(super) fn with_rollout(
    of_copy: ConfigMapStatus,
    settings: &Rollout,
    observed: Option<&ObservedRollout>,
    previous: Option<&ConfigMapStatus>,
) -> ConfigMapStatus {
    let observed = observed.cloned().unwrap_or_default();
    let rollout = match &observed.decision {
        Some(decision) => decided(decision, &observed, settings),
        None => undecided(previous.and_then(|previous| previous.rollout.clone()), settings),
    };

    // Failures come first: of the director, of the new version, and of the write. Then comes a running rollout, and
    // last the write of the stable version.
    let key_has_stable =
        observed.decision.is_some_and(|decision| of_copy.resource_version == Some(decision.state.stamp()));
    let (state, message) = if let Some(failure) = observed.failure {
        (ConfigMapState::Failed, Some(failure))
    } else if rollout.state == RolloutState::RolledBack {
        (ConfigMapState::Failed, rollout.message.clone())
    } else if of_copy.state == ConfigMapState::Failed {
        (ConfigMapState::Failed, of_copy.message)
    } else if rollout.candidate.is_some() {
        (ConfigMapState::Pending, rollout.message.clone())
    } else if key_has_stable || of_copy.state == ConfigMapState::Pending {
        (of_copy.state, of_copy.message)
    } else {
        // `of_copy` says `Written`, but that is still about the previous stable version.
        (ConfigMapState::Pending, Some("it has only just become stable".to_owned()))
    };
    // The status names the last version of the user's ConfigMap that counted as written.
    let resource_version = match state {
        ConfigMapState::Written => observed.resource_version,
        _ => previous.and_then(|previous| previous.resource_version.clone()),
    };
    ConfigMapStatus { state, message, resource_version, rollout: Some(rollout), ..of_copy }
}

/// The status of a rollout after this decision.
fn decided(
    Decision { state, outcome, .. }: &Decision,
    observed: &ObservedRollout,
    settings: &Rollout,
) -> RolloutStatus {
    let new_version = state.new_version().map(short_name).unwrap_or_default();
    // The policy lists only the steps with canaries. The last step, in which all pods get the version, adds one.
    let step = format!("step {} of {}", state.step().unwrap_or_default(), settings.policy().steps.len() + 1);
    let mut observe_seconds = None;
    let (phase, message) = match outcome {
        Outcome::Stable => (RolloutState::Stable, observed.warning.map(str::to_owned)),
        Outcome::Waiting(reason) => (RolloutState::Waiting, Some(format!("{step}: {new_version} waits: {reason}"))),
        // `time` is the whole duration of the step. `overlay-operator wait` extends its default timeout with it.
        Outcome::Observing { summary, time } => {
            observe_seconds = u32::try_from(time.as_secs()).ok();
            (RolloutState::Observing, Some(format!("{step}: {summary}")))
        }
        Outcome::RolledBack(reason) => {
            (RolloutState::RolledBack, Some(format!("{new_version} was rolled back: {reason}")))
        }
    };
    RolloutStatus {
        state: phase,
        resource_version: observed.resource_version.clone(),
        stable: Some(state.stable().to_string()),
        candidate: state.new_version().map(|content| content.to_string()),
        step: state.step().and_then(|step| u32::try_from(step).ok()),
        observe_seconds,
        message,
        settings: settings.clone(),
    }
}

/// The status of a rollout without a decision. It keeps a rollback and the stable version, which are needed to restore
/// a lost stable copy.
fn undecided(previous: Option<RolloutStatus>, settings: &Rollout) -> RolloutStatus {
    let settings = settings.clone();
    match previous {
        Some(previous) if previous.state == RolloutState::RolledBack => RolloutStatus { settings, ..previous },
        _ => RolloutStatus {
            state: RolloutState::Waiting,
            resource_version: None,
            stable: previous.and_then(|previous| previous.stable),
            candidate: None,
            step: None,
            observe_seconds: None,
            message: Some("the operator has not read the stable copy yet".to_owned()),
            settings,
        },
    }
}
