//! No daemon has an index of where objects are (I-1). So a daemon finds an object by flooding: it sends Find to its
//! peers, which pass it on to theirs for a number of hops.
//!
//! Offers travel back along the same peer streams, and each hop adds one to their distance. So every daemon on the way
//! learns which of its peers is nearest to a whole copy. A daemon has one query for each object, however many ask for
//! it. Queries and offers expire within seconds, so no stale route remains.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use overlay_protocol::identity::TenantId;
use overlay_protocol::object::{Description, ObjectRecord, Offer, Subject};
use overlay_protocol::time::Millis;

use crate::objects::context::Context;
use crate::objects::copies::{Copies, LocalCopy};
use crate::objects::model::events::StreamId;
use crate::objects::model::key::ObjectKey;

/// The hops of a query that the peers don't pass on.
pub(in crate::objects) const PEERS_ONLY: u8 = 0;
/// The hops of a query for the whole mesh: half way round a ring of 100 daemons, and a little more. Larger meshes are
/// not rings.
pub(in crate::objects) const MAX_HOPS: u8 = 64;
/// How long a query stays open, and an offer holds.
const VALID_MS: u16 = 3_000;
/// How often a query is repeated while somebody waits.
const REPEAT_MS: u64 = 1_000;
/// The most open queries. Further ones of peers are not passed on until they are repeated.
const MAX_QUERIES: usize = 1_024;

/// What a peer has offered.
#[derive(Clone, Copy, Debug)]
pub(in crate::objects) struct Route {
    pub(in crate::objects) stream: StreamId,
    /// The hops from the peer to a whole copy. It is 0 if the peer has one itself.
    pub(in crate::objects) distance: u8,
    /// Whether the peer is a keeper.
    pub(in crate::objects) is_keeper: bool,
    expires_at: Millis,
}

impl Route {
    /// Whether it is worth passing on after `previous`, because it is shorter or lasts much longer.
    fn improves_on(self, previous: Self) -> bool {
        self.distance < previous.distance || self.expires_at.since(previous.expires_at) >= REPEAT_MS / 2
    }
}

/// A peer that has sent Find.
#[derive(Debug)]
struct Asker {
    expires_at: Millis,
    /// The route that was last passed on to it.
    told: Option<Route>,
}

#[derive(Clone, Copy, Debug)]
struct SentFind {
    at: Millis,
    hops: u8,
}

/// The search for one object.
#[derive(Debug, Default)]
struct Query {
    last_sent: Option<SentFind>,
    askers: BTreeMap<StreamId, Asker>,
    routes: BTreeMap<StreamId, Route>,
    /// What the offers have said about the object, merged.
    description: Option<Description>,
    /// The peers that have said that they have no copy, and until when that holds.
    denials: BTreeMap<StreamId, Millis>,
}

impl Query {
    /// The shortest route over a peer stream that `may_use` allows. Among equals, it is the one that lasts longest.
    fn best_route(&self, may_use: impl Fn(StreamId) -> bool) -> Option<Route> {
        let usable = self.routes.values().copied().filter(|route| may_use(route.stream));
        usable.min_by_key(|route| (route.distance, Reverse(route.expires_at)))
    }

    /// What this daemon can offer because it knows a route.
    fn offer_via(&self, route: Route, now: Millis) -> Option<Offer> {
        let description = self.description.clone()?;
        let valid_ms = u16::try_from(route.expires_at.since(now)).ok()?;
        Some(Offer { description, distance: route.distance + 1, is_keeper: false, valid_ms })
    }

    /// Offers each asker the best route that does not lead back through it, if that improves on what it was told.
    fn answer_askers(&mut self, cx: &mut Context) {
        if cx.is_draining {
            return;
        }
        let mut askers = std::mem::take(&mut self.askers);
        for (&stream, asker) in &mut askers {
            let Some(route) = self.best_route(|other| other != stream) else { continue };
            let is_news = asker.told.is_none_or(|told| route.improves_on(told));
            if is_news && let Some(offer) = self.offer_via(route, cx.time.now) {
                asker.told = Some(route);
                cx.peer_streams.send(stream, &ObjectRecord::Offer(offer));
            }
        }
        self.askers = askers;
    }

    /// Sends Find to all peers, unless one with at least as many hops was sent within `repeat_ms`.
    fn send_if_due(&mut self, cx: &mut Context, key: ObjectKey, hops: u8, repeat_ms: u64) {
        let now = cx.time.now;
        let is_due = self.last_sent.is_none_or(|sent| hops > sent.hops || now.since(sent.at) >= repeat_ms);
        if is_due {
            self.last_sent = Some(SentFind { at: now, hops });
            cx.peer_streams.broadcast(key.tenant, &ObjectRecord::Find(key.name, hops));
        }
    }

    fn expire(&mut self, now: Millis) {
        self.askers.retain(|_, asker| now < asker.expires_at);
        self.denials.retain(|_, expires_at| now < *expires_at);
        self.routes.retain(|_, route| now < route.expires_at);
    }

    fn is_open(&self, now: Millis) -> bool {
        let was_just_sent = self.last_sent.is_some_and(|sent| now.since(sent.at) < VALID_MS.into());
        was_just_sent || !self.askers.is_empty()
    }
}

/// What a daemon offers of its own whole copy.
fn offer_of(copy: &LocalCopy) -> Offer {
    Offer { description: copy.description.clone(), distance: 0, is_keeper: copy.role.is_keeper(), valid_ms: VALID_MS }
}

/// The open queries.
#[derive(Debug, Default)]
pub(in crate::objects) struct Search {
    queries: BTreeMap<ObjectKey, Query>,
}

impl Search {
    pub(in crate::objects) fn is_empty(&self) -> bool {
        self.queries.is_empty()
    }

