//! The parts of the engine that the protocols in `receive`, `keepers` and `clients` work on. Each owns its state.

use super::census::Censuses;
use super::context::{Context, MAX_SKEW_MS};
use super::copies::Copies;
use super::events::{Key, StreamId};
use super::passage::Passages;
use super::role::Keeping;
use super::roll_call::RollCalls;
use super::search::Search;
use crate::object::{ObjectRecord, Offer, Subject};

#[derive(Debug)]
pub(super) struct Parts {
    pub(super) cx: Context,
    pub(super) copies: Copies,
    pub(super) search: Search,
    pub(super) censuses: Censuses,
    pub(super) roll_calls: RollCalls,
    pub(super) passages: Passages,
}

impl Parts {
    /// The nearest whole copy that is known, here or elsewhere.
    pub(super) fn offer(&self, key: Key) -> Option<Offer> {
        self.search.offer(&self.cx, &self.copies, key)
    }

    /// Drops an object that was put until `at_ms`, and tells the other peers.
    pub(super) fn remove(&mut self, from: Option<StreamId>, key: Key, at_ms: u64) {
        let Self { cx, copies, search, .. } = self;
        if at_ms > cx.time.unix_ms + MAX_SKEW_MS {
            return;
        }
        if cx.removals.insert(key, at_ms) {
            search.forget(key);
            cx.links.broadcast(key.0, from, &ObjectRecord::Remove(key.1, at_ms));
        }
        if copies.get(key).is_some_and(|copy| copy.description.put_at_ms <= at_ms) {
            copies.remove(cx, key);
        }
    }

    /// Does what a census asks for. Returns whether it counts this daemon.
    pub(super) fn take_part(&mut self, key: Key, subject: Subject) -> bool {
        let Self { cx, copies, search, .. } = self;
        if subject == Subject::Superseded {
            return false;
        }
        if let Some(at_ms) = subject.expiry_ms() {
            if !cx.is_possible_expiry(at_ms) {
                return false;
            }
            search.lengthen(key, subject);
            if let Some(copy) = copies.get_mut(key) {
                // The keepers of a value's former object may have made way, so this cache may have to become one.
                if copy.keeping == Keeping::No && copy.description.lease.is_some() && !cx.names.contains(key) {
                    copy.keeping = Keeping::Unsure;
                }
                copy.description.lengthen(subject);
            }
            if !copies.save(cx, key) {
                return false;
            }
        }
        copies.whole(key).is_some_and(|it| subject == Subject::Copy || it.keeping.is_keeper() && !it.is_provisional)
    }
}
