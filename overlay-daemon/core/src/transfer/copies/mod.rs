//! This daemon's copies of objects: how they are loaded, added, read, saved and dropped. `capacity` decides what fits.

mod disk;
mod store;
mod capacity;

use crate::status::Refusal;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use self::disk::Manifest;
use self::store::{Medium, Store};
use super::context::Context;
use super::events::{Key, StreamId, Warning};
use super::role::{Keeping, RETURN_MS};
use super::swarm::Fetch;
use crate::object::{Description, Need, ObjectRecord, Tree};
use crate::time::Millis;

pub use disk::{Disk, LaterFormat};
pub(super) use store::Body;

/// How many pieces from before the start are verified at a time.
const SCRUB_PIECES: u32 = 64;
/// For how long a cache may be dropped after its keepers were seen.
const AUDIT_VALID_MS: u64 = 2_000;

/// A copy of an object.
#[derive(Debug)]
pub(super) struct LocalCopy {
    pub(super) description: Description,
    pub(super) keeping: Keeping,
    /// None once the copy is whole.
    pub(super) fetch: Option<Box<Fetch>>,
    /// Its `put` is not answered, and no peer relies on it, so it is dropped if its client leaves.
    pub(super) is_provisional: bool,
    /// The peers that were each given a stripe of it.
    pub(super) readers: BTreeSet<StreamId>,
    /// The other peers that read it, and when each last asked for a piece.
    pub(super) passers: BTreeMap<StreamId, Millis>,
    /// When a keeper of this cache was last seen.
    pub(super) audited_at: Option<Millis>,
    tree: Tree,
    body: Body,
    used_at: Millis,
    /// What its manifest says: whether it is kept, and its description.
    saved: Option<(bool, Description)>,
    /// So many of its first pieces were on the disk at the start, and have not been verified since.
    unscrubbed: u32,
}

impl LocalCopy {
    fn new(description: Description, tree: Tree, body: Body, now: Millis) -> Self {
        Self {
            description,
            keeping: Keeping::No,
            fetch: None,
            is_provisional: false,
            readers: BTreeSet::new(),
            passers: BTreeMap::new(),
            audited_at: None,
            tree,
            body,
            used_at: now,
            saved: None,
            unscrubbed: 0,
        }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.fetch.is_none()
    }

    pub(super) fn is_on_disk(&self) -> bool {
        self.body.medium() == Medium::Disk
    }

    pub(super) fn has(&self, index: u32) -> bool {
        index < self.description.layout.pieces() && self.fetch.as_ref().is_none_or(|fetch| fetch.has(index))
    }
}

/// All copies, and the store that has their bytes.
#[derive(Debug)]
pub(super) struct Copies {
    copies: BTreeMap<Key, LocalCopy>,
    store: Store,
    /// The objects that clients read, or whose acceptance they wait for. These are not evicted.
    pinned: BTreeSet<Key>,
}

impl Copies {
    pub(super) fn new(disk: Option<Box<dyn Disk>>) -> Self {
        Self { copies: BTreeMap::new(), store: Store::new(disk), pinned: BTreeSet::new() }
    }

