//! All that a daemon knows about one of its copies. Only `copies` touches the bytes and the hashes.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::object::{Description, Tree};
use overlay_protocol::time::Millis;

use super::disk::SavedState;
use super::store::{Body, Medium};
use crate::objects::copies::role::Role;
use crate::objects::copies::swarm::Fetch;
use crate::objects::model::events::StreamId;

/// A copy of an object, whole or not.
#[derive(Debug)]
pub(in crate::objects) struct LocalCopy {
    pub(in crate::objects) description: Description,
    pub(in crate::objects) role: Role,
    /// None once the copy is whole.
    pub(in crate::objects) fetch: Option<Box<Fetch>>,
    /// Whether its `put` still waits for an answer, and no peer relies on it. It is then dropped if its client leaves.
    pub(in crate::objects) is_provisional: bool,
    /// The peers that fetch it from here, each with a stripe.
    pub(in crate::objects) readers: BTreeSet<StreamId>,
    /// The peers that only pass its pieces through, and when each last requested one.
    pub(in crate::objects) pass_through_readers: BTreeMap<StreamId, Millis>,
    /// For a cached copy, when a keeper was last known to exist.
    pub(in crate::objects) keeper_seen_at: Option<Millis>,
    pub(super) tree: Tree,
    pub(super) body: Body,
    /// When a piece was last read or written.
    pub(super) used_at: Millis,
    /// What its manifest says.
    pub(super) saved: Option<SavedState>,
    /// The pieces below this index were on the disk at the start, and the scrub has not verified them yet.
    pub(super) unscrubbed: u32,
}

impl LocalCopy {
    /// A whole cached copy.
    pub(super) fn new(description: Description, tree: Tree, body: Body, now: Millis) -> Self {
        Self {
            description,
            role: Role::Cached,
            fetch: None,
            is_provisional: false,
            readers: BTreeSet::new(),
            pass_through_readers: BTreeMap::new(),
            keeper_seen_at: None,
            tree,
            body,
            used_at: now,
            saved: None,
            unscrubbed: 0,
        }
    }

    pub(in crate::objects) fn is_whole(&self) -> bool {
        self.fetch.is_none()
    }

    pub(in crate::objects) fn is_on_disk(&self) -> bool {
        self.body.medium() == Medium::Disk
    }

    /// Whether a piece is here.
    pub(in crate::objects) fn has(&self, index: u32) -> bool {
        index < self.description.layout.pieces() && self.fetch.as_ref().is_none_or(|fetch| fetch.has(index))
    }
}
