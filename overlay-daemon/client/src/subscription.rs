//! Receives the messages of topics, across sessions.

use std::num::NonZeroUsize;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use backon::ExponentialBackoff;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use lru::LruCache;
use overlay_core::control::{Operation, START_DELAY_MS};
use overlay_core::frame::{AppProto, Flags};
use overlay_core::identity::{Incarnation, TenantId, Topic, TopicFilter};
use overlay_core::message::{MessageId, PublisherId};
use overlay_core::time::Millis;
use tokio::time::{Instant, sleep};

use super::elapsed::ElapsedClock;
use super::endpoint::{AnySession, ConnectError, Connector};
use super::error::{Rejection, SessionError};
use super::position::Position;
use super::reassembly::{Delivery, InvalidEvent, Reassembly, ReceivedMessage};
use super::session::StreamId;
use super::timeouts;
use super::token::Token;

/// Publishers whose last message is remembered, to tell repeated messages after a reconnect.
const MAX_PUBLISHERS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(16_383);

/// What a subscription asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscribeOptions {
    /// 1 to 64 topics, or prefixes such as `orders.*`.
    pub topics: Vec<TopicFilter>,
    /// Begin with the messages that were published within this time, as far as the daemon still has them. Without it,
    /// begin with new messages.
    pub since: Option<Duration>,
    /// Go on where an earlier subscription ended, instead. At the same daemon, that is right after its last message; at
    /// another one, some messages may come again.
    pub after: Option<Position>,
}

impl From<Vec<TopicFilter>> for SubscribeOptions {
    fn from(topics: Vec<TopicFilter>) -> Self {
        Self { topics, ..Self::default() }
    }
}

impl From<Topic> for SubscribeOptions {
    fn from(topic: Topic) -> Self {
        vec![TopicFilter::from(&topic)].into()
    }
}

/// What a subscription delivers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message.
    Message(ReceivedMessage),
    /// Messages were not delivered.
    Gap {
        /// How many, at least. 0 if that is not known, since they are older than what the daemon still has.
        missed: u32,
        /// Their topic, if it is only one.
        topic: Option<Topic>,
    },
    /// The session has ended for this reason. The subscription goes on in another one, which takes a moment.
    Disconnected(String),
    /// The subscription goes on where it was interrupted. If messages were lost meanwhile, a gap follows.
    Resumed,
}

/// Why a subscription failed.
#[derive(Debug, thiserror::Error)]
pub enum SubscribeError {
    /// There is no session.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The daemon rejected the subscription, or did not answer.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The capability token can't be read.
    #[error(transparent)]
    Token(#[from] overlay_transport::credentials::KmsError),
}

/// A stream of [`Event`]s. It reconnects and resumes by itself, and ends only after an error that no other session can
/// mend, such as an expired token.
///
/// Messages wait at the daemon while the subscription isn't polled. If that takes longer than the daemon keeps them, a
/// gap says how many were lost.
pub struct Subscription {
    /// What happens, and where the subscription is then. Without an event, only time has passed.
    progress: BoxStream<'static, (Option<Result<Event, SubscribeError>>, Position)>,
    position: Position,
}

impl Subscription {
    pub(super) async fn open(
        connector: Arc<Connector>,
        tenant: TenantId,
        token: Token,
        options: SubscribeOptions,
    ) -> Result<Self, SubscribeError> {
        let mut follower = Follower::open(connector, tenant, token, options).await?;
        let position = follower.position();
        let progress = futures::stream::unfold(Some(follower), async |follower| {
            let mut follower = follower?;
            let event = follower.next().await.transpose();
            let progress = (event, follower.position());
            let rest = !matches!(progress.0, Some(Err(_)));
            Some((progress, rest.then_some(follower)))
        });
        Ok(Self { progress: progress.boxed(), position })
    }

    /// Where another subscription would go on, right after the last event. It also advances while the subscription is
    /// polled and nothing comes.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").field("position", &self.position).finish_non_exhaustive()
    }
}

impl Stream for Subscription {
    type Item = Result<Event, SubscribeError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let Some((event, position)) = ready!(self.progress.poll_next_unpin(cx)) else { return Poll::Ready(None) };
            self.position = position;
            if event.is_some() {
                return Poll::Ready(event);
            }
        }
    }
}

