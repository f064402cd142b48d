//! Keeps a key or prefix of the mesh equal to one ConfigMap.
//!
//! The loop that uploads, retries and repairs is [`Source`], which `value sync --watch` uses too. This module gives it
//! a ConfigMap as its [`Input`], and records the results for the status.
//!
//! With a rollout, the ConfigMap is the stable copy. Everything in that copy reaches all pods, and somebody could edit
//! it or overwrite it with an old export. So a copy is written only if its files match its saved state, and the
//! director confirms that version.
//!
//! A ConfigMap with a rollout therefore has two `Route`s: from the stable copy to the key that all pods follow, and from
//! the user's ConfigMap to a second key, which only canaries read.
//!
//! For each attempt, `Source` calls `read`, uploads the files, and calls `handle_result`.

use std::collections::BTreeMap;
use std::convert::Infallible;

use futures::FutureExt;
use kube::core::ObjectMeta;
use kube::runtime::events::EventType;
use overlay_api::k8s::client_error::describe;
use overlay_api::k8s::config_map;
use overlay_client::{ObjectName, TopicFilter, Values, Version};
use overlay_files::rollout::State;
use overlay_files::source::{Input, Snapshot, Source, SyncError};
use overlay_files::{Log, Notice, file_warning};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::config_maps::ConfigMaps;
use super::quota::Permit;
use super::stable_copy::state_of;
use super::watches::ConfigMapChanges;
use crate::events;
use crate::files::observed::{Observed, Written};
use crate::files::plan::{Plan, PlannedConfigMap};
use crate::files::timing::{ACCEPTANCE_TIMEOUT, REFUSED_PAUSE};
use crate::log_target;
use crate::problem::quote;

/// The status message for a ConfigMap that does not exist.
pub(crate) const MISSING: &str =
    "it does not exist, so the mesh keeps what it has: create it, or remove it from spec.values.configMaps";

/// A ConfigMap, and the key or prefix to which it is written.
pub(crate) struct Route {
    pub(crate) name: String,
    pub(crate) destination: TopicFilter,
    /// Whether `name` is the operator's stable copy, and not the user's ConfigMap.
    pub(crate) is_stable_copy: bool,
}

impl Route {
    /// The route of the key that pods follow. With a rollout, it reads the stable copy, so that the key never has a
    /// version that is not saved.
    pub(crate) fn of_key(plan: &Plan, config_map: &PlannedConfigMap) -> Self {
        let is_stable_copy = config_map.rollout.is_some();
        let name = if is_stable_copy { plan.stable_copy(config_map) } else { config_map.name.clone() };
        Self { name, destination: config_map.destination.clone(), is_stable_copy }
    }

    /// The route from the user's ConfigMap to the key that canaries read. None without a rollout.
    pub(crate) fn of_new_version(plan: &Plan, config_map: &PlannedConfigMap) -> Option<Self> {
        let key = plan.new_version_key(&config_map.destination)?;
        Some(Self { name: config_map.name.clone(), destination: (&key).into(), is_stable_copy: false })
    }

    /// Returns a *stamp*: a text that changes whenever the key must be written again. None for a stable copy without a
    /// readable state.
    pub(super) fn stamp(&self, metadata: &ObjectMeta) -> Option<String> {
        if !self.is_stable_copy {
            return metadata.resource_version.clone();
        }
        // The `resourceVersion` of a stable copy also changes with each step of a rollout, while its files stay. The
        // state's stamp changes only with the stable version, or when the user asks to skip or retry a rollout.
        let state = state_of(metadata).ok().flatten()?;
        Some(state.stamp())
    }
}

