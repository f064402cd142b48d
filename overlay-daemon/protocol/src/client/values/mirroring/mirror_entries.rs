//! The entries of a mirror, and what becomes of those that its daemon lacks.
//!
//! Suppose that a client reconnects, and its new daemon does not send the key `a`. The key may have been deleted while
//! the client was away, it may still be on its way to that daemon, or the mesh may have lost it. Only the first
//! case is a deletion, and the daemon's standing tells the three apart. A lost value is *hidden* from reads and new
//! watches. If its key has a source, open watches keep it while they wait for that source. Otherwise it is *dropped*:
//! they are told to remove it, so that all current watches agree.
//!
//! Absence is found in three steps:
//!
//! 1. When the daemon begins to send all keys of an interest, `begin_listing` counts the mirror's entries as absent.
//! 2. `handle_entry` takes each key that the daemon sends out of the absent ones.
//! 3. When the daemon has nothing more to send, `review` decides about the rest.

use super::interests::Interests;
use super::positions::Positions;
use super::tagged_store::{Tag, TaggedStore};
use crate::footprint::in_table;
use crate::identity::TopicFilter;
use crate::values::model::entry::{Entry, Kind, NEVER};
use crate::values::model::store::Store;
use crate::values::records::standing::Standing;

/// The entries of a mirror. `View`, which owns all mirrors of a client, limits their size in bytes.
#[derive(Debug, Default)]
pub(crate) struct MirrorEntries {
    all: TaggedStore,
    /// How often a daemon has sent a hidden value after all. A reader that has skipped hidden values looks at them
    /// again when this number changes.
    revivals: u64,
    /// The tombstones of values whose content is lost. Readers see these keys as unknown, and not as absent.
    lost: Store,
    /// [`Self::review`] has nothing to do before this time, unless the standing changes.
    next_review_ms: u64,
    /// The mirror does not keep the tombstones that began up to this time. It follows the time up to which the daemon
    /// has purged its own.
    purged_ms: u64,
}

/// Whether it is a value with a lifetime that its writer has chosen. If the daemon lacks such a value, the mirror
/// expires the value itself.
fn has_own_lifetime(entry: &Entry) -> bool {
    !entry.is_tombstone() && !entry.has_default_lifetime()
}

impl MirrorEntries {
    pub(crate) fn store(&self) -> &Store {
        self.all.store()
    }

