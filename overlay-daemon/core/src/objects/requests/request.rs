//! A client's request cannot be answered at once, since it waits for other daemons. So the stream of each request is a
//! small state machine, which the engine advances after every batch of events.
//!
//! | Request | Stages |
//! | --- | --- |
//! | put, upload | `Uploading`, then `Replicating` |
//! | get | `Searching`, then `Reading` |
//! | has, remove | `Searching` |
//! | extend, claim | `Searching`, then `Extending` |

use std::collections::VecDeque;
use std::ops::Range;

use overlay_protocol::identity::TenantId;
use overlay_protocol::object::{CensusId, Counted, Description, ObjectRecord, Offer, Subject, Tally, WINDOW_PIECES};
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::{ErrorReason, Status};
use overlay_protocol::time::Millis;

use super::lookup::{Access, Lookup, LookupResult, NO_PEER, unavailable};
use super::upload::{Lifetime, Upload};
use crate::objects::context::STOPPING;
use crate::objects::discovery::census::Question;
use crate::objects::model::events::StreamId;
use crate::objects::model::key::ObjectKey;
use crate::objects::pass_through::Requester;
use crate::objects::retention::keepers::{self, MAX_ROUNDS};
use crate::objects::retention::leases;
use crate::objects::state::State;
use crate::objects::transfer::receive::{self, ABANDONED_MS};
use crate::routine::NO_SUCH_OBJECT;

/// A client that has neither sent nor read a piece for this long loses its stream, and the space that it holds.
const IDLE_MS: u64 = 60_000;
/// A piece that is this far ahead of a fetch is not waited for, but passed through.
const FAR_AHEAD_PIECES: u32 = 2 * WINDOW_PIECES;
/// An upload gets new credit after this many pieces.
const CREDIT_EVERY_PIECES: u32 = WINDOW_PIECES / 4;

const OUT_OF_REACH: Rejection =
    unavailable("the value's content is out of reach: the daemons that keep it are missing or cut off");
const KEEPERS_OUT_OF_REACH: Rejection =
    unavailable("no daemon within reach has the object, but both of its keepers may be missing or cut off");
const NO_KEEPER: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "no peer has room for the second copy of the object. Remove others that no value uses, wait until they expire, \
     or raise storage.size or cache.memory",
    5_000,
)
.because(ErrorReason::NoRoom);
const NO_KEEPER_FOR_VALUE: Rejection = Rejection {
    message: "no peer has room for the second copy of the object. A value keeps its old version until the new one is \
              stored, so both versions must fit. Raise storage.size or cache.memory, delete values, or remove objects \
              that no value uses",
    ..NO_KEEPER
};
const NOT_EXTENDED: Rejection =
    unavailable("the new lifetime is not confirmed: a keeper is missing, or its volume is full");
/// It names no key, since the client may have no permission to read that.
const USED_BY_VALUE: Rejection =
    Rejection::new(Status::Conflict, "a value uses this object: set or delete its key first");
const CLAIMED_FOR_VALUE: Rejection = unavailable(
    "a value with this content is being written or deleted. If its writer has given up, that ends within 15 minutes",
);
const DROPPED: Rejection = unavailable("the object has expired or was removed meanwhile, or its transfer has failed");
const ILLEGAL: Rejection = Rejection::new(Status::BadRequest, "this record is not legal on this stream now");
const IDLE: Rejection = unavailable("the client was idle for a minute");

/// What a client wants of an object, once it is found.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    Get,
    Has,
    Remove,
    /// The object is to live for at least this long from now.
    Extend {
        ttl_ms: u64,
    },
    /// The object is to be kept for a value.
    Claim,
}

impl Goal {
    fn access(self) -> Access {
        match self {
            Self::Get | Self::Has => Access::Read,
            Self::Remove | Self::Extend { .. } | Self::Claim => Access::Change,
        }
    }
}

#[derive(Debug)]
pub(super) enum Stage {
    Searching {
        lookup: Lookup,
        goal: Goal,
    },
    /// The client waits for the `requested` pieces, in their order.
    Reading {
        description: Box<Description>,
        requested: VecDeque<u32>,
    },
    Uploading(Box<Upload>),
    /// The uploaded object waits for its second keeper.
    Replicating {
        key: ObjectKey,
        lifetime: Lifetime,
    },
    /// The client gets the offer once the census has shown that the keepers have the new lifetime.
    Extending {
        census: CensusId,
        offer: Box<Offer>,
    },
}

