//! The client: what applications hold.

use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use overlay_protocol::client::publisher::{Content, Pending};
use overlay_protocol::client::subscriber::Start;
use overlay_protocol::config::{KeyExchange, Tls};
use overlay_protocol::identity::{TenantId, Topic, TopicFilter};
use overlay_protocol::message::MessageId;
use overlay_shared_state::ByteCounter;
use overlay_transport::credentials::{ClientKeyReader, KmsError};
use overlay_transport::system::restart::catch_panic;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::cache_registry::{CacheRegistry, NotInMemory};
use super::connection::attempts::Attempts;
use super::connection::endpoint::{ConnectError, Connector, Endpoint, MeshEndpoint, Route};
use super::connection::session::{AnySession, ByteStream};
use super::connection::tunnel::Tunnel;
use super::error::PublishError;
use super::objects::Objects;
use super::publish::backlog::{Backlog, Ticket, WhenThrottled};
use super::publish::message::OutgoingMessage;
use super::publish::nonces::Nonces;
use super::publish::publisher::{Command, Publisher};
use super::publish::waiter::Caller;
use super::subscribe::driver::{Driver, SubscribeError};
use super::subscribe::position::Checkpoint;
use super::subscribe::subscription::{SubscribeOptions, Subscription};
use super::timeouts;
use super::token::{FixedToken, Token, TokenFile, UnverifiedClaims};
use super::values::{self, Values};

/// Commands that wait for the publishing task. Messages are limited before.
const MAX_COMMANDS: usize = 64;

/// A client of a mesh. Clones share a session for publishing. Each subscription has a session of its own, so that one
/// which is read slowly delays nothing else.
///
/// A client connects when it is first used. If its session ends, it goes on with the same daemon or another one of the
/// mesh.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    token: Token,
    tenant: TenantId,
    publish_timeout: Duration,
}

#[derive(Debug)]
struct Shared {
    connector: Arc<Connector>,
    backlog: Arc<Backlog>,
    nonces: Nonces,
    values: OnceLock<Arc<values::ValueViews>>,
    copies: Arc<values::Copies>,
    value_sessions: Arc<values::RequestSessions>,
    caches: CacheRegistry,
    /// None until it is first needed.
    publisher: Mutex<Option<PublisherTask>>,
}

impl Shared {
    fn publisher(&self) -> MutexGuard<'_, Option<PublisherTask>> {
        self.publisher.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct PublisherTask {
    commands: mpsc::Sender<Command>,
    /// Ends with the client.
    _task: JoinSet<()>,
}

impl PublisherTask {
    fn start(Shared { connector, backlog, .. }: &Shared) -> Self {
        let (commands, received) = mpsc::channel(MAX_COMMANDS);
        let publisher = Publisher::new(Arc::clone(connector), Arc::clone(backlog), received);
        let mut task = JoinSet::new();
        task.spawn(catch_panic(publisher.run()).map(drop));
        Self { commands, _task: task }
    }
}

impl Client {
    /// A client of the daemon or mesh at `endpoint`, with the tenant 0.
    #[must_use]
    pub fn new(endpoint: Endpoint, token: impl Into<Token>) -> Self {
        Self::with_route(Route::Direct(endpoint), token.into())
    }

