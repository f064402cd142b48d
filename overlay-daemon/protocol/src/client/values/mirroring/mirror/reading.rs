//! What applications get from a mirror: single values, lists, and the changes of a watch.
//!
//! The caller opens a `Reader` for each watch, calls `read` whenever the reader is woken, and closes it at the end.
//! `get` and `list` need no reader.
//!
//! A hidden value (see `mirror_entries`) is *revived* if a daemon sends it after all, for example when a partition
//! ends.

use std::collections::BTreeSet;

use super::Mirror;
use crate::client::values::mirroring::interests::{Interest, LoadState, MAX_WATCHED_KEYS, ReadError, ReaderId};
use crate::client::values::mirroring::positions::Positions;
use crate::client::values::mirroring::state::{Answer, Change, State};
use crate::config::Values;
use crate::identity::TopicFilter;
use crate::time::{Millis, Time};
use crate::values::model::cursor::StoreCursor;
use crate::values::model::entry::{Entry, Kind};
use crate::values::model::store::Store;
use crate::values::records::standing::{ClientVersion, Standing, Unknown};

/// A watch's place in a mirror. The mirror holds its keys until [`Mirror::close`].
#[derive(Debug)]
pub struct Reader {
    id: ReaderId,
    keys: Vec<TopicFilter>,
    /// How far the reader has read the mirror. None until a daemon has begun to send its keys.
    cursor: Option<StoreCursor>,
    /// The hidden values that it was not given, apart from dropped ones. It gets them if a daemon sends them after all.
    skipped: Positions,
    /// The mirror's count of revivals when `skipped` was last checked. While that count stays, no check is needed.
    seen_revivals: u64,
    last_state: Option<State>,
}

impl Reader {
    /// The id that stands for it in [`View::take_woken`](crate::client::values::View::take_woken).
    #[must_use]
    pub fn id(&self) -> ReaderId {
        self.id
    }

    /// The memory that it takes besides its keys.
    #[must_use]
    pub fn footprint(&self) -> usize {
        usize::try_from(self.skipped.footprint()).unwrap_or(usize::MAX)
    }

    /// What it watches.
    #[must_use]
    pub fn keys(&self) -> &[TopicFilter] {
        &self.keys
    }
}

/// Accounts for a value that an answer leaves out, because it has expired while no daemon is in reach. If amnesia may have
/// ended it, its key is unknown.
fn handle_expired(value: &Entry, state: &mut State) {
    if state.unknown.is_none() && value.may_have_imposed_lifetime(Values::AMNESIA_MS) {
        state.unknown = value.key().parse().ok().map(Unknown::LostContent);
    }
}

impl Mirror {
    /// A reader that begins with all values. None if too many keys are watched.
    pub(crate) fn open(&mut self, id: ReaderId, keys: Vec<TopicFilter>, now: Millis) -> Option<Reader> {
        let is_watched = |key: &TopicFilter| self.interests.all().get(key).is_some_and(Interest::is_watched);
        let newly_watched = keys.iter().filter(|key| !is_watched(key)).count();
        if self.interests.watched_count() + newly_watched > MAX_WATCHED_KEYS {
            return None;
        }
        for filter in &keys {
            self.add_interest(filter, now);
        }
        self.handle_use(now);
        self.interests.open(id, &keys);
        Some(Reader { id, keys, cursor: None, skipped: Positions::default(), seen_revivals: 0, last_state: None })
    }

    /// Ends a reader. Its keys stay for a while, as if they had been read, unless the mirror then has too many
    /// unwatched interests.
    pub fn close(&mut self, reader: &Reader, now: Millis) {
        self.interests.close(reader.id, &reader.keys, now);
        self.evict_surplus();
    }

    pub(crate) fn take_woken(&mut self) -> BTreeSet<ReaderId> {
        self.interests.take_woken()
    }

    /// Whether a daemon has begun to send a reader's keys.
    #[must_use]
    pub fn has_begun(&self, reader: &Reader) -> bool {
        self.interests.load_state(&reader.keys) >= LoadState::Loading
    }

