//! A subscription of an application. It moves from feed to feed, and its application doesn't notice.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use overlay_protocol::subscriber::{self, Doubt, Position, Start};
use overlay_sync::CountedBytes;
use tokio::time::{Instant, timeout};

use super::buffer::{End, Item};
use super::registry::{Feeds, Interest};
use super::upstream::Feed;
use crate::memory;
use crate::problem::Problem;

/// How long the answer to a request waits for a mesh that is away. httpx gives up after 5 s.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a reader tries to move to the newest live feed, until it is there.
const MOVE_INTERVAL: Duration = Duration::from_secs(2);
/// A reader whose flows take less than this has hardly grown since its admission.
const FEW_FLOWS_BYTES: usize = 2 << 10;

/// What a reader has for its application.
#[derive(Debug)]
pub(crate) enum Next {
    Item(Item),
    /// It has become current, or has another cause not to be.
    Doubt,
}

/// Reads the messages and gaps of its topics.
#[derive(Debug)]
pub(crate) struct Reader {
    id: u64,
    feeds: Arc<Feeds>,
    interest: Interest,
    feed: Arc<Feed>,
    cursor: subscriber::Reader,
    /// The live feed that it reads, or keeps open in order to move there.
    live: Option<Arc<Feed>>,
    move_at: Instant,
    flows_memory: CountedBytes,
}

impl Reader {
    /// Subscribes. If the mesh is away, it returns after a while, and still gets everything from `start` on.
    pub(crate) async fn open(feeds: Arc<Feeds>, interest: Interest, start: Start) -> Result<Self, Problem> {
        let now = feeds.unix_ms();
        let (feed, point) = match start {
            Start::Now => {
                let feed = feeds.live(&interest, None)?;
                feed.buffer().expire(now);
                let point = feed.buffer().events.seek_start(|topic| interest.topics.contains(topic), now);
                (feed, point.since(now))
            }
            _ => feeds.replay(&interest, start, None, true)?,
        };
        let cursor = subscriber::Reader::new(point, interest.topics.len(), now);
        let id = feeds.next_reader_id();
        let move_at = Instant::now() + MOVE_INTERVAL;
        let flows_memory = feeds.budget().count(0);
        let mut reader = Self { id, feeds, interest, feed, cursor, live: None, move_at, flows_memory };
        if !reader.feed.is_accepted(ADMISSION_TIMEOUT).await? && reader.feed.is_live() {
            // A live feed would begin whenever the mesh is back, and others may publish before that.
            reader.replay(true)?;
        }
        reader.feed.buffer().expire(reader.feeds.unix_ms());
        reader.cursor.settle(&reader.feed.buffer().events, |topic| reader.interest.topics.contains(topic));
        Ok(reader)
    }

    /// Where another subscription would go on, right after the last item.
    pub(crate) fn position(&self) -> Position {
        self.cursor.position()
    }

