//! This daemon's copies of objects, and how they are loaded, added, read, saved and dropped.
//!
//! A disk can fill up, fail, or return other bytes than were written, and none of that may reach a reader or break a
//! promise to a peer. So each piece from the disk is verified, a damaged copy is dropped, and a daemon promises to keep
//! a copy on its disk only after it has written that into the copy's manifest.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `role` | Whether this daemon keeps a copy, or only caches it |
//! | `swarm` | Which pieces of an unfinished copy to request from which peer |
//! | `disk`, `store` | The files of a copy, and its bytes in memory or on the disk |
//! | `local_copy` | One copy |
//! | `capacity` | Whether a new object fits, and what is evicted for it |

pub(super) mod role;
pub(super) mod swarm;
mod disk;
mod store;
mod local_copy;
mod capacity;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
pub use disk::{Disk, LaterFormat};
pub(super) use local_copy::LocalCopy;
use overlay_protocol::object::{Description, Need, ObjectRecord, Tree};
use overlay_protocol::rejection::Refusal;
use overlay_protocol::time::Millis;
pub(super) use store::Body;

use self::disk::{Manifest, SavedState};
use self::role::{RECONNECT_WAIT_MS, Role};
use self::store::{Medium, Store};
use self::swarm::Fetch;
use super::context::Context;
use super::model::events::Warning;
use super::model::key::ObjectKey;

/// How many pieces one step of the scrub verifies.
const SCRUB_PIECES: u32 = 64;
/// An unused cached copy may expire for this long after a keeper check has found a keeper.
const KEEPER_CHECK_VALID_MS: u64 = 2_000;

/// The result of an upload.
pub(super) struct Uploaded {
    pub(super) description: Description,
    pub(super) tree: Tree,
    /// None if the bytes did not fit and were only hashed. There must then be a whole copy already.
    pub(super) body: Option<Body>,
}

/// All copies, and the store that has their bytes.
#[derive(Debug)]
pub(super) struct Copies {
    copies: BTreeMap<ObjectKey, LocalCopy>,
    store: Store,
    /// The objects that clients read, or whose acceptance they wait for. These are not evicted.
    pinned: BTreeSet<ObjectKey>,
}