/// The state of a request after a step that did not refuse it.
pub(super) enum StepOutcome {
    Pending,
    /// The stream ends with this offer.
    Finished(Box<Offer>),
}

pub(super) type Step = Result<StepOutcome, Refusal>;

/// The stream of one request.
#[derive(Debug)]
pub(super) struct Request {
    id: StreamId,
    tenant: TenantId,
    stage: Stage,
    /// When it was opened, or a piece last moved.
    active_at: Millis,
}

impl Request {
    pub(super) fn new(id: StreamId, tenant: TenantId, stage: Stage, now: Millis) -> Self {
        Self { id, tenant, stage, active_at: now }
    }

    fn key_of(&self, description: &Description) -> ObjectKey {
        ObjectKey { tenant: self.tenant, name: description.layout.name }
    }

    /// The object that must not be evicted while this stream is open.
    pub(super) fn pinned_key(&self) -> Option<ObjectKey> {
        match &self.stage {
            Stage::Reading { description, .. } => Some(self.key_of(description)),
            Stage::Replicating { key, .. } => Some(*key),
            Stage::Searching { .. } | Stage::Uploading(_) | Stage::Extending { .. } => None,
        }
    }

    /// Handles a record from the client. None stands for one that could not be decoded.
    pub(super) fn handle_record(&mut self, state: &mut State, record: Option<ObjectRecord>) -> Step {
        self.active_at = state.cx.time.now;
        match (&mut self.stage, record) {
            (Stage::Uploading(upload), Some(ObjectRecord::Data(bytes))) => {
                let index = upload.push(state, &bytes)?;
                let received = index + 1;
                if received.is_multiple_of(CREDIT_EVERY_PIECES) {
                    state.cx.peer_streams.send(self.id, &ObjectRecord::Credit(received + WINDOW_PIECES));
                }
            }
            (Stage::Uploading(upload), Some(ObjectRecord::Done(name))) => {
                let key = ObjectKey { tenant: self.tenant, name };
                upload.finish(state, key)?;
                state.copies.pin(key);
                keepers::handle_put(state, key);
                self.stage = Stage::Replicating { key, lifetime: upload.lifetime() };
            }
            (Stage::Reading { description, requested }, Some(ObjectRecord::Read(name, ranges)))
                if name == description.layout.name =>
            {
                add_requests(requested, ranges, description.layout.pieces())?;
            }
            _ => return Err(ILLEGAL.into()),
        }
        Ok(StepOutcome::Pending)
    }

    /// Takes a piece that passes through, if it is the next one that this client waits for. The piece is not stored, so
    /// a client that needs others first has it passed through again later.
    pub(super) fn handle_passing_piece(&mut self, state: &mut State, key: ObjectKey, index: u32, piece: &ObjectRecord) {
        if self.pinned_key() != Some(key) {
            return;
        }
        let Stage::Reading { requested, .. } = &mut self.stage else { return };
        if requested.front() == Some(&index) {
            requested.pop_front();
            state.cx.peer_streams.send(self.id, piece);
            self.active_at = state.cx.time.now;
        }
    }

