//! Finds an object by asking neighbours, who ask theirs. There is one question for each name, however many ask. Questions
//! and answers expire within seconds, so nothing of the way is kept (I-1).

use std::collections::BTreeMap;

use super::events::StreamId;
use super::{Engine, Key};
use crate::object::{Description, ObjectRecord, Offer};
use crate::time::Millis;

/// How far a question goes: half way round a ring of 100 daemons, and a little more. Larger meshes are no rings.
pub(super) const MAX_HOPS: u8 = 64;
/// How long a question stays open, and an answer holds.
const VALID_MS: u16 = 3_000;
/// How often a question is repeated while somebody waits.
const REPEAT_MS: u64 = 1_000;
/// Open questions, at most. Further ones of neighbours aren't passed on until they are repeated.
const MAX_QUESTIONS: usize = 1_024;

/// What a neighbour answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    /// Hops from the neighbour to a whole copy.
    pub(super) distance: u8,
    pub(super) is_keeper: bool,
    until: Millis,
}

/// A neighbour that asked.
#[derive(Debug)]
struct Asker {
    until: Millis,
    /// The answer that was last passed on to it.
    told: Option<Answer>,
}

/// An open question.
#[derive(Debug, Default)]
pub(super) struct Question {
    /// When it was last sent, and for how many hops.
    sent: Option<(Millis, u8)>,
    askers: BTreeMap<StreamId, Asker>,
    answers: BTreeMap<StreamId, Answer>,
    description: Option<Description>,
    /// Neighbours that said that they have no copy, and until when that holds.
    lacking: BTreeMap<StreamId, Millis>,
}

impl Question {
    pub(super) fn answer(&self, link: StreamId) -> Option<Answer> {
        self.answers.get(&link).copied()
    }

    /// The neighbour that is nearest to a whole copy, of those that `may_use` allows.
    pub(super) fn nearest(&self, may_use: impl Fn(StreamId) -> bool) -> Option<(StreamId, Answer)> {
        let usable = self.answers.iter().map(|(link, answer)| (*link, *answer)).filter(|(link, _)| may_use(*link));
        usable.min_by_key(|(_, answer)| (answer.distance, std::cmp::Reverse(answer.until)))
    }

    pub(super) fn forget_answer(&mut self, link: StreamId) {
        self.answers.remove(&link);
    }

    pub(super) fn remove_link(&mut self, link: StreamId) {
        self.answers.remove(&link);
        self.askers.remove(&link);
    }

    /// What this daemon can offer because of an answer.
    fn offer(&self, answer: Answer, now: Millis) -> Option<Offer> {
        let valid_ms = u16::try_from(answer.until.since(now)).ok()?;
        Some(Offer {
            description: self.description.clone()?,
            distance: answer.distance + 1,
            is_keeper: false,
            valid_ms,
        })
    }
}

impl Engine {
    /// The nearest whole copy that is known, here or elsewhere.
    pub(super) fn offer(&self, key: Key) -> Option<Offer> {
        if let Some(copy) = self.whole(key) {
            let (description, is_keeper) = (copy.description.clone(), copy.keeping.is_keeper());
            return Some(Offer { description, distance: 0, is_keeper, valid_ms: VALID_MS });
        }
        let question = self.questions.get(&key)?;
        let offer = question.offer(question.nearest(|_| true)?.1, self.time.now);
        offer.filter(|offer| self.is_alive(key, &offer.description))
    }

    /// Asks the neighbours, unless they have just been asked as much.
    pub(super) fn ask(&mut self, key: Key, hops: u8) {
        self.send_question(key, hops, REPEAT_MS);
    }

    fn send_question(&mut self, key: Key, hops: u8, repeat_ms: u64) {
        let (question, now) = (self.questions.entry(key).or_default(), self.time.now);
        if question.sent.is_none_or(|(at, sent_hops)| hops > sent_hops || now.since(at) >= repeat_ms) {
            question.sent = Some((now, hops));
            self.links.broadcast(key.0, None, &ObjectRecord::Find(key.1, hops));
        }
    }

