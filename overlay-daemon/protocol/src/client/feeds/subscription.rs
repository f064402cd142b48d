//! The subscription of an application. It moves from feed to feed, and its application doesn't notice.

use std::sync::Arc;
use std::task::{Poll, Waker};

use super::interest::Interest;
use super::registry::{Occasion, Registry};
use super::shared_buffer::End;
use super::shell::{Feed, FeedProvider};
use super::topics::Topics;
use crate::client::subscriber::{Item, Position, Reader, Start};
use crate::doubt::Doubt;
use crate::time::{Millis, Time};

/// How often a subscription tries to move to the newest live feed, until it is there.
const MOVE_INTERVAL_MS: u64 = 2_000;

/// What a subscription has for its application.
#[derive(Debug)]
pub enum Next<T> {
    /// A message or a gap.
    Item(Item<T>),
    /// It has become current, or has another cause not to be.
    Doubt,
}

/// Reads the messages and gaps of its topics from shared feeds.
///
/// 1. Call [`Self::open`], and give a daemon some time to accept [its feed](Self::feed). If that is retired meanwhile,
///    call [`Self::leave_retired_feed`], and wait on.
/// 2. If none has, call [`Self::handle_delay`]. In any case, call [`Self::settle`].
/// 3. Call [`Self::poll_next`] whenever the application wants more. While that is pending, call it again when the waker
///    or [`Self::poll_timeout`] says so.
#[derive(Debug)]
pub struct Subscription<F: Feed> {
    /// Tells it from the other readers of a feed.
    id: u64,
    interest: Interest,
    feed: Arc<F>,
    reader: Reader,
    /// The live feed that it reads, or keeps open in order to move there.
    live: Option<Arc<F>>,
    /// When it next tries to move. None while it reads the newest live feed.
    move_at: Option<Millis>,
    opened_at: Time,
    /// How long before `opened_at` it began. Until it has counts, only that says where it must go on.
    age_ms: u64,
}

impl<F: Feed> Subscription<F> {
    /// Subscribes. `id` must differ from that of every other subscription.
    ///
    /// # Errors
    /// It needs a new feed, and that can't be opened.
    pub fn open(
        id: u64,
        interest: Interest,
        start: Start,
        feeds: &mut impl FeedProvider<Feed = F>,
        time: Time,
    ) -> Result<Self, F::Error> {
        let max_flows = feeds.sizes().reader_flows + interest.topics.len();
        let age_ms = start.age_ms(time);
        let needs_gap = start.needs_gap();
        let start = match start {
            // The gap is this subscription's own, and not one of a feed that others share.
            Start::After(position) if needs_gap => Start::Earlier { age_ms, last: position.last },
            start => start,
        };
        let mut registry = Registry { feeds, interest: &interest, time };
        let (feed, point) = if start == Start::Now {
            let feed = registry.live(None)?;
            let point = feed.buffer().seek_start(&interest.topics, time);
            (feed, point)
        } else {
            registry.replay(start, Occasion::Beginning, None)?
        };
        let mut reader = Reader::new(point, max_flows, time.unix_ms);
        if needs_gap {
            reader.begin_with_gap(time.unix_ms);
        }
        let move_at = Some(time.now.after(MOVE_INTERVAL_MS));
        Ok(Self { id, interest, feed, reader, live: None, move_at, opened_at: time, age_ms })
    }

