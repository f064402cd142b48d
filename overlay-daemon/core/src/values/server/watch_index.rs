//! Finds the watchers that a changed key may concern, without asking each of them.

use std::collections::{BTreeMap, BTreeSet};

use super::watcher::Watcher;
use crate::transfer::StreamId;
use crate::values::model::filters::FilterMap;

/// The streams of watchers by their keys. The daemon's limit on streams bounds it.
#[derive(Debug, Default)]
pub(crate) struct WatchIndex {
    /// The streams of each filter are sorted. Most filters have one, for which a set would take much more memory.
    watches: FilterMap<Vec<StreamId>>,
    /// A copy may have thousands of keys, and to index them would double their memory. So every change finds all copies.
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
                streams.shrink_to(2 * streams.len());
            }
        }
    }

    /// The streams that these keys may concern. A stream may be named once for each of its filters.
    pub(crate) fn concerned_by<'a>(&self, keys: impl Iterator<Item = &'a str>) -> Vec<StreamId> {
        let mut matching = BTreeMap::new();
        for key in keys {
            matching.extend(self.watches.matching(key));
        }
        matching.into_values().flatten().chain(&self.copies).copied().collect()
    }
}
