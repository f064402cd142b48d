//! The time constants for files and rollouts that depend on each other, or on those of `overlay_files`.
//!
//! For example, a pod falls back to the kubelet's volume when the operator has not confirmed its version for [`LAPSE`].
//! If the operator retried too slowly, one lost request would cause that in every pod. The assertions at the end fail
//! the build when a change breaks such a relation.

use std::time::Duration;

use k8s_openapi::jiff::SignedDuration;
use overlay_api::k8s::time_limit::REQUEST_TIMEOUT;
use overlay_files::rollout::MIN_OBSERVATION;
use overlay_files::target::{LAPSE, RENEWAL_INTERVAL};

// Starting a bridge.

/// The pause after the mesh has refused a request. Daemons admit the operator only once they have their new
/// configuration.
pub(super) const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// The longest time that a new bridge waits for its first writes, surveys and lists of pods, before it publishes a
/// status. Without the wait, a new leader would clear the status that the previous leader has written.
pub(super) const WARM_UP: Duration = Duration::from_secs(5);
/// The time that a new bridge has to create its stable copies. After that, new pods mount the users' ConfigMaps
/// instead.
pub(super) const FIRST_COPY_TIMEOUT: Duration = Duration::from_secs(3);

// Writing targets.

/// Changes within this time are handled together, because preparing a target scans all reports.
pub(super) const TARGET_BATCH_TIME: Duration = Duration::from_millis(20);
/// The time between two writes of a target after a failure, or while followers keep connecting.
pub(super) const SHORTEST_RENEWAL: Duration = Duration::from_secs(1);
/// A warning is logged when this many writes of a target have failed in a row.
pub(super) const WARN_AFTER_FAILURES: u64 = 10;

// Running a rollout.

/// The pause between two decisions while canaries have a new version.
pub(super) const DECISION_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest pause between two decisions outside a step. A decision can then change only the template list, or
/// the message about a version that was rolled back.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// During a step, the ConfigMaps are read again this often. That shows whether the API server is still reachable.
pub(super) const REREAD_INTERVAL: Duration = RENEWAL_INTERVAL;
/// The pause before the director of a rollout retries after an error.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_secs(2);
/// A director retries after this many errors in a row without showing them in the status. A further error is shown, and
/// restarts the time of the step, because the pods' health was unknown meanwhile.
pub(super) const TOLERATED_FAILURES: u64 = 2;
/// How long an attempt to write the stable copy to its key waits for the director to confirm the copy's version.
/// Without that confirmation, the attempt fails and is retried.
///
/// Only the director can tell whether the copy is outdated. The wait is needed because the watch of ConfigMaps may show
/// a changed copy before the director has the response to its own write of that copy.
pub(super) const ACCEPTANCE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a director waits for the reports of running pods, if neither the stable copy nor the status says which
/// version is stable. The reports name that version. At the timeout, those that have arrived decide.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(180);

// Publishing the status.

/// Changes within this time are handled together, because each survey result and each status scans all pods.
pub(super) const STATUS_BATCH_TIME: Duration = Duration::from_millis(100);
/// While a key is not applied, the status is computed this often. A crashed pod counts as recovered once it has run for
/// long enough, and no event announces that.
pub(super) const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// The first delay of a status in which only the counts of pods have changed. The delay doubles while the counts keep
/// changing.
pub(super) const FIRST_DELAY: Duration = Duration::from_secs(2);
/// The limit up to which that delay doubles.
pub(super) const LONGEST_DELAY: Duration = Duration::from_secs(30);
/// How long an applied version may be pending again before the status shows it: see `status::pacing`.
pub(super) const RELAPSE_GRACE: Duration = Duration::from_secs(3);

// Judging the health of a pod.

/// A version is not blamed for a failure once the program has run well with it for this long. The kubelet forgets a
/// container's crashes after the same time.
pub(super) const ATTRIBUTION_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// After a crash, a container counts as recovered only once it has run for the time that its liveness probe needs to
/// fail, and then for at least this long.
pub(super) const MIN_RECOVERY: SignedDuration = SignedDuration::from_secs(30);

const _: () = {
    // A bridge that is refused once tries again before its first status.
    assert!(REFUSED_PAUSE.as_millis() < WARM_UP.as_millis());
    // A director that fails once tries again before others stop waiting for the stable copy.
    assert!(FAILURE_PAUSE.as_millis() < FIRST_COPY_TIMEOUT.as_millis());
    assert!(FAILURE_PAUSE.as_millis() < ACCEPTANCE_TIMEOUT.as_millis());

    // Batching does not delay the retry of a target, and a retry comes sooner than a regular renewal.
    assert!(TARGET_BATCH_TIME.as_millis() < SHORTEST_RENEWAL.as_millis());
    assert!(SHORTEST_RENEWAL.as_millis() < RENEWAL_INTERVAL.as_millis());
    // One request that times out does not let a target lapse.
    let retry_after_timeout = REQUEST_TIMEOUT.as_millis() + SHORTEST_RENEWAL.as_millis();
    assert!(RENEWAL_INTERVAL.as_millis() + retry_after_timeout < LAPSE.as_millis());
    // If requests fail at once, the warning comes before pods fall back to the kubelet.
    let time_to_warn = WARN_AFTER_FAILURES as u128 * SHORTEST_RENEWAL.as_millis();
    assert!(RENEWAL_INTERVAL.as_millis() + time_to_warn < LAPSE.as_millis());

    // If the API server refuses connections, the director notices that within one step of the default length.
    let tolerated_time = TOLERATED_FAILURES as u128 * FAILURE_PAUSE.as_millis();
    assert!(REREAD_INTERVAL.as_millis() + DECISION_INTERVAL.as_millis() + tolerated_time < MIN_OBSERVATION.as_millis());
    // Pods can report to a new mesh only once their kubelets have delivered new tokens. That takes up to `LAPSE`, which
    // is defined as the time that a kubelet may need to update a volume.
    assert!(LAPSE.as_millis() < REPORT_TIMEOUT.as_millis());

    // A report is batched twice, in the survey and before the status. That alone must not use up the grace.
    assert!(2 * STATUS_BATCH_TIME.as_millis() < RELAPSE_GRACE.as_millis());
    // The upper limits do not cut off the lower ones.
    assert!(FIRST_DELAY.as_millis() <= LONGEST_DELAY.as_millis());
    assert!(MIN_RECOVERY.as_millis() <= ATTRIBUTION_WINDOW.as_millis());
};
