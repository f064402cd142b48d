//! The times of targets, followers and reports that depend on each other.
//!
//! The operator, the followers and a status run in different processes, and each relies on the others' timers. For
//! example, if targets lapsed before the kubelet has caught up, an outage of the operator would undo the last change.
//! The build fails if one of these relations breaks. `rollout::timing` builds on these times.

use std::time::Duration;

// Targets and the kubelet.

/// The kubelet syncs a pod's volumes every 60 to 90 s.
const LONGEST_KUBELET_SYNC: Duration = Duration::from_secs(90);
/// How often a follower rereads the files that the kubelet writes: the volumes and the token.
pub(crate) const KUBELET_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// By this time after a change, a follower assumes that all volumes of its pod are updated. A message calls
/// it "two minutes".
pub(crate) const KUBELET_DELAY: Duration = Duration::from_secs(120);
/// The pause between attempts at a refused version while the kubelet may still be late.
pub(crate) const REFUSAL_RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// The operator writes each target at least this often.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
/// A target is in force for this long. By then, the kubelet's volume has caught up with the target.
pub const LAPSE: Duration = KUBELET_DELAY;
/// The last targets of followers that switch together are taken to be at most this far apart.
pub(crate) const GROUP_TARGET_SKEW: Duration = RENEWAL_INTERVAL.saturating_mul(2);
/// How long a change waits for changes of the group's other members. The operator writes their targets one by one.
pub(crate) const GATHERING_TIME: Duration = Duration::from_secs(2);

const _: () = {
    // When a target lapses, the follower has seen a volume that is at least as new.
    assert!(LONGEST_KUBELET_SYNC.as_millis() + KUBELET_POLL_INTERVAL.as_millis() < LAPSE.as_millis());
    // A target stays in force if a renewal is lost.
    assert!(2 * RENEWAL_INTERVAL.as_millis() < LAPSE.as_millis());
    // A refused version is retried before the last attempt.
    assert!(REFUSAL_RETRY_INTERVAL.as_millis() < KUBELET_DELAY.as_millis());
};

// Applying a version.

/// The mesh promises that a daemon which lacks a write stops being current within this time.
const CURRENT_WITHIN: Duration = Duration::from_millis(overlay_protocol::values::CURRENT_MS);
/// If a daemon lacks a write and stays current for this long, the mesh has lost the write.
pub(crate) const LOST_AFTER: Duration = Duration::from_secs(15);
/// A failed download is not reported for this long. Its daemon may be a moment behind the watch's daemon, or ahead.
pub(crate) const SPREADING_TIME: Duration = Duration::from_secs(1);
/// The limit of the backoff between downloads.
pub(crate) const LONGEST_FETCH_PAUSE: Duration = Duration::from_secs(15);
/// The limit of the backoff between notifications of the program.
pub(crate) const LONGEST_NOTIFY_PAUSE: Duration = Duration::from_secs(5);
/// A program may start with its follower, or only once it has files. For this long after either event, a failed
/// notification is not a refusal.
pub(crate) const STARTUP_GRACE: Duration = Duration::from_secs(10);
/// The pause between two inspections of the files.
pub(crate) const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);
/// If files stay intact for this long, the count of consecutive damages starts again.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(60);

const _: () = {
    // A daemon that is cut off notices before a follower believes its old value.
    assert!(CURRENT_WITHIN.as_millis() < LOST_AFTER.as_millis());
    // Damage that follows every reload is found soon enough to count as consecutive.
    assert!(INSPECTION_INTERVAL.as_millis() < STABLE_AFTER.as_millis());
};

// Reports.

/// Jitter makes a pause of `retry::backoff` up to this many times as long.
const MAX_JITTER: u128 = 2;
/// The limit of the backoff before a watch is opened again.
pub(crate) const LONGEST_WATCH_PAUSE: Duration = Duration::from_secs(5);
/// The limit of the backoff between attempts to write a report.
pub(crate) const LONGEST_REPORT_PAUSE: Duration = Duration::from_secs(2);
/// After a data loss, a status expects all followers to report within this time of the first follower.
pub(crate) const SETTLING_TIME: Duration = Duration::from_secs(10);
/// How long a follower stays in a status after its last report.
pub const DEFAULT_REPORT_TTL: Duration = Duration::from_secs(60);

const _: () = {
    // A status waits long enough for a follower to reopen its watch, or to try its report twice.
    assert!(MAX_JITTER * LONGEST_WATCH_PAUSE.as_millis() <= SETTLING_TIME.as_millis());
    assert!(2 * MAX_JITTER * LONGEST_REPORT_PAUSE.as_millis() <= SETTLING_TIME.as_millis());
    // The lifetime of a report caps that wait, and must leave time for it.
    assert!(SETTLING_TIME.as_millis() < DEFAULT_REPORT_TTL.as_millis());
};
