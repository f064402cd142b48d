//! The streams of clients, from their START to their answer.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::context::STOPPING;
use super::events::{Command, Key, Purpose, StreamId};
use super::keepers::{self, MAX_ROUNDS};
use super::leases;
use super::lookup::{Finding, Lookup, NO_PEER, unavailable};
use super::parts::Parts;
use super::receive::{self, ABANDONED_MS};
use super::role::Keeping;
use super::upload::{Lifetime, Upload, check_ttl};
use crate::identity::TenantId;
use crate::object::{CensusId, Counted, Description, Holding, ObjectRecord, Offer, Subject, Tally, WINDOW_PIECES};
use crate::status::{Refusal, Rejection, Status};
use crate::time::Millis;

/// The most streams of clients. Further ones are refused.
const MAX_CLIENTS: usize = 256;
/// A client that has neither sent nor read a piece for so long loses its stream, and the capacity that it holds.
const IDLE_MS: u64 = 60_000;
/// A piece that is so far ahead of a fetch is not waited for, but read at once.
const FAR_PIECES: u32 = 2 * WINDOW_PIECES;

const NOT_FOUND: Rejection = Rejection::new(
    Status::NotFound,
    "no daemon has the object: it has expired, was removed, or was never put in this tenant",
);
const OUT_OF_REACH: Rejection =
    unavailable("the value's content is out of reach: the daemons that keep it are missing or cut off");
const TOO_MANY: Rejection = unavailable("the daemon serves 256 requests for objects already: send fewer at a time");
const NO_OTHER_NODE: Rejection = unavailable("no peer on another node is connected that could keep the second copy");
const NO_KEEPER: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "no peer has room for the second copy of the object. Remove others, wait until they expire, or raise \
     storage.size or cache.memory",
    5_000,
);
const NOT_EXTENDED: Rejection = unavailable(
    "the new lifetime is not confirmed: a keeper is missing, older than version 0.3, or its volume is full",
);
const DROPPED: Rejection = unavailable("the object has expired or was removed meanwhile, or its transfer has failed");
const ILLEGAL: Rejection = Rejection::new(Status::BadRequest, "this record is not legal on this stream now");

/// What a client wants of an object, once it is found.
#[derive(Clone, Copy, Debug)]
enum Goal {
    Get,
    Has,
    Remove,
    /// It is to live for so many milliseconds more.
    Extend(u64),
    /// It is to be kept for a value.
    Claim,
}

#[derive(Debug)]
enum Stage {
    Searching(Lookup, Goal),
    /// It waits for these pieces, in this order.
    Reading(Box<Description>, VecDeque<u32>),
    Uploading(Box<Upload>),
    /// Its object waits for the second keeper.
    Accepting(Key, Lifetime),
    /// It gets this offer once the keepers have confirmed its lifetime.
    Extending(CensusId, Box<Offer>),
}

/// The stream of a client.
#[derive(Debug)]
struct Client {
    id: StreamId,
    tenant: TenantId,
    stage: Stage,
    /// When it was opened, or a piece last moved.
    active_at: Millis,
}

/// The last record of a stream, or None if the stream goes on.
type Step = Result<Option<ObjectRecord>, Refusal>;

impl Client {
    /// The object that it reads, or whose acceptance it waits for.
    fn key(&self) -> Option<Key> {
        match &self.stage {
            Stage::Reading(description, _) => Some((self.tenant, description.layout.name)),
            Stage::Accepting(key, _) => Some(*key),
            Stage::Searching(..) | Stage::Uploading(_) | Stage::Extending(..) => None,
        }
    }

