//! All watchers of one tenant, and the *flush* that sends them their updates.
//!
//! A watcher has no queue. It has a position in the table's entries, and one in the table's notes.
//!
//! Most changes concern few watchers. For example, a thousand pods that follow a file write a thousand reports, and
//! only those who compute the file's status watch them. So a flush asks only the watchers that are *due*, which means
//! that they may lack something.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use overlay_protocol::grant::Grant;
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::values::records::client_record::KeyChange;
use overlay_protocol::values::records::standing::{ClientVersion, Standing};

use super::watch_index::WatchIndex;
use super::watcher::{Heads, Watcher};
use crate::gossip::LinkOutboxes;
use crate::objects::{Command, StreamId};
use crate::values::storage::notes::Note;
use crate::values::storage::table::ValueTable;

/// Ends a watcher if a tombstone may have been removed from the table before the watcher has read it.
const TOO_SLOW: Rejection = Rejection::unavailable("the watcher has read too slowly, and may have missed a deletion");

/// How the engine reaches peers and clients.
pub trait Outboxes: LinkOutboxes {
    /// Whether a watcher may be sent another update.
    fn has_room(&self, stream: StreamId) -> bool;
    /// Queues an update.
    fn send_update(&mut self, stream: StreamId, payload: Bytes);
}

/// The watchers of one tenant. Each has a stream, so the daemon's limit on streams also limits their number.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    by_stream: BTreeMap<StreamId, Watcher>,
    index: WatchIndex,
    /// The watchers that may lack something. All others have everything that concerns them up to `flushed`.
    due: BTreeSet<StreamId>,
    /// The table's heads at the last flush.
    flushed: Heads,
    /// The daemon's standing at the last flush.
    standing: Option<Standing>,
    /// The table's count of changes to the keys whose content is lost, at the last flush. A watch learns of such keys
    /// through its standing, so a change of this count is treated as a new standing.
    lost_changes: u64,
    /// It grows whenever `standing` or `lost_changes` changes, so that a watcher can skip comparing its standing.
    generation: u64,
    /// The memory for the names of the keys of all copies. The engine limits its sum over all tenants.
    name_bytes: u64,
}

impl Watchers {
    pub(crate) fn len(&self) -> usize {
        self.by_stream.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_stream.is_empty()
    }

    pub(crate) fn name_bytes(&self) -> u64 {
        self.name_bytes
    }

    pub(crate) fn add_watch(
        &mut self,
        stream: StreamId,
        keys: &[TopicFilter],
        client: ClientVersion,
        grant: &Grant,
        table: &ValueTable,
    ) {
        self.add(stream, Watcher::watch(keys, client, grant, table));
    }

    pub(crate) fn add_copy(&mut self, stream: StreamId, grant: Grant, table: &ValueTable) {
        self.add(stream, Watcher::copy(grant, table));
    }

    fn add(&mut self, stream: StreamId, watcher: Watcher) {
        self.index.insert(stream, &watcher);
        self.due.insert(stream);
        self.by_stream.insert(stream, watcher);
    }

    /// What the token of a stream allows, if that stream is a copy.
    pub(crate) fn grant_of_copy(&self, stream: StreamId) -> Option<&Grant> {
        self.by_stream.get(&stream)?.grant_of_copy()
    }

    /// Whether the client was told that it has everything, while the last flush had no room to send it more.
    pub(crate) fn may_withhold_update(&self, stream: StreamId) -> bool {
        self.by_stream.get(&stream).is_some_and(Watcher::may_withhold_update)
    }

    /// Changes the keys of a copy, whose names may take `spare_bytes` more. After an error, the copy must be removed.
    pub(crate) fn handle_change(
        &mut self,
        stream: StreamId,
        change: &KeyChange,
        spare_bytes: u64,
        table: &ValueTable,
    ) -> Result<(), Rejection> {
        // This comes first, because `make_due` skips changes that are only known not to concern the old keys.
        self.make_due(stream);
        let Some(watcher) = self.by_stream.get_mut(&stream) else { return Ok(()) };
        self.name_bytes -= watcher.name_bytes();
        let result = watcher.handle_change(change, spare_bytes, table);
        self.name_bytes += watcher.name_bytes();
        result
    }