/// A subscription on a session.
struct Active {
    session: AnySession,
    stream: StreamId,
    reassembly: Reassembly,
    /// When the last event arrived, or the subscription began.
    last_event: Instant,
    /// This session continues an earlier one. Its daemon reports no gap before the first message that it knows of a
    /// publisher, so this side compares the numbers.
    may_skip: bool,
    /// The topic of the last gap that the daemon reported: this side would report the same one.
    reported: Option<Topic>,
}

/// Follows the messages from session to session.
struct Follower {
    connector: Arc<Connector>,
    tenant: TenantId,
    token: Token,
    options: SubscribeOptions,
    active: Option<Active>,
    clock: ElapsedClock,
    backoff: ExponentialBackoff,
    /// Nothing is delivered that was published before.
    begin: Millis,
    /// Everything that was published before was delivered, as far as is known.
    complete_until: Millis,
    /// The last message, and the daemon that delivered it.
    last: Option<(Incarnation, MessageId)>,
    /// The number of the last message from each publisher, on each topic.
    last_numbers: LruCache<(PublisherId, Topic), u64>,
    /// A message that was received, but comes after a gap.
    delayed: Option<ReceivedMessage>,
}

impl Follower {
    async fn open(
        connector: Arc<Connector>,
        tenant: TenantId,
        token: Token,
        options: SubscribeOptions,
    ) -> Result<Self, SubscribeError> {
        let session = connector.connect().await?;
        let since = match &options.after {
            Some(position) => Some(position.age(connector.clock)),
            None => options.since,
        };
        let mut clock = ElapsedClock::new(connector.clock);
        let begin = clock.now().before(since.map_or(0, as_millis));
        let mut follower = Self {
            connector,
            tenant,
            token,
            last: options.after.and_then(|position| position.last),
            options,
            active: None,
            backoff: timeouts::reconnect_backoff(),
            clock,
            begin,
            complete_until: begin,
            last_numbers: LruCache::sparse(MAX_PUBLISHERS),
            delayed: None,
        };
        let since_ms = match follower.options.after {
            Some(_) => Some(follower.resume_since_ms()),
            None => since.map(as_millis),
        };
        let daemon = session.daemon();
        let started = follower.start(session, since_ms).await;
        if matches!(&started, Err(SubscribeError::Session(SessionError::Rejected(r))) if r.retry_after.is_some()) {
            follower.connector.handle_unavailable(daemon);
        }
        started.map(|()| follower)
    }

    /// Starts the subscription in a session, right after the last message if its daemon is the same one.
    async fn start(&mut self, mut session: AnySession, since_ms: Option<u64>) -> Result<(), SubscribeError> {
        let last = self.last.filter(|(daemon, _)| session.daemon() == Some(*daemon));
        let operation = Operation::Subscribe {
            topics: self.options.topics.clone(),
            since_ms,
            after: last.map(|(_, message)| message),
        };
        let token = self.token.read()?;
        let (stream, _) = session.open(AppProto::PUBSUB, self.tenant, &token, &operation).await?;
        self.active = Some(Active {
            session,
            stream,
            reassembly: Reassembly::default(),
            last_event: Instant::now(),
            may_skip: !self.last_numbers.is_empty(),
            reported: None,
        });
        Ok(())
    }

    /// Where another daemon has to begin so that nothing is missed.
    fn resume_from(&self) -> Millis {
        self.complete_until.before(as_millis(timeouts::RESUME_MARGIN)).max(self.begin)
    }

    /// How many milliseconds ago another session has to begin. The daemon counts back from when it is asked.
    fn resume_since_ms(&mut self) -> u64 {
        self.clock.now().since(self.resume_from()) + START_DELAY_MS
    }

    fn position(&mut self) -> Position {
        Position { unix_ms: self.clock.unix_ms_at(self.resume_from()), last: self.last }
    }