    /// Whether any of a reader's keys has a source. None until a daemon has said so.
    #[must_use]
    pub fn has_source(&self, reader: &Reader) -> Option<bool> {
        // `self.standing` dates from the last time at which the daemon had nothing more to send, and may be None during
        // the first load. So keys that are still loading use the latest standing of the session.
        let standing = match self.interests.load_state(&reader.keys) {
            LoadState::Requested => None,
            LoadState::Loading => self.session.standing.as_ref(),
            LoadState::Loaded => self.standing.as_ref(),
        };
        let standing_of_keys = standing?.for_client(&reader.keys, self.entries.lost(), ClientVersion::Named);
        Some(standing_of_keys.has_source())
    }

    /// The state of a reader's keys. None while they are not loaded, unless the mirror is disconnected: the state then
    /// tells the application that no daemon answers.
    #[must_use]
    pub fn state(&self, reader: &Reader) -> Option<State> {
        let is_loaded = self.interests.load_state(&reader.keys) == LoadState::Loaded;
        if is_loaded && let Some(answer) = self.empty_answer(&reader.keys) {
            return Some(answer.state);
        }
        if self.is_disconnected() { self.own_doubt.map(State::unanswered) } else { None }
    }

    /// The part of the standing that concerns these keys, without the keys whose content is lost.
    fn sources_of(&self, keys: &[TopicFilter]) -> Option<Standing> {
        Some(self.standing.as_ref()?.for_client(keys, &Store::default(), ClientVersion::Named))
    }

    /// An answer for these loaded keys that has their state, and no values yet.
    fn empty_answer(&self, keys: &[TopicFilter]) -> Option<Answer> {
        let standing = self.standing.as_ref()?.for_client(keys, self.entries.lost(), ClientVersion::Named);
        let state = State { doubt: self.doubt(), ..State::from(&standing) };
        Some(Answer { values: Vec::new(), state, has_source: standing.has_source() })
    }

    /// Records a use of these keys. Returns an answer without values, if they are all loaded.
    fn begin_answer(&mut self, keys: &[TopicFilter], time: Time) -> Option<Answer> {
        // If the process was paused, the mirror's timer may be overdue.
        self.handle_timeout(time);
        self.handle_use(time.now);
        let answer = self.empty_answer(keys)?;
        for filter in keys {
            // Record the use, so that eviction keeps what the application reads.
            let cover = self.interests.loaded_cover(filter)?.clone();
            self.handle_answered(filter, &cover, time.now);
        }
        Some(answer)
    }

    /// The value of a key. An answer without values means that the mirror has no value for the key. None if a daemon
    /// has to be asked, as for a key that is not loaded.
    pub(crate) fn get(&mut self, key: &TopicFilter, time: Time) -> Option<Answer> {
        let mut answer = self.begin_answer(std::slice::from_ref(key), time)?;
        let Some(entry) = self.store().get(key.as_str().as_bytes()) else { return Some(answer) };
        if entry.is_tombstone() || self.entries.is_hidden(entry) {
            return Some(answer);
        }
        if !entry.has_expired(time.unix_ms) {
            answer.values.push(entry.clone());
        } else if !self.is_disconnected() {
            // The value has expired by this machine's clock, which may be wrong. So a daemon is asked, as long as there
            // is one.
            return None;
        } else {
            handle_expired(entry, &mut answer.state);
        }
        Some(answer)
    }

    /// The values of some keys and prefixes. None until a daemon has sent them all.
    pub fn list(&mut self, keys: &[TopicFilter], time: Time) -> Option<Answer> {
        let mut answer = self.begin_answer(keys, time)?;
        let mut cursor = StoreCursor::new(keys, self.store());
        cursor.read(self.store(), |entry| {
            // A connected daemon decides about expiry, and sends a tombstone. This machine's clock, which may be wrong,
            // decides only while there is no daemon.
            let has_expired = self.is_disconnected() && entry.has_expired(time.unix_ms);
            if entry.is_tombstone() || self.entries.is_hidden(entry) {
                return true;
            }
            if has_expired {
                handle_expired(entry, &mut answer.state);
            } else {
                answer.values.push(entry.clone());
            }
            true
        });
        if answer.has_source {
            answer.has_source = self.sources_of(keys)?.has_source_beyond(&answer.values);
        }
        Some(answer)
    }

