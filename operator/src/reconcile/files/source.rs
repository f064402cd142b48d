//! Keeps the mesh equal to one ConfigMap, with the code of `value sync --watch`.
//!
//! Only the metadata of this one ConfigMap is watched. Its content is read from the API server for each write, and is not kept.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::{self, Event};
use kube::{Api, ResourceExt};
use overlay_client::{ObjectName, TopicFilter, Values, Version};
use overlay_files::source::{Original, Snapshot, Source, SyncError};
use overlay_files::{Log, Notice};
use tokio::sync::watch;
use tokio::time::sleep;

use super::observed::{Observed, Written};
use super::plan::{Plan, PlannedConfigMap};
use crate::config_map;
use crate::reconcile::problem::{describe, quote};
use crate::reconcile::retry;

/// The pause after the mesh has refused the operator. Daemons admit it only once they have their new configuration.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// Writes the ConfigMap whenever that is needed, and notes each result in `observed`.
pub(super) async fn keep_written(
    cluster: &kube::Client,
    plan: &Plan,
    config_map: &PlannedConfigMap,
    values: Values,
    observed: &watch::Sender<Observed>,
) -> Infallible {
    let source =
        Source { values, keys: config_map.target.clone(), ttl: None, log: log(plan, config_map, observed.clone()) };
    let by_name = watcher::Config::default().fields(&format!("metadata.name={}", config_map.name));
    let mut original = ConfigMapOriginal {
        api: Api::namespaced(cluster.clone(), plan.namespace()),
        events: retry::watch(Api::namespaced(cluster.clone(), plan.namespace()), by_name).boxed(),
        config_map,
        observed,
        listed_version: None,
        last_read: None,
    };
    loop {
        let Err(error) = source.keep_synced(&mut original).await;
        original.handle_result(Err(&error));
        sleep(REFUSED_PAUSE).await;
    }
}

fn log(plan: &Plan, config_map: &PlannedConfigMap, observed: watch::Sender<Observed>) -> Log {
    let namespace = plan.namespace().to_owned();
    let name = plan.node.name.clone();
    let target = config_map.target.clone();
    let config_map = config_map.name.clone();
    Log::new(move |notice| match notice {
        Notice::Info(text) => tracing::info!(namespace, name, config_map, "{text}"),
        Notice::Warning(text) => tracing::warn!(namespace, name, config_map, "{text}"),
        Notice::Doubt(doubt) => {
            observed.send_modify(|observed| observed.sources.entry(target.clone()).or_default().doubt = doubt);
        }
        Notice::Progress { .. } => {}
    })
}

struct ConfigMapOriginal<'a> {
    api: Api<ConfigMap>,
    events: BoxStream<'static, watcher::Result<Event<PartialObjectMeta<ConfigMap>>>>,
    config_map: &'a PlannedConfigMap,
    observed: &'a watch::Sender<Observed>,
    /// The version in the list that the watch is receiving.
    listed_version: Option<String>,
    /// What the present attempt writes. None if the ConfigMap could not be read.
    last_read: Option<Written>,
}

impl ConfigMapOriginal<'_> {
    /// Waits for the watch to say which version the ConfigMap has. None means that it does not exist.
    async fn next_version(&mut self) -> Option<String> {
        loop {
            let Some(event) = self.events.next().await else { return std::future::pending().await };
            match event {
                Ok(Event::Init) => self.listed_version = None,
                Ok(Event::InitApply(listed)) => self.listed_version = listed.resource_version(),
                Ok(Event::InitDone) => return self.listed_version.take(),
                Ok(Event::Apply(changed)) => return changed.resource_version(),
                Ok(Event::Delete(_)) => return None,
                Err(error) => tracing::warn!(config_map = self.config_map.name, %error, "watch failed, retrying"),
            }
        }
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
        let found = self.api.get_opt(&self.config_map.name).await;
        let found = found.map_err(|error| SyncError::Invalid(format!("it cannot be read: {}", describe(&error))))?;
        let Some(found) = found else {
            let reason =
                "it does not exist, so the mesh keeps what it has: create it, or remove it from spec.values.configMaps";
            return Err(SyncError::Invalid(reason.to_owned()));
        };
        let resource_version = found.resource_version().unwrap_or_default();
        let files = config_map::files(found);
        let mut contents = BTreeMap::new();
        if let Some(prefix) = self.config_map.target.prefix() {
            contents.extend(files.iter().map(|(name, bytes)| (format!("{prefix}{name}"), ObjectName::of(bytes))));
        }
        self.last_read = Some(Written { resource_version, contents, replaced: self.surveyed_versions() });
        Snapshot::of_files(files)
    }

    async fn changed(&mut self) {
        loop {
            let version = self.next_version().await;
            if version.as_ref() != self.last_read.as_ref().map(|read| &read.resource_version) {
                return;
            }
        }
    }

    fn handle_result(&mut self, result: Result<Option<ObjectName>, &SyncError>) {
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
