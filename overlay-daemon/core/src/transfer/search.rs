//! Finds an object by asking peers, who ask theirs. There is one request for each name, however many ask. Requests and
//! answers expire within seconds, so nothing of the way is kept (I-1).

use std::collections::BTreeMap;

use super::context::Context;
use super::copies::Copies;
use super::events::{Key, StreamId};
use crate::identity::TenantId;
use crate::object::{Description, ObjectRecord, Offer, Subject};
use crate::time::Millis;

/// How far a request goes: half way round a ring of 100 daemons, and a little more. Larger meshes are no rings.
pub(super) const MAX_HOPS: u8 = 64;
/// How long a request stays open, and an answer holds.
const VALID_MS: u16 = 3_000;
/// How often a request is repeated while somebody waits.
const REPEAT_MS: u64 = 1_000;
/// The most open requests. Further ones of peers are not passed on until they are repeated.
const MAX_REQUESTS: usize = 1_024;

/// What a peer has offered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    /// Hops from the peer to a whole copy.
    pub(super) distance: u8,
    pub(super) is_keeper: bool,
    until: Millis,
}

/// A peer that has asked.
#[derive(Debug)]
struct Asker {
    until: Millis,
    /// The answer that was last passed on to it.
    told: Option<Answer>,
}

/// An open request.
#[derive(Debug, Default)]
struct Request {
    /// When it was last sent, and for how many hops.
    sent: Option<(Millis, u8)>,
    askers: BTreeMap<StreamId, Asker>,
    answers: BTreeMap<StreamId, Answer>,
    description: Option<Description>,
    /// The peers that have said that they have no copy, and until when that holds.
    lacking: BTreeMap<StreamId, Millis>,
}

impl Request {
    fn nearest(&self, may_use: impl Fn(StreamId) -> bool) -> Option<(StreamId, Answer)> {
        let usable = self.answers.iter().map(|(link, answer)| (*link, *answer)).filter(|(link, _)| may_use(*link));
        usable.min_by_key(|(_, answer)| (answer.distance, std::cmp::Reverse(answer.until)))
    }

    /// What this daemon can offer because of an answer.
    fn offer(&self, answer: Answer, now: Millis) -> Option<Offer> {
        let description = self.description.clone()?;
        let valid_ms = u16::try_from(answer.until.since(now)).ok()?;
        Some(Offer { description, distance: answer.distance + 1, is_keeper: false, valid_ms })
    }

    /// Tells each asker of the best answer that is not its own, if that is nearer or much newer than what it was told.
    fn pass_on_answers(&mut self, cx: &mut Context) {
        let mut askers = std::mem::take(&mut self.askers);
        for (link, asker) in askers.iter_mut().filter(|_| !cx.is_draining) {
            let Some((_, best)) = self.nearest(|other| other != *link) else { continue };
            let is_news = |told: Answer| best.distance < told.distance || best.until.since(told.until) >= REPEAT_MS / 2;
            if let Some(offer) = self.offer(best, cx.time.now).filter(|_| asker.told.is_none_or(is_news)) {
                asker.told = Some(best);
                cx.links.send(*link, &ObjectRecord::Offer(offer));
            }
        }
        self.askers = askers;
    }

    fn send(&mut self, cx: &mut Context, key: Key, hops: u8, repeat_ms: u64) {
        if self.sent.is_none_or(|(at, sent_hops)| hops > sent_hops || cx.time.now.since(at) >= repeat_ms) {
            self.sent = Some((cx.time.now, hops));
            cx.links.broadcast(key.0, None, &ObjectRecord::Find(key.1, hops));
        }
    }
}

/// The open requests.
#[derive(Debug, Default)]
pub(super) struct Search(BTreeMap<Key, Request>);

impl Search {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn answer(&self, key: Key, link: StreamId) -> Option<Answer> {
        self.0.get(&key)?.answers.get(&link).copied()
    }

    /// Whether a peer has said that it has no copy.
    pub(super) fn is_denied_by(&self, key: Key, link: StreamId) -> bool {
        self.0.get(&key).is_some_and(|request| request.lacking.contains_key(&link))
    }

    pub(super) fn has_heard_from(&self, key: Key, link: StreamId) -> bool {
        self.is_denied_by(key, link) || self.answer(key, link).is_some()
    }

    /// The peer that is nearest to a whole copy, of those that `may_use` allows.
    pub(super) fn nearest(&self, key: Key, may_use: impl Fn(StreamId) -> bool) -> Option<StreamId> {
        Some(self.0.get(&key)?.nearest(may_use)?.0)
    }

