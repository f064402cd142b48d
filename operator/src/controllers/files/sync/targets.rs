//! Writes the target of one ConfigMap: after its key, for followers that have just connected, and every 20 s.
//!
//! Each write first asks the API server. Whatever goes wrong causes silence, in which pods come to follow the kubelet.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use overlay_client::{ObjectName, SetOptions, Topic, TopicFilter, ValueError, ValueSet, Values};
use overlay_files::rollout::State;
use overlay_files::status::{FollowerStatus, Targets};
use overlay_files::target::{FollowerId, RENEWAL_INTERVAL, Target};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::source::Feed;
use super::stable_copy::state_of;
use crate::controllers::files::observed::Observed;
use crate::log_target;

/// Followers that connect, and failures, cause at most one write in this time.
const SHORTEST_RENEWAL: Duration = Duration::from_secs(1);
/// Each look goes through all reports, so changes within this time are handled together.
const BATCH_TIME: Duration = Duration::from_millis(20);
const WARN_AFTER_FAILURES: u64 = 10;

#[derive(Debug, thiserror::Error)]
enum TargetError {
    #[error(transparent)]
    Cluster(#[from] kube::Error),
    #[error(transparent)]
    Mesh(#[from] ValueError),
    #[error("the ConfigMap has changed since its key was written")]
    Outdated,
}

/// What a target would say now.
#[derive(Debug, PartialEq, Eq)]
struct Draft {
    content: ObjectName,
    /// The version of the ConfigMap from which the key has it.
    version: String,
    is_immutable: bool,
    rollout: Option<State>,
    /// The version of the user's ConfigMap that the rollout is about.
    decided_version: Option<String>,
}

pub(crate) struct TargetWriter {
    pub(crate) api: Api<ConfigMap>,
    /// The name of the user's ConfigMap.
    pub(crate) config_map: String,
    pub(crate) feed: Feed,
    pub(crate) key: Topic,
    pub(crate) values: Values,
}

impl TargetWriter {
    pub(crate) async fn run(self, mut observed: watch::Receiver<Observed>) -> Infallible {
        let mut last_draft = None;
        let mut written_at = Instant::now();
        let mut interval = RENEWAL_INTERVAL;
        let mut greeted = BTreeSet::new();
        let mut failures = 0_u64;
        loop {
            let draft = self.draft(&observed.borrow_and_update());
            let awaiting = awaiting(&observed.borrow(), &self.feed.target);
            if !awaiting.is_subset(&greeted) {
                interval = SHORTEST_RENEWAL;
            }
            greeted = awaiting;
            if draft != last_draft || written_at.elapsed() >= interval {
                let result = self.write(draft.as_ref()).await;
                failures = if result.is_ok() { 0 } else { failures + 1 };
                if failures == WARN_AFTER_FAILURES
                    && let Err(error) = &result
                {
                    tracing::warn!(target: log_target::FILES_TARGETS, config_map = self.feed.name, "pods will get changes from the kubelet: {error}");
                }
                interval = if result.is_ok() { RENEWAL_INTERVAL } else { SHORTEST_RENEWAL };
                written_at = Instant::now();
                last_draft = draft;
            }
            sleep(BATCH_TIME).await;
            timeout_at(written_at + interval, observed.changed()).await.ok();
        }
    }

    /// None if no follower needs a target, or if the operator can't vouch for one.
    fn draft(&self, observed: &Observed) -> Option<Draft> {
        let key = &self.feed.target;
        let news = observed.rollouts.get(key);
        // A follower that has heard a target accepts only what targets name, so it needs the next one too.
        let needs_target =
            |it: &FollowerStatus| it.guidance.initial.is_some() || it.guidance.targets == Some(Targets::Heard);
        if news.is_none() && !observed.followers(key).iter().any(needs_target) {
            return None;
        }
        if news.is_some_and(|news| news.awaits_list) {
            return None;
        }
        let written = observed.sources.get(key).filter(|source| source.failure.is_none())?.written.as_ref()?;
        let rollout = if self.feed.is_stable_copy { Some(news?.decision.as_ref()?.state.clone()) } else { None };
        Some(Draft {
            content: *written.contents.get(key.as_str())?,
            version: written.resource_version.clone(),
            is_immutable: written.is_immutable,
            rollout,
            decided_version: news.and_then(|news| news.resource_version.clone()),
        })
    }

    /// The version is taken before the question, so a write that comes late loses to the next one.
    async fn write(&self, draft: Option<&Draft>) -> Result<(), TargetError> {
        let Some(draft) = draft else { return Ok(()) };
        // Daemons that offer no version have no followers that obey targets.
        let Some(version) = self.values.begin_set(&self.key).await? else { return Ok(()) };
        let metadata = self.api.get_metadata(&self.feed.name).await?.metadata;
        if self.feed.version(&metadata).as_ref() != Some(&draft.version) {
            return Err(TargetError::Outdated);
        }
        // A target from before an edit would take the latest version from a new pod that has started with it.
        if draft.rollout.as_ref().is_some_and(|state| state.template_list().is_some()) {
            let latest = self.api.get_metadata_opt(&self.config_map).await?;
            if latest.and_then(|latest| latest.metadata.resource_version) != draft.decided_version {
                return Err(TargetError::Outdated);
            }
        }
        let target = match state_of(&metadata) {
            Ok(Some(state)) if self.feed.is_stable_copy => state.target(&self.feed.name),
            _ => Target::new(draft.content, &self.feed.name).with_immutable(draft.is_immutable),
        };
        let mut set = ValueSet::default();
        set.insert(&self.key, "application/json", serde_json::json!(target).to_string().as_bytes())?;
        Ok(self.values.finish_set(&self.key, version, &set, SetOptions::default()).await?)
    }
}

/// The followers that have heard no target since they connected.
fn awaiting(observed: &Observed, key: &TopicFilter) -> BTreeSet<FollowerId> {
    let awaiting = observed.followers(key).iter().filter(|it| it.guidance.targets == Some(Targets::Awaited));
    awaiting.map(|follower| FollowerId::of(&follower.application, &follower.name)).collect()
}
