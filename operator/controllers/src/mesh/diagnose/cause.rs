//! Finds out why a mesh's pods are missing or not ready, from pods and events. Performs no I/O.
//!
//! The result, a *cause*, gives a reason and a message for the status of the OverlayNode.
//!
//! Events exist for an hour, so old ones may no longer be true. An event about a pod that the API server has rejected
//! counts only while pods are missing and none was created since. An event about an existing pod counts only while the
//! pod is in the state that the event describes.
//!
//! Messages contain no text that changes between two diagnoses of the same problem, such as the
//! kubelet's backoff: each change would be a write of the status.
//!
//! No cause sets the condition `Stalled`, which says that retries are useless until a person changes something. Each
//! cause may disappear without a change of the OverlayNode.

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Event, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use overlay_api::k8s::pods::{condition, is_ready, is_terminating};
use overlay_api::reason::Reason;

use crate::problem::{Problem, quote};

/// The most pods that a message names.
const MAX_NAMES: usize = 3;
/// How long an event about a failed mount, attachment or sandbox counts. The kubelet retries a mount every two minutes.
/// But after 25 events about a pod, it sends only one in five minutes, and that may be about something else. So a
/// failure that persists can go without a new event for a long time.
const MOUNT_EVENT_AGE: SignedDuration = SignedDuration::from_mins(20);
/// How long a healthy new pod may wait for its certificate, its volumes, and its peers behind a DNS cache of 30 s.
const START_TIME: SignedDuration = SignedDuration::from_secs(45);
/// How long a crashed container counts as crashing, while its pod is not ready.
const CRASH_AGE: SignedDuration = SignedDuration::from_mins(5);

/// The most important cause, if there is any. The checks run in the order of importance. `not_ready` is last, because
/// it only describes the symptom.
///
/// `pods` are those of the StatefulSet, sorted by name. `events` are about the StatefulSet and its
/// pods, in any order. `replicas` is the number of pods that should exist.
#[must_use]
pub(super) fn cause(pods: &[Pod], events: &[Event], replicas: i32, now: Timestamp) -> Option<Problem> {
    let mut newest_first: Vec<&Event> = events.iter().collect();
    newest_first.sort_by_key(|event| Reverse(last_seen(event)));
    let observed = Observed { pods, events: &newest_first, replicas, now };
    observed
        .failed_pull()
        .or_else(|| observed.crash())
        .or_else(|| observed.rejected_pod())
        .or_else(|| observed.failed_container())
        .or_else(|| observed.failed_preparation())
        .or_else(|| observed.unschedulable())
        .or_else(|| observed.not_ready())
}

/// Whether `pod` should become ready but is not.
#[must_use]
pub(super) fn is_unready(pod: &Pod) -> bool {
    !is_ready(pod) && !is_terminating(pod)
}

/// When the event last happened. Which of its fields says so depends on the component that reported it.
fn last_seen(event: &Event) -> Timestamp {
    let series = event.series.as_ref().and_then(|s| s.last_observed_time.as_ref()).map(|t| t.0);
    let last = event.last_timestamp.as_ref().map(|t| t.0);
    let at = event.event_time.as_ref().map(|t| t.0);
    let created = event.metadata.creation_timestamp.as_ref().map(|t| t.0);
    series.max(last).max(at).or(created).unwrap_or(Timestamp::MIN)
}

/// The state of the cluster that is diagnosed.
struct Observed<'a> {
    pods: &'a [Pod],
    /// Newest first.
    events: &'a [&'a Event],
    replicas: i32,
    now: Timestamp,
}