    /// Begins again at the newest live feed if its own is retired, and returns whether it has. Its application has no
    /// answer yet, and so misses nothing.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn leave_retired_feed(
        &mut self,
        feeds: &mut impl FeedProvider<Feed = F>,
        time: Time,
    ) -> Result<bool, F::Error> {
        if !self.feed.is_live() || !self.feed.buffer().is_evicted() {
            return Ok(false);
        }
        let max_flows = feeds.sizes().reader_flows + self.interest.topics.len();
        let feed = Registry { feeds, interest: &self.interest, time }.live(None)?;
        let point = feed.buffer().seek_start(&self.interest.topics, time);
        self.reader = Reader::new(point, max_flows, time.unix_ms);
        self.join(feed);
        Ok(true)
    }

    /// No daemon has accepted its feed in time. A live feed would begin whenever the mesh is back, and others may publish
    /// before that. So it takes a replay instead.
    ///
    /// # Errors
    /// That replay can't be opened.
    pub fn handle_delay(&mut self, feeds: &mut impl FeedProvider<Feed = F>, time: Time) -> Result<(), F::Error> {
        if self.feed.is_live() { self.replay(Occasion::Beginning, feeds, time) } else { Ok(()) }
    }

    /// Brings its first position and doubt up to date.
    pub fn settle(&mut self, time: Time) {
        let mut buffer = self.feed.buffer();
        buffer.expire(time);
        self.reader.settle(&buffer.events, |topic| self.interest.topics.contains(topic));
    }

    /// The topics that its application has asked for.
    #[must_use]
    pub fn topics(&self) -> &Topics {
        &self.interest.topics
    }

    /// The feed that it reads.
    #[must_use]
    pub fn feed(&self) -> &Arc<F> {
        &self.feed
    }

    /// Where another subscription would go on, right after the last item.
    #[must_use]
    pub fn position(&self) -> Position {
        let mut position = self.reader.position();
        if position.counts.is_none() {
            position.unix_ms = self.opened_at.unix_ms.saturating_sub(self.age_ms);
        }
        position
    }

    /// Where another feed has to go on.
    fn resumption(&self, time: Time) -> Start {
        let position = self.reader.position();
        if position.counts.is_some() {
            return Start::After(position);
        }
        Start::Earlier { age_ms: self.age_ms, last: position.last }.postponed(self.opened_at, time)
    }

    /// Why it is not current. None if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.reader.doubt()
    }

    /// See [`Reader::flow_bytes`].
    #[must_use]
    pub fn flow_bytes(&self) -> usize {
        self.reader.flow_bytes()
    }

    /// When it tries to move to another feed.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        self.move_at
    }

    /// Takes the next message, gap or change of its doubt. An error ends the subscription.
    pub fn poll_next(
        &mut self,
        feeds: &mut impl FeedProvider<Feed = F>,
        waker: &Waker,
        time: Time,
    ) -> Poll<Result<Next<F::Body>, F::Error>> {
        self.move_if_due(feeds, time);
        loop {
            let read = self.feed.buffer().poll_read(self.id, &mut self.reader, &self.interest.topics, waker, time);
            let Poll::Ready(read) = read else {
                self.feed.handle_demand();
                return Poll::Pending;
            };
            match read {
                Ok(Some(item)) => return Poll::Ready(Ok(Next::Item(self.narrow(item)))),
                Ok(None) => return Poll::Ready(Ok(Next::Doubt)),
                Err(End::Failed(error)) => return Poll::Ready(Err(error)),
                Err(End::Evicted | End::Panicked) => {
                    let doubt_before = self.doubt();
                    self.replay(Occasion::LostFeed, feeds, time)?;
                    if self.doubt().map(|doubt| doubt.cause) != doubt_before.map(|doubt| doubt.cause) {
                        return Poll::Ready(Ok(Next::Doubt));
                    }
                }
            }
        }
    }

    /// A gap in a feed with more topics may have counted messages that this subscription doesn't want.
    fn narrow(&self, item: Item<F::Body>) -> Item<F::Body> {
        let Item::Gap { topic: None, missed } = item else { return item };
        let missed = if *self.feed.topics() == *self.interest.topics { missed } else { 0 };
        Item::Gap { missed, topic: self.interest.topics.only() }
    }

    fn replay(
        &mut self,
        occasion: Occasion,
        feeds: &mut impl FeedProvider<Feed = F>,
        time: Time,
    ) -> Result<(), F::Error> {
        let start = self.resumption(time);
        let mut registry = Registry { feeds, interest: &self.interest, time };
        let (feed, point) = registry.replay(start, occasion, self.reader.doubt())?;
        self.reader.resume(point, time.unix_ms);
        self.join(feed);
        self.move_at.get_or_insert(time.now.after(MOVE_INTERVAL_MS));
        Ok(())
    }

    fn move_if_due(&mut self, feeds: &mut impl FeedProvider<Feed = F>, time: Time) {
        let next_attempt_at = Some(time.now.after(MOVE_INTERVAL_MS));
        match self.move_at {
            // Not at once: the newer feed may end soon, unless this subscription keeps it open.
            None if self.feed.buffer().is_superseded() => self.move_at = next_attempt_at,
            Some(at) if at <= time.now => {
                self.move_to_live(feeds, time);
                self.move_at = if self.is_in_newest_feed() { None } else { next_attempt_at };
            }
            None | Some(_) => {}
        }
    }

    fn is_in_newest_feed(&self) -> bool {
        self.live.as_ref().is_some_and(|live| Arc::ptr_eq(live, &self.feed)) && !self.feed.buffer().is_superseded()
    }

    fn move_to_live(&mut self, feeds: &mut impl FeedProvider<Feed = F>, time: Time) {
        if !self.interest.may_share(time.unix_ms) {
            return;
        }
        let mut registry = Registry { feeds, interest: &self.interest, time };
        let Ok(live) = registry.live(self.live.as_ref()) else { return };
        self.live = Some(Arc::clone(&live));
        if Arc::ptr_eq(&live, &self.feed) {
            return;
        }
        self.feed.buffer().stop_waiting(self.id, &mut self.reader);
        let wants = |topic: &_| self.interest.topics.contains(topic);
        let mut buffer = live.buffer();
        buffer.expire(time);
        let has_moved = self.reader.move_to(&buffer.events, wants);
        drop(buffer);
        if has_moved {
            self.join(live);
        }
    }

    fn join(&mut self, feed: Arc<F>) {
        self.feed.buffer().remove_reader(self.id);
        self.feed = feed;
    }
}

impl<F: Feed> Drop for Subscription<F> {
    fn drop(&mut self) {
        self.feed.buffer().remove_reader(self.id);
    }
}
