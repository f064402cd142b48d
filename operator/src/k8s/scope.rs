//! The namespaces that an installation manages, and watches that cover them.
//!
//! Kubernetes can watch one namespace or all, and an operator that is limited to `a` and `b` may not watch all. So it starts
//! a watch for each namespace, and joins them into one stream for one cache. When the watch of `a` lists again, the objects
//! of `b` must stay in that cache.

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

/// Some namespaces, or all.
#[derive(Clone, Debug)]
pub(crate) struct Scope(Arc<[String]>);

impl Scope {
    /// Creates a scope of these namespaces. An empty list means all namespaces.
    #[must_use]
    pub(crate) fn new(namespaces: &[String]) -> Self {
        let mut namespaces = namespaces.to_vec();
        namespaces.sort();
        namespaces.dedup();
        Self(namespaces.into())
    }

    /// Whether the installation manages `namespace`.
    #[must_use]
    pub(crate) fn contains(&self, namespace: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|own| own == namespace)
    }

    /// Starts `watch` for each namespace, and returns their events as those of one watch. The caller must write
    /// the events to `store`: when one namespace is relisted, the objects of the others are copied from there.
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
            let events = empty_while_deleted(client.clone(), namespace.clone(), events);
            events.map(move |event| (namespace.clone(), event)).boxed()
        });
        let mut lists = Lists::new(self.0.len(), store);
        stream::select_all(watches)
            .flat_map(move |(namespace, event)| stream::iter(lists.handle(namespace, event)))
            .boxed()
    }
}

/// Whether `namespace` is gone, or is being deleted. False if that is not known.
pub(crate) async fn is_deleted(client: &Client, namespace: &str) -> bool {
    super::namespace::is_deleted(client, namespace).await.unwrap_or(false)
}

/// Replaces the 403 of a deleted namespace with an empty list, and pauses the watch until the namespace exists again.
///
/// That 403 is expected, because the operator's Role is deleted with its namespace.
fn empty_while_deleted<K: Send + 'static>(
    client: Client,
    namespace: String,
    events: BoxStream<'static, watcher::Result<Event<K>>>,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send {
    let batches = stream::unfold(
        (events, client, namespace, false),
        |(mut events, client, namespace, was_gone)| async move {
            if was_gone {
                while super::namespace::is_deleted(&client, &namespace).await.unwrap_or(true) {
                    tokio::time::sleep(LONGEST_RETRY).await;
                }
            }
            let event = events.next().await?;
            let is_gone = event.as_ref().is_err_and(is_forbidden) && is_deleted(&client, &namespace).await;
            if is_gone {
                tracing::info!(target: log_target::SCOPE, namespace, "the namespace is deleted: take it off the chart's value namespaces");
            }
            let batch = if is_gone { vec![Ok(Event::Init), Ok(Event::InitDone)] } else { vec![event] };
            Some((stream::iter(batch), (events, client, namespace, is_gone)))
        },
    );
    batches.flatten()
}

/// Joins the lists of several namespaces. A list replaces the whole cache, so it needs the objects of all of them.
struct Lists<K: Resource<DynamicType = ()> + 'static> {
    store: Store<K>,
    /// Lists that are being received, by namespace and name.
    partial: BTreeMap<String, BTreeMap<String, K>>,
    /// Lists that wait for those of other namespaces.
    complete: BTreeMap<String, BTreeMap<String, K>>,
    /// How many lists the cache needs before it is filled for the first time. Then 0.
    awaited: usize,
}

impl<K: Resource<DynamicType = ()> + Clone> Lists<K> {
    fn new(namespaces: usize, store: Store<K>) -> Self {
        Self { store, partial: BTreeMap::new(), complete: BTreeMap::new(), awaited: namespaces }
    }

    /// Takes an event of one namespace, and returns the events for the cache.
    fn handle(&mut self, namespace: String, event: watcher::Result<Event<K>>) -> Vec<watcher::Result<Event<K>>> {
        let mut events = Vec::new();
        match (event, self.complete.get_mut(&namespace)) {
            (Ok(Event::Init), _) => drop(self.partial.remove(&namespace)),
            (Ok(Event::InitApply(object)), _) => {
                self.partial.entry(namespace).or_default().insert(object.name_any(), object);
            }
            (Ok(Event::InitDone), _) => {
                let list = self.partial.remove(&namespace).unwrap_or_default();
                self.complete.insert(namespace, list);
            }
            // This namespace's list is not in the cache yet, so changes go into the waiting list.
            (Ok(Event::Apply(object)), Some(list)) => drop(list.insert(object.name_any(), object)),
            (Ok(Event::Delete(object)), Some(list)) => drop(list.remove(&object.name_any())),
            // A namespace without the operator's Role must not keep the others from being managed.
            (Err(error), None) if self.awaited > 0 && is_forbidden(&error) => {
                self.complete.insert(namespace, BTreeMap::new());
                events.push(Err(error));
            }
            (other, _) => events.push(other),
        }
        // The first fill waits for every namespace. After that, each complete list is passed on at once.
        if self.complete.len() >= self.awaited.max(1) {
            self.awaited = 0;
            events.extend(self.take_joined_list().into_iter().map(Ok));
        }
        events
    }

    /// Drains the complete lists into one `Init` to `InitDone` sequence, with the cached objects of other namespaces.
    fn take_joined_list(&mut self) -> Vec<Event<K>> {
        let lists = std::mem::take(&mut self.complete);
        let mut kept = self.store.state();
        kept.retain(|object| object.namespace().is_some_and(|namespace| !lists.contains_key(&namespace)));
        let mut events = vec![Event::Init];
        events.extend(kept.into_iter().map(Arc::unwrap_or_clone).map(Event::InitApply));
        events.extend(lists.into_values().flat_map(BTreeMap::into_values).map(Event::InitApply));
        events.push(Event::InitDone);
        events
    }
}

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
