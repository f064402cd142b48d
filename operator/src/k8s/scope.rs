//! The namespaces that this operator manages, and watches that cover them.
//!
//! Kubernetes can watch one namespace or all, and an operator that is limited to `a` and `b` may not watch all. So the
//! operator starts a watch for each namespace, and joins them into one stream for one cache.
//!
//! A watch *lists* all its objects when it starts, and again when it can't resume. kube's cache then replaces its whole
//! content with that list. But when the watch of `a` lists again, the objects of `b` must stay. `Lists` adds them to
//! the list of `a`. `NamespaceWatch` handles a namespace that is deleted while the operator runs.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use kube::core::NamespaceResourceScope;
use kube::runtime::reflector::Store;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, Resource, ResourceExt};

use super::retry::LONGEST_RETRY;
use crate::log_target;

/// The managed namespaces. An empty list stands for all namespaces.
#[derive(Clone, Debug)]
pub(crate) struct Scope(Arc<[String]>);

impl Scope {
    /// Creates a scope of these namespaces.
    #[must_use]
    pub(crate) fn new(namespaces: &[String]) -> Self {
        let mut namespaces = namespaces.to_vec();
        namespaces.sort();
        namespaces.dedup();
        Self(namespaces.into())
    }

    /// Whether the operator manages `namespace`.
    #[must_use]
    pub(crate) fn contains(&self, namespace: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|own| own == namespace)
    }

    /// Starts `watch` for each namespace, and returns their events as those of one watch. The caller must write
    /// the events to `store`: when one namespace is relisted, the objects of the others are copied from there.
    ///
    /// `A` is the kind that is requested, and `K` is the type in which `watch` yields its objects for the cache.
    pub(crate) fn watch<A, K, S>(
        &self,
        client: &Client,
        store: Store<K>,
        watch: impl Fn(Api<A>) -> S,
    ) -> BoxStream<'static, watcher::Result<Event<K>>>
    where
        A: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Resource<DynamicType = ()> + Clone + Send + Sync + 'static,
        S: Stream<Item = watcher::Result<Event<K>>> + Send + 'static,
    {
        if self.0.is_empty() {
            return watch(Api::all(client.clone())).boxed();
        }
        let watches = self.0.iter().cloned().map(|namespace| {
            let events = watch(Api::namespaced(client.clone(), &namespace)).boxed();
            let watch =
                NamespaceWatch { client: client.clone(), namespace: namespace.clone(), events, is_deleted: false };
            watch.into_stream().map(move |event| (namespace.clone(), event)).boxed()
        });
        let mut lists = Lists::new(self.0.len(), store);
        stream::select_all(watches)
            .flat_map(move |(namespace, event)| stream::iter(lists.handle(namespace, event)))
            .boxed()
    }
}

/// Whether `namespace` is gone, or is being deleted. False if that is not known.
///
/// Controllers ask this after a failure, because requests are expected to fail in such a namespace.
pub(crate) async fn is_deleted(client: &Client, namespace: &str) -> bool {
    super::namespace::is_deleted(client, namespace).await.unwrap_or(false)
}

/// The watch of one namespace. It reports a deleted namespace as empty, and pauses until the namespace exists again.
struct NamespaceWatch<K> {
    client: Client,
    namespace: String,
    events: BoxStream<'static, watcher::Result<Event<K>>>,
    /// Whether the last event has shown that the namespace is deleted.
    is_deleted: bool,
}

impl<K: Send + 'static> NamespaceWatch<K> {
    fn into_stream(self) -> impl Stream<Item = watcher::Result<Event<K>>> + Send {
        let batches = stream::unfold(self, |mut watch| async move {
            let events = watch.next_events().await?;
            Some((stream::iter(events), watch))
        });
        batches.flatten()
    }

    /// The next event of the watch, or the events of an empty list if the namespace is deleted.
    async fn next_events(&mut self) -> Option<Vec<watcher::Result<Event<K>>>> {
        if self.is_deleted {
            // Wait until the namespace exists again. A failed lookup changes nothing: this loop goes on waiting, and
            // the check below goes on treating the namespace as present.
            while super::namespace::is_deleted(&self.client, &self.namespace).await.unwrap_or(true) {
                tokio::time::sleep(LONGEST_RETRY).await;
            }
        }
        let event = self.events.next().await?;
        // A deleted namespace shows as a 403, because the operator's Role is deleted with it.
        self.is_deleted = event.as_ref().is_err_and(is_forbidden) && is_deleted(&self.client, &self.namespace).await;
        if !self.is_deleted {
            return Some(vec![event]);
        }
        tracing::info!(
            target: log_target::SCOPE,
            namespace = self.namespace,
            "the namespace is deleted: take it off the chart's value namespaces"
        );
        // An empty list removes the namespace's objects from the cache.
        Some(vec![Ok(Event::Init), Ok(Event::InitDone)])
    }
}

/// Joins the lists of several namespaces. A list replaces the whole cache, so it needs the objects of all of them.
struct Lists<K: Resource<DynamicType = ()> + 'static> {
    /// The cache that the caller fills from the joined stream. It is only read here.
    store: Store<K>,
    /// Lists that are being received, by namespace and name.
    partial: BTreeMap<String, BTreeMap<String, K>>,
    /// Lists that are fully received. Only during `FirstFill` do they wait here for those of other namespaces.
    complete: BTreeMap<String, BTreeMap<String, K>>,
    phase: Phase,
}

