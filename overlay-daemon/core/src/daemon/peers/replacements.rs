//! Replaces the session with a peer so that readers notice nothing.
//!
//! A new session needs a few round trips to become live. If the old one ended before that, the peer would be out of
//! reach meanwhile. So the two overlap, and gossip counts them as one link:
//!
//! 1. Each end moves its pushes to the new session as soon as that is live there.
//! 2. When it has also answered the peer's Sync, it sends a ping. The pong proves that the session is live at both ends.
//! 3. At the next tick, it closes the old session. Until then, that one delivers its last pushes and acknowledgements.
//!
//! The overlap only delays this daemon's own close. Whatever else ends a session still does, such as an expired
//! certificate.

use std::collections::BTreeMap;

use overlay_protocol::freshness::fresh_ms;
use overlay_protocol::time::Millis;

use crate::daemon::model::events::SessionId;
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::SessionState;
use crate::gossip::LinkOutboxes;

/// How far the new session has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Syncing,
    Pinged,
    Live,
}

#[derive(Debug)]
struct Overlap {
    old: SessionId,
    stage: Stage,
    /// When the old session is closed, even if the new one is not live.
    deadline: Millis,
}

/// The overlaps, by their new session. There is at most one for each process of a peer.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Replacements(BTreeMap<SessionId, Overlap>);

impl Replacements {
    /// Whether a session stays open only until its replacement is live.
    pub(super) fn is_replaced(&self, cx: &Context, id: SessionId) -> bool {
        self.0.iter().any(|(new, overlap)| overlap.old == id && !cx.sessions.is_closing(*new))
    }

    /// Replaces the session `old` by `new`. If the old one can't be live at either end, it is closed at once.
    pub(super) fn begin(&mut self, cx: &mut Context, mut old: SessionId, new: SessionId, now: Millis) {
        let mut deadline = now.after(fresh_ms(cx.sessions.get(new).and_then(|state| state.transport)));

        // Of three sessions, one ends now. The first stays only if the second is not ready to take over.
        if let Some(earlier) = self.0.remove(&old).filter(|earlier| !cx.sessions.is_closing(earlier.old)) {
            if has_synced(cx, earlier.old, old) {
                cx.sessions.close(earlier.old, None);
            } else {
                cx.sessions.close(old, None);
                old = earlier.old;
                deadline = earlier.deadline;
            }
        }

        let exchanging = cx.sessions.get(old).filter(|state| cx.is_exchanging(old, state));
        if let Some(old_peer) = exchanging.and_then(SessionState::peer)
            && let Some(new_peer) = cx.sessions.get(new).and_then(SessionState::peer)
        {
            cx.gossip.handle_replacement(old_peer.link, new_peer.link);
            self.0.insert(new, Overlap { old, stage: Stage::Syncing, deadline });
        } else {
            cx.sessions.close(old, None);
        }
    }

    /// Handles the answer to a ping. A session has only one ping at a time.
    pub(in crate::daemon) fn handle_pong(&mut self, id: SessionId) {
        if let Some(overlap) = self.0.get_mut(&id).filter(|overlap| overlap.stage == Stage::Pinged) {
            overlap.stage = Stage::Live;
        }
    }

    /// Takes the next step of each overlap.
    pub(in crate::daemon) fn handle_tick(&mut self, cx: &mut Context, now: Millis) {
        for (&new, overlap) in &mut self.0 {
            if cx.sessions.is_closing(new) || cx.sessions.is_closing(overlap.old) {
                continue;
            }
            if overlap.stage == Stage::Live || now >= overlap.deadline {
                cx.sessions.close(overlap.old, None);
            } else if overlap.stage == Stage::Syncing && has_synced(cx, overlap.old, new) {
                let Some(ping) = cx.sessions.get_mut(new).and_then(|state| state.protocol.ping_now(now)) else {
                    continue;
                };
                cx.sessions.push(new, ping);
                cx.sessions.schedule(new);
                overlap.stage = Stage::Pinged;
            }
        }
    }

    /// Ends the overlap of a session that has ended. The other session stays, even if it is the old one.
    pub(super) fn forget_session(&mut self, id: SessionId) {
        self.0.retain(|new, overlap| *new != id && overlap.old != id);
    }
}

/// Whether the session `new` has synced every tenant that `old` carries.
fn has_synced(cx: &Context, old: SessionId, new: SessionId) -> bool {
    let peer = |id| cx.sessions.get(id).and_then(SessionState::peer);
    let (Some(old), Some(new)) = (peer(old), peer(new)) else { return false };
    let mut carried = old.streams.keys().filter(|tenant| cx.sessions.is_exchanging(old.link, **tenant));
    carried.all(|tenant| cx.gossip.is_synced_both_ways(new.link, *tenant))
}
