//! Everything that one client knows of a tenant's values.
//!
//! All reads, writes and updates pass through the view, which replaces each entry with the newest one that it knows,
//! from its recent entries or from any of its mirrors.

use std::collections::BTreeMap;

use super::client_clock::ClientClock;
use super::recent::{MAX_RECENT_BYTES, RecentEntries};
use crate::client::values::mirroring::interests::ReaderId;
use crate::client::values::mirroring::mirror::reading::Reader;
use crate::client::values::mirroring::mirror::{Mirror, StaleSession};
use crate::client::values::mirroring::state::{Answer, State};
use crate::identity::{Topic, TopicFilter};
use crate::time::{Millis, Time};
use crate::values::model::entry::Entry;
use crate::values::model::reports;
use crate::values::model::store::Store;
use crate::values::records::client_record::Update;
use crate::values::records::standing::{Standing, Unknown};

/// What a key or prefix of a mirror takes, apart from its values.
const INTEREST_BYTES: u64 = 320;

/// What a pass over a mirror allocates for each entry. A list, an inheritance or a review takes a slot in an index or two.
const PASS_BYTES: u64 = 48;

/// Names a mirror of a view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MirrorId(u64);

/// A client's mirrors, and the entries that it has last read or written.
#[derive(Debug, Default)]
pub struct View {
    recent: RecentEntries,
    pub(crate) clock: ClientClock,
    mirrors: BTreeMap<MirrorId, Mirror>,
    last_mirror: MirrorId,
    last_reader: ReaderId,
}

impl View {
    /// Adds a mirror without keys.
    pub fn add_mirror(&mut self, now: Millis) -> MirrorId {
        self.last_mirror.0 += 1;
        self.mirrors.insert(self.last_mirror, Mirror::new(now));
        self.last_mirror
    }

    /// Removes a mirror.
    pub fn remove_mirror(&mut self, id: MirrorId) {
        self.mirrors.remove(&id);
    }

    /// The mirror with this id.
    pub fn mirror(&mut self, id: MirrorId) -> Option<&mut Mirror> {
        self.mirrors.get_mut(&id)
    }

    /// The bytes that the mirrors take.
    #[must_use]
    pub fn mirrored_bytes(&self) -> u64 {
        self.mirrors.values().map(|mirror| mirror.store().bytes()).sum()
    }

    /// The bytes of everything that it holds. An entry counts for each store that has it.
    #[must_use]
    pub fn memory(&self) -> u64 {
        let interests: usize = self.mirrors.values().map(Mirror::interest_count).sum();
        let indexes: u64 = self.mirrors.values().map(Mirror::index_bytes).sum();
        self.stores().map(Store::bytes).sum::<u64>() + INTEREST_BYTES * interests as u64 + indexes
    }

    /// What one pass over the largest mirror may allocate.
    #[must_use]
    pub fn pass_bytes(&self) -> u64 {
        let entries = self.mirrors.values().map(|mirror| mirror.store().len()).max().unwrap_or(0);
        PASS_BYTES * entries as u64
    }

    /// Calls [`Mirror::handle_timeout`] for each mirror.
    pub fn handle_timeout(&mut self, time: Time) {
        for mirror in self.mirrors.values_mut() {
            mirror.handle_timeout(time);
        }
    }

    /// How many values and tombstones the mirrors have.
    #[must_use]
    pub fn mirrored_entries(&self) -> u64 {
        self.mirrors.values().map(|mirror| mirror.store().len() as u64).sum()
    }

    /// A reader of a mirror, which begins with all values of these keys. None if that mirror watches too many.
    pub fn open(&mut self, id: MirrorId, keys: Vec<TopicFilter>, now: Millis) -> Option<Reader> {
        self.last_reader.0 += 1;
        self.mirrors.get_mut(&id)?.open(self.last_reader, keys, now)
    }

    /// The readers that have had news since the last call. The caller wakes their tasks.
    pub fn take_woken(&mut self) -> impl Iterator<Item = ReaderId> {
        self.mirrors.values_mut().flat_map(Mirror::take_woken)
    }