/// Decides when complete lists are passed on to the cache.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The cache counts as ready after its first list, so that list waits for all of the `namespaces`.
    FirstFill { namespaces: usize },
    /// The cache is ready. Each list is passed on at once.
    Filled,
}

impl<K: Resource<DynamicType = ()> + Clone> Lists<K> {
    fn new(namespaces: usize, store: Store<K>) -> Self {
        Self { store, partial: BTreeMap::new(), complete: BTreeMap::new(), phase: Phase::FirstFill { namespaces } }
    }

    /// Takes an event of one namespace, and returns the events for the cache.
    fn handle(&mut self, namespace: String, event: watcher::Result<Event<K>>) -> Vec<watcher::Result<Event<K>>> {
        let mut events = Vec::new();
        // The second item is the namespace's waiting list, if there is one.
        match (event, self.complete.get_mut(&namespace)) {
            (Ok(Event::Init), _) => {
                // Drop what an interrupted list has left.
                self.partial.remove(&namespace);
            }
            (Ok(Event::InitApply(object)), _) => {
                self.partial.entry(namespace).or_default().insert(object.name_any(), object);
            }
            (Ok(Event::InitDone), _) => {
                let list = self.partial.remove(&namespace).unwrap_or_default();
                self.complete.insert(namespace, list);
            }
            // This namespace's list is not in the cache yet, so changes go into the waiting list.
            (Ok(Event::Apply(object)), Some(list)) => {
                list.insert(object.name_any(), object);
            }
            (Ok(Event::Delete(object)), Some(list)) => {
                list.remove(&object.name_any());
            }
            // A namespace without the operator's Role must not keep the others from being managed.
            // So it counts as empty for the first fill. The error is passed on too.
            (Err(error), None) if self.phase != Phase::Filled && is_forbidden(&error) => {
                self.complete.insert(namespace, BTreeMap::new());
                events.push(Err(error));
            }
            // Other errors, and changes in a namespace whose list is in the cache, pass through.
            (other, _) => events.push(other),
        }
        let is_due = match self.phase {
            Phase::FirstFill { namespaces } => self.complete.len() >= namespaces,
            Phase::Filled => !self.complete.is_empty(),
        };
        if is_due {
            self.phase = Phase::Filled;
            events.extend(self.take_joined_list().into_iter().map(Ok));
        }
        events
    }

    /// Drains the complete lists into one `Init` to `InitDone` sequence, with the cached objects of other namespaces.
    fn take_joined_list(&mut self) -> Vec<Event<K>> {
        let lists = std::mem::take(&mut self.complete);
        let mut kept = self.store.state();
        // A relisted namespace keeps none of its cached objects: what its new list lacks was deleted.
        kept.retain(|object| object.namespace().is_some_and(|namespace| !lists.contains_key(&namespace)));
        let mut events = vec![Event::Init];
        events.extend(kept.into_iter().map(Arc::unwrap_or_clone).map(Event::InitApply));
        events.extend(lists.into_values().flat_map(BTreeMap::into_values).map(Event::InitApply));
        events.push(Event::InitDone);
        events
    }
}

/// Whether the API server has answered 403, at any stage of a watch.
fn is_forbidden(error: &watcher::Error) -> bool {
    use watcher::Error::{InitialListFailed, WatchError, WatchFailed, WatchStartFailed};
    match error {
        InitialListFailed(kube::Error::Api(status))
        | WatchStartFailed(kube::Error::Api(status))
        | WatchFailed(kube::Error::Api(status))
        | WatchError(status) => status.is_forbidden(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::runtime::reflector;
    use kube::runtime::watcher::Event::{Apply, Delete, Init, InitApply, InitDone};

    use super::*;

    #[test]
    fn a_list_replaces_only_the_objects_of_its_namespace() {
        let object = |name: &str| -> ConfigMap {
            serde_json::from_value(serde_json::json!({ "metadata": { "name": name, "namespace": &name[..1] } }))
                .unwrap()
        };
        let (store, mut writer) = reflector::store();
        let mut lists = Lists::new(2, store.clone());
        for (namespace, events, want) in [
            ("a", vec![Init, InitApply(object("a1")), InitDone, Apply(object("a2")), Delete(object("a1"))], ""),
            ("b", vec![Init, InitApply(object("b1")), InitDone], "a2 b1"),
            ("a", vec![Init, InitApply(object("a3"))], "a2 b1"),
            ("b", vec![Apply(object("b2"))], "a2 b1 b2"),
            ("a", vec![Init, InitApply(object("a4")), InitDone], "a4 b1 b2"),
            ("b", vec![Init, InitDone], "a4"),
        ] {
            for event in events.into_iter().flat_map(|event| lists.handle(namespace.to_owned(), Ok(event))) {
                writer.apply_watcher_event(&event.unwrap());
            }
            let mut names: Vec<String> = store.state().iter().map(|object| object.name_any()).collect();
            names.sort();
            assert_eq!(names.join(" "), want);
        }
    }
}
