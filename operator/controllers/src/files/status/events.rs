//! Finds the Kubernetes events that a new [`FilesStatus`] causes. Performs no I/O.
//!
//! If fifty pods refuse a version one after the other, the message changes fifty times, but the user needs one event.
//! So events come from comparing states, versions and steps with the stored status. For the same reason, a new leader
//! repeats no event.

use kube::runtime::events::EventType;
use overlay_api::resource::{ConfigMapState, ConfigMapStatus, FileState, RolloutState, ways_on};

use super::summary::FilesStatus;

/// An event to publish on the OverlayNode.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub type_: EventType,
    pub reason: &'static str,
    pub note: String,
}

impl Event {
    fn normal(reason: &'static str, note: String) -> Self {
        Self { type_: EventType::Normal, reason, note }
    }

    fn warning(reason: &'static str, note: String) -> Self {
        Self { type_: EventType::Warning, reason, note }
    }
}

impl FilesStatus {
    /// The events for ConfigMaps that have begun to fail, for the steps of rollouts, and for versions on which pods
    /// newly fail. A reconciliation calls this with the status that is stored in the OverlayNode as `previous`.
    pub(crate) fn events_since(&self, previous: &Self) -> Vec<Event> {
        let mut events = Vec::new();
        for current in &self.config_maps {
            let before = previous.config_maps.iter().find(|before| before.target == current.target);
            if is_unwritable(current) && !before.is_some_and(is_unwritable) {
                events.push(Event::warning("ConfigMapNotWritten", current.problem()));
            }
            events.extend(before.and_then(|before| rollout_event(current, before)));
        }
        for current in self.files.iter().filter(|current| !previous.has_same_verdict(current)) {
            match current.state {
                FileState::Refused => events.push(Event::warning("FilesRefused", current.summary())),
                FileState::Pending if current.unhealthy > 0 => {
                    events.push(Event::warning("FilesUnhealthy", current.summary()))
                }
                FileState::Pending | FileState::Applied => {}
            }
        }
        events
    }
}

/// Whether the ConfigMap has failed for another reason than a rollback, which has its own event.
fn is_unwritable(config_map: &ConfigMapStatus) -> bool {
    config_map.state == ConfigMapState::Failed && config_map.trial().is_none()
}

/// The event for a rollout that has begun a step, was rolled back, or has a new stable version. None unless both
/// statuses have a rollout.
fn rollout_event(config_map: &ConfigMapStatus, before: &ConfigMapStatus) -> Option<Event> {
    let current = config_map.rollout.as_ref()?;
    let before = before.rollout.as_ref()?;
    let note = |text: &str| format!("ConfigMap {}: {text}", config_map.name);
    let is_new_stage =
        current.state != before.state || current.candidate != before.candidate || current.step != before.step;
    // The first stable version is the ConfigMap as it already was, so nothing was rolled out.
    let is_new_stable = before.stable.is_some() && current.stable != before.stable;
    match (current.state, &current.message) {
        (RolloutState::Observing, Some(text)) if is_new_stage => Some(Event::normal("RolloutStep", note(text))),
        (RolloutState::RolledBack, Some(text)) if is_new_stage => {
            Some(Event::warning("RolledBack", format!("{}. To go on, {}", note(text), ways_on())))
        }
        // A stable rollout has a message only if the previous stable version was lost.
        (RolloutState::Stable, Some(text)) if is_new_stable => Some(Event::warning("StableContentLost", note(text))),
        (RolloutState::Stable, None) if is_new_stable => Some(Event::normal(
            "RolledOut",
            note(&format!("{} is stable, and all pods get it", current.short_stable())),
        )),
        // The rollout is unchanged, or is `Waiting`, which has no event.
        _ => None,
    }
}
