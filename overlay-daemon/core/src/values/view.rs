//! What one client knows of a tenant's values, from all its sessions. These may be with daemons that differ for a moment,
//! or for the length of a partition. Through a view, the client still sees its own writes, and never an older version after
//! a newer one.

use std::collections::{BTreeMap, VecDeque};

use super::client_clock::ClientClock;
use super::client_record::{Standing, Update};
use super::entry::Entry;
use super::interests::ReaderId;
use super::mirror::{Mirror, Reader, StaleSession};
use super::state::{Answer, State};
use super::store::Store;
use crate::identity::{Topic, TopicFilter};
use crate::time::{Millis, Time};

/// The bytes of the entries that were last read or written. Above it, the oldest are evicted.
const MAX_RECENT_BYTES: u64 = 4 << 20;

/// How many of its own replaces a client remembers.
const MAX_CUTOFFS: usize = 16;

/// Names a mirror of a view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MirrorId(u64);

/// A client's mirrors, and the entries that it has last read or written.
#[derive(Debug, Default)]
pub struct View {
    recent: Store,
    /// The last prefixes that the client has replaced. Each counts while it is in `recent`, and so are its values.
    cutoffs: VecDeque<Entry>,
    pub(super) clock: ClientClock,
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

    /// A mirror.
    pub fn mirror(&mut self, id: MirrorId) -> Option<&mut Mirror> {
        self.mirrors.get_mut(&id)
    }

