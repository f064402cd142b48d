//! Turns what a link has seen into `status.configMaps` and `status.files`. Performs no I/O.
//!
//! `overlay-operator wait` relies on one rule: if the status says that a version of a ConfigMap is written, the counts of its
//! keys are about that version. The survey hears of a write a little later than the source does, and until then no pod counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use overlay_client::TopicFilter;
use overlay_files::follower_name;
use overlay_files::status::{FollowerState, FollowerStatus};

use super::observed::{Observed, Pods};
use super::plan::{Plan, PlannedApplication, PlannedConfigMap};
use crate::api::{ConfigMapState, ConfigMapStatus, FileEntry, FileState, FileStatus, OverlayNodeStatus, PodBehind};
use crate::build::{labels, names};

/// The status names so many pods for each key.
const MAX_NAMED_PODS: usize = 3;
const NO_ANSWER: &str = "no daemon has answered the operator yet";

/// What the status says about ConfigMaps and files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::reconcile) struct Census {
    pub config_maps: Vec<ConfigMapStatus>,
    pub files: Vec<FileStatus>,
}

/// Something that causes an event.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::reconcile) struct Failure {
    pub reason: &'static str,
    pub note: String,
}

impl Census {
    pub(super) fn take(plan: &Plan, observed: &Observed) -> Self {
        let config_maps = plan.config_maps.iter().map(|config_map| config_map_status(config_map, observed));
        let files = plan.followed_keys().into_iter().map(|key| file_status(plan, key, observed));
        Self { config_maps: config_maps.collect(), files: files.collect() }
    }

    /// The census that a status has.
    pub(in crate::reconcile) fn of(status: Option<&OverlayNodeStatus>) -> Self {
        let copy =
            |status: &OverlayNodeStatus| Self { config_maps: status.config_maps.clone(), files: status.files.clone() };
        status.map(copy).unwrap_or_default()
    }

    /// The census of a plan whose link can't tell anything, for this reason.
    pub(super) fn unknown(plan: &Plan, reason: &str) -> Self {
        let mut census = Self::take(plan, &Observed::default());
        for config_map in &mut census.config_maps {
            config_map.message = Some(reason.to_owned());
        }
        for file in &mut census.files {
            file.message = Some(reason.to_owned());
        }
        census
    }

    /// The ConfigMaps that have begun to fail since `previous`, and the contents that are newly refused.
    pub(in crate::reconcile) fn new_failures(&self, previous: &Self) -> Vec<Failure> {
        let mut failures = Vec::new();
        for now in self.config_maps.iter().filter(|now| now.state == ConfigMapState::Failed) {
            if !previous.config_maps.iter().any(|before| before.target == now.target && before.state == now.state) {
                failures.push(Failure { reason: "ConfigMapNotWritten", note: now.problem() });
            }
        }
        for now in self.files.iter().filter(|now| now.state == FileState::Refused) {
            if !previous.has_same_verdict(now) {
                failures.push(Failure { reason: "FilesRefused", note: now.summary() });
            }
        }
        failures
    }

    /// Whether it has the same state for the same content of that key. Of the counts, it matters only whether there are pods.
    pub(super) fn has_same_verdict(&self, other: &FileStatus) -> bool {
        let Some(own) = self.files.iter().find(|own| own.key == other.key) else { return false };
        own.content == other.content && own.state == other.state && (own.pods == 0) == (other.pods == 0)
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
    }
}

/// What the mesh is known to have for a followed key.
enum Content<'a> {
    /// It has the right content, and these are the reports on it.
    Present(&'a [FollowerStatus]),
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
        if surveyed.version.is_some() && surveyed.version.as_ref() == written.replaced.get(key) {
            return Content::Unsure(format!("ConfigMap {name} has only just been written"));
        }
        if surveyed.content.as_ref() != Some(expected) {
            let other =
                || format!("the key does not have the content of ConfigMap {name}: somebody else may have set it");
            return Content::Unsure(surveyed.doubt.clone().unwrap_or_else(other));
        }
    }
    match (&surveyed.content, &surveyed.doubt) {
        (Some(_), _) => Content::Present(&surveyed.followers),
        (None, Some(doubt)) => Content::Unsure(doubt.clone()),
        (None, None) => Content::Absent("the key has no value".to_owned()),
    }
}

