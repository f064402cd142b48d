//! Judges by a pod's status how its program has fared since a change. Performs no I/O.
//!
//! It uses only the times that the kubelet records, so a new leader comes to the same result as the previous one.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, Probe};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::build::names;

/// Trouble is not attributed to a content with which the program has run well for this long. The kubelet forgets a
/// container's crashes after the same time.
const ATTRIBUTION_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// After a crash, a container must outlive its liveness probe by at least this long before it counts as recovered.
const MIN_RECOVERY: SignedDuration = SignedDuration::from_secs(30);

/// What a pod's status says about its own containers. The sidecar, the follower and readiness gates are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Vitals {
    /// When the last of the running containers started.
    pub(crate) started: Option<Timestamp>,
    /// None while all are ready.
    pub(crate) unready_since: Option<Timestamp>,
    pub(crate) last_crash: Option<Crash>,
    /// How long the slowest liveness probe takes to fail a container that has just started.
    pub(crate) liveness_delay: SignedDuration,
    /// How long the slowest probe takes to notice that a running container has failed.
    pub(crate) probe_time: SignedDuration,
    /// It counts a crash at once, and not only when its backoff has ended.
    pub(crate) restarts: u32,
    /// Whether an init container has been run again, and so may have read later files than the pod's first.
    pub(crate) has_repeated_init: bool,
    /// Unlike the rest, this is about the whole pod. It also ends when the pod's node is lost.
    pub(crate) ready_since: Option<Timestamp>,
}

/// A run of a container that has ended although it should not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Crash {
    pub(crate) container: String,
    pub(crate) started: Timestamp,
    pub(crate) ended: Timestamp,
    /// Since when the container runs again.
    pub(crate) restarted: Option<Timestamp>,
}

/// How a program has fared since a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health<'a> {
    Healthy,
    /// It has started after the change, and is not ready yet.
    Starting,
    /// It has started after the change, and has not become ready in time.
    NeverReady,
    /// It has turned unready soon after it got the content.
    TurnedUnready,
    /// It is unready since before the change, or since long after it.
    OtherwiseUnready,
    /// This container has crashed soon after it got the content, and has not recovered.
    Crashing(&'a str),
    /// The same, in a pod that was already unready before the change.
    StillCrashing(&'a str),
}

impl Vitals {
    pub(crate) fn of(pod: &Pod) -> Self {
        let containers = own_containers(pod);
        let conditions = pod.status.iter().flat_map(|status| &status.conditions).flatten();
        let condition = |name: &str| conditions.clone().find(|condition| condition.type_ == name);
        let ready = condition("Ready").filter(|condition| condition.status == "True");
        let transition = condition("ContainersReady").and_then(|condition| condition.last_transition_time.as_ref());
        let is_unready = containers.iter().any(|container| !container.ready);
        let specified =
            pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let specified = specified.filter(|container| is_own(&container.name));
        let liveness = specified.clone().flat_map(|container| &container.liveness_probe);
        let readiness = specified.flat_map(|container| &container.readiness_probe);
        let mut init = pod.status.iter().flat_map(|status| &status.init_container_statuses).flatten();
        Self {
            has_repeated_init: init.any(|container| has_succeeded(container) && container.restart_count > 0),
            liveness_delay: liveness.clone().map(time_to_fail).max().unwrap_or_default(),
            probe_time: liveness.chain(readiness).map(time_to_notice).max().unwrap_or_default(),
            restarts: containers.iter().copied().map(ended_runs).fold(0, u32::saturating_add),
            ready_since: ready.map(|ready| ready.last_transition_time.as_ref().map(|time| time.0).unwrap_or_default()),
            started: containers.iter().copied().filter_map(running_since).max(),
            unready_since: transition.filter(|_| is_unready).map(|time| time.0),
            last_crash: containers.into_iter().filter_map(Crash::of).max_by_key(|crash| crash.ended),
        }
    }

    /// Judges the time from `change` until `now`.
    pub(crate) fn health(&self, change: Timestamp, now: Timestamp) -> Health<'_> {
        let was_unready = self.unready_since.is_some_and(|since| since < change);
        if let Some(crash) = self.last_crash.as_ref().filter(|crash| crash.counts(change, self.min_recovery(), now)) {
            let container = &crash.container;
            return if was_unready { Health::StillCrashing(container) } else { Health::Crashing(container) };
        }
        let Some(unready_since) = self.unready_since else { return Health::Healthy };
        let Some(started) = self.started.filter(|_| !was_unready) else { return Health::OtherwiseUnready };
        if unready_since <= started {
            let is_overdue = now.duration_since(started) > ATTRIBUTION_WINDOW;
            return if is_overdue { Health::NeverReady } else { Health::Starting };
        }
        let ran_well = unready_since.duration_since(started.max(change));
        if ran_well > ATTRIBUTION_WINDOW { Health::OtherwiseUnready } else { Health::TurnedUnready }
    }

    /// Whether the program has run too briefly to show that it gets along with a content on which others have failed.
    pub(crate) fn has_just_started(&self, now: Timestamp) -> bool {
        self.started.is_some_and(|started| now.duration_since(started) < self.min_recovery())
    }

    /// When the program has shown, or will have, that it can start with the content of `change`. None if it is older.
    pub(crate) fn start_is_proven_at(&self, change: Timestamp) -> Option<Timestamp> {
        self.started.filter(|started| *started > change)?.checked_add(ATTRIBUTION_WINDOW).ok()
    }

    /// Whether the program has been neither ready nor down yet.
    pub(crate) fn is_starting(&self) -> bool {
        self.last_crash.is_none() && self.ready_since.is_none() && self.unready_since <= self.started
    }

    fn min_recovery(&self) -> SignedDuration {
        ATTRIBUTION_WINDOW.min(self.liveness_delay + MIN_RECOVERY)
    }
}

