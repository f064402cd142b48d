//! Computes one item of `status.files`: how many pods have applied the value of a key. Performs no I/O.
//!
//! It matches the followers' reports with the pods that Kubernetes lists.
//!
//! A *doubt* is a reason why the key may not be applied, whatever the counts say: for example, the pods could not be
//! listed. A doubt keeps the key pending, and becomes its message.

use k8s_openapi::jiff::Timestamp;
use overlay_api::resource::{FileChange, FileFailure, FileState, FileStatus, Warning};
use overlay_client::TopicFilter;

use super::counts::add_up;
use super::history;
use super::key_value::{KeyValue, key_value};
use super::objection::PodFileState;
use super::pod_state::{CountedPod, Evidence};
use super::warnings::warnings;
use crate::files::observed::Observed;
use crate::files::plan::Plan;

/// `b3:` and 16 digits, which tell the versions of a key apart.
const SHORT_HASH_BYTES: usize = 19;

/// The results of all applications that follow one key.
struct Tally {
    pods: Vec<CountedPod>,
    failures: Vec<FileFailure>,
    /// The first doubt that was found.
    doubt: Option<String>,
}

impl Tally {
    /// Adds an application's pods. `known_failure` is its failure in the previous status. A pod that fails now replaces
    /// that failure, and a pod that works with the version disproves it, so that it is dropped.
    fn add_counted(&mut self, application: &str, known_failure: Option<&FileFailure>, pods: Vec<CountedPod>) {
        if let Some(failure) = history::failure_to_remember(application, known_failure, &pods) {
            if self.doubt.is_none() {
                self.doubt = explain_past_failure(&failure, &pods);
            }
            self.failures.push(failure);
        }
        self.pods.extend(pods);
    }

    /// Adds an application whose pods are unknown, so that nothing can disprove its failure.
    fn add_unlisted(&mut self, known_failure: Option<&FileFailure>) {
        self.doubt.get_or_insert("the operator has not been able to list the pods yet".to_owned());
        self.failures.extend(known_failure.cloned());
    }
}

/// The status of `key`. `previous` is its `lastChange` in the previous status: the last version of the key, the time of
/// its write, and the failures on it.
pub(super) fn file_status(
    plan: &Plan,
    key: &TopicFilter,
    observed: &Observed,
    previous: Option<&FileChange>,
    now: Timestamp,
) -> FileStatus {
    // Reports count only if the right version is present, since they could otherwise be about an old version.
    let value = key_value(plan, key, observed);
    let is_absent = matches!(value, KeyValue::Absent(_));
    let present = value.present();
    let reports = present.map(|present| present.followers.as_slice()).unwrap_or_default();
    let last_change = history::last_change(previous, present);
    // `last_change` outlasts the value, but an absent key has no version to blame for a pod's health.
    let change = if is_absent { None } else { last_change.as_ref() };
    let rollout = observed.rollout_state(key);

    // Each application is judged by itself, because a version may suit one program and harm another.
    let mut tally = Tally { pods: Vec::new(), failures: Vec::new(), doubt: value.doubt() };
    let mut is_needed = false;
    for application in &plan.applications {
        let Some(entry) = application.entry(key) else { continue };
        // This application can do without the key, so its pods have nothing to apply and are not counted.
        if is_absent && entry.optional {
            continue;
        }
        is_needed = true;
        let known_failure = last_change.as_ref().and_then(|change| change.failure_of(&application.name));
        match observed.pods.get(&application.name) {
            Some(pods) => {
                let evidence = Evidence { plan, application, entry, pods, reports, change, rollout, now };
                tally.add_counted(&application.name, known_failure, evidence.count_pods());
            }
            None => tally.add_unlisted(known_failure),
        }
    }

    let Tally { pods, failures, doubt } = tally;
    let mut status = add_up(key, pods, doubt);
    // The key is absent, but optional for all applications, so there is nothing to wait for.
    if !is_needed {
        status.state = FileState::Applied;
    }
    // `content` is the hash of the files that the mesh shows for the key, even if that is not the right version.
    status.content = observed.keys.get(key).and_then(|surveyed| surveyed.content).map(|content| content.to_string());
    status.last_change = last_change.map(|change| FileChange { failures, ..change });
    if !plan.config_maps.iter().any(|config_map| config_map.destination.covers(key)) {
        shorten_hashes(&mut status);
    }
    status.warning_details = warnings(plan, key, observed);
    status.warnings = status.warning_details.iter().map(Warning::to_string).collect();
    status
}

/// Keeps only the beginning of each hash. A whole one is enough to download the content from the mesh, and the role
/// `view`, which may read the status and ConfigMaps, may read no other key.
fn shorten_hashes(status: &mut FileStatus) {
    if let Some(content) = &mut status.content {
        content.truncate(SHORT_HASH_BYTES);
    }
    if let Some(change) = &mut status.last_change {
        change.content.truncate(SHORT_HASH_BYTES);
    }
}

/// Explains a remembered failure that the counts would hide, because all present pods have applied the version.
fn explain_past_failure(failure: &FileFailure, pods: &[CountedPod]) -> Option<String> {
    // Such a pod already shows in the counts, and keeps the key from being applied.
    if pods.iter().any(|pod| pod.state != PodFileState::Applied) {
        return None;
    }
    // Any pods here are of Jobs, whose health is not judged. Another pod would have disproved the failure.
    let exception = if pods.is_empty() { "" } else { " except for Jobs" };
    let FileFailure { application, message, .. } = failure;
    Some(format!("no pod of {application} runs any more{exception}, and the last news was: {message}"))
}
