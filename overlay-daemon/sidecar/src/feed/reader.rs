//! Gives the subscription of an application its timer.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::StatusCode;
use overlay_protocol::client::feeds::{self, Feed as _, Interest, Subscription, Topics};
use overlay_protocol::client::subscriber::{Position, Start};
use overlay_protocol::doubt::Doubt;
use overlay_protocol::time::Millis;
use tokio::time::{Instant, timeout_at};

use super::registry::FeedRegistry;
use super::upstream::Feed;
use crate::authorization::BearerToken;
use crate::event::Line;
use crate::memory;
use crate::pod_token::{Access, TokenGuard};
use crate::problem::Problem;

/// How long the answer to a request waits for a mesh that is away. httpx gives up after 5 s.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);

/// What a reader has for its application.
pub(crate) type Next = feeds::Next<Line>;

/// Reads the messages and gaps of its topics.
#[derive(Debug)]
pub(crate) struct Reader {
    feeds: Arc<FeedRegistry>,
    token: BearerToken,
    guard: TokenGuard,
    subscription: Subscription<Feed>,
}

impl Reader {
    /// Subscribes. If the mesh is away, it returns after a while, and still gets everything from `start` on.
    pub(crate) async fn open(
        feeds: Arc<FeedRegistry>,
        token: BearerToken,
        topics: Topics,
        start: Start,
    ) -> Result<Self, Problem> {
        let guard = feeds.pod_token().guard(&token, Access::Messages(&topics))?;
        let interest = interest(&token, topics)?;
        let clock = feeds.clock();
        let id = feeds.next_reader_id();
        let mut subscription = Subscription::open(id, interest, start, &mut feeds.of(&token), clock.time())?;
        let deadline = Instant::now() + ADMISSION_TIMEOUT;
        while !subscription.feed().is_accepted(deadline).await? {
            if Instant::now() >= deadline || !subscription.leave_retired_feed(&mut feeds.of(&token), clock.time())? {
                subscription.handle_delay(&mut feeds.of(&token), clock.time())?;
                break;
            }
        }
        subscription.settle(clock.time());
        Ok(Self { feeds, token, guard, subscription })
    }

    /// Where another subscription would go on, right after the last item.
    pub(crate) fn position(&self) -> Position {
        self.subscription.position()
    }

    /// Why it is not current. None if it is.
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        self.subscription.doubt()
    }

    /// Whether it reads from the daemon's log.
    pub(crate) fn is_replaying(&self) -> bool {
        !self.subscription.feed().is_live()
    }

    /// Waits for the next message, gap or change of its doubt. An error ends the subscription. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Next, Problem> {
        let clock = self.feeds.clock();
        loop {
            let due = self.subscription.poll_timeout();
            let reading = poll_fn(|cx| self.poll_next(due, cx));
            let next = match due {
                Some(at) => timeout_at(clock.instant_at(at), reading).await.unwrap_or(None),
                None => reading.await,
            };
            if let Some(next) = next {
                return next;
            }
        }
    }

    /// Returns None if the subscription's timeout is no longer `due`.
    fn poll_next(&mut self, due: Option<Millis>, cx: &Context<'_>) -> Poll<Option<Result<Next, Problem>>> {
        // This comes first, so that the position passes no message that the application doesn't get.
        if let Err(problem) = self.guard.check(Access::Messages(self.subscription.topics())) {
            return Poll::Ready(Some(Err(problem)));
        }
        let time = self.feeds.clock().time();
        match self.subscription.poll_next(&mut self.feeds.of(&self.token), cx.waker(), time) {
            Poll::Pending if self.subscription.poll_timeout() != due => Poll::Ready(None),
            next => next.map(Some),
        }
    }

    /// What it takes to remember the last message of each publisher on each topic.
    pub(crate) fn flow_bytes(&self) -> usize {
        self.subscription.flow_bytes()
    }

    /// Whether `problem` says that the sidecar is short of memory, which may soon be over.
    pub(crate) fn is_lack_of_memory(&self, problem: &Problem) -> bool {
        *problem == memory::used_up(self.feeds.budget())
    }
}

/// The interest of a request. If no daemon can be asked about so many topics, their permission is checked here.
fn interest(token: &BearerToken, topics: Topics) -> Result<Interest, Problem> {
    let Some(claims) = token.claims() else {
        if !topics.fit_a_subscription() {
            return Err(Problem::new(StatusCode::UNAUTHORIZED, "the token's claims cannot be read"));
        }
        return Ok(Interest::new(topics, Topics::default(), 0));
    };
    let allowed = Topics::from_iter(claims.subscribe);
    if !topics.fit_a_subscription()
        && let Some(topic) = allowed.first_uncovered(&topics)
    {
        let detail = format!(
            "the token does not allow the topic {:?}: add it to subscribe of its holder. Client: {}",
            topic.as_str(),
            claims.sub
        );
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    Ok(Interest::new(topics, allowed, claims.exp.saturating_mul(1_000)))
}
