//! The time limits of a rollout.

use std::time::Duration;

use crate::timing::{GATHERING_TIME, KUBELET_DELAY};

/// The least time of a step, unless the user has chosen one. The time in which the probes fail is added to it, so
/// a busy kubelet has this long to report a failed probe.
pub const MIN_OBSERVATION: Duration = Duration::from_secs(30);
/// A pod has this long to report, and to become ready with the new version. Messages call it "six minutes".
pub(super) const DEADLINE: Duration = Duration::from_secs(360);
/// The kubelet's longest pause before it restarts a container.
const LONGEST_BACKOFF: Duration = Duration::from_secs(300);
/// Objects that change within this time are taken to belong to one commit. helm and kubectl apply them one after the other.
pub(super) const SAME_COMMIT: Duration = Duration::from_secs(10);
/// A rolling update that has created no pod for this long is stuck. It is the default of `progressDeadlineSeconds`.
pub const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);

// A canary in a crash loop starts at least once with the new version.
const _: () = assert!(LONGEST_BACKOFF.as_secs() < DEADLINE.as_secs());
// A follower that retries a refusal until the kubelet has caught up gives its answer in time.
const _: () = assert!(KUBELET_DELAY.as_secs() < DEADLINE.as_secs());
// A follower can try one ConfigMap of a commit, and then both, before its refusal counts.
const _: () = assert!(2 * GATHERING_TIME.as_secs() < SAME_COMMIT.as_secs());
