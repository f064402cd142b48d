//! Decides whether daemons may be removed from a mesh for good. This module performs no I/O.
//!
//! A daemon belongs to the mesh for as long as any other is known to list it as a peer. A missing daemon can't announce
//! that it has dropped the removed ones, and the operator doesn't write the peers file of a static peer. In both cases,
//! the others would take the removed daemons for the far side of a partition, and readers would not be current.
//!
//! `overlay-daemon/docs/design/messages.md` says why the daemons can't resolve that themselves.

use std::collections::BTreeSet;
use std::ops::Range;

use overlay_api::resource::StaticPeer;

use super::gate::Wait;
use super::survey::Member;
use crate::mesh::daemons::Report;

/// One step of a scale-down.
pub(super) struct Removal<'a> {
    /// The mesh before the step, indexed by ordinal.
    pub members: &'a [Member],
    /// For each member, the ordinals of its peers.
    pub topology: &'a [BTreeSet<u32>],
    pub first_newcomer: Option<u32>,
    pub static_peers: &'a [StaticPeer],
    /// The highest ordinals.
    pub removed: Range<usize>,
}

impl Removal<'_> {
    /// Returns what to wait for, or None if no daemon will go on listing the removed ones.
    pub(super) fn check(&self) -> Option<Wait> {
        // Without a running daemon, no reader is current. And a removed daemon that is down is missed already.
        let has_readers = self.members.iter().any(Member::is_alive);
        if !has_readers || !self.removed.clone().any(|ordinal| self.runs_or_restarts(ordinal)) {
            return None;
        }
        self.check_replicas().or_else(|| self.check_static_peers())
    }

    /// Checks that the peers of the removed daemons run, and so will read their new peers files.
    fn check_replicas(&self) -> Option<Wait> {
        for (ordinal, member) in self.members.iter().enumerate().take(self.removed.start) {
            // A pending newcomer has never announced any peers.
            let is_missed = !member.is_alive() && !self.is_newcomer(ordinal);
            if is_missed && self.peers(ordinal).any(|peer| self.removed.contains(&peer)) {
                return Some(Wait::MissingReplica(member.name.clone()));
            }
        }
        None
    }

    /// Checks that all static peers run, and have dropped the removed daemons.
    fn check_static_peers(&self) -> Option<Wait> {
        if self.static_peers.is_empty() {
            return None;
        }
        let names: Vec<&str> = self.static_peers.iter().map(|peer| peer.name.as_str()).collect();
        let are_all_running = (0..self.members.len()).any(|ordinal| self.static_sessions(ordinal) >= names.len());
        if !are_all_running {
            return Some(Wait::MissingStaticPeer(one_of(&names)));
        }
        // The sessions of a daemon that restarts, or has yet to read its peers file, say nothing about who lists it.
        for ordinal in self.removed.clone().filter(|ordinal| self.runs_or_restarts(*ordinal)) {
            let member = self.members.get(ordinal)?;
            if member.will_settle() {
                return Some(Wait::Pod(member.name.clone()));
            }
            if self.report_with_latest_peers(ordinal).is_none() {
                return Some(Wait::PeersFile(member.name.clone()));
            }
        }
        // A session counts only while both sides list each other.
        let listed = self.removed.clone().rfind(|ordinal| self.static_sessions(*ordinal) > 0)?;
        Some(Wait::ListedByStaticPeer { peer: one_of(&names), replica: self.members.get(listed)?.name.clone() })
    }

    /// A lower bound for a daemon's sessions with the static peers of the spec. A daemon reports only the number of its
    /// sessions, so these are the ones that no replica explains.
    fn static_sessions(&self, ordinal: usize) -> usize {
        let Some(report) = self.report_with_latest_peers(ordinal) else { return 0 };
        let may_be_connected = |peer: &&Member| (peer.is_alive() || peer.will_settle()) && peer.sessions() != Some(0);
        let replicas = self.peers(ordinal).filter_map(|peer| self.members.get(peer)).filter(may_be_connected);
        report.sessions.saturating_sub(replicas.count())
    }

    /// With an earlier peers file, a daemon may count a peer that has been removed since.
    fn report_with_latest_peers(&self, ordinal: usize) -> Option<Report> {
        let peers = self.peers(ordinal).count() + self.static_peers.len();
        self.members.get(ordinal)?.report.filter(|report| report.configured_peers == peers)
    }

    fn runs_or_restarts(&self, ordinal: usize) -> bool {
        let Some(member) = self.members.get(ordinal) else { return false };
        member.is_alive() || (member.will_settle() && !self.is_newcomer(ordinal))
    }

    fn is_newcomer(&self, ordinal: usize) -> bool {
        self.first_newcomer.is_some_and(|first| ordinal >= first as usize)
    }

    fn peers(&self, ordinal: usize) -> impl Iterator<Item = usize> {
        self.topology.get(ordinal).into_iter().flatten().map(|peer| *peer as usize)
    }
}

/// Counts of sessions don't show which of several static peers is meant.
fn one_of(static_peers: &[&str]) -> String {
    match static_peers {
        [name] => format!("the static peer {name}"),
        _ => "one of the static peers".to_owned(),
    }
}
