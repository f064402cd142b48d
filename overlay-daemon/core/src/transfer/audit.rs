//! Finds out whether the keepers of a cache still exist: after a link has ended, after a start, and before the cache
//! expires. If none answers, this daemon becomes a keeper, since it may have the last copy.

use std::collections::BTreeMap;

use super::events::Key;
use super::parts::Parts;
use super::role::{Keeping, LISTEN_MS};
use crate::object::{CensusId, Counted, Subject};

/// How many caches are audited at a time. The others wait.
const MAX_AUDITS: usize = 32;

/// The census that each audit waits for. It asks the peers first, and then the whole mesh.
#[derive(Debug, Default)]
pub(super) struct Audits(BTreeMap<Key, (CensusId, Subject)>);

impl Audits {
    /// A link has ended, so answers from before say nothing.
    pub(super) fn restart(&mut self, parts: &mut Parts) {
        self.0.clear();
        let caches = parts.copies.values_mut().filter(|copy| copy.keeping == Keeping::No);
        caches.for_each(|copy| copy.keeping = Keeping::Unsure);
    }

    pub(super) fn advance(&mut self, parts: &mut Parts) {
        self.0.retain(|key, audit| advance(parts, *key, audit));
        let Parts { cx, copies, censuses, .. } = parts;
        // A daemon without any link holds its caches until it has one.
        let is_due = |key: Key| !cx.is_draining && !self.0.contains_key(&key) && !cx.links.is_cut_off(key.0);
        let due = copies.matching(|key, copy| copy.keeping == Keeping::Unsure && copy.is_whole() && is_due(key));
        for key in due.into_iter().take(MAX_AUDITS - self.0.len()) {
            self.0.insert(key, (censuses.begin(cx, (key, Subject::NearbyKeeper), false), Subject::NearbyKeeper));
        }
    }
}

/// Returns whether the audit goes on.
fn advance(parts: &mut Parts, key: Key, (census, subject): &mut (CensusId, Subject)) -> bool {
    let Parts { cx, copies, search, censuses, .. } = parts;
    let Some(copy) = copies.get_mut(key).filter(|copy| copy.keeping == Keeping::Unsure) else { return false };
    let tally = censuses.tally(*census);
    censuses.end(*census);
    if tally.found > 0 {
        (copy.keeping, copy.audited_at) = (Keeping::No, Some(cx.time.now));
    } else if tally.state == Counted::Pending {
        return true;
    } else if *subject == Subject::NearbyKeeper {
        (*census, *subject) = (censuses.begin(cx, (key, Subject::Keeper), false), Subject::Keeper);
        return true;
    } else {
        copy.keeping = Keeping::alone_until(cx.time.now.after(LISTEN_MS));
        copies.save(cx, key);
        search.ask(cx, key, 0);
    }
    false
}
