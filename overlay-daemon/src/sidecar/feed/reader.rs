//! A subscription of an application. It moves from feed to feed, and its application doesn't notice.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use overlay_client::Position;
use tokio::time::{Instant, timeout};

use super::buffer::{Cursor, End, Item};
use super::delivered::{Delivered, Novelty};
use super::registry::{Feeds, Interest};
use super::upstream::{Feed, Start};
use crate::sidecar::problem::Problem;

/// How long the answer to a request waits for a mesh that is away. httpx gives up after 5 s.
const PATIENCE: Duration = Duration::from_secs(3);
/// How often a reader tries to move to the newest live feed, until it is there.
const MOVE_INTERVAL: Duration = Duration::from_secs(2);

/// Reads the messages and gaps of its topics.
#[derive(Debug)]
pub(in crate::sidecar) struct Reader {
    id: u64,
    feeds: Arc<Feeds>,
    interest: Interest,
    feed: Arc<Feed>,
    cursor: Cursor,
    /// The time of its position when it joined the feed, until the feed has passed that.
    joined_at: Option<u64>,
    /// The live feed that it reads, or keeps open in order to move there.
    live: Option<Arc<Feed>>,
    move_at: Instant,
    delivered: Delivered,
    /// A message that follows the gap which was just returned.
    after_gap: Option<Item>,
}

impl Reader {
    /// Subscribes. If the mesh is away, it returns after a while, and still gets everything from `start` on.
    pub(in crate::sidecar) async fn open(feeds: Arc<Feeds>, interest: Interest, start: Start) -> Result<Self, Problem> {
        let (feed, cursor) = match start {
            Start::Now => feeds.live(&interest, None)?,
            _ => feeds.replay(&interest, start, true)?,
        };
        let now = feeds.unix_ms();
        let delivered = Delivered::new(interest.topics.len(), now);
        let mut reader = Self {
            id: feeds.next_reader_id(),
            feeds,
            interest,
            feed,
            cursor,
            joined_at: Some(start.position(now).unix_ms().min(now)),
            live: None,
            move_at: Instant::now() + MOVE_INTERVAL,
            delivered,
            after_gap: None,
        };
        if !reader.feed.is_accepted(PATIENCE).await? && reader.feed.is_live() {
            // A live feed would begin whenever the mesh is back, and others may publish before that.
            reader.replay(true)?;
        }
        Ok(reader)
    }

    /// Where another subscription would go on, right after the last item.
    pub(in crate::sidecar) fn position(&self) -> Position {
        let position = self.cursor.position;
        Position::new(position.unix_ms().max(self.joined_at.unwrap_or(0)), position.last())
    }

    /// Waits for the next message or gap. An error ends the subscription. Cancel safe.
    pub(in crate::sidecar) async fn next(&mut self) -> Result<Item, Problem> {
        if let Some(item) = self.after_gap.take() {
            return Ok(item);
        }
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
                Some(Ok(item)) => match self.delivered.insert(&item, self.feeds.unix_ms()) {
                    Novelty::Repeated => {}
                    Novelty::New => return Ok(self.narrow(item)),
                    Novelty::After(gap) => {
                        self.after_gap = Some(item);
                        return Ok(gap);
                    }
                },
                Some(Err(End::Evicted)) => self.replay(false)?,
                Some(Err(End::Failed(problem))) => return Err(problem),
                None => {}
            }
        }
    }

    /// Whether it has nowhere to move, and so needs no timer.
    fn is_in_newest_feed(&self) -> bool {
        self.live.as_ref().is_some_and(|live| Arc::ptr_eq(live, &self.feed)) && !self.feed.buffer().is_superseded()
    }

    /// Tries to move if that is due, and reads. `None` if nothing comes for [`MOVE_INTERVAL`].
    async fn move_and_read(&mut self, is_quiet: bool) -> Option<Result<Item, End>> {
        if Instant::now() >= self.move_at {
            self.move_at = Instant::now() + MOVE_INTERVAL;
            self.move_to_live(is_quiet);
        }
        timeout(MOVE_INTERVAL, poll_fn(|cx| self.poll_read(cx))).await.ok()
    }

    fn poll_read_until_superseded(&mut self, cx: &Context<'_>) -> Poll<Option<Result<Item, End>>> {
        match self.poll_read(cx) {
            Poll::Pending if self.feed.buffer().is_superseded() => {
                // Not at once: the newer feed may end soon, unless this reader keeps it open.
                self.move_at = Instant::now() + MOVE_INTERVAL;
                Poll::Ready(None)
            }
            read => read.map(Some),
        }
    }

    fn poll_read(&mut self, cx: &Context<'_>) -> Poll<Result<Item, End>> {
        let read = self.feed.buffer().poll_read(self.id, &self.interest.topics, &mut self.cursor, cx.waker());
        self.joined_at.take_if(|joined_at| *joined_at < self.cursor.position.unix_ms());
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
        let (feed, cursor) = self.feeds.replay(&self.interest, Start::After(self.position()), may_repeat)?;
        self.join(feed, cursor);
        Ok(())
    }

    fn move_to_live(&mut self, is_quiet: bool) {
        if !self.feeds.may_share(&self.interest) {
            return;
        }
        let Ok((live, head)) = self.feeds.live(&self.interest, self.live.as_ref()) else { return };
        self.live = Some(Arc::clone(&live));
        if Arc::ptr_eq(&live, &self.feed) {
            return;
        }
        let position = self.position();
        // Times depend on the clocks of publishers' daemons. So they decide only where no message can, and only once this
        // reader has caught up.
        let daemons = position.last().zip(head.position.last());
        let lacks_message =
            is_quiet || daemons.is_some_and(|((own, last), (other, _))| own != other && live.buffer().contains(last));
        let by_time = lacks_message && position.unix_ms() > self.delivered.known_since;
        let cursor = live.buffer().seek_exactly(position);
        if let Some(cursor) = cursor.or_else(|| by_time.then(|| live.buffer().seek_by_time(position)).flatten()) {
            self.join(live, cursor);
        }
    }

    fn join(&mut self, feed: Arc<Feed>, cursor: Cursor) {
        self.feed.buffer().remove_reader(self.id);
        (self.feed, self.cursor, self.joined_at) = (feed, cursor, Some(cursor.position.unix_ms()));
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.feed.buffer().remove_reader(self.id);
    }
}
