//! Finds the watchers that a changed key may concern, without asking each of them.
//!
//! Each watcher selects its own entries, so the index may name too many watchers, but never too few.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::values::model::filters::FilterMap;

use super::watcher::Watcher;
use crate::objects::StreamId;

/// The streams of watchers by their keys. The daemon's limit on streams bounds it.
#[derive(Debug, Default)]
pub(crate) struct WatchIndex {
    /// The watches that have each filter, as a sorted list. Most filters have only one watch, for which a set would
    /// take much more memory.
    watches: FilterMap<Vec<StreamId>>,
    /// All copies. A copy may have thousands of keys, and indexing them would double their memory. So every change is
    /// assumed to concern every copy.
    copies: BTreeSet<StreamId>,
}

impl WatchIndex {
    pub(crate) fn insert(&mut self, stream: StreamId, watcher: &Watcher) {
        let Some(keys) = watcher.fixed_keys() else {
            self.copies.insert(stream);
            return;
        };
        for filter in keys {
            let Some(streams) = self.watches.get_mut(filter) else {
                self.watches.insert(filter.clone(), vec![stream]);
                continue;
            };
            if let Err(index) = streams.binary_search(&stream) {
                streams.insert(index, stream);
            }
        }
    }

    /// Undoes `insert`. The filters of a watch never change, so `watcher` still names all lists that have the stream.
    pub(crate) fn remove(&mut self, stream: StreamId, watcher: &Watcher) {
        self.copies.remove(&stream);
        for filter in watcher.fixed_keys().unwrap_or_default() {
            let Some(streams) = self.watches.get_mut(filter) else { continue };
            if let Ok(index) = streams.binary_search(&stream) {
                streams.remove(index);
            }
            if streams.is_empty() {
                self.watches.remove(filter);
            } else {
                // Free the memory of a list that was once long, but leave capacity for new watches.
                streams.shrink_to(2 * streams.len());
            }
        }
    }

    /// The streams that a change of these keys may concern: the watches with a matching filter, and all copies. A watch
    /// appears once for each of its filters that matches.
    pub(crate) fn concerned_by<'a>(&self, keys: impl Iterator<Item = &'a str>) -> Vec<StreamId> {
        // Collect by filter, so that a prefix that matches many keys contributes its streams only once.
        let mut matching = BTreeMap::new();
        for key in keys {
            matching.extend(self.watches.matching(key));
        }
        matching.into_values().flatten().chain(&self.copies).copied().collect()
    }
}
