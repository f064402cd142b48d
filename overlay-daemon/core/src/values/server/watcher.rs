//! The daemon's side of one stream that follows values. It builds the next update from the table whenever the client's
//! session has room, so a slow client skips versions instead of filling a queue.
//!
//! A copy works like this:
//!
//! - The stream begins without keys. The first update has the standing.
//! - The client sends a `KeyChange`, which adds and removes keys.
//! - The next update has the flag `follows_change`, and the entries of the added keys begin there.
//! - An update with `is_drained` says that nothing is left to send. The client may then send its next change. That
//!   update also has the position, from which a later stream at this daemon can resume.
//!
//! `watchers` owns all watchers of a tenant, and polls them in its flush.

use bytes::Bytes;
use overlay_protocol::control::MAX_TOPICS;
use overlay_protocol::grant::Grant;
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;
use overlay_protocol::values::model::cursor::StoreCursor;
use overlay_protocol::values::model::entry::Entry;
use overlay_protocol::values::model::filters::FilterMap;
use overlay_protocol::values::model::reports;
use overlay_protocol::values::model::wire::Batch;
use overlay_protocol::values::records::client_record::{CopyProgress, KeyChange, UpdateHead};
use overlay_protocol::values::records::standing::{ClientVersion, Standing};

use crate::values::storage::notes::Note;
use crate::values::storage::table::ValueTable;

const TOO_EARLY: Rejection =
    Rejection::new(Status::BadRequest, "the keys of a copy can change again once the last change is answered");
const TOO_MANY_KEYS: Rejection =
    Rejection::new(Status::PayloadTooLarge, "the daemon has no room for the names of more keys that clients copy");

/// The most keys and prefixes of one copy.
const MAX_COPIED_KEYS: usize = 16_384;

/// What the allocator and a map take for each name.
const NAME_OVERHEAD_BYTES: u64 = 64;

/// The memory for one key or prefix of a copy. A [`FilterMap`] stores a prefix twice.
fn bytes_for_name(filter: &TopicFilter) -> u64 {
    let bytes = NAME_OVERHEAD_BYTES + filter.as_str().len() as u64;
    if filter.prefix().is_some() { 2 * bytes } else { bytes }
}

/// The positions of a table's latest entry and latest note.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Heads {
    pub(crate) entries: u64,
    pub(crate) notes: u64,
}

impl Heads {
    pub(crate) fn of(table: &ValueTable) -> Self {
        Self { entries: table.store().head(), notes: table.notes().head() }
    }
}

#[derive(Debug)]
enum WatcherKind {
    Watch {
        keys: Vec<TopicFilter>,
        /// Which parts of an update the client understands.
        client: ClientVersion,
        /// The permissions of the client's token, which decide the reports that it gets. None if its keys include no
        /// report, since a token may be long.
        grant: Option<Grant>,
    },
    Copy {
        /// The permissions of the client's token. The tenant checks each key that is added later against them.
        grant: Grant,
        /// The keys have changed since the last update.
        has_changed: bool,
        /// The memory for the names of the keys, as `bytes_for_name` counts it.
        name_bytes: u64,
    },
}

impl WatcherKind {
    /// The keys whose reports the client may get.
    fn readable(&self) -> &[TopicFilter] {
        match self {
            Self::Watch { grant: Some(grant), .. } | Self::Copy { grant, .. } => grant.readable(),
            Self::Watch { grant: None, .. } => &[],
        }
    }
}

#[derive(Debug)]
pub(crate) struct Watcher {
    kind: WatcherKind,
    cursor: StoreCursor,
    /// The position in the notes up to which the client has been sent the cutoffs.
    notes_position: u64,
    /// The generation of the daemon's standing that `sent_standing` was last compared with. None forces a comparison.
    checked_generation: Option<u64>,
    sent_standing: Option<Standing>,
    /// The last update said that there is nothing more to send.
    has_sent_all: bool,
    /// The last flush could send this watcher nothing, because its session was full. The flush sets this field.
    pub(crate) is_blocked: bool,
}