    fn handle_record(&mut self, parts: &mut Parts, record: Option<ObjectRecord>) -> Step {
        self.active_at = parts.cx.time.now;
        match (&mut self.stage, record) {
            (Stage::Uploading(upload), Some(ObjectRecord::Data(bytes))) => {
                let count = upload.push(parts, &bytes)? + 1;
                if count.is_multiple_of(WINDOW_PIECES / 4) {
                    parts.cx.links.send(self.id, &ObjectRecord::Credit(count + WINDOW_PIECES));
                }
            }
            (Stage::Uploading(upload), Some(ObjectRecord::Done(name))) => {
                let key = (self.tenant, name);
                let was_whole = parts.copies.whole(key).is_some();
                upload.finish(parts, key)?;
                parts.copies.pin(key);
                keepers::handle_put(parts, key, was_whole);
                self.stage = Stage::Accepting(key, upload.lifetime());
            }
            (Stage::Reading(object, pieces), Some(ObjectRecord::Read(name, ranges))) if name == object.layout.name => {
                pieces.extend(ranges.into_iter().flatten().take(WINDOW_PIECES as usize + 1));
                if pieces.len() > WINDOW_PIECES as usize || pieces.iter().any(|it| *it >= object.layout.pieces()) {
                    return Err(ILLEGAL.into());
                }
            }
            _ => return Err(ILLEGAL.into()),
        }
        Ok(None)
    }

    fn advance(&mut self, parts: &mut Parts) -> Step {
        match &mut self.stage {
            Stage::Searching(lookup, goal) => {
                let key = lookup.key;
                let waited_ms = parts.cx.time.now.since(lookup.began_at);
                let goal = *goal;
                match lookup.advance(parts, matches!(goal, Goal::Remove | Goal::Extend(_) | Goal::Claim))? {
                    Finding::Pending => Ok(None),
                    Finding::Found(offer) => self.handle_offer(parts, goal, offer),
                    Finding::Unseen if parts.cx.names.contains(key) && matches!(goal, Goal::Get | Goal::Has) => {
                        Err(OUT_OF_REACH.into())
                    }
                    Finding::Absent | Finding::Unseen => {
                        if matches!(goal, Goal::Remove) {
                            // Its keepers may be away.
                            parts.remove(None, key, parts.cx.time.unix_ms.saturating_sub(waited_ms));
                        }
                        Err(NOT_FOUND.into())
                    }
                }
            }
            Stage::Accepting(key, lifetime) => {
                let answer = accept(parts, *key)?;
                if answer.is_some() && *lifetime == Lifetime::Leased {
                    leases::confirm_claim(parts, *key);
                }
                Ok(answer)
            }
            Stage::Extending(census, offer) => {
                let Tally { found, state } = parts.censuses.tally(*census);
                parts.censuses.end(*census);
                let needed = if parts.cx.links.has_peers() { Tally::ENOUGH } else { 1 };
                match state {
                    _ if found >= needed => Ok(Some(ObjectRecord::Offer((**offer).clone()))),
                    Counted::Pending => Ok(None),
                    _ => Err(NOT_EXTENDED.into()),
                }
            }
            Stage::Reading(..) if parts.cx.is_draining => Err(STOPPING.into()),
            Stage::Reading(_, pieces) if !pieces.is_empty() => self.send_pieces(parts),
            _ if parts.cx.time.now.since(self.active_at) >= IDLE_MS => {
                Err(unavailable("the client was idle for a minute").into())
            }
            _ => Ok(None),
        }
    }

    fn handle_offer(&mut self, parts: &mut Parts, goal: Goal, offer: Box<Offer>) -> Step {
        let key = (self.tenant, offer.description.layout.name);
        match goal {
            Goal::Has => return Ok(Some(ObjectRecord::Offer(*offer))),
            Goal::Remove => {
                parts.remove(None, key, parts.cx.time.unix_ms.max(offer.description.put_at_ms));
                return Ok(Some(ObjectRecord::Offer(*offer)));
            }
            Goal::Get => {
                // Without the capacity for a copy, the pieces pass through.
                drop(receive::start(parts, key, &offer.description));
                parts.copies.pin(key);
                self.stage = Stage::Reading(Box::new(offer.description.clone()), VecDeque::new());
                parts.cx.links.send(self.id, &ObjectRecord::Offer(*offer));
            }
            Goal::Extend(ttl_ms) => {
                let until_ms = offer.description.promised_until_ms().max(parts.cx.time.unix_ms + ttl_ms);
                self.lengthen(parts, Subject::Extension(until_ms), offer);
            }
            Goal::Claim => self.lengthen(parts, Subject::Claim(parts.cx.time.unix_ms), offer),
        }
        Ok(None)
    }