    /// Waits for the next event. `None` says that nothing happened for a while.
    async fn next(&mut self) -> Result<Option<Event>, SubscribeError> {
        if let Some(message) = self.delayed.take() {
            return Ok(self.handle_message(message));
        }
        loop {
            let Some(active) = &mut self.active else {
                self.resume().await?;
                return Ok(Some(Event::Resumed));
            };
            match active.receive(self.tenant).await {
                Ok(None) => {
                    if let Some(at) = active.complete_until().and_then(|at| self.clock.millis_at(at)) {
                        self.complete_until = self.complete_until.max(at);
                    }
                    return Ok(None);
                }
                Ok(Some(delivery)) => {
                    self.backoff = timeouts::reconnect_backoff();
                    if let Some(event) = self.handle_delivery(delivery) {
                        return Ok(Some(event));
                    }
                }
                // The next token continues the subscription. Nobody needs to know.
                Err(Interruption::Session(SessionError::Rejected(rejection))) if rejection.code == 401 => {
                    self.active = None;
                    if matches!(self.token, Token::Fixed(_)) {
                        return Err(SessionError::Rejected(rejection).into());
                    }
                    self.resume().await?;
                }
                Err(reason) => {
                    if matches!(&reason, Interruption::Session(SessionError::Rejected(r)) if r.code == 503) {
                        self.connector.handle_unavailable(active.session.daemon());
                    }
                    self.active = None;
                    return Ok(Some(Event::Disconnected(reason.to_string())));
                }
            }
        }
    }

    fn handle_delivery(&mut self, delivery: Delivery) -> Option<Event> {
        match delivery {
            Delivery::Gap { missed, topic } => {
                if let Some(active) = &mut self.active {
                    active.may_skip &= topic.is_some();
                    active.reported.clone_from(&topic);
                }
                Some(Event::Gap { missed, topic })
            }
            Delivery::Message(message) => self.handle_message(message),
        }
    }

    fn handle_message(&mut self, message: ReceivedMessage) -> Option<Event> {
        let envelope = &message.envelope;
        let last = self.last_numbers.get_or_insert_mut((envelope.publisher, envelope.topic.clone()), || 0);
        let missed = envelope.number.saturating_sub(*last + 1);
        let is_reported = |active: &Active| !active.may_skip || active.reported.as_ref() == Some(&envelope.topic);
        if *last > 0 && missed > 0 && !self.active.as_ref().is_none_or(is_reported) {
            *last = envelope.number - 1;
            let gap =
                Event::Gap { missed: u32::try_from(missed).unwrap_or(u32::MAX), topic: Some(envelope.topic.clone()) };
            self.delayed = Some(message);
            return Some(gap);
        }
        let daemon = self.active.as_ref().and_then(|active| active.session.daemon());
        self.last = daemon.map(|daemon| (daemon, envelope.id(self.tenant)));
        if envelope.number <= *last {
            return None;
        }
        *last = envelope.number;
        // More recent ones may still wait at the daemon. A publisher's wrong clock only makes the resumption ask for
        // too much, or for no more than the margin.
        self.complete_until = self.complete_until.max(self.clock.millis_at_unix(message.origin.time_ms));
        Some(Event::Message(message))
    }

    /// Subscribes in another session, and asks for everything that may have been missed.
    async fn resume(&mut self) -> Result<(), SubscribeError> {
        loop {
            sleep(self.backoff.next().unwrap_or(timeouts::RECONNECT_MAX)).await;
            let Ok(session) = self.connector.connect().await else { continue };
            let daemon = session.daemon();
            let since_ms = self.resume_since_ms();
            match self.start(session, Some(since_ms)).await {
                Ok(()) => return Ok(()),
                Err(SubscribeError::Session(SessionError::Rejected(rejection))) => match rejection.retry_after {
                    None => return Err(SessionError::Rejected(rejection).into()),
                    Some(wait) => {
                        self.connector.handle_unavailable(daemon);
                        sleep(wait).await;
                    }
                },
                Err(_) => {}
            }
        }
    }
}

/// Why a subscription must go on in another session.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    InvalidEvent(#[from] InvalidEvent),
}

impl Active {
    /// Everything that was published before this time has arrived: the daemon had nothing to send, and still answered.
    fn complete_until(&self) -> Option<Instant> {
        self.session.last_answered_ping().filter(|sent| *sent > self.last_event)
    }

    /// Waits for the next message or gap. `None` says that nothing came for a while.
    async fn receive(&mut self, tenant: TenantId) -> Result<Option<Delivery>, Interruption> {
        loop {
            let Some(frame) = self.session.next_or_silence().await? else { return Ok(None) };
            self.last_event = Instant::now();
            self.stream.check(&frame)?;
            if frame.flags.has(Flags::RESP) {
                return Err(Interruption::Session(match frame.code {
                    400.. => SessionError::Rejected(Rejection::from_frame(&frame)),
                    _ => SessionError::Protocol("the daemon ended the subscription without a reason"),
                }));
            }
            if let Some(delivery) = self.reassembly.handle_event(frame.payload, tenant)? {
                return Ok(Some(delivery));
            }
        }
    }
}

fn as_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
