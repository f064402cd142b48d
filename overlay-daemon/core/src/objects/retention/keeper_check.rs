//! Both keepers of an object may fail together, and a cached copy is then the last one. So a daemon checks that a cached
//! object still has a keeper: after a peer stream has ended, after the daemon's start, and before the copy expires. A
//! census asks the peers, and then the whole mesh. If it finds no keeper, this daemon becomes one.

use std::collections::BTreeMap;

use overlay_protocol::object::{CensusId, Counted, Subject};

use crate::objects::copies::role::{OFFER_WAIT_MS, Role};
use crate::objects::discovery::census::{OwnAnswer, Question};
use crate::objects::discovery::search::PEERS_ONLY;
use crate::objects::model::key::ObjectKey;
use crate::objects::state::State;

/// How many objects are checked at a time. The others wait.
const MAX_CHECKS: usize = 32;

/// The census that a keeper check waits for.
#[derive(Clone, Copy, Debug)]
struct KeeperCheck {
    census: CensusId,
    subject: Subject,
}

impl KeeperCheck {
    fn begin(state: &mut State, key: ObjectKey, subject: Subject) -> Self {
        let census = state.censuses.begin(&mut state.cx, Question { key, subject }, OwnAnswer::No);
        Self { census, subject }
    }

    /// Acts on what the census has found. Returns how the keeper check goes on, or None if it is over.
    fn advance(self, state: &mut State, key: ObjectKey) -> Option<Self> {
        let copy = state.copies.get_mut(key).filter(|copy| copy.role == Role::AwaitsKeeperCheck)?;
        let now = state.cx.time.now;
        let keepers = state.censuses.poll_result(self.census);
        if keepers.found > 0 {
            copy.role = Role::Cached;
            copy.keeper_seen_at = Some(now);
            return None;
        }
        if keepers.state == Counted::Pending {
            return Some(self);
        }
        if self.subject == Subject::NearbyKeeper {
            return Some(Self::begin(state, key, Subject::Keeper));
        }
        copy.role = Role::lone_keeper(now.after(OFFER_WAIT_MS));
        state.copies.save(&mut state.cx, key);
        state.search.ask(&mut state.cx, key, PEERS_ONLY);
        None
    }
}

/// The keeper checks that are under way.
#[derive(Debug, Default)]
pub(in crate::objects) struct KeeperChecks {
    running: BTreeMap<ObjectKey, KeeperCheck>,
}

impl KeeperChecks {
    /// Checks all cached objects again. A peer stream has ended, so a keeper that has answered before may be gone.
    pub(in crate::objects) fn restart(&mut self, state: &mut State) {
        self.running.clear();
        for (_, copy) in state.copies.iter_mut() {
            if copy.role == Role::Cached {
                copy.role = Role::AwaitsKeeperCheck;
            }
        }
    }

    pub(in crate::objects) fn advance(&mut self, state: &mut State) {
        for (key, check) in std::mem::take(&mut self.running) {
            if let Some(check) = check.advance(state, key) {
                self.running.insert(key, check);
            }
        }
        if !state.cx.is_draining {
            self.begin_due_checks(state);
        }
    }

    fn begin_due_checks(&mut self, state: &mut State) {
        let due = state.copies.matching(|key, copy| {
            let is_waiting =
                copy.role == Role::AwaitsKeeperCheck && copy.is_whole() && !self.running.contains_key(&key);
            // A daemon that is cut off would find no keeper, so it holds its copies until it has a peer stream again.
            is_waiting && !state.cx.peer_streams.is_cut_off(key.tenant)
        });
        let free_slots = MAX_CHECKS - self.running.len();
        for key in due.into_iter().take(free_slots) {
            let check = KeeperCheck::begin(state, key, Subject::NearbyKeeper);
            self.running.insert(key, check);
        }
    }
}
