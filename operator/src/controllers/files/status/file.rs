//! Computes one item of `status.files`: how many pods have applied the value of a key. Performs no I/O.
//!
//! `overlay-operator wait` relies on one rule: if the status says that a version of a ConfigMap is written, the counts
//! of its keys are about that version.
//!
//! The *survey*, which reads the key and the pods' reports from the mesh, sees a write a little late. Just after an
//! edit, for example, it still shows that all pods have applied the key, but that is about the old version. So no
//! report counts until the survey shows the written version.
//!
//! A *doubt* is a reason why the key may not be applied, whatever the counts say: for example, the pods could not be
//! listed. A doubt keeps the key pending, and becomes its message.
//!
//! An application's *failure* on a version is remembered in `lastChange` until a pod disproves it: see `history`.
//! Otherwise, deleting the only pod after its crash would leave "0 of 0 pods", which looks like success.

use std::cmp::Reverse;

use k8s_openapi::jiff::Timestamp;
use overlay_client::TopicFilter;
use overlay_files::status::KeyStatus;

use super::history;
use super::pod_state::{CountedPod, Evidence, PodFileState};
use super::warnings::warnings;
use crate::api::{FileChange, FileFailure, FileState, FileStatus};
use crate::controllers::files::observed::Observed;
use crate::controllers::files::plan::{Plan, PlannedConfigMap};

/// The most pods that the status names for one key.
const MAX_NAMED_PODS: usize = 3;
pub(super) const NO_ANSWER: &str = "no daemon has answered the operator yet";

/// The value of a key, as far as the operator knows it.
enum KeyValue<'a> {
    /// The key has the right version.
    Present(&'a KeyStatus),
    /// The key has no value, for this reason.
    Absent(String),
    /// The key may not have the right version, for this reason.
    Unsure(String),
}

fn key_value<'a>(plan: &Plan, key: &TopicFilter, observed: &'a Observed) -> KeyValue<'a> {
    let Some(surveyed) = observed.keys.get(key) else { return KeyValue::Unsure(NO_ANSWER.to_owned()) };

    // If the operator has written the key from a ConfigMap, the survey must show exactly that write.
    let config_map = plan.config_maps.iter().find(|config_map| config_map.destination.covers(key));
    let written = config_map.and_then(|config_map| observed.sources.get(&config_map.destination)?.written.as_ref());
    if let (Some(PlannedConfigMap { name, .. }), Some(written)) = (config_map, written) {
        let Some(expected) = written.contents.get(key.as_str()) else {
            return KeyValue::Absent(format!("ConfigMap {name} has no entry for this key"));
        };
        if written.is_ahead_of(key, surveyed) {
            return KeyValue::Unsure(format!("ConfigMap {name} has only just been written"));
        }
        if surveyed.content.as_ref() != Some(expected) {
            let other =
                || format!("the key does not have the content of ConfigMap {name}: somebody else may have set it");
            return KeyValue::Unsure(surveyed.doubt.clone().unwrap_or_else(other));
        }
    }
    match (&surveyed.content, &surveyed.doubt) {
        (Some(_), _) => KeyValue::Present(surveyed),
        (None, Some(doubt)) => KeyValue::Unsure(doubt.clone()),
        (None, None) => KeyValue::Absent("the key has no value".to_owned()),
    }
}

