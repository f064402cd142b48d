//! Keeps the mesh equal to one ConfigMap, with the code of `value sync --watch`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt;
use kube::core::ObjectMeta;
use overlay_client::{ObjectName, TopicFilter, Values, Version};
use overlay_files::source::{Original, Snapshot, Source, SyncError};
use overlay_files::{Log, Notice};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::config_maps::ConfigMaps;
use super::quota::Permit;
use super::stable_copy::state_of;
use super::watches::Versions;
use crate::controllers::files::observed::{Observed, Written};
use crate::controllers::files::plan::{Plan, PlannedConfigMap};
use crate::controllers::problem::{describe, quote};
use crate::k8s::config_map;
use crate::log_target;

/// The pause after the mesh has refused the operator. Daemons admit it only once they have their new configuration.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// A source may hear of a new stable version before the director has got the answer to its own write.
const ACCEPTANCE_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const MISSING: &str =
    "it does not exist, so the mesh keeps what it has: create it, or remove it from spec.values.configMaps";

/// A ConfigMap, and the key or prefix that has its content.
pub(crate) struct Feed {
    pub(crate) name: String,
    pub(crate) target: TopicFilter,
    pub(crate) is_stable_copy: bool,
}

impl Feed {
    /// With a rollout, the key is written from the stable copy. So it never has a content that is not saved.
    pub(crate) fn of_key(plan: &Plan, config_map: &PlannedConfigMap) -> Self {
        let is_stable_copy = config_map.rollout.is_some();
        let name = if is_stable_copy { plan.stable_copy(config_map) } else { config_map.name.clone() };
        Self { name, target: config_map.target.clone(), is_stable_copy }
    }

    pub(crate) fn of_candidate(plan: &Plan, config_map: &PlannedConfigMap) -> Option<Self> {
        let key = plan.candidate_key(&config_map.target)?;
        Some(Self { name: config_map.name.clone(), target: (&key).into(), is_stable_copy: false })
    }

    /// What changes when the key is to be written again. A stable copy also changes with each step.
    pub(crate) fn version(&self, metadata: &ObjectMeta) -> Option<String> {
        if self.is_stable_copy { Some(state_of(metadata).ok()??.stamp()) } else { metadata.resource_version.clone() }
    }
}

/// Writes the ConfigMap whenever that is needed, and notes each result in `observed`.
pub(crate) async fn keep_written(
    config_maps: &ConfigMaps,
    plan: &Plan,
    config_map: Feed,
    values: Values,
    observed: &watch::Sender<Observed>,
) -> Infallible {
    let config_map = &config_map;
    if config_map.is_stable_copy {
        let exists =
            |observed: &Observed| observed.rollouts.get(&config_map.target).is_some_and(|it| it.decision.is_some());
        // The sender outlives this future.
        observed.subscribe().wait_for(exists).await.ok();
    }
    let source =
        Source { values, keys: config_map.target.clone(), ttl: None, log: log(plan, config_map, observed.clone()) };
    let mut original = ConfigMapOriginal {
        config_maps,
        versions: config_maps.versions(&config_map.name),
        config_map,
        observed,
        last_read: None,
        upload: None,
    };
    loop {
        let Err(error) = source.keep_synced(&mut original).await;
        original.handle_result(Err(&error));
        sleep(REFUSED_PAUSE).await;
    }
}

fn log(plan: &Plan, config_map: &Feed, observed: watch::Sender<Observed>) -> Log {
    let namespace = plan.namespace().to_owned();
    let name = plan.node.name.clone();
    let target = config_map.target.clone();
    let config_map = config_map.name.clone();
    Log::new(move |notice| match notice {
        Notice::Info(text) => tracing::info!(target: log_target::FILES_SOURCE, namespace, name, config_map, "{text}"),
        Notice::Warning(text) => {
            tracing::warn!(target: log_target::FILES_SOURCE, namespace, name, config_map, "{text}")
        }
        Notice::Doubt(doubt) => {
            observed.send_modify(|observed| observed.sources.entry(target.clone()).or_default().doubt = doubt);
        }
        Notice::Progress { .. } => {}
    })
}