    /// A client of the pod's sidecar, from the variables `OVERLAY_URL` and `OVERLAY_TOKEN_FILE`.
    ///
    /// # Errors
    /// One of the two is not set.
    pub fn from_env() -> Result<Self, EnvError> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).ok_or(EnvError(name));
        let url = variable("OVERLAY_URL")?;
        let label = "OVERLAY_TOKEN_FILE";
        Ok(Self::sidecar(url.to_string_lossy(), TokenFile { label, path: variable(label)?.into() }))
    }

    /// A client for unit tests, which needs no mesh. Its [caches](Self::cache) are current at once, and invalidate each
    /// other. It has no messages, values or objects, so calls for those fail.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::with_route(Route::InMemory, Token::Fixed(FixedToken::default()))
    }

    /// Begins or ends an outage for the caches of [a client in memory](Self::in_memory), with the reason `partition`.
    ///
    /// # Errors
    /// This is any other client.
    pub fn set_current(&self, is_current: bool) -> Result<(), NotInMemory> {
        self.shared.caches.set_current(is_current)
    }

    /// A client that reaches the mesh through the sidecar at `url`, which is `http://HOST:PORT`.
    #[must_use]
    pub fn sidecar(url: impl Into<String>, token: impl Into<Token>) -> Self {
        let token = token.into();
        Self::with_route(Route::Sidecar(Tunnel { url: url.into(), token: token.clone() }), token)
    }

    fn with_route(route: Route, token: Token) -> Self {
        let caches = CacheRegistry::new(matches!(route, Route::InMemory));
        let connector = Arc::new(Connector::new(route));
        let backlog = Arc::default();
        Self {
            shared: Arc::new(Shared {
                connector,
                backlog,
                nonces: Nonces::default(),
                values: OnceLock::new(),
                copies: Arc::default(),
                value_sessions: Arc::default(),
                caches,
                publisher: Mutex::default(),
            }),
            token,
            tenant: TenantId(0),
            publish_timeout: timeouts::PUBLISH,
        }
    }

    /// A client of the daemon on this machine that listens on `socket`. The token is in the file `token` beside it.
    #[must_use]
    pub fn local(socket: impl AsRef<Path>) -> Self {
        let socket = socket.as_ref();
        Self::new(Endpoint::from(socket), TokenFile { label: "token", path: socket.with_file_name("token") })
    }

    /// A client of the mesh whose daemons are at `addresses`, each `HOST:PORT`, over TLS. The folder `credentials` has
    /// the files `tls.crt`, `tls.key`, `ca.crt` and `token`, like the Secret that the operator keeps for a client. They
    /// may be replaced at any time. Only daemons for which the token is meant are trusted.
    ///
    /// # Errors
    /// There is no valid token in the folder.
    pub fn remote(
        addresses: impl IntoIterator<Item = impl Into<String>>,
        credentials: impl AsRef<Path>,
    ) -> Result<Self, KmsError> {
        let file = |name: &str| credentials.as_ref().join(name);
        let token = TokenFile { label: "token", path: file("token") };
        let Some(identity) = UnverifiedClaims::of(&token.read()?).aud else {
            let message = "the token does not say which daemons accept it".to_owned();
            return Err(KmsError::Invalid { field: token.label, path: token.path, message });
        };
        let key_exchange = KeyExchange::RequireHybrid;
        let tls = Tls { certificate: file("tls.crt"), key: file("tls.key"), ca: file("ca.crt"), key_exchange };
        let addresses = addresses.into_iter().map(Into::into).collect();
        Ok(Self::new(Endpoint::Mesh(MeshEndpoint { addresses, tls, identity, quic: false }), token))
    }

    /// The same client with another token. It shares the session.
    #[must_use]
    pub fn with_token(&self, token: impl Into<Token>) -> Self {
        Self { token: token.into(), ..self.clone() }
    }

    /// The same client with another tenant.
    #[must_use]
    pub fn with_tenant(&self, tenant: TenantId) -> Self {
        Self { tenant, ..self.clone() }
    }

    /// The same client with another time from publishing a message to giving up, at most a day. The default is 10 s.
    #[must_use]
    pub fn with_publish_timeout(&self, publish_timeout: Duration) -> Self {
        Self { publish_timeout: publish_timeout.min(timeouts::MAX_PUBLISH), ..self.clone() }
    }

    /// Connects now, to learn early whether it works.
    ///
    /// # Errors
    /// The first attempt fails.
    pub async fn connect(&self) -> Result<(), ConnectError> {
        let (answer, connected) = oneshot::channel();
        let _ = self.publisher().send(Command::Connect(answer)).await;
        connected.await.unwrap_or(Err(ConnectError::Interrupted))
    }

    /// Follows the attempts to connect from now on, for a log.
    #[must_use]
    pub fn attempts(&self) -> Attempts {
        self.shared.connector.attempts()
    }

    /// Follows the caps at which daemons make requests wait. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    #[must_use]
    pub fn reached_caps(&self) -> watch::Receiver<Option<crate::ReachedCap>> {
        self.shared.connector.caps.subscribe()
    }

    /// Counts the memory of idle sessions in `counter`. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn count_idle_sessions_in(&self, counter: &ByteCounter) {
        self.shared.connector.pool.count_in(counter);
    }

    /// Closes all idle sessions but the last one that was used. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn close_spare_sessions(&self) {
        self.shared.connector.pool.shrink_to(1);
    }

    /// Opens a session to use directly, with frames as `docs/client-protocol.md` describes them.
    ///
    /// # Errors
    /// There is no connection, or the daemon rejects the session.
    pub async fn open_session(&self) -> Result<AnySession, ConnectError> {
        self.shared.connector.connect().await
    }

    /// The reader that knows which certificate is in use, for the sidecar. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn key_reader(&self) -> Arc<ClientKeyReader> {
        Arc::clone(&self.shared.connector.keys)
    }

    /// Connects to any daemon without beginning a session, for the sidecar. Any version may change this.
    #[doc(hidden)]
    pub async fn open_connection(&self, receive_buffer: Option<usize>) -> Result<Box<dyn ByteStream>, ConnectError> {
        self.shared.connector.with_receive_buffer(receive_buffer).connect_any().await
    }

    /// Publishes a message, and waits until the mesh has accepted it. If a session ends before that, the message is
    /// repeated, and subscribers still get it once.
    ///
    /// # Errors
    /// The message was rejected, or not accepted in time.
    pub async fn publish(&self, message: OutgoingMessage) -> Result<MessageId, PublishError> {
        self.send(message).await?.await
    }

    /// Hands over a message without waiting for its acceptance. The messages of a topic are published in the order of
    /// these calls. Waits while too many messages have no answer: 256, or fewer if they are larger than 64 KiB.
    /// Topics take turns, so a burst on one doesn't delay the others.
    ///
    /// # Errors
    /// The message is too large, there was no room for it in time, or the client is closed.
    pub async fn send(&self, message: OutgoingMessage) -> Result<Receipt, PublishError> {
        let content = message.content()?;
        let key = (self.tenant, message.topic);
        let timeout = self.publish_timeout;
        let deadline = Instant::now() + timeout;
        let ticket = self.shared.backlog.enter(key, content.payload.len(), timeout, WhenThrottled::Wait).await?;
        self.hand_over(content, ticket, deadline).await
    }

    /// Waits for room for a message on `topic` with a payload of at most `bytes`, like [`Self::send`]. This is for
    /// servers that publish for others: they need not read a payload before it has room, and overload is no outage.
    ///
    /// As soon as it is clear that the daemon's quota won't admit the message in time, this call or the receipt fails
    /// with [`PublishError::Rejected`] and the code 429. The rejection names the quota, and says when to return.
    ///
    /// # Errors
    /// The quota doesn't suffice, there was no room in time, or the client is closed.
    pub async fn reserve(&self, topic: Topic, bytes: usize) -> Result<Reservation, PublishError> {
        let began = Instant::now();
        let timeout = self.publish_timeout;
        let ticket = self.shared.backlog.enter((self.tenant, topic), bytes, timeout, WhenThrottled::Refuse).await?;
        let granted = Instant::now();
        Ok(Reservation { client: self.clone(), ticket, granted, time_left: timeout.saturating_sub(granted - began) })
    }

    async fn hand_over(&self, content: Content, ticket: Ticket, deadline: Instant) -> Result<Receipt, PublishError> {
        let (answer, receipt) = oneshot::channel();
        let nonce = self.shared.nonces.next().ok_or(PublishError::NoRandomNumbers)?;
        let pending = Pending::new(content, self.token.clone(), nonce, deadline, Caller::new(answer, ticket));
        self.publisher().send(Command::Publish(pending)).await.map_err(|_| PublishError::Closed)?;
        Ok(Receipt(receipt))
    }

    /// Subscribes to topics, and to prefixes such as `orders.*`. Messages that are published from now on will arrive;
    /// the options can ask for earlier ones. The subscription reconnects by itself once it has begun.
    ///
    /// # Errors
    /// There is no connection now, or the daemon rejects the subscription.
    pub async fn subscribe(&self, options: impl Into<SubscribeOptions>) -> Result<Subscription, SubscribeError> {
        let options = options.into();
        let start = options.start();
        self.follow(options.topics, start).await
    }

    /// Goes on where an earlier subscription with the same topics ended, at any daemon of the mesh. Each later message
    /// arrives, or a gap for it.
    ///
    /// # Errors
    /// As [`Self::subscribe`].
    pub async fn resume(
        &self,
        topics: Vec<TopicFilter>,
        checkpoint: Checkpoint,
    ) -> Result<Subscription, SubscribeError> {
        self.follow(topics, Start::After(checkpoint.0)).await
    }

    /// Subscribes for the sidecar. Any version may change this.
    #[doc(hidden)]
    pub async fn follow(&self, topics: Vec<TopicFilter>, start: Start) -> Result<Subscription, SubscribeError> {
        let connector = Arc::clone(&self.shared.connector);
        Driver::open(connector, self.tenant, self.token.clone(), topics, start).await.map(Subscription::new)
    }

    /// Like [`Self::follow`]. The kernel holds at most `receive_buffer` bytes that the subscription has not read.
    #[doc(hidden)]
    pub async fn follow_with_buffer(
        &self,
        topics: Vec<TopicFilter>,
        start: Start,
        receive_buffer: Option<usize>,
    ) -> Result<Subscription, SubscribeError> {
        let connector = Arc::new(self.shared.connector.with_receive_buffer(receive_buffer));
        Driver::open(connector, self.tenant, self.token.clone(), topics, start).await.map(Subscription::new)
    }

    /// Puts, gets and removes objects, with this client's token and tenant.
    #[must_use]
    pub fn objects(&self) -> Objects {
        Objects::new(Arc::clone(&self.shared.connector), self.token.clone(), self.tenant)
    }

    /// Sets, gets and watches values, with this client's token and tenant.
    #[must_use]
    pub fn values(&self) -> Values {
        let Shared { connector, values, copies, value_sessions, .. } = &*self.shared;
        let views = values.get_or_init(|| Arc::new(values::ValueViews::new(connector.clock)));
        Values::new(
            Arc::clone(connector),
            Arc::clone(views),
            Arc::clone(copies),
            Arc::clone(value_sessions),
            self.token.clone(),
            self.tenant,
        )
    }

    /// Closes the session for publishing. Messages without an answer are given up: await their receipts first.
    /// Otherwise, those that a daemon may have get [`PublishError::Unknown`], and the others [`PublishError::Closed`].
    ///
    /// This also closes the client's caches, and waits up to 5 s for the keys that they have not sent yet.
    pub async fn close(self) {
        self.shared.caches.close().await;
        let has_started = self.shared.publisher().is_some();
        if has_started {
            let (done, closed) = oneshot::channel();
            let _ = self.publisher().send(Command::Close(done)).await;
            let _ = closed.await;
        }
    }

    pub(crate) fn caches(&self) -> &CacheRegistry {
        &self.shared.caches
    }

    pub(crate) fn tenant(&self) -> TenantId {
        self.tenant
    }

    pub(crate) fn publish_timeout(&self) -> Duration {
        self.publish_timeout
    }

    /// The commands of the publishing task. This starts the task, and starts it again if it has ended although the
    /// client is not closed: by a panic, or with the runtime on which it ran.
    fn publisher(&self) -> mpsc::Sender<Command> {
        let mut publisher = self.shared.publisher();
        publisher.take_if(|task| task.commands.is_closed() && !self.shared.backlog.is_closed());
        publisher.get_or_insert_with(|| PublisherTask::start(&self.shared)).commands.clone()
    }
}

