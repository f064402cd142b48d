//! A cache that knows what it can't see.
//!
//! A namespace is *unseen* until its first list has arrived, and again while its lists fail. Its objects are then
//! unknown. So a lookup has three results, as a live read has: `Ok(Some(_))`, `Ok(None)` for absent, and `Err(_)`.

use std::collections::BTreeMap;
use std::sync::Arc;

use kube::Resource;
use kube::runtime::reflector::{ObjectRef, Store};
use tokio::sync::watch;

/// Stands for the namespace of a watch of the whole cluster.
pub(super) const ALL_NAMESPACES: &str = "";

/// Names objects that the operator can't see, such as "the StatefulSets of namespace shop".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unseen(pub String);

/// How the latest list of a namespace has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListState {
    Pending,
    Failed,
    Complete,
}

/// The objects of one kind, as the API server last sent them.
#[derive(Clone)]
pub(crate) struct Cache<K: Resource<DynamicType = ()> + 'static> {
    store: Store<K>,
    /// By watched namespace. A list is `Complete` only once it is in `store`, so look here first.
    lists: watch::Receiver<BTreeMap<String, ListState>>,
}

impl<K: Resource<DynamicType = ()> + Clone> Cache<K> {
    pub(super) fn new(store: Store<K>, lists: watch::Receiver<BTreeMap<String, ListState>>) -> Self {
        Self { store, lists }
    }

    pub(crate) fn get(&self, namespace: &str, name: &str) -> Result<Option<Arc<K>>, Unseen> {
        self.require(namespace)?;
        Ok(self.store.get(&ObjectRef::new(name).within(namespace)))
    }

    /// Fails if `namespace` is watched, but unseen.
    pub(crate) fn require(&self, namespace: &str) -> Result<(), Unseen> {
        let lists = self.lists.borrow();
        match lists.get_key_value(namespace).or_else(|| lists.get_key_value(ALL_NAMESPACES)) {
            Some((watched, ListState::Pending | ListState::Failed)) => Err(Self::describe(watched)),
            Some((_, ListState::Complete)) | None => Ok(()),
        }
    }

    /// An item for each unseen namespace.
    pub(crate) fn unseen(&self) -> Vec<Unseen> {
        let lists = self.lists.borrow();
        let unseen = lists.iter().filter(|(_, state)| **state != ListState::Complete);
        unseen.map(|(namespace, _)| Self::describe(namespace)).collect()
    }

    /// The objects that were last seen. This can't show that an object is absent.
    pub(crate) fn last_seen(&self) -> &Store<K> {
        &self.store
    }

    /// Waits for the first lists. A chosen namespace whose list has failed does not delay the others.
    pub(crate) async fn wait_for_first_lists(&self) {
        let is_awaited = |(namespace, state): (&String, &ListState)| match state {
            ListState::Pending => true,
            ListState::Failed => namespace == ALL_NAMESPACES,
            ListState::Complete => false,
        };
        // This fails only if the watch was dropped, and no list can come then.
        self.lists.clone().wait_for(|lists| !lists.iter().any(is_awaited)).await.ok();
    }

    fn describe(namespace: &str) -> Unseen {
        let kind = K::kind(&());
        Unseen(match namespace {
            ALL_NAMESPACES => format!("the {kind}s of the cluster"),
            _ => format!("the {kind}s of namespace {namespace}"),
        })
    }
}
