//! Gives a [`SubscriptionState`] its sessions and timers.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use overlay_protocol::client::subscriber::{self, Position, Start, SubscriptionState};
use overlay_protocol::doubt::Doubt;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::{Incarnation, TenantId, TopicFilter};
use overlay_protocol::time::Time;
use overlay_transport::system::backoff::Backoff;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::connection::endpoint::{ConnectError, Connector};
use crate::connection::session::{AnySession, StreamId};
use crate::elapsed::ElapsedClock;
use crate::error::{Rejection, SessionError};
use crate::retry::backoff;
use crate::timeouts;
use crate::token::Token;
use crate::withdrawal::WithdrawalCheck;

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

/// What has happened to a subscription.
pub(super) enum Outcome {
    Event(subscriber::Event),
    Disconnected(String),
    Resumed,
    /// A message has come that was delivered or reported before.
    Repeat(subscriber::Message),
    /// At most its position or its doubt has changed.
    Progress,
}

/// A subscription that a daemon has accepted.
struct Active {
    session: AnySession,
    stream: StreamId,
    /// When the subscription last learnt that bytes had come.
    last_received: Instant,
    /// A session with another daemon, while the subscription wants one.
    alternative: Option<BoxFuture<'static, Option<AnySession>>>,
}

/// The answer to a START.
struct Answer {
    daemon: Option<Incarnation>,
    result: Result<(AnySession, StreamId, Bytes), SubscribeError>,
}

