//! This daemon's copies of objects: how they are loaded, read, saved and dropped.

use std::collections::BTreeSet;
use std::io;

use super::disk::{LaterFormat, Manifest};
use super::events::{StreamId, Warning};
use super::role::{Keeping, RETURN_MS};
use super::store::{Body, Medium};
use super::{Engine, Key};
use crate::object::{Description, ObjectRecord, Tree};
use crate::time::Millis;

/// Pieces from before the start that are verified at a time.
const SCRUB_PIECES: u32 = 64;

/// A copy of an object. It is whole unless it is being fetched.
#[derive(Debug)]
pub(super) struct LocalCopy {
    pub(super) description: Description,
    pub(super) tree: Tree,
    pub(super) body: Body,
    pub(super) keeping: Keeping,
    /// Its `put` isn't answered, and no neighbour relies on it: it goes if its client does.
    pub(super) is_provisional: bool,
    /// Neighbours that were each given a stripe of it.
    pub(super) readers: BTreeSet<StreamId>,
    pub(super) used_at: Millis,
    /// So many of its first pieces were on the disk at the start, and haven't been verified since.
    pub(super) unscrubbed: u32,
}

impl LocalCopy {
    pub(super) fn new(description: Description, tree: Tree, body: Body, now: Millis) -> Self {
        Self {
            description,
            tree,
            body,
            keeping: Keeping::No,
            is_provisional: false,
            readers: BTreeSet::new(),
            used_at: now,
            unscrubbed: 0,
        }
    }
}

impl Engine {
    /// Adds an object that is on the disk at the start. Its files are removed if the manifest is damaged.
    ///
    /// # Errors
    /// A later version wrote it.
    pub fn load(&mut self, file: u64, manifest: &[u8]) -> Result<(), LaterFormat> {
        let Some(Manifest { tenant, is_kept, description, tree }) = Manifest::decode(manifest).transpose()? else {
            let body = self.store.adopt(file, 0);
            self.store.release(body);
            return Ok(());
        };
        let (layout, now) = (description.layout, self.time.now);
        let body = self.store.adopt(file, layout.size);
        let keeping = if is_kept { Keeping::alone_until(now.after(RETURN_MS)) } else { Keeping::No };
        let copy = LocalCopy { keeping, unscrubbed: layout.pieces(), ..LocalCopy::new(description, tree, body, now) };
        if let Some(duplicate) = self.copies.insert((tenant, layout.name), copy) {
            self.store.release(duplicate.body);
        }
        Ok(())
    }

    pub(super) fn whole(&self, key: Key) -> Option<&LocalCopy> {
        self.copies.get(&key).filter(|_| !self.fetches.contains_key(&key))
    }

    /// A piece with its proof, if it is here. A copy that the disk has damaged is dropped.
    pub(super) fn read_piece(&mut self, key: Key, index: u32) -> Option<ObjectRecord> {
        let copy = self.copies.get_mut(&key)?;
        let layout = copy.description.layout;
        if index >= layout.pieces() || self.fetches.get(&key).is_some_and(|fetch| !fetch.has(index)) {
            return None;
        }
        copy.used_at = self.time.now;
        let proof = copy.tree.proof(index);
        let error = match self.store.read(&copy.body, layout.piece(index)) {
            Ok(bytes) if copy.body.medium() == Medium::Memory || layout.verify(index, &proof, &bytes).is_some() => {
                return Some(ObjectRecord::Piece { name: key.1, index, proof, bytes });
            }
            Ok(_) => {
                self.totals.false_pieces += 1;
                io::Error::other("its file doesn't match its name")
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            Err(error) => error,
        };
        self.handle_disk_error(key, &error);
        None
    }

    /// Verifies some of what was loaded, so that nobody relies on a damaged copy. Returns whether there was any.
    pub(super) fn scrub(&mut self) -> bool {
        let Some((&key, copy)) = self.copies.iter_mut().find(|(_, copy)| copy.unscrubbed > 0) else { return false };
        let pieces = copy.unscrubbed.saturating_sub(SCRUB_PIECES)..copy.unscrubbed;
        copy.unscrubbed = pieces.start;
        pieces.for_each(|index| drop(self.read_piece(key, index)));
        true
    }

    /// Writes what has changed about a whole copy to the disk, if it is there.
    pub(super) fn save(&mut self, key: Key) {
        let Some(copy) = self.copies.get(&key).filter(|_| !self.fetches.contains_key(&key)) else { return };
        let manifest = || Manifest::encode(key.0, copy.keeping.is_keeper(), &copy.description, &copy.tree);
        if let Err(error) = self.store.save(&copy.body, manifest) {
            self.warnings.push(Warning::NotSaved(error.to_string()));
        }
    }

    pub(super) fn handle_disk_error(&mut self, key: Key, error: &io::Error) {
        self.warnings.push(Warning::Disk(error.to_string()));
        self.drop_copy(key);
    }

    pub(super) fn drop_copy(&mut self, key: Key) {
        let Some(copy) = self.copies.remove(&key) else { return };
        self.fetches.remove(&key);
        self.store.release(copy.body);
        self.links.broadcast(key.0, None, &ObjectRecord::Gone(key.1));
    }

    /// Drops the objects whose lifetime is over, and caches that nobody has read for their time.
    pub(super) fn expire_copies(&mut self) {
        let in_use = self.clients_keys();
        let is_over = |key: &Key, copy: &LocalCopy| {
            let is_unused = !copy.keeping.is_keeper() && !self.fetches.contains_key(key) && !in_use.contains(key);
            copy.description.expires_at_ms <= self.time.unix_ms
                || copy.is_provisional && !in_use.contains(key)
                || is_unused && self.time.now.since(copy.used_at) >= self.limits.ttl_ms
        };
        let over: Vec<Key> = self.copies.iter().filter(|(key, copy)| is_over(key, copy)).map(|(key, _)| *key).collect();
        over.into_iter().for_each(|key| self.drop_copy(key));
    }
}