    /// Asks all daemons to keep their copies for longer.
    fn lengthen(&mut self, parts: &mut Parts, subject: Subject, mut offer: Box<Offer>) {
        let key = (self.tenant, offer.description.layout.name);
        offer.description.lengthen(subject);
        let is_here = parts.take_part(key, subject);
        self.stage = Stage::Extending(parts.censuses.begin(&mut parts.cx, (key, subject), is_here), offer);
    }

    /// Sends a reader the pieces that are here, and has those passed through that will not come soon.
    fn send_pieces(&mut self, Parts { cx, copies, passages, .. }: &mut Parts) -> Step {
        let Stage::Reading(description, pieces) = &mut self.stage else { return Ok(None) };
        let key = (self.tenant, description.layout.name);
        let now = cx.time.now;
        while let Some(piece) = pieces.front().and_then(|index| copies.read_piece(cx, key, *index)) {
            pieces.pop_front();
            cx.links.send(self.id, &piece);
            self.active_at = now;
        }
        let copy = copies.get(key);
        let fetch = copy.and_then(|copy| copy.fetch.as_ref());
        let stalled_ms = now.since(self.active_at).min(fetch.map_or(u64::MAX, |fetch| fetch.stalled_ms(now)));
        let exists = copy.is_some() || cx.links.has_peers() && cx.is_alive(key, description);
        if !exists || stalled_ms >= ABANDONED_MS {
            return Err(DROPPED.into());
        }
        let first_far = fetch.map_or(0, |fetch| fetch.first_missing().saturating_add(FAR_PIECES));
        for index in pieces.iter().filter(|index| **index >= first_far && !copy.is_some_and(|it| it.has(**index))) {
            passages.want((key, description.layout), *index, None, now);
        }
        Ok(None)
    }

    /// Ends the stream if this was its last step. Returns whether it goes on.
    fn take_step(&mut self, parts: &mut Parts, step: Step) -> bool {
        let Some(answer) = step.transpose() else { return true };
        self.close(parts);
        answer_client(parts, self.id, answer);
        false
    }

    fn close(&mut self, parts: &mut Parts) {
        if let Stage::Uploading(upload) = &mut self.stage {
            upload.abandon(&mut parts.copies);
        }
    }
}

fn answer_client(parts: &mut Parts, id: StreamId, answer: Result<ObjectRecord, Refusal>) {
    parts.cx.links.push(match answer {
        Ok(record) => Command::Finish(id, record.encode_without_lease()),
        Err(Refusal(rejection, detail)) => Command::Reject(id, rejection, detail),
    });
}

/// Answers a `put` once two daemons have its object.
fn accept(parts: &mut Parts, key: Key) -> Step {
    let (copy, offer) = parts.copies.whole(key).zip(parts.offer(key)).ok_or(DROPPED)?;
    match copy.keeping.search().filter(|_| parts.cx.links.has_peers()) {
        None => {
            parts.copies.get_mut(key).into_iter().for_each(|copy| copy.is_provisional = false);
            Ok(Some(ObjectRecord::Offer(offer)))
        }
        Some(search) if search.failed_rounds < MAX_ROUNDS => Ok(None),
        Some(_) => {
            let refusal = if keepers::candidates(parts, key).is_empty() { NO_OTHER_NODE } else { NO_KEEPER };
            if copy.is_provisional {
                parts.copies.remove(&mut parts.cx, key);
            }
            Err(if parts.cx.links.is_cut_off(key.0) { NO_PEER } else { refusal }.into())
        }
    }
}

