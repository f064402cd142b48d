//! The streams of clients that watch. Each is sent what its session has room for, and skips versions otherwise.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::client_record::{ClientVersion, Standing, Update};
use super::entry::Entry;
use super::notes::Note;
use super::store::Cursor;
use super::table::Table;
use super::wire::Batch;
use crate::gossip::LinkOutboxes;
use crate::identity::TopicFilter;
use crate::status::Rejection;
use crate::transfer::{Command, StreamId};

const TOO_SLOW: Rejection = Rejection::unavailable("the watcher has read too slowly, and may have missed a deletion");

/// How the engine reaches peers and clients.
pub trait Outboxes: LinkOutboxes {
    /// Whether a watcher may be sent another update.
    fn has_room(&self, stream: StreamId) -> bool;
    /// Queues an update.
    fn send_update(&mut self, stream: StreamId, payload: Bytes);
}

#[derive(Debug)]
struct Watcher {
    client: ClientVersion,
    cursor: Cursor,
    /// Its position in the notes, of which it gets the cutoffs.
    noted: u64,
    /// Which standing it was told, by the count of them. None before the first update.
    told: Option<u64>,
    /// Its last update said that there is nothing more.
    is_drained: bool,
}

impl Watcher {
    /// The next update, which must be sent.
    fn poll(&mut self, table: &Table, count: u64, standing: &Standing) -> Option<Bytes> {
        let mut batch = Batch::default();
        let is_drained =
            self.cursor.read(table.store(), |entry| batch.push(entry)) && self.add_cutoffs(table, &mut batch);
        let tells = self.told.is_none_or(|told| is_drained && told != count);
        if batch.is_empty() && self.is_drained && !tells {
            return None;
        }
        self.is_drained = is_drained;
        if tells {
            self.told = Some(count);
        }
        let standing = tells.then(|| standing.for_client(self.cursor.filters(), table.lost(), self.client));
        Some(Update::encode(is_drained, standing.as_ref(), batch))
    }

    /// A client may hold keys that the mesh has forgotten, and for which a replace therefore leaves no tombstones. It hears
    /// of each replace behind all entries. Returns whether none is left.
    fn add_cutoffs(&mut self, table: &Table, batch: &mut Batch) -> bool {
        if self.client == ClientVersion::BeforeCommits {
            return true;
        }
        for (position, note) in table.notes().after(self.noted) {
            if let Note::Prefix(prefix, clocks) = note
                && clocks.cutoff > 0
                && self.cursor.filters().iter().any(|keys| keys.covers(prefix) || prefix.covers(keys))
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
}

impl Watchers {
    pub(super) fn len(&self) -> usize {
        self.by_stream.len()
    }

    pub(super) fn add(&mut self, stream: StreamId, keys: &[TopicFilter], client: ClientVersion, table: &Table) {
        let cursor = Cursor::new(keys, table.store());
        self.by_stream.insert(stream, Watcher { client, cursor, noted: 0, told: None, is_drained: false });
        self.served = None;
    }

    pub(super) fn remove(&mut self, stream: StreamId) {
        self.by_stream.remove(&stream);
    }

    pub(super) fn take_streams(&mut self) -> impl Iterator<Item = StreamId> {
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