/// Writes the ConfigMap whenever that is needed, and records each result in `observed`.
pub(crate) async fn keep_written(
    config_maps: &ConfigMaps,
    plan: &Plan,
    route: Route,
    values: Values,
    observed: &watch::Sender<Observed>,
) -> Infallible {
    if route.is_stable_copy {
        // The copy may not exist before the director's first decision. The sender outlives this future.
        observed.subscribe().wait_for(|observed| observed.rollout_state(&route.destination).is_some()).await.ok();
    }
    // Without a `ttl`, the values get the longest lifetime that the mesh allows.
    let source =
        Source { values, keys: route.destination.clone(), ttl: None, log: log(plan, &route, observed.clone()) };
    let changes = config_maps.subscribe(&route.name);
    let mut input =
        ConfigMapInput { config_maps, plan, changes, route: &route, observed, last_read: None, upload: None };
    loop {
        // This returns only if the mesh refuses the operator before the first sync. That is normal until the daemons
        // have the configuration that admits the operator.
        let Err(error) = source.keep_synced(&mut input).await;
        input.handle_result(Err(&error));
        sleep(REFUSED_PAUSE).await;
    }
}

/// Passes the notices of a [`Source`] on to the operator's log. A doubt goes to `observed` instead.
fn log(plan: &Plan, route: &Route, observed: watch::Sender<Observed>) -> Log {
    let namespace = plan.namespace().to_owned();
    let name = plan.node.name.clone();
    let destination = route.destination.clone();
    let config_map = route.name.clone();
    Log::new(move |notice| match notice {
        Notice::Info(text) => tracing::info!(target: log_target::FILES_SOURCE, namespace, name, config_map, "{text}"),
        Notice::Warning(text) => {
            tracing::warn!(target: log_target::FILES_SOURCE, namespace, name, config_map, "{text}")
        }
        Notice::Doubt(doubt) => {
            observed.send_modify(|observed| observed.sources.entry(destination.clone()).or_default().doubt = doubt);
        }
        // The progress of an upload is not worth a log line.
        Notice::Uploaded { .. } => {}
    })
}

/// The input of a `Source`: one ConfigMap, which is read from the API server for each attempt.
struct ConfigMapInput<'a> {
    config_maps: &'a ConfigMaps,
    plan: &'a Plan,
    /// The watch of the ConfigMap's metadata. It may lag, so it only says when to read again.
    changes: ConfigMapChanges,
    route: &'a Route,
    observed: &'a watch::Sender<Observed>,
    /// The version that the present attempt writes. None if the ConfigMap could not be read.
    last_read: Option<Written>,
    /// The reserved memory for the files of the present attempt.
    upload: Option<Permit<'a>>,
}

impl ConfigMapInput<'_> {
    /// Waits for the director to confirm this stable version, and returns false after a timeout. An old export of the
    /// copy is consistent in itself, so only the director can tell that it is outdated.
    async fn wait_for_confirmation(&self, stable: Option<ObjectName>) -> bool {
        let key = &self.route.destination;
        let agrees = |observed: &Observed| observed.rollout_state(key).map(State::stable) == stable;
        let mut observed = self.observed.subscribe();
        timeout(ACCEPTANCE_TIMEOUT, observed.wait_for(agrees).map(drop)).await.is_ok()
    }

    /// Identifies the last write that the operator has read back from the mesh, for each key of this ConfigMap.
    fn surveyed_versions(&self) -> BTreeMap<TopicFilter, Version> {
        let observed = self.observed.borrow();
        let own = observed.keys.iter().filter(|(key, _)| self.route.destination.covers(key));
        own.filter_map(|(key, status)| Some((key.clone(), status.version?))).collect()
    }
}

