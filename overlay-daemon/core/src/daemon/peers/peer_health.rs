//! Tracks whether messages can be exchanged with each configured peer, and if not, why.
//!
//! A peer may be down for days while this daemon keeps redialing, and the log must not repeat the error each time. So
//! each distinct problem is reported once in an outage. For example, a thousand refused connections cause one
//! [`Output::PeerProblem`], and the recovery causes one [`Output::PeerReady`]. `overlay-daemon status` shows the latest
//! problem.
//!
//! An *outage* lasts from a problem until the peer is ready.
//!
//! An *unlisted* daemon tries to gossip with this daemon, but is not in its peers file. That is normal for a moment
//! while the mesh is scaled, and a misconfiguration if it lasts.

use std::collections::BTreeMap;

use overlay_protocol::backoff::MAX_DELAY_MS;
use overlay_protocol::config::PeerIndex;
use overlay_protocol::frame::AppProto;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::session::State;
use overlay_protocol::status::Reason;
use overlay_protocol::time::Millis;

use crate::daemon::model::events::{Output, SessionId};
use crate::daemon::model::peer_problem::{ConnectionProblem, PeerProblem};
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::SessionState;

/// The maximum number of distinct problems that are reported in one outage of a peer.
const MAX_REPORTED: usize = 8;
/// The maximum number of unlisted daemons that are remembered. Further daemons are not reported.
const MAX_UNLISTED: usize = 64;
/// Scaling gives two daemons their new peers files within this time.
const SCALING_MS: u64 = 60_000;
/// An unlisted daemon that has not tried again for so long has given up. `MAX_DELAY_MS` is the longest backoff after a
/// rejection.
const GIVEN_UP_MS: u64 = 2 * MAX_DELAY_MS;

/// The attempts of an unlisted daemon to open a gossip stream.
#[derive(Debug)]
struct Unlisted {
    /// The first attempt, or the first one after a pause of more than `GIVEN_UP_MS`.
    since: Millis,
    latest: Millis,
    /// Whether it was already reported that the attempts have lasted for [`SCALING_MS`].
    has_lasted: bool,
}

#[derive(Debug, Default)]
struct PeerHealth {
    /// Whether the peer was reported as ready, and no problem has interrupted the exchange since.
    is_ready: bool,
    /// The latest problem of the current outage, even if it was not reported.
    problem: Option<PeerProblem>,
    /// The problems that were reported in the current outage.
    reported: Vec<PeerProblem>,
}

/// The health of the configured peers, and the unlisted daemons by name. Both maps are bounded.
#[derive(Debug, Default)]
pub(in crate::daemon) struct PeerHealthTable {
    peers: BTreeMap<PeerIndex, PeerHealth>,
    unlisted: BTreeMap<String, Unlisted>,
}

impl PeerHealthTable {
    /// Handles a new peers file: keeps only the peers for which `is_same` is true, because an index may now stand for
    /// another peer. Forgets all unlisted daemons, which the new file may list.
    pub(in crate::daemon) fn handle_peers(&mut self, is_same: impl Fn(PeerIndex) -> bool) {
        self.peers.retain(|index, _| is_same(*index));
        self.unlisted.clear();
    }

    /// The last problem with a peer, unless messages could be exchanged since.
    pub(in crate::daemon) fn problem(&self, peer: PeerIndex) -> Option<&PeerProblem> {
        self.peers.get(&peer)?.problem.as_ref()
    }
}

/// A snapshot of a session that is about to be removed, for [`PeerHealthTable::note_ended`].
#[derive(Clone, Copy, Debug)]
pub(in crate::daemon) struct EndingSession {
    /// The configured peer at the other end. Before HELLO, this is the peer that was dialed.
    peer: Option<PeerIndex>,
    /// Whether this daemon decided to close the session.
    closed_here: bool,
    /// Whether HELLO was still unanswered.
    in_handshake: bool,
}

impl EndingSession {
    pub(in crate::daemon) fn of(cx: &Context, id: SessionId) -> Self {
        let in_handshake = cx.sessions.get(id).is_some_and(|state| state.protocol.state() == State::Handshake);
        Self { peer: cx.peer_of(id), closed_here: cx.sessions.is_closing(id), in_handshake }
    }
}

impl PeerHealthTable {
    /// Closes a session whose other side has been silent for too long, and records a problem if a peer is lost with it.
    ///
    /// The timeout is counted as a rejection with this `reason`, unless a client has merely left its session unused.
    pub(in crate::daemon) fn close_silent(&mut self, cx: &mut Context, id: SessionId, reason: Reason) {
        let EndingSession { peer, in_handshake, .. } = EndingSession::of(cx, id);
        let is_unused = cx.sessions.get(id).is_some_and(SessionState::is_unused_client);
        cx.sessions.close(id, (!is_unused).then_some(reason));
        // There is no outage if the peer has another session.
        let Some(peer) = peer.filter(|peer| !cx.is_peer_connected(*peer)) else { return };
        let problem = if in_handshake {
            PeerProblem::Unreachable("no answer to HELLO".to_owned())
        } else {
            PeerProblem::SessionEnded("it does not answer".to_owned())
        };
        self.note_problem(cx, peer, problem);
    }

