//! Decides when a new [`FilesStatus`] is published. Performs no I/O.
//!
//! The caller computes the status after each change, and offers it to `try_publish`.
//!
//! A thousand pods report one change within seconds, and each report changes a count. That must not cause a thousand
//! writes to the API server. Deployment pipelines wait only for a *verdict*: a ConfigMap is written or has failed, all
//! pods have applied it, or a pod has failed on it. So a verdict is published at once, and mere counts after a delay
//! that doubles while they keep changing, from 2 s up to 30 s.
//!
//! When the same files are written again, as by a new leader, the pods are pending until they have seen that write.
//! Such a *relapse* holds back the whole status for up to 3 s, the *grace*, so that the OverlayNode's condition doesn't
//! flap and the status stays consistent.
//!
//! The *stage* of a rollout is its state, its step and the ConfigMap's `resourceVersion`.

use std::time::Duration;

use overlay_api::resource::{ConfigMapState, ConfigMapStatus, FileState, RolloutState};
use tokio::time::Instant;

use super::summary::FilesStatus;
use crate::files::timing::{FIRST_DELAY, LONGEST_DELAY, RELAPSE_GRACE};

/// Up to this many pods, each further pod of an applied key is a verdict.
const FEW_PODS: i32 = 10;

/// The last published status, and the timers for the next.
///
/// A `Pacing` lasts only as long as the mesh's list of ConfigMaps and keys. So two statuses are compared item by item.
pub(crate) struct Pacing {
    published: FilesStatus,
    published_at: Instant,
    /// How long the next change of counts waits.
    delay: Duration,
    /// When the changes that are not published yet are due.
    due: Option<Instant>,
    /// Until when the present relapse holds back the status.
    grace_ends_at: Option<Instant>,
}

impl Pacing {
    /// `published` is the status that the OverlayNode is known to have.
    pub(crate) fn new(published: FilesStatus, now: Instant) -> Self {
        Self { published, published_at: now, delay: FIRST_DELAY, due: None, grace_ends_at: None }
    }

    /// When to call [`Self::try_publish`] again, even if nothing changes.
    pub(crate) fn due(&self) -> Option<Instant> {
        // The later time counts, because a grace holds back even a status that is due. None is less than any time.
        self.due.max(self.grace_ends_at)
    }

    /// Records `status` as published and returns true if the caller must send it now. Otherwise, updates [`Self::due`].
    pub(crate) fn try_publish(&mut self, status: &FilesStatus, now: Instant) -> bool {
        // The grace counts from the start of a relapse.
        if !self.is_relapse(status) {
            self.grace_ends_at = None;
        } else if self.grace_ends_at.is_none() {
            self.grace_ends_at = Some(now + RELAPSE_GRACE);
        }
        // Any delayed change has undone itself, so nothing is due.
        if *status == self.published {
            self.due = None;
            return false;
        }

        // After a quiet time, the backoff starts over.
        if now >= self.published_at + 2 * self.delay {
            self.delay = FIRST_DELAY;
        }
        // The first unpublished change sets the time, so that later changes cannot postpone the status for ever.
        let due = *self.due.get_or_insert(now + self.delay);
        // A verdict skips the delay, but not the grace.
        let is_in_grace = self.grace_ends_at.is_some_and(|until| now < until);
        let can_wait = now < due && !self.has_new_verdict(status);
        if is_in_grace || can_wait {
            return false;
        }

        // The backoff also starts over for a new version, whose first counts are of interest.
        self.delay = if self.has_new_version(status) { FIRST_DELAY } else { LONGEST_DELAY.min(2 * self.delay) };
        self.published = status.clone();
        self.published_at = now;
        self.due = None;
        self.grace_ends_at = None;
        true
    }

    /// Whether an applied key is pending again, although there is no new version, failure or stage of a rollout.
    fn is_relapse(&self, status: &FilesStatus) -> bool {
        let files = || status.files.iter().zip(&self.published.files);
        let mut config_maps = status.config_maps.iter().zip(&self.published.config_maps);
        let has_new_stage = config_maps.any(|(current, before)| is_new_stage(current, before));
        let has_new_change = files().any(|(current, before)| current.last_change != before.last_change);
        let is_pending_again =
            files().any(|(current, before)| before.state == FileState::Applied && current.state == FileState::Pending);
        is_pending_again && !has_new_stage && !has_new_change
    }

    /// Whether `status` has an unpublished verdict. The end of a refusal counts too, because a stale refusal would fail
    /// the next pipeline.
    fn has_new_verdict(&self, status: &FilesStatus) -> bool {
        let mut decided = status.files.iter().filter(|file| file.state != FileState::Pending || file.unhealthy > 0);
        // A key that was refused and is pending now is not among `decided`, so it needs a check of its own.
        let mut refused_before = self.published.files.iter().filter(|file| file.state == FileState::Refused);
        self.has_new_config_map(status)
            || self.has_further_pod(status)
            || decided.any(|file| !self.published.has_same_verdict(file))
            || refused_before.any(|file| !status.has_same_verdict(file))
    }

    /// Whether an applied key with few pods has gained one. After a rolling update, a pipeline would otherwise read
    /// "1 of 1" for two replicas. A falling count is delayed, so pods that come and go still cause few writes.
    fn has_further_pod(&self, status: &FilesStatus) -> bool {
        let mut files = status.files.iter().zip(&self.published.files);
        files.any(|(current, before)| {
            current.state == FileState::Applied && before.pods < current.pods && current.pods <= FEW_PODS
        })
    }

    /// Whether a key has another version than in the published status, or a ConfigMap has a new verdict.
    fn has_new_version(&self, status: &FilesStatus) -> bool {
        let mut files = status.files.iter().zip(&self.published.files);
        self.has_new_config_map(status) || files.any(|(current, before)| current.content != before.content)
    }