impl Copies {
    pub(super) fn new(disk: Option<Box<dyn Disk>>) -> Self {
        Self { copies: BTreeMap::new(), store: Store::new(disk), pinned: BTreeSet::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    pub(super) fn contains(&self, key: ObjectKey) -> bool {
        self.copies.contains_key(&key)
    }

    pub(super) fn get(&self, key: ObjectKey) -> Option<&LocalCopy> {
        self.copies.get(&key)
    }

    pub(super) fn get_mut(&mut self, key: ObjectKey) -> Option<&mut LocalCopy> {
        self.copies.get_mut(&key)
    }

    /// The copy of an object, if it has all pieces.
    pub(super) fn whole(&self, key: ObjectKey) -> Option<&LocalCopy> {
        self.get(key).filter(|copy| copy.is_whole())
    }

    pub(super) fn fetch_mut(&mut self, key: ObjectKey) -> Option<&mut Fetch> {
        self.get_mut(key)?.fetch.as_deref_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ObjectKey, &LocalCopy)> {
        self.copies.iter().map(|(key, copy)| (*key, copy))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (ObjectKey, &mut LocalCopy)> {
        self.copies.iter_mut().map(|(key, copy)| (*key, copy))
    }

    pub(super) fn keys(&self) -> Vec<ObjectKey> {
        self.copies.keys().copied().collect()
    }

    pub(super) fn matching(&self, matches: impl Fn(ObjectKey, &LocalCopy) -> bool) -> Vec<ObjectKey> {
        self.iter().filter(|(key, copy)| matches(*key, copy)).map(|(key, _)| key).collect()
    }

    pub(super) fn pin(&mut self, key: ObjectKey) {
        self.pinned.insert(key);
    }

    /// Pins these objects, and unpins all others.
    pub(super) fn set_pinned(&mut self, keys: BTreeSet<ObjectKey>) {
        self.pinned = keys;
    }

    /// Adds an object that is on the disk at the start. Its files are removed if the manifest is damaged.
    pub(super) fn load(&mut self, file: u64, manifest: &[u8], now: Millis) -> Result<(), LaterFormat> {
        let Some(Manifest { tenant, state, tree }) = Manifest::decode(manifest)? else {
            let body = self.store.adopt(file, 0);
            self.store.release(body);
            return Ok(());
        };
        let layout = state.description.layout;
        let body = self.store.adopt(file, layout.size);
        let mut copy = LocalCopy::new(state.description.clone(), tree, body, now);
        if let Some(lease) = &mut copy.description.lease
            && lease.claim.need == Need::Released
        {
            // A value may name it again by now. The daemon knows that only once it has got the values.
            lease.claim.need = Need::Named;
        }
        copy.role =
            if state.is_keeper { Role::lone_keeper(now.after(RECONNECT_WAIT_MS)) } else { Role::AwaitsKeeperCheck };
        copy.saved = Some(state);
        copy.unscrubbed = layout.pieces();
        self.insert(ObjectKey { tenant, name: layout.name }, copy);
        Ok(())
    }

    fn insert(&mut self, key: ObjectKey, copy: LocalCopy) {
        let replaced = self.copies.insert(key, copy);
        if let Some(replaced) = replaced {
            self.store.release(replaced.body);
        }
    }

    /// Adds a cached copy that has no piece yet, and is to be fetched.
    pub(super) fn add_empty(
        &mut self,
        cx: &mut Context,
        key: ObjectKey,
        description: &Description,
    ) -> Result<(), Refusal> {
        let layout = description.layout;
        let body = self.allocate(cx, layout.size)?;
        let mut copy = LocalCopy::new(description.clone(), Tree::new(layout), body, cx.time.now);
        copy.fetch = Some(Box::new(Fetch::new(layout.pieces(), cx.time.now)));
        self.insert(key, copy);
        Ok(())
    }

    /// Adds the result of an upload, and writes the manifest of a keeper for it. After an error, all is as before.
    pub(super) fn add_uploaded(&mut self, cx: &mut Context, key: ObjectKey, uploaded: Uploaded) -> Result<(), Refusal> {
        let new_body = match uploaded.body {
            Some(body) => self.keep_if_not_worse(key, body),
            None => None,
        };
        let file = match (&new_body, self.whole(key)) {
            (Some(body), _) => body.file(),
            (None, Some(copy)) => copy.body.file(),
            (None, None) => return Err(self.refusal(cx, uploaded.description.layout.size)),
        };
        let mut description = self.get(key).map_or(&uploaded.description, |copy| &copy.description).clone();
        description.merge(&uploaded.description);

        let state = SavedState { is_keeper: true, description: description.clone() };
        let manifest = Manifest::encode(key.tenant, &state, &uploaded.tree);
        let is_saved = self.write_manifest(cx, key, file, &manifest);
        if !is_saved {
            if let Some(body) = new_body {
                self.release(body);
            }
            return Err(capacity::VOLUME_FULL.into());
        }

        if let Some(copy) = self.copies.get_mut(&key) {
            copy.description = description;
            copy.tree = uploaded.tree;
            copy.saved = Some(state);
            copy.fetch = None;
            if let Some(body) = new_body {
                // The old files go only now, so that a crash at any point leaves one copy on the disk.
                let old_body = std::mem::replace(&mut copy.body, body);
                self.store.release(old_body);
            }
        } else if let Some(body) = new_body {
            let mut copy = LocalCopy::new(description, uploaded.tree, body, cx.time.now);
            copy.saved = Some(state);
            self.insert(key, copy);
        }
        Ok(())
    }

    /// Uploaded bytes replace those of an existing copy, which the disk may have damaged. But an object never moves
    /// from the disk into memory, so such a body is released.
    fn keep_if_not_worse(&mut self, key: ObjectKey, body: Body) -> Option<Body> {
        if body.medium() == Medium::Memory && self.whole(key).is_some_and(LocalCopy::is_on_disk) {
            self.release(body);
            return None;
        }
        Some(body)
    }

    /// Verifies a piece of a copy that is being fetched, and stores it. Returns whether the piece matches its proof.
    pub(super) fn add_piece(
        &mut self,
        cx: &mut Context,
        key: ObjectKey,
        index: u32,
        proof: &[u8],
        bytes: &[u8],
    ) -> bool {
        let Some(copy) = self.copies.get_mut(&key) else { return false };
        if !copy.tree.insert(index, proof, bytes) {
            return false;
        }
        copy.used_at = cx.time.now;
        // The bytes are copied, since a slice would keep the whole read buffer alive.
        let written = self.store.write(&mut copy.body, index, Bytes::copy_from_slice(bytes));
        if let Err(error) = written {
            self.handle_disk_error(cx, key, &error);
        } else if let Some(fetch) = &mut copy.fetch {
            fetch.insert(index, cx.time.now);
        }
        true
    }

    /// Reads a piece with its proof, if it is here. A copy that the disk has damaged is dropped.
    pub(super) fn read_piece(&mut self, cx: &mut Context, key: ObjectKey, index: u32) -> Option<ObjectRecord> {
        let copy = self.copies.get_mut(&key).filter(|copy| copy.has(index))?;
        copy.used_at = cx.time.now;
        let layout = copy.description.layout;
        let bytes = match self.store.read(&copy.body, layout.piece(index)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            Err(error) => {
                self.handle_disk_error(cx, key, &error);
                return None;
            }
        };
        let proof = copy.tree.proof(index);
        if copy.is_on_disk() && !layout.verify(index, &proof, &bytes) {
            cx.totals.false_pieces += 1;
            self.handle_disk_error(cx, key, &io::Error::other("its file doesn't match its name"));
            return None;
        }
        Some(ObjectRecord::Piece { name: key.name, index, proof, bytes })
    }

    /// Verifies a few of the pieces that were on the disk at the start, so that nobody relies on a damaged copy.
    /// Returns false if none was left.
    pub(super) fn scrub(&mut self, cx: &mut Context) -> bool {
        let Some((&key, copy)) = self.copies.iter_mut().find(|(_, copy)| copy.unscrubbed > 0) else { return false };
        let pieces = copy.unscrubbed.saturating_sub(SCRUB_PIECES)..copy.unscrubbed;
        copy.unscrubbed = pieces.start;
        for index in pieces {
            self.read_piece(cx, key, index);
        }
        true
    }

    /// Brings the manifest of a whole copy on the disk up to date. Returns false if that fails, since the daemon must
    /// not promise what a restart would undo. Any other copy has nothing to save.
    pub(super) fn save(&mut self, cx: &mut Context, key: ObjectKey) -> bool {
        let Some(copy) = self.whole(key).filter(|copy| copy.is_on_disk()) else { return true };
        let state = SavedState { is_keeper: copy.role.is_keeper(), description: copy.description.clone() };
        if copy.saved.as_ref() == Some(&state) {
            return true;
        }
        let file = copy.body.file();
        let manifest = Manifest::encode(key.tenant, &state, &copy.tree);
        let is_saved = self.write_manifest(cx, key, file, &manifest);
        if is_saved && let Some(copy) = self.get_mut(key) {
            copy.saved = Some(state);
        }
        is_saved
    }

    /// Writes a manifest, and evicts other copies while the volume has no room for it. Returns false if it gives up. A
    /// body in memory has no file, and needs no manifest.
    fn write_manifest(&mut self, cx: &mut Context, key: ObjectKey, file: Option<u64>, manifest: &[u8]) -> bool {
        let Some(file) = file else { return true };
        while let Err(error) = self.store.save(file, manifest) {
            let Some(victim) = self.next_victim_on_disk(cx, Some(key)) else {
                cx.warnings.push(Warning::NotSaved(error.to_string()));
                return false;
            };
            self.remove(cx, victim);
        }
        true
    }

    fn handle_disk_error(&mut self, cx: &mut Context, key: ObjectKey, error: &io::Error) {
        cx.warnings.push(Warning::Disk(error.to_string()));
        self.remove(cx, key);
    }

    /// Drops a copy, and tells the peers.
    pub(super) fn remove(&mut self, cx: &mut Context, key: ObjectKey) {
        let Some(copy) = self.copies.remove(&key) else { return };
        self.store.release(copy.body);
        cx.named.suspect(key);
        cx.peer_streams.broadcast(key.tenant, &ObjectRecord::Gone(key.name));
    }

    /// Drops the objects whose lifetime is over, those whose `put` was abandoned, and cached copies that nobody has
    /// read for their time. Such a copy may be the last one, so a keeper check comes first.
    pub(super) fn expire(&mut self, cx: &mut Context) {
        let now = cx.time.now;
        let mut expired = Vec::new();
        for (key, copy) in &mut self.copies {
            let is_pinned = self.pinned.contains(key);
            let is_abandoned = copy.is_provisional && !is_pinned;
            let is_cached = copy.role == Role::Cached && copy.is_whole();
            let is_unused = is_cached && !is_pinned && now.since(copy.used_at) >= cx.limits.ttl_ms;
            let has_keeper = copy.keeper_seen_at.is_some_and(|at| now.since(at) < KEEPER_CHECK_VALID_MS);
            if is_lifetime_over(cx, &copy.description) || is_abandoned || (is_unused && has_keeper) {
                expired.push(*key);
            } else if is_unused {
                copy.role = Role::AwaitsKeeperCheck;
            }
        }
        for key in expired {
            self.remove(cx, key);
        }
    }
}

fn is_lifetime_over(cx: &Context, description: &Description) -> bool {
    // A daemon that has just started can't renew a lease before it has got the values, so the lease waits for that.
    let was_named = description.lease.is_some_and(|lease| lease.claim.need == Need::Named);
    let may_be_renewed = was_named && !cx.named.is_loaded();
    description.expires_at_ms <= cx.time.unix_ms && !may_be_renewed
}