impl<'a> Observed<'a> {
    fn unready_pods(&self) -> impl Iterator<Item = &'a Pod> {
        self.pods.iter().filter(|pod| is_unready(pod))
    }

    /// Whether the pod is so new that being unready is normal.
    fn is_starting(&self, pod: &Pod) -> bool {
        pod.metadata.creation_timestamp.as_ref().is_some_and(|at| self.now.duration_since(at.0) < START_TIME)
    }

    /// Events about `pod` with this reason, newest first.
    fn events_of(&self, pod: &Pod, reason: &str) -> impl Iterator<Item = &'a Event> {
        let uid = pod.metadata.uid.clone();
        let reason = reason.to_owned();
        self.events.iter().copied().filter(move |event| {
            uid.is_some() && event.involved_object.uid == uid && event.reason.as_deref() == Some(&reason)
        })
    }

    /// A problem of one or more pods: quotes the message for the first, and counts the others. `message`
    /// returns None for a pod that lacks the problem.
    fn pod_problem(&self, reason: Reason, message: impl Fn(&Pod) -> Option<String>) -> Option<Problem> {
        let mut affected = self.unready_pods().filter_map(|pod| Some((name(pod), message(pod)?)));
        let (pod, text) = affected.next()?;
        let message = match affected.count() {
            0 => format!("pod {pod}: {text}"),
            more => format!("pod {pod} and {more} more: {text}"),
        };
        Some(Problem { reason, message })
    }

    /// A container's image cannot be pulled.
    fn failed_pull(&self) -> Option<Problem> {
        self.pod_problem(Reason::ImagePullFailed, |pod| {
            let (status, reason, message) = waiting_because(pod, |reason| {
                matches!(reason, "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull")
            })?;
            // Prefer the event: the pod's own message alternates between the cause and "Back-off".
            let pull_error = |event: &Event| event.message.as_deref().and_then(pull_error);
            let text =
                self.events_of(pod, "Failed").find_map(pull_error).or(message).unwrap_or_else(|| reason.to_owned());
            Some(format!("image {} cannot be pulled: {}", quote(&status.image), quote(&text)))
        })
    }

    /// A container keeps crashing. The message has its exit code, and its termination message if there is one.
    fn crash(&self) -> Option<Problem> {
        self.pod_problem(Reason::CrashLooping, |pod| {
            let backing_off = waiting_because(pod, |reason| reason == "CrashLoopBackOff").map(|(status, ..)| status);
            // Between two backoffs the container runs or has just ended. The cause must not come and go with that.
            let crashed = || statuses(pod).find(|status| self.has_crashed(status));
            let status = backing_off.or_else(crashed)?;
            let Some(ended) = ended(status) else {
                return Some(format!("container {} keeps crashing", status.name));
            };
            // "Error" adds nothing to the exit code, unlike "OOMKilled".
            let reason = ended.reason.as_deref().filter(|reason| !reason.is_empty() && *reason != "Error");
            let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
            let output = ended.message.as_deref().map(str::trim).filter(|output| !output.is_empty());
            let output = output.map(|output| format!(": {}", quote(output))).unwrap_or_default();
            Some(format!("container {} ended with exit code {}{reason}{output}", status.name, ended.exit_code))
        })
    }

    /// Whether an unready container has ended with an error within `CRASH_AGE`.
    fn has_crashed(&self, status: &ContainerStatus) -> bool {
        let is_recent_failure = |ended: &ContainerStateTerminated| {
            let at = ended.finished_at.as_ref().map(|t| t.0);
            ended.exit_code != 0 && at.is_some_and(|at| self.now.duration_since(at) < CRASH_AGE)
        };
        !status.ready && ended(status).is_some_and(is_recent_failure)
    }

    /// The API server rejects new pods of the StatefulSet.
    fn rejected_pod(&self) -> Option<Problem> {
        let remaining = self.pods.iter().filter(|pod| !is_terminating(pod)).count();
        if i32::try_from(remaining).is_ok_and(|remaining| remaining >= self.replicas) {
            return None;
        }
        let event = self.events.iter().find(|event| is_create(event, "FailedCreate"))?;
        // If a pod was created after the rejection, the rejection is out of date. Both times are in whole seconds. If
        // they are equal, the rejection may be the later one, so it still counts.
        if last_seen(event).as_second() < self.last_created().map_or(i64::MIN, Timestamp::as_second) {
            return None;
        }
        let text = event.message.as_deref().unwrap_or_default();
        // The StatefulSet's controller puts its own words before the error of the API server.
        let text = text.split_once(" failed error: ").map_or(text, |(_, cause)| cause);
        // The event's reason is the same for all rejections, so only its text tells them apart. A quota's message also
        // says "is forbidden", so quotas are tested first.
        let reason = if text.contains("exceeded quota") || text.contains("failed quota") {
            Reason::QuotaExceeded
        } else if text.contains(" is forbidden: ") || text.contains("admission webhook") || text.contains("denied") {
            Reason::AdmissionDenied
        } else {
            Reason::PodsNotCreated
        };
        let missing = match self.replicas.saturating_sub(i32::try_from(remaining).unwrap_or(i32::MAX)) {
            1 => "1 pod".to_owned(),
            many => format!("{many} pods"),
        };
        Some(Problem { reason, message: format!("{missing} cannot be created: {}", quote(text)) })
    }

    /// When the last pod of the StatefulSet was created. The events also cover pods that were deleted since.
    fn last_created(&self) -> Option<Timestamp> {
        let pods = self.pods.iter().filter_map(|pod| pod.metadata.creation_timestamp.as_ref().map(|t| t.0));
        let events =
            self.events.iter().filter(|event| is_create(event, "SuccessfulCreate")).map(|event| last_seen(event));
        pods.chain(events).max()
    }

    /// The kubelet cannot create or start a container, for example because a Secret for its environment is missing.
    fn failed_container(&self) -> Option<Problem> {
        self.pod_problem(Reason::ContainerNotCreated, |pod| {
            let (status, reason, message) = waiting_because(pod, |reason| {
                matches!(reason, "CreateContainerConfigError" | "CreateContainerError" | "RunContainerError")
            })?;
            let message = message.unwrap_or_else(|| reason.to_owned());
            Some(format!("container {} cannot be created: {}", status.name, quote(&message)))
        })
    }

    /// A pod's volumes or its sandbox cannot be set up.
    ///
    /// The kubelet mounts a pod's volumes and then creates its sandbox. It reports failures of both only as events.
    fn failed_preparation(&self) -> Option<Problem> {
        let reported = |(event_reason, reason)| {
            self.pod_problem(reason, |pod| {
                // If a container has run, volumes and sandbox were set up, and such an event is out of date.
                // A new pod may still be waiting for its certificate or its volumes, which is no problem yet.
                let has_run = statuses(pod).any(|status| started(status).is_some() || ended(status).is_some());
                if has_run || self.is_starting(pod) {
                    return None;
                }
                let mut events = self.events_of(pod, event_reason);
                let event = events.find(|event| self.now.duration_since(last_seen(event)) < MOUNT_EVENT_AGE)?;
                Some(quote(event.message.as_deref().unwrap_or(event_reason)))
            })
        };
        // The latest stage comes first: a pod that fails at its sandbox has overcome any earlier failure of a mount.
        let failures = [
            ("FailedCreatePodSandBox", Reason::ContainerNotCreated),
            ("FailedMount", Reason::VolumeNotMounted),
            ("FailedAttachVolume", Reason::VolumeNotMounted),
        ];
        failures.into_iter().find_map(reported)
    }

    /// The scheduler finds no node for a pod.
    fn unschedulable(&self) -> Option<Problem> {
        self.pod_problem(Reason::Unschedulable, |pod| {
            let scheduled = condition(pod, "PodScheduled").filter(|scheduled| scheduled.status == "False")?;
            let message = scheduled.message.as_deref().filter(|message| !message.is_empty());
            Some(quote(message.unwrap_or("no node is suitable")))
        })
    }

    /// Daemons run, but their readiness probe fails.
    fn not_ready(&self) -> Option<Problem> {
        let overdue = self.unready_pods().filter(|pod| !self.is_starting(pod));
        let running: Vec<&Pod> = overdue.filter(|pod| statuses(pod).any(|s| started(s).is_some())).collect();
        if running.is_empty() {
            return None;
        }
        let mut message = match running.len() {
            1 => "not ready: ".to_owned(),
            many => format!("{many} pods are not ready: "),
        };
        message.push_str(&running.iter().take(MAX_NAMES).map(|pod| name(pod)).collect::<Vec<_>>().join(", "));
        if running.len() > MAX_NAMES {
            message.push_str(", …");
        }
        // Quote a failed probe, but none from before the last start of a container.
        let unhealthy = running.iter().find_map(|pod| {
            let since = statuses(pod).filter_map(started).max()?;
            let event = self.events_of(pod, "Unhealthy").find(|event| last_seen(event) >= since)?;
            Some(format!("; {}: {}", name(pod), quote(event.message.as_deref()?)))
        });
        message.push_str(&unhealthy.unwrap_or_default());
        Some(Problem { reason: Reason::NotReady, message })
    }
}

fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

/// The statuses of all containers, init containers first.
fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let status = pod.status.iter();
    status.flat_map(|s| s.init_container_statuses.iter().flatten().chain(s.container_statuses.iter().flatten()))
}

/// The first container that waits for a reason which `matches` accepts, with the reason and its
/// message.
fn waiting_because(pod: &Pod, matches: impl Fn(&str) -> bool) -> Option<(&ContainerStatus, &str, Option<String>)> {
    statuses(pod).find_map(|status| {
        let waiting = status.state.as_ref()?.waiting.as_ref()?;
        let reason = waiting.reason.as_deref().filter(|reason| matches(reason))?;
        let message = waiting.message.as_deref().map(str::trim).filter(|message| !message.is_empty());
        Some((status, reason, message.map(str::to_owned)))
    })
}

/// When the container started, if it runs.
fn started(status: &ContainerStatus) -> Option<Timestamp> {
    status.state.as_ref()?.running.as_ref()?.started_at.as_ref().map(|t| t.0)
}

/// How the container ended: now, or before its last restart.
fn ended(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let now = status.state.as_ref().and_then(|state| state.terminated.as_ref());
    now.or_else(|| status.last_state.as_ref().and_then(|state| state.terminated.as_ref()))
}

/// Whether the event is about the creation of a pod of the StatefulSet.
fn is_create(event: &Event, reason: &str) -> bool {
    event.involved_object.kind.as_deref() == Some("StatefulSet") && event.reason.as_deref() == Some(reason)
}

/// The cause in the kubelet's message `Failed to pull image "NAME": CAUSE`.
fn pull_error(message: &str) -> Option<String> {
    let rest = message.strip_prefix("Failed to pull image ")?;
    Some(rest.split_once("\": ").map_or(rest, |(_, cause)| cause).to_owned())
}

#[cfg(test)]
mod tests;
