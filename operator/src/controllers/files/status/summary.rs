//! Turns what a link has seen into `status.configMaps` and `status.files`. Performs no I/O.
//!
//! `overlay-operator wait` relies on one rule: if the status says that a version of a ConfigMap is written, the counts of its
//! keys are about that version. The survey hears of a write a little later than the source does, and until then no pod counts.

use std::cmp::Reverse;

use k8s_openapi::jiff::Timestamp;
use overlay_client::TopicFilter;
use overlay_files::status::KeyStatus;

use super::history;
use super::pod_state::{CountedPod, Evidence, Standing};
use super::rollout::with_rollout;
use super::warnings::warnings;
use crate::api::{
    ConfigMapState, ConfigMapStatus, FileChange, FileFailure, FileState, FileStatus, OverlayNodeStatus, RolloutStatus,
};
use crate::controllers::files::observed::Observed;
use crate::controllers::files::plan::{Plan, PlannedConfigMap};

/// The status names so many pods for each key.
const MAX_NAMED_PODS: usize = 3;
const NO_ANSWER: &str = "no daemon has answered the operator yet";

/// What the status says about ConfigMaps and files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Census {
    pub config_maps: Vec<ConfigMapStatus>,
    pub files: Vec<FileStatus>,
}

impl Census {
    pub(crate) fn take(plan: &Plan, observed: &Observed, previous: &Self, now: Timestamp) -> Self {
        let config_maps = plan.config_maps.iter().map(|config_map| {
            let status = config_map_status(config_map, observed);
            let Some(settings) = &config_map.rollout else { return status };
            with_rollout(status, settings, observed.rollouts.get(&config_map.target), previous.config_map(config_map))
        });
        let files = plan.followed_keys().into_iter().map(|key| {
            let last_change = previous.file(key).and_then(|file| file.last_change.as_ref());
            file_status(plan, key, observed, last_change, now)
        });
        Self { config_maps: config_maps.collect(), files: files.collect() }
    }

    pub(crate) fn file(&self, key: &TopicFilter) -> Option<&FileStatus> {
        self.files.iter().find(|file| file.key == *key)
    }

    fn config_map(&self, planned: &PlannedConfigMap) -> Option<&ConfigMapStatus> {
        self.config_maps.iter().find(|status| status.name == planned.name && status.target == planned.target)
    }

    pub(crate) fn rollout(&self, planned: &PlannedConfigMap) -> Option<&RolloutStatus> {
        self.config_map(planned)?.rollout.as_ref()
    }

    /// The census that a status has.
    pub(crate) fn of(status: Option<&OverlayNodeStatus>) -> Self {
        let copy =
            |status: &OverlayNodeStatus| Self { config_maps: status.config_maps.clone(), files: status.files.clone() };
        status.map(copy).unwrap_or_default()
    }

    /// The census of a plan whose link can't tell anything, for this reason.
    pub(crate) fn unknown(plan: &Plan, previous: &Self, reason: &str) -> Self {
        // Without pods, the time does not matter.
        let mut census = Self::take(plan, &Observed::default(), previous, Timestamp::UNIX_EPOCH);
        for config_map in census.config_maps.iter_mut().filter(|config_map| config_map.trial().is_none()) {
            config_map.message = Some(reason.to_owned());
        }
        for file in &mut census.files {
            file.message = Some(reason.to_owned());
        }
        census
    }

    /// Whether it has the same state for the same content of that key. Of the counts, it matters only whether there are pods,
    /// and whether a pending key has unhealthy ones.
    pub(crate) fn has_same_verdict(&self, other: &FileStatus) -> bool {
        let Some(own) = self.file(&other.key) else { return false };
        let verdict =
            |file: &FileStatus| (file.state, file.pods == 0, file.state == FileState::Pending && file.unhealthy > 0);
        own.content == other.content && verdict(own) == verdict(other)
    }
}

fn config_map_status(config_map: &PlannedConfigMap, observed: &Observed) -> ConfigMapStatus {
    let source = observed.sources.get(&config_map.target).cloned().unwrap_or_default();
    let (state, message) = match (source.failure, source.doubt) {
        (Some(failure), _) => (ConfigMapState::Failed, Some(failure)),
        (None, Some(doubt)) => (ConfigMapState::Pending, Some(doubt)),
        (None, None) if source.written.is_some() => (ConfigMapState::Written, None),
        (None, None) => (ConfigMapState::Pending, Some(NO_ANSWER.to_owned())),
    };
    ConfigMapStatus {
        name: config_map.name.clone(),
        target: config_map.target.clone(),
        state,
        resource_version: source.written.map(|written| written.resource_version),
        message,
        rollout: None,
    }
}

/// What the mesh is known to have for a followed key.
enum Content<'a> {
    /// It has the right content.
    Present(&'a KeyStatus),
    /// It has none, for this reason.
    Absent(String),
    /// It may not have the right content, for this reason.
    Unsure(String),
}

