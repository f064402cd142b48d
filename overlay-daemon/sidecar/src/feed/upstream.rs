//! A feed: one subscription to the mesh, and the task that receives it into a buffer.

use std::ops::{ControlFlow, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use overlay_client::{
    Client, Event, ReceivedMessage, SessionError, SubscribeError, Subscription, TenantId, TopicFilter, Update,
};
use overlay_protocol::client::feeds::{self, ReplayTurn, SharedBuffer, Topics};
use overlay_protocol::client::subscriber::{self, JoinPoint, Position, Start};
use overlay_protocol::counts::Cause;
use overlay_protocol::doubt::Doubt;
use overlay_protocol::time::Time;
use overlay_shared_state::CountedBytes;
use overlay_transport::system::backoff::Backoff;
use overlay_transport::system::restart::{Panicked, catch_panic};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::read_ahead::ReadAhead;
use super::resources::{FeedResources, LiveSession};
use super::session_memory::AdmittedReplay;
use crate::event::{Line, Renderer};
use crate::problem::Problem;

const LIVE_BYTES: usize = 4 << 20;
const REPLAY_BYTES: usize = 1 << 20;
/// In a burst, readers get to run after so many bytes: it evicts nothing that they had no chance to read, and each
/// of them writes several small messages at once.
const BURST_BYTES: usize = 64 << 10;
/// Readers that keep up have taken a message after this time.
const READERS_TIME: Duration = Duration::from_secs(1);
/// How often a replay that nobody reads looks whether it must give up its session.
const UNREAD_INTERVAL: Duration = Duration::from_secs(1);
/// What a feed and its task take, even while it waits for a session.
const FEED_BYTES: usize = 8 << 10;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A gap, or a message as JSON. Clones share their memory.
pub(crate) type Item = subscriber::Item<Line>;
type Buffer = SharedBuffer<Line, Problem>;
type End = feeds::End<Problem>;

/// What the mesh has said to a feed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Admission {
    Unanswered,
    /// The first attempt has failed, or can't be made yet.
    Delayed,
    Accepted,
    Refused(Problem),
    /// Newer live feeds have taken its place.
    Retired,
}

/// What a feed's task and its readers both use.
#[derive(Debug)]
struct State {
    buffer: Mutex<Buffer>,
    demand: Notify,
    admission: watch::Sender<Admission>,
    /// None for a replay, and once the feed has ended.
    live: Mutex<Option<LiveSession>>,
}

impl State {
    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn live(&self) -> MutexGuard<'_, Option<LiveSession>> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A subscription to the mesh. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Feed {
    topics: Topics,
    /// Where a replay begins. `None` for a live feed.
    replay_from: Option<Position>,
    state: Arc<State>,
    receiver: AbortHandle,
    _task: JoinSet<()>,
    _memory: CountedBytes,
}

impl Feed {
    /// Starts a feed. It has `doubt` until a daemon answers. Also returns the place at its start.
    pub(super) fn open(
        resources: &Arc<FeedResources>,
        client: Client,
        topics: Topics,
        start: Start,
        doubt: Doubt,
    ) -> Result<(Self, JoinPoint), Problem> {
        let is_live = start == Start::Now;
        let time = resources.clock.time();
        let position = start.position(time.unix_ms);
        let live = is_live.then(|| resources.open_live()).transpose()?;
        let max_bytes = if is_live { LIVE_BYTES } else { REPLAY_BYTES };
        let buffer = Buffer::new(&start, doubt, max_bytes, resources.budget.counter(), time);
        let point = buffer.events.seek_head();
        let admission = watch::Sender::new(Admission::Unanswered);
        let state = Arc::new(State { buffer: buffer.into(), demand: Notify::new(), admission, live: live.into() });
        let replay_from = (!is_live).then(|| position.clone());
        let in_doubt_since = doubt.since_unix_ms;
        let receiver = Receiver {
            state: Arc::clone(&state),
            resources: Arc::clone(resources),
            start,
            opened_at: time,
            position,
            in_doubt_since,
        };
        let mut task = JoinSet::new();
        let receiver = task.spawn(receiver.run(client, topics.iter().cloned().collect()));
        let _memory = resources.budget.count(FEED_BYTES);
        Ok((Self { topics, replay_from, state, receiver, _task: task, _memory }, point))
    }

    /// Whether the mesh accepts the feed before the `deadline`. The first attempt may take longer.
    pub(super) async fn is_accepted(&self, deadline: Instant) -> Result<bool, Problem> {
        let mut admission = self.state.admission.subscribe();
        let is_final = |now: &Admission| !matches!(now, Admission::Unanswered | Admission::Delayed);
        let _ = timeout_at(deadline, admission.wait_for(is_final)).await;
        let _ = admission.wait_for(|now| *now != Admission::Unanswered).await;
        match &*admission.borrow() {
            Admission::Refused(problem) => Err(problem.clone()),
            other => Ok(*other == Admission::Accepted),
        }
    }
}

impl feeds::Feed for Feed {
    type Body = Line;
    type Error = Problem;

