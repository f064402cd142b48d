//! A client's side of one write, through all its attempts.
//!
//! [`crate::values::records::write_record`] explains the exchange, and why every attempt carries the same clock.
//! `core/src/values/writes/versioning.rs` has the daemon's side.
//!
//! For each attempt, send [`Write::start`], [`Write::batches`] and [`Write::commit`]. Then pass on what the daemon
//! answers, or call [`Write::handle_no_answer`].
//!
//! For a replace, the source gets the version with `begin` before it reads its data, so that writes made during the
//! reading win.

use std::borrow::Borrow;

use bytes::Bytes;

use super::drafts::Drafts;
use super::view::View;
use crate::identity::TopicFilter;
use crate::time::{Millis, Time};
use crate::values::model::entry::{Entry, Version};
use crate::values::records::client_record::{Request, Scope};
use crate::values::records::write_record::{Accepted, Commit, Intent, Offer, Tagger, WriteError};

/// Identifies a write, so that its repetition counts as the same one.
#[derive(Clone, Copy, Debug)]
pub enum WriteId {
    /// Only this client repeats it.
    Random(u64),
    /// The application may repeat it too, also through another client, which doesn't know the clock. So daemons keep a
    /// receipt of the write, by which they recognize a repetition.
    Idempotent(u64),
}

/// How far the present attempt has come.
#[derive(Debug)]
enum Attempt {
    /// No commit was sent.
    Sending,
    /// This commit was sent. `sent_at` gives the round trip of the answer. Only a quick answer tells the time of the
    /// mesh well enough for a later `Propose`.
    Committed { commit: Commit, sent_at: Millis },
}

/// One write. It owns or borrows its drafts.
#[derive(Debug)]
pub struct Write<D> {
    id: WriteId,
    scope: Scope,
    drafts: D,
    ttl_ms: Option<u64>,
    /// The clock that every further attempt must carry. None until an attempt may have been stored with a known clock.
    /// A replace has its clock from the start.
    clock: Option<u64>,
    is_unconfirmed: bool,
    attempt: Attempt,
}

/// The version that a source gets for a replace. Its tag is a checksum of the prefix and the clock, so that
/// `Write::replace` can refuse a version that `handle_begun` has not made for these keys.
fn replace_version(prefix: &TopicFilter, clock: u64) -> Version {
    let mut tagger = Tagger::new(clock);
    tagger.add_text(prefix.as_str());
    Version { clock, tag: tagger.tag() }
}

/// Asks for the version of a replace. Pass the answer to [`handle_begun`].
///
/// `lowest_clock` is above the clocks that this client has used or seen, so that its writes win in their order.
#[must_use]
pub fn begin(prefix: &TopicFilter, view: &View, time: Time) -> Request {
    Request::Begin { prefix: prefix.clone(), at_least: view.lowest_clock(prefix.as_str(), time) }
}

/// The version of a replace. None if the payload is not well-formed.
pub fn handle_begun(prefix: &TopicFilter, payload: &[u8], view: &mut View, time: Time) -> Option<Version> {
    let offer = Offer::decode(payload)?;
    view.clock.handle_used(prefix.as_str(), offer.clock, time);
    Some(replace_version(prefix, offer.clock))
}

impl<D: Borrow<Drafts>> Write<D> {
    /// A write that gets its version when it is sent. Use [`Self::replace`] for [`Scope::Replace`].
    #[must_use]
    pub fn new(id: WriteId, scope: Scope, drafts: D, ttl_ms: Option<u64>) -> Self {
        Self { id, scope, drafts, ttl_ms, clock: None, is_unconfirmed: false, attempt: Attempt::Sending }
    }

    /// A replace of a prefix or of one key. None unless [`handle_begun`] has given this version for these keys.
    #[must_use]
    pub fn replace(keys: &TopicFilter, version: Version, drafts: D, ttl_ms: Option<u64>) -> Option<Self> {
        if version != replace_version(keys, version.clock) {
            return None;
        }
        let write = match keys.prefix() {
            Some(_) => Self::new(WriteId::Idempotent(version.tag), Scope::Replace(keys.clone()), drafts, ttl_ms),
            // A single key has no other keys to delete. To a daemon, this is an ordinary write that arrives late.
            None => Self::new(WriteId::Random(version.tag), Scope::Keys, drafts, ttl_ms),
        };
        Some(Self { clock: Some(version.clock), ..write })
    }