    /// The nearest whole copy that is known, here or elsewhere.
    pub(super) fn offer(&self, cx: &Context, copies: &Copies, key: Key) -> Option<Offer> {
        if let Some(copy) = copies.whole(key) {
            let description = copy.description.clone();
            let is_keeper = copy.keeping.is_keeper();
            return Some(Offer { description, distance: 0, is_keeper, valid_ms: VALID_MS });
        }
        let request = self.0.get(&key)?;
        request.offer(request.nearest(|_| true)?.1, cx.time.now).filter(|offer| cx.is_alive(key, &offer.description))
    }

    /// Asks the peers, unless they have just been asked as much.
    pub(super) fn ask(&mut self, cx: &mut Context, key: Key, hops: u8) {
        self.0.entry(key).or_default().send(cx, key, hops, REPEAT_MS);
    }

    /// A new link hears the open requests.
    pub(super) fn handle_link(&self, cx: &mut Context, link: StreamId, tenant: TenantId) {
        let sent = self.0.iter().filter_map(|(key, request)| Some((key, request.sent?.1)));
        for (key, hops) in sent.filter(|(key, _)| key.0 == tenant) {
            cx.links.send(link, &ObjectRecord::Find(key.1, hops));
        }
    }

    /// A peer has just got a whole copy, so it is asked again if nobody has offered one.
    pub(super) fn handle_done(&self, cx: &mut Context, link: StreamId, key: Key) {
        if self.0.get(&key).is_some_and(|request| request.answers.is_empty()) {
            cx.links.send(link, &ObjectRecord::Find(key.1, 0));
        }
    }

    pub(super) fn handle_find(&mut self, cx: &mut Context, copies: &Copies, link: StreamId, (key, hops): (Key, u8)) {
        if let Some(offer) = copies.whole(key).and_then(|_| self.offer(cx, copies, key)) {
            return cx.links.send(link, &ObjectRecord::Offer(offer));
        }
        cx.links.send(link, &ObjectRecord::NotHere(key.1));
        let fits = self.0.len() < MAX_REQUESTS || self.0.contains_key(&key);
        let Some(hops) = hops.min(MAX_HOPS).checked_sub(1).filter(|_| fits) else { return };
        let request = self.0.entry(key).or_default();
        request.askers.insert(link, Asker { until: cx.time.now.after(VALID_MS.into()), told: None });
        // Sooner than it is repeated, since repetitions arrive unevenly.
        request.send(cx, key, hops, REPEAT_MS / 2);
        request.pass_on_answers(cx);
    }

    pub(super) fn handle_not_here(&mut self, link: StreamId, key: Key, now: Millis) {
        if let Some(request) = self.0.get_mut(&key) {
            request.lacking.insert(link, now.after(VALID_MS.into()));
        }
    }

    pub(super) fn handle_offer(&mut self, cx: &mut Context, link: StreamId, key: Key, offer: &Offer) {
        let is_usable = offer.distance <= MAX_HOPS && cx.is_alive(key, &offer.description);
        let Some(request) = self.0.get_mut(&key).filter(|_| is_usable) else { return };
        let until = cx.time.now.after(offer.valid_ms.min(VALID_MS).into());
        request.answers.insert(link, Answer { distance: offer.distance, is_keeper: offer.is_keeper, until });
        request.description.get_or_insert_with(|| offer.description.clone()).merge(&offer.description);
        request.pass_on_answers(cx);
    }

    /// The lifetime of an object was lengthened.
    pub(super) fn lengthen(&mut self, key: Key, subject: Subject) {
        if let Some(description) = self.0.get_mut(&key).and_then(|request| request.description.as_mut()) {
            description.lengthen(subject);
        }
    }

    pub(super) fn forget_answer(&mut self, key: Key, link: StreamId) {
        self.0.get_mut(&key).map(|request| request.answers.remove(&link));
    }

    pub(super) fn forget(&mut self, key: Key) {
        self.0.remove(&key);
    }

    pub(super) fn remove_link(&mut self, link: StreamId) {
        for request in self.0.values_mut() {
            request.answers.remove(&link);
            request.askers.remove(&link);
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.0.retain(|_, request| {
            request.askers.retain(|_, asker| now < asker.until);
            request.lacking.retain(|_, until| now < *until);
            request.answers.retain(|_, answer| now < answer.until);
            !request.askers.is_empty() || request.sent.is_some_and(|(at, _)| now.since(at) < VALID_MS.into())
        });
    }
}
