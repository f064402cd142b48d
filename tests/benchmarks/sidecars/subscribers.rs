//! The subscribers, as tasks on one thread. Each checks that it gets every message once and in order.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt, stream};
use overlay_client::{Client, Event, SessionError, SubscribeError, Subscription, Topic};
use overlay_tests::wait::{DEADLINE, now};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::fleet::TOPIC;

/// Subscribers that connect at the same time.
const CONNECTING: usize = 16;

/// All subscribers of a run.
pub(super) struct Subscribers {
    /// A task ends only if its subscriber fails.
    tasks: JoinSet<Result<Infallible>>,
    arrivals: watch::Sender<Arrivals>,
    runtime: Runtime,
}

impl Subscribers {
    /// Prepares for `total` subscribers. Add them all before the first message.
    pub(super) fn new(total: usize) -> Result<Self> {
        Ok(Self {
            tasks: JoinSet::new(),
            arrivals: watch::Sender::new(Arrivals { total, counts: Vec::new(), completed: Vec::new() }),
            runtime: Builder::new_multi_thread().worker_threads(1).enable_all().build()?,
        })
    }

    /// Subscribes over HTTP, once at each address.
    pub(super) fn add_applications(&mut self, sidecars: &[SocketAddr], token: &str) -> Result<()> {
        self.add(sidecars.iter().map(|sidecar| Subscriber::application(*sidecar, token)))
    }

    /// Subscribes with each client.
    pub(super) fn add_clients(&mut self, clients: impl Iterator<Item = Result<Client>>) -> Result<()> {
        self.add(clients.map(|client| async { Subscriber::client(client?).await }))
    }

    fn add(&mut self, subscribers: impl Iterator<Item = impl Future<Output = Result<Subscriber>>>) -> Result<()> {
        self.runtime.block_on(async {
            let mut connecting = stream::iter(subscribers).buffer_unordered(CONNECTING);
            while let Some(subscriber) = timeout(DEADLINE, connecting.next()).await.context("subscribing")? {
                self.tasks.spawn(subscriber.context("subscribing")?.run(self.arrivals.clone()));
            }
            Ok(())
        })
    }

    /// Waits until everybody has so many messages. Returns when the last subscriber got each.
    pub(super) fn wait_for(&mut self, messages: usize) -> Result<Vec<Instant>> {
        let mut arrivals = self.arrivals.subscribe();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next() => match ended?.context("a subscriber failed")? {},
                all = arrivals.wait_for(|arrivals| arrivals.completed.len() >= messages) => Ok(all?.completed.clone()),
                () = sleep(DEADLINE) => bail!("messages are missing; each has reached {:?}", self.arrivals.borrow().counts),
            }
        })
    }
}

/// How far each message has come, by its number.
struct Arrivals {
    total: usize,
    counts: Vec<usize>,
    completed: Vec<Instant>,
}

impl Arrivals {
    /// Counts a delivery. Returns whether it was the last one of its message.
    fn count(&mut self, number: usize) -> bool {
        self.counts.resize(self.counts.len().max(number + 1), 0);
        self.counts[number] += 1;
        let is_last = self.counts[number] == self.total;
        self.completed.extend(is_last.then(now));
        is_last
    }
}

enum Subscriber {
    /// The lines of a response with server-sent events, among them its headers and the sizes of its chunks. A small event
    /// is never split across chunks.
    Application(Lines<BufReader<TcpStream>>),
    Client(Subscription),
}

impl Subscriber {
    async fn application(sidecar: SocketAddr, token: &str) -> Result<Self> {
        let mut connection = TcpStream::connect(sidecar).await?;
        let headers = format!("Host: {sidecar}\r\nAccept: text/event-stream\r\nAuthorization: Bearer {token}");
        connection.write_all(format!("GET /messages?topic={TOPIC} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await?;
        let mut lines = BufReader::new(connection).lines();
        let status = lines.next_line().await?.unwrap_or_default();
        ensure!(status.starts_with("HTTP/1.1 200 "), "the sidecar answered {status:?}");
        Ok(Self::Application(lines))
    }

    /// Subscribes, and tries again when the daemon says so, as a sidecar does.
    async fn client(client: Client) -> Result<Self> {
        loop {
            match client.subscribe(TOPIC.parse::<Topic>()?).await {
                Err(SubscribeError::Session(SessionError::Rejected(rejection))) => {
                    sleep(rejection.retry_after.ok_or(SessionError::Rejected(rejection))?).await;
                }
                subscription => return Ok(Self::Client(subscription?)),
            }
        }
    }

    async fn run(mut self, arrivals: watch::Sender<Arrivals>) -> Result<Infallible> {
        let mut expected = 0;
        loop {
            let Some(number) = self.read().await? else { continue };
            ensure!(number == expected, "message {number} came instead of {expected}");
            arrivals.send_if_modified(|arrivals| arrivals.count(number));
            expected += 1;
        }
    }

    /// Reads a line or an event. Returns its number if it is a message.
    async fn read(&mut self) -> Result<Option<usize>> {
        match self {
            Self::Application(lines) => {
                let line = lines.next_line().await?.context("the sidecar closed the connection")?;
                if !line.starts_with("data:") || line.contains("io.rustyonions.overlay.position") {
                    return Ok(None);
                }
                let payload = line.split_once(r#""data":""#).and_then(|(_, rest)| rest.split('"').next());
                Ok(Some(payload.with_context(|| format!("this is no message: {line}"))?.parse()?))
            }
            Self::Client(subscription) => match subscription.next().await.context("the subscription has ended")?? {
                Event::Message(message) => Ok(Some(str::from_utf8(&message.payload)?.parse()?)),
                Event::Gap { missed, .. } => bail!("a gap of {missed} messages"),
                // A sidecar hides these from its application too.
                Event::Disconnected(_) | Event::Resumed => Ok(None),
            },
        }
    }
}
