//! Finds the Kubernetes events that a new [`FilesStatus`] causes. Performs no I/O.
//!
//! If fifty pods refuse a version one after the other, the message changes fifty times, but the user needs one event.
//! So events come from comparing states, versions and steps with the stored status. For the same reason, a new leader
//! repeats no event.

use kube::runtime::events::EventType;

use super::summary::FilesStatus;
use crate::api::{ConfigMapState, ConfigMapStatus, FileState, RolloutState, ways_on};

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
    /// newly fail.
    pub(crate) fn events_since(&self, previous: &Self) -> Vec<Event> {
        let mut events = Vec::new();
        for now in &self.config_maps {
            let before = previous.config_maps.iter().find(|before| before.target == now.target);
            if is_unwritable(now) && !before.is_some_and(is_unwritable) {
                events.push(Event::warning("ConfigMapNotWritten", now.problem()));
            }
            events.extend(before.and_then(|before| rollout_event(now, before)));
        }
        for now in self.files.iter().filter(|now| !previous.has_same_verdict(now)) {
            match now.state {
                FileState::Refused => events.push(Event::warning("FilesRefused", now.summary())),
                FileState::Pending if now.unhealthy > 0 => events.push(Event::warning("FilesUnhealthy", now.summary())),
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

fn rollout_event(config_map: &ConfigMapStatus, before: &ConfigMapStatus) -> Option<Event> {
    let now = config_map.rollout.as_ref()?;
    let before = before.rollout.as_ref()?;
    let note = |text: &str| format!("ConfigMap {}: {text}", config_map.name);
    let is_new_stage = now.state != before.state || now.candidate != before.candidate || now.step != before.step;
    let is_new_stable = before.stable.is_some() && now.stable != before.stable;
    match (now.state, &now.message) {
        (RolloutState::Observing, Some(text)) if is_new_stage => Some(Event::normal("RolloutStep", note(text))),
        (RolloutState::RolledBack, Some(text)) if is_new_stage => {
            Some(Event::warning("RolledBack", format!("{}. To go on, {}", note(text), ways_on())))
        }
        // A stable rollout has a message only if the previous stable version was lost.
        (RolloutState::Stable, Some(text)) if is_new_stable => Some(Event::warning("StableContentLost", note(text))),
        (RolloutState::Stable, None) if is_new_stable => {
            Some(Event::normal("RolledOut", note(&format!("{} is stable, and all pods get it", now.short_stable()))))
        }
        _ => None,
    }
}