impl Watcher {
    /// A watch of `keys`. It is sent all their entries, and all cutoffs that concern them.
    pub(crate) fn watch(keys: &[TopicFilter], client: ClientVersion, grant: &Grant, table: &ValueTable) -> Self {
        let grant = keys.iter().any(reports::may_match).then(|| grant.clone());
        Self::new(WatcherKind::Watch { keys: keys.to_vec(), client, grant }, StoreCursor::new(keys, table.store()))
    }

    /// A copy without keys. No existing note concerns it yet, and `handle_change` goes back to the notes of added keys.
    pub(crate) fn copy(grant: Grant, table: &ValueTable) -> Self {
        let kind = WatcherKind::Copy { grant, has_changed: false, name_bytes: 0 };
        let cursor = StoreCursor::new(&[], table.store());
        Self { notes_position: table.notes().head(), ..Self::new(kind, cursor) }
    }

    fn new(kind: WatcherKind, cursor: StoreCursor) -> Self {
        Self {
            kind,
            cursor,
            notes_position: 0,
            checked_generation: None,
            sent_standing: None,
            has_sent_all: false,
            is_blocked: false,
        }
    }

    /// The memory for the names of its keys, if it is a copy. Those of a watch are few, and are not counted.
    pub(crate) fn name_bytes(&self) -> u64 {
        match self.kind {
            WatcherKind::Watch { .. } => 0,
            WatcherKind::Copy { name_bytes, .. } => name_bytes,
        }
    }

    /// The keys of a watch, for the index that finds the watchers of a changed key. None for a copy, whose keys change.
    pub(crate) fn fixed_keys(&self) -> Option<&[TopicFilter]> {
        match &self.kind {
            WatcherKind::Watch { keys, .. } => Some(keys),
            WatcherKind::Copy { .. } => None,
        }
    }

    /// Moves past entries and notes that do not concern this watcher. The flush polls a watcher only if a change may
    /// concern it, and calls this to skip the changes in between.
    pub(crate) fn skip_to(&mut self, heads: Heads) {
        self.cursor.skip_to(heads.entries);
        self.notes_position = heads.notes;
    }

    /// The permissions against which added keys are checked. None for a watch.
    pub(crate) fn grant_of_copy(&self) -> Option<&Grant> {
        match &self.kind {
            WatcherKind::Watch { .. } => None,
            WatcherKind::Copy { grant, .. } => Some(grant),
        }
    }

    /// Whether a tombstone may have left the table before this watcher has read it. The client could then keep a
    /// deleted key, so the flush ends the stream.
    pub(crate) fn may_have_missed_deletion(&self, table: &ValueTable) -> bool {
        self.cursor.may_have_missed_deletion(table.store())
    }

    /// Whether the client will take itself for up to date, although there may be more to send. The daemon then delays
    /// its answer to the client's ping, which the client would take as proof that it is current.
    pub(crate) fn may_withhold_update(&self) -> bool {
        self.has_sent_all && self.is_blocked
    }

    /// The next update, which the caller must send. `generation` grows whenever the daemon's standing changes.
    pub(crate) fn poll(&mut self, table: &ValueTable, standing: &Standing, generation: u64) -> Option<Bytes> {
        let mut batch = Batch::default();
        let readable = self.kind.readable();
        let take = |entry: &Entry| if reports::is_hidden(entry, readable) { true } else { batch.push(entry) };
        let mut has_sent_all = self.cursor.read(table.store(), take);
        if has_sent_all {
            has_sent_all = self.add_cutoffs(table, &mut batch);
        }
        let mut progress = CopyProgress::default();
        if let WatcherKind::Copy { has_changed, .. } = &mut self.kind {
            progress.follows_change = std::mem::take(has_changed);
            progress.position = has_sent_all.then(|| self.cursor.position());
        }
        // The first standing is sent at once. A later one waits behind all entries, since it may say that the client is
        // current with them.
        let mut new_standing = None;
        if has_sent_all || self.checked_generation.is_none() {
            new_standing = self.take_new_standing(table, standing, generation);
        }
        // An update without news is still sent once, to say that nothing is left. A `KeyChange` is always answered,
        // because the client waits for that.
        let has_news = !batch.is_empty() || new_standing.is_some() || progress.follows_change;
        if !has_news && self.has_sent_all {
            return None;
        }
        self.has_sent_all = has_sent_all;
        let head = UpdateHead { is_drained: has_sent_all, standing: new_standing.as_ref(), progress };
        Some(head.encode(batch))
    }