    /// What a peer has offered.
    pub(in crate::objects) fn route(&self, key: ObjectKey, stream: StreamId) -> Option<Route> {
        self.queries.get(&key)?.routes.get(&stream).copied()
    }

    /// Whether a peer has said that it has no copy.
    pub(in crate::objects) fn is_denied_by(&self, key: ObjectKey, stream: StreamId) -> bool {
        self.queries.get(&key).is_some_and(|query| query.denials.contains_key(&stream))
    }

    pub(in crate::objects) fn has_heard_from(&self, key: ObjectKey, stream: StreamId) -> bool {
        self.is_denied_by(key, stream) || self.route(key, stream).is_some()
    }

    /// The peer that is nearest to a whole copy, of those that `may_use` allows.
    pub(in crate::objects) fn nearest(&self, key: ObjectKey, may_use: impl Fn(StreamId) -> bool) -> Option<StreamId> {
        let route = self.queries.get(&key)?.best_route(may_use)?;
        Some(route.stream)
    }

    /// The nearest whole copy that is known, here or elsewhere.
    pub(in crate::objects) fn offer(&self, cx: &Context, copies: &Copies, key: ObjectKey) -> Option<Offer> {
        if let Some(copy) = copies.whole(key) {
            return Some(offer_of(copy));
        }
        let query = self.queries.get(&key)?;
        let route = query.best_route(|_| true)?;
        let offer = query.offer_via(route, cx.time.now)?;
        cx.is_alive(key, &offer.description).then_some(offer)
    }

    /// Searches for an object. Callers may repeat this at any rate, since it sends Find only when that is due.
    pub(in crate::objects) fn ask(&mut self, cx: &mut Context, key: ObjectKey, hops: u8) {
        let query = self.queries.entry(key).or_default();
        query.send_if_due(cx, key, hops, REPEAT_MS);
    }

    /// Sends the open queries to a new peer stream.
    pub(in crate::objects) fn handle_peer_stream(&self, cx: &mut Context, stream: StreamId, tenant: TenantId) {
        for (key, query) in self.queries.iter().filter(|(key, _)| key.tenant == tenant) {
            if let Some(sent) = query.last_sent {
                cx.peer_streams.send(stream, &ObjectRecord::Find(key.name, sent.hops));
            }
        }
    }

    /// A peer has just got a whole copy. If a query still has no route, that peer is asked again.
    pub(in crate::objects) fn handle_done(&self, cx: &mut Context, stream: StreamId, key: ObjectKey) {
        if self.queries.get(&key).is_some_and(|query| query.routes.is_empty()) {
            cx.peer_streams.send(stream, &ObjectRecord::Find(key.name, PEERS_ONLY));
        }
    }

    pub(in crate::objects) fn handle_find(
        &mut self,
        cx: &mut Context,
        copies: &Copies,
        stream: StreamId,
        key: ObjectKey,
        hops: u8,
    ) {
        if let Some(copy) = copies.whole(key) {
            cx.peer_streams.send(stream, &ObjectRecord::Offer(offer_of(copy)));
            return;
        }
        cx.peer_streams.send(stream, &ObjectRecord::NotHere(key.name));
        let has_room = self.queries.len() < MAX_QUERIES || self.queries.contains_key(&key);
        if hops == PEERS_ONLY || !has_room {
            return;
        }
        let query = self.queries.entry(key).or_default();
        query.askers.insert(stream, Asker { expires_at: cx.time.now.after(VALID_MS.into()), told: None });
        // A repetition may arrive a little early, and must still be passed on. So half the interval is enough here.
        query.send_if_due(cx, key, hops.min(MAX_HOPS) - 1, REPEAT_MS / 2);
        query.answer_askers(cx);
    }

    pub(in crate::objects) fn handle_not_here(&mut self, stream: StreamId, key: ObjectKey, now: Millis) {
        if let Some(query) = self.queries.get_mut(&key) {
            query.denials.insert(stream, now.after(VALID_MS.into()));
        }
    }

    pub(in crate::objects) fn handle_offer(
        &mut self,
        cx: &mut Context,
        stream: StreamId,
        key: ObjectKey,
        offer: &Offer,
    ) {
        if offer.distance > MAX_HOPS || !cx.is_alive(key, &offer.description) {
            return;
        }
        let Some(query) = self.queries.get_mut(&key) else { return };
        let expires_at = cx.time.now.after(offer.valid_ms.min(VALID_MS).into());
        query.routes.insert(stream, Route { stream, distance: offer.distance, is_keeper: offer.is_keeper, expires_at });
        let description = query.description.get_or_insert_with(|| offer.description.clone());
        description.merge(&offer.description);
        query.answer_askers(cx);
    }

    /// A census has lengthened the lifetime of an object. Later offers name the new one.
    pub(in crate::objects) fn lengthen(&mut self, key: ObjectKey, subject: Subject) {
        if let Some(query) = self.queries.get_mut(&key)
            && let Some(description) = &mut query.description
        {
            description.lengthen(subject);
        }
    }

    pub(in crate::objects) fn forget_route(&mut self, key: ObjectKey, stream: StreamId) {
        if let Some(query) = self.queries.get_mut(&key) {
            query.routes.remove(&stream);
        }
    }

    pub(in crate::objects) fn forget(&mut self, key: ObjectKey) {
        self.queries.remove(&key);
    }

    pub(in crate::objects) fn remove_peer_stream(&mut self, stream: StreamId) {
        for query in self.queries.values_mut() {
            query.routes.remove(&stream);
            query.askers.remove(&stream);
        }
    }

    pub(in crate::objects) fn expire(&mut self, now: Millis) {
        for query in self.queries.values_mut() {
            query.expire(now);
        }
        self.queries.retain(|_, query| query.is_open(now));
    }
}
