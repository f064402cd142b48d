//! Receives the messages of topics, across sessions.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use overlay_protocol::client::subscriber::{self, Message, Start};
use overlay_protocol::counts::Serial;
use overlay_protocol::identity::{Incarnation, Topic, TopicFilter};

use super::driver::{Driver, Outcome, SubscribeError};
use super::position::{Checkpoint, Position};
use super::received::ReceivedMessage;
use crate::doubt::Doubt;

/// What a subscription asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscribeOptions {
    /// 1 to 64 topics, or prefixes such as `orders.*`.
    pub topics: Vec<TopicFilter>,
    /// Begin with the messages that were published within this time, as far as the daemon still has them. Without it,
    /// begin with new messages.
    pub since: Option<Duration>,
    /// Go on at the time at which an earlier subscription ended, instead. A time can't prove that nothing is missing, so
    /// a gap comes first. [`Client::resume`](crate::Client::resume) is exact at every daemon, and needs no gap.
    pub after: Option<Position>,
}

impl SubscribeOptions {
    pub(crate) fn start(&self) -> Start {
        match (self.after, self.since) {
            (Some(position), _) => Start::After(Checkpoint::from(position).0),
            (None, Some(since)) => Start::Since(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)),
            (None, None) => Start::Now,
        }
    }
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

/// What [`Subscription::next_update`] waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// An event. The checkpoint and the doubt may have changed with it.
    Event(Event),
    /// The checkpoint or the doubt has changed without an event.
    Progress,
}

/// The state of a subscription after an update. It is for the sidecar, and any version may change it.
#[doc(hidden)]
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct State {
    pub position: subscriber::Position,
    pub doubt: Option<overlay_protocol::doubt::Doubt>,
    /// After this time, the absence of a doubt proves nothing.
    pub current_until_unix_ms: u64,
    /// The number of the message, if the update is one.
    pub serial: Option<Serial>,
    /// The memory that the subscription takes to recognise repeated messages.
    pub flow_bytes: usize,
    /// See [`subscriber::SubscriptionState::counting_daemon`].
    pub daemon: Option<Incarnation>,
    /// The message that the last update has left out, because it was delivered or reported before.
    pub repeat: Option<ReceivedMessage>,
}

impl State {
    fn of(driver: &Driver, outcome: Option<&Outcome>) -> Self {
        let (serial, repeat) = match outcome {
            Some(Outcome::Event(subscriber::Event::Message(message))) => (message.serial, None),
            Some(Outcome::Repeat(message)) => (message.serial, Some(received(message.clone()))),
            _ => (None, None),
        };
        Self {
            position: driver.position(),
            doubt: driver.doubt(),
            current_until_unix_ms: driver.current_until_unix_ms(),
            serial,
            flow_bytes: driver.flow_bytes(),
            daemon: driver.counting_daemon(),
            repeat,
        }
    }
}

/// A stream of [`Event`]s. It reconnects and resumes by itself, and ends only after an error that no other session can
/// mend, such as an expired token.
///
/// Messages wait at the daemon while the subscription isn't polled. If that takes longer than the daemon keeps them, a
/// gap says how many were lost.
pub struct Subscription {
    /// What happens, and the state after it.
    updates: BoxStream<'static, (Result<Update, SubscribeError>, State)>,
    state: State,
}

impl Subscription {
    pub(crate) fn new(driver: Driver) -> Self {
        let state = State::of(&driver, None);
        let updates = futures::stream::unfold(Some(Box::new(driver)), async |driver| {
            let mut driver = driver?;
            let outcome = driver.next().await;
            let state = State::of(&driver, outcome.as_ref().ok());
            let rest = outcome.is_ok().then_some(driver);
            Some(((outcome.map(update), state), rest))
        });
        Self { updates: updates.fuse().boxed(), state }
    }

    /// Where [`Client::resume`](crate::Client::resume) goes on, right after the last event. It also advances while the
    /// subscription is polled and nothing comes.
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint(self.state.position.clone())
    }

    /// The same place by time, for [`SubscribeOptions::after`]. Prefer [`Self::checkpoint`], which depends on no clock,
    /// and so resumes without a gap.
    #[must_use]
    pub fn position(&self) -> Position {
        Position::new(self.state.position.unix_ms, self.state.position.last)
    }

    /// Whether it has delivered, or reported a gap for, everything that was accepted more than 10 s ago. This changes
    /// only while the subscription is polled.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.state.doubt.is_none()
    }

    /// Why it is not current. Messages go on meanwhile.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.state.doubt.map(Doubt)
    }

    /// Waits for the next event, like the stream, or for a change of [`Self::doubt`] or [`Self::checkpoint`]. Cancel safe.
    pub async fn next_update(&mut self) -> Option<Result<Update, SubscribeError>> {
        loop {
            let (update, state) = self.updates.next().await?;
            let before = std::mem::replace(&mut self.state, state);
            let has_changed = before.position != self.state.position || before.doubt != self.state.doubt;
            if has_changed || !matches!(update, Ok(Update::Progress)) {
                return Some(update);
            }
        }
    }

    /// Like [`Self::next_update`], but also returns when only the rest of [`Self::state`] may have changed.
    #[doc(hidden)]
    pub async fn next_state(&mut self) -> Option<Result<Update, SubscribeError>> {
        let (update, state) = self.updates.next().await?;
        self.state = state;
        Some(update)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }
}

fn received(Message { origin, envelope, payload, .. }: Message) -> ReceivedMessage {
    ReceivedMessage { origin, envelope, payload }
}

fn update(outcome: Outcome) -> Update {
    Update::Event(match outcome {
        Outcome::Event(subscriber::Event::Message(message)) => Event::Message(received(message)),
        Outcome::Event(subscriber::Event::Gap { missed, topic }) => Event::Gap { missed, topic },
        Outcome::Disconnected(reason) => Event::Disconnected(reason),
        Outcome::Resumed => Event::Resumed,
        Outcome::Repeat(_) | Outcome::Progress => return Update::Progress,
    })
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").field("state", &self.state).finish_non_exhaustive()
    }
}

impl Stream for Subscription {
    type Item = Result<Event, SubscribeError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let Some((update, state)) = ready!(self.updates.poll_next_unpin(cx)) else { return Poll::Ready(None) };
            self.state = state;
            match update {
                Ok(Update::Progress) => {}
                Ok(Update::Event(event)) => return Poll::Ready(Some(Ok(event))),
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }
    }
}