    /// Copies the entries of an earlier token's mirror to a new mirror, as far as the new token may read them. The
    /// daemon then need not send them again. Call it right after the new mirror's first update, which shows that the
    /// daemon has accepted the new token.
    pub fn inherit(&mut self, id: MirrorId, earlier_id: MirrorId, now: Millis) {
        // One mirror leaves the map for a moment, so that both can be borrowed.
        let Some(mut earlier) = self.mirrors.remove(&earlier_id) else { return };
        if let Some(mirror) = self.mirrors.get_mut(&id) {
            mirror.inherit(&mut earlier, now);
        }
        self.mirrors.insert(earlier_id, earlier);
    }

    /// Keeps what a mirror has inherited for as long as it is watched in the mirror of an earlier token. A watch stays
    /// with its token for hours, while reads come with the new one. Call it before [`Mirror::evict_idle`].
    pub fn keep_watched(&mut self, id: MirrorId, earlier_id: MirrorId, now: Millis) {
        let Some(mut mirror) = self.mirrors.remove(&id) else { return };
        if let Some(earlier) = self.mirrors.get(&earlier_id) {
            mirror.keep_watched_in(earlier, now);
        }
        self.mirrors.insert(id, mirror);
    }

    /// Whether a watch of these keys may use a mirror. Otherwise the watch gets a mirror and a session of its own.
    #[must_use]
    pub fn takes_watch(&self, id: MirrorId, keys: &[TopicFilter]) -> bool {
        self.mirrors.get(&id).is_some_and(|mirror| mirror.takes_watch(keys))
    }

    /// Whether a read may add its key to a mirror, if all mirrors together may take `max_bytes`.
    ///
    /// Above half of that, `make_room` evicts the keys that only reads have added. A mirror with a fixed session takes
    /// no reads either, since each new key would need a new session.
    #[must_use]
    pub fn takes_reads(&self, id: MirrorId, max_bytes: u64) -> bool {
        self.mirrored_bytes() <= max_bytes / 2 && self.mirrors.get(&id).is_some_and(Mirror::takes_reads)
    }

    /// Keeps all mirrors within `max_bytes` after one has grown.
    ///
    /// Above half of that, unwatched interests are evicted, first from the mirror that was used least recently. Above
    /// all of it, the watches of the mirror that has grown end.
    pub fn make_room(&mut self, grown: MirrorId, max_bytes: u64, now: Millis) {
        self.evict_reads(max_bytes / 2, now);
        if let Some(excess) = self.bytes_above(max_bytes)
            && let Some(mirror) = self.mirrors.get_mut(&grown)
        {
            mirror.end_watches(excess);
        }
    }

    /// Whether evicted values could be loaded again: a daemon answers some mirror, or there is none.
    #[must_use]
    pub fn can_reload(&self, now: Millis) -> bool {
        self.mirrors.is_empty() || self.mirrors.values().any(|mirror| mirror.can_reload(now))
    }

    /// About how many of the `wanted` bytes [`Self::evict_reads`] could free.
    #[must_use]
    pub fn evictable_bytes(&self, wanted: u64) -> u64 {
        let mut bytes = 0;
        for entry in self.mirrors.values().flat_map(Mirror::unwatched_entries) {
            if bytes >= wanted {
                break;
            }
            bytes += entry.memory();
        }
        bytes
    }

    /// Evicts unwatched interests until the mirrors take at most `max_bytes`, or none is left.
    pub fn evict_reads(&mut self, max_bytes: u64, now: Millis) {
        while let Some(excess) = self.bytes_above(max_bytes) {
            let evictable = self.mirrors.values_mut().filter(|mirror| mirror.has_unwatched());
            let Some(mirror) = evictable.min_by_key(|mirror| mirror.used_at()) else { break };
            mirror.evict_reads(excess, now);
        }
    }

    fn bytes_above(&self, max_bytes: u64) -> Option<u64> {
        let bytes = self.mirrored_bytes();
        (bytes > max_bytes).then(|| bytes - max_bytes)
    }

