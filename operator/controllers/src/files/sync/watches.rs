//! Notifies subscribers when a ConfigMap changes.
//!
//! Each watch takes a connection with its buffers, and a cache of whole ConfigMaps would take up to 1 MiB for each. So
//! all meshes of a namespace share one watch, which receives only metadata. A subscriber reads the data from the API
//! server when it needs it. The watch starts with the first subscription, and ends with the last.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::core::{ObjectMeta, PartialObjectMeta};
use kube::runtime::watcher::{self, Event};
use kube::{Api, ResourceExt};
use overlay_transport::system::restart;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::k8s::retry;
use crate::log_target;

/// Pages are small because metadata can have 256 KiB: `kubectl apply` repeats the data in an annotation.
const CONFIG_MAPS_PER_PAGE: u32 = 20;
/// Only the annotations with this prefix are kept. A subscriber may read a rollout's state from them, to tell whether a
/// change concerns it.
const OWN_ANNOTATIONS: &str = "overlay.rustyonions.io/";

/// A subscription to the changes of one ConfigMap. Subscribe before you read it: earlier changes may not be reported.
pub(crate) struct ConfigMapChanges {
    latest: watch::Receiver<Option<ObjectMeta>>,
    /// Keeps the watch running.
    _watch: Arc<NamespaceWatch>,
}

impl ConfigMapChanges {
    /// Waits for the next change, and returns the metadata, or None if the watch has not found the ConfigMap. The watch
    /// may lag, so a difference is only a reason to read the ConfigMap again. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<ObjectMeta> {
        // This can't fail: `_watch` keeps the subscriptions alive, and those keep each sender that has a receiver.
        self.latest.changed().await.ok();
        self.latest.borrow_and_update().clone()
    }

    /// Waits for a `resourceVersion` other than `known`, which is the one that the caller has last read or written.
    /// None stands for a missing ConfigMap. Cancel safe.
    pub(crate) async fn other_than(&mut self, known: Option<&str>) {
        while self.next().await.and_then(|metadata| metadata.resource_version).as_deref() == known {}
    }
}

/// A watch for each namespace that has subscriptions.
pub(super) struct Watches {
    cluster: kube::Client,
    /// The references are weak, so that only subscribers keep a watch running.
    by_namespace: Mutex<HashMap<String, Weak<NamespaceWatch>>>,
}

impl Watches {
    pub(super) fn new(cluster: kube::Client) -> Self {
        Self { cluster, by_namespace: Mutex::default() }
    }

    pub(super) fn subscribe(&self, namespace: &str, name: &str) -> ConfigMapChanges {
        let watch = self.get_or_start(namespace);
        let latest = lock(&watch.subscriptions).add(name);
        ConfigMapChanges { latest, _watch: watch }
    }

    /// The running watch of a namespace, or a new one. A start also forgets the watches that have ended.
    fn get_or_start(&self, namespace: &str) -> Arc<NamespaceWatch> {
        let mut watches = lock(&self.by_namespace);
        if let Some(running) = watches.get(namespace).and_then(Weak::upgrade) {
            return running;
        }
        let subscriptions = Arc::default();
        let start = {
            let cluster = self.cluster.clone();
            let namespace = namespace.to_owned();
            let subscriptions = Arc::clone(&subscriptions);
            move || keep_watching(cluster.clone(), namespace.clone(), Arc::clone(&subscriptions))
        };
        let mut task = JoinSet::new();
        task.spawn(restart::after_panics(start));
        let started = Arc::new(NamespaceWatch { subscriptions, _task: task });
        watches.retain(|_, watch| watch.strong_count() > 0);
        watches.insert(namespace.to_owned(), Arc::downgrade(&started));
        started
    }
}

/// The handle of a watch. Dropping the handle ends the watch.
struct NamespaceWatch {
    subscriptions: Arc<Mutex<Subscriptions>>,
    /// Holds the one task that runs `keep_watching`. Dropping a `JoinSet` aborts its tasks.
    _task: JoinSet<()>,
}