    /// Records a problem with a peer, and reports the problem if it is new in this outage.
    pub(in crate::daemon) fn note_problem(&mut self, cx: &mut Context, peer: PeerIndex, problem: PeerProblem) {
        if cx.peers.get(peer).is_none() {
            return; // it was removed meanwhile
        }
        let is_ready = cx.is_peer_ready(peer);
        // A dial can fail long after the peer has connected instead, and a stopping process can reject a stream after its
        // successor is ready. Nothing would end such a problem.
        let has_other_session = problem.is_failed_attempt() && cx.is_peer_connected(peer);
        if problem.is_routine() && (is_ready || has_other_session) {
            return;
        }
        let health = self.peers.entry(peer).or_default();
        // Gossip may still flow despite this problem, for example on another session. The flag then stays set, so that
        // the peer is not reported as ready a second time.
        health.is_ready &= is_ready;
        // A refused certificate, for example, is still worth a warning, since the next attempt may be needed.
        if !has_other_session {
            health.problem = Some(problem.clone());
        }
        let is_new = health.reported.len() < MAX_REPORTED && !health.reported.contains(&problem);
        if is_new && !cx.is_draining {
            health.reported.push(problem.clone());
            cx.sessions.output(Output::PeerProblem { peer, problem });
        }
    }

    /// Ends a peer's outage if gossip now flows in both directions. Call it when either side accepts a gossip stream.
    pub(in crate::daemon) fn handle_gossip_accepted(&mut self, cx: &mut Context, id: SessionId) {
        let is_exchanging = cx.sessions.get(id).is_some_and(|state| cx.is_exchanging(id, state));
        if !is_exchanging {
            return;
        }
        let Some(peer) = cx.peer_of(id) else { return };
        // The new record has no problems, so the next outage reports each problem again.
        let before = self.peers.insert(peer, PeerHealth { is_ready: true, ..PeerHealth::default() });
        if !before.is_some_and(|health| health.is_ready) {
            cx.sessions.output(Output::PeerReady(peer));
        }
    }

    /// Records a problem if this daemon has rejected or ended a peer's gossip stream because it is not authorized.
    ///
    /// The `Daemon` calls this for every rejected START, and for every stream whose token is no longer valid. `app` is the
    /// protocol of that stream.
    pub(in crate::daemon) fn note_rejected_gossip(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        app: AppProto,
        rejection: &Rejection,
    ) {
        if app == AppProto::GOSSIP
            && rejection.status.reason() == Reason::Auth
            && let Some(peer) = cx.peer_of(id)
        {
            self.note_problem(cx, peer, PeerProblem::PeerTokenRejected(rejection.message));
        }
    }

    /// Reports an unlisted daemon whose START this daemon has rejected: at the first attempt, and once more if the
    /// attempts last longer than scaling takes. The `Daemon` calls this for every rejected START, whatever its protocol
    /// `app`.
    pub(in crate::daemon) fn note_unlisted(&mut self, cx: &mut Context, id: SessionId, app: AppProto, now: Millis) {
        if app != AppProto::GOSSIP {
            return;
        }
        let Some(state) = cx.sessions.get(id) else { return };
        let Some(daemon) = &state.unknown_daemon else { return };
        let name = daemon.name.clone();
        let identity = state.principal.to_string();
        let has_capacity = self.unlisted.len() < MAX_UNLISTED;
        let has_lasted = match self.unlisted.get_mut(&name) {
            Some(unlisted) => {
                // The daemon had given up, so this attempt may belong to another scaling. Measure from now.
                if now.since(unlisted.latest) > GIVEN_UP_MS {
                    unlisted.since = now;
                }
                unlisted.latest = now;
                if unlisted.has_lasted || now.since(unlisted.since) < SCALING_MS {
                    return;
                }
                unlisted.has_lasted = true;
                true
            }
            None if has_capacity => {
                self.unlisted.insert(name.clone(), Unlisted { since: now, latest: now, has_lasted: false });
                false
            }
            None => return,
        };
        cx.sessions.output(Output::UnlistedDaemon { name, identity, has_lasted });
    }

    /// Records a problem if a peer has lost its last session. Call it after the session was removed. `reason` says why
    /// the connection has ended, and is ignored if this daemon closed it.
    pub(in crate::daemon) fn note_ended(
        &mut self,
        cx: &mut Context,
        session: EndingSession,
        reason: &ConnectionProblem,
    ) {
        let Some(peer) = session.peer else { return };
        if cx.is_peer_connected(peer) {
            return;
        }
        let problem = if session.closed_here {
            // If the peer was not ready, the cause is recorded already, for example by `close_silent`. The vaguer
            // message below must not overwrite that cause.
            let was_ready = self.peers.get(&peer).is_some_and(|health| health.is_ready);
            if !was_ready {
                return;
            }
            PeerProblem::SessionEnded("this daemon closed it".to_owned())
        } else if session.in_handshake {
            PeerProblem::before_session("no answer to HELLO: ", reason)
        } else {
            PeerProblem::SessionEnded(reason.to_string())
        };
        self.note_problem(cx, peer, problem);
    }
}
