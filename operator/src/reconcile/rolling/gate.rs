//! The one gate that decides whether daemons may be stopped: only if the mesh is whole without them, and none of them
//! has the only copy of an object. `keepers` has its rules for values. Performs no I/O.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use overlay_core::topology;

use super::keepers::Risk;
use super::survey::{Member, Report};

/// How often a closed gate is looked at. Sessions and objects change without any event in Kubernetes.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);

/// What the gate waits for.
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
    #[error(transparent)]
    Values(Risk),
}

/// What the status and the events say about the gate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::reconcile) struct Notes {
    /// Why the next daemon is not stopped yet, unless it only waits for a pod that is being replaced.
    pub waiting: Option<String>,
    /// Whether that is because of objects or values that would be lost.
    pub waits_for_copies: bool,
    /// Objects that are lost, because daemons are stopped regardless.
    pub loss: Option<String>,
    /// The same for values.
    pub value_loss: Option<String>,
    /// Why no daemon can be evicted, if that is not because of a pod that is being replaced.
    pub held: Option<String>,
    /// When to look again.
    pub next: Option<Duration>,
}

impl Notes {
    pub(super) fn waiting(stopping: &Member, wait: &Wait) -> Self {
        let text = format!("{} is not stopped yet: {wait}. To go on anyway, set spec.stopRegardless", stopping.name);
        let waits_for_copies = matches!(wait, Wait::Objects { .. } | Wait::Values(_));
        Self { waiting: Some(text), waits_for_copies, next: Some(INTERVAL), ..Self::default() }
    }

    /// The notes of two steps. The first one says what is waited for, if both do.
    #[must_use]
    pub(in crate::reconcile) fn and(self, other: Self) -> Self {
        let next = self.next.into_iter().chain(other.next).min();
        Self {
            waiting: self.waiting.or(other.waiting),
            waits_for_copies: self.waits_for_copies || other.waits_for_copies,
            loss: self.loss.or(other.loss),
            value_loss: self.value_loss.or(other.value_loss),
            held: self.held.or(other.held),
            next,
        }
    }
}

/// The daemons of a mesh, and who is whose peer.
pub(super) struct Gate<'a> {
    members: &'a [Member],
    peers: Vec<BTreeSet<u32>>,
}

impl<'a> Gate<'a> {
    pub(super) fn new(members: &'a [Member], fanout: u32) -> Self {
        Self { members, peers: topology::plan(u32::try_from(members.len()).unwrap_or(u32::MAX), fanout) }
    }

    /// Why the daemons with these ordinals may not be stopped now. None if they may.
    pub(super) fn check(&self, stopping: &Range<usize>) -> Option<Wait> {
        let alive = || self.alive(stopping.clone());
        for (_, member) in alive() {
            match member.report.map(|report| report.only_copies) {
                None => return Some(Wait::Answer(member.name.clone())),
                Some(count @ 1..) => return Some(Wait::Objects { name: member.name.clone(), count }),
                Some(0) => {}
            }
        }
        // A daemon without any session holds nothing together, and its replacement may be what mends the mesh.
        let connecting = alive().filter(|(ordinal, _)| self.sessions(*ordinal) != Some(0));
        let affected: BTreeSet<usize> = connecting.flat_map(|(ordinal, _)| self.peers_of(ordinal)).collect();
        let outside = self.static_peers();
        affected.into_iter().filter(|it| !stopping.contains(it)).find_map(|it| self.check_peer(it, stopping, outside))
    }

    /// How many of `spec.peers.static` are known to run. Their sessions must not stand in for those within the mesh.
    fn static_peers(&self) -> usize {
        let of = |((ordinal, member), planned): ((usize, &Member), &BTreeSet<u32>)| {
            let Report { sessions, peers, .. } = member.report?;
            Some(sessions?.saturating_sub(self.peers_of(ordinal).count()).min(peers.saturating_sub(planned.len())))
        };
        self.members.iter().enumerate().zip(&self.peers).filter_map(of).max().unwrap_or(0)
    }

