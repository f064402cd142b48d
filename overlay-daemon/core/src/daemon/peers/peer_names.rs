//! Matches daemons with the entries of the peers file.
//!
//! Three values describe a daemon. Its *identity* comes from its certificate, and all daemons of a mesh may share it.
//! Its *name*, such as `m-3`, comes from its HELLO. Its incarnation changes with every restart. If its entry has another
//! name than its HELLO, that of the entry is an *alias*.

use std::collections::BTreeMap;

use overlay_protocol::config::{Peer, PeerIndex, PeerTable};
use overlay_protocol::identity::{Incarnation, SpiffeId};
use overlay_protocol::record::Name;

use crate::daemon::model::peer_problem::PeerProblem;
use crate::daemon::state::context::Context;

/// The latest HELLO of a peer that is listed under an alias.
#[derive(Debug)]
struct Aliased {
    name: String,
    process: Incarnation,
}

#[derive(Debug, Default)]
pub(in crate::daemon) struct PeerNames {
    aliased: BTreeMap<PeerIndex, Aliased>,
}

impl PeerNames {
    /// The names of the configured peers, as they call themselves in HELLO. The gossip engine knows daemons by these
    /// names.
    pub(in crate::daemon) fn all(&self, table: &PeerTable) -> Vec<Name> {
        table.iter().map(|(index, peer)| self.of(index, peer).into()).collect()
    }

    /// What a configured peer calls itself, as far as that is known.
    pub(in crate::daemon) fn of<'a>(&'a self, index: PeerIndex, peer: &'a Peer) -> &'a str {
        self.aliased.get(&index).map_or(&peer.name, |aliased| &aliased.name)
    }

    /// Finds a daemon's entry in the peers file.
    ///
    /// The entry's identity must *cover* the daemon's: be equal to it, or be a prefix of its path. But all daemons of a
    /// mesh may share an identity. So in addition, the daemon must have been dialed at the entry's address, or have the
    /// entry's name, or the entry's identity must be that of a single pod.
    ///
    /// `dialed` is the entry that this daemon has dialed, and None for an accepted session.
    pub(super) fn recognize(
        &self,
        table: &PeerTable,
        identity: &SpiffeId,
        name: &str,
        dialed: Option<PeerIndex>,
    ) -> Option<PeerIndex> {
        let has_identity = |peer: &Peer| peer.identity.covers(identity);
        if dialed.is_some() {
            return dialed.filter(|index| table.get(*index).is_some_and(has_identity));
        }
        let with_identity = || table.iter().filter(|(_, peer)| has_identity(peer));
        let is_pod = |peer: &Peer| peer.identity == *identity && identity.without_pod() != *identity;
        let found = with_identity()
            .find(|(_, peer)| peer.name == name)
            .or_else(|| {
                with_identity().find(|(index, _)| self.aliased.get(index).is_some_and(|peer| peer.name == name))
            })
            .or_else(|| with_identity().find(|(_, peer)| is_pod(peer)));
        found.map(|(index, _)| index)
    }

    /// Remembers the name in a peer's HELLO, to recognize the peer when it dials. Returns whether the name has changed.
    pub(super) fn learn(&mut self, table: &PeerTable, index: PeerIndex, name: &str, process: Incarnation) -> bool {
        if table.get(index).is_none_or(|peer| peer.name == name) {
            return self.forget(index);
        }
        let previous = self.aliased.insert(index, Aliased { name: name.to_owned(), process });
        previous.is_none_or(|previous| previous.name != name)
    }

    /// Forgets who is behind an alias. Returns whether that was known.
    pub(super) fn forget(&mut self, index: PeerIndex) -> bool {
        self.aliased.remove(&index).is_some()
    }

    /// Handles a new peers file. It forgets the entries that have changed, and the names that an entry has taken.
    pub(in crate::daemon) fn handle_peers(&mut self, table: &PeerTable, is_same: impl Fn(PeerIndex) -> bool) {
        self.aliased.retain(|index, peer| is_same(*index) && !is_listed(table, &peer.name));
    }

    /// Why the daemon behind an alias must not be a peer: it has the name of this daemon, or of another of its peers.
    ///
    /// Gossip takes two daemons of one name for restarts of each other. It would not miss one during a cut, and would call
    /// stale data current.
    pub(super) fn conflict(
        &self,
        cx: &Context,
        index: PeerIndex,
        name: &str,
        process: Incarnation,
    ) -> Option<PeerProblem> {
        if cx.peers.get(index)?.name == name {
            return None;
        }
        let mut other_aliases = self.aliased.iter().filter(|(other, _)| **other != index);
        let is_behind_other_alias = other_aliases.any(|(_, peer)| peer.name == name && peer.process != process);
        let owner = if name == cx.hello.name {
            "this daemon"
        } else if is_listed(&cx.peers, name) || is_behind_other_alias {
            "another peer"
        } else {
            return None;
        };
        // An outdated DNS answer can cause this for a moment, so it counts as a failed dial.
        Some(PeerProblem::Unreachable(format!(
            "the daemon at its address is called {name:?}, as {owner} is: correct the address, or rename one of the two. \
             Meshes of the same name can't be joined"
        )))
    }
}

fn is_listed(table: &PeerTable, name: &str) -> bool {
    table.iter().any(|(_, peer)| peer.name == name)
}
