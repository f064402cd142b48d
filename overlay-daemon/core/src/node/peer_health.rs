//! Whether messages can be exchanged with each configured peer, and if not, why. The shell logs each change, and
//! `overlay-daemon status` shows the current state.

use std::collections::{BTreeMap, BTreeSet};

use super::context::Context;
use super::events::{Output, SessionId};
use super::peer_problem::PeerProblem;
use crate::config::PeerIndex;
use crate::frame::AppProto;
use crate::session::State;
use crate::status::{Reason, Rejection};

/// Different problems with a peer that are reported in one outage, at most.
const MAX_REPORTED: usize = 8;
/// Names of unlisted daemons that are remembered, so that each is reported once, at most. Further ones are not reported.
const MAX_UNLISTED: usize = 64;

/// What is known of one peer.
#[derive(Debug, Default)]
struct PeerHealth {
    /// Messages could be exchanged, and there was no problem since.
    is_good: bool,
    problem: Option<PeerProblem>,
    /// The problems that were reported since messages could last be exchanged. Each is reported once, because a peer may
    /// be down for days.
    reported: Vec<PeerProblem>,
}

/// What is known of the configured peers, and of daemons that take this one for a peer. Both are bounded.
#[derive(Debug, Default)]
pub(super) struct PeerHealthTable {
    peers: BTreeMap<PeerIndex, PeerHealth>,
    unlisted: BTreeSet<String>,
}

impl PeerHealthTable {
    /// Forgets peers that `is_same` doesn't know any more.
    pub(super) fn handle_peers(&mut self, is_same: impl Fn(PeerIndex) -> bool) {
        self.peers.retain(|index, _| is_same(*index));
        self.unlisted.clear();
    }

    /// The last problem with a peer, unless messages could be exchanged since.
    pub(super) fn problem(&self, peer: PeerIndex) -> Option<&PeerProblem> {
        self.peers.get(&peer)?.problem.as_ref()
    }
}

/// What must be known of a session before it is removed, to say afterwards what has happened to its peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ending {
    peer: Option<PeerIndex>,
    closing: bool,
    unanswered: bool,
}

impl Ending {
    pub(super) fn of(cx: &Context, id: SessionId) -> Self {
        let unanswered = cx.sessions.get(id).is_some_and(|state| state.protocol.state() == State::Handshake);
        Self { peer: cx.peer_of(id), closing: cx.sessions.is_closing(id), unanswered }
    }
}

impl PeerHealthTable {
    /// Closes a session that has timed out.
    pub(super) fn close_silent(&mut self, cx: &mut Context, id: SessionId, reason: Reason) {
        let Ending { peer, unanswered, .. } = Ending::of(cx, id);
        cx.sessions.close(id, Some(reason));
        let Some(peer) = peer.filter(|peer| !cx.is_peer_connected(*peer)) else { return };
        self.note_problem(
            cx,
            peer,
            match unanswered {
                true => PeerProblem::Unreachable("no answer to HELLO".to_owned()),
                false => PeerProblem::SessionEnded("it does not answer".to_owned()),
            },
        );
    }

    /// Notes a problem with a peer, and reports it unless it is known.
    pub(super) fn note_problem(&mut self, cx: &mut Context, peer: PeerIndex, problem: PeerProblem) {
        if cx.peers.get(peer).is_none() {
            return; // it was removed meanwhile
        }
        let is_ready = cx.is_peer_ready(peer);
        let health = self.peers.entry(peer).or_default();
        health.is_good &= is_ready;
        health.problem = Some(problem.clone());
        let is_new = health.reported.len() < MAX_REPORTED && !health.reported.contains(&problem);
        if is_new && !cx.is_draining {
            health.reported.push(problem.clone());
            cx.sessions.output(Output::PeerProblem { peer, problem });
        }
    }

    /// A gossip stream was accepted, by this daemon or the peer. If there is one in each direction now, earlier problems
    /// are over.
    pub(super) fn handle_gossip_accepted(&mut self, cx: &mut Context, id: SessionId) {
        let is_exchanging = cx.sessions.get(id).is_some_and(|state| cx.is_exchanging(id, state));
        let Some(peer) = cx.peer_of(id).filter(|_| is_exchanging) else { return };
        let before = self.peers.insert(peer, PeerHealth { is_good: true, ..PeerHealth::default() });
        if !before.is_some_and(|health| health.is_good) {
            cx.sessions.output(Output::PeerReady(peer));
        }
    }

    /// This daemon rejected a gossip stream of a peer, or ended it. Also reports daemons that take this one for a peer,
    /// each once.
    pub(super) fn note_rejected_gossip(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        app: AppProto,
        rejection: &Rejection,
    ) {
        if app != AppProto::GOSSIP {
            return;
        }
        if let Some(peer) = cx.peer_of(id) {
            if rejection.status.reason() == Reason::Auth {
                self.note_problem(cx, peer, PeerProblem::PeerTokenRejected(rejection.message));
            }
            return;
        }
        let unlisted = cx.sessions.get(id).and_then(|state| Some((state.unknown_daemon.as_ref()?, &state.principal)));
        let Some((daemon, principal)) = unlisted else { return };
        let (name, identity) = (daemon.name.clone(), principal.to_string());
        if self.unlisted.len() < MAX_UNLISTED && self.unlisted.insert(name.clone()) {
            cx.sessions.output(Output::UnlistedDaemon { name, identity });
        }
    }

    /// The connection of a session is gone, for this reason. Call it after the session was removed.
    pub(super) fn note_ended(&mut self, cx: &mut Context, Ending { peer, closing, unanswered }: Ending, reason: &str) {
        let Some(peer) = peer.filter(|peer| !cx.is_peer_connected(*peer)) else { return };
        let problem = match (closing, unanswered) {
            // Whatever made this daemon close it was noted, unless messages could still be exchanged.
            (true, _) if !self.peers.get(&peer).is_some_and(|health| health.is_good) => return,
            (true, _) => PeerProblem::SessionEnded("this daemon closed it".to_owned()),
            (false, true) => PeerProblem::Unreachable(format!("no answer to HELLO: {reason}")),
            (false, false) => PeerProblem::SessionEnded(reason.to_owned()),
        };
        self.note_problem(cx, peer, problem);
    }
}
