//! Schedules the delivery of messages to subscribers.
//!
//! A slow subscriber must neither block the others nor build up an unbounded queue. So each subscription has a
//! [`crate::gossip::Cursor`] into the daemon's log of messages. Normally, a new message goes straight into the
//! session's outbox. If the outbox is full, the subscription falls *behind*, and later catches up from the log.
//!
//! A session catches up whenever its writer finishes a batch. But the writer may have nothing to send, for example
//! because memory is short. A timer resumes such sessions, a few at a time and in round-robin order. A session
//! that has only used up its turn, as in a replay behind many messages of other topics, sets that timer to fire at once.
//! The shell serves all other sessions in between.
//!
//! Catching up also sends all that is not a message: a *gap*, which reports missed messages, and the subscriber's
//! *position*, from which it could resume. So a session counts as behind while any of that is due, even if it has every
//! message. The same holds while a subscription *waits*, because the daemon can't say yet where in the log it begins.
//! That happens mainly after the daemon's start, while it still fetches earlier messages from its peers.

use std::collections::BTreeMap;

use overlay_protocol::status::Reason;
use overlay_protocol::time::{Deadline, Millis};

use super::topic_table::TopicTable;
use crate::daemon::model::events::SessionId;
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::StreamKind;
use crate::gossip::{Cursor, Delivery, Step};

/// The maximum number of log entries that one call of [`Subscriptions::catch_up`] examines.
const MAX_LOOKUPS: u32 = 256;
/// The maximum number of sessions that are resumed each time the timer fires.
const MAX_RESUMED: usize = 16;
/// The delay of the timer while subscriptions wait for capacity.
const RESUME_MS: u64 = 2;
/// The delay of the timer while subscriptions wait to begin. That depends on peers, so quick retries would be wasted.
const AWAIT_MS: u64 = 20;

/// The event that makes a session continue to catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wakeup {
    /// The session's writer finishes a batch.
    BatchSent,
    /// The timer fires. The writer may be idle, so the session can't rely on a finished batch.
    Timer,
}

/// The reason for [`Subscriptions::review_subscriptions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::daemon) enum ReviewTrigger {
    /// A second has passed.
    Tick,
    /// [`crate::gossip::Engine::poll_news`] has asked for a review, because the daemon's knowledge of which messages
    /// exist has changed. The review must run before the next delivery.
    GossipNews,
}

/// The subscribers of each topic, and the sessions that have to catch up.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Subscriptions {
    /// The subscribers of each tenant and topic. A subscriber is a session's id with the `corr_id` of its stream.
    pub(in crate::daemon) topics: TopicTable,
    /// The sessions that are behind, in the wide sense of the module's header, and what resumes each.
    behind: BTreeMap<SessionId, Wakeup>,
    /// When to resume the sessions with [`Wakeup::Timer`].
    timer: Deadline,
    /// The position of the round robin.
    last_resumed: SessionId,
}

impl Subscriptions {
    /// Forgets that a session is behind, because it has closed or caught up. `Streams` removes its `topics`.
    pub(in crate::daemon) fn remove_session(&mut self, id: SessionId) {
        self.behind.remove(&id);
    }

    pub(super) fn is_behind(&self, id: SessionId) -> bool {
        self.behind.contains_key(&id)
    }

    pub(in crate::daemon) fn behind(&self) -> impl Iterator<Item = SessionId> {
        self.behind.keys().copied()
    }

    /// Marks a session as behind, and schedules it to catch up at once.
    pub(in crate::daemon) fn add_behind(&mut self, id: SessionId, now: Millis) {
        self.behind.insert(id, Wakeup::Timer);
        self.timer.by(now);
    }

    /// When [`Self::resume_subscriptions`] has something to do.
    pub(in crate::daemon) fn poll_timeout(&self) -> Option<Millis> {
        self.timer.get()
    }

    /// Queues a new entry of the log for every subscriber of its topic.
    pub(in crate::daemon) fn deliver(&mut self, cx: &mut Context, delivery: &Delivery) {
        let entry = &delivery.entry;
        let topics = &self.topics;
        let log_end = cx.gossip.log_end();

        // An entry without a topic is a notice of lost messages of any topic, so it goes to all subscribers.
        let of_topic = entry.topic().into_iter().flat_map(|topic| topics.subscribers(entry.tenant, topic));
        let of_any = entry.topic().is_none().then(|| topics.all(entry.tenant)).into_iter().flatten();
        for subscriber in of_topic.chain(of_any) {
            let step = cx.sessions.serve(subscriber, |cursor, capacity| cursor.offer(delivery, log_end, capacity));
            // The subscriber's session has fallen behind. A deadline of zero makes the timer due at once.
            // A cursor that was behind already, or waits to begin, returns `Done` and reads the entry later.
            if matches!(step, Step::Full) {
                self.behind.entry(subscriber.0).or_insert(Wakeup::Timer);
                self.timer.by(Millis::AT_ONCE);
            }
        }
    }

