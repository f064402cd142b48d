//! Peers that were lost before they had sent their entries.
//!
//! Gossip may have heard from such a peer that its partner has drained, and so sees nothing hidden. But if the peer had not
//! caught up with the mesh, it may be the only one that has their writes.

use std::collections::BTreeMap;

use crate::config::MAX_PEERS;
use crate::identity::Incarnation;
use crate::time::Millis;

/// If such a peer is not back after this time, writes count as lost.
const RETURN_MS: u64 = 5_000;

/// Each of these peers, and when it was first missed. With more than [`MAX_PEERS`], all are given up at once.
#[derive(Debug, Default)]
pub(super) struct Interruptions(BTreeMap<Incarnation, Option<Millis>>);

impl Interruptions {
    pub(super) fn add(&mut self, peer: Incarnation) {
        self.0.entry(peer).or_default();
    }

    pub(super) fn remove(&mut self, peer: Incarnation) {
        self.0.remove(&peer);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Starts the time of the new ones, and gives up all of them if one is overdue. Returns whether it did.
    pub(super) fn handle_timeout(&mut self, now: Millis) -> bool {
        let is_due =
            self.0.len() > MAX_PEERS || self.0.values_mut().any(|at| now.since(*at.get_or_insert(now)) >= RETURN_MS);
        self.0.retain(|_, _| !is_due);
        is_due
    }
}