    /// Goes on with the request as far as that is possible now.
    pub(super) fn advance(&mut self, state: &mut State) -> Step {
        let is_idle = state.cx.time.now.since(self.active_at) >= IDLE_MS;
        match &mut self.stage {
            Stage::Searching { lookup, goal } => {
                let goal = *goal;
                if matches!(goal, Goal::Remove) && state.cx.named.contains(lookup.key) {
                    return Err(USED_BY_VALUE.into());
                }
                match lookup.advance(state, goal.access())? {
                    LookupResult::Pending => Ok(StepOutcome::Pending),
                    LookupResult::Found(offer) => self.handle_found(state, goal, offer),
                    // A value names the object, so it probably exists at a daemon that is out of reach.
                    LookupResult::NotWithinReach
                        if goal.access() == Access::Read && state.cx.named.contains(lookup.key) =>
                    {
                        Err(OUT_OF_REACH.into())
                    }
                    // While only one daemon is out of reach, the other keeper would have offered the object.
                    LookupResult::NotWithinReach if goal.access() == Access::Read && lookup.has_met_partition => {
                        Err(KEEPERS_OUT_OF_REACH.into())
                    }
                    LookupResult::Absent | LookupResult::NotWithinReach => {
                        if matches!(goal, Goal::Remove) {
                            remove_unseen(state, lookup);
                        }
                        Err(NO_SUCH_OBJECT.into())
                    }
                }
            }
            Stage::Replicating { key, lifetime } => poll_replication(state, *key, *lifetime),
            Stage::Extending { census, offer } => poll_extension(state, *census, offer),
            Stage::Reading { .. } if state.cx.is_draining => Err(STOPPING.into()),
            Stage::Reading { requested, .. } if !requested.is_empty() => self.send_pieces(state),
            Stage::Reading { .. } | Stage::Uploading(_) if is_idle => Err(IDLE.into()),
            Stage::Reading { .. } | Stage::Uploading(_) => Ok(StepOutcome::Pending),
        }
    }

    fn handle_found(&mut self, state: &mut State, goal: Goal, offer: Box<Offer>) -> Step {
        let key = self.key_of(&offer.description);
        let now_ms = state.cx.time.unix_ms;
        match goal {
            Goal::Has => return Ok(StepOutcome::Finished(offer)),
            Goal::Remove => {
                // Only keepers follow a claim. The lease of a cached copy may be outdated.
                if offer.is_keeper && offer.description.has_open_claim(now_ms) {
                    return Err(CLAIMED_FOR_VALUE.into());
                }
                // The put may have been stamped by a clock that is ahead of this one.
                let at_ms = now_ms.max(offer.description.put_at_ms);
                state.remove_everywhere(key, at_ms, None);
                return Ok(StepOutcome::Finished(offer));
            }
            Goal::Get => self.begin_reading(state, key, *offer),
            Goal::Extend { ttl_ms } => {
                let until_ms = offer.description.promised_until_ms().max(now_ms + ttl_ms);
                self.begin_extending(state, Question { key, subject: Subject::Extension(until_ms) }, offer);
            }
            Goal::Claim => self.begin_extending(state, Question { key, subject: Subject::Claim(now_ms) }, offer),
        }
        Ok(StepOutcome::Pending)
    }

    fn begin_reading(&mut self, state: &mut State, key: ObjectKey, offer: Offer) {
        // A refusal does no harm: without a copy, the pieces pass through.
        let _ = receive::start(state, key, &offer.description);
        state.copies.pin(key);
        self.stage = Stage::Reading { description: Box::new(offer.description.clone()), requested: VecDeque::new() };
        state.cx.peer_streams.send(self.id, &ObjectRecord::Offer(offer));
    }

    /// Asks all daemons to keep their copies for longer.
    fn begin_extending(&mut self, state: &mut State, question: Question, mut offer: Box<Offer>) {
        offer.description.lengthen(question.subject);
        let own_answer = state.answer_census(question);
        let census = state.censuses.begin(&mut state.cx, question, own_answer);
        self.stage = Stage::Extending { census, offer };
    }

    /// Sends a reader the pieces that are here, and has those passed through that will not come soon.
    fn send_pieces(&mut self, state: &mut State) -> Step {
        let State { cx, copies, pass_throughs, .. } = state;
        let Stage::Reading { description, requested } = &mut self.stage else { return Ok(StepOutcome::Pending) };
        let key = ObjectKey { tenant: self.tenant, name: description.layout.name };
        let now = cx.time.now;
        while let Some(&index) = requested.front() {
            let Some(piece) = copies.read_piece(cx, key, index) else { break };
            requested.pop_front();
            cx.peer_streams.send(self.id, &piece);
            self.active_at = now;
        }

        let copy = copies.get(key);
        let fetch = copy.and_then(|copy| copy.fetch.as_ref());
        let may_exist_elsewhere = cx.peer_streams.has_peers() && cx.is_alive(key, description);
        let is_gone = copy.is_none() && !may_exist_elsewhere;
        let is_client_stalled = now.since(self.active_at) >= ABANDONED_MS;
        let is_fetch_stalled = fetch.is_none_or(|fetch| fetch.stalled_ms(now) >= ABANDONED_MS);
        if is_gone || (is_client_stalled && is_fetch_stalled) {
            return Err(DROPPED.into());
        }

        for &index in requested.iter() {
            let is_here = copy.is_some_and(|copy| copy.has(index));
            let comes_soon = fetch.is_some_and(|fetch| index < fetch.first_missing().saturating_add(FAR_AHEAD_PIECES));
            if !is_here && !comes_soon {
                pass_throughs.want(key, description.layout, index, Requester::Client, now);
            }
        }
        Ok(StepOutcome::Pending)
    }

