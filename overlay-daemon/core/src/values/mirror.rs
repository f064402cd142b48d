//! A client's copy of the values that it watches. It outlasts sessions and daemons, and any number of readers follow it.

use super::client_record::{Standing, Unknown, Update};
use super::entry::{Entry, Kind, NEVER};
use super::marks::Unfilled;
use super::store::{Cursor, Store};
use crate::counts::Cause;
use crate::identity::TopicFilter;
use crate::subscriber::{Doubt, GRACE_MS, SILENCE_MS};
use crate::time::{Millis, Time};

/// How often [`Mirror::review_daemon`] is to be called.
pub const MOVE_MS: u64 = 2_500;

/// Whether a reader has all current values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Why it may lack writes that were accepted more than 10 s ago.
    pub doubt: Option<Doubt>,
    /// Why it may lack keys that the mesh does not know.
    pub unknown: Option<Unknown>,
    /// Why a prefix waits for its source, if the daemon has said so.
    pub unfilled: Option<Unfilled>,
    /// Since when the mesh has lost no write, in milliseconds since 1970. None until a daemon has said so.
    pub remembers_since_ms: Option<u64>,
}

impl State {
    /// Whether the reader is both current and complete.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.doubt.is_none() && self.unknown.is_none()
    }

    /// What is unknown and why, for people.
    #[must_use]
    pub fn explain_unknown(&self) -> Option<String> {
        let unknown = self.unknown.as_ref()?;
        Some(self.unfilled.map_or_else(|| unknown.to_string(), |cause| format!("{unknown}: {}", cause.detail())))
    }
}

impl From<&Standing> for State {
    fn from(standing: &Standing) -> Self {
        let remembers_since_ms = Some(standing.horizon.remembers_since_ms());
        Self {
            doubt: standing.doubt,
            unknown: standing.unknown(),
            unfilled: standing.unfilled_cause(),
            remembers_since_ms,
        }
    }
}

/// What a reader gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A value or a tombstone.
    Entry(Entry),
    /// The state after all changes so far.
    State(State),
}

/// A reader was so slow that a tombstone was purged before it came to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooSlow;

/// A reader's place in a mirror.
#[derive(Debug)]
pub struct Reader {
    cursor: Cursor,
    told: Option<State>,
}

/// What the present session has brought.
#[derive(Debug, Default)]
struct Session {
    standing: Option<Standing>,
    /// The daemon had nothing more to send with its last update.
    is_drained: bool,
    /// An update has come since the daemon was last reviewed.
    has_advanced: bool,
}

/// The values of some keys and prefixes. The daemon's limits bound it.
#[derive(Debug)]
pub struct Mirror {
    keys: Vec<TopicFilter>,
    store: Store,
    /// Keys that readers may hold and the daemon lacks: it has not sent them in the present session, or has forgotten them.
    /// They stay until they are known to be deleted.
    unseen: Store,
    /// Nothing in `unseen` ends before this time, unless the standing changes.
    due_ms: u64,
    has_source: Option<bool>,
    session: Session,
    /// It is in doubt from then on, unless a daemon shows that it has nothing more to send.
    doubt_at: Millis,
    /// None until it has been synced, or has waited too long for that.
    state: Option<State>,
    /// The tombstones of versions up to this time are purged.
    purged_ms: u64,
}

impl Mirror {
    pub(super) fn new(keys: Vec<TopicFilter>, now: Millis) -> Self {
        let ((store, unseen, session), doubt_at) = (Default::default(), now.after(SILENCE_MS));
        Self { keys, store, unseen, due_ms: 0, has_source: None, session, doubt_at, state: None, purged_ms: 0 }
    }

