//! What one client knows of a tenant's values, from all its sessions. These may be with daemons that differ for a moment,
//! or for the length of a partition. Through a view, the client still sees its own writes, and never an older version after
//! a newer one.

use std::collections::{BTreeMap, VecDeque};

use super::client_clock::ClientClock;
use super::client_record::{Standing, Update};
use super::entry::Entry;
use super::mirror::Mirror;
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

/// What a write that is accepted has changed for its client.
#[derive(Debug, Default)]
pub struct Written {
    /// Its first entry, as it is stored.
    pub first: Option<Entry>,
    /// The mirrors whose readers have news.
    pub changed: Vec<MirrorId>,
}

/// A client's mirrors, and the entries that it has last read or written.
#[derive(Debug, Default)]
pub struct View {
    recent: Store,
    /// The last prefixes that the client has replaced. Each counts while it is in `recent`, and so are its values.
    cutoffs: VecDeque<Entry>,
    pub(super) clock: ClientClock,
    mirrors: BTreeMap<MirrorId, Mirror>,
    last: MirrorId,
}

impl View {
    /// Adds a mirror without values.
    pub fn add_mirror(&mut self, keys: Vec<TopicFilter>, now: Millis) -> MirrorId {
        self.last.0 += 1;
        self.mirrors.insert(self.last, Mirror::new(keys, now));
        self.last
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

    fn stores(&self) -> impl Iterator<Item = &Store> {
        std::iter::once(&self.recent).chain(self.mirrors.values().map(Mirror::store))
    }

    /// The lowest clock for the next write of a key.
    pub(super) fn lowest_clock(&self, key: &str, time: Time) -> u64 {
        let known = self.stores().filter_map(|store| store.get(key.as_bytes())).map(|entry| entry.version().clock);
        self.clock.lowest(key, known.max().unwrap_or(0), time)
    }

    /// Takes an entry that the client has read. Returns the mirrors that have changed.
    fn learn(&mut self, entry: &Entry) -> Vec<MirrorId> {
        self.recent.merge(entry);
        self.evict();
        self.share(entry, None)
    }

    fn evict(&mut self) {
        while self.recent.bytes() > MAX_RECENT_BYTES {
            let oldest = self.recent.iter().next().cloned();
            oldest.and_then(|oldest| self.recent.remove(oldest.key_bytes()));
        }
    }

    /// Takes what the client has written. With a `cutoff`, that has deleted the other keys of a prefix.
    pub(super) fn learn_write(&mut self, entries: impl Iterator<Item = Entry>, cutoff: Option<Entry>) -> Written {
        let mut written = Written::default();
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
            written.changed.extend(self.share(&entry, None));
            written.first.get_or_insert(entry);
        }
        if let Some(cutoff) = &cutoff
            && let Ok(prefix) = cutoff.key().parse()
        {
            let known = self.stores().flat_map(|store| store.matching(&prefix));
            let tombstones: Vec<Entry> = known.filter_map(|entry| entry.cut_off_by(cutoff)).collect();
            for tombstone in &tombstones {
                written.changed.extend(self.learn(tombstone));
            }
        }
        written.changed.sort_unstable();
        written.changed.dedup();
        written
    }

    /// What the client knows that is newer than an entry of a daemon.
    fn newer_than(&self, entry: &Entry) -> Option<Entry> {
        if let Some(recent) = self.recent.get(entry.key_bytes()).filter(|recent| recent.supersedes(entry)) {
            return Some(recent.clone());
        }
        let mut cutoffs = self.cutoffs.iter().filter(|cutoff| self.recent.get(cutoff.key_bytes()) == Some(cutoff));
        cutoffs.find_map(|cutoff| entry.cut_off_by(cutoff))
    }

    fn share(&mut self, entry: &Entry, except: Option<MirrorId>) -> Vec<MirrorId> {
        self.clock.handle_seen(entry.version().clock);
        let others = self.mirrors.iter_mut().filter(|(id, mirror)| Some(**id) != except && mirror.is_admitted());
        others.filter_map(|(id, mirror)| mirror.learn(entry).then_some(*id)).collect()
    }