    /// A daemon that stays needs a session with each running peer. Daemons say only how many they have, so one with a
    /// stopping daemon counts too, if that has all of its own.
    fn check_peer(&self, ordinal: usize, stopping: &Range<usize>, outside: usize) -> Option<Wait> {
        let member = self.members.get(ordinal)?;
        let Some(report) = member.report else { return Some(Wait::Answer(member.name.clone())) };
        let has_all =
            |peer: usize| self.sessions(peer).is_none_or(|count| count >= outside + self.peers_of(peer).count());
        let peers = outside + self.peers_of(ordinal).filter(|peer| !stopping.contains(peer) || has_all(*peer)).count();
        let sessions = report.sessions.filter(|sessions| *sessions < peers)?;
        Some(Wait::Sessions { name: member.name.clone(), sessions, peers })
    }

    fn alive(&self, ordinals: impl Iterator<Item = usize>) -> impl Iterator<Item = (usize, &Member)> {
        ordinals.filter_map(|ordinal| Some((ordinal, self.members.get(ordinal).filter(|member| member.is_alive())?)))
    }

    fn peers_of(&self, ordinal: usize) -> impl Iterator<Item = usize> {
        self.alive(self.peers.get(ordinal).into_iter().flatten().map(|peer| *peer as usize)).map(|(peer, _)| peer)
    }

    fn sessions(&self, ordinal: usize) -> Option<usize> {
        self.members.get(ordinal)?.sessions()
    }
}

/// Says which objects are at risk if these daemons are stopped at once, without asking the gate.
pub(super) fn loss(stopping: &[Member]) -> Option<String> {
    let reports = || stopping.iter().filter_map(|member| Some((&member.name, member.report?)));
    // Both keepers of an object may be among them.
    let are_several = reports().filter(|(_, report)| report.kept > 0).count() > 1;
    let counts = reports().map(|(name, report)| (name, if are_several { report.kept } else { report.only_copies }));
    let (name, count) = counts.max_by_key(|(_, count)| *count).filter(|(_, count)| *count > 0)?;
    Some(format!(
        "objects may be lost: {name} is stopped, although {count} of those that it keeps may have no other copy"
    ))
}

/// Says that daemons are stopped in spite of a risk to values.
pub(super) fn value_loss(risk: &Risk) -> String {
    let text = risk.to_string();
    let cause = text.split_once(": ").map_or(text.as_str(), |(cause, _remedy)| cause);
    format!("values may be lost: daemons are stopped, although {cause}")
}

#[cfg(test)]
mod tests {
    use super::super::survey::tests::mesh;
    use super::*;

    #[test]
    fn a_daemon_is_stopped_only_if_the_mesh_is_whole_without_it() {
        for (words, waits_for, case) in [
            ("r2 r2 r2", "", "all have their sessions"),
            ("r2 r1 r1", "m-1 has sessions with only 1 of its 2", "the others reach each other only through it"),
            ("r1 r1 r2", "", "only a session with itself is missing"),
            ("r1 r0 r1", "m-1 has sessions with only 0 of its 1", "one of the others has none"),
            ("u0 u0 u0", "", "nobody has a session, which the restart may mend"),
            ("r1 r1 d", "", "a daemon that is down is nobody's running peer"),
            ("r r r", "", "daemons of version 0.1 don't say"),
            ("r2 m r2", "m-1 does not answer", "a peer is mute"),
            ("m r2 r2", "m-0 does not answer", "it is mute itself"),
            ("b r2 r2", "m-0 does not answer", "it is too busy to answer"),
            ("l r1 r1", "", "it is on a lost node"),
            ("r253 r2 r2", "m-0 has the only copy of 3 objects", "it has only copies"),
            ("u011 r1 r1", "m-0 has the only copy of 1 objects", "the same, without any session"),
            ("r25 r253 r2", "", "the only copies are elsewhere"),
        ] {
            let wait = Gate::new(&mesh(words), 6).check(&(0..1)).map(|wait| wait.to_string()).unwrap_or_default();
            assert!(wait.starts_with(waits_for) && wait.is_empty() == waits_for.is_empty(), "{case}: {wait}");
        }
    }

    #[test]
    fn a_static_peer_does_not_stand_in_for_one_of_the_mesh() {
        for (words, may_stop) in [("r3 r2 r2", false), ("r3 r3 r3", true), ("r2 r2 r2", true)] {
            let mut members = mesh(words);
            members.iter_mut().flat_map(|member| &mut member.report).for_each(|report| report.peers = 3);
            assert_eq!(Gate::new(&members, 6).check(&(0..1)).is_none(), may_stop, "{words}");
        }
    }
}
