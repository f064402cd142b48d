//! What a simulated application gives to its topic's queue with each message, and what it learns in return.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use overlay_protocol::client::publisher::{Content, ErrorAnswer, Failure, Waiter};
use overlay_protocol::control::parse;
use overlay_protocol::frame::Frame;
use overlay_protocol::message::MessageId;
use overlay_protocol::status::ErrorBody;

use super::ground_truth::MessageIndex;

/// The content of a message. The payload begins with the message's index, by which the checks recognise it.
pub(super) fn content(index: MessageIndex, size: usize) -> Content {
    let mut payload = vec![0; size];
    payload[..8].copy_from_slice(&(index as u64).to_be_bytes());
    Content { headers: Bytes::new(), payload: payload.into() }
}

/// The index of the message that has this payload.
pub(super) fn index_of(payload: &[u8]) -> MessageIndex {
    u64::from_be_bytes(payload[..8].try_into().unwrap()) as MessageIndex
}

/// What allows publishing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// It never expires.
    Lasting,
    /// It is read for each stream. It may be unreadable, may have expired, or else expires within seconds.
    Unreliable,
}

/// What has become of a message.
pub(super) enum Progress {
    Sent(MessageIndex),
    Accepted(MessageIndex, MessageId),
    /// The application has its result. `call` is that of a [`super::load::Caller`].
    Finished {
        index: MessageIndex,
        call: Option<usize>,
        result: Result<MessageId, Failure<Rejected>>,
    },
}

/// Notes the progress of one message for its publisher.
pub(super) struct Receipt {
    pub(super) index: MessageIndex,
    pub(super) call: Option<usize>,
    pub(super) progress: Rc<RefCell<Vec<Progress>>>,
}

impl Waiter for Receipt {
    /// Since the simulation began.
    type Time = Duration;
    type Token = Token;
    /// A connection has one stream at a time.
    type StreamId = ();
    type Rejection = Rejected;

    fn handle_sent(&mut self, _: Duration) {
        self.progress.borrow_mut().push(Progress::Sent(self.index));
    }

    fn handle_accepted(&mut self, id: MessageId, _: Duration) {
        self.progress.borrow_mut().push(Progress::Accepted(self.index, id));
    }

    fn finish(&mut self, result: Result<MessageId, Failure<Rejected>>) {
        self.progress.borrow_mut().push(Progress::Finished { index: self.index, call: self.call, result });
    }
}

/// A daemon's rejection. Unlike the library's, it insists that a 429 or a 503 says how long to wait.
#[derive(Clone, Debug)]
pub(super) struct Rejected {
    code: u16,
    message: String,
    retry_after: Option<Duration>,
}

impl ErrorAnswer for Rejected {
    fn read(frame: &Frame) -> Self {
        let body = parse::<ErrorBody>(&frame.payload).unwrap();
        let retry_after = body.retry_after_ms.map(Duration::from_millis);
        assert_eq!(retry_after.is_some(), matches!(frame.code, 429 | 503), "{} {}", frame.code, body.message);
        Self { code: frame.code, message: body.message, retry_after }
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

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)
    }
}
