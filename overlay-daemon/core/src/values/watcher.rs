//! The streams of clients that watch. Each is sent what its session has room for, and skips versions otherwise.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::client_record::{ClientVersion, CopyProgress, KeyChange, Standing, Update};
use super::entry::Entry;
use super::filters::FilterMap;
use super::notes::Note;
use super::store::Cursor;
use super::table::Table;
use super::wire::Batch;
use crate::control::MAX_TOPICS;
use crate::gossip::LinkOutboxes;
use crate::grant::Grant;
use crate::identity::TopicFilter;
use crate::status::{Rejection, Status};
use crate::transfer::{Command, StreamId};

const TOO_SLOW: Rejection = Rejection::unavailable("the watcher has read too slowly, and may have missed a deletion");

const TOO_EARLY: Rejection =
    Rejection::new(Status::BadRequest, "the keys of a copy can change again once the last change is answered");
const TOO_MANY_KEYS: Rejection =
    Rejection::new(Status::PayloadTooLarge, "the daemon has no room for the names of more keys that clients copy");

/// The most keys and prefixes of one copy.
const MAX_COPIED_KEYS: usize = 16_384;

/// How the engine reaches peers and clients.
pub trait Outboxes: LinkOutboxes {
    /// Whether a watcher may be sent another update.
    fn has_room(&self, stream: StreamId) -> bool;
    /// Queues an update.
    fn send_update(&mut self, stream: StreamId, payload: Bytes);
}

/// The bytes that a daemon needs to remember that a client copies a key or prefix.
fn memory(filter: &TopicFilter) -> u64 {
    let bytes = 64 + filter.as_str().len() as u64;
    if filter.prefix().is_some() { 2 * bytes } else { bytes }
}

/// What a stream asks for.
#[derive(Debug)]
enum Keys {
    /// A watch names its keys once.
    Fixed(Vec<TopicFilter>, ClientVersion),
    /// A copy changes them.
    Changing {
        grant: Grant,
        /// They have changed since the last update.
        has_changed: bool,
        bytes: u64,
    },
}

#[derive(Debug)]
struct Watcher {
    keys: Keys,
    cursor: Cursor,
    /// Its position in the notes, of which it gets the cutoffs.
    noted: u64,
    /// Which of the daemon's standings was last considered for it, by their count.
    considered: Option<u64>,
    /// What it was told of that. None before the first update.
    told: Option<Standing>,
    /// Its last update said that there is nothing more.
    is_drained: bool,
}

impl Watcher {
    fn new(keys: Keys, cursor: Cursor) -> Self {
        Self { keys, cursor, noted: 0, considered: None, told: None, is_drained: false }
    }

    fn bytes(&self) -> u64 {
        match self.keys {
            Keys::Fixed(..) => 0,
            Keys::Changing { bytes, .. } => bytes,
        }
    }

    /// The next update, which must be sent.
    fn poll(&mut self, table: &Table, count: u64, standing: &Standing) -> Option<Bytes> {
        let mut batch = Batch::default();
        let is_drained =
            self.cursor.read(table.store(), |entry| batch.push(entry)) && self.add_cutoffs(table, &mut batch);
        let progress = match &mut self.keys {
            Keys::Fixed(..) => CopyProgress::default(),
            Keys::Changing { has_changed, .. } => CopyProgress {
                follows_change: std::mem::take(has_changed),
                position: is_drained.then(|| self.cursor.position()),
            },
        };
        let mut news = None;
        if self.considered.is_none_or(|considered| is_drained && considered != count) {
            self.considered = Some(count);
            news = Some(self.own_part(standing, table)).filter(|own| self.told.as_ref() != Some(own));
        }
        if batch.is_empty() && self.is_drained && news.is_none() && !progress.follows_change {
            return None;
        }
        self.is_drained = is_drained;
        let update = Update::encode(is_drained, news.as_ref(), progress, batch);
        self.told = news.or(self.told.take());
        Some(update)
    }

    /// What concerns its keys. A copy finds those whose content is lost among its entries.
    fn own_part(&self, standing: &Standing, table: &Table) -> Standing {
        match &self.keys {
            Keys::Fixed(keys, client) => standing.for_client(keys, table.lost(), *client),
            Keys::Changing { .. } => standing.with_sources(|prefix| self.cursor.filters().overlaps(prefix)),
        }
    }

    /// Its keys may take `room` more bytes.
    fn handle_change(&mut self, change: &KeyChange, room: u64, table: &Table) -> Result<(), Rejection> {
        let Keys::Changing { has_changed, bytes, .. } = &mut self.keys else { return Ok(()) };
        if *has_changed || self.cursor.is_listing() {
            return Err(TOO_EARLY);
        }
        let max_bytes = *bytes + room;
        for filter in &change.removed {
            if self.cursor.remove(filter) {
                *bytes -= memory(filter);
            }
        }
        let mut added = FilterMap::default();
        for filter in &change.added {
            if added.insert(filter.clone(), ()).is_none() && self.cursor.filters().get(filter).is_none() {
                *bytes += memory(filter);
            }
        }
        self.cursor.add(&change.added, change.after);
        // As many as a watch may have always fit.
        let count = self.cursor.filters().len();
        if count > MAX_COPIED_KEYS || count > MAX_TOPICS && *bytes > max_bytes {
            return Err(TOO_MANY_KEYS);
        }
        if let Some(position) = table.notes().first_prefix(|prefix| added.overlaps(prefix)) {
            self.noted = self.noted.min(position - 1);
        }
        *has_changed = true;
        self.considered = None;
        Ok(())
    }