    /// Whether a ConfigMap is newly written or has newly failed, or its rollout has reached a new stage.
    fn has_new_config_map(&self, status: &FilesStatus) -> bool {
        let differ = |(current, before): (&ConfigMapStatus, &ConfigMapStatus)| {
            let is_decided = current.state != ConfigMapState::Pending;
            let is_new_write = current.state != before.state || current.resource_version != before.resource_version;
            (is_decided && is_new_write) || is_new_stage(current, before)
        };
        status.config_maps.iter().zip(&self.published.config_maps).any(differ)
    }
}

/// Whether a rollout has begun to observe a step, or has entered or left a rollback. A mere reason for waiting is
/// delayed like a count.
fn is_new_stage(current: &ConfigMapStatus, before: &ConfigMapStatus) -> bool {
    let stage = |status: &ConfigMapStatus| {
        status.trial().map(|trial| (trial.state, trial.step, trial.resource_version.clone()))
    };
    // Leaving a rollback counts even if the next stage only waits, so that the status does not keep the old failure.
    let was_rolled_back = before.trial_state() == Some(RolloutState::RolledBack);
    // A trial that is not waiting either observes canaries or was rolled back.
    let is_verdict = current.trial_state().is_some_and(|state| state != RolloutState::Waiting);
    (is_verdict || was_rolled_back) && stage(current) != stage(before)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use k8s_openapi::jiff::Timestamp;
    use overlay_api::resource::{FileChange, FileStatus};

    use super::*;

    fn status(content: &str, applied: i32, pods: i32) -> FilesStatus {
        let change =
            FileChange { content: content.to_owned(), time: Time(Timestamp::UNIX_EPOCH), failures: Vec::new() };
        let file = FileStatus {
            key: "conf".parse().unwrap(),
            content: Some(content.to_owned()),
            state: if applied == pods { FileState::Applied } else { FileState::Pending },
            pods,
            applied,
            refused: 0,
            unhealthy: 0,
            unasked: 0,
            last_change: Some(change),
            message: None,
            behind: Vec::new(),
            message_kind: None,
            warnings: Vec::new(),
            warning_details: Vec::new(),
        };
        FilesStatus { files: vec![file], ..FilesStatus::default() }
    }

    /// The statuses that are published, if one is taken after each `interval`.
    fn published(statuses: impl Iterator<Item = FilesStatus>, interval: Duration) -> Vec<FilesStatus> {
        let mut now = Instant::now();
        let mut pacing = Pacing::new(status("old", 1_000, 1_000), now);
        let mut published = Vec::new();
        for status in statuses {
            now += interval;
            if pacing.try_publish(&status, now) {
                published.push(status);
            }
        }
        published
    }

    #[test]
    fn a_thousand_pods_cause_a_few_writes_and_the_last_one_at_once() {
        let reports = (0..=1_000).map(|applied| status("new", applied, 1_000));
        let written = published(reports, Duration::from_millis(20));
        assert!(written.len() <= 5, "{written:?}");
        assert_eq!(written.last(), Some(&status("new", 1_000, 1_000)));
    }

    #[test]
    fn nothing_is_written_while_nothing_changes() {
        let unchanged = std::iter::repeat_n(status("old", 1_000, 1_000), 100);
        assert_eq!(published(unchanged, Duration::from_secs(20)), []);
    }

    #[test]
    fn a_withdrawn_refusal_and_a_first_pod_are_written_at_once() {
        let mut refused = status("old", 0, 1);
        refused.files[0].state = FileState::Refused;
        let changes = [refused, status("old", 0, 1), status("old", 0, 0), status("old", 1, 1)];
        assert_eq!(published(changes.clone().into_iter(), Duration::ZERO), changes);
    }

    #[test]
    fn a_further_pod_among_few_is_written_at_once_and_a_lost_one_is_not() {
        let applied = |pods| status("new", pods, pods);
        let changes = [1, 2, 1, 2, 3, 11].map(applied);
        assert_eq!(published(changes.into_iter(), Duration::ZERO), [1, 2, 3].map(applied));
    }

    #[test]
    fn pods_that_come_and_go_cause_few_writes() {
        let restarts = (0..1_000).flat_map(|_| [status("old", 1_000, 1_001), status("old", 1_001, 1_001)]);
        let written = published(restarts, Duration::from_millis(50));
        assert!((1..=12).contains(&written.len()), "{}", written.len());
    }

    #[test]
    fn a_rewrite_of_the_same_content_is_pending_only_if_that_lasts() {
        let written = |version: &str, content, applied| {
            let stored =
                serde_json::json!([{ "name": "a", "target": "conf", "state": "Written", "resourceVersion": version }]);
            FilesStatus { config_maps: serde_json::from_value(stored).unwrap(), ..status(content, applied, 2) }
        };
        // The applied pods in each second, and those of the statuses that are published.
        for (case, version, content, counts, expected) in [
            ("a renewal, or a new leader", "1", "old", vec![0, 1, 1, 2, 0, 2], vec![]),
            ("a new annotation", "2", "old", vec![0, 1, 2], vec![2]),
            ("a silent pod", "2", "old", vec![0, 1, 1, 1], vec![1]),
            ("a change", "2", "new", vec![0, 2], vec![0, 2]),
        ] {
            let mut now = Instant::now();
            let mut pacing = Pacing::new(written("1", "old", 2), now);
            let mut published = Vec::new();
            for applied in counts {
                now += Duration::from_secs(1);
                if pacing.try_publish(&written(version, content, applied), now) {
                    published.push(applied);
                }
            }
            assert_eq!(published, expected, "{case}");
        }
    }
}