impl Input for ConfigMapInput<'_> {
    // If somebody else changes a key, the source writes it again without waiting for an edit.
    const OWNS_ITS_KEYS: bool = true;

    async fn read(&mut self) -> Result<Snapshot, SyncError> {
        self.last_read = None;
        self.upload = None;

        // Two quotas bound the operator's memory. `upload` covers the files until the daemons have answered. Their size
        // is unknown before the response, so reserve the maximum and give back the rest afterwards.
        let mut upload = self.config_maps.reserve_upload().await;
        // `permit` covers only the request, which takes several times the size of the files. It is dropped before any
        // wait for the director or the mesh, because the director needs such a permit to save a rollout.
        let permit = self.config_maps.permit().await;
        let found = self.config_maps.get(&self.route.name).await;
        let found = found.map_err(|error| SyncError::Invalid(format!("it cannot be read: {}", describe(&error))))?;
        let found = found.ok_or_else(|| SyncError::Invalid(MISSING.to_owned()))?;
        let stamp = self.route.stamp(&found.metadata).unwrap_or_default();
        // The hash that the files should have, if this is a stable copy.
        let stable = state_of(&found.metadata).ok().flatten().map(|state| state.stable());
        let is_immutable = found.immutable == Some(true);
        let files = config_map::files(found);
        drop(permit);
        upload.shrink_to(files.iter().map(|(name, bytes)| name.len() + bytes.len()).sum());

        // A wrong stable copy would reach all pods without a rollout.
        if self.route.is_stable_copy && stable != Some(config_map::content(&files)?) {
            return Err(SyncError::Invalid("somebody has edited its stable copy, which is being restored".to_owned()));
        }
        if self.route.is_stable_copy && !self.wait_for_confirmation(stable).await {
            return Err(SyncError::Invalid("the operator has not verified its stable copy yet".to_owned()));
        }

        // Under a prefix, each file is a value with its own hash. The hash for a single key comes with the result.
        let mut contents = BTreeMap::new();
        let mut doubtful_entries = BTreeMap::new();
        if let Some(prefix) = self.route.destination.prefix() {
            for (name, bytes) in &files {
                contents.insert(format!("{prefix}{name}"), ObjectName::of(bytes));
                if let Some(cause) = file_warning(name.as_ref(), bytes) {
                    doubtful_entries.insert(name.clone(), cause);
                }
            }
        }
        // Remember which writes this one replaces. As long as the mesh still shows those, the status knows that the
        // pods' reports are not about this write, even if the files are the same.
        self.last_read =
            Some(Written { stamp, is_immutable, contents, doubtful_entries, replaced: self.surveyed_versions() });
        self.upload = Some(upload);
        Snapshot::of_files(files)
    }

    /// Waits until the ConfigMap's stamp differs from that of the last read.
    async fn changed(&mut self) {
        loop {
            let stamp = self.changes.next().await.and_then(|metadata| self.route.stamp(&metadata));
            if stamp.as_ref() != self.last_read.as_ref().map(|read| &read.stamp) {
                return;
            }
        }
    }

    async fn handle_restored(&mut self, message: &str) {
        // The source of a rollout's key reads the stable copy, which users must not edit.
        let own = self.plan.config_maps.iter().find(|own| own.destination == self.route.destination);
        let name = own.map_or(&self.route.name, |own| &own.name);
        let note = &format!("ConfigMap {name}: {message}");
        let notice = events::Notice { type_: EventType::Warning, action: "Restore", reason: "ConfigMapRestored", note };
        self.config_maps.events().publish(&self.plan.object_reference(), notice).await;
    }

    /// Releases the memory of the attempt, and records for the status what was written or why that failed.
    fn handle_result(&mut self, result: Result<Option<ObjectName>, &SyncError>) {
        self.upload = None;
        let destination = &self.route.destination;
        self.observed.send_modify(|observed| {
            let state = observed.sources.entry(destination.clone()).or_default();
            match result {
                // The hash is Some if all files were written to a single key. For a prefix, `read` has the hashes
                // already.
                Ok(folder_hash) => {
                    let mut written = self.last_read.clone().unwrap_or_default();
                    if let Some(hash) = folder_hash {
                        written.contents.insert(destination.to_string(), hash);
                    }
                    state.written = Some(written);
                    state.failure = None;
                }
                Err(error) => state.failure = Some(quote(&error.to_string())),
            }
        });
    }
}
