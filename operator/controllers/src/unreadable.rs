//! Remembers the OverlayNodes that this version can't parse. The cache leaves them out, but their meshes may be running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use kube::ResourceExt;
use kube::core::DeserializeGuard;
use kube::runtime::watcher::Event;
use overlay_api::resource::OverlayNode;

use crate::k8s::cache::Unseen;

/// The unreadable OverlayNodes, by the URL of their watch. An entry lasts as long as its OverlayNode.
#[derive(Clone, Default)]
pub(super) struct UnreadableNodes(Arc<Mutex<BTreeMap<String, Names>>>);

/// Sets of NAMESPACE/NAME.
#[derive(Default)]
struct Names {
    current: BTreeSet<String>,
    /// Those of the list that is being received.
    listed: BTreeSet<String>,
}

impl UnreadableNodes {
    pub(super) fn handle_event(&self, url: &str, event: &Event<DeserializeGuard<OverlayNode>>) {
        let id = |node: &DeserializeGuard<OverlayNode>| {
            format!("{}/{}", node.namespace().unwrap_or_default(), node.name_any())
        };
        let mut watches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let names = watches.entry(url.to_owned()).or_default();
        match event {
            Event::Init => names.listed.clear(),
            Event::InitApply(node) => names.listed.extend(hides_mesh(node).then(|| id(node))),
            Event::InitDone => names.current = std::mem::take(&mut names.listed),
            Event::Apply(node) if hides_mesh(node) => {
                names.current.insert(id(node));
            }
            Event::Apply(node) | Event::Delete(node) => {
                names.current.remove(&id(node));
            }
        }
    }

    pub(super) fn unseen(&self) -> Vec<Unseen> {
        let watches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let ids = watches.values().flat_map(|names| &names.current);
        ids.map(|id| Unseen(format!("the invalid OverlayNode {id}"))).collect()
    }
}

/// An OverlayNode whose status nobody has written has no credentials, and must not block the keys of all others.
fn hides_mesh(node: &DeserializeGuard<OverlayNode>) -> bool {
    node.0.is_err() && node.managed_fields().iter().any(|entry| entry.subresource.as_deref() == Some("status"))
}
