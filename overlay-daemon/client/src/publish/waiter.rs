//! Connects a message in its topic's queue with its caller, and with its share of the backlog.

use std::time::Duration;

use overlay_protocol::client::publisher::{ErrorAnswer, Failure, Waiter};
use overlay_protocol::frame::Frame;
use overlay_protocol::message::MessageId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::backlog::{Key, Ticket};
use crate::connection::session::StreamId;
use crate::error::{PublishError, Rejection};
use crate::token::Token;

type Answer = oneshot::Sender<Result<MessageId, PublishError>>;

/// The call that has published a message.
#[derive(Debug)]
pub(crate) struct Caller {
    /// `None` once the caller has an answer.
    answer: Option<Answer>,
    ticket: Ticket,
}

impl Caller {
    pub(crate) fn new(answer: Answer, ticket: Ticket) -> Self {
        Self { answer: Some(answer), ticket }
    }

    pub(super) fn key(&self) -> &Key {
        self.ticket.key()
    }
}

impl Waiter for Caller {
    type Time = Instant;
    type Token = Token;
    type StreamId = StreamId;
    type Rejection = Rejection;

    fn handle_sent(&mut self, now: Instant) {
        self.ticket.handle_sent(now);
    }

    fn handle_accepted(&mut self, _: MessageId, now: Instant) {
        self.ticket.handle_accepted(now);
    }

    fn finish(&mut self, result: Result<MessageId, Failure<Rejection>>) {
        if let Some(answer) = self.answer.take() {
            // An application that doesn't wait for the answer has dropped its receiver.
            let _ = answer.send(result.map_err(publish_error));
        }
    }

    fn is_due_before(&self, time: Instant) -> bool {
        self.ticket.is_due_before(time)
    }

    fn refuse_early(&self, now: Instant) -> Option<Rejection> {
        self.ticket.refusal(now)
    }

    fn refuse_late(&self, last: Option<&Rejection>, now: Instant) -> Option<Rejection> {
        self.ticket.overdue(last, now)
    }
}

impl Drop for Caller {
    /// Without an answer, the caller would take the message for one that was never sent.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.finish(Err(Failure::Unknown("the publishing task has panicked".to_owned())));
        }
    }
}

fn publish_error(failure: Failure<Rejection>) -> PublishError {
    match failure {
        Failure::Rejected(rejection) => PublishError::Rejected(rejection),
        Failure::Unavailable(reason) => PublishError::Unavailable(reason),
        Failure::Unknown(reason) => PublishError::Unknown(reason),
        Failure::Token(reason) => PublishError::Token(reason),
        Failure::Closed => PublishError::Closed,
    }
}

#[doc(hidden)]
impl ErrorAnswer for Rejection {
    fn read(frame: &Frame) -> Self {
        Self::from_frame(frame)
    }

    fn code(&self) -> u16 {
        self.code
    }

    fn message(&self) -> &str {
        &self.message
    }

    fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    fn with_retry_after(&self, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..self.clone() }
    }
}

#[cfg(test)]
mod tests;