    /// The standing for this stream, if it differs from the one that was sent last.
    fn take_new_standing(&mut self, table: &ValueTable, standing: &Standing, generation: u64) -> Option<Standing> {
        if self.checked_generation == Some(generation) {
            return None;
        }
        self.checked_generation = Some(generation);
        let own = self.own_part(standing, table);
        if self.sent_standing.as_ref() == Some(&own) {
            return None;
        }
        self.sent_standing = Some(own.clone());
        Some(own)
    }

    /// The part of the daemon's standing that concerns this stream's keys.
    fn own_part(&self, standing: &Standing, table: &ValueTable) -> Standing {
        match &self.kind {
            WatcherKind::Watch { keys, client, .. } => standing.for_client(keys, table.lost(), *client),
            // The client of a copy finds the keys with lost content among its entries. It needs only the state of its
            // sources.
            WatcherKind::Copy { .. } => standing.with_sources(|prefix| self.cursor.filters().overlaps(prefix)),
        }
    }

    /// Changes the keys of a copy. Their names may take `spare_bytes` more than they do now.
    ///
    /// # Errors
    /// The last change is not answered yet, or the keys are too many. The change may be applied by then, so the caller
    /// must end the stream.
    pub(crate) fn handle_change(
        &mut self,
        change: &KeyChange,
        spare_bytes: u64,
        table: &ValueTable,
    ) -> Result<(), Rejection> {
        let WatcherKind::Copy { has_changed, name_bytes, .. } = &mut self.kind else { return Ok(()) };
        if *has_changed || self.cursor.is_listing() {
            return Err(TOO_EARLY);
        }
        let max_bytes = *name_bytes + spare_bytes;
        for filter in &change.removed {
            if self.cursor.filters().contains(filter) {
                self.cursor.remove(filter);
                *name_bytes -= bytes_for_name(filter);
            }
        }
        let added = FilterMap::from_iter(&change.added);
        for filter in added.filters() {
            if !self.cursor.filters().contains(filter) {
                *name_bytes += bytes_for_name(filter);
            }
        }
        // With `after`, the client resumes: it has these keys up to that position, so they are not listed again.
        self.cursor.add(&change.added, change.after);
        // The limit on bytes applies only above `MAX_TOPICS` keys, since a watch could have that many too.
        let count = self.cursor.filters().len();
        if count > MAX_COPIED_KEYS || (count > MAX_TOPICS && *name_bytes > max_bytes) {
            return Err(TOO_MANY_KEYS);
        }
        // The cutoffs that concern the added keys were skipped until now.
        if let Some(position) = table.notes().first_prefix_position(|prefix| added.overlaps(prefix)) {
            self.notes_position = self.notes_position.min(position - 1);
        }
        *has_changed = true;
        // Other keys may have other sources, so the stream's part of the standing must be compared again.
        self.checked_generation = None;
        Ok(())
    }

    /// Adds the cutoffs that the client has not been sent. Returns whether all of them fit.
    ///
    /// A client may hold keys that the mesh has lost. A replace leaves no tombstones for those, so the client
    /// needs the cutoff itself to delete them.
    fn add_cutoffs(&mut self, table: &ValueTable, batch: &mut Batch) -> bool {
        if matches!(self.kind, WatcherKind::Watch { client: ClientVersion::Unnamed, .. }) {
            return true;
        }
        for (position, note) in table.notes().after(self.notes_position) {
            if let Some(cutoff) = self.cutoff_in(note) {
                let fits = batch.push(&cutoff);
                if !fits {
                    return false;
                }
            }
            self.notes_position = position;
        }
        true
    }

    /// The cutoff in a note, if it has one that concerns this stream's keys. A cutoff travels as an entry whose key is
    /// the prefix.
    fn cutoff_in(&self, note: &Note) -> Option<Entry> {
        let Note::Prefix(prefix, clocks) = note else { return None };
        // 0 means that the note has no cutoff. It may only say that a replace has begun, for example.
        if clocks.cutoff == 0 || !self.cursor.filters().overlaps(prefix) {
            return None;
        }
        Entry::of_cutoff(prefix, clocks.cutoff)
    }
}