    fn stores(&self) -> impl Iterator<Item = &Store> {
        std::iter::once(self.recent.store()).chain(self.mirrors.values().map(Mirror::store))
    }

    fn newest(&self, key: &str) -> Option<&Entry> {
        let known = self.stores().filter_map(|store| store.get(key.as_bytes()));
        known.reduce(|newest, entry| if entry.supersedes(newest) { entry } else { newest })
    }

    /// The lowest clock for the next write of a key, with which that write wins over what the client knows.
    pub(crate) fn lowest_clock(&self, key: &str, time: Time) -> u64 {
        let known_clock = self.newest(key).map_or(0, |entry| entry.version().clock);
        self.clock.lowest(key, known_clock, time)
    }

    /// Records an entry that the client has read, in the recent entries and in each mirror that wants its key.
    fn learn(&mut self, entry: &Entry) {
        self.recent.add_read(entry);
        self.share(entry, None);
    }

    /// Records the entries that the client has written, and returns the first one. A replace also has a `cutoff`.
    pub(crate) fn learn_write(&mut self, entries: impl Iterator<Item = Entry>, cutoff: Option<Entry>) -> Option<Entry> {
        // The cutoff goes in first, so that the recent entries evict it before the values of its replace.
        if let Some(cutoff) = &cutoff {
            self.recent.add_cutoff(cutoff);
        }
        let mut first = None;
        for entry in entries {
            self.recent.add_written(&entry);
            self.share(&entry, None);
            first.get_or_insert(entry);
        }
        // The written keys have their new entries by now, so this deletes only the keys that the replace left out.
        if let Some(cutoff) = &cutoff {
            self.delete_cut_off(cutoff);
        }
        first
    }

    /// Deletes the known keys that the client's own replace has left out.
    fn delete_cut_off(&mut self, cutoff: &Entry) {
        let Ok(prefix) = cutoff.key().parse() else { return };
        let known = self.stores().flat_map(|store| store.matching(&prefix));
        let tombstones: Vec<Entry> = known.filter_map(|entry| entry.cut_off_by(cutoff)).collect();
        for tombstone in &tombstones {
            self.learn(tombstone);
        }
    }

    /// Passes an entry to the client's clock, and to each mirror except the one that it came from.
    fn share(&mut self, entry: &Entry, from: Option<MirrorId>) {
        self.clock.handle_seen(entry.version().clock);
        if !is_for_all_tokens(entry) {
            return;
        }
        for (id, mirror) in &mut self.mirrors {
            if Some(*id) != from {
                mirror.learn(entry);
            }
        }
    }

    /// Handles a daemon's update for a mirror. Each entry is replaced if the recent entries have a newer one, and is
    /// shared with the other mirrors. An update for a removed mirror is ignored.
    ///
    /// # Errors
    /// The session was silent for too long before this update, and is no longer trusted. The update is ignored.
    pub fn handle_update(&mut self, id: MirrorId, mut update: Update, time: Time) -> Result<(), StaleSession> {
        let Some(mirror) = self.mirrors.get_mut(&id) else { return Ok(()) };
        mirror.handle_frame(time.now)?;
        // A cutoff has a prefix as its key, and may delete keys of any interest. So only other entries are filtered.
        update.entries.retain(|entry| entry.is_mark() || mirror.wants(entry));
        // A mirror that is not up to date may be getting a listing. A long listing would evict everything else from the
        // recent entries, so its entries are not added there.
        let is_long_listing = !mirror.is_up_to_date() && mirror.store().bytes() >= MAX_RECENT_BYTES / 4;
        let known = self.known_elsewhere(id, &update, time);
        let mut replaced = Vec::new();
        for entry in update.entries.iter_mut().filter(|entry| !entry.is_mark()) {
            if let Some(newer) = self.recent.newer_than(entry) {
                if !newer.is_tombstone() {
                    replaced.push(entry.clone());
                }
                *entry = newer;
            }
            if !is_long_listing {
                self.recent.add_read(entry);
            }
            self.share(entry, Some(id));
        }
        // No reader gets these. They tell the mirror that its daemon lacks the newer values.
        update.entries.extend(replaced);
        if let Some(mirror) = self.mirrors.get_mut(&id) {
            mirror.handle_update(update, &known, time);
        }
        Ok(())
    }