    /// A new link hears the open questions.
    pub(super) fn ask_link(&mut self, link: StreamId, tenant: crate::identity::TenantId) {
        for (key, question) in self.questions.iter().filter(|(key, _)| key.0 == tenant) {
            if let Some((_, hops)) = question.sent {
                self.links.send(link, &ObjectRecord::Find(key.1, hops));
            }
        }
    }

    pub(super) fn handle_find(&mut self, link: StreamId, key: Key, hops: u8) {
        if let Some(offer) = self.whole(key).and_then(|_| self.offer(key)) {
            return self.links.send(link, &ObjectRecord::Offer(offer));
        }
        self.links.send(link, &ObjectRecord::NotHere(key.1));
        let has_room = self.questions.len() < MAX_QUESTIONS || self.questions.contains_key(&key);
        let Some(hops) = hops.min(MAX_HOPS).checked_sub(1).filter(|_| has_room) else { return };
        let asker = Asker { until: self.time.now.after(VALID_MS.into()), told: None };
        self.questions.entry(key).or_default().askers.insert(link, asker);
        // Sooner than it is repeated, since repetitions arrive unevenly.
        self.send_question(key, hops, REPEAT_MS / 2);
        self.pass_on_answers(key);
    }

    pub(super) fn handle_not_here(&mut self, link: StreamId, key: Key) {
        if let Some(question) = self.questions.get_mut(&key) {
            question.lacking.insert(link, self.time.now.after(VALID_MS.into()));
        }
    }

    /// Whether every neighbour has said that it lacks an object. One that is frozen may be its keeper.
    pub(super) fn is_denied_by_all(&self, key: Key) -> bool {
        let lacks =
            |link: &StreamId| self.questions.get(&key).is_some_and(|question| question.lacking.contains_key(link));
        self.links.matching(|link| link.tenant == key.0 && !link.is_leaving).iter().all(lacks)
    }

    pub(super) fn handle_offer(&mut self, link: StreamId, key: Key, offer: Offer) {
        let is_usable = offer.distance <= MAX_HOPS && self.is_alive(key, &offer.description);
        let Some(question) = self.questions.get_mut(&key).filter(|_| is_usable) else { return };
        let until = self.time.now.after(offer.valid_ms.min(VALID_MS).into());
        question.answers.insert(link, Answer { distance: offer.distance, is_keeper: offer.is_keeper, until });
        question.description.get_or_insert_with(|| offer.description.clone()).merge(&offer.description);
        self.pass_on_answers(key);
    }

    /// Tells each asker of the best answer that isn't its own, if that is nearer or much newer than what it was told.
    fn pass_on_answers(&mut self, key: Key) {
        let Some(question) = self.questions.get_mut(&key).filter(|_| !self.is_draining) else { return };
        let mut askers = std::mem::take(&mut question.askers);
        for (link, asker) in &mut askers {
            let Some((_, best)) = question.nearest(|other| other != *link) else { continue };
            let is_news = |told: Answer| best.distance < told.distance || best.until.since(told.until) >= REPEAT_MS / 2;
            if let Some(offer) = question.offer(best, self.time.now).filter(|_| asker.told.is_none_or(is_news)) {
                asker.told = Some(best);
                self.links.send(*link, &ObjectRecord::Offer(offer));
            }
        }
        question.askers = askers;
    }

    pub(super) fn expire_questions(&mut self) {
        let now = self.time.now;
        self.questions.retain(|_, question| {
            question.askers.retain(|_, asker| now < asker.until);
            question.lacking.retain(|_, until| now < *until);
            question.answers.retain(|_, answer| now < answer.until);
            !question.askers.is_empty() || question.sent.is_some_and(|(at, _)| now.since(at) < VALID_MS.into())
        });
    }
}
