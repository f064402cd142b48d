//! Growing delays between attempts, counted per OverlayNode.
//!
//! The mesh controller has two `Backoff`s. One delays the retry of a failed reconciliation. The other spaces out the
//! checks whether the daemons have loaded a new configuration. Other retry loops count by themselves, and use
//! `doubled`.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use kube::runtime::reflector::{ObjectRef, Store};

use crate::api::OverlayNode;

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

/// `first`, doubled `times` times, but at most `longest`.
pub(crate) fn doubled(first: Duration, times: u32, longest: Duration) -> Duration {
    let delays = ExponentialBuilder::new().with_min_delay(first).with_max_delay(longest).without_max_times().build();
    // The delays never end. `take_while` stops at `longest`, so that a huge `times` takes only a few iterations.
    delays.take_while(|delay| *delay < longest).nth(times as usize).unwrap_or(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_longest() {
        let seconds: Vec<u64> =
            [0, 1, 2, 5, 6, 31, 32, u32::MAX].map(|n| doubled(FIRST, n, Duration::from_secs(60)).as_secs()).into();
        assert_eq!(seconds, [1, 2, 4, 32, 60, 60, 60, 60]);
    }

    #[test]
    fn failures_count_per_node_and_deleted_nodes_are_removed() {
        let (store, mut writer) = kube::runtime::reflector::store();
        let node = |name: &str| {
            let mut node = OverlayNode::new(name, crate::api::OverlayNodeSpec::default());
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
