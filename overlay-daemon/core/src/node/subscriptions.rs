//! Which subscriptions are served when. What each of them gets is decided by its [`crate::gossip::Cursor`].

use std::collections::BTreeMap;

use super::context::Context;
use super::events::SessionId;
use super::session_state::StreamKind;
use super::topic_table::TopicTable;
use crate::gossip::{Delivery, Step};
use crate::status::Reason;
use crate::time::{Deadline, Millis};

/// Messages of the log that are looked at in a row for one session, at most.
const MAX_LOOKUPS: u32 = 256;
/// Sessions that are looked at in one turn because nothing else reminds of them, at most.
const MAX_RESUMED: usize = 16;
/// Milliseconds between two such turns.
const RESUME_MS: u64 = 2;
/// The same while all of them wait for messages that the daemon gets from a peer.
const AWAIT_MS: u64 = 20;

/// The subscribers of each topic, and those that are behind.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    pub(super) topics: TopicTable,
    /// Sessions with a subscription that is behind. True for those whose writer has nothing to send, and so
    /// won't remind of them.
    behind: BTreeMap<SessionId, bool>,
    /// When to look at those, and the last one that was.
    resume: Deadline,
    resumed: SessionId,
}

impl Subscriptions {
    pub(super) fn remove_session(&mut self, id: SessionId) {
        self.behind.remove(&id);
    }

    /// Whether a session has a subscription that is behind.
    pub(super) fn is_behind(&self, id: SessionId) -> bool {
        self.behind.contains_key(&id)
    }

    /// The sessions with a subscription that is behind.
    pub(super) fn behind(&self) -> impl Iterator<Item = SessionId> {
        self.behind.keys().copied()
    }

    /// A subscription of this session has something to read.
    pub(super) fn add_behind(&mut self, id: SessionId, now: Millis) {
        self.behind.insert(id, true);
        self.resume.by(now);
    }

    /// When [`Self::resume_subscriptions`] has something to do.
    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.resume.get()
    }

    /// Queues a new entry of the log for every subscriber of its topic.
    pub(super) fn deliver(&mut self, cx: &mut Context, delivery: &Delivery) {
        let entry = &delivery.entry;
        let topics = &self.topics;
        let log_end = cx.engine.log_end();
        let of_topic = entry.topic().into_iter().flat_map(|topic| topics.subscribers(entry.tenant, topic));
        let of_any = entry.topic().is_none().then(|| topics.all(entry.tenant)).into_iter().flatten();
        for subscriber in of_topic.chain(of_any) {
            let step = cx.sessions.serve(subscriber, |cursor, capacity| cursor.offer(delivery, log_end, capacity));
            if matches!(step, Step::Full) {
                self.behind.entry(subscriber.0).or_insert(true);
                self.resume.by(Millis(0));
            }
        }
    }

    /// Gives a session's subscriptions what they lack of the log, as far as its queue has capacity.
    pub(super) fn catch_up(&mut self, cx: &mut Context, id: SessionId, now: Millis) {
        let Some(state) = cx.sessions.get_mut(id).filter(|_| self.is_behind(id)) else { return };
        let streams: Vec<u64> =
            state.cursors().filter(|(_, it)| it.needs_reading()).map(|(corr_id, _)| corr_id).collect();
        let mut lookups = MAX_LOOKUPS;
        let mut pause_ms = None;
        for corr_id in streams {
            loop {
                match cx
                    .sessions
                    .serve((id, corr_id), |cursor, capacity| cx.engine.read(cursor, capacity, &mut lookups, now))
                {
                    Step::Send(_) => continue,
                    Step::Overflow(_) => {
                        cx.sessions.count_rejection(Reason::Overflow);
                        continue;
                    }
                    Step::Full => pause_ms = Some(RESUME_MS),
                    Step::Waiting => pause_ms = pause_ms.or(Some(AWAIT_MS)),
                    Step::Done => {}
                }
                break;
            }
        }
        let Some(pause_ms) = pause_ms else { return self.remove_session(id) };
        let is_idle = cx.sessions.is_idle(id);
        self.behind.insert(id, is_idle);
        if is_idle {
            self.resume.by(now.after(pause_ms));
        }
    }

    /// A client has pinged: its subscriptions are told how far they have come.
    pub(super) fn tell_progress(&mut self, cx: &mut Context, id: SessionId, now: Millis) {
        let Some(state) = cx.sessions.get_mut(id) else { return };
        state.cursors().for_each(|(_, cursor)| cursor.request_progress());
        self.behind.entry(id).or_insert(true);
        self.catch_up(cx, id, now);
    }

    /// Has every subscription told what has changed for it. `has_news` is that of the engine.
    pub(super) fn review_subscriptions(&mut self, cx: &mut Context, has_news: bool, now: Millis) {
        for (id, state) in cx.sessions.iter_mut() {
            for (_, cursor) in state.cursors() {
                cx.engine.review_cursor(cursor, has_news, now);
                if cursor.needs_reading() {
                    self.add_behind(id, now);
                }
            }
        }
    }

    /// Goes on with subscriptions that are behind although nothing is queued for them: there was no memory,
    /// or they have much of the log to look through. Returns the sessions that it has looked at.
    pub(super) fn resume_subscriptions(&mut self, cx: &mut Context, now: Millis) -> Vec<SessionId> {
        if !self.resume.take_due(now) {
            return Vec::new();
        }
        let is_waiting = |(id, waiting): (&SessionId, &bool)| waiting.then_some(*id);
        let after = SessionId(self.resumed.0.saturating_add(1));
        let later = self.behind.range(after..).filter_map(is_waiting);
        let earlier = self.behind.range(..after).filter_map(is_waiting);
        let mut waiting: Vec<SessionId> = later.chain(earlier).take(MAX_RESUMED + 1).collect();
        for id in waiting.iter().copied().take(MAX_RESUMED) {
            self.resumed = id;
            self.catch_up(cx, id, now);
        }
        if waiting.len() > MAX_RESUMED {
            let pause_ms = if cx.engine.is_starting(now) { AWAIT_MS } else { RESUME_MS };
            self.resume.by(now.after(pause_ms));
        }
        waiting.truncate(MAX_RESUMED);
        waiting
    }

    /// The drain began: every subscription ends after the messages that were logged before. Returns all sessions.
    pub(super) fn end_subscriptions(&mut self, cx: &mut Context) -> Vec<SessionId> {
        self.topics.clear();
        let mut ids = Vec::new();
        for (id, state) in cx.sessions.iter_mut() {
            let streams = state.protocol.streams();
            let subscriptions = streams.filter(|(_, stream)| matches!(stream.kind, StreamKind::Subscribe(_)));
            state.ending = subscriptions.map(|(corr_id, _)| corr_id).collect();
            state.cursors().for_each(|(_, cursor)| cursor.handle_drain(cx.engine.log_end()));
            if state.cursors().any(|(_, cursor)| cursor.needs_reading()) {
                self.add_behind(id, Millis(0));
            }
            ids.push(id);
        }
        ids
    }
}