/// Passes the events of a namespace's ConfigMaps to the subscriptions.
async fn keep_watching(cluster: kube::Client, namespace: String, subscriptions: Arc<Mutex<Subscriptions>>) {
    let config = watcher::Config::default().page_size(CONFIG_MAPS_PER_PAGE);
    let mut events = retry::watch(Api::namespaced(cluster, &namespace), config).boxed();
    while let Some(event) = events.next().await {
        match event {
            Ok(event) => lock(&subscriptions).handle_event(event),
            Err(error) => {
                tracing::warn!(
                    target: log_target::FILES_VERSIONS,
                    namespace,
                    %error,
                    "watch of ConfigMaps failed, retrying"
                )
            }
        }
    }
}

/// The subscribed ConfigMaps of one namespace, by name. Nothing is kept of the others.
#[derive(Default)]
struct Subscriptions(HashMap<String, Subscription>);

/// What all subscribers of one ConfigMap share.
#[derive(Default)]
struct Subscription {
    /// The latest metadata. None if the ConfigMap is missing, or no event about it has come yet.
    latest: watch::Sender<Option<ObjectMeta>>,
    /// Whether the watch has seen the ConfigMap since it last began to list.
    is_seen: bool,
}

impl Subscriptions {
    /// Subscribes to a ConfigMap, and drops the subscriptions whose subscribers are all gone.
    fn add(&mut self, name: &str) -> watch::Receiver<Option<ObjectMeta>> {
        self.0.retain(|_, subscription| !subscription.latest.is_closed());
        self.0.entry(name.to_owned()).or_default().latest.subscribe()
    }

    /// Applies an event of the watch. The watcher lists all ConfigMaps at its start, and again if it can't resume. Such
    /// a list comes as `Init`, an `InitApply` for each ConfigMap, and `InitDone`.
    fn handle_event(&mut self, event: Event<PartialObjectMeta<ConfigMap>>) {
        match event {
            Event::Init => {
                for subscription in self.0.values_mut() {
                    subscription.is_seen = false;
                }
            }
            Event::InitApply(found) | Event::Apply(found) => {
                if let Some(subscription) = self.0.get_mut(&found.name_any()) {
                    subscription.is_seen = true;
                    subscription.latest.send_replace(Some(trimmed(found.metadata)));
                }
            }
            Event::InitDone => {
                // A ConfigMap that was deleted while the watch was down causes no `Delete` event.
                for missing in self.0.values().filter(|subscription| !subscription.is_seen) {
                    missing.latest.send_replace(None);
                }
            }
            Event::Delete(deleted) => {
                if let Some(subscription) = self.0.get(&deleted.name_any()) {
                    subscription.latest.send_replace(None);
                }
            }
        }
    }
}

/// Removes the parts of the metadata that grow with the ConfigMap's data: managed fields and foreign annotations.
fn trimmed(mut metadata: ObjectMeta) -> ObjectMeta {
    metadata.managed_fields = None;
    if let Some(annotations) = &mut metadata.annotations {
        annotations.retain(|name, _| name.starts_with(OWN_ANNOTATIONS));
    }
    metadata
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn config_map(name: &str) -> PartialObjectMeta<ConfigMap> {
        let annotations = json!({ "overlay.rustyonions.io/rollout": "state", "example.com/copy": "content" });
        serde_json::from_value(json!({ "metadata": { "name": name, "annotations": annotations } })).unwrap()
    }

    #[test]
    fn only_what_a_subscriber_needs_is_kept() {
        let mut subscriptions = Subscriptions::default();
        drop(subscriptions.add("ended"));
        let own = subscriptions.add("own");
        subscriptions.handle_event(Event::Apply(config_map("other")));
        assert!(!own.has_changed().unwrap());
        assert_eq!(subscriptions.0.len(), 1);

        subscriptions.handle_event(Event::Apply(config_map("own")));
        let annotations = own.borrow().clone().unwrap().annotations.unwrap();
        assert_eq!(Vec::from_iter(annotations.values()), ["state"]);
    }

    #[test]
    fn a_deletion_is_reported_even_if_the_watch_has_missed_it() {
        let relist = vec![Event::Init, Event::InitApply(config_map("kept")), Event::InitDone];
        for events in [vec![Event::Delete(config_map("deleted"))], relist] {
            let mut subscriptions = Subscriptions::default();
            let kept = subscriptions.add("kept");
            let deleted = subscriptions.add("deleted");
            for event in ["kept", "deleted"].map(config_map).map(Event::Apply).into_iter().chain(events) {
                subscriptions.handle_event(event);
            }
            assert!(kept.borrow().is_some() && deleted.borrow().is_none());
        }
    }
}