    /// The memory of the tags and of `lost`. That shares its entries, and has each in two indexes.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.all.tag_bytes() + self.lost.len() as u64 * 2 * in_table::<(Entry, u64)>()
    }

    pub(super) fn hidden_positions(&self) -> &Positions {
        self.all.positions(Tag::Hidden)
    }

    pub(crate) fn lost(&self) -> &Store {
        &self.lost
    }

    pub(crate) fn revivals(&self) -> u64 {
        self.revivals
    }

    /// Whether an entry of the store is hidden.
    pub(crate) fn is_hidden(&self, entry: &Entry) -> bool {
        self.all.has(Tag::Hidden, entry.key_bytes())
    }

    pub(crate) fn is_dropped(&self, entry: &Entry) -> bool {
        self.all.has(Tag::Dropped, entry.key_bytes())
    }

    fn is_purged(&self, entry: &Entry) -> bool {
        !entry.may_have_value() && entry.stamp().at_ms <= self.purged_ms
    }

    /// Adds an entry, unless its key has that version or a later one. Returns whether it was added.
    fn merge(&mut self, entry: &Entry, interests: &mut Interests) -> bool {
        // A daemon may keep a tombstone for longer than this mirror, and send it again.
        if self.is_purged(entry) && !self.store().contains_key(entry.key_bytes()) {
            return false;
        }
        let is_new = self.all.merge(entry);
        if is_new {
            self.handle_change(entry, interests);
        }
        is_new
    }

    /// Updates `lost` for an entry that was just stored, and wakes its readers.
    fn handle_change(&mut self, entry: &Entry, interests: &mut Interests) {
        self.lost.remove(entry.key_bytes());
        if let Some(until_ms) = entry.lost_until_ms() {
            self.lost.insert(entry.clone());
            self.next_review_ms = self.next_review_ms.min(until_ms);
        }
        interests.wake(entry.key());
    }

    /// Takes an entry that the client has written or read in another session. This mirror's daemon has not sent the
    /// entry, so a value counts as absent there.
    pub(crate) fn learn(&mut self, entry: &Entry, interests: &mut Interests) {
        // An entry this old is ignored, because it may have been deleted and its tombstone purged. If it still exists,
        // this mirror's daemon sends it anyway.
        if entry.version().unix_ms() <= self.purged_ms && !self.store().contains_key(entry.key_bytes()) {
            return;
        }
        let is_new = self.merge(entry, interests);
        if !is_new {
            return;
        }
        if entry.may_have_value() {
            self.all.tag(Tag::AbsentAtDaemon, entry.key_bytes());
            self.all.tag(Tag::LearntElsewhere, entry.key_bytes());
        }
        if has_own_lifetime(entry) {
            self.next_review_ms = self.next_review_ms.min(entry.stamp().at_ms);
        }
    }

    pub(crate) fn handle_entry(&mut self, entry: &Entry, interests: &mut Interests) {
        let key = entry.key_bytes();
        self.all.untag(Tag::AbsentAtDaemon, key);
        self.all.untag(Tag::LearntElsewhere, key);
        let is_new = self.merge(entry, interests);
        if !is_new {
            self.compare_with_held(entry);
        }
        // A forgotten key counts as one that the daemon lacks, since the daemon will purge its tombstone. The tombstone
        // of a lost content is the exception: it stays until the key changes.
        if entry.kind() == Kind::Forgotten && !entry.is_lost_content() {
            if self.store().contains(entry) {
                self.all.tag(Tag::AbsentAtDaemon, key);
            }
            return;
        }
        let was_hidden = self.all.untag(Tag::Hidden, key);
        if was_hidden {
            // An earlier daemon lacked the key, and this one has it. For example, a partition has ended.
            let was_dropped = self.all.untag(Tag::Dropped, key);
            if was_dropped {
                self.all.move_to_end(key);
            }
            self.revivals += 1;
            interests.wake(entry.key());
        }
        // The tombstone of a lost content belongs in `lost` even if it is not new to the mirror. It was taken out of
        // there if an earlier daemon lacked it.
        if entry.is_lost_content() && self.store().contains(entry) {
            self.handle_change(entry, interests);
        }
    }

    /// Notes whether the mirror has a later value than the daemon, which has sent `entry`.
    fn compare_with_held(&mut self, entry: &Entry) {
        self.all.untag(Tag::AheadOfDaemon, entry.key_bytes());
        let Some(held) = self.all.store().get(entry.key_bytes()) else { return };
        if held.supersedes(entry) && !held.is_tombstone() {
            self.next_review_ms = self.next_review_ms.min(held.stamp().at_ms);
            self.all.tag(Tag::AheadOfDaemon, entry.key_bytes());
        }
    }

    /// Deletes the keys that a replace has left out. Only the keys that the daemon lacks are deleted here, since it
    /// sends tombstones for the keys that it has.
    pub(crate) fn handle_cutoff(&mut self, cutoff: &Entry, interests: &mut Interests) {
        for position in self.all.positions(Tag::AbsentAtDaemon).clone().iter() {
            let Some(tombstone) = self.store().at(position).and_then(|entry| entry.cut_off_by(cutoff)) else {
                continue;
            };
            self.all.untag(Tag::AbsentAtDaemon, tombstone.key_bytes());
            let is_new = self.all.merge(&tombstone);
            if is_new {
                self.handle_change(&tombstone, interests);
            }
        }
    }

    /// Forgets what the last daemon lacked. The next one sends everything again.
    pub(crate) fn handle_new_daemon(&mut self) {
        self.all.untag_all(Tag::AbsentAtDaemon);
    }

    /// Counts the entries of `filter` as absent until they come again. Call it when the daemon begins to send them all.
    pub(crate) fn begin_listing(&mut self, filter: &TopicFilter) {
        let has_any = self.all.tag_as_absent(filter);
        if has_any {
            self.next_review_ms = 0;
        }
    }

    /// Takes the entries of `filter` from the mirror of an earlier token. Hidden values are left out, since they are
    /// kept only for the watches of that mirror.
    pub(crate) fn inherit(&mut self, earlier: &Self, filter: &TopicFilter, interests: &mut Interests) {
        self.purged_ms = self.purged_ms.max(earlier.purged_ms);
        for entry in earlier.store().matching(filter).filter(|entry| !earlier.is_hidden(entry)) {
            self.merge(entry, interests);
            for tag in [Tag::AbsentAtDaemon, Tag::AheadOfDaemon] {
                if earlier.all.has(tag, entry.key_bytes()) && self.store().contains(entry) {
                    self.all.tag(tag, entry.key_bytes());
                }
            }
        }
    }

    /// Drops the entries of an evicted interest, except for those that another interest covers.
    pub(crate) fn evict(&mut self, filter: &TopicFilter, interests: &Interests) {
        let unwanted = self.store().matching(filter).filter(|entry| !interests.all().matches(entry.key()));
        for entry in unwanted.cloned().collect::<Vec<_>>() {
            self.remove(entry.key_bytes());
        }
    }

    fn remove(&mut self, key: &[u8]) {
        self.all.remove(key);
        self.lost.remove(key);
    }

    /// Makes the next [`Self::review`] look at all absent entries, because the standing or the loaded interests have
    /// changed.
    pub(crate) fn review_soon(&mut self) {
        self.next_review_ms = 0;
    }

    /// Decides about the entries that the daemon lacks. Call it only when the daemon has nothing more to send.
    pub(crate) fn review(&mut self, standing: &Standing, unix_ms: u64, interests: &mut Interests) {
        if self.next_review_ms <= unix_ms {
            self.review_lost(standing, unix_ms, interests);
            for position in self.all.positions(Tag::AbsentAtDaemon).clone().iter() {
                // For an interest that is not loaded, the daemon may not have been asked yet, so its silence means nothing.
                let absent = self.store().at(position).filter(|entry| interests.is_loaded(entry.key()));
                if let Some(entry) = absent.cloned() {
                    self.review_absent(&entry, standing, unix_ms, interests);
                }
            }
            let expired = self.all.with(Tag::AheadOfDaemon).filter(|value| value.has_expired(unix_ms));
            for value in expired.cloned().collect::<Vec<_>>() {
                self.end(value.ended(Kind::Expired, value.stamp().at_ms), interests);
            }
            self.next_review_ms = self.next_expiry_ms();
        }
        if standing.horizon.purged_ms > self.purged_ms {
            // The mirror stays one purge behind the daemon, so that readers have time for the newest tombstones.
            self.purge(interests);
            self.purged_ms = standing.horizon.purged_ms;
        }
    }

    /// The next time at which the mirror has to end an entry itself, because no daemon will say so.
    fn next_expiry_ms(&self) -> u64 {
        let with_lifetime = self.all.with(Tag::AbsentAtDaemon).filter(|entry| has_own_lifetime(entry));
        let of_values = with_lifetime.chain(self.all.with(Tag::AheadOfDaemon)).map(|entry| entry.stamp().at_ms);
        let of_lost_contents = self.lost.iter().filter_map(Entry::lost_until_ms);
        of_values.chain(of_lost_contents).min().unwrap_or(NEVER)
    }

    fn purge(&mut self, interests: &mut Interests) {
        // A reader that had not reached a tombstone must learn that it has missed a deletion.
        let purged = self.store().after(0).filter(|(_, entry)| self.is_purged(entry));
        let purged: Vec<(u64, Entry)> = purged.map(|(position, entry)| (position, entry.clone())).collect();
        for (position, tombstone) in purged {
            self.remove(tombstone.key_bytes());
            interests.handle_purge(tombstone.key(), position);
        }
    }

    /// Takes the tombstones out of `lost` that have expired, or that the daemon lacks and will not get. Their keys are
    /// then no longer unknown.
    fn review_lost(&mut self, standing: &Standing, unix_ms: u64, interests: &mut Interests) {
        let has_expired = |entry: &Entry| entry.lost_until_ms().is_none_or(|until_ms| until_ms <= unix_ms);
        let is_gone = |entry: &Entry| {
            self.all.has(Tag::AbsentAtDaemon, entry.key_bytes())
                && !matches!(self.explain_absence(entry, standing, unix_ms), Absence::MayStillCome)
        };
        let has_ended = |entry: &&Entry| has_expired(entry) || is_gone(entry);
        let ended: Vec<Entry> = self.lost.iter().filter(has_ended).cloned().collect();
        for entry in ended {
            self.lost.remove(entry.key_bytes());
            interests.wake(entry.key());
            // Open watches still have the value, and no daemon will say that its lifetime is over.
            if has_expired(&entry) && standing.source_of(&entry).is_none() {
                self.end(entry.ended(Kind::Expired, unix_ms), interests);
            }
        }
    }

    fn review_absent(&mut self, entry: &Entry, standing: &Standing, unix_ms: u64, interests: &mut Interests) {
        let key = entry.key_bytes();
        match self.explain_absence(entry, standing, unix_ms) {
            Absence::Expired => self.end(entry.ended(Kind::Expired, entry.stamp().at_ms), interests),
            Absence::Deleted => self.end(entry.ended(Kind::Deleted, unix_ms), interests),
            Absence::MayStillCome => {}
            Absence::Forgotten if interests.is_watched(entry.key()) => {
                self.all.tag(Tag::Hidden, key);
                // A full daemon may lack a key that the mesh still has.
                if standing.source_of(entry).is_none() && !standing.is_full {
                    self.drop_from_watches(entry, interests);
                }
            }
            Absence::Forgotten => self.remove(key),
        }
    }

    /// Moves a hidden value to the end of the store, where each reader comes to it again, and removes its key.
    fn drop_from_watches(&mut self, entry: &Entry, interests: &mut Interests) {
        if !self.is_dropped(entry) {
            self.all.tag(Tag::Dropped, entry.key_bytes());
            self.all.move_to_end(entry.key_bytes());
            interests.wake(entry.key());
        }
    }

    /// Finds out why the daemon lacks an entry. The standing answers three questions about the entry:
    ///
    /// - `remembers`: the mesh has lost no write since the entry was written.
    /// - `may_be_on_its_way`: in addition, the entry is newer than the last purge, so a deletion would have left a
    ///   tombstone.
    /// - `proves_deletion`: the daemon is current, and neither a loss nor a delay explains the absence.
    fn explain_absence(&self, entry: &Entry, standing: &Standing, unix_ms: u64) -> Absence {
        if has_own_lifetime(entry) && entry.has_expired(unix_ms) {
            return Absence::Expired;
        }
        // The daemon was following this key already, and would have sent a deletion. So the entry may still come even
        // if it is older than a purge. That happens in the client's own slow replace, whose values get the time at
        // which the replace began.
        if self.all.has(Tag::LearntElsewhere, entry.key_bytes()) && standing.remembers(entry) {
            return Absence::MayStillCome;
        }
        if standing.proves_deletion(entry) {
            return Absence::Deleted;
        }
        if standing.doubt.is_some() || standing.may_be_on_its_way(entry) {
            return Absence::MayStillCome;
        }
        Absence::Forgotten
    }

    /// Replaces an entry that the daemon lacks with its tombstone.
    fn end(&mut self, tombstone: Entry, interests: &mut Interests) {
        self.all.insert(tombstone.clone());
        self.handle_change(&tombstone, interests);
    }
}

/// Why a daemon lacks an entry that the mirror has.
enum Absence {
    /// The lifetime that its writer has chosen has ended.
    Expired,
    /// A writer has deleted the key, and the daemon has no tombstone for it.
    Deleted,
    /// The entry may not have reached the daemon yet. The mirror keeps it.
    MayStillCome,
    /// The mesh has lost the entry. The mirror hides it if it is watched, and otherwise removes it without a tombstone.
    Forgotten,
}
