//! Growing delays between attempts, counted per OverlayNode.
//!
//! The mesh controller has two `Backoff`s. One delays the retry of a failed reconciliation. The other spaces out the
//! checks whether the daemons have loaded a new configuration.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kube::runtime::reflector::{ObjectRef, Store};
use overlay_api::resource::OverlayNode;
use overlay_transport::system::backoff::doubled;

/// Delay after the first attempt.
const FIRST: Duration = Duration::from_secs(1);

/// Counts unsuccessful attempts in a row. Entries of deleted OverlayNodes are removed when there would be more entries
/// than OverlayNodes.
pub(crate) struct Backoff {
    failures: Mutex<HashMap<ObjectRef<OverlayNode>, u32>>,
    longest: Duration,
}

impl Backoff {
    /// Delays start at 1 s and double up to `longest`.
    pub(crate) fn new(longest: Duration) -> Self {
        Self { failures: Mutex::default(), longest }
    }

    /// Counts a failure, and returns the delay before the next attempt. `existing` is the cache of all OverlayNodes,
    /// which is needed only to drop the counts of deleted ones.
    pub(crate) fn failed(&self, node: &OverlayNode, existing: &Store<OverlayNode>) -> Duration {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let key = ObjectRef::from_obj(node);
        // Nothing tells this map that an OverlayNode was deleted. More entries than OverlayNodes prove that some are
        // stale, so the map is scanned only then.
        let entries_needed = if failures.contains_key(&key) { failures.len() } else { failures.len() + 1 };
        if entries_needed > existing.len() {
            failures.retain(|node, _| existing.get(node).is_some());
        }
        let count = failures.entry(key).or_insert(0);
        let delay = doubled(FIRST, *count, self.longest);
        *count = count.saturating_add(1);
        delay
    }

    /// Forgets the failures of `node`, so that its next failure gets the shortest delay.
    pub(crate) fn reset(&self, node: &OverlayNode) {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).remove(&ObjectRef::from_obj(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_count_per_node_and_deleted_nodes_are_removed() {
        let (store, mut writer) = kube::runtime::reflector::store();
        let node = |name: &str| {
            let mut node = OverlayNode::new(name, overlay_api::resource::OverlayNodeSpec::default());
            node.metadata.namespace = Some("a".into());
            node
        };
        let one = node("one");
        let two = node("two");
        for node in [&one, &two] {
            writer.apply_watcher_event(&kube::runtime::watcher::Event::Apply(node.clone()));
        }
        let backoff = Backoff::new(Duration::from_secs(60));
        assert_eq!([1, 2, 4].map(Duration::from_secs), [(); 3].map(|()| backoff.failed(&one, &store)));
        assert_eq!(backoff.failed(&two, &store), Duration::from_secs(1));
        backoff.reset(&one);
        assert_eq!(backoff.failed(&one, &store), Duration::from_secs(1));
        writer.apply_watcher_event(&kube::runtime::watcher::Event::Delete(two.clone()));
        assert_eq!(backoff.failed(&one, &store), Duration::from_secs(2));
        assert_eq!(backoff.failures.lock().unwrap().len(), 1);
    }
}