    /// Handles an update for a mirror. Returns the other mirrors that have changed with it.
    pub fn handle_update(&mut self, id: MirrorId, mut update: Update, time: Time) -> Vec<MirrorId> {
        let Some(mirror) = self.mirrors.get(&id) else { return Vec::new() };
        // A long listing would evict everything else that the client remembers.
        let is_remembered = mirror.is_drained() || mirror.store().bytes() < MAX_RECENT_BYTES / 4;
        if let Some(standing) = update.standing.as_ref().filter(|_| !mirror.is_admitted()) {
            let known = self.stores().flat_map(|store| mirror.keys().iter().flat_map(|keys| store.matching(keys)));
            let known: Vec<Entry> = known.filter(|entry| is_to_come(entry, standing, time)).cloned().collect();
            if let Some(mirror) = self.mirrors.get_mut(&id) {
                known.iter().for_each(|entry| _ = mirror.learn(entry));
                mirror.handle_start();
            }
        }
        let mut changed = Vec::new();
        for entry in update.entries.iter_mut().filter(|entry| !entry.is_mark()) {
            if let Some(newer) = self.newer_than(entry) {
                *entry = newer;
            }
            changed.extend(if is_remembered { self.learn(entry) } else { self.share(entry, Some(id)) });
        }
        if let Some(mirror) = self.mirrors.get_mut(&id) {
            mirror.handle_update(update, time);
        }
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    /// Handles the answer to a read. Returns the value of the key, if it has one, and the mirrors that have changed.
    pub fn handle_read(&mut self, key: &Topic, answer: &Update, time: Time) -> (Option<Entry>, Vec<MirrorId>) {
        let sent = answer.entries.first().map(|entry| self.newer_than(entry).unwrap_or_else(|| entry.clone()));
        let changed = sent.map(|entry| self.learn(&entry)).unwrap_or_default();
        let known = self.stores().filter_map(|store| store.get(key.as_str().as_bytes()));
        let newest = known.reduce(|newest, entry| if entry.supersedes(newest) { entry } else { newest });
        let is_valid = |entry: &&Entry| match (answer.entries.first(), &answer.standing) {
            (Some(sent), _) if sent.version() == entry.version() => true,
            (Some(_), _) => entry.stamp().at_ms > time.unix_ms,
            (None, standing) => standing.as_ref().is_some_and(|standing| is_to_come(entry, standing, time)),
        };
        (newest.filter(is_valid).filter(|entry| !entry.is_tombstone()).cloned(), changed)
    }
}

/// Whether an entry that the client knows still holds, even if a daemon lacks it.
fn is_to_come(entry: &Entry, standing: &Standing, time: Time) -> bool {
    let is_over = !entry.is_tombstone() && entry.stamp().at_ms <= time.unix_ms;
    !is_over && standing.may_expect(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counts::Cause;
    use crate::subscriber::Doubt;
    use crate::values::entry::{Kind, NEVER, Stamp, Version};
    use crate::values::wire::Horizon;

    const TIME: Time = Time { now: Millis(0), unix_ms: 9_000 };

    fn written_at(unix_ms: u64) -> Entry {
        let stamp = Stamp { version: Version { clock: Version::clock_at(unix_ms), tag: 0 }, at_ms: NEVER };
        Entry::new(Kind::Bytes, "a", "", b"1", None).unwrap().stamped(stamp)
    }

    /// What a daemon says whose mesh began at `began_ms`.
    fn answer(entry: Option<Entry>, (began_ms, purged_ms): (u64, u64), doubt: Option<Doubt>) -> Update {
        let horizon = Horizon { began_ms, lost_ms: 0, purged_ms };
        let standing = Standing { doubt, is_full: false, horizon, sources: Vec::new() };
        Update { is_drained: true, standing: Some(standing), entries: entry.into_iter().collect() }
    }

    fn read(view: &mut View, answer: &Update) -> Option<Entry> {
        view.handle_read(&"a".parse().unwrap(), answer, TIME).0
    }

    #[test]
    fn a_value_whose_tombstone_is_purged_does_not_return_with_a_doubt() {
        let (mut view, doubt) = (View::default(), Some(Doubt { cause: Cause::Behind, since_unix_ms: 0 }));
        view.learn(&written_at(2_000));
        assert_eq!(read(&mut view, &answer(None, (1_000, 0), doubt)), Some(written_at(2_000)), "it may be on its way");
        assert_eq!(read(&mut view, &answer(None, (1_000, 3_000), doubt)), None);
    }

    #[test]
    fn a_read_is_not_older_than_an_earlier_list() {
        let mut view = View::default();
        let id = view.add_mirror(vec!["*".parse().unwrap()], TIME.now);
        view.handle_update(id, answer(Some(written_at(3_000)), (1_000, 0), None), TIME);
        view.remove_mirror(id);
        assert_eq!(read(&mut view, &answer(Some(written_at(2_000)), (1_000, 0), None)), Some(written_at(3_000)));
    }

    #[test]
    fn a_list_agrees_with_a_read_after_the_mesh_has_forgotten() {
        let mut view = View::default();
        let id = view.add_mirror(vec!["*".parse().unwrap()], TIME.now);
        view.handle_update(id, answer(Some(written_at(2_000)), (1_000, 0), None), TIME);
        view.mirror(id).unwrap().handle_start();
        view.handle_update(id, answer(None, (5_000, 0), None), TIME);
        assert_eq!(view.mirror(id).unwrap().list().unwrap().0, []);
        assert_eq!(read(&mut view, &answer(None, (5_000, 0), None)), None);
    }
}
