//! After a daemon has failed, the objects of thousands of values may be in question, and a census for each would flood
//! the mesh. A *bulk census* asks every daemon about a whole list of objects at once.
//!
//! It uses the echo algorithm of `census`. A daemon passes on only the names that it lacks itself, and answers with
//! those that were found. A result is complete only if every daemon on the way had exactly its configured peers, and
//! none of them drained.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::object::{CensusId, Counted, ObjectName, ObjectRecord};
use overlay_protocol::time::Millis;

use crate::objects::context::Context;
use crate::objects::copies::Copies;
use crate::objects::model::events::StreamId;
use crate::objects::model::key::ObjectKey;

/// A bulk census ends as incomplete after this time.
const TIMEOUT_MS: u64 = 5_000;
/// While this many bulk censuses are open, further ones of other daemons are answered as incomplete.
const MAX_OPEN: usize = 64;

/// The objects that a bulk census asks about: at most [`overlay_protocol::object::MAX_BULK_NAMES`].
#[derive(Debug)]
pub(in crate::objects) struct ObjectList {
    pub(in crate::objects) tenant: TenantId,
    pub(in crate::objects) names: Vec<ObjectName>,
}

/// What a bulk census has shown.
#[derive(Debug, Default)]
pub(in crate::objects) struct BulkCensusResult {
    /// The objects of which some daemon has a whole copy.
    pub(in crate::objects) found: BTreeSet<ObjectName>,
    /// Whether every daemon has answered.
    pub(in crate::objects) is_complete: bool,
}

/// A bulk census that this daemon has begun or passed on.
#[derive(Debug)]
struct OpenBulkCensus {
    /// The peer from which it came. None if this daemon began it.
    parent: Option<StreamId>,
    began_at: Millis,
    /// The peers that have not answered.
    awaited: BTreeSet<StreamId>,
    missing: BTreeSet<ObjectName>,
    found: Vec<ObjectName>,
    /// Whether no daemon has been out of reach so far.
    is_complete: bool,
}

/// The bulk censuses that wait for answers, and the result of this daemon's own.
#[derive(Debug)]
pub(in crate::objects) struct BulkCensuses {
    /// The id of the last bulk census that this daemon began.
    last_id: CensusId,
    open: BTreeMap<CensusId, OpenBulkCensus>,
}

impl BulkCensuses {
    pub(in crate::objects) fn new(daemon: Incarnation) -> Self {
        Self { last_id: CensusId { daemon, number: 0 }, open: BTreeMap::new() }
    }

    pub(in crate::objects) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(in crate::objects) fn begin(&mut self, cx: &mut Context, copies: &Copies, objects: ObjectList) -> CensusId {
        self.last_id.number = self.last_id.number.wrapping_add(1);
        self.pass_on(cx, copies, self.last_id, None, objects);
        self.last_id
    }

    /// Ends one of this daemon's own bulk censuses, and returns its result. Returns None while it waits for answers.
    pub(in crate::objects) fn poll_result(&mut self, id: CensusId) -> Option<BulkCensusResult> {
        if self.open.get(&id).is_some_and(|census| !census.awaited.is_empty()) {
            return None;
        }
        let Some(census) = self.open.remove(&id) else {
            // It has timed out.
            return Some(BulkCensusResult::default());
        };
        Some(BulkCensusResult { found: census.found.into_iter().collect(), is_complete: census.is_complete })
    }

    /// A peer passes a bulk census on to this daemon.
    pub(in crate::objects) fn handle_question(
        &mut self,
        cx: &mut Context,
        copies: &Copies,
        stream: StreamId,
        id: CensusId,
        objects: ObjectList,
    ) {
        let is_repeated = self.open.contains_key(&id) || id.daemon == self.last_id.daemon;
        if is_repeated {
            cx.peer_streams.send(stream, &ObjectRecord::Present(id, Counted::All, Vec::new()));
        } else if self.open.len() >= MAX_OPEN {
            cx.peer_streams.send(stream, &ObjectRecord::Present(id, Counted::Some, Vec::new()));
        } else {
            self.pass_on(cx, copies, id, Some(stream), objects);
            self.report_to_parent(cx, id);
        }
    }

    /// Looks for the objects here, and asks all peers but the parent for the rest.
    fn pass_on(
        &mut self,
        cx: &mut Context,
        copies: &Copies,
        id: CensusId,
        parent: Option<StreamId>,
        objects: ObjectList,
    ) {
        let ObjectList { tenant, names } = objects;
        let is_here = |name: &ObjectName| copies.whole(ObjectKey { tenant, name: *name }).is_some();
        let (found, missing): (Vec<_>, Vec<_>) = names.into_iter().partition(is_here);
        let mut awaited = BTreeSet::new();
        if !missing.is_empty() {
            let record = ObjectRecord::BulkCensus(id, missing.clone());
            for stream in cx.peer_streams.matching(|stream| stream.tenant == tenant) {
                if Some(stream) != parent {
                    cx.peer_streams.send(stream, &record);
                    awaited.insert(stream);
                }
            }
        }
        let census = OpenBulkCensus {
            parent,
            began_at: cx.time.now,
            awaited,
            missing: missing.into_iter().collect(),
            found,
            is_complete: cx.is_settled(tenant),
        };
        self.open.insert(id, census);
    }

    pub(in crate::objects) fn handle_answer(
        &mut self,
        cx: &mut Context,
        stream: StreamId,
        id: CensusId,
        counted: Counted,
        found: Vec<ObjectName>,
    ) {
        let Some(census) = self.open.get_mut(&id).filter(|census| census.awaited.contains(&stream)) else { return };
        census.awaited.remove(&stream);
        if counted != Counted::All {
            census.is_complete = false;
        }
        for name in found {
            let was_missing = census.missing.remove(&name);
            if was_missing {
                census.found.push(name);
            }
        }
        self.report_to_parent(cx, id);
    }

    /// Answers the parent, if all other peers have answered.
    fn report_to_parent(&mut self, cx: &mut Context, id: CensusId) {
        let Some(census) = self.open.get_mut(&id).filter(|census| census.awaited.is_empty()) else { return };
        let Some(parent) = census.parent else { return };
        let counted = if census.is_complete { Counted::All } else { Counted::Some };
        let found = std::mem::take(&mut census.found);
        cx.peer_streams.send(parent, &ObjectRecord::Present(id, counted, found));
        self.open.remove(&id);
    }

    /// A peer stream has ended. The bulk censuses that wait for it are incomplete.
    pub(in crate::objects) fn remove_peer_stream(&mut self, cx: &mut Context, stream: StreamId) {
        let ids: Vec<CensusId> = self.open.keys().copied().collect();
        for id in ids {
            self.handle_answer(cx, stream, id, Counted::Some, Vec::new());
        }
    }

    pub(in crate::objects) fn expire(&mut self, now: Millis) {
        self.open.retain(|_, census| now.since(census.began_at) < TIMEOUT_MS);
    }
}