/// The status of `key`. `previous` is its `lastChange` in the previous status.
pub(super) fn file_status(
    plan: &Plan,
    key: &TopicFilter,
    observed: &Observed,
    previous: Option<&FileChange>,
    now: Timestamp,
) -> FileStatus {
    // Only the first doubt is kept.
    let value = key_value(plan, key, observed);
    let is_absent = matches!(value, KeyValue::Absent(_));
    let (present, mut doubt) = match value {
        KeyValue::Present(surveyed) => (Some(surveyed), surveyed.doubt.clone()),
        KeyValue::Absent(reason) | KeyValue::Unsure(reason) => (None, Some(reason)),
    };
    let reports = present.map(|present| present.followers.as_slice()).unwrap_or_default();
    let last_change = history::last_change(previous, present);
    // `last_change` outlasts the value, but an absent key has no version to blame for a pod's health.
    let change = if is_absent { None } else { last_change.as_ref() };
    let rollout = observed.rollout_state(key);

    // Each application is judged by itself, because a version may suit one program and harm another.
    let mut pods = Vec::new();
    let mut failures = Vec::new();
    let mut is_needed = false;
    for application in &plan.applications {
        let Some(entry) = application.entry(key) else { continue };
        if is_absent && entry.optional {
            continue;
        }
        is_needed = true;
        let known_failure = last_change.as_ref().and_then(|change| change.failure_of(&application.name));
        let Some(listed) = observed.pods.get(&application.name) else {
            doubt.get_or_insert("the operator has not been able to list the pods yet".to_owned());
            // Without the pods, nothing can disprove the failure.
            failures.extend(known_failure.cloned());
            continue;
        };
        let counted = Evidence { plan, application, entry, pods: listed, reports, change, rollout, now }.count_pods();
        if let Some(failure) = history::failure_to_remember(&application.name, known_failure, &counted) {
            doubt = doubt.or_else(|| explain_past_failure(&failure, &counted));
            failures.push(failure);
        }
        pods.extend(counted);
    }

    let mut status = add_up(key, pods, doubt);
    // The key is absent, but optional for all applications, so there is nothing to wait for.
    if !is_needed {
        status.state = FileState::Applied;
    }
    status.content = observed.keys.get(key).and_then(|surveyed| surveyed.content).map(|content| content.to_string());
    status.last_change = last_change.map(|change| FileChange { failures, ..change });
    status.warnings = warnings(plan, key, observed);
    status
}

/// Explains a remembered failure that the counts would hide, because all present pods have applied the version.
fn explain_past_failure(failure: &FileFailure, pods: &[CountedPod]) -> Option<String> {
    if pods.iter().any(|pod| pod.state != PodFileState::Applied) {
        return None;
    }
    // Any pods here are of Jobs, whose health is not judged. Another pod would have disproved the failure.
    let exception = if pods.is_empty() { "" } else { " except for Jobs" };
    let FileFailure { application, message, .. } = failure;
    Some(format!("no pod of {application} runs any more{exception}, and the last news was: {message}"))
}

/// Computes the state and the counts. `doubt` says why the key may not be applied even if all these pods have it.
fn add_up(key: &TopicFilter, mut pods: Vec<CountedPod>, doubt: Option<String>) -> FileStatus {
    let count = |is_counted: fn(&CountedPod) -> bool| {
        i32::try_from(pods.iter().filter(|pod| is_counted(pod)).count()).unwrap_or(i32::MAX)
    };
    let total = count(|_| true);
    let applied = count(|pod| pod.state == PodFileState::Applied);
    // These programs are not notified of a version, so they could not have refused it.
    let unasked = count(|pod| pod.state == PodFileState::Applied && !pod.can_refuse);
    let refused = count(|pod| pod.state == PodFileState::Refused);
    // A release may bring files that only its new pods understand. So a pod that is being replaced fails no version.
    let unhealthy = count(|pod| pod.state == PodFileState::Unhealthy && !pod.is_being_replaced);
    let is_refused = count(|pod| pod.state == PodFileState::Refused && !pod.is_being_replaced) > 0;

    // A failure is certain, whatever else is in doubt.
    let message = if is_refused || unhealthy > 0 { None } else { doubt };
    let state = if is_refused {
        FileState::Refused
    } else if message.is_none() && applied == total {
        FileState::Applied
    } else {
        FileState::Pending
    };

    // Name the worst pods, and prefer those that will stay. With a message, the pods are not the cause.
    pods.sort_by_key(|pod| (pod.is_being_replaced, Reverse(pod.state)));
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