fn file_status(plan: &Plan, key: &TopicFilter, observed: &Observed) -> FileStatus {
    let surveyed = observed.keys.get(key);
    let content = content(plan, key, observed);
    let (reports, mut message) = match &content {
        Content::Present(reports) => (*reports, surveyed.and_then(|surveyed| surveyed.doubt.clone())),
        Content::Absent(reason) | Content::Unsure(reason) => (&[][..], Some(reason.clone())),
    };
    let is_absent = matches!(content, Content::Absent(_));

    let mut pods = Vec::new();
    let mut is_needed = false;
    for application in &plan.applications {
        let Some(entry) = application.entries.iter().find(|entry| entry.key == *key) else { continue };
        if is_absent && entry.optional {
            continue;
        }
        is_needed = true;
        match observed.pods.get(&application.name) {
            Some(listed) => pods.extend(count_pods(plan, application, entry, listed, reports)),
            None => message = message.or(Some("the operator has not been able to list the pods yet".to_owned())),
        }
    }

    let count = |state| pods.iter().filter(|pod| pod.state == state).count();
    let applied = count(FollowerState::Applied);
    let refused = count(FollowerState::Refused);
    let state = if refused > 0 {
        // A refusal is certain, whatever else is in doubt.
        message = None;
        FileState::Refused
    } else if !is_needed || message.is_none() && applied == pods.len() {
        FileState::Applied
    } else {
        FileState::Pending
    };
    pods.sort_by_key(|pod| Reverse(severity(pod.state)));
    let named = if message.is_none() { MAX_NAMED_PODS } else { 0 };
    let whole = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    FileStatus {
        key: key.clone(),
        content: surveyed.and_then(|surveyed| surveyed.content).map(|content| content.to_string()),
        state,
        pods: whole(pods.len()),
        applied: whole(applied),
        refused: whole(refused),
        message,
        behind: pods.into_iter().filter_map(|pod| pod.behind).take(named).collect(),
    }
}

fn severity(state: FollowerState) -> u8 {
    match state {
        FollowerState::Applied => 0,
        FollowerState::Pending => 1,
        FollowerState::Refused => 2,
    }
}

/// A pod that should have a key.
struct CountedPod {
    state: FollowerState,
    /// None if it has applied the content.
    behind: Option<PodBehind>,
}

/// Counts the running pods of an application, and those that don't get to run because they refuse their first version.
fn count_pods(
    plan: &Plan,
    application: &PlannedApplication,
    entry: &FileEntry,
    listed: &Pods,
    reports: &[FollowerStatus],
) -> Vec<CountedPod> {
    // The application may run a follower of its own for the same key. The worse report comes later, and so it is kept.
    let mut reports: Vec<_> = reports.iter().filter(|report| report.application == application.name).collect();
    reports.sort_by_key(|report| severity(report.state));
    let by_name: BTreeMap<&str, &FollowerStatus> = reports.into_iter().map(|report| (&*report.name, report)).collect();

    let mut counted = Vec::new();
    for (name, pod) in listed {
        let report = by_name.get(follower_name(name).as_str()).filter(|_| entry.is_in(&pod.annotation));
        let state = report.map_or(FollowerState::Pending, |report| report.state);
        if !pod.is_running && state != FollowerState::Refused {
            continue;
        }
        let reason = match report {
            Some(report) => reported_reason(report),
            None => Some(why_without_report(entry, &pod.annotation).to_owned()),
        };
        let pod = names::application(plan.namespace(), &application.namespace, name);
        counted.push(CountedPod { state, behind: reason.map(|reason| PodBehind { pod, reason }) });
    }
    counted
}

fn reported_reason(report: &FollowerStatus) -> Option<String> {
    let situation = match report.state {
        FollowerState::Applied => return None,
        FollowerState::Refused if report.content.is_some() => "keeps the previous version",
        FollowerState::Refused => "refuses it, and has no other version",
        FollowerState::Pending => "has not applied it yet",
    };
    Some(report.reason.as_ref().map_or(situation.to_owned(), |reason| format!("{situation}: {reason}")))
}

fn why_without_report(entry: &FileEntry, annotation: &str) -> &'static str {
    if entry.is_in(annotation) {
        "has not reported: if that lasts, read the log of its container overlay-files"
    } else if annotation == labels::NO_SIDECAR_ON_HOST_NETWORK {
        "gets no files, because it uses hostNetwork: remove that, or the label"
    } else {
        "needs a restart, since it is older than its entry in files. If its manifest came from inject, run that again first"
    }
}

#[cfg(test)]
mod tests;
