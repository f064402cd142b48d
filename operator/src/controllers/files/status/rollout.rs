//! Adds a rollout to the status of its ConfigMap. Performs no I/O.
//!
//! A version of the ConfigMap counts as written only once it is stable and the key has it. So pipelines that know nothing of
//! rollouts wait for their end.

use overlay_files::rollout::{Decision, Progress};
use overlay_files::short_name;

use crate::api::{ConfigMapState, ConfigMapStatus, Rollout, RolloutState, RolloutStatus};
use crate::controllers::files::observed::ObservedRollout;

/// `of_copy` says how the writing of the stable copy to the key goes.
pub(crate) fn with_rollout(
    of_copy: ConfigMapStatus,
    settings: &Rollout,
    news: Option<&ObservedRollout>,
    previous: Option<&ConfigMapStatus>,
) -> ConfigMapStatus {
    let news = news.cloned().unwrap_or_default();
    let rollout = match &news.decision {
        Some(decision) => decided(decision, &news, settings),
        None => undecided(previous.and_then(|previous| previous.rollout.clone()), settings),
    };
    let has_key = news.decision.is_some_and(|decision| of_copy.resource_version == Some(decision.state.stamp()));
    let (state, message) = match (news.failure, rollout.state) {
        (Some(failure), _) => (ConfigMapState::Failed, Some(failure)),
        (None, RolloutState::RolledBack) => (ConfigMapState::Failed, rollout.message.clone()),
        _ if of_copy.state == ConfigMapState::Failed => (of_copy.state, of_copy.message),
        _ if rollout.candidate.is_some() => (ConfigMapState::Pending, rollout.message.clone()),
        _ if has_key || of_copy.state == ConfigMapState::Pending => (of_copy.state, of_copy.message),
        _ => (ConfigMapState::Pending, Some("it has only just become stable".to_owned())),
    };
    let resource_version = match state {
        ConfigMapState::Written => news.resource_version,
        _ => previous.and_then(|previous| previous.resource_version.clone()),
    };
    ConfigMapStatus { state, message, resource_version, rollout: Some(rollout), ..of_copy }
}

fn decided(Decision { state, progress, .. }: &Decision, news: &ObservedRollout, settings: &Rollout) -> RolloutStatus {
    let candidate = state.candidate().map(short_name).unwrap_or_default();
    let step = format!("step {} of {}", state.step().unwrap_or_default(), settings.policy().steps.len() + 1);
    let mut observe_seconds = None;
    let (phase, message) = match progress {
        Progress::Stable => (RolloutState::Stable, news.warning.map(str::to_owned)),
        Progress::Waiting(reason) => (RolloutState::Waiting, Some(format!("{step}: {candidate} waits: {reason}"))),
        Progress::Observing { summary, time } => {
            observe_seconds = u32::try_from(time.as_secs()).ok();
            (RolloutState::Observing, Some(format!("{step}: {summary}")))
        }
        Progress::RolledBack(reason) => {
            (RolloutState::RolledBack, Some(format!("{candidate} was rolled back: {reason}")))
        }
    };
    RolloutStatus {
        state: phase,
        resource_version: news.resource_version.clone(),
        stable: Some(state.stable().to_string()),
        candidate: state.candidate().map(|content| content.to_string()),
        step: state.step().and_then(|step| u32::try_from(step).ok()),
        observe_seconds,
        message,
        settings: settings.clone(),
    }
}

/// A failure and the name of the stable content stay in the status until the director knows better.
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