    /// Whether an attempt without an answer may have taken effect, or still may.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed
    }

    /// Begins an attempt, and returns the request for its START.
    pub fn start(&mut self) -> Request {
        self.attempt = Attempt::Sending;
        let (WriteId::Random(id) | WriteId::Idempotent(id)) = self.id;
        let receipt = matches!(self.id, WriteId::Idempotent(_));
        Request::Commit { id, scope: self.scope.clone(), receipt }
    }

    /// The frames that follow the START.
    pub fn batches(&self) -> impl Iterator<Item = Bytes> {
        self.drafts.borrow().batches(self.ttl_ms)
    }

    /// The frame that follows the batches.
    pub fn commit(&mut self, view: &mut View, time: Time) -> Bytes {
        if let Some(clock) = self.clock {
            return self.begin_commit(Commit { intent: Intent::Insist, clock }, view, time);
        }
        let lowest = view.lowest_clock(&self.subject(), time);
        // A write that may have been sent before has to ask, since only a daemon can tell whether it has a clock
        // already.
        let is_new = matches!(self.id, WriteId::Random(_)) && !self.is_unconfirmed;
        // Proposing a clock saves a round trip.
        let commit = match view.clock.now(time) {
            Some(now) if is_new => Commit { intent: Intent::Propose, clock: now.max(lowest) },
            Some(_) | None => Commit { intent: Intent::Ask, clock: lowest },
        };
        self.begin_commit(commit, view, time)
    }

    /// The name under which the client's clock remembers this write: its prefix, or its first key.
    fn subject(&self) -> String {
        if let Some(prefix) = self.scope.prefix() {
            return prefix.as_str().to_owned();
        }
        let first = self.drafts.borrow().iter(None).next();
        first.map(|draft| draft.key().to_owned()).unwrap_or_default()
    }

    /// Records that this commit is being sent, and returns its frame.
    fn begin_commit(&mut self, commit: Commit, view: &mut View, time: Time) -> Bytes {
        // The write may be stored with this clock even without an answer, so the client's later writes must get a
        // higher one. `Ask` stores nothing.
        if commit.intent != Intent::Ask {
            view.clock.handle_used(&self.subject(), commit.clock, time);
        }
        self.attempt = Attempt::Committed { commit, sent_at: time.now };
        commit.encode()
    }

    /// Handles an answer that is not the last, which is an offer. Returns the next commit to send.
    ///
    /// # Errors
    /// The write can't go on.
    pub fn handle_offer(&mut self, payload: &[u8], view: &mut View, time: Time) -> Result<Bytes, WriteError> {
        let Attempt::Committed { sent_at, .. } = self.attempt else { return Err(WriteError::Malformed) };
        let offer = Offer::decode(payload).ok_or(WriteError::Malformed)?;
        view.clock.handle_answer(offer.now_ms, sent_at, time);
        // The commit has insisted on the only clock that this write may have, and the offer refuses that clock.
        if self.clock.is_some() {
            return Err(WriteError::TooOld);
        }
        let commit = Commit { intent: Intent::Insist, clock: offer.clock };
        Ok(self.begin_commit(commit, view, time))
    }

    /// Handles the last answer, which says that the write is accepted. Returns its first entry, as that is stored.
    ///
    /// # Errors
    /// The answer is not well-formed.
    pub fn handle_accepted(
        &mut self,
        payload: &[u8],
        view: &mut View,
        time: Time,
    ) -> Result<Option<Entry>, WriteError> {
        match std::mem::replace(&mut self.attempt, Attempt::Sending) {
            Attempt::Sending => Err(WriteError::Malformed),
            Attempt::Committed { sent_at, .. } => {
                let accepted = Accepted::decode(payload).ok_or(WriteError::Malformed)?;
                view.clock.handle_answer(accepted.now_ms, sent_at, time);
                Ok(self.learn_accepted(accepted, view))
            }
        }
    }

    /// Tells the view what a committed write has changed. Returns the first entry.
    fn learn_accepted(&self, accepted: Accepted, view: &mut View) -> Option<Entry> {
        let mut stamping = accepted.stamping;
        if let (Scope::Replace(_), Some(clock)) = (&self.scope, self.clock) {
            // The daemon may have lifted the replace: stored its entries with a later clock, because writes with the
            // original clock are no longer accepted. The view gets the original clock, because the replace still loses
            // to everything that was written since then.
            stamping.first.clock = clock;
        }
        let drafts = self.drafts.borrow().iter(self.ttl_ms);
        // A replace of a wider prefix accepts targets, but stores none.
        let stored = drafts.enumerate().filter(|(_, draft)| !self.scope.ignores(draft));
        let mut entries = stored.map(|(index, draft)| stamping.entry(index, &draft));
        // The write was overtaken, and its entries may have lost without a trace.
        if let Some(winners) = accepted.winners {
            view.learn_write(winners.into_iter(), None);
            return entries.next();
        }
        let cutoff = self.scope.replaced_prefix().and_then(|prefix| Entry::of_cutoff(prefix, stamping.first.clock));
        view.learn_write(entries, cutoff)
    }

    /// Ends an attempt that has no answer, or whose answer says that no peer has confirmed it. Returns whether the
    /// write may be repeated.
    pub fn handle_no_answer(&mut self) -> bool {
        match std::mem::replace(&mut self.attempt, Attempt::Sending) {
            // Without a commit, or with one that only asks, the daemon has stored nothing.
            Attempt::Sending | Attempt::Committed { commit: Commit { intent: Intent::Ask, .. }, .. } => {}
            // The write may be stored with this clock, so all further attempts must carry it.
            Attempt::Committed { commit, .. } => {
                self.is_unconfirmed = true;
                self.clock = Some(commit.clock);
            }
        }
        // A fill is not repeated. The mesh may have lost a key that was set since, so its source must read again.
        !matches!(self.scope, Scope::Complete(_))
    }
}