    /// Like [`Self::list`], with the tombstones of the keys whose content is lost. The answer's state leaves out every
    /// single key that is unknown: these, and those that their source has yet to write.
    pub fn list_with_unknown(&mut self, keys: &[TopicFilter], time: Time) -> Option<(Answer, Vec<Entry>)> {
        let answer = self.list(keys, time)?;
        let standing = self.sources_of(keys)?.with_sources(|keys| keys.prefix().is_some());
        let state = State { doubt: self.doubt(), ..State::from(&standing) };
        let unknown = keys.iter().flat_map(|filter| self.entries.lost().matching(filter)).cloned().collect();
        Some((Answer { state, ..answer }, unknown))
    }

    /// Why a reader can't go on, if so: its values don't fit, a new token forbids its keys, or the mirror has purged a
    /// tombstone that the reader had not read yet.
    #[must_use]
    pub fn error(&self, reader: &Reader) -> Option<ReadError> {
        // A reader that has not begun can't have missed anything.
        let position = reader.cursor.as_ref().map_or(u64::MAX, StoreCursor::position);
        self.interests.error(reader.id, &reader.keys, position)
    }

    /// The next changes for a reader, which end with the entry that reaches `max_bytes`. Once the reader has all entries,
    /// its state follows, if that has changed.
    ///
    /// # Errors
    /// The reader can't go on.
    pub fn read(&self, reader: &mut Reader, max_bytes: usize) -> Result<Vec<Change>, ReadError> {
        if let Some(error) = self.error(reader) {
            return Err(error);
        }
        if reader.cursor.is_none() && self.has_begun(reader) {
            reader.cursor = Some(StoreCursor::new(&reader.keys, self.store()));
        }
        let revived = self.take_revived(reader, max_bytes as u64);
        let mut bytes: u64 = revived.iter().map(Entry::memory).sum();
        let mut changes: Vec<Change> = revived.into_iter().map(Change::Entry).collect();
        if bytes >= max_bytes as u64 && !changes.is_empty() {
            // More values may have been revived, and the state comes only after them.
            return Ok(changes);
        }
        let mut has_read_all = true;
        if let Some(cursor) = &mut reader.cursor {
            has_read_all = cursor.read(self.store(), |entry| {
                if bytes >= max_bytes as u64 {
                    return false;
                }
                // A hidden value is put aside in case it is revived. A daemon's `Forgotten` tombstone is not passed on: the
                // application would drop a value that may still exist at its source.
                if self.entries.is_dropped(entry) {
                    bytes += entry.memory();
                    changes.push(Change::Entry(entry.ended(Kind::Forgotten, entry.stamp().at_ms)));
                } else if self.entries.is_hidden(entry) {
                    if let Some(position) = self.store().position_of(entry.key_bytes()) {
                        reader.skipped.insert(position);
                    }
                } else if entry.kind() != Kind::Forgotten {
                    bytes += entry.memory();
                    changes.push(Change::Entry(entry.clone()));
                }
                true
            });
        }
        if has_read_all
            && let Some(state) = self.state(reader)
            && reader.last_state.as_ref() != Some(&state)
        {
            reader.last_state = Some(state.clone());
            changes.push(Change::State(state));
        }
        Ok(changes)
    }

    /// The values that a reader has skipped as hidden, and that a daemon has sent since. They end with the one that
    /// reaches `max_bytes`.
    fn take_revived(&self, reader: &mut Reader, max_bytes: u64) -> Vec<Entry> {
        let mut revived = Vec::new();
        if reader.seen_revivals == self.entries.revivals() {
            return revived;
        }
        let mut bytes = 0;
        let mut taken = Positions::default();
        // The cursor has passed these entries, and a revival does not move them, so they are delivered here. If an
        // entry has been replaced meanwhile, the cursor delivers its successor.
        for position in reader.skipped.difference(self.entries.hidden_positions()) {
            if bytes >= max_bytes {
                break;
            }
            taken.insert(position);
            if let Some(entry) = self.store().at(position).filter(|entry| !entry.is_tombstone()) {
                bytes += entry.memory();
                revived.push(entry.clone());
            }
        }
        for position in taken.iter() {
            reader.skipped.remove(position);
        }
        if bytes < max_bytes {
            reader.seen_revivals = self.entries.revivals();
        }
        revived
    }
}