    pub(super) fn keys(&self) -> &[TopicFilter] {
        &self.keys
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Whether its daemon has accepted the token.
    pub(super) fn is_admitted(&self) -> bool {
        self.session.standing.is_some() || self.store.len() > 0
    }

    /// Takes an entry that the client has come to know in another session. Returns whether it is new.
    pub(super) fn learn(&mut self, entry: &Entry) -> bool {
        // The key may have been deleted since, and its tombstone purged. Otherwise this mirror's daemon has it too.
        let is_outdated = entry.version().unix_ms() <= self.purged_ms && self.store.get(entry.key_bytes()).is_none();
        !is_outdated && self.merge(entry)
    }

    fn merge(&mut self, entry: &Entry) -> bool {
        // A daemon may keep a tombstone for longer than this mirror, and send it again.
        let is_repeated = self.is_purged(entry) && self.store.get(entry.key_bytes()).is_none();
        !is_repeated && self.keys.iter().any(|keys| entry.matches(keys)) && self.store.merge(entry)
    }

    fn is_purged(&self, entry: &Entry) -> bool {
        !entry.may_be_held() && entry.stamp().at_ms <= self.purged_ms
    }

    /// Deletes the keys that the daemon lacks and that a replace has left out. Its cutoff comes behind all entries.
    fn handle_cutoff(&mut self, cutoff: &Entry) {
        let tombstones: Vec<Entry> = self.unseen.iter().filter_map(|entry| entry.cut_off_by(cutoff)).collect();
        for tombstone in tombstones {
            self.unseen.remove(tombstone.key_bytes());
            self.store.merge(&tombstone);
        }
    }

    /// A new session begins, in which the daemon sends everything again.
    pub fn handle_start(&mut self) {
        (self.session, self.unseen) = Default::default();
        self.store.iter().filter(|entry| entry.may_be_held()).for_each(|entry| drop(self.unseen.insert(entry.clone())));
    }

    /// The session has ended. Its daemon may have been cut off for seconds without knowing, so there is little time for the
    /// next one.
    pub fn handle_disconnected(&mut self, time: Time) {
        if self.state.is_some() {
            self.doubt_at = self.doubt_at.min(time.now.after(GRACE_MS));
        }
    }

    /// Whether the daemon had nothing more to send with its last update.
    pub(super) fn is_drained(&self) -> bool {
        self.session.is_drained
    }

    pub(super) fn handle_update(&mut self, update: Update, time: Time) {
        for entry in &update.entries {
            if entry.is_mark() {
                self.handle_cutoff(entry);
                continue;
            }
            self.unseen.remove(entry.key_bytes());
            self.merge(entry);
            // The daemon keeps the tombstone of a lost content until the key changes. It purges any other.
            if entry.kind() == Kind::Forgotten && entry.lost_until_ms().is_none() {
                self.unseen.insert(entry.clone());
            }
        }
        if let Some(standing) = &update.standing {
            (self.due_ms, self.has_source) = (0, Some(standing.has_source()));
        }
        let standing = update.standing.or(self.session.standing.take());
        self.session = Session { standing, is_drained: update.is_drained, has_advanced: true };
        self.handle_activity(time);
    }

    /// The daemon has sent something, such as the answer to a ping. Returns whether readers have news.
    pub fn handle_activity(&mut self, time: Time) -> bool {
        let Some(standing) = self.session.standing.as_ref().filter(|_| self.session.is_drained) else {
            return self.handle_timeout(time);
        };
        let head = self.store.head();
        let end = |entry: &Entry| match entry.stamp().at_ms {
            at_ms if at_ms <= time.unix_ms && expires(entry) => Some(entry.ended(Kind::Expired, at_ms)),
            _ => standing.rules_out(entry).then(|| entry.ended(Kind::Deleted, time.unix_ms)),
        };
        if self.due_ms <= time.unix_ms {
            for tombstone in self.unseen.iter().filter_map(end).collect::<Vec<_>>() {
                // The key may have a newer version by now, from another session of the client.
                let unseen = self.unseen.remove(tombstone.key_bytes());
                if self.store.get(tombstone.key_bytes()) == unseen.as_ref() {
                    self.store.insert(tombstone);
                }
            }
            let expiring = self.unseen.iter().filter(|entry| expires(entry));
            self.due_ms = expiring.map(|entry| entry.stamp().at_ms).min().unwrap_or(NEVER);
        }
        // One purge behind the daemon, so that readers have had time for the tombstones that were added just now.
        if standing.horizon.purged_ms > self.purged_ms {
            for tombstone in self.store.iter().filter(|entry| self.is_purged(entry)).cloned().collect::<Vec<_>>() {
                self.store.remove(tombstone.key_bytes());
            }
            self.purged_ms = standing.horizon.purged_ms;
        }
        self.doubt_at = time.now.after(SILENCE_MS);
        self.state.replace(standing.into()) != self.state || self.store.head() > head
    }

    /// When [`Self::handle_timeout`] has something to do.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let cause = self.state.as_ref().and_then(|state| state.doubt).map(|doubt| doubt.cause);
        (cause != Some(Cause::Disconnected)).then_some(self.doubt_at)
    }

