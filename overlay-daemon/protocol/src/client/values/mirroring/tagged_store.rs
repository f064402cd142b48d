//! A store whose entries can have tags.
//!
//! After a restart of the mesh, every entry of a mirror may get three of them. So a tag is one bit, at the entry's
//! position. It belongs to one version: the next entry of the key begins without tags.

use super::positions::Positions;
use crate::identity::TopicFilter;
use crate::values::model::entry::Entry;
use crate::values::model::store::Store;

/// What a mirror knows about an entry.
#[derive(Clone, Copy, Debug)]
pub(super) enum Tag {
    /// The daemon of this session has not sent it, or has forgotten it.
    AbsentAtDaemon,
    /// It is absent, and came from another session, such as the client's own write, after this daemon had begun to send
    /// its key. It may just not have reached this daemon yet.
    LearntElsewhere,
    /// The daemon has sent only an earlier version of this value, and will not say when its lifetime ends.
    AheadOfDaemon,
    /// A watched value that the mesh has lost. It stays in the store, so that no older version can take its place.
    Hidden,
    /// A hidden value that open watches must remove.
    Dropped,
}

const TAGS: usize = Tag::Dropped as usize + 1;

#[derive(Debug, Default)]
pub(super) struct TaggedStore {
    store: Store,
    tagged: [Positions; TAGS],
}

impl TaggedStore {
    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// The memory that the tags take.
    pub(super) fn tag_bytes(&self) -> u64 {
        self.tagged.iter().map(Positions::footprint).sum()
    }

    pub(super) fn positions(&self, tag: Tag) -> &Positions {
        &self.tagged[tag as usize]
    }

    /// The entries with a tag, the earliest arrival first.
    pub(super) fn with(&self, tag: Tag) -> impl Iterator<Item = &Entry> {
        self.positions(tag).iter().filter_map(|position| self.store.at(position))
    }

    /// Whether the entry of a key has the tag.
    pub(super) fn has(&self, tag: Tag, key: &[u8]) -> bool {
        let positions = self.positions(tag);
        !positions.is_empty() && self.store.position_of(key).is_some_and(|position| positions.contains(position))
    }

    /// Tags the entry of a key, if there is one.
    pub(super) fn tag(&mut self, tag: Tag, key: &[u8]) {
        if let Some(position) = self.store.position_of(key) {
            self.tagged[tag as usize].insert(position);
        }
    }

    /// Returns whether the entry of the key had the tag.
    pub(super) fn untag(&mut self, tag: Tag, key: &[u8]) -> bool {
        let positions = &mut self.tagged[tag as usize];
        if positions.is_empty() {
            return false;
        }
        self.store.position_of(key).is_some_and(|position| positions.remove(position))
    }

    pub(super) fn untag_all(&mut self, tag: Tag) {
        self.tagged[tag as usize] = Positions::default();
    }

    /// Tags the entries of `filter` that may have a value as absent at the daemon. Returns whether there is one.
    pub(super) fn tag_as_absent(&mut self, filter: &TopicFilter) -> bool {
        let mut has_any = false;
        for (position, _) in self.store.matching_after(filter, None).filter(|(_, entry)| entry.may_have_value()) {
            self.tagged[Tag::AbsentAtDaemon as usize].insert(position);
            self.tagged[Tag::LearntElsewhere as usize].remove(position);
            has_any = true;
        }
        has_any
    }

    /// Takes all tags from the entry of a key, and says which it had.
    fn take_tags(&mut self, key: &[u8]) -> [bool; TAGS] {
        let has_any = self.tagged.iter().any(|positions| !positions.is_empty());
        let position = if has_any { self.store.position_of(key) } else { None };
        let Some(position) = position else { return [false; TAGS] };
        self.tagged.each_mut().map(|positions| positions.remove(position))
    }

    /// See [`Store::insert`].
    pub(super) fn insert(&mut self, entry: Entry) {
        self.take_tags(entry.key_bytes());
        self.store.insert(entry);
    }

    /// See [`Store::merge`].
    pub(super) fn merge(&mut self, entry: &Entry) -> bool {
        let is_new = self.store.get(entry.key_bytes()).is_none_or(|held| entry.supersedes(held));
        if is_new {
            self.insert(entry.clone());
        }
        is_new
    }

    /// Moves the entry of a key and its tags to the end of the store, where each reader comes to it again.
    pub(super) fn move_to_end(&mut self, key: &[u8]) {
        let Some(entry) = self.store.get(key).cloned() else { return };
        let tags = self.take_tags(key);
        self.store.insert(entry);
        for (positions, had_tag) in self.tagged.iter_mut().zip(tags) {
            if had_tag {
                positions.insert(self.store.head());
            }
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.take_tags(key);
        self.store.remove(key);
    }
}
