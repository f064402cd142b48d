//! Finds a feed for a subscription, or opens one.

use std::sync::Arc;

use super::interest::Interest;
use super::shared_buffer::{End, SharedBuffer};
use super::shell::{Feed, FeedProvider, FeedRequest, Place};
use super::topics::Topics;
use crate::client::subscriber::{Buffer, JoinPoint, Position, Start};
use crate::counts::Cause;
use crate::doubt::Doubt;
use crate::time::Time;

/// The live feeds of a token: the newest, and those that it is replacing. Each gets its own copy of a message.
pub const MAX_LIVE: usize = 3;
/// How much earlier than a subscription's position a replay may begin that it shares.
const MAX_EARLIER_MS: u64 = 15_000;

/// Why a subscription needs a replay.
#[derive(Clone, Copy, Debug)]
pub(super) enum Occasion {
    /// It begins, and so may get messages from a little before its start.
    Beginning,
    /// It has lost its feed.
    LostFeed,
}

/// The feeds that one subscription may use, at one moment.
pub(super) struct Registry<'a, S> {
    pub(super) feeds: &'a mut S,
    pub(super) interest: &'a Interest,
    pub(super) time: Time,
}

impl<F: Feed, S: FeedProvider<Feed = F>> Registry<'_, S> {
    /// The newest live feed, if it covers the topics, or else a new one. `known` is one that does cover them.
    pub(super) fn live(&mut self, known: Option<&Arc<F>>) -> Result<Arc<F>, F::Error> {
        let mut live = self.shared();
        live.retain(|feed| feed.is_live());
        if let Some(newest) = live.last()
            && (known.is_some_and(|known| Arc::ptr_eq(known, newest)) || self.is_covered_by(newest))
        {
            // A newer one may have ended before any subscription moved there.
            newest.buffer().set_superseded(false);
            return Ok(Arc::clone(newest));
        }
        let mut topics = self.interest.union(live.iter().map(|feed| feed.topics()));
        if live.len() >= MAX_LIVE {
            // More topics are likely to follow.
            topics = self.interest.widen(topics);
            // A new topic never waits for the readers of the oldest feed. Those that can't join another one get a replay.
            let oldest = live.remove(0);
            oldest.buffer().close(End::Evicted);
            oldest.handle_retirement();
        }
        let (newest, _) = self.open(topics, Start::Now, self.doubt(Cause::Disconnected))?;
        for feed in &live {
            feed.buffer().set_superseded(true);
        }
        Ok(newest)
    }

    /// A feed that has everything from `start` on. `doubt` is that of the subscription, if it has one.
    ///
    /// Once the token's feeds take a quarter of the sessions, a new replay asks for the topics of all, so that others can
    /// share it. From three quarters on, subscriptions without counts share replays even if that repeats messages.
    pub(super) fn replay(
        &mut self,
        mut start: Start,
        occasion: Occasion,
        doubt: Option<Doubt>,
    ) -> Result<Place<F>, F::Error> {
        let feeds = self.shared();
        let sessions = self.feeds.sizes().sessions;
        let is_crowded = feeds.len() >= sessions / 4;
        let are_sessions_short = feeds.len() >= sessions - sessions / 4;
        let position = start.position(self.time.unix_ms);
        let may_join_by_time =
            are_sessions_short && matches!(occasion, Occasion::Beginning) && position.counts.is_none();

        let wants = |topic: &_| self.interest.topics.contains(topic);
        if let Some(place) = self.find(&feeds, &start, |events, position| events.seek(position, wants)) {
            return Ok(place);
        }
        if may_join_by_time {
            if let Some(place) = self.find(&feeds, &start, Buffer::seek_by_time) {
                return Ok(place);
            }
            // The readers of one feed lose their connections at the same message, and can still share exactly.
            let is_common = |feed: &Arc<F>| feed.replay_from().is_some_and(|from| from.last == position.last);
            if !feeds.iter().any(is_common) {
                start = Start::Earlier { age_ms: start.age_ms(self.time), last: None };
            }
        }

        let topics = if is_crowded {
            self.interest.widen(self.interest.union(feeds.iter().map(|feed| feed.topics())))
        } else {
            self.interest.union(std::iter::empty())
        };
        self.open(topics, start, doubt.unwrap_or_else(|| self.doubt(Cause::Behind)))
    }

    /// The newest of these feeds that suits a subscription with this start, and in which `seek` finds a place.
    fn find(
        &self,
        feeds: &[Arc<F>],
        start: &Start,
        seek: impl Fn(&Buffer<F::Body>, &Position) -> Option<JoinPoint>,
    ) -> Option<Place<F>> {
        let unix_ms = start.position(self.time.unix_ms).unix_ms;
        let is_near = |from: &Position| unix_ms.saturating_sub(from.unix_ms) <= MAX_EARLIER_MS;
        let is_suitable = |feed: &&Arc<F>| feed.replay_from().is_none_or(is_near) && self.is_covered_by(feed);
        let seek_in = |buffer: &SharedBuffer<_, _>| seek(&buffer.events, &buffer.position_of(start, self.time)?);
        let mut suitable = feeds.iter().rev().filter(is_suitable);
        suitable.find_map(|feed| seek_in(&feed.buffer()).map(|point| (Arc::clone(feed), point)))
    }

    fn is_covered_by(&self, feed: &F) -> bool {
        feed.topics().covers(&self.interest.topics)
    }

    fn doubt(&self, cause: Cause) -> Doubt {
        Doubt { cause, since_unix_ms: self.time.unix_ms }
    }

    /// The open feeds that the subscription may join, oldest first.
    fn shared(&self) -> Vec<Arc<F>> {
        if !self.interest.may_share(self.time.unix_ms) {
            return Vec::new();
        }
        let mut feeds = self.feeds.shared();
        feeds.retain(|feed| !feed.buffer().is_closed());
        feeds
    }

    fn open(&mut self, topics: Topics, start: Start, doubt: Doubt) -> Result<Place<F>, F::Error> {
        let is_shared = self.interest.may_share(self.time.unix_ms);
        self.feeds.open(FeedRequest { topics, start, doubt, is_shared })
    }
}