    /// The bytes that the mirrors take.
    #[must_use]
    pub fn mirrored_bytes(&self) -> u64 {
        self.mirrors.values().map(|mirror| mirror.store().bytes()).sum()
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

    /// The readers that have had news since the last call.
    pub fn take_woken(&mut self) -> impl Iterator<Item = ReaderId> {
        self.mirrors.values_mut().flat_map(Mirror::take_woken)
    }

    /// Gives a new mirror what its token allows of an earlier one. Call it right after the new mirror's first update.
    pub fn inherit(&mut self, id: MirrorId, earlier_id: MirrorId, now: Millis) {
        let Some(mut earlier) = self.mirrors.remove(&earlier_id) else { return };
        if let Some(mirror) = self.mirrors.get_mut(&id) {
            mirror.inherit(&mut earlier, now);
        }
        self.mirrors.insert(earlier_id, earlier);
    }

    /// Whether a watch of these keys may use a mirror.
    #[must_use]
    pub fn takes_watch(&self, id: MirrorId, keys: &[TopicFilter]) -> bool {
        self.mirrors.get(&id).is_some_and(|mirror| mirror.takes_watch(keys))
    }

    /// Whether a read may add its key to a mirror, if all mirrors together may take `max_bytes`.
    #[must_use]
    pub fn takes_reads(&self, id: MirrorId, max_bytes: u64) -> bool {
        self.mirrored_bytes() <= max_bytes / 2 && self.mirrors.get(&id).is_some_and(Mirror::takes_reads)
    }

    /// Keeps all mirrors within `max_bytes` after one has grown. Above half of that, what only reads have brought in leaves,
    /// first from the mirror that was used least recently. Above all of it, the watches of the mirror that has grown end.
    pub fn make_room(&mut self, grown: MirrorId, max_bytes: u64, now: Millis) {
        loop {
            let excess = self.mirrored_bytes().saturating_sub(max_bytes / 2);
            let candidates = self.mirrors.values_mut().filter(|mirror| excess > 0 && mirror.has_unwatched());
            let Some(mirror) = candidates.min_by_key(|mirror| mirror.used_at()) else { break };
            mirror.evict_reads(excess, now);
        }
        let excess = self.mirrored_bytes().saturating_sub(max_bytes);
        if let Some(mirror) = self.mirrors.get_mut(&grown).filter(|_| excess > 0) {
            mirror.end_watches(excess);
        }
    }

    fn stores(&self) -> impl Iterator<Item = &Store> {
        std::iter::once(&self.recent).chain(self.mirrors.values().map(Mirror::store))
    }

    /// The lowest clock for the next write of a key.
    pub(super) fn lowest_clock(&self, key: &str, time: Time) -> u64 {
        let known = self.stores().filter_map(|store| store.get(key.as_bytes())).map(|entry| entry.version().clock);
        self.clock.lowest(key, known.max().unwrap_or(0), time)
    }

    /// Takes an entry that the client has read.
    fn learn(&mut self, entry: &Entry) {
        self.remember(entry);
        self.share(entry, None);
    }

    fn remember(&mut self, entry: &Entry) {
        if self.recent.merge(entry) {
            self.evict();
        }
    }

    fn evict(&mut self) {
        while self.recent.bytes() > MAX_RECENT_BYTES {
            let oldest = self.recent.iter().next().cloned();
            oldest.and_then(|oldest| self.recent.remove(oldest.key_bytes()));
        }
    }

    /// Takes what the client has written, and returns the first entry. With a `cutoff`, that has deleted the other keys of
    /// a prefix.
    pub(super) fn learn_write(&mut self, entries: impl Iterator<Item = Entry>, cutoff: Option<Entry>) -> Option<Entry> {
        let mut first = None;
        if let Some(cutoff) = &cutoff {
            self.recent.merge(cutoff);
            self.cutoffs.truncate(MAX_CUTOFFS - 1);
            self.cutoffs.push_front(cutoff.clone());
        }
        for entry in entries {
            // It moves to the end in any case, so that it is evicted after its cutoff.
            let newer = self.recent.get(entry.key_bytes()).filter(|known| !entry.supersedes(known));
            self.recent.insert(newer.unwrap_or(&entry).clone());
            self.evict();
            self.share(&entry, None);
            first.get_or_insert(entry);
        }
        if let Some(cutoff) = &cutoff
            && let Ok(prefix) = cutoff.key().parse()
        {
            let known = self.stores().flat_map(|store| store.matching(&prefix));
            let tombstones: Vec<Entry> = known.filter_map(|entry| entry.cut_off_by(cutoff)).collect();
            for tombstone in &tombstones {
                self.learn(tombstone);
            }
        }
        first
    }

    /// What the client knows that is newer than an entry of a daemon.
    fn newer_than(&self, entry: &Entry) -> Option<Entry> {
        if let Some(recent) = self.recent.get(entry.key_bytes()).filter(|recent| recent.supersedes(entry)) {
            return Some(recent.clone());
        }
        let mut cutoffs = self.cutoffs.iter().filter(|cutoff| self.recent.get(cutoff.key_bytes()) == Some(cutoff));
        cutoffs.find_map(|cutoff| entry.cut_off_by(cutoff))
    }

    fn share(&mut self, entry: &Entry, except: Option<MirrorId>) {
        self.clock.handle_seen(entry.version().clock);
        for (id, mirror) in &mut self.mirrors {
            if Some(*id) != except {
                mirror.learn(entry);
            }
        }
    }

    /// Handles an update for a mirror.
    ///
    /// # Errors
    /// It has come too late, and is ignored.
    pub fn handle_update(&mut self, id: MirrorId, mut update: Update, time: Time) -> Result<(), StaleSession> {
        self.mirrors.get_mut(&id).map_or(Ok(()), |mirror| mirror.hear(time.now))?;
        let Some(mirror) = self.mirrors.get(&id) else { return Ok(()) };
        update.entries.retain(|entry| entry.is_mark() || mirror.wants(entry));
        // A long listing would evict everything else that the client remembers.
        let is_remembered = mirror.is_drained() || mirror.store().bytes() < MAX_RECENT_BYTES / 4;
        let known = mirror.begun_by(&update).map(|(keys, standing)| self.known_elsewhere(id, keys, standing, time));
        for entry in update.entries.iter_mut().filter(|entry| !entry.is_mark()) {
            if let Some(newer) = self.newer_than(entry) {
                *entry = newer;
            }
            if is_remembered {
                self.remember(entry);
            }
            self.share(entry, Some(id));
        }
        if let Some(mirror) = self.mirrors.get_mut(&id) {
            mirror.handle_update(update, &known.unwrap_or_default(), time);
        }
        Ok(())
    }

    /// What the client knows of these keys outside of one mirror, as far as that holds even if a daemon lacks it.
    fn known_elsewhere(&self, id: MirrorId, keys: &[TopicFilter], standing: &Standing, time: Time) -> Vec<Entry> {
        let others = self.mirrors.iter().filter(|(other, _)| **other != id).map(|(_, mirror)| mirror.store());
        let mut known = Vec::new();
        for store in std::iter::once(&self.recent).chain(others) {
            let matching = keys.iter().flat_map(|filter| store.matching(filter));
            known.extend(matching.filter(|entry| is_to_come(entry, standing, time)).cloned());
        }
        known
    }

    /// Reads a key from a mirror. None if a daemon has to be asked.
    pub fn get(&mut self, id: MirrorId, key: &Topic, time: Time) -> Option<Answer> {
        let mirror = self.mirrors.get_mut(&id)?;
        let answer = mirror.get(&key.into(), time)?;
        // The key may leave the mirror, and the next read go to a daemon that is behind.
        if let Some(entry) = mirror.store().get(key.as_str().as_bytes()).cloned() {
            self.remember(&entry);
        }
        Some(answer)
    }

    /// Handles a daemon's answer to a read. None if that lacks the daemon's standing.
    pub fn handle_read(&mut self, key: &Topic, answer: &Update, time: Time) -> Option<Answer> {
        let standing = answer.standing.as_ref()?;
        if let Some(sent) = answer.entries.first() {
            self.learn(&self.newer_than(sent).unwrap_or_else(|| sent.clone()));
        }
        let known = self.stores().filter_map(|store| store.get(key.as_str().as_bytes()));
        let newest = known.reduce(|newest, entry| if entry.supersedes(newest) { entry } else { newest });
        let is_valid = |entry: &&Entry| match answer.entries.first() {
            Some(sent) => sent.version() == entry.version() || entry.stamp().at_ms > time.unix_ms,
            None => is_to_come(entry, standing, time),
        };
        let value = newest.filter(is_valid).filter(|entry| !entry.is_tombstone()).cloned();
        Some(Answer { values: Vec::from_iter(value), state: State::from(standing), has_source: standing.has_source() })
    }
}

/// Whether an entry that the client knows still holds, even if a daemon lacks it.
fn is_to_come(entry: &Entry, standing: &Standing, time: Time) -> bool {
    let is_over = !entry.is_tombstone() && entry.stamp().at_ms <= time.unix_ms;
    !is_over && standing.may_expect(entry)
}

#[cfg(test)]
mod tests;