    /// Frees what the stream holds.
    pub(super) fn close(&mut self, state: &mut State) {
        if let Stage::Uploading(upload) = &mut self.stage {
            upload.release_body(&mut state.copies);
        }
    }
}

/// Adds the pieces that a reader requests. They must exist in an object with this many `pieces`, and fit into the
/// window.
fn add_requests(requested: &mut VecDeque<u32>, ranges: Vec<Range<u32>>, pieces: u32) -> Result<(), Refusal> {
    for index in ranges.into_iter().flatten() {
        if index >= pieces || requested.len() >= WINDOW_PIECES as usize {
            return Err(ILLEGAL.into());
        }
        requested.push_back(index);
    }
    Ok(())
}

/// Removes an object that a lookup has not found, since its keepers may only be away. The removal has the time at which
/// the lookup began, so that it spares a put that came meanwhile.
fn remove_unseen(state: &mut State, lookup: &Lookup) {
    let waited_ms = state.cx.time.now.since(lookup.began_at);
    let began_at_ms = state.cx.time.unix_ms.saturating_sub(waited_ms);
    state.remove_everywhere(lookup.key, began_at_ms, None);
}

/// Accepts a `put` once two daemons keep its object. In a mesh of one, this daemon is enough.
fn poll_replication(state: &mut State, key: ObjectKey, lifetime: Lifetime) -> Step {
    let copy = state.copies.whole(key).ok_or(DROPPED)?;
    match copy.role.partner_search() {
        Some(partner_search) if state.cx.peer_streams.has_peers() => {
            if partner_search.failed_rounds < MAX_ROUNDS {
                return Ok(StepOutcome::Pending);
            }
            Err(give_up_put(state, key, lifetime).into())
        }
        _ => accept_put(state, key, lifetime),
    }
}

fn accept_put(state: &mut State, key: ObjectKey, lifetime: Lifetime) -> Step {
    let offer = state.offer(key).ok_or(DROPPED)?;
    if let Some(copy) = state.copies.get_mut(key) {
        copy.is_provisional = false;
    }
    if lifetime == Lifetime::Leased {
        leases::confirm_claim(state, key);
    }
    Ok(StepOutcome::Finished(Box::new(offer)))
}

/// Drops the provisional copy of a `put` that has found no second keeper. Returns why it has found none.
fn give_up_put(state: &mut State, key: ObjectKey, lifetime: Lifetime) -> Rejection {
    let rejection = if state.cx.peer_streams.is_cut_off(key.tenant) {
        NO_PEER
    } else if keepers::eligible_partners(state, key).is_empty() {
        state.cx.peer_streams.exclusions().rejection()
    } else if lifetime == Lifetime::Leased {
        NO_KEEPER_FOR_VALUE
    } else {
        NO_KEEPER
    };
    if state.copies.get(key).is_some_and(|copy| copy.is_provisional) {
        state.copies.remove(&mut state.cx, key);
    }
    rejection
}

/// Confirms a new lifetime once two keepers have it. In a mesh of one, this daemon is enough.
fn poll_extension(state: &mut State, census: CensusId, offer: &Offer) -> Step {
    let keepers = state.censuses.poll_result(census);
    let needed = if state.cx.peer_streams.has_peers() { Tally::ENOUGH } else { 1 };
    if keepers.found >= needed {
        Ok(StepOutcome::Finished(Box::new(offer.clone())))
    } else if keepers.state == Counted::Pending {
        Ok(StepOutcome::Pending)
    } else {
        Err(NOT_EXTENDED.into())
    }
}
