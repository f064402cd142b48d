//! Asks every daemon about an object, and knows when all have answered.
//!
//! This is the echo algorithm (Chang, 1982). A daemon passes a census on to its other peers when it first hears of it,
//! and answers once all of them have. One that hears of it again answers at once, and counts nothing. A result is
//! complete only if every daemon on the way had a link to each of its configured peers.

use std::collections::{BTreeMap, BTreeSet};

use super::context::Context;
use super::events::{Key, StreamId};
use crate::identity::Incarnation;
use crate::object::{CensusId, Counted, ObjectRecord, Subject, Tally};
use crate::time::Millis;

/// A census ends as incomplete after this time. Daemons of version 0.2 never answer one.
const TIMEOUT_MS: u64 = 5_000;
/// The most censuses of other daemons at a time. Further ones are answered as incomplete.
const MAX_RELAYED: usize = 1_024;

/// A census that waits for answers.
#[derive(Debug)]
struct Open {
    /// The peer from which it came. None if this daemon began it.
    parent: Option<StreamId>,
    began_at: Millis,
    awaited: BTreeSet<StreamId>,
    is_complete: bool,
    found: u8,
    /// How many the parent was told of.
    told: u8,
}

impl Open {
    fn tally(&self) -> Tally {
        let state = match (self.awaited.is_empty(), self.is_complete) {
            (false, _) => Counted::Pending,
            (true, false) => Counted::Some,
            (true, true) => Counted::All,
        };
        Tally { found: self.found, state }
    }
}

/// The censuses that wait for answers, and the results of this daemon's own.
#[derive(Debug)]
pub(super) struct Censuses {
    last: CensusId,
    open: BTreeMap<CensusId, Open>,
}

impl Censuses {
    pub(super) fn new(daemon: Incarnation) -> Self {
        Self { last: CensusId { daemon, number: 0 }, open: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn knows(&self, id: CensusId) -> bool {
        self.open.contains_key(&id)
    }

    /// Begins a census. `is_here` says whether this daemon counts itself.
    pub(super) fn begin(&mut self, cx: &mut Context, (key, subject): (Key, Subject), is_here: bool) -> CensusId {
        self.last.number = self.last.number.wrapping_add(1);
        self.pass_on(cx, self.last, None, (key, subject), is_here);
        self.last
    }

    /// What one of this daemon's own censuses has found so far.
    pub(super) fn tally(&self, id: CensusId) -> Tally {
        self.open.get(&id).map_or(Tally { found: 0, state: Counted::Some }, Open::tally)
    }

    /// Frees one of this daemon's own censuses. One that is still under way stays, so that it is not counted again.
    pub(super) fn end(&mut self, id: CensusId) {
        if self.tally(id).state != Counted::Pending {
            self.open.remove(&id);
        }
    }

    pub(super) fn handle_census(
        &mut self,
        cx: &mut Context,
        (link, id): (StreamId, CensusId),
        (key, subject): (Key, Subject),
        is_here: bool,
    ) {
        let ends_here = subject == Subject::NearbyKeeper || is_here && subject.expiry_ms().is_none();
        let tally = if self.knows(id) || id.daemon == self.last.daemon {
            Tally { found: 0, state: Counted::All }
        } else if ends_here {
            Tally { found: is_here.into(), state: Counted::All }
        } else if self.open.len() >= MAX_RELAYED {
            Tally { found: 0, state: Counted::Some }
        } else {
            self.pass_on(cx, id, Some(link), (key, subject), is_here);
            return self.report(cx, id);
        };
        cx.links.send(link, &ObjectRecord::Tally(id, tally));
    }

    fn pass_on(&mut self, cx: &mut Context, id: CensusId, parent: Option<StreamId>, of: (Key, Subject), is_here: bool) {
        let ((tenant, name), subject) = of;
        let links = cx.links.matching(|link| link.tenant == tenant).into_iter();
        let awaited = links.filter(|link| Some(*link) != parent).collect();
        cx.links.broadcast(tenant, parent, &ObjectRecord::Census(id, name, subject));
        let is_complete = cx.links.reaches_all_peers(tenant);
        let found = is_here.into();
        self.open.insert(id, Open { parent, began_at: cx.time.now, awaited, is_complete, found, told: 0 });
    }

    pub(super) fn handle_tally(&mut self, cx: &mut Context, link: StreamId, id: CensusId, tally: Tally) {
        let Some(open) = self.open.get_mut(&id).filter(|open| open.awaited.contains(&link)) else { return };
        open.found = open.found.saturating_add(tally.found).min(Tally::ENOUGH);
        if tally.state != Counted::Pending {
            open.awaited.remove(&link);
            open.is_complete &= tally.state == Counted::All;
        }
        self.report(cx, id);
    }

    /// Tells the parent what is new. Once all peers have answered, none of them sends this census any more.
    fn report(&mut self, cx: &mut Context, id: CensusId) {
        let Some((open, parent)) = self.open.get_mut(&id).and_then(|open| open.parent.map(|link| (open, link))) else {
            return;
        };
        let tally = Tally { found: open.found - std::mem::replace(&mut open.told, open.found), ..open.tally() };
        if tally.found > 0 || tally.state != Counted::Pending {
            cx.links.send(parent, &ObjectRecord::Tally(id, tally));
        }
        if tally.state != Counted::Pending {
            self.open.remove(&id);
        }
    }

    pub(super) fn remove_link(&mut self, cx: &mut Context, link: StreamId) {
        for id in self.open.keys().copied().collect::<Vec<_>>() {
            self.handle_tally(cx, link, id, Tally { found: 0, state: Counted::Some });
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.open.retain(|_, open| now.since(open.began_at) < TIMEOUT_MS);
    }
}