    pub(crate) fn remove(&mut self, stream: StreamId) {
        if let Some(watcher) = self.by_stream.remove(&stream) {
            self.name_bytes -= watcher.name_bytes();
            self.index.remove(stream, &watcher);
            self.due.remove(&stream);
        }
    }

    /// Removes all watchers when the daemon drains. Returns their streams, which the caller ends.
    pub(crate) fn take_streams(&mut self) -> impl Iterator<Item = StreamId> {
        self.name_bytes = 0;
        self.index = WatchIndex::default();
        self.due.clear();
        std::mem::take(&mut self.by_stream).into_keys()
    }

    /// Sends each watcher what it lacks, and ends those that were too slow. Returns false if a session had no room for
    /// everything.
    pub(crate) fn flush(
        &mut self,
        table: &ValueTable,
        standing: Standing,
        commands: &mut Vec<Command>,
        out: &mut impl Outboxes,
    ) -> bool {
        // A new standing may concern every watcher. `flushed` moves only after `make_due`, which needs its old value.
        let has_new_standing = self.note_standing(table, &standing);
        let concerned = if has_new_standing { self.all_streams() } else { self.concerned_by_changes(table) };
        for stream in concerned {
            self.make_due(stream);
        }
        self.flushed = Heads::of(table);

        for stream in std::mem::take(&mut self.due) {
            let Some(watcher) = self.by_stream.get_mut(&stream) else { continue };
            if watcher.may_have_missed_deletion(table) {
                commands.push(Command::Reject(stream, TOO_SLOW, String::new()));
                self.remove(stream);
                continue;
            }
            // For `may_withhold_update`.
            watcher.is_blocked = !out.has_room(stream);
            let next_update = || watcher.poll(table, &standing, self.generation);
            let is_served = send_updates(stream, next_update, out);
            if !is_served {
                self.due.insert(stream);
            }
        }
        self.due.is_empty()
    }

    /// Stores the standing, and returns whether it has changed since the last flush.
    fn note_standing(&mut self, table: &ValueTable, standing: &Standing) -> bool {
        let lost_changes = table.stats().lost_changes;
        if self.standing.as_ref() == Some(standing) && self.lost_changes == lost_changes {
            return false;
        }
        self.standing = Some(standing.clone());
        self.lost_changes = lost_changes;
        self.generation += 1;
        true
    }

    fn all_streams(&self) -> Vec<StreamId> {
        self.by_stream.keys().copied().collect()
    }

    /// The watchers that the entries and notes since the last flush may concern.
    fn concerned_by_changes(&self, table: &ValueTable) -> Vec<StreamId> {
        let are_all_due = self.due.len() == self.by_stream.len();
        if are_all_due || self.flushed == Heads::of(table) {
            return Vec::new();
        }
        // Two kinds of change can't be looked up in the index, and make all watchers due. An entry that was added and
        // removed since the last flush has left no key. A note about a prefix may have a cutoff, and such notes are too
        // rare to be worth a search.
        let has_unseen_removal = table.store().last_removed_position() > self.flushed.entries;
        let may_have_cutoff = table.notes().after(self.flushed.notes).any(|(_, note)| matches!(note, Note::Prefix(..)));
        if has_unseen_removal || may_have_cutoff {
            return self.all_streams();
        }
        let changed_keys = table.store().after(self.flushed.entries).map(|(_, entry)| entry.key());
        self.index.concerned_by(changed_keys)
    }

    /// Marks a watcher as due. A watcher that was not due has not been polled, so its positions may be far behind. No
    /// change up to `flushed` concerns it, so it skips them. Otherwise, a tombstone of another key that was removed in
    /// the meantime could end it as too slow.
    fn make_due(&mut self, stream: StreamId) {
        let Some(watcher) = self.by_stream.get_mut(&stream) else { return };
        let was_up_to_date = self.due.insert(stream);
        if was_up_to_date {
            watcher.skip_to(self.flushed);
        }
    }
}

/// Sends the updates of `next_update` until it has none. Returns false if the session is full before that.
fn send_updates(stream: StreamId, mut next_update: impl FnMut() -> Option<Bytes>, out: &mut impl Outboxes) -> bool {
    while out.has_room(stream) {
        let Some(update) = next_update() else { return true };
        out.send_update(stream, update);
    }
    false
}

#[cfg(test)]
mod tests;
