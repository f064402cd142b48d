//! The gate, which decides whether daemons may be stopped now. This module performs no I/O.
//!
//! Restarts and scale-downs ask the gate before each step. Stopping a daemon is safe if it doesn't have the only copy
//! of an object, and if the mesh stays connected without it. The rules for values are in `value_gate`.
//!
//! For example, let `m-0` have sessions with `m-1` and `m-2`, which have none with each other. All three may be ready,
//! but stopping `m-0` would split the mesh. The gate notices that `m-1` has only one of its two sessions, and waits.

use std::collections::BTreeSet;
use std::ops::Range;

use overlay_protocol::topology;

use super::survey::Member;
use super::value_gate::Risk;

/// Why a daemon may not be stopped yet. The gate itself checks only for `Answer`, `Sessions` and `Objects`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Wait {
    #[error("{0} is stopping, or is not ready yet")]
    Pod(String),
    #[error("{0} does not answer on port overlay-admin")]
    Answer(String),
    #[error("{name} has sessions with only {sessions} of its {peers} running peers")]
    Sessions { name: String, sessions: usize, peers: usize },
    #[error("{name} has the only copy of {count} objects, and no other daemon has copied them yet")]
    Objects { name: String, count: usize },
    #[error("{0}")]
    Values(Risk),
    #[error("{0} is not known to have loaded its latest peers file")]
    PeersFile(String),
    #[error("{0} does not run, and the smaller mesh would not be current until it does. Bring it back")]
    MissingReplica(String),
    #[error(
        "{0} is not known to be connected, and the smaller mesh would not be current without it. Start it, or remove it from spec.peers.static"
    )]
    MissingStaticPeer(String),
    #[error(
        "{peer} still lists {replica}, so the smaller mesh would go on missing that daemon. Take the surplus replicas out of its peers file"
    )]
    ListedByStaticPeer { peer: String, replica: String },
}

/// Checks the objects and sessions of a mesh.
pub(super) struct Gate<'a> {
    /// Indexed by ordinal.
    members: &'a [Member],
    /// For each member, the ordinals of the peers in its peers file.
    topology: Vec<BTreeSet<u32>>,
    /// Whether the daemons stop for good. Static peers drop such daemons beforehand.
    is_removal: bool,
}

impl<'a> Gate<'a> {
    /// Computes each member's peers in the same way as the daemons' peers files were computed.
    pub(super) fn new(members: &'a [Member], fanout: u32, first_newcomer: Option<u32>) -> Self {
        let size = u32::try_from(members.len()).unwrap_or(u32::MAX);
        // While a mesh grows, its daemons keep their earlier peers until those from `first_newcomer` on have joined.
        Self { members, topology: topology::plan_with_newcomers(size, fanout, first_newcomer), is_removal: false }
    }

    /// The gate for a scale-down.
    pub(super) fn for_removal(self) -> Self {
        Self { is_removal: true, ..self }
    }

    pub(super) fn topology(&self) -> &[BTreeSet<u32>] {
        &self.topology
    }

    /// Returns what to wait for before the daemons with these ordinals are stopped, or None if they may be stopped now.
    pub(super) fn check(&self, stopping: &Range<usize>) -> Option<Wait> {
        self.check_objects(stopping).or_else(|| self.check_sessions(stopping))
    }

    /// Checks that no stopping daemon has the only copy of an object. A live daemon that doesn't answer may have one.
    fn check_objects(&self, stopping: &Range<usize>) -> Option<Wait> {
        for member in stopping.clone().filter_map(|ordinal| self.live_member(ordinal)) {
            if member.is_silent {
                return Some(Wait::Answer(member.name.clone()));
            }
            if let Some(report) = member.report
                && report.only_copies > 0
            {
                return Some(Wait::Objects { name: member.name.clone(), count: report.only_copies });
            }
        }
        None
    }

    /// Checks that the peers of the stopping daemons don't depend on them to reach the rest of the mesh.
    fn check_sessions(&self, stopping: &Range<usize>) -> Option<Wait> {
        let mut remaining_peers = BTreeSet::new();
        for ordinal in stopping.clone() {
            // A daemon that doesn't run connects nobody.
            let Some(member) = self.live_member(ordinal) else { continue };
            // A daemon without any session connects nobody, and replacing it may be what repairs the mesh.
            if member.sessions() == Some(0) {
                continue;
            }
            remaining_peers.extend(self.live_peers(ordinal).filter(|peer| !stopping.contains(peer)));
        }
        let static_peers = self.live_static_peers();
        remaining_peers.into_iter().find_map(|peer| self.check_remaining_daemon(peer, stopping, static_peers))
    }

    /// Checks that a daemon which stays has a session with each live peer that stays.
    ///
    /// A daemon reports only how many sessions it has, and not with whom. If a stopping peer has all of its sessions,
    /// then one of this daemon's sessions is with that peer, so this daemon needs one more. Any other stopping peer may
    /// have no session with this daemon, so none is required.
    fn check_remaining_daemon(&self, ordinal: usize, stopping: &Range<usize>, static_peers: usize) -> Option<Wait> {
        let member = self.members.get(ordinal)?;
        if member.is_silent {
            return Some(Wait::Answer(member.name.clone()));
        }
        // A daemon that was not asked has yet to start, and depends on no peer.
        let sessions = member.sessions()?;
        let static_peers_of_stopping = if self.is_removal { 0 } else { static_peers };
        let expects_session =
            |peer: &usize| !stopping.contains(peer) || self.has_all_sessions(*peer, static_peers_of_stopping);
        let peers = static_peers + self.live_peers(ordinal).filter(expects_session).count();
        (sessions < peers).then(|| Wait::Sessions { name: member.name.clone(), sessions, peers })
    }

    /// Whether a daemon has a session with each live peer. This is assumed of one without a report.
    fn has_all_sessions(&self, ordinal: usize, static_peers: usize) -> bool {
        let peers = static_peers + self.live_peers(ordinal).count();
        let sessions = self.members.get(ordinal).and_then(Member::sessions);
        sessions.is_none_or(|sessions| sessions >= peers)
    }

    /// How many of `spec.peers.static` are known to run. Every daemon is expected to have that many more sessions, or
    /// a session with a static peer could hide a missing one within the mesh.
    ///
    /// The operator can't ask static peers. It infers their number from the sessions that the mesh doesn't explain.
    fn live_static_peers(&self) -> usize {
        // Each daemon gives a lower bound, so the highest one counts.
        let mut most = 0;
        for (ordinal, member) in self.members.iter().enumerate() {
            let Some(report) = member.report else { continue };
            let Some(mesh_peers) = self.topology.get(ordinal) else { continue };
            let unexplained_sessions = report.sessions.saturating_sub(self.live_peers(ordinal).count());
            // A daemon can't have sessions with more static peers than its configuration lists.
            let configured_static_peers = report.configured_peers.saturating_sub(mesh_peers.len());
            most = most.max(unexplained_sessions.min(configured_static_peers));
        }
        most
    }

    fn live_member(&self, ordinal: usize) -> Option<&Member> {
        self.members.get(ordinal).filter(|member| member.is_alive())
    }

    /// The ordinals of a daemon's peers within the mesh that are alive.
    fn live_peers(&self, ordinal: usize) -> impl Iterator<Item = usize> {
        let peers = self.topology.get(ordinal).into_iter().flatten();
        peers.map(|peer| *peer as usize).filter(|peer| self.live_member(*peer).is_some())
    }
}

#[cfg(test)]
mod tests;