    /// A client may hold keys that the mesh has forgotten, and for which a replace therefore leaves no tombstones. It hears
    /// of each replace behind all entries. Returns whether none is left.
    fn add_cutoffs(&mut self, table: &Table, batch: &mut Batch) -> bool {
        if matches!(self.keys, Keys::Fixed(_, ClientVersion::BeforeCommits)) {
            return true;
        }
        for (position, note) in table.notes().after(self.noted) {
            if let Note::Prefix(prefix, clocks) = note
                && clocks.cutoff > 0
                && self.cursor.filters().overlaps(prefix)
                && let Some(cutoff) = Entry::of_cutoff(prefix, clocks.cutoff)
                && !batch.push(&cutoff)
            {
                return false;
            }
            self.noted = position;
        }
        true
    }
}

/// The watchers of one tenant.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    by_stream: BTreeMap<StreamId, Watcher>,
    /// The last standing that they were to be told, and the table's count of lost contents at that time.
    standing: Option<(Standing, u64)>,
    standings: u64,
    /// How far the table had come when all of them were served. None if one may lack something.
    served: Option<u64>,
    /// The memory for the names of the keys of all copies.
    bytes: u64,
}

impl Watchers {
    pub(super) fn len(&self) -> usize {
        self.by_stream.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn add(&mut self, stream: StreamId, keys: &[TopicFilter], client: ClientVersion, table: &Table) {
        let cursor = Cursor::new(keys, table.store());
        self.by_stream.insert(stream, Watcher::new(Keys::Fixed(keys.to_vec(), client), cursor));
        self.served = None;
    }

    /// Adds a copy without keys.
    pub(super) fn add_copy(&mut self, stream: StreamId, grant: Grant, table: &Table) {
        let keys = Keys::Changing { grant, has_changed: false, bytes: 0 };
        let watcher = Watcher { noted: table.notes().head(), ..Watcher::new(keys, Cursor::new(&[], table.store())) };
        self.by_stream.insert(stream, watcher);
        self.served = None;
    }

    /// What the token of a stream allows, if that is a copy.
    pub(super) fn grant_of_copy(&self, stream: StreamId) -> Option<&Grant> {
        match &self.by_stream.get(&stream)?.keys {
            Keys::Fixed(..) => None,
            Keys::Changing { grant, .. } => Some(grant),
        }
    }

    /// Changes the keys of a copy, whose names may take `room` more bytes. After an error, the copy must be removed.
    pub(super) fn handle_change(
        &mut self,
        stream: StreamId,
        change: &KeyChange,
        room: u64,
        table: &Table,
    ) -> Result<(), Rejection> {
        let Some(watcher) = self.by_stream.get_mut(&stream) else { return Ok(()) };
        self.served = None;
        self.bytes -= watcher.bytes();
        let result = watcher.handle_change(change, room, table);
        self.bytes += watcher.bytes();
        result
    }

    pub(super) fn remove(&mut self, stream: StreamId) {
        self.bytes -= self.by_stream.remove(&stream).map_or(0, |watcher| watcher.bytes());
    }

    pub(super) fn take_streams(&mut self) -> impl Iterator<Item = StreamId> {
        self.bytes = 0;
        std::mem::take(&mut self.by_stream).into_keys()
    }

    /// Returns false if a watcher had no room for everything.
    pub(super) fn serve(
        &mut self,
        table: &Table,
        standing: Standing,
        commands: &mut Vec<Command>,
        out: &mut impl Outboxes,
    ) -> bool {
        let lost_changes = table.counts().lost_changes;
        if self.standing.as_ref().is_none_or(|(told, changes)| *told != standing || *changes != lost_changes) {
            self.standing = Some((standing.clone(), lost_changes));
            self.standings += 1;
            self.served = None;
        }
        let position = table.store().head() + table.notes().head();
        if self.served.replace(position) == Some(position) {
            return true;
        }
        self.by_stream.retain(|stream, watcher| {
            if watcher.cursor.has_missed(table.store()) {
                commands.push(Command::Reject(*stream, TOO_SLOW, String::new()));
                self.bytes -= watcher.bytes();
                return false;
            }
            while out.has_room(*stream) {
                let Some(update) = watcher.poll(table, self.standings, &standing) else { return true };
                out.send_update(*stream, update);
            }
            self.served = None;
            true
        });
        self.served.is_some()
    }
}