/// Describes each copy of a tenant.
fn list(Parts { cx, copies, .. }: &mut Parts, id: StreamId, tenant: TenantId) {
    for (_, copy) in copies.iter().filter(|(key, _)| key.0 == tenant) {
        // The client has no use for the proof, which takes a kilobyte.
        let Description { layout, expires_at_ms, content_type, .. } = copy.description.clone();
        let is_kept = copy.keeping.is_keeper();
        let is_on_disk = copy.is_on_disk();
        let is_paired = matches!(copy.keeping, Keeping::With(_)) && copy.is_whole() || !cx.links.has_peers();
        let holding = Holding { layout, expires_at_ms, content_type, is_kept, is_paired, is_on_disk };
        cx.links.send(id, &ObjectRecord::Holding(holding));
    }
}

/// The open streams of clients.
#[derive(Debug, Default)]
pub(super) struct Clients(BTreeMap<StreamId, Client>);

impl Clients {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn open(&mut self, parts: &mut Parts, id: StreamId, tenant: TenantId, purpose: Purpose) {
        let now = parts.cx.time.now;
        let search = |name, goal| Stage::Searching(Lookup::new((tenant, name), now), goal);
        let upload = |parts: &mut Parts, put, lifetime| {
            let upload = Upload::new(parts, tenant, put, lifetime)?;
            parts.cx.links.send(id, &ObjectRecord::Credit(WINDOW_PIECES));
            Ok(Stage::Uploading(Box::new(upload)))
        };
        let stage = match purpose {
            _ if parts.cx.is_draining => Err(STOPPING.into()),
            _ if self.0.len() >= MAX_CLIENTS => Err(TOO_MANY.into()),
            Purpose::Link { .. } => return,
            Purpose::Get(name) => Ok(search(name, Goal::Get)),
            Purpose::Has(name) => Ok(search(name, Goal::Has)),
            Purpose::Remove(name) => Ok(search(name, Goal::Remove)),
            Purpose::Extend(name, ttl_ms) => check_ttl(ttl_ms).map(|ttl_ms| search(name, Goal::Extend(ttl_ms))),
            Purpose::Claim(name) => Ok(search(name, Goal::Claim)),
            Purpose::Put(put) => upload(parts, put, Lifetime::Promised),
            Purpose::Upload(put) => upload(parts, put, Lifetime::Leased),
            Purpose::Capacity | Purpose::List => {
                if purpose == Purpose::List {
                    list(parts, id, tenant);
                }
                return answer_client(parts, id, Ok(ObjectRecord::Capacity(parts.copies.capacity(&parts.cx))));
            }
        };
        match stage {
            Ok(stage) => drop(self.0.insert(id, Client { id, tenant, stage, active_at: now })),
            Err(refusal) => answer_client(parts, id, Err(refusal)),
        }
    }

    pub(super) fn close(&mut self, parts: &mut Parts, id: StreamId) {
        self.0.remove(&id).into_iter().for_each(|mut client| client.close(parts));
        self.pin(parts);
    }

    fn pin(&self, parts: &mut Parts) {
        parts.copies.pin_only(self.0.values().filter_map(Client::key).collect());
    }

    pub(super) fn handle_record(&mut self, parts: &mut Parts, id: StreamId, payload: Bytes) {
        let Some(client) = self.0.get_mut(&id) else { return };
        let step = client.handle_record(parts, ObjectRecord::decode(payload));
        if !client.take_step(parts, step) {
            self.0.remove(&id);
        }
    }

    /// A piece passes through. It is not stored, so a reader that needs others first asks for it again.
    pub(super) fn handle_piece(&mut self, parts: &mut Parts, key: Key, index: u32, piece: &ObjectRecord) {
        for client in self.0.values_mut().filter(|client| client.key() == Some(key)) {
            if let Stage::Reading(_, pieces) = &mut client.stage
                && pieces.front() == Some(&index)
            {
                pieces.pop_front();
                parts.cx.links.send(client.id, piece);
                client.active_at = parts.cx.time.now;
            }
        }
    }

    /// Answers the clients as far as that is possible now.
    pub(super) fn advance(&mut self, parts: &mut Parts) {
        self.0.retain(|_, client| {
            let step = client.advance(parts);
            client.take_step(parts, step)
        });
        self.pin(parts);
    }
}