    fn topics(&self) -> &Topics {
        &self.topics
    }

    fn replay_from(&self) -> Option<&Position> {
        self.replay_from.as_ref()
    }

    fn buffer(&self) -> impl DerefMut<Target = Buffer> {
        self.state.buffer()
    }

    fn handle_demand(&self) {
        self.state.demand.notify_one();
    }

    fn handle_retirement(&self) {
        self.receiver.abort();
        *self.state.live() = None;
        self.state.admission.send_replace(Admission::Retired);
    }
}

/// The task of a feed.
struct Receiver {
    state: Arc<State>,
    resources: Arc<FeedResources>,
    start: Start,
    opened_at: Time,
    /// The position of the feed until a daemon accepts it.
    position: Position,
    /// Since when its first reader is not current, in milliseconds since 1970.
    in_doubt_since: u64,
}

impl Receiver {
    /// Fills the buffer, and closes it at the end, however that comes.
    async fn run(self, client: Client, topics: Vec<TopicFilter>) {
        let filling = self.resources.budget.run_shared(Box::pin(self.fill(client, topics)));
        let ended = catch_panic(filling).await;
        let end = ended.unwrap_or_else(|Panicked| {
            self.resources.handle_panic();
            self.handle_delay();
            End::Panicked
        });
        self.state.buffer().close(end);
        *self.state.live() = None;
    }

    async fn fill(&self, client: Client, topics: Vec<TopicFilter>) -> End {
        let permit = if self.start == Start::Now {
            None
        } else {
            self.resources.wait_for_session(&|| self.handle_delay()).await
        };
        let end = match self.subscribe(&client, topics).await {
            Ok((subscription, replay)) => {
                if self.start == Start::Now {
                    self.state.buffer().handle_start(self.resources.clock.time());
                }
                self.advance(None, &subscription);
                self.state.admission.send_replace(Admission::Accepted);
                self.receive(subscription, replay).await
            }
            Err(problem) => {
                self.state.admission.send_replace(Admission::Refused(problem.clone()));
                End::Failed(problem)
            }
        };
        drop(permit);
        end
    }

    /// Lets the readers have their answers, although no daemon has accepted the feed.
    fn handle_delay(&self) {
        self.state.admission.send_replace(Admission::Delayed);
    }

    /// Tries until a daemon accepts the subscription, or rejects it for good.
    async fn subscribe(
        &self,
        client: &Client,
        topics: Vec<TopicFilter>,
    ) -> Result<(Subscription, Option<AdmittedReplay<'_>>), Problem> {
        let mut backoff = Backoff::new(Duration::from_millis(50), MAX_RETRY_DELAY);
        loop {
            let attempt = if self.start == Start::Now {
                None
            } else {
                Some(self.resources.wait_for_memory(&|| self.handle_delay()).await)
            };
            let receive_buffer = match &attempt {
                Some((replay, _)) => replay.session.receive_buffer.size,
                None => self.state.live().as_ref().and_then(|live| live.memory.receive_buffer.size),
            };
            let start = match self.start {
                // Only once the application may have its answer, the start must not move any more.
                Start::Since(_) if *self.state.admission.borrow() == Admission::Unanswered => self.start.clone(),
                _ => self.start.postponed(self.opened_at, self.resources.clock.time()),
            };
            let error = match client.follow_with_buffer(topics.clone(), start, receive_buffer).await {
                Ok(subscription) => return Ok((subscription, attempt.map(|(replay, _)| replay))),
                Err(error) => error,
            };
            drop(attempt);
            let wait = match &error {
                SubscribeError::Session(SessionError::Rejected(rejection)) => {
                    rejection.retry_after.ok_or_else(|| rejection.clone())?
                }
                _ => Duration::ZERO,
            };
            // `connection_log` reports these, if they last.
            if !matches!(error, SubscribeError::Connect(_)) {
                self.resources.log_delay(&error);
            }
            let doubt = Some(Doubt { cause: Cause::Disconnected, since_unix_ms: self.in_doubt_since });
            self.state.buffer().advance(None, self.position.clone(), doubt, self.resources.clock.time());
            self.handle_delay();
            sleep(wait.max(backoff.next_delay())).await;
        }
    }

