//! One step of a protocol often touches several parts of the engine. A `get`, for example, searches, adds a copy and
//! sends records. So the protocols, such as `receive`, `keepers` and `client`, are functions over this shared state.

use overlay_protocol::object::{ObjectRecord, Offer, Subject};

use super::context::{Context, MAX_SKEW_MS};
use super::copies::Copies;
use super::copies::role::Role;
use super::discovery::bulk_census::BulkCensuses;
use super::discovery::census::{Censuses, OwnAnswer, Question};
use super::discovery::search::Search;
use super::model::events::StreamId;
use super::model::key::ObjectKey;
use super::pass_through::PassThroughs;

#[derive(Debug)]
pub(super) struct State {
    pub(super) cx: Context,
    pub(super) copies: Copies,
    pub(super) search: Search,
    pub(super) censuses: Censuses,
    pub(super) bulk_censuses: BulkCensuses,
    pub(super) pass_throughs: PassThroughs,
}

impl State {
    /// The nearest whole copy that is known, here or elsewhere.
    pub(super) fn offer(&self, key: ObjectKey) -> Option<Offer> {
        self.search.offer(&self.cx, &self.copies, key)
    }

    /// Removes an object from the mesh, unless it was put after `at_ms` or a value uses it. `from` is the peer that has
    /// passed the removal on, and None if a client asks for it.
    pub(super) fn remove_everywhere(&mut self, key: ObjectKey, at_ms: u64, from: Option<StreamId>) {
        let Self { cx, copies, search, .. } = self;
        if at_ms > cx.time.unix_ms + MAX_SKEW_MS {
            return;
        }
        let is_new = cx.removals.insert(key, at_ms);
        if is_new {
            search.forget(key);
            cx.peer_streams.broadcast_except(key.tenant, from, &ObjectRecord::Remove(key.name, at_ms));
        }
        let Some(copy) = copies.get_mut(key).filter(|copy| copy.description.put_at_ms <= at_ms) else { return };
        let is_awaited = copy.role.is_keeper() && copy.description.has_open_claim(cx.time.unix_ms);
        if cx.named.contains(key) || is_awaited {
            // The daemon that accepted the removal lacked the value, as behind a cut. The value counts as a later put.
            copy.description.put_at_ms = at_ms + 1;
            copies.save(cx, key);
        } else {
            copies.remove(cx, key);
        }
    }

    /// Answers the question of a census for this daemon. An extension or a claim first lengthens the object's lifetime.
    pub(super) fn answer_census(&mut self, question: Question) -> OwnAnswer {
        let is_counted = match question.subject {
            Subject::Copy => self.copies.whole(question.key).is_some(),
            Subject::Keeper | Subject::NearbyKeeper => self.keeps_accepted_copy(question.key),
            Subject::Extension(_) | Subject::Claim(_) => {
                let is_lengthened = self.lengthen(question);
                is_lengthened && self.keeps_accepted_copy(question.key)
            }
            Subject::Superseded => false,
        };
        if is_counted { OwnAnswer::Yes } else { OwnAnswer::No }
    }

    fn keeps_accepted_copy(&self, key: ObjectKey) -> bool {
        self.copies.whole(key).is_some_and(|copy| copy.role.is_keeper() && !copy.is_provisional)
    }

    /// Lengthens the lifetime of an object. Returns false if the new one is impossible, or cannot be saved.
    fn lengthen(&mut self, Question { key, subject }: Question) -> bool {
        let Self { cx, copies, search, .. } = self;
        if !subject.expiry_ms().is_some_and(|at_ms| cx.is_possible_expiry(at_ms)) {
            return false;
        }
        search.lengthen(key, subject);
        if let Some(copy) = copies.get_mut(key) {
            // If the object was stored for a value and no value names it now, its keepers may have evicted it. A cached
            // copy may then be the last one, so it has to stay until a keeper check has found a keeper.
            let was_for_former_value = copy.description.lease.is_some() && !cx.named.contains(key);
            if copy.role == Role::Cached && was_for_former_value {
                copy.role = Role::AwaitsKeeperCheck;
            }
            copy.description.lengthen(subject);
        }
        copies.save(cx, key)
    }
}
