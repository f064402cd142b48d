//! The publisher of a stream: the order of its messages, and the answers that it still gets.

use std::collections::VecDeque;

use super::request::Request;
use crate::control::LastMessage;
use crate::message::{MessageId, PublisherId};
use crate::routine::OUT_OF_TURN;
use crate::status::{Rejection, Status};

/// Answers that may wait for an earlier one, at most. A client may have fewer requests in flight.
const MAX_ANSWERS: usize = 1_024;

/// The answer to a message.
#[derive(Debug)]
enum Answer {
    /// No peer has confirmed the message yet.
    Unconfirmed {
        message: MessageId,
        /// What the client gets as its id.
        answer: MessageId,
        request: Request,
    },
    Accepted(MessageId),
    Rejected(Rejection),
}

impl Answer {
    fn awaits(&self, id: MessageId) -> bool {
        matches!(self, Self::Unconfirmed { message, .. } if *message == id)
    }

    /// Accepts an unconfirmed message, and returns its request.
    fn accept(&mut self) -> Option<Request> {
        let Self::Unconfirmed { answer, .. } = *self else { return None };
        match std::mem::replace(self, Self::Accepted(answer)) {
            Self::Unconfirmed { request, .. } => Some(request),
            Self::Accepted(_) | Self::Rejected(_) => None,
        }
    }
}

/// A publisher on one topic. Its messages have the numbers 1, 2, 3 and so on, and are answered in that order.
#[derive(Debug)]
pub(super) struct Publisher {
    id: PublisherId,
    last: LastMessage,
    answers: VecDeque<Answer>,
}

impl Publisher {
    pub(super) fn new(id: PublisherId, after: Option<LastMessage>) -> Self {
        let none = LastMessage { number: 0, id: MessageId::NONE };
        Self { id, last: after.unwrap_or(none), answers: VecDeque::new() }
    }

    pub(super) fn id(&self) -> PublisherId {
        self.id
    }

    /// The message that the next one follows.
    pub(super) fn last(&self) -> LastMessage {
        self.last
    }

    /// The next number, which a message must have unless it has 0.
    ///
    /// # Errors
    /// 503 if an earlier message was rejected: that one has to come first.
    pub(super) fn next_number(&self, number: u64) -> Result<u64, Rejection> {
        match self.last.number.checked_add(1) {
            Some(next) if number == next || number == 0 => Ok(next),
            Some(next) if number > next => Err(OUT_OF_TURN),
            _ => Err(Rejection::new(Status::BadRequest, "the stream has a message with this number already")),
        }
    }

    /// A message is published, and gets `answer` as its id. With a `waiting` request, the answer waits until a peer has
    /// confirmed the message.
    pub(super) fn handle_published(&mut self, message: LastMessage, answer: MessageId, waiting: Option<Request>) {
        self.last = message;
        self.answers.push_back(match waiting {
            Some(request) => Answer::Unconfirmed { message: message.id, answer, request },
            None => Answer::Accepted(answer),
        });
    }

    /// A frame is rejected. False if too many answers wait already.
    pub(super) fn handle_rejected(&mut self, rejection: Rejection) -> bool {
        self.answers.push_back(Answer::Rejected(rejection));
        self.answers.len() <= MAX_ANSWERS
    }

    /// A peer confirmed a message. Returns the request that has waited for that.
    pub(super) fn handle_confirmed(&mut self, id: MessageId) -> Option<Request> {
        self.answers.iter_mut().find(|answer| answer.awaits(id))?.accept()
    }

    /// Accepts all messages that no peer has confirmed yet. Returns their requests.
    pub(super) fn accept_unconfirmed(&mut self) -> Vec<Request> {
        let mut requests = Vec::new();
        for answer in &mut self.answers {
            requests.extend(answer.accept());
        }
        requests
    }

    /// Whether the answer to a message waits for a peer.
    pub(super) fn awaits(&self, id: MessageId) -> bool {
        self.answers.iter().any(|answer| answer.awaits(id))
    }

    /// The next answer to send.
    pub(super) fn poll_answer(&mut self) -> Option<Result<MessageId, Rejection>> {
        match self.answers.pop_front()? {
            Answer::Accepted(id) => Some(Ok(id)),
            Answer::Rejected(rejection) => Some(Err(rejection)),
            waiting @ Answer::Unconfirmed { .. } => {
                self.answers.push_front(waiting);
                None
            }
        }
    }
}
