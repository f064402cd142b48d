//! Reads a pod's *vitals*: when its containers have started, crashed and turned unready. Performs no I/O.
//!
//! The status and rollouts use the vitals to judge whether a new version of an application's files has harmed a pod. So
//! only the application's own containers count. A crash of the injected sidecar, for example, says nothing about those
//! files.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, PodCondition, Probe};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use overlay_api::build::names;
use overlay_api::k8s::pods::condition;

/// The state of a pod's own containers. This leaves out readiness gates, the sidecar and the follower.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Vitals {
    /// The latest start time among the running containers. None if no container runs.
    pub(crate) started: Option<Timestamp>,
    /// Since when a container is unready. None while all are ready.
    pub(crate) unready_since: Option<Timestamp>,
    /// The crash that has ended last, among all containers.
    pub(crate) last_crash: Option<Crash>,
    /// How long the slowest liveness probe takes to fail a container that has just started. Zero without such a probe.
    /// This sets how long a restarted container must run to count as recovered.
    pub(crate) liveness_delay: SignedDuration,
    /// How long the slowest liveness or readiness probe takes to fail. That includes its initial delay, because a
    /// canary may have just started.
    pub(crate) probe_time: SignedDuration,
    /// The number of ended runs. Unlike `restartCount`, this includes a crash whose backoff has not ended yet.
    pub(crate) restarts: u32,
    /// Whether an init container has been run again, and so may have read later files than the pod's first. The status
    /// then can't tell that a pod whose files only an init container reads needs a restart.
    pub(crate) has_repeated_init: bool,
    /// Since when the whole pod is ready, including the injected containers. None also when the pod's node is lost.
    pub(crate) ready_since: Option<Timestamp>,
}

/// A run of a container that has ended although it should not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Crash {
    pub(crate) container: String,
    pub(crate) started: Timestamp,
    pub(crate) ended: Timestamp,
    /// Since when the container runs again. None while it is down.
    pub(crate) restarted: Option<Timestamp>,
}

impl Vitals {
    pub(super) fn of(pod: &Pod) -> Self {
        let containers = own_containers(pod);

        // The kubelet records the times of readiness only for the whole pod.
        let ready = condition(pod, "Ready").filter(|condition| condition.status == "True");
        let is_unready = containers.iter().any(|container| !container.ready);
        let unready_since = if is_unready { condition(pod, "ContainersReady").and_then(transition_time) } else { None };

        // The probes determine how long a failure can stay unnoticed.
        let specs =
            pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let own_specs = specs.filter(|container| is_own(&container.name));
        let liveness = own_specs.clone().flat_map(|container| &container.liveness_probe);
        let readiness = own_specs.flat_map(|container| &container.readiness_probe);

        let mut init = pod.status.iter().flat_map(|status| &status.init_container_statuses).flatten();
        Self {
            has_repeated_init: init.any(|container| has_succeeded(container) && container.restart_count > 0),
            liveness_delay: liveness.clone().map(time_to_fail).max().unwrap_or_default(),
            probe_time: liveness.chain(readiness).map(time_to_fail).max().unwrap_or_default(),
            restarts: containers.iter().copied().map(ended_runs).fold(0, u32::saturating_add),
            ready_since: ready.map(|ready| transition_time(ready).unwrap_or_default()),
            started: containers.iter().copied().filter_map(running_since).max(),
            unready_since,
            last_crash: containers.into_iter().filter_map(Crash::of).max_by_key(|crash| crash.ended),
        }
    }

    /// Whether the program has neither become ready nor crashed yet.
    pub(crate) fn is_starting(&self) -> bool {
        // If the pod has turned unready after the last start of a container, the program was ready in between. None
        // sorts before any time, so `has_not_turned_unready` also holds while only the injected containers are unready.
        let has_not_turned_unready = self.unready_since <= self.started;
        self.last_crash.is_none() && self.ready_since.is_none() && has_not_turned_unready
    }
}

impl Crash {
    /// The container's last ended run, if it has one. The exit code is ignored, because `own_containers` has already
    /// left out the containers that have done their work.
    fn of(container: &ContainerStatus) -> Option<Self> {
        let run = last_run(container)?;
        let ended = run.finished_at.as_ref()?.0;
        // A container that could not be started has no start time, or the Unix epoch.
        let started = run.started_at.as_ref().map(|time| time.0).filter(|time| *time > Timestamp::UNIX_EPOCH);
        Some(Self {
            container: container.name.clone(),
            started: started.unwrap_or(ended),
            ended,
            restarted: running_since(container),
        })
    }
}

/// The application's containers, except those that have done their work: init containers that have succeeded, and main
/// containers that have succeeded and are not restarted. With `restartPolicy: Always`, even a main container's exit
/// with code 0 counts as a crash.
fn own_containers(pod: &Pod) -> Vec<&ContainerStatus> {
    let Some(status) = &pod.status else { return Vec::new() };
    let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    let must_keep_running = policy.is_none_or(|policy| policy == "Always");
    let init = status.init_container_statuses.iter().flatten().filter(|container| !has_succeeded(container));
    let main = status.container_statuses.iter().flatten();
    let main = main.filter(|container| must_keep_running || !has_succeeded(container));
    init.chain(main).filter(|container| is_own(&container.name)).collect()
}

/// Whether a container is the application's, and not the injected sidecar or follower.
pub(crate) fn is_own(container: &str) -> bool {
    container != names::SIDECAR_CONTAINER && container != names::FILES_CONTAINER
}

/// The longest time that a probe takes to fail a broken container. The defaults are those of Kubernetes.
fn time_to_fail(probe: &Probe) -> SignedDuration {
    let delay = i64::from(probe.initial_delay_seconds.unwrap_or(0));
    let period = i64::from(probe.period_seconds.unwrap_or(10));
    let timeout = i64::from(probe.timeout_seconds.unwrap_or(1));
    let failures = i64::from(probe.failure_threshold.unwrap_or(3));
    // The first attempt begins within a period. Attempts don't overlap, and each may run into its timeout.
    let last_attempt = delay + period + (failures - 1) * period.max(timeout);
    SignedDuration::from_secs(last_attempt + timeout)
}

/// Whether the kernel has ended the last run of the pod's follower for lack of memory.
pub(super) fn follower_was_oom_killed(pod: &Pod) -> bool {
    // The follower is a native sidecar, so Kubernetes lists it with the init containers.
    let mut containers = pod.status.iter().flat_map(|status| &status.init_container_statuses).flatten();
    let follower = containers.find(|container| container.name == names::FILES_CONTAINER);
    follower.and_then(last_run).is_some_and(|run| run.reason.as_deref() == Some("OOMKilled"))
}

/// The latest run that has ended.
fn last_run(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.state.iter().chain(&container.last_state).find_map(|state| state.terminated.as_ref())
}

/// How many runs of the container have ended. `restartCount` rises only when the next run starts, so a container that
/// is down has one more.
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

pub(super) fn transition_time(condition: &PodCondition) -> Option<Timestamp> {
    condition.last_transition_time.as_ref().map(|time| time.0)
}