    async fn receive(&self, mut subscription: Subscription, mut replay: Option<AdmittedReplay<'_>>) -> End {
        let mut renderer = Renderer::new(self.resources.octet_stream);
        let mut turn = ReplayTurn::default();
        let mut burst_bytes = 0;
        let mut last_item_at = Instant::now();
        let mut flows_memory = self.resources.budget.count(0);
        let mut read_ahead = ReadAhead::default();
        let is_replay = self.start != Start::Now;
        loop {
            let must_wait = is_replay && !read_ahead.may_read(self.resources.is_short());
            if must_wait && self.wait_for_demand(&mut turn, &mut read_ahead).await.is_break() {
                return End::Evicted;
            }
            if let Some(replay) = &mut replay
                && !replay.evict_for_message()
            {
                return End::Evicted;
            }
            let update = subscription.next_state().await;
            let message = match &update {
                Some(Ok(Update::Event(Event::Message(message)))) => Some(message),
                _ => subscription.state().repeat.as_ref(),
            };
            let is_large = message.is_some_and(|message| message.payload.len() >= BURST_BYTES);
            let step = if is_large { self.resources.wait_for_large_step().await } else { None };
            if let Some(replay) = &mut replay {
                replay.handle_read();
            }
            let item = match update {
                Some(Ok(Update::Event(event))) => self.handle_event(event, &subscription, &mut renderer),
                Some(Ok(_)) => {
                    let repeat = subscription.state().repeat.as_ref();
                    repeat.map(|message| self.render(message, &subscription, &mut renderer))
                }
                Some(Err(error)) => return End::Failed(error.into()),
                None => return End::Failed(Problem::unavailable("the subscription has ended")),
            };
            drop(step);
            let must_wait = is_replay && !read_ahead.may_add(body_bytes(item.as_ref()));
            if must_wait && self.wait_for_demand(&mut turn, &mut read_ahead).await.is_break() {
                return End::Evicted;
            }
            if item.is_some() {
                last_item_at = Instant::now();
            } else if self.resources.budget.buffer_allowance() < 0 && last_item_at.elapsed() >= READERS_TIME {
                // A buffer keeps its last message whatever the size. Those of quiet feeds would leave no room for others.
                self.drop_large_buffer();
            }
            let has_item = item.is_some();
            let added_bytes = self.advance(item, &subscription);
            burst_bytes += added_bytes;
            if subscription.state().daemon.is_some() {
                turn.handle_caught_up(self.resources.clock.now());
            }
            if has_item {
                read_ahead.handle_added(added_bytes);
            } else {
                read_ahead.handle_no_backlog();
            }
            flows_memory.set(subscription.state().flow_bytes);
            if burst_bytes >= BURST_BYTES {
                burst_bytes = 0;
                yield_now().await;
                self.make_room().await;
            }
        }
    }

    /// Gets back within the budget once the readers have had their turn. Stalled readers are closed first. If that is not
    /// enough, the feed drops its recent messages, and the readers that have not taken them read the history.
    async fn make_room(&self) {
        let budget = &self.resources.budget;
        budget.await_evictions().await;
        if budget.excess() > 0 {
            self.drop_large_buffer();
        }
    }

    fn drop_large_buffer(&self) {
        let mut buffer = self.state.buffer();
        if buffer.events.bytes() > feeds::MIN_BYTES {
            buffer.events.clear();
        }
    }

    /// Lets a replay wait until a reader wants more. Breaks if it must give up its session.
    async fn wait_for_demand(&self, turn: &mut ReplayTurn, read_ahead: &mut ReadAhead) -> ControlFlow<()> {
        loop {
            let has_demand = self.state.buffer().has_demand();
            if has_demand {
                turn.handle_demand();
            } else {
                turn.handle_unread(self.resources.clock.now());
            }
            if self.resources.ends_turn(turn) {
                return ControlFlow::Break(());
            }
            if has_demand {
                read_ahead.handle_demand();
                return ControlFlow::Continue(());
            }
            let _ = timeout(UNREAD_INTERVAL, self.state.demand.notified()).await;
        }
    }

    /// Puts the subscription's state into the buffer, after an item or without. Returns the bytes added.
    fn advance(&self, item: Option<Item>, subscription: &Subscription) -> usize {
        let state = subscription.state();
        let bytes = body_bytes(item.as_ref());
        let item = item.map(|item| (item, bytes));
        let mut buffer = self.state.buffer();
        buffer.limit_growth(self.resources.budget.buffer_allowance());
        buffer.events.set_daemon(state.daemon);
        let time = self.resources.clock.time();
        buffer.set_current_until(state.current_until_unix_ms, time);
        buffer.advance(item, state.position.clone(), state.doubt, time)
    }

    fn handle_event(&self, event: Event, subscription: &Subscription, renderer: &mut Renderer) -> Option<Item> {
        match event {
            Event::Message(message) => Some(self.render(&message, subscription, renderer)),
            Event::Gap { missed, topic } => Some(Item::Gap { missed, topic }),
            Event::Disconnected(_) | Event::Resumed => {
                self.state.buffer().handle_resumption(self.resources.clock.time());
                None
            }
        }
    }

    fn render(&self, message: &ReceivedMessage, subscription: &Subscription, renderer: &mut Renderer) -> Item {
        let state = subscription.state();
        let envelope = &message.envelope;
        // The position names this message, unless the daemon has not said which process it is.
        let id = state.position.last.map_or_else(|| envelope.id(TenantId(0)), |(_, id)| id);
        Item::Message {
            publisher: envelope.publisher,
            topic: envelope.topic.clone(),
            number: envelope.number,
            skips: envelope.skips(),
            serial: state.serial,
            is_repeat: state.repeat.is_some(),
            body: renderer.message(message, id).counted_in(&self.resources.budget),
        }
    }
}

fn body_bytes(item: Option<&Item>) -> usize {
    if let Some(Item::Message { body, .. }) = item { body.bytes } else { 0 }
}
