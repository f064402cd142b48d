//! The entries that a client has last read or written. A daemon that is behind may answer with older ones, and the
//! client then shows these instead.

use std::collections::VecDeque;

use crate::values::model::entry::Entry;
use crate::values::model::store::Store;

/// Above this many bytes, the oldest entries are evicted.
pub(crate) const MAX_RECENT_BYTES: u64 = 4 << 20;
/// How many of its own replaces a client remembers.
const MAX_CUTOFFS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct RecentEntries {
    /// The newest entry of each key, in the order of insertion. Eviction follows that order.
    store: Store,
    /// The cutoffs of the client's last replaces, the newest first.
    ///
    /// Each cutoff is also put into `store`, before the values of its replace, and counts only while it is still there.
    /// So the cutoff is evicted before those values. Without them, the cutoff would turn a daemon's old value of such a
    /// key into a tombstone, although the replace has set that key.
    cutoffs: VecDeque<Entry>,
}

impl RecentEntries {
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn add_read(&mut self, entry: &Entry) {
        let is_new = self.store.merge(entry);
        if is_new {
            self.evict();
        }
    }

    /// Remembers the cutoff of a replace. Call it before [`Self::add_written`] for the values of that replace.
    pub(crate) fn add_cutoff(&mut self, cutoff: &Entry) {
        self.store.merge(cutoff);
        self.cutoffs.truncate(MAX_CUTOFFS - 1);
        self.cutoffs.push_front(cutoff.clone());
    }

    /// Remembers an entry that this client has written. If `store` has a later version of the key, that version stays,
    /// but is inserted again. Either way, the key moves to the end of the eviction order, and so outlasts the cutoff of
    /// its replace.
    pub(crate) fn add_written(&mut self, entry: &Entry) {
        let newest = match self.store.get(entry.key_bytes()) {
            Some(known) if !entry.supersedes(known) => known.clone(),
            Some(_) | None => entry.clone(),
        };
        self.store.insert(newest);
        self.evict();
    }

    fn evict(&mut self) {
        while self.store.bytes() > MAX_RECENT_BYTES {
            let Some(oldest) = self.store.iter().next().cloned() else { return };
            self.store.remove(oldest.key_bytes());
        }
    }

    /// Returns what the client shows instead of a daemon's `entry`: a later entry of that key, or a tombstone if one of
    /// the client's own replaces has deleted the key. None if the client knows nothing newer.
    pub(crate) fn newer_than(&self, entry: &Entry) -> Option<Entry> {
        if let Some(known) = self.store.get(entry.key_bytes())
            && known.supersedes(entry)
        {
            return Some(known.clone());
        }
        let mut cutoffs = self.cutoffs.iter().filter(|cutoff| self.store.contains(cutoff));
        cutoffs.find_map(|cutoff| entry.cut_off_by(cutoff))
    }
}
