//! The state of one publish stream: the number of its last message, and the queue of its answers.
//!
//! A client may publish without waiting for answers, and its messages must stay in order. For example, if message 5 is
//! rejected, then message 6 is rejected too, until the client has repeated 5.
//!
//! A message is answered once a peer has confirmed it. Confirmations can arrive in any order, so answers wait in a
//! queue until all earlier answers are sent.

use std::collections::VecDeque;

use overlay_protocol::control::LastMessage;
use overlay_protocol::footprint::release_spare_slots;
use overlay_protocol::message::{MessageId, PublisherId};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;

use crate::admission::request_kind::Sequence;
use crate::admission::throttle::Usages;
use crate::daemon::model::request::Request;
use crate::routine::OUT_OF_TURN;

/// The limit on a stream's queued answers. The limit on a client's requests in flight may be lower.
const MAX_ANSWERS: usize = 1_024;

#[derive(Debug)]
enum Answer {
    /// No peer has confirmed the message yet.
    Unconfirmed {
        message: MessageId,
        /// The request that published the message. It counts as in flight until the message is confirmed.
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
        let Self::Unconfirmed { message, .. } = *self else { return None };
        match std::mem::replace(self, Self::Accepted(message)) {
            Self::Unconfirmed { request, .. } => Some(request),
            Self::Accepted(_) | Self::Rejected(_) => None,
        }
    }
}

/// A publisher on one topic. Its messages have the numbers 1, 2, 3 and so on, and are answered in that order.
#[derive(Debug)]
pub(in crate::daemon) struct Publisher {
    id: PublisherId,
    last: LastMessage,
    next_offer: Sequence,
    has_published: bool,
    answers: VecDeque<Answer>,
    pub(in crate::daemon) usage: Usages,
}

impl Publisher {
    /// Creates a publisher. `after` is its last message on an earlier stream, if it resumes.
    pub(in crate::daemon) fn new(id: PublisherId, after: Option<LastMessage>) -> Self {
        let none = LastMessage { number: 0, id: MessageId::NONE };
        Self {
            id,
            last: after.unwrap_or(none),
            next_offer: Sequence::First,
            has_published: false,
            answers: VecDeque::new(),
            usage: Usages::default(),
        }
    }

    pub(in crate::daemon) fn unanswered(&self) -> usize {
        self.answers.len()
    }

    pub(in crate::daemon) fn id(&self) -> PublisherId {
        self.id
    }

    /// The last message that was published. The next message names it as its predecessor, which keeps them in order.
    pub(in crate::daemon) fn last(&self) -> LastMessage {
        self.last
    }

    /// Whether a message was published on this stream.
    pub(in crate::daemon) fn has_published(&self) -> bool {
        self.has_published
    }

    /// Notes that the client offers a message, whether or not that will be admitted.
    pub(in crate::daemon) fn handle_offered(&mut self) -> Sequence {
        std::mem::replace(&mut self.next_offer, Sequence::Later)
    }

    /// Checks the `number` that the client gave a message, and returns the number to use. 0 stands for the next number.
    ///
    /// # Errors
    /// 503 if a number was skipped, as after a rejected message. 400 if the number was used before.
    pub(in crate::daemon) fn next_number(&self, number: u64) -> Result<u64, Rejection> {
        match self.last.number.checked_add(1) {
            Some(next) if number == next || number == 0 => Ok(next),
            Some(next) if number > next => Err(OUT_OF_TURN),
            _ => Err(Rejection::new(Status::BadRequest, "the stream has a message with this number already")),
        }
    }

    /// Queues the answer to a published message. If there is a `waiting` request, the answer is held until a peer
    /// confirms the message. The caller passes None if the gossip engine already counts the message as confirmed.
    pub(in crate::daemon) fn handle_published(&mut self, message: LastMessage, waiting: Option<Request>) {
        self.last = message;
        self.has_published = true;
        self.answers.push_back(match waiting {
            Some(request) => Answer::Unconfirmed { message: message.id, request },
            None => Answer::Accepted(message.id),
        });
    }

    /// Queues a rejection. The caller checks [`Self::has_too_many_answers`] afterwards.
    pub(in crate::daemon) fn handle_rejected(&mut self, rejection: Rejection) {
        self.answers.push_back(Answer::Rejected(rejection));
    }

    /// Whether the queue has overflowed. The caller then closes the session. Rejections can pile up behind an
    /// unconfirmed message, since they don't count as requests in flight.
    pub(in crate::daemon) fn has_too_many_answers(&self) -> bool {
        self.answers.len() > MAX_ANSWERS
    }

    /// Accepts a message that a peer has confirmed. Returns its request, which the caller ends.
    pub(in crate::daemon) fn handle_confirmed(&mut self, id: MessageId) -> Option<Request> {
        self.answers.iter_mut().find(|answer| answer.awaits(id))?.accept()
    }

    /// Accepts all messages that no peer has confirmed yet. Returns their requests.
    ///
    /// Call it only when the stream closes: its requests must end then, and the answers are never sent.
    pub(in crate::daemon) fn accept_unconfirmed(&mut self) -> Vec<Request> {
        let mut requests = Vec::new();
        for answer in &mut self.answers {
            requests.extend(answer.accept());
        }
        requests
    }

    /// Whether the answer to a message waits for a peer.
    pub(in crate::daemon) fn awaits(&self, id: MessageId) -> bool {
        self.answers.iter().any(|answer| answer.awaits(id))
    }

    /// Takes the oldest answer, unless its message is still unconfirmed.
    pub(in crate::daemon) fn poll_answer(&mut self) -> Option<Result<MessageId, Rejection>> {
        release_spare_slots(&mut self.answers);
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
