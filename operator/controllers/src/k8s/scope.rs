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
use kube::runtime::reflector::store::Writer;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, Resource, ResourceExt};
use tokio::sync::watch::Sender;

use super::cache::{ALL_NAMESPACES, Cache, ListState};
use super::retry::{LONGEST_RETRY, is_failed_list};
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

    /// Starts `watch` for each namespace. Returns their events, and a cache that is updated while these are polled.
    ///
    /// `A` is the kind that is requested, and `K` is the type in which `watch` yields its objects for the cache.
    pub(crate) fn watch<A, K, S>(
        &self,
        client: &Client,
        watch: impl Fn(Api<A>) -> S,
    ) -> (BoxStream<'static, watcher::Result<Event<K>>>, Cache<K>)
    where
        A: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Resource<DynamicType = ()> + Clone + Send + Sync + 'static,
        S: Stream<Item = watcher::Result<Event<K>>> + Send + 'static,
    {
        let namespaces = if self.0.is_empty() { vec![ALL_NAMESPACES.to_owned()] } else { self.0.to_vec() };
        let (mut lists, cache) = Lists::new(&namespaces);
        let watches = namespaces.into_iter().map(|namespace| {
            let events = if namespace == ALL_NAMESPACES {
                watch(Api::all(client.clone())).boxed()
            } else {
                let events = watch(Api::namespaced(client.clone(), &namespace)).boxed();
                let namespace = namespace.clone();
                NamespaceWatch { client: client.clone(), namespace, events, is_deleted: false }.into_stream().boxed()
            };
            events.map(move |event| (namespace.clone(), event)).boxed()
        });
        let events = stream::select_all(watches);
        (events.flat_map(move |(namespace, event)| stream::iter(lists.handle(namespace, event))).boxed(), cache)
    }
}

/// Whether `namespace` is gone, or is being deleted. False if that is not known.
///
/// Controllers ask this after a failure, because requests are expected to fail in such a namespace.
pub(crate) async fn is_deleted(client: &Client, namespace: &str) -> bool {
    overlay_api::k8s::namespace::is_deleted(client, namespace).await.unwrap_or(false)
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
            while overlay_api::k8s::namespace::is_deleted(&self.client, &self.namespace).await.unwrap_or(true) {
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

/// Fills one cache from the watches of several namespaces.
struct Lists<K: Resource<DynamicType = ()> + Clone + 'static> {
    writer: Writer<K>,
    /// Lists that are being received, by namespace.
    partial: BTreeMap<String, Vec<K>>,
    states: Sender<BTreeMap<String, ListState>>,
}

impl<K: Resource<DynamicType = ()> + Clone> Lists<K> {
    fn new(namespaces: &[String]) -> (Self, Cache<K>) {
        let writer = Writer::default();
        let states = Sender::new(namespaces.iter().map(|name| (name.clone(), ListState::Pending)).collect());
        let cache = Cache::new(writer.as_reader(), states.subscribe());
        (Self { writer, partial: BTreeMap::new(), states }, cache)
    }

    /// Takes an event of one namespace, and returns the events to pass on. Those of a chosen namespace's list wait until
    /// the whole list is in the cache, where a controller will look for their objects.
    fn handle(&mut self, namespace: String, event: watcher::Result<Event<K>>) -> Vec<watcher::Result<Event<K>>> {
        match event {
            // There is nothing to join, and a list of the whole cluster is too large to copy.
            Ok(event) if namespace == ALL_NAMESPACES => {
                self.writer.apply_watcher_event(&event);
                if matches!(event, Event::InitDone) {
                    self.set_state(namespace, ListState::Complete);
                }
                vec![Ok(event)]
            }
            Ok(Event::Init) => {
                // Drop what an interrupted list has left.
                self.partial.remove(&namespace);
                vec![event]
            }
            Ok(Event::InitApply(object)) => {
                self.partial.entry(namespace).or_default().push(object);
                Vec::new()
            }
            Ok(Event::InitDone) => {
                let events = self.store_list(&namespace);
                self.set_state(namespace, ListState::Complete);
                events.into_iter().map(Ok).collect()
            }
            Ok(change) => {
                self.writer.apply_watcher_event(&change);
                vec![Ok(change)]
            }
            Err(error) => {
                if is_failed_list(&error) {
                    self.set_state(namespace, ListState::Failed);
                }
                vec![Err(error)]
            }
        }
    }

    /// Replaces the cached objects of `namespace` with its new list, and returns the events of that list.
    fn store_list(&mut self, namespace: &str) -> Vec<Event<K>> {
        self.writer.apply_watcher_event(&Event::Init);
        for object in self.writer.as_reader().state() {
            if object.namespace().as_deref() != Some(namespace) {
                self.writer.apply_watcher_event(&Event::InitApply(Arc::unwrap_or_clone(object)));
            }
        }
        let list = self.partial.remove(namespace).unwrap_or_default();
        let events: Vec<_> = list.into_iter().map(Event::InitApply).chain([Event::InitDone]).collect();
        for event in &events {
            self.writer.apply_watcher_event(event);
        }
        events
    }

    fn set_state(&self, namespace: String, state: ListState) {
        self.states.send_modify(|states| {
            states.insert(namespace, state);
        });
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
    use kube::runtime::watcher::Event::{Apply, Delete, Init, InitApply, InitDone};

    use super::*;

    #[test]
    fn a_list_replaces_only_the_objects_of_its_namespace() {
        let object = |name: &str| -> ConfigMap {
            serde_json::from_value(serde_json::json!({ "metadata": { "name": name, "namespace": &name[..1] } }))
                .unwrap()
        };
        let (mut lists, cache) = Lists::new(&["a".into(), "b".into()]);
        for (namespace, events, want) in [
            ("a", vec![Init, InitApply(object("a1")), InitDone, Apply(object("a2")), Delete(object("a1"))], "a2"),
            ("b", vec![Init, InitApply(object("b1")), InitDone], "a2 b1"),
            ("a", vec![Init, InitApply(object("a3"))], "a2 b1"),
            ("b", vec![Apply(object("b2"))], "a2 b1 b2"),
            ("a", vec![Init, InitApply(object("a4")), InitDone], "a4 b1 b2"),
            ("b", vec![Init, InitDone], "a4"),
        ] {
            for event in events {
                lists.handle(namespace.to_owned(), Ok(event));
            }
            let mut names: Vec<String> = cache.last_seen().state().iter().map(|object| object.name_any()).collect();
            names.sort();
            assert_eq!(names.join(" "), want);
        }
    }

    #[test]
    fn an_object_is_absent_only_while_its_namespace_is_listed() {
        for watched in ["a", ALL_NAMESPACES] {
            let (mut lists, cache) = Lists::<ConfigMap>::new(&[watched.into()]);
            let failed_list = Err(watcher::Error::InitialListFailed(kube::Error::TlsRequired));
            for (event, is_seen) in
                [(Ok(Init), false), (Ok(InitDone), true), (Ok(Init), true), (failed_list, false), (Ok(InitDone), true)]
            {
                lists.handle(watched.into(), event);
                assert_eq!(cache.get("a", "name").is_ok(), is_seen);
                assert_eq!(cache.unseen().is_empty(), is_seen);
            }
        }
    }
}
