//! What a publisher needs from its shell: a type for times, and somebody who waits for each message.

use std::fmt::{Debug, Display};
use std::ops::{Add, Sub};
use std::time::Duration;

use crate::frame::Frame;
use crate::message::MessageId;
use crate::status::Status;

/// The longest wait for one request at the lowest quota.
const LONGEST_TURN: Duration = Duration::from_secs(1);

/// A point in time on the shell's monotonic clock. Whole milliseconds would cut short the pauses of a high quota.
pub trait Moment: Copy + Debug + Ord + Add<Duration, Output = Self> + Sub<Output = Duration> {}

impl<T: Copy + Debug + Ord + Add<Duration, Output = Self> + Sub<Output = Duration>> Moment for T {}

/// A daemon's rejection, in the type that the shell gives to applications.
pub trait ErrorAnswer: Clone + Debug + Display {
    /// Reads a RESP with an error code.
    fn read(frame: &Frame) -> Self;

    /// The status code.
    fn code(&self) -> u16;

    /// The reason, for a person.
    fn message(&self) -> &str;

    /// How long to wait before a retry. `None` if a retry is pointless.
    fn retry_after(&self) -> Option<Duration>;

    /// The same rejection with another wait.
    #[must_use]
    fn with_retry_after(&self, wait: Duration) -> Self;

    /// Whether the application has yet to pay for a large message. That wait is exact, and says nothing about the rate
    /// at which later messages pass.
    fn is_debt(&self) -> bool {
        self.code() == Status::QuotaExhausted.code() && self.retry_after() > Some(LONGEST_TURN)
    }
}

/// Why a message was not accepted. Only after [`Self::Unknown`] may subscribers get it.
#[derive(Debug)]
pub enum Failure<R> {
    /// The daemon rejected it for good, or its quota won't admit it in time.
    Rejected(R),
    /// No daemon accepted it in time.
    Unavailable(String),
    /// It was sent, and its answer did not arrive in time.
    Unknown(String),
    /// Its token can't be read.
    Token(String),
    /// The publisher was closed.
    Closed,
}

/// Whoever waits for the answer to one message.
///
/// A waiter may prefer an early refusal to a timeout. By default it waits until its time is over.
pub trait Waiter {
    /// The shell's times.
    type Time: Moment;
    /// What allows publishing a message. A stream carries only messages with equal tokens.
    type Token: Clone + Debug + PartialEq;
    /// What names a stream of the session.
    type StreamId: Copy + Debug;
    /// The shell's rejections.
    type Rejection: ErrorAnswer;

    /// The message is sent, or repeated.
    fn handle_sent(&mut self, now: Self::Time);

    /// A daemon has accepted the message, perhaps after its time was over.
    fn handle_accepted(&mut self, id: MessageId, now: Self::Time);

    /// Takes the result. This is called at most once.
    fn finish(&mut self, result: Result<MessageId, Failure<Self::Rejection>>);

    /// Whether the message is to be refused rather than sent at `time`.
    fn is_due_before(&self, _time: Self::Time) -> bool {
        false
    }

    /// The refusal of a message that the quota won't admit in time.
    fn refuse_early(&self, _now: Self::Time) -> Option<Self::Rejection> {
        None
    }

    /// The refusal of a message that has waited for others until it is too late to send it. `last` is the last
    /// rejection on its topic.
    fn refuse_late(&self, _last: Option<&Self::Rejection>, _now: Self::Time) -> Option<Self::Rejection> {
        None
    }
}