    /// Why it is not current. None if it is.
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        self.cursor.doubt()
    }

    /// Whether it reads from the daemon's log.
    pub(crate) fn is_replaying(&self) -> bool {
        !self.feed.is_live()
    }

    /// Waits for the next message, gap or change of its doubt. An error ends the subscription. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Next, Problem> {
        self.count_flows()?;
        let mut is_quiet = false;
        loop {
            let read = if self.is_in_newest_feed() {
                is_quiet = false;
                poll_fn(|cx| self.poll_read_until_superseded(cx)).await
            } else {
                let read = self.move_and_read(is_quiet).await;
                is_quiet = read.is_none();
                read
            };
            match read {
                Some(Ok(Some(item))) => return Ok(Next::Item(self.narrow(item))),
                Some(Ok(None)) => return Ok(Next::Doubt),
                Some(Err(End::Evicted | End::Panicked)) => {
                    let before = self.doubt().map(|doubt| doubt.cause);
                    self.replay(false)?;
                    if self.doubt().map(|doubt| doubt.cause) != before {
                        return Ok(Next::Doubt);
                    }
                }
                Some(Err(End::Failed(problem))) => return Err(problem),
                None => {}
            }
        }
    }

    /// Ends a reader whose flows no longer fit. If it forgot them instead, it could repeat a message or hide a gap.
    fn count_flows(&mut self) -> Result<(), Problem> {
        let bytes = self.cursor.flow_bytes();
        self.flows_memory.set(bytes);
        let budget = self.feeds.budget();
        if bytes > FEW_FLOWS_BYTES && memory::is_exhausted(budget) {
            budget.count_disconnects(1);
            return Err(memory::used_up(budget));
        }
        Ok(())
    }

    /// Whether `problem` says that the sidecar is short of memory, which may soon be over.
    pub(crate) fn is_lack_of_memory(&self, problem: &Problem) -> bool {
        *problem == memory::used_up(self.feeds.budget())
    }

    /// Whether it has nowhere to move, and so needs no timer.
    fn is_in_newest_feed(&self) -> bool {
        self.live.as_ref().is_some_and(|live| Arc::ptr_eq(live, &self.feed)) && !self.feed.buffer().is_superseded()
    }

    /// Tries to move if that is due, and reads. `None` if nothing comes for [`MOVE_INTERVAL`].
    async fn move_and_read(&mut self, is_quiet: bool) -> Option<Result<Option<Item>, End>> {
        if Instant::now() >= self.move_at {
            self.move_at = Instant::now() + MOVE_INTERVAL;
            self.move_to_live(is_quiet);
        }
        timeout(MOVE_INTERVAL, poll_fn(|cx| self.poll_read(cx))).await.ok()
    }

    fn poll_read_until_superseded(&mut self, cx: &Context<'_>) -> Poll<Option<Result<Option<Item>, End>>> {
        match self.poll_read(cx) {
            Poll::Pending if self.feed.buffer().is_superseded() => {
                // Not at once: the newer feed may end soon, unless this reader keeps it open.
                self.move_at = Instant::now() + MOVE_INTERVAL;
                Poll::Ready(None)
            }
            read => read.map(Some),
        }
    }

    fn poll_read(&mut self, cx: &Context<'_>) -> Poll<Result<Option<Item>, End>> {
        let reader = (self.id, &mut self.cursor);
        let now = self.feeds.unix_ms();
        let read = self.feed.buffer().poll_read(reader, &self.interest.topics, cx.waker(), now);
        if read.is_pending() {
            self.feed.handle_demand();
        }
        read
    }

    /// A gap in a feed with more topics may have counted messages that this reader doesn't want.
    fn narrow(&self, item: Item) -> Item {
        match item {
            Item::Gap { topic: None, .. } if self.feed.topics != *self.interest.topics => {
                Item::Gap { missed: 0, topic: self.interest.topics.only() }
            }
            item => item,
        }
    }

    fn replay(&mut self, may_repeat: bool) -> Result<(), Problem> {
        let (feed, point) =
            self.feeds.replay(&self.interest, Start::After(self.position()), self.doubt(), may_repeat)?;
        self.cursor.resume(point, self.feeds.unix_ms());
        self.join(feed);
        Ok(())
    }

    fn move_to_live(&mut self, is_quiet: bool) {
        if !self.feeds.may_share(&self.interest) {
            return;
        }
        let Ok(live) = self.feeds.live(&self.interest, self.live.as_ref()) else { return };
        self.live = Some(Arc::clone(&live));
        let wants = |topic: &_| self.interest.topics.contains(topic);
        let has_moved = !Arc::ptr_eq(&live, &self.feed) && self.cursor.move_to(&live.buffer().events, wants, is_quiet);
        if has_moved {
            self.join(live);
        }
    }

    fn join(&mut self, feed: Arc<Feed>) {
        self.feed.buffer().remove_reader(self.id);
        self.feed = feed;
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.feed.buffer().remove_reader(self.id);
    }
}
