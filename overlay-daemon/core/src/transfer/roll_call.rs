//! Asks every daemon which of many objects it has, and knows when all have answered.
//!
//! It is the echo algorithm of `census`, for a list of names. A daemon passes on only the names that it lacks itself, and
//! answers with those that were found. A result is complete only if every daemon on the way had exactly its configured
//! peers, and none of them drained.

use std::collections::{BTreeMap, BTreeSet};

use super::context::Context;
use super::copies::Copies;
use super::events::StreamId;
use crate::identity::{Incarnation, TenantId};
use crate::object::{CensusId, Counted, ObjectName, ObjectRecord};
use crate::time::Millis;

/// A roll call ends as incomplete after this time.
const TIMEOUT_MS: u64 = 5_000;
/// The most roll calls at a time. Further ones of other daemons are answered as incomplete.
const MAX_OPEN: usize = 64;

/// A roll call that waits for answers.
#[derive(Debug)]
struct Open {
    /// The peer from which it came. None if this daemon began it.
    parent: Option<StreamId>,
    began_at: Millis,
    awaited: BTreeSet<StreamId>,
    missing: BTreeSet<ObjectName>,
    found: Vec<ObjectName>,
    state: Counted,
}

/// What a roll call has shown.
#[derive(Debug, Default)]
pub(super) struct Attendance {
    /// The objects of which some daemon has a whole copy.
    pub(super) found: BTreeSet<ObjectName>,
    /// Whether every daemon has answered.
    pub(super) is_complete: bool,
}

/// The roll calls that wait for answers, and the result of this daemon's own.
#[derive(Debug)]
pub(super) struct RollCalls {
    last: CensusId,
    open: BTreeMap<CensusId, Open>,
}

impl RollCalls {
    pub(super) fn new(daemon: Incarnation) -> Self {
        Self { last: CensusId { daemon, number: 0 }, open: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Begins a roll call for at most [`crate::object::MAX_CALLED`] objects.
    pub(super) fn begin(
        &mut self,
        cx: &mut Context,
        copies: &Copies,
        tenant: TenantId,
        names: Vec<ObjectName>,
    ) -> CensusId {
        self.last.number = self.last.number.wrapping_add(1);
        self.open.insert(self.last, pass_on(cx, copies, (tenant, None), self.last, names));
        self.last
    }

    /// Ends one of this daemon's own roll calls, unless it still waits for answers.
    pub(super) fn poll_result(&mut self, id: CensusId) -> Option<Attendance> {
        if self.open.get(&id).is_some_and(|open| !open.awaited.is_empty()) {
            return None;
        }
        let Some(open) = self.open.remove(&id) else { return Some(Attendance::default()) };
        Some(Attendance { found: open.found.into_iter().collect(), is_complete: open.state == Counted::All })
    }

    pub(super) fn handle_call(
        &mut self,
        cx: &mut Context,
        copies: &Copies,
        (tenant, link): (TenantId, StreamId),
        id: CensusId,
        names: Vec<ObjectName>,
    ) {
        if self.open.contains_key(&id) || id.daemon == self.last.daemon {
            cx.links.send(link, &ObjectRecord::Present(id, Counted::All, Vec::new()));
        } else if self.open.len() >= MAX_OPEN {
            cx.links.send(link, &ObjectRecord::Present(id, Counted::Some, Vec::new()));
        } else {
            self.open.insert(id, pass_on(cx, copies, (tenant, Some(link)), id, names));
            self.report(cx, id);
        }
    }

    pub(super) fn handle_answer(
        &mut self,
        cx: &mut Context,
        (link, id): (StreamId, CensusId),
        state: Counted,
        found: Vec<ObjectName>,
    ) {
        let Some(open) = self.open.get_mut(&id).filter(|open| open.awaited.contains(&link)) else { return };
        open.awaited.remove(&link);
        if state != Counted::All {
            open.state = Counted::Some;
        }
        for name in found {
            if open.missing.remove(&name) {
                open.found.push(name);
            }
        }
        self.report(cx, id);
    }

    /// Answers the parent once all peers have answered.
    fn report(&mut self, cx: &mut Context, id: CensusId) {
        let answered = self.open.get(&id).filter(|open| open.awaited.is_empty());
        if let Some(parent) = answered.and_then(|open| open.parent)
            && let Some(open) = self.open.remove(&id)
        {
            cx.links.send(parent, &ObjectRecord::Present(id, open.state, open.found));
        }
    }

    pub(super) fn remove_link(&mut self, cx: &mut Context, link: StreamId) {
        for id in self.open.keys().copied().collect::<Vec<_>>() {
            self.handle_answer(cx, (link, id), Counted::Some, Vec::new());
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.open.retain(|_, open| now.since(open.began_at) < TIMEOUT_MS);
    }
}

/// Looks for the objects here, and asks the other peers for the rest.
fn pass_on(
    cx: &mut Context,
    copies: &Copies,
    (tenant, parent): (TenantId, Option<StreamId>),
    id: CensusId,
    names: Vec<ObjectName>,
) -> Open {
    let (found, missing): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| copies.whole((tenant, *name)).is_some());
    let mut peers = cx.links.matching(|link| link.tenant == tenant && link.knows_leases);
    peers.retain(|link| Some(*link) != parent && !missing.is_empty());
    let call = ObjectRecord::RollCall(id, missing.clone());
    for link in &peers {
        cx.links.send(*link, &call);
    }
    Open {
        parent,
        began_at: cx.time.now,
        awaited: peers.into_iter().collect(),
        missing: missing.into_iter().collect(),
        found,
        state: if cx.is_settled(tenant) { Counted::All } else { Counted::Some },
    }
}