fn content<'a>(plan: &Plan, key: &TopicFilter, observed: &'a Observed) -> Content<'a> {
    let Some(surveyed) = observed.keys.get(key) else { return Content::Unsure(NO_ANSWER.to_owned()) };
    let config_map = plan.config_maps.iter().find(|config_map| config_map.target.covers(key));
    let written = config_map.and_then(|config_map| observed.sources.get(&config_map.target)?.written.as_ref());
    if let (Some(PlannedConfigMap { name, .. }), Some(written)) = (config_map, written) {
        let Some(expected) = written.contents.get(key.as_str()) else {
            return Content::Absent(format!("ConfigMap {name} has no entry for this key"));
        };
        if written.is_ahead_of(key, surveyed) {
            return Content::Unsure(format!("ConfigMap {name} has only just been written"));
        }
        if surveyed.content.as_ref() != Some(expected) {
            let other =
                || format!("the key does not have the content of ConfigMap {name}: somebody else may have set it");
            return Content::Unsure(surveyed.doubt.clone().unwrap_or_else(other));
        }
    }
    match (&surveyed.content, &surveyed.doubt) {
        (Some(_), _) => Content::Present(surveyed),
        (None, Some(doubt)) => Content::Unsure(doubt.clone()),
        (None, None) => Content::Absent("the key has no value".to_owned()),
    }
}

fn file_status(
    plan: &Plan,
    key: &TopicFilter,
    observed: &Observed,
    previous: Option<&FileChange>,
    now: Timestamp,
) -> FileStatus {
    let content = content(plan, key, observed);
    let is_absent = matches!(content, Content::Absent(_));
    let (present, mut message) = match content {
        Content::Present(surveyed) => (Some(surveyed), surveyed.doubt.clone()),
        Content::Absent(reason) | Content::Unsure(reason) => (None, Some(reason)),
    };
    let reports = present.map_or(&[][..], |present| &present.followers);
    let last_change = history::last_change(previous, present);
    let change = last_change.as_ref().filter(|_| !is_absent);
    let rollout = observed.rollouts.get(key).and_then(|news| news.decision.as_ref());

    let mut pods = Vec::new();
    let mut failures = Vec::new();
    let mut is_needed = false;
    for application in &plan.applications {
        let Some(entry) = application.entries.iter().find(|entry| entry.key == *key) else { continue };
        if is_absent && entry.optional {
            continue;
        }
        is_needed = true;
        let name = &application.name;
        let listed = observed.pods.get(name);
        let evidence = listed.map(|pods| Evidence { plan, application, entry, pods, reports, change, rollout, now });
        let counted = evidence.map(|evidence| evidence.count_pods()).unwrap_or_default();
        let known = last_change.as_ref().and_then(|change| change.failure_of(name));
        let failure = history::failure(name, known, &counted);
        // This holds also if there is no pod.
        let has_no_objection = counted.iter().all(|pod| pod.standing == Standing::Applied);
        if listed.is_none() {
            message.get_or_insert("the operator has not been able to list the pods yet".to_owned());
        } else if let Some(FileFailure { message: news, .. }) = failure.as_ref().filter(|_| has_no_objection) {
            let exception = if counted.is_empty() { "" } else { " except for Jobs" };
            message.get_or_insert(format!("no pod of {name} runs any more{exception}, and the last news was: {news}"));
        }
        failures.extend(failure);
        pods.extend(counted);
    }

    let mut status = add_up(key, pods, message);
    if !is_needed {
        status.state = FileState::Applied;
    }
    status.content = observed.keys.get(key).and_then(|surveyed| surveyed.content).map(|content| content.to_string());
    status.last_change = last_change.map(|change| FileChange { failures, ..change });
    status.warnings = warnings(plan, key, observed);
    status
}

/// The state and the counts. `doubt` says why the key may not be applied even if all these pods have it.
fn add_up(key: &TopicFilter, mut pods: Vec<CountedPod>, doubt: Option<String>) -> FileStatus {
    let count = |is_counted: fn(&CountedPod) -> bool| {
        i32::try_from(pods.iter().filter(|pod| is_counted(pod)).count()).unwrap_or(i32::MAX)
    };
    let total = count(|_| true);
    let applied = count(|pod| pod.standing == Standing::Applied);
    let unasked = count(|pod| pod.standing == Standing::Applied && !pod.is_asked);
    let refused = count(|pod| pod.standing == Standing::Refused);
    // A release may bring a content that only its own pods understand. Those decide.
    let unhealthy = count(|pod| pod.standing == Standing::Unhealthy && !pod.is_being_replaced);
    let is_refused = count(|pod| pod.standing == Standing::Refused && !pod.is_being_replaced) > 0;

    // A failure is certain, whatever else is in doubt.
    let message = doubt.filter(|_| !is_refused && unhealthy == 0);
    let state = if is_refused {
        FileState::Refused
    } else if message.is_none() && applied == total {
        FileState::Applied
    } else {
        FileState::Pending
    };
    pods.sort_by_key(|pod| (pod.is_being_replaced, Reverse(pod.standing)));
    let named = if message.is_none() { MAX_NAMED_PODS } else { 0 };
    let behind = pods.into_iter().filter_map(|pod| pod.behind).take(named).collect();
    FileStatus {
        key: key.clone(),
        content: None,
        state,
        pods: total,
        applied,
        refused,
        unhealthy,
        unasked,
        message,
        behind,
        warnings: Vec::new(),
        last_change: None,
    }
}

#[cfg(test)]
mod tests;