    /// Fills the outbox of a session that is behind from the log, and schedules the next attempt if more is left.
    pub(in crate::daemon) fn catch_up(&mut self, cx: &mut Context, id: SessionId, now: Millis) {
        if !self.is_behind(id) {
            return;
        }
        let Some(state) = cx.sessions.get_mut(id) else { return };
        let streams: Vec<u64> =
            state.cursors().filter(|(_, cursor)| cursor.needs_reading()).map(|(corr_id, _)| corr_id).collect();

        // The subscriptions share a budget of lookups, so that one session can't block the `Daemon` for long.
        let mut lookups = MAX_LOOKUPS;
        let mut pause_ms = None;
        for corr_id in streams {
            loop {
                let read_log = |cursor: &mut Cursor, capacity| cx.gossip.read(cursor, capacity, &mut lookups, now);
                match cx.sessions.serve((id, corr_id), read_log) {
                    // `serve` has already queued the events.
                    Step::Send(_) => {}
                    // The subscriber has read too slowly and lost messages. `serve` has queued a gap that says so.
                    Step::Overflow(_) => cx.sessions.count_rejection(Reason::Overflow),
                    // There is more to read, but the outbox is full, memory is short, or the lookups are used up.
                    Step::Full => {
                        pause_ms = Some(RESUME_MS);
                        break;
                    }
                    // The subscription waits to begin. If another one is `Full`, its shorter pause applies.
                    Step::Waiting => {
                        pause_ms = pause_ms.or(Some(AWAIT_MS));
                        break;
                    }
                    Step::Done => break,
                }
            }
        }

        let Some(pause_ms) = pause_ms else { return self.remove_session(id) };
        // An idle writer finishes no batch, so only the timer can resume its session.
        if cx.sessions.is_idle(id) {
            self.behind.insert(id, Wakeup::Timer);
            // A session that has used up its lookups has made progress, and waits for nothing but its next turn.
            let resume_at = if lookups == 0 { Millis::AT_ONCE } else { now.after(pause_ms) };
            self.timer.by(resume_at);
        } else {
            self.behind.insert(id, Wakeup::BatchSent);
        }
    }

    /// Asks each subscription of a session to send its position to the client, in an event called a *progress*. Called
    /// when the client pings.
    pub(in crate::daemon) fn tell_progress(&mut self, cx: &mut Context, id: SessionId, now: Millis) {
        let Some(state) = cx.sessions.get_mut(id) else { return };
        for (_, cursor) in state.cursors() {
            cursor.request_progress();
        }
        // `catch_up` sends the positions, but only for a session in `behind`. It removes the entry when it is done.
        self.behind.entry(id).or_insert(Wakeup::Timer);
        self.catch_up(cx, id, now);
    }

    /// Lets the gossip engine check which subscribers must be told their position again, for example because the daemon
    /// has stopped being current. Schedules the sessions that now have something to receive.
    pub(in crate::daemon) fn review_subscriptions(&mut self, cx: &mut Context, trigger: ReviewTrigger, now: Millis) {
        let has_news = trigger == ReviewTrigger::GossipNews;
        for (id, state) in cx.sessions.iter_mut() {
            for (_, cursor) in state.cursors() {
                cx.gossip.review_cursor(cursor, has_news, now);
                if cursor.needs_reading() {
                    self.add_behind(id, now);
                }
            }
        }
    }

    /// If the timer is due, lets the next few sessions with `Wakeup::Timer` catch up.
    ///
    /// Returns those sessions, because two things may have waited for them to catch up, which the caller must now try
    /// again: the answer to a ping, and during the drain, the end of their subscriptions.
    pub(in crate::daemon) fn resume_subscriptions(&mut self, cx: &mut Context, now: Millis) -> Vec<SessionId> {
        if !self.timer.take_due(now) {
            return Vec::new();
        }

        // Continue the round robin. One extra session is taken, only to see whether the timer is needed again.
        let is_waiting = |(id, wakeup): (&SessionId, &Wakeup)| (*wakeup == Wakeup::Timer).then_some(*id);
        let after = SessionId(self.last_resumed.0.saturating_add(1));
        let later = self.behind.range(after..).filter_map(is_waiting);
        let earlier = self.behind.range(..after).filter_map(is_waiting);
        let mut waiting: Vec<SessionId> = later.chain(earlier).take(MAX_RESUMED + 1).collect();
        for id in waiting.iter().copied().take(MAX_RESUMED) {
            self.last_resumed = id;
            self.catch_up(cx, id, now);
        }
        if waiting.len() > MAX_RESUMED {
            // While the daemon is starting, the remaining sessions would only find that they still wait to begin.
            let pause_ms = if cx.gossip.is_starting(now) { AWAIT_MS } else { RESUME_MS };
            self.timer.by(now.after(pause_ms));
        }
        waiting.truncate(MAX_RESUMED);
        waiting
    }

    /// Starts the drain: marks every subscription to end after the messages that are in the log now.
    ///
    /// Returns all sessions. The caller passes each to `Streams::finish_subscriptions`, which ends the subscriptions
    /// of a session that is not behind, for which no timer would fire.
    pub(in crate::daemon) fn end_subscriptions(&mut self, cx: &mut Context) -> Vec<SessionId> {
        // Without subscribers in the index, `deliver` offers them no new messages.
        self.topics.clear();
        let mut ids = Vec::new();
        for (id, state) in cx.sessions.iter_mut() {
            let streams = state.protocol.streams();
            let subscriptions = streams.filter(|(_, stream)| matches!(stream.kind, StreamKind::Subscribe(_)));
            // `Streams::finish_subscriptions` ends the streams in this list once the session is not behind.
            state.draining_subscriptions = subscriptions.map(|(corr_id, _)| corr_id).collect();
            for (_, cursor) in state.cursors() {
                cursor.handle_drain(cx.gossip.log_end());
            }
            if state.cursors().any(|(_, cursor)| cursor.needs_reading()) {
                self.add_behind(id, Millis::AT_ONCE);
            }
            ids.push(id);
        }
        ids
    }
}
