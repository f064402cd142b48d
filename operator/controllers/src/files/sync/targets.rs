//! Writes the [target](overlay_files::target) of one ConfigMap.
//!
//! A target confirms the key after each change, when a follower connects, and every 20 s.
//!
//! Each write first checks with the API server that the key is current. On any error, no target is written. The
//! previous target then lapses, and the followers fall back to the kubelet's volume.

use std::collections::BTreeSet;
use std::convert::Infallible;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use overlay_api::k8s::client_error::describe;
use overlay_api::k8s::read;
use overlay_client::{ObjectName, SetOptions, Topic, TopicFilter, ValueError, ValueSet, Values};
use overlay_files::rollout::State;
use overlay_files::status::{FollowerStatus, Targets};
use overlay_files::target::{FollowerId, RENEWAL_INTERVAL, Target};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::source::Route;
use super::stable_copy::state_of;
use crate::files::observed::Observed;
use crate::files::timing::{SHORTEST_RENEWAL, TARGET_BATCH_TIME, WARN_AFTER_FAILURES};
use crate::log_target;

#[derive(Debug, thiserror::Error)]
enum TargetError {
    #[error("{}", describe(.0))]
    Cluster(#[from] kube::Error),
    #[error(transparent)]
    Mesh(#[from] ValueError),
    #[error("the ConfigMap has changed since its key was written")]
    Outdated,
}

/// A *draft* has the inputs of a target, as the operator has observed them, before the API server has confirmed them.
/// When they change, a new target is written at once.
#[derive(Debug, PartialEq, Eq)]
struct Draft {
    /// The hash of the files that the key has.
    content: ObjectName,
    /// The [`Route::stamp`] of the ConfigMap when the key was written from it.
    stamp: String,
    is_immutable: bool,
    /// The state of the rollout, so that each new step, canary or rollback causes a target at once. None without one.
    rollout: Option<State>,
    /// The `resourceVersion` of the user's ConfigMap at the rollout's last decision.
    decided_resource_version: Option<String>,
}

/// Keeps the target of one ConfigMap in force.
pub(crate) struct TargetWriter {
    pub(crate) api: Api<ConfigMap>,
    /// The name of the user's ConfigMap.
    pub(crate) config_map: String,
    /// The key that the target confirms, and the ConfigMap from which that key is written.
    pub(crate) route: Route,
    /// The key of the target itself.
    pub(crate) target_key: Topic,
    pub(crate) values: Values,
}

impl TargetWriter {
    /// Writes a target when the draft changes, and otherwise when `interval` has passed since the last attempt.
    pub(crate) async fn run(self, mut observed: watch::Receiver<Observed>) -> Infallible {
        let mut last_draft = None;
        let mut attempted_at = Instant::now();
        let mut interval = RENEWAL_INTERVAL;
        let mut waiting_before = BTreeSet::new();
        let mut failures = 0_u64;
        loop {
            let draft = self.draft(&observed.borrow_and_update());
            // A follower that has just connected should not wait for the regular renewal.
            let waiting = waiting_followers(&observed.borrow(), &self.route.destination);
            if !waiting.is_subset(&waiting_before) {
                interval = SHORTEST_RENEWAL;
            }
            waiting_before = waiting;
            if draft != last_draft || attempted_at.elapsed() >= interval {
                let result = self.write(draft.as_ref()).await;
                failures = if result.is_ok() { 0 } else { failures + 1 };
                // Warn only once for each series of failures.
                if failures == WARN_AFTER_FAILURES
                    && let Err(error) = &result
                {
                    tracing::warn!(
                        target: log_target::FILES_TARGETS,
                        config_map = self.route.name,
                        "pods will get changes from the kubelet: {error}"
                    );
                }
                interval = if result.is_ok() { RENEWAL_INTERVAL } else { SHORTEST_RENEWAL };
                attempted_at = Instant::now();
                last_draft = draft;
            }
            // Let changes accumulate, because each round scans all reports. Then wait for a change or the next renewal.
            sleep(TARGET_BATCH_TIME).await;
            timeout_at(attempted_at + interval, observed.changed()).await.ok();
        }
    }

    /// None if no follower needs a target, or if the operator cannot confirm a version.
    fn draft(&self, observed: &Observed) -> Option<Draft> {
        let key = &self.route.destination;
        let rollout = observed.rollouts.get(key);
        // A rollout always needs a target, because the target names its canaries.
        if rollout.is_none() && !observed.followers(key).iter().any(needs_target) {
            return None;
        }
        if rollout.is_some_and(|rollout| rollout.awaits_list) {
            return None;
        }
        let source = observed.sources.get(key)?;
        // The last attempt to write the key has failed, so the key may be stale.
        if source.failure.is_some() {
            return None;
        }
        let written = source.written.as_ref()?;
        // With a rollout, nothing is confirmed while its state is unknown, as when the stable copy cannot be read.
        let state = if self.route.is_stable_copy { Some(observed.rollout_state(key)?.clone()) } else { None };
        Some(Draft {
            content: *written.contents.get(key.as_str())?,
            stamp: written.stamp.clone(),
            is_immutable: written.is_immutable,
            rollout: state,
            decided_resource_version: rollout.and_then(|rollout| rollout.resource_version.clone()),
        })
    }

    /// Writes a target, if the API server confirms that `draft` is current. Does nothing without a draft.
    async fn write(&self, draft: Option<&Draft>) -> Result<(), TargetError> {
        let Some(draft) = draft else { return Ok(()) };
        // The mesh orders writes by a version. Get that version before asking the API server, so that a delayed write
        // loses to the next write.
        let write_version = self.values.begin_set(&self.target_key).await?;
        let metadata = self.api.get_metadata(&self.route.name).await?.metadata;
        if self.route.stamp(&metadata).as_ref() != Some(&draft.stamp) {
            return Err(TargetError::Outdated);
        }
        // With a template list, a new pod may have started with an edit that the rollout has not seen yet. A target
        // from before that edit would take the new version away from the pod.
        if draft.rollout.as_ref().is_some_and(|state| state.template_list().is_some()) {
            let latest = read::found(self.api.get_metadata(&self.config_map).await)?;
            if latest.and_then(|latest| latest.metadata.resource_version) != draft.decided_resource_version {
                return Err(TargetError::Outdated);
            }
        }
        // A rollout's target also names the new version and its canaries. It comes from the state just read, because
        // the stamp does not change with a step, and so does not show whether `draft.rollout` is current.
        let target = match state_of(&metadata) {
            Ok(Some(state)) if self.route.is_stable_copy => state.target(&self.route.name),
            _ => Target::new(draft.content, &self.route.name).with_immutable(draft.is_immutable),
        };
        let mut set = ValueSet::default();
        set.insert(&self.target_key, "application/json", serde_json::json!(target).to_string().as_bytes())?;
        Ok(self.values.finish_set(&self.target_key, write_version, &set, SetOptions::default()).await?)
    }
}

/// Whether the follower also has the kubelet's volume, or has heard a target. After its first target, a follower
/// accepts only versions that targets name.
fn needs_target(follower: &FollowerStatus) -> bool {
    follower.selection.initial.is_some() || follower.selection.targets == Some(Targets::Heard)
}

/// The followers that have heard no target since they connected.
fn waiting_followers(observed: &Observed, key: &TopicFilter) -> BTreeSet<FollowerId> {
    let waiting =
        observed.followers(key).iter().filter(|follower| follower.selection.targets == Some(Targets::Awaited));
    waiting.map(|follower| FollowerId::of(&follower.application, &follower.name)).collect()
}