    /// Notes that no daemon has been heard for too long, or that no session has followed the last one. Returns
    /// whether readers have news.
    pub fn handle_timeout(&mut self, time: Time) -> bool {
        let is_due = self.poll_timeout().is_some_and(|at| at <= time.now);
        if is_due {
            let state = self.state.get_or_insert(State {
                doubt: None,
                unknown: None,
                unfilled: None,
                remembers_since_ms: None,
            });
            let since_unix_ms = state.doubt.map_or(time.unix_ms, |doubt| doubt.since_unix_ms);
            state.doubt = Some(Doubt { cause: Cause::Disconnected, since_unix_ms });
        }
        is_due
    }

    /// Its values by key, and their state. None until a daemon has sent them all.
    #[must_use]
    pub fn list(&self) -> Option<(Vec<Entry>, State)> {
        let (state, mut values) = (self.state.clone().filter(|state| state.remembers_since_ms.is_some())?, Vec::new());
        Cursor::new(&self.keys, &self.store).read(&self.store, |entry| {
            values.extend((!entry.is_tombstone() && !self.is_lost(entry)).then(|| entry.clone()));
            true
        });
        Some((values, state))
    }

    /// Whether any of its keys has a source. None until a daemon has answered.
    #[must_use]
    pub fn has_source(&self) -> Option<bool> {
        self.has_source
    }

    /// Whether it keeps a value only for the readers that had it before the mesh forgot.
    fn is_lost(&self, entry: &Entry) -> bool {
        let standing = self.session.standing.as_ref().filter(|_| self.session.is_drained);
        standing.is_some_and(|it| !it.may_expect(entry)) && self.unseen.get(entry.key_bytes()) == Some(entry)
    }

    /// Whether to go to another daemon now. One that is still sending its values is not left, since another one would
    /// begin again.
    pub fn review_daemon(&mut self) -> bool {
        let is_loading = std::mem::take(&mut self.session.has_advanced) && !self.session.is_drained;
        !is_loading && self.wants_another_daemon()
    }

    /// Whether another daemon might be current while this one is not.
    pub(crate) fn wants_another_daemon(&self) -> bool {
        let cause = self.state.as_ref().and_then(|state| state.doubt).map(|doubt| doubt.cause);
        matches!(cause, Some(Cause::Isolated | Cause::Disconnected))
    }

    /// A reader that begins with all values.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader { cursor: Cursor::new(&self.keys, &self.store), told: None }
    }

    /// The next changes for a reader: at most `max` entries, and the state if there are no more and it has changed.
    ///
    /// # Errors
    /// The reader may have missed a deletion.
    pub fn read(&self, reader: &mut Reader, max: usize) -> Result<Vec<Change>, TooSlow> {
        if reader.cursor.has_missed(&self.store) {
            return Err(TooSlow);
        }
        let mut changes = Vec::new();
        let is_drained = reader.cursor.read(&self.store, |entry| {
            let has_room = changes.len() < max;
            // Nobody is told to drop a value because the mesh has forgotten it.
            let is_hidden = entry.kind() == Kind::Forgotten || self.is_lost(entry);
            changes.extend((has_room && !is_hidden).then(|| Change::Entry(entry.clone())));
            has_room
        });
        if is_drained && reader.told != self.state {
            reader.told.clone_from(&self.state);
            changes.extend(self.state.clone().map(Change::State));
        }
        Ok(changes)
    }
}

/// Whether it is a value with a lifetime that its writer has chosen.
fn expires(entry: &Entry) -> bool {
    !entry.is_tombstone() && !entry.is_imposed()
}
