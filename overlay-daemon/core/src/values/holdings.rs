//! The entries of a mirror, and what becomes of those that its daemon lacks.
//!
//! A daemon may lack a value because that was deleted while the client was away, because it is still on its way, or because
//! the mesh has forgotten it. Only the first is a deletion. A forgotten value stays for the open watches that have it, and
//! is *hidden* from everybody else.

use super::client_record::Standing;
use super::entry::{Entry, Kind, NEVER};
use super::interests::Interests;
use super::store::Store;
use crate::identity::TopicFilter;

/// The view's limit on bytes bounds it.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    store: Store,
    /// The entries that the daemon of this session has not sent, or has forgotten.
    unseen: Store,
    /// Those of them that came from another session after the daemon had begun to send their keys.
    learnt: Store,
    /// The entries that a current daemon has lacked, and that can't be on their way.
    hidden: Store,
    /// How often a daemon has had one of those after all.
    revivals: u64,
    /// The tombstones of large values whose object is lost.
    lost: Store,
    /// [`Self::review`] has nothing to do before this time, unless the standing changes.
    due_ms: u64,
    /// The tombstones of versions up to this time are purged.
    purged_ms: u64,
}

/// Whether it is a value with a lifetime that its writer has chosen.
fn expires(entry: &Entry) -> bool {
    !entry.is_tombstone() && !entry.is_imposed()
}

impl Holdings {
    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn lost(&self) -> &Store {
        &self.lost
    }

    pub(super) fn revivals(&self) -> u64 {
        self.revivals
    }

    pub(super) fn is_hidden(&self, entry: &Entry) -> bool {
        self.hidden.get(entry.key_bytes()) == Some(entry)
    }

    fn is_purged(&self, entry: &Entry) -> bool {
        !entry.may_be_held() && entry.stamp().at_ms <= self.purged_ms
    }

    /// Adds an entry, unless its key has that version or a later one. Returns whether it is new.
    fn merge(&mut self, entry: &Entry, interests: &mut Interests) -> bool {
        // A daemon may keep a tombstone for longer than this mirror, and send it again.
        let is_repeated = self.is_purged(entry) && self.store.get(entry.key_bytes()).is_none();
        if is_repeated || !self.store.merge(entry) {
            return false;
        }
        self.handle_change(entry, interests);
        true
    }

    fn handle_change(&mut self, entry: &Entry, interests: &mut Interests) {
        self.learnt.remove(entry.key_bytes());
        self.hidden.remove(entry.key_bytes());
        self.lost.remove(entry.key_bytes());
        if let Some(until_ms) = entry.lost_until_ms() {
            self.lost.insert(entry.clone());
            self.due_ms = self.due_ms.min(until_ms);
        }
        interests.wake(entry.key());
    }

    /// Takes an entry that the client has come to know in another session.
    pub(super) fn learn(&mut self, entry: &Entry, interests: &mut Interests) {
        // The key may have been deleted since, and its tombstone purged. Otherwise this mirror's daemon has it too.
        let is_outdated = entry.version().unix_ms() <= self.purged_ms && self.store.get(entry.key_bytes()).is_none();
        if is_outdated || !self.merge(entry, interests) {
            return;
        }
        self.unseen.remove(entry.key_bytes());
        if entry.may_be_held() {
            self.unseen.insert(entry.clone());
            self.learnt.insert(entry.clone());
        }
        if expires(entry) {
            self.due_ms = self.due_ms.min(entry.stamp().at_ms);
        }
    }

    /// Takes an entry that the daemon has sent.
    pub(super) fn handle_entry(&mut self, entry: &Entry, interests: &mut Interests) {
        let key = entry.key_bytes();
        self.unseen.remove(key);
        self.learnt.remove(key);
        self.merge(entry, interests);
        // The daemon keeps the tombstone of a lost content until the key changes. It purges any other.
        if entry.kind() == Kind::Forgotten && entry.lost_until_ms().is_none() {
            self.unseen.insert(entry.clone());
            return;
        }
        // An earlier daemon lacked the key, and this one has it. For example, a partition has ended.
        if self.hidden.remove(key).is_some() {
            self.revivals += 1;
            interests.wake(entry.key());
        }
        if entry.lost_until_ms().is_some() && self.store.get(key) == Some(entry) {
            self.handle_change(entry, interests);
        }
    }

    /// Deletes the keys that the daemon lacks and that a replace has left out. Its cutoff comes behind all entries.
    pub(super) fn handle_cutoff(&mut self, cutoff: &Entry, interests: &mut Interests) {
        let tombstones: Vec<Entry> = self.unseen.iter().filter_map(|entry| entry.cut_off_by(cutoff)).collect();
        for tombstone in tombstones {
            self.unseen.remove(tombstone.key_bytes());
            if self.store.merge(&tombstone) {
                self.handle_change(&tombstone, interests);
            }
        }
    }