impl Crash {
    fn of(container: &ContainerStatus) -> Option<Self> {
        let run = last_run(container)?;
        let ended = run.finished_at.as_ref()?.0;
        // A container that could not be started has no such time, or that of 1970.
        let started = run.started_at.as_ref().map(|time| time.0).filter(|time| *time > Timestamp::UNIX_EPOCH);
        Some(Self {
            container: container.name.clone(),
            started: started.unwrap_or(ended),
            ended,
            restarted: running_since(container),
        })
    }

    /// A container in a crash loop runs again and again, and may be ready each time. So it has recovered only once it has
    /// run twice as long as the content took to end it.
    fn counts(&self, change: Timestamp, min_recovery: SignedDuration, now: Timestamp) -> bool {
        let survived = self.ended.duration_since(self.started.max(change));
        if self.ended < change || survived > ATTRIBUTION_WINDOW {
            return false;
        }
        let recovery = min_recovery.max(survived * 2);
        self.restarted.is_none_or(|restarted| now.duration_since(restarted) < recovery)
    }
}

/// The application's containers, except those that have done their work.
fn own_containers(pod: &Pod) -> Vec<&ContainerStatus> {
    let Some(status) = &pod.status else { return Vec::new() };
    let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    let must_keep_running = policy.is_none_or(|policy| policy == "Always");
    let init = status.init_container_statuses.iter().flatten().filter(|container| !has_succeeded(container));
    let main = status.container_statuses.iter().flatten();
    let main = main.filter(|container| must_keep_running || !has_succeeded(container));
    init.chain(main).filter(|container| is_own(&container.name)).collect()
}

/// Whether a container is the application's, and not one that admission has added.
pub(crate) fn is_own(container: &str) -> bool {
    container != names::SIDECAR_CONTAINER && container != names::FILES_CONTAINER
}

/// The defaults are those of Kubernetes.
fn time_to_fail(probe: &Probe) -> SignedDuration {
    let delay = i64::from(probe.initial_delay_seconds.unwrap_or(0));
    let period = i64::from(probe.period_seconds.unwrap_or(10));
    let failures = i64::from(probe.failure_threshold.unwrap_or(3));
    SignedDuration::from_secs(delay + period * failures)
}

/// One attempt more than the threshold, since the failure may begin just after one, and the status takes a moment.
fn time_to_notice(probe: &Probe) -> SignedDuration {
    let attempt = probe.period_seconds.unwrap_or(10).max(probe.timeout_seconds.unwrap_or(1));
    let failures = i64::from(probe.failure_threshold.unwrap_or(3));
    SignedDuration::from_secs(i64::from(attempt) * (failures + 1))
}

/// Whether the kernel has ended the last run of the pod's follower for lack of memory.
pub(crate) fn follower_was_oom_killed(pod: &Pod) -> bool {
    let mut containers = pod.status.iter().flat_map(|status| &status.init_container_statuses).flatten();
    let follower = containers.find(|container| container.name == names::FILES_CONTAINER);
    follower.and_then(last_run).is_some_and(|run| run.reason.as_deref() == Some("OOMKilled"))
}

/// The latest run that has ended.
fn last_run(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.state.iter().chain(&container.last_state).find_map(|state| state.terminated.as_ref())
}

fn ended_runs(container: &ContainerStatus) -> u32 {
    let is_down = running_since(container).is_none() && last_run(container).is_some();
    container.restart_count.unsigned_abs() + u32::from(is_down)
}

fn has_succeeded(container: &ContainerStatus) -> bool {
    container.state.as_ref().and_then(|state| state.terminated.as_ref()).is_some_and(|run| run.exit_code == 0)
}

fn running_since(container: &ContainerStatus) -> Option<Timestamp> {
    Some(container.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0)
}

#[cfg(test)]
mod tests;