    pub(super) fn get(&self, key: Key) -> Option<&LocalCopy> {
        self.copies.get(&key)
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut LocalCopy> {
        self.copies.get_mut(&key)
    }

    pub(super) fn whole(&self, key: Key) -> Option<&LocalCopy> {
        self.get(key).filter(|copy| copy.is_whole())
    }

    pub(super) fn fetch_mut(&mut self, key: Key) -> Option<&mut Fetch> {
        self.get_mut(key)?.fetch.as_deref_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Key, &LocalCopy)> {
        self.copies.iter().map(|(key, copy)| (*key, copy))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut LocalCopy> {
        self.copies.values_mut()
    }

    pub(super) fn matching(&self, matches: impl Fn(Key, &LocalCopy) -> bool) -> Vec<Key> {
        self.iter().filter(|(key, copy)| matches(*key, copy)).map(|(key, _)| key).collect()
    }

    pub(super) fn pin(&mut self, key: Key) {
        self.pinned.insert(key);
    }

    pub(super) fn pin_only(&mut self, keys: BTreeSet<Key>) {
        self.pinned = keys;
    }

    /// Adds an object that is on the disk at the start. Its files are removed if the manifest is damaged.
    pub(super) fn load(&mut self, file: u64, manifest: &[u8], now: Millis) -> Result<(), LaterFormat> {
        let Some(Manifest { tenant, is_kept, mut description, tree }) = Manifest::decode(manifest).transpose()? else {
            let body = self.store.adopt(file, 0);
            self.store.release(body);
            return Ok(());
        };
        let layout = description.layout;
        let saved = Some((is_kept, description.clone()));
        if let Some(lease) = &mut description.lease {
            // A value may name it again by now. The daemon knows that only once it has got the values.
            lease.claim.need = lease.claim.need.min(Need::Named);
        }
        let copy = LocalCopy::new(description, tree, self.store.adopt(file, layout.size), now);
        let keeping = if is_kept { Keeping::alone_until(now.after(RETURN_MS)) } else { Keeping::Unsure };
        self.insert((tenant, layout.name), LocalCopy { keeping, saved, unscrubbed: layout.pieces(), ..copy });
        Ok(())
    }

    fn insert(&mut self, key: Key, copy: LocalCopy) {
        self.copies.insert(key, copy).into_iter().for_each(|replaced| self.store.release(replaced.body));
    }

    /// Adds a copy without any piece.
    pub(super) fn add_empty(&mut self, cx: &mut Context, key: Key, description: &Description) -> Result<(), Refusal> {
        let layout = description.layout;
        let now = cx.time.now;
        let copy = LocalCopy::new(description.clone(), Tree::new(layout), self.allocate(cx, layout.size)?, now);
        self.insert(key, LocalCopy { fetch: Some(Box::new(Fetch::new(layout.pieces(), now))), ..copy });
        Ok(())
    }

    /// Adds the result of an upload, with the manifest of a keeper. Without a `body`, the bytes must be here already.
    /// After an error, everything is as before.
    pub(super) fn add_whole(
        &mut self,
        cx: &mut Context,
        key: Key,
        (put, tree): (Description, Tree),
        mut body: Option<Body>,
    ) -> Result<(), Refusal> {
        // New bytes replace those that the disk may have damaged, but an object never moves from there into memory.
        if self.whole(key).is_some_and(LocalCopy::is_on_disk) {
            body.take_if(|body| body.medium() == Medium::Memory).into_iter().for_each(|body| self.release(body));
        }
        let mut description = self.get(key).map_or_else(|| put.clone(), |copy| copy.description.clone());
        description.merge(&put);
        let Some(file) = body.as_ref().or_else(|| Some(&self.whole(key)?.body)).map(Body::file) else {
            return Err(self.refusal(cx, put.layout.size));
        };
        if !self.write_manifest(cx, key, file, &Manifest::encode(key.0, true, &description, &tree)) {
            body.into_iter().for_each(|body| self.release(body));
            return Err(capacity::VOLUME_FULL.into());
        }
        let saved = Some((true, description.clone()));
        match (self.copies.get_mut(&key), body) {
            (Some(copy), body) => {
                (copy.description, copy.tree, copy.saved, copy.fetch) = (description, tree, saved, None);
                // Only now: a crash must find one of the two on the disk.
                body.into_iter().for_each(|body| self.store.release(std::mem::replace(&mut copy.body, body)));
            }
            (None, Some(body)) => {
                self.insert(key, LocalCopy { saved, ..LocalCopy::new(description, tree, body, cx.time.now) });
            }
            (None, None) => {}
        }
        Ok(())
    }

    /// Verifies a piece of a copy that is being fetched, and stores it. Returns whether the piece is true.
    pub(super) fn add_piece(&mut self, cx: &mut Context, key: Key, index: u32, (proof, bytes): (&[u8], &[u8])) -> bool {
        let Some(copy) = self.copies.get_mut(&key) else { return false };
        let Some(piece) = copy.tree.insert(index, proof, bytes) else { return false };
        copy.used_at = cx.time.now;
        match self.store.write(&mut copy.body, index, piece) {
            Ok(()) => copy.fetch.iter_mut().for_each(|fetch| fetch.insert(index, cx.time.now)),
            Err(error) => self.handle_disk_error(cx, key, &error),
        }
        true
    }

    /// A piece with its proof, if it is here. A copy that the disk has damaged is dropped.
    pub(super) fn read_piece(&mut self, cx: &mut Context, key: Key, index: u32) -> Option<ObjectRecord> {
        let copy = self.copies.get_mut(&key).filter(|copy| copy.has(index))?;
        let layout = copy.description.layout;
        let proof = copy.tree.proof(index);
        copy.used_at = cx.time.now;
        let error = match self.store.read(&copy.body, layout.piece(index)) {
            Ok(bytes) if !copy.is_on_disk() || layout.verify(index, &proof, &bytes).is_some() => {
                return Some(ObjectRecord::Piece { name: key.1, index, proof, bytes });
            }
            Ok(_) => {
                cx.totals.false_pieces += 1;
                io::Error::other("its file doesn't match its name")
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            Err(error) => error,
        };
        self.handle_disk_error(cx, key, &error);
        None
    }

    /// Verifies some of what was loaded, so that nobody relies on a damaged copy. Returns whether there was any.
    pub(super) fn scrub(&mut self, cx: &mut Context) -> bool {
        let Some((&key, copy)) = self.copies.iter_mut().find(|(_, copy)| copy.unscrubbed > 0) else { return false };
        let pieces = copy.unscrubbed.saturating_sub(SCRUB_PIECES)..copy.unscrubbed;
        copy.unscrubbed = pieces.start;
        pieces.for_each(|index| drop(self.read_piece(cx, key, index)));
        true
    }

    /// Writes what has changed about a whole copy to the disk, if it is there. Returns false if that fails: the daemon
    /// must not promise what a restart would undo.
    pub(super) fn save(&mut self, cx: &mut Context, key: Key) -> bool {
        let Some(copy) = self.whole(key).filter(|copy| copy.is_on_disk()) else { return true };
        let state = (copy.keeping.is_keeper(), copy.description.clone());
        if copy.saved.as_ref() == Some(&state) {
            return true;
        }
        let file = copy.body.file();
        let manifest = Manifest::encode(key.0, state.0, &state.1, &copy.tree);
        let is_saved = self.write_manifest(cx, key, file, &manifest);
        self.get_mut(key).filter(|_| is_saved).into_iter().for_each(|copy| copy.saved = Some(state.clone()));
        is_saved
    }

    fn write_manifest(&mut self, cx: &mut Context, key: Key, file: Option<u64>, manifest: &[u8]) -> bool {
        while let Err(error) = file.map_or(Ok(()), |file| self.store.save(file, manifest)) {
            if !self.evict_from_disk(cx, Some(key)) {
                cx.warnings.push(Warning::NotSaved(error.to_string()));
                return false;
            }
        }
        true
    }

    fn handle_disk_error(&mut self, cx: &mut Context, key: Key, error: &io::Error) {
        cx.warnings.push(Warning::Disk(error.to_string()));
        self.remove(cx, key);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, key: Key) {
        let Some(copy) = self.copies.remove(&key) else { return };
        self.store.release(copy.body);
        cx.names.suspect(key);
        cx.links.broadcast(key.0, None, &ObjectRecord::Gone(key.1));
    }

    /// Drops the objects whose lifetime is over, and caches that nobody has read for their time. Such a cache may be the
    /// last copy, so it is audited first.
    pub(super) fn expire(&mut self, cx: &mut Context) {
        let now = cx.time.now;
        let mut over = Vec::new();
        for (key, copy) in &mut self.copies {
            let is_free = !self.pinned.contains(key);
            let is_cache = copy.keeping == Keeping::No && copy.is_whole();
            let is_unused = is_free && is_cache && now.since(copy.used_at) >= cx.limits.ttl_ms;
            let is_audited = copy.audited_at.is_some_and(|at| now.since(at) < AUDIT_VALID_MS);
            // A lease can't be renewed until the daemon has got the values.
            let is_named = copy.description.lease.is_some_and(|lease| lease.claim.need == Need::Named);
            let may_be_renewed = is_named && !cx.names.is_loaded();
            let has_expired = copy.description.expires_at_ms <= cx.time.unix_ms && !may_be_renewed;
            let has_ended = has_expired || copy.is_provisional && is_free;
            if has_ended || is_unused && is_audited {
                over.push(*key);
            } else if is_unused {
                copy.keeping = Keeping::Unsure;
            }
        }
        over.into_iter().for_each(|key| self.remove(cx, key));
    }
}