enum Connection {
    Connecting(BoxFuture<'static, Option<AnySession>>),
    Starting(BoxFuture<'static, Answer>),
    Active(Box<Active>),
}

/// Sessions are boxed, since an input is moved several times for each frame.
enum Input {
    Connected(Option<Box<AnySession>>),
    Answer(Box<Answer>),
    /// `None` for a ping or its answer.
    Frame(Result<Option<Frame>, SessionError>),
    Alternative(Option<Box<AnySession>>),
    Timeout,
}

impl Connection {
    /// Waits for what happens next. Cancel safe.
    async fn next(&mut self) -> Input {
        match self {
            Self::Connecting(connecting) => Input::Connected(connecting.await.map(Box::new)),
            Self::Starting(starting) => Input::Answer(Box::new(starting.await)),
            Self::Active(active) => {
                let Active { session, stream, alternative, .. } = &mut **active;
                let alternative = async {
                    match alternative {
                        Some(connecting) => connecting.await,
                        None => pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    other = alternative => Input::Alternative(other.map(Box::new)),
                    frame = session.next_or_ping() => {
                        Input::Frame(frame.and_then(|frame| frame.map(|frame| check(*stream, frame)).transpose()))
                    }
                }
            }
        }
    }
}

/// Passes an event of the stream. Any other frame ends the subscription.
fn check(stream: StreamId, frame: Frame) -> Result<Frame, SessionError> {
    stream.check(&frame)?;
    match (frame.flags.has(Flags::RESP), frame.code) {
        (false, _) => Ok(frame),
        (true, 400..) => Err(SessionError::Rejected(Rejection::from_frame(&frame))),
        (true, _) => Err(SessionError::Protocol("the daemon ended the subscription without a reason")),
    }
}

/// Connects, reads and reconnects for one subscription. It does so only while [`Self::next`] is awaited.
pub(crate) struct Driver {
    connector: Arc<Connector>,
    tenant: TenantId,
    token: Token,
    withdrawal: WithdrawalCheck,
    subscription: SubscriptionState,
    clock: ElapsedClock,
    /// The time of the last input.
    time: Time,
    connection: Connection,
    backoff: Backoff,
    /// The earliest time for the next attempt to reach another daemon.
    move_at: Instant,
    /// The application was told that the session has ended, and not yet that there is another one.
    is_interrupted: bool,
}

impl Driver {
    /// Subscribes, with a single attempt.
    ///
    /// A daemon that is starting can give a new subscription only a time as its position, at which resuming brings a gap.
    /// So another daemon is preferred, as long as nothing was promised. In a rolling restart there is one.
    pub(crate) async fn open(
        connector: Arc<Connector>,
        tenant: TenantId,
        token: Token,
        topics: Vec<TopicFilter>,
        start: Start,
    ) -> Result<Self, SubscribeError> {
        let is_new = start == Start::Now;
        let open_in = |session| {
            Box::pin(Self::open_in(
                session,
                Arc::clone(&connector),
                tenant,
                token.clone(),
                topics.clone(),
                start.clone(),
            ))
        };
        let session = connector.connect().await?;
        let daemon = session.daemon();
        let first = open_in(session).await?;
        if !is_new || first.position().counts.is_some() {
            return Ok(first);
        }
        let elsewhere = async { open_in(connector.connect_to_another(daemon).await?).await.ok() };
        match timeout(timeouts::STARTED_DAEMON, Box::pin(elsewhere)).await {
            Ok(Some(other)) if other.position().counts.is_some() => Ok(other),
            _ => Ok(first),
        }
    }

    async fn open_in(
        session: AnySession,
        connector: Arc<Connector>,
        tenant: TenantId,
        token: Token,
        topics: Vec<TopicFilter>,
        start: Start,
    ) -> Result<Self, SubscribeError> {
        let mut clock = ElapsedClock::new(connector.clock);
        let time = clock.time();
        let mut driver = Self {
            connector,
            tenant,
            token,
            withdrawal: WithdrawalCheck::default(),
            subscription: SubscriptionState::new(tenant, topics, start, time),
            clock,
            time,
            connection: Connection::Connecting(pending().boxed()),
            backoff: backoff(),
            move_at: Instant::now(),
            is_interrupted: false,
        };
        let answer = driver.start(session).await;
        driver.time = driver.clock.time();
        driver.accept(answer).map(|()| driver)
    }

    pub(crate) fn position(&self) -> Position {
        self.subscription.position(self.time)
    }

    pub(crate) fn doubt(&self) -> Option<Doubt> {
        self.subscription.doubt()
    }

    pub(crate) fn current_until_unix_ms(&self) -> u64 {
        self.subscription.current_until_unix_ms(self.time)
    }

    pub(crate) fn counting_daemon(&self) -> Option<Incarnation> {
        self.subscription.counting_daemon()
    }

    pub(crate) fn flow_bytes(&self) -> usize {
        self.subscription.flow_bytes()
    }

    /// Waits for what happens next. An error ends the subscription.
    pub(super) async fn next(&mut self) -> Result<Outcome, SubscribeError> {
        if let Some(outcome) = self.poll_event() {
            return Ok(outcome);
        }
        let unpolled = self.clock.instant_at(self.time.now).elapsed();
        self.subscription.handle_unpolled(u64::try_from(unpolled.as_millis()).unwrap_or(u64::MAX));
        self.look_for_another_daemon();
        let timer = async {
            match self.subscription.poll_timeout() {
                Some(at) => sleep_until(self.clock.instant_at(at)).await,
                None => pending().await,
            }
        };
        let input = tokio::select! {
            // The application may have been busy, and what has arrived meanwhile counts.
            biased;
            input = self.connection.next() => input,
            () = timer => Input::Timeout,
        };
        self.time = self.clock.time();
        self.note_activity();
        if matches!(input, Input::Frame(Ok(_))) && self.withdrawal.has_lost_permission(&self.token, self.time.now) {
            // The position has not passed this frame, so the next session brings it again if it is still allowed.
            self.reconnect(Duration::ZERO);
            return Ok(Outcome::Progress);
        }
        let outcome = self.handle_input(input);
        // A steady flow of frames must not delay the timer.
        if self.subscription.poll_timeout().is_some_and(|at| at <= self.time.now) {
            self.subscription.handle_timeout(self.time);
        }
        outcome
    }

    fn note_activity(&mut self) {
        let Connection::Active(active) = &mut self.connection else { return };
        let received = active.session.last_received();
        if std::mem::replace(&mut active.last_received, received) != received {
            let now = self.clock.millis_at(received).unwrap_or(self.time.now);
            self.subscription.handle_activity(Time { now, ..self.time });
        }
        if let Some(sent) = active.session.pinged_at().and_then(|sent| self.clock.millis_at(sent)) {
            self.subscription.handle_ping(sent);
        }
        if let Some(sent) = active.session.take_answered_ping().and_then(|sent| self.clock.millis_at(sent)) {
            self.subscription.handle_pong(sent, self.time);
        }
    }

    fn handle_input(&mut self, input: Input) -> Result<Outcome, SubscribeError> {
        match input {
            Input::Connected(Some(session)) => self.connection = Connection::Starting(self.start(*session)),
            Input::Connected(None) => self.reconnect(Duration::ZERO),
            Input::Answer(answer) => match self.accept(*answer) {
                Ok(()) if std::mem::take(&mut self.is_interrupted) => return Ok(Outcome::Resumed),
                Ok(()) => {}
                Err(SubscribeError::Session(SessionError::Rejected(rejection))) => {
                    self.reconnect(rejection.retry_after.ok_or(SessionError::Rejected(rejection))?);
                }
                Err(_) => self.reconnect(Duration::ZERO),
            },
            Input::Frame(Ok(Some(frame))) => return Ok(self.handle_event(frame.payload)),
            Input::Frame(Err(error)) => return self.handle_end(error),
            Input::Alternative(other) => return Ok(self.handle_alternative(other)),
            Input::Frame(Ok(None)) | Input::Timeout => {}
        }
        Ok(Outcome::Progress)
    }

    fn handle_event(&mut self, payload: Bytes) -> Outcome {
        if let Err(invalid) = self.subscription.handle_event(payload, self.time) {
            self.reconnect(Duration::ZERO);
            return self.interruption(invalid.to_string());
        }
        self.backoff.reset();
        self.poll_event().unwrap_or(Outcome::Progress)
    }

    fn poll_event(&mut self) -> Option<Outcome> {
        let event = self.subscription.poll_event(self.time);
        event.map(Outcome::Event).or_else(|| self.subscription.take_repeat().map(Outcome::Repeat))
    }

    fn handle_end(&mut self, error: SessionError) -> Result<Outcome, SubscribeError> {
        let code = if let SessionError::Rejected(rejection) = &error { Some(rejection.code) } else { None };
        if let (Some(503), Connection::Active(active)) = (code, &self.connection) {
            self.connector.handle_unavailable(active.session.daemon());
        }
        self.reconnect(Duration::ZERO);
        match (code, &self.token) {
            (Some(401), Token::Fixed(_)) => Err(error.into()),
            // The next token continues the subscription. Nobody needs to know.
            (Some(401), _) => Ok(Outcome::Progress),
            _ => Ok(self.interruption(error.to_string())),
        }
    }

    fn interruption(&mut self, reason: String) -> Outcome {
        self.is_interrupted = true;
        Outcome::Disconnected(reason)
    }

    /// Connects to another daemon while the subscription wants one. The present session goes on meanwhile.
    fn look_for_another_daemon(&mut self) {
        let Connection::Active(active) = &mut self.connection else { return };
        if !self.subscription.wants_another_daemon() || !self.connector.is_mesh() {
            active.alternative = None;
        } else if active.alternative.is_none() {
            let connector = Arc::clone(&self.connector);
            let daemon = active.session.daemon();
            let at = self.move_at.max(Instant::now());
            self.move_at = at + timeouts::MOVE_INTERVAL;
            active.alternative = Some(Box::pin(async move {
                sleep_until(at).await;
                connector.connect_to_another(daemon).await
            }));
        }
    }

    fn handle_alternative(&mut self, other: Option<Box<AnySession>>) -> Outcome {
        if let Connection::Active(active) = &mut self.connection {
            active.alternative = None;
        }
        let Some(session) = other else { return Outcome::Progress };
        let reason = self.doubt().map_or("another daemon answers", |doubt| doubt.cause.detail());
        self.connection = Connection::Starting(self.start(*session));
        self.interruption(reason.to_owned())
    }

    /// Ends the session, and connects again after `wait` and the backoff.
    fn reconnect(&mut self, wait: Duration) {
        self.subscription.handle_disconnected(self.time);
        let wait = wait + self.backoff.next_delay();
        let connector = Arc::clone(&self.connector);
        self.connection = Connection::Connecting(Box::pin(async move {
            sleep(wait).await;
            connector.connect().await.ok()
        }));
    }

    /// Sends the START in a new session.
    fn start(&mut self, mut session: AnySession) -> BoxFuture<'static, Answer> {
        let daemon = session.daemon();
        let tenant = self.tenant;
        let token = self.token.read();
        self.withdrawal = WithdrawalCheck::new(token.as_deref().unwrap_or_default());
        let request = self.subscription.request(daemon, session.version(), self.time);
        session.keep_fresh();
        let started = async move {
            let (stream, answer) = session.open_encoded(AppProto::PUBSUB, tenant, &token?, request).await?;
            Ok((session, stream, answer.payload))
        };
        started.map(move |result| Answer { daemon, result }).boxed()
    }

    fn accept(&mut self, Answer { daemon, result }: Answer) -> Result<(), SubscribeError> {
        if matches!(&result, Err(SubscribeError::Session(SessionError::Rejected(r))) if r.retry_after.is_some()) {
            self.connector.handle_unavailable(daemon);
        }
        let (session, stream, payload) = result?;
        let answered = self.subscription.handle_answer(payload, self.time);
        answered.map_err(|_| SessionError::Protocol("the answer to START cannot be read"))?;
        let last_received = session.last_received();
        self.connection = Connection::Active(Box::new(Active { session, stream, last_received, alternative: None }));
        Ok(())
    }
}