    /// The entries that the client knows outside of a mirror, for the interests whose listing begins with this update.
    /// The mirror starts with these entries, so that it shows nothing older than the client has already seen.
    fn known_elsewhere(&self, id: MirrorId, update: &Update, time: Time) -> Vec<Entry> {
        let mut known = Vec::new();
        let Some(mirror) = self.mirrors.get(&id) else { return known };
        // An update need not repeat the standing. Without any standing, no entry is known to still hold.
        let Some(standing) = update.standing.as_ref().or(mirror.session_standing()) else { return known };
        let others = self.mirrors.iter().filter(|(other, _)| **other != id).map(|(_, other)| other.store());
        for store in std::iter::once(self.recent.store()).chain(others) {
            let matching = mirror.interests_begun_by(update).iter().flat_map(|filter| store.matching(filter));
            known.extend(matching.filter(|entry| holds_without_daemon(entry, standing, time)).cloned());
        }
        known
    }

    /// Reads a key from a mirror. None if a daemon has to be asked.
    pub fn get(&mut self, id: MirrorId, key: &Topic, time: Time) -> Option<Answer> {
        let mirror = self.mirrors.get_mut(&id)?;
        let answer = mirror.get(&key.into(), time)?;
        // Remember the entry outside of the mirror too. The key may be evicted from the mirror, and the next read may
        // then go to a daemon that is behind.
        if let Some(entry) = mirror.store().get(key.as_str().as_bytes()) {
            self.recent.add_read(entry);
        }
        Some(answer)
    }

    /// Handles a daemon's answer to a read, and returns the newest value that the client now knows, if that is still
    /// valid. None if the daemon's answer lacks its standing.
    pub fn handle_read(&mut self, key: &Topic, answer: &Update, time: Time) -> Option<Answer> {
        let standing = answer.standing.as_ref()?;
        let sent = answer.entries.first();
        if let Some(sent) = sent {
            let newest = self.recent.newer_than(sent).unwrap_or_else(|| sent.clone());
            self.learn(&newest);
        }
        let is_shown = |value: &Entry| match sent {
            // The daemon decides when the version that it has sent expires. This machine's clock judges only a newer
            // version, which the daemon lacks.
            Some(sent) => sent.version() == value.version() || !value.has_expired(time.unix_ms),
            // The daemon has no entry. The known value is shown only if the daemon may just be behind.
            None => holds_without_daemon(value, standing, time),
        };
        let newest = self.newest(key.as_str());
        let value = newest.filter(|entry| !entry.is_tombstone() && is_shown(entry));
        let values = Vec::from_iter(value.cloned());
        let mut state = State::from(standing);
        // This daemon is behind another one, which has said that the key's content is lost.
        let is_behind = sent.is_some() || newest.is_some_and(|entry| standing.may_be_on_its_way(entry));
        if is_behind && newest.is_some_and(Entry::is_lost_content) {
            state.unknown.get_or_insert_with(|| Unknown::LostContent(key.clone()));
        }
        Some(Answer { values, state, has_source: standing.has_source() })
    }
}

/// Whether an entry that the client knows still holds, even if the daemon with this standing lacks it.
///
/// The entry may simply not have reached that daemon yet. That is assumed only if the entry is later than the mesh's
/// last loss of data, and later than every tombstone that was purged. An older entry may have been lost or deleted.
fn holds_without_daemon(entry: &Entry, standing: &Standing, time: Time) -> bool {
    !entry.has_expired(time.unix_ms) && standing.may_be_on_its_way(entry) && is_for_all_tokens(entry)
}

/// Whether every token that may read an entry's key may have the entry. Only a daemon decides who gets a report.
fn is_for_all_tokens(entry: &Entry) -> bool {
    reports::subject(entry).is_none()
}

#[cfg(test)]
mod tests;