    /// The next daemon sends everything again.
    pub(super) fn handle_new_daemon(&mut self) {
        self.unseen = Store::default();
    }

    /// The daemon begins to send all entries of `filter`.
    pub(super) fn expect(&mut self, filter: &TopicFilter) {
        for entry in self.store.matching(filter).filter(|entry| entry.may_be_held()) {
            self.unseen.insert(entry.clone());
            self.learnt.remove(entry.key_bytes());
            self.due_ms = 0;
        }
    }

    /// Takes the entries of `filter` from the mirror of an earlier token.
    pub(super) fn inherit(&mut self, earlier: &Self, filter: &TopicFilter, interests: &mut Interests) {
        self.purged_ms = self.purged_ms.max(earlier.purged_ms);
        for entry in earlier.store.matching(filter).filter(|entry| !earlier.is_hidden(entry)) {
            self.merge(entry, interests);
            if earlier.unseen.get(entry.key_bytes()) == Some(entry) {
                self.unseen.insert(entry.clone());
            }
        }
    }

    /// Drops the entries of a former interest that no other one has.
    pub(super) fn evict(&mut self, filter: &TopicFilter, interests: &Interests) {
        let unwanted = self.store.matching(filter).filter(|entry| !interests.all().matches(entry.key()));
        for entry in unwanted.cloned().collect::<Vec<_>>() {
            self.remove(entry.key_bytes());
        }
    }

    fn remove(&mut self, key: &[u8]) {
        for store in [&mut self.store, &mut self.unseen, &mut self.learnt, &mut self.hidden, &mut self.lost] {
            store.remove(key);
        }
    }

    /// The daemon's standing has changed, or it has sent the entries of another interest.
    pub(super) fn review_soon(&mut self) {
        self.due_ms = 0;
    }

    /// Decides about the entries that a daemon lacks which has nothing more to send.
    pub(super) fn review(&mut self, standing: &Standing, unix_ms: u64, interests: &mut Interests) {
        if self.due_ms <= unix_ms {
            self.review_lost(unix_ms, interests);
            // The daemon was not asked for the others yet, so it says nothing by not sending them.
            let lacked = self.unseen.iter().filter(|entry| interests.is_loaded(entry.key()));
            for entry in lacked.cloned().collect::<Vec<_>>() {
                self.review_unseen(&entry, standing, unix_ms, interests);
            }
            let expiries = self.unseen.iter().filter(|entry| expires(entry)).map(|entry| entry.stamp().at_ms);
            self.due_ms = expiries.chain(self.lost.iter().filter_map(Entry::lost_until_ms)).min().unwrap_or(NEVER);
        }
        // One purge behind the daemon, so that readers have had time for the tombstones that were added just now.
        if standing.horizon.purged_ms > self.purged_ms {
            let purged = self.store.after(0).filter(|(_, entry)| self.is_purged(entry));
            for (position, tombstone) in purged.map(|(at, entry)| (at, entry.clone())).collect::<Vec<_>>() {
                self.remove(tombstone.key_bytes());
                interests.handle_purge(tombstone.key(), position);
            }
            self.purged_ms = standing.horizon.purged_ms;
        }
    }

    /// A key is unknown for as long as the daemon has the tombstone of its lost content.
    fn review_lost(&mut self, unix_ms: u64, interests: &mut Interests) {
        let is_over = |entry: &&Entry| {
            entry.lost_until_ms().is_none_or(|ms| ms <= unix_ms) || self.unseen.get(entry.key_bytes()).is_some()
        };
        for entry in self.lost.iter().filter(is_over).cloned().collect::<Vec<_>>() {
            self.lost.remove(entry.key_bytes());
            interests.wake(entry.key());
        }
    }

    fn review_unseen(&mut self, entry: &Entry, standing: &Standing, unix_ms: u64, interests: &mut Interests) {
        let key = entry.key_bytes();
        let is_held = self.store.get(key) == Some(entry);
        // The daemon would have sent a deletion, so a purge shows nothing about such an entry. The values of the client's own
        // slow replace may well be older than a purge.
        let is_on_its_way =
            self.learnt.get(key).is_some() && entry.version().unix_ms() >= standing.horizon.remembers_since_ms();
        let tombstone = if expires(entry) && entry.stamp().at_ms <= unix_ms {
            Some(entry.ended(Kind::Expired, entry.stamp().at_ms))
        } else {
            (!is_on_its_way && standing.rules_out(entry)).then(|| entry.ended(Kind::Deleted, unix_ms))
        };
        if !is_held {
            self.unseen.remove(key);
        } else if let Some(tombstone) = tombstone {
            self.unseen.remove(key);
            self.store.insert(tombstone.clone());
            self.handle_change(&tombstone, interests);
        } else if is_on_its_way || standing.doubt.is_some() || standing.may_expect(entry) {
            // It may still come.
        } else if interests.is_watched(entry.key()) {
            self.hidden.merge(entry);
        } else {
            self.remove(key);
        }
    }
}