/// A variable that [`Client::from_env`] needs is not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "set {0}: give the pod a sidecar, or run the program under 'overlay-operator local -- COMMAND'. A unit test can use \
     Client::in_memory()"
)]
pub struct EnvError(&'static str);

/// Room for one message, from [`Client::reserve`]. The time until it is used doesn't count for the publish timeout.
#[derive(Debug)]
#[must_use = "the room is freed when this is dropped"]
#[non_exhaustive]
pub struct Reservation {
    client: Client,
    ticket: Ticket,
    granted: Instant,
    time_left: Duration,
}

impl Reservation {
    /// The same reservation with another time from sending its message to giving up, at most a day. The quota must
    /// still admit the message within the client's timeout.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { time_left: timeout.min(timeouts::MAX_PUBLISH), ..self }
    }

    /// Hands over a message without waiting for its acceptance. One with another topic or a larger payload than was
    /// reserved waits for room again.
    ///
    /// # Errors
    /// As [`Client::reserve`], or the message is too large.
    pub async fn send(mut self, message: OutgoingMessage) -> Result<Receipt, PublishError> {
        let content = message.content()?;
        if self.ticket.key().1 != message.topic || !self.ticket.shrink(content.payload.len()) {
            drop(self.ticket);
            let began = Instant::now();
            let again = self.client.reserve(message.topic, content.payload.len()).await?;
            self = Self { time_left: self.time_left.saturating_sub(again.granted - began), ..again };
        }
        let now = Instant::now();
        self.ticket.postpone(now - self.granted);
        self.client.hand_over(content, self.ticket, now + self.time_left).await
    }
}

/// Waits until the mesh has accepted a message, or has rejected it, or the time for it is over.
#[derive(Debug)]
#[must_use = "without its answer, it is unknown whether the message was accepted"]
pub struct Receipt(oneshot::Receiver<Result<MessageId, PublishError>>);

impl Future for Receipt {
    type Output = Result<MessageId, PublishError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(cx).map(|answer| answer.unwrap_or(Err(PublishError::Closed)))
    }
}

#[cfg(test)]
mod tests;