struct ConfigMapOriginal<'a> {
    config_maps: &'a ConfigMaps,
    versions: Versions,
    config_map: &'a Feed,
    observed: &'a watch::Sender<Observed>,
    /// What the present attempt writes. None if the ConfigMap could not be read.
    last_read: Option<Written>,
    /// Covers the content of the present attempt.
    upload: Option<Permit<'a>>,
}

impl ConfigMapOriginal<'_> {
    /// Whether the director has this stable version too. An old export of the copy is consistent in itself.
    async fn is_accepted(&self, stable: Option<ObjectName>) -> bool {
        let key = &self.config_map.target;
        let decided = |observed: &Observed| Some(observed.rollouts.get(key)?.decision.as_ref()?.state.stable());
        let mut observed = self.observed.subscribe();
        timeout(ACCEPTANCE_TIMEOUT, observed.wait_for(|observed| decided(observed) == stable).map(drop)).await.is_ok()
    }

    /// The versions that the surveys show for the keys of this ConfigMap.
    fn surveyed_versions(&self) -> BTreeMap<TopicFilter, Version> {
        let observed = self.observed.borrow();
        let own = observed.keys.iter().filter(|(key, _)| self.config_map.target.covers(key));
        own.filter_map(|(key, status)| Some((key.clone(), status.version?))).collect()
    }
}

impl Original for ConfigMapOriginal<'_> {
    const OWNS_ITS_KEY: bool = true;

    async fn read(&mut self) -> Result<Snapshot, SyncError> {
        self.last_read = None;
        self.upload = None;
        let mut upload = self.config_maps.reserve_upload().await;
        let permit = self.config_maps.permit().await;
        let found = self.config_maps.api().get_opt(&self.config_map.name).await;
        let found = found.map_err(|error| SyncError::Invalid(format!("it cannot be read: {}", describe(&error))))?;
        let found = found.ok_or_else(|| SyncError::Invalid(MISSING.to_owned()))?;
        let resource_version = self.config_map.version(&found.metadata).unwrap_or_default();
        let stable = state_of(&found.metadata).ok().flatten().map(|state| state.stable());
        let is_immutable = found.immutable == Some(true);
        let files = config_map::files(found);
        drop(permit);
        upload.shrink_to(files.iter().map(|(name, bytes)| name.len() + bytes.len()).sum());
        if self.config_map.is_stable_copy && stable != Some(config_map::content(&files)?) {
            return Err(SyncError::Invalid("somebody has edited its stable copy, which is being restored".to_owned()));
        }
        if self.config_map.is_stable_copy && !self.is_accepted(stable).await {
            return Err(SyncError::Invalid("the operator has not verified its stable copy yet".to_owned()));
        }
        let mut contents = BTreeMap::new();
        if let Some(prefix) = self.config_map.target.prefix() {
            contents.extend(files.iter().map(|(name, bytes)| (format!("{prefix}{name}"), ObjectName::of(bytes))));
        }
        self.last_read = Some(Written { resource_version, is_immutable, contents, replaced: self.surveyed_versions() });
        self.upload = Some(upload);
        Snapshot::of_files(files)
    }

    async fn changed(&mut self) {
        loop {
            let version = self.versions.next().await.and_then(|metadata| self.config_map.version(&metadata));
            if version.as_ref() != self.last_read.as_ref().map(|read| &read.resource_version) {
                return;
            }
        }
    }

    fn handle_result(&mut self, result: Result<Option<ObjectName>, &SyncError>) {
        self.upload = None;
        let target = &self.config_map.target;
        self.observed.send_modify(|observed| {
            let state = observed.sources.entry(target.clone()).or_default();
            match result {
                Ok(folder) => {
                    let mut written = self.last_read.clone().unwrap_or_default();
                    written.contents.extend(folder.map(|content| (target.to_string(), content)));
                    state.written = Some(written);
                    state.failure = None;
                }
                Err(error) => state.failure = Some(quote(&error.to_string())),
            }
        });
    }
}
