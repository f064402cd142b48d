//! A search can find an object, but its silence never proves that there is none. A *census* can: it puts a question
//! about one object to every daemon, counts those that say yes, and knows when all have answered.
//!
//! This is the echo algorithm (Chang, 1982). A daemon that hears of a census for the first time passes it on to its
//! other peers, and answers the sender, its *parent*, once all of them have answered. A daemon that hears of it again
//! answers at once, and counts nothing. A result is complete only if every daemon on the way had a peer stream to each
//! of its configured peers.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::identity::Incarnation;
use overlay_protocol::object::{CensusId, Counted, ObjectRecord, Subject, Tally};
use overlay_protocol::time::Millis;

use crate::objects::context::Context;
use crate::objects::model::events::StreamId;
use crate::objects::model::key::ObjectKey;

/// A census ends as incomplete after this time. A peer that has died never answers.
const TIMEOUT_MS: u64 = 5_000;
/// While this many censuses are open, further ones of other daemons are answered as incomplete.
const MAX_OPEN: usize = 1_024;

/// The result for a part of the mesh that could not be asked.
const INCOMPLETE: Tally = Tally { found: 0, state: Counted::Some };

/// What a census asks.
#[derive(Clone, Copy, Debug)]
pub(in crate::objects) struct Question {
    pub(in crate::objects) key: ObjectKey,
    pub(in crate::objects) subject: Subject,
}

/// Whether a census counts this daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::objects) enum OwnAnswer {
    Yes,
    No,
}

impl OwnAnswer {
    fn count(self) -> u8 {
        u8::from(self == Self::Yes)
    }
}

/// A census that this daemon has begun or passed on.
#[derive(Debug)]
struct OpenCensus {
    /// The peer from which it came. None if this daemon began it.
    parent: Option<StreamId>,
    began_at: Millis,
    /// The peers that have not given their last answer.
    awaited: BTreeSet<StreamId>,
    /// Whether no daemon has been out of reach so far.
    is_complete: bool,
    /// How many daemons have said yes.
    found: u8,
    /// How many of these the parent has been told of.
    reported: u8,
}

impl OpenCensus {
    fn state(&self) -> Counted {
        if !self.awaited.is_empty() {
            Counted::Pending
        } else if self.is_complete {
            Counted::All
        } else {
            Counted::Some
        }
    }
}

/// The censuses that wait for answers, and the results of this daemon's own.
#[derive(Debug)]
pub(in crate::objects) struct Censuses {
    /// The id of the last census that this daemon began.
    last_id: CensusId,
    open: BTreeMap<CensusId, OpenCensus>,
}

impl Censuses {
    pub(in crate::objects) fn new(daemon: Incarnation) -> Self {
        Self { last_id: CensusId { daemon, number: 0 }, open: BTreeMap::new() }
    }

    pub(in crate::objects) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(in crate::objects) fn is_open(&self, id: CensusId) -> bool {
        self.open.contains_key(&id)
    }

    pub(in crate::objects) fn begin(
        &mut self,
        cx: &mut Context,
        question: Question,
        own_answer: OwnAnswer,
    ) -> CensusId {
        self.last_id.number = self.last_id.number.wrapping_add(1);
        self.pass_on(cx, self.last_id, None, question, own_answer);
        self.last_id
    }

    /// What one of this daemon's own censuses has found so far. Once that is final, the census is forgotten.
    ///
    /// A caller may stop polling earlier. The census then stays until its timeout, so that it is not counted again.
    pub(in crate::objects) fn poll_result(&mut self, id: CensusId) -> Tally {
        let Some(census) = self.open.get(&id) else { return INCOMPLETE };
        let result = Tally { found: census.found, state: census.state() };
        if result.state != Counted::Pending {
            self.open.remove(&id);
        }
        result
    }

    /// A peer passes a census on to this daemon.
    pub(in crate::objects) fn handle_census(
        &mut self,
        cx: &mut Context,
        stream: StreamId,
        id: CensusId,
        question: Question,
        own_answer: OwnAnswer,
    ) {
        let is_repeated = self.is_open(id) || id.daemon == self.last_id.daemon;
        // One yes settles whether something exists. A census that lengthens a lifetime must reach every copy.
        let is_settled = own_answer == OwnAnswer::Yes && question.subject.expiry_ms().is_none();
        let ends_here = is_settled || question.subject == Subject::NearbyKeeper;
        let answer = if is_repeated {
            Tally { found: 0, state: Counted::All }
        } else if ends_here {
            Tally { found: own_answer.count(), state: Counted::All }
        } else if self.open.len() >= MAX_OPEN {
            INCOMPLETE
        } else {
            self.pass_on(cx, id, Some(stream), question, own_answer);
            self.report_to_parent(cx, id);
            return;
        };
        cx.peer_streams.send(stream, &ObjectRecord::Tally(id, answer));
    }

    /// Sends a census to all peers but its parent, and waits for their answers.
    fn pass_on(
        &mut self,
        cx: &mut Context,
        id: CensusId,
        parent: Option<StreamId>,
        question: Question,
        own_answer: OwnAnswer,
    ) {
        let tenant = question.key.tenant;
        cx.peer_streams.broadcast_except(
            tenant,
            parent,
            &ObjectRecord::Census(id, question.key.name, question.subject),
        );
        let peer_streams = cx.peer_streams.matching(|stream| stream.tenant == tenant);
        let census = OpenCensus {
            parent,
            began_at: cx.time.now,
            awaited: peer_streams.into_iter().filter(|stream| Some(*stream) != parent).collect(),
            is_complete: cx.peer_streams.reaches_all_peers(tenant),
            found: own_answer.count(),
            reported: 0,
        };
        self.open.insert(id, census);
    }

    /// A peer answers a census. More answers follow while its state is pending.
    pub(in crate::objects) fn handle_answer(
        &mut self,
        cx: &mut Context,
        stream: StreamId,
        id: CensusId,
        answer: Tally,
    ) {
        let Some(census) = self.open.get_mut(&id).filter(|census| census.awaited.contains(&stream)) else { return };
        census.found = census.found.saturating_add(answer.found).min(Tally::ENOUGH);
        if answer.state != Counted::Pending {
            census.awaited.remove(&stream);
        }
        if answer.state == Counted::Some {
            census.is_complete = false;
        }
        self.report_to_parent(cx, id);
    }

    /// Tells the parent what is new, if anything is.
    fn report_to_parent(&mut self, cx: &mut Context, id: CensusId) {
        let Some(census) = self.open.get_mut(&id) else { return };
        let Some(parent) = census.parent else { return };
        let news = Tally { found: census.found - census.reported, state: census.state() };
        census.reported = census.found;
        let is_final = news.state != Counted::Pending;
        if news.found > 0 || is_final {
            cx.peer_streams.send(parent, &ObjectRecord::Tally(id, news));
        }
        if is_final {
            // All peers have answered, so none of them will send this census again.
            self.open.remove(&id);
        }
    }

    /// A peer stream has ended. The censuses that wait for it are incomplete.
    pub(in crate::objects) fn remove_peer_stream(&mut self, cx: &mut Context, stream: StreamId) {
        let ids: Vec<CensusId> = self.open.keys().copied().collect();
        for id in ids {
            self.handle_answer(cx, stream, id, INCOMPLETE);
        }
    }

    pub(in crate::objects) fn expire(&mut self, now: Millis) {
        self.open.retain(|_, census| now.since(census.began_at) < TIMEOUT_MS);
    }
}
