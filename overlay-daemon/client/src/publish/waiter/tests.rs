//! A topic's queue with the client's callers, tickets and errors.

use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::client::publisher::{Capacity, Load, Pending, TopicQueue, Transmit};
use overlay_protocol::control::{LastMessage, Operation};
use overlay_protocol::frame::{AppProto, Flags};
use overlay_protocol::identity::{TenantId, Topic};
use overlay_protocol::message::PublisherNonce;
use overlay_protocol::rejection;
use overlay_protocol::status::Status;

use super::*;
use crate::publish::backlog::{Backlog, WhenThrottled};
use crate::publish::message::OutgoingMessage;
use crate::token::FixedToken;

mod probes;

type Answer = oneshot::Receiver<Result<MessageId, PublishError>>;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A queue and the daemon's side of its stream.
struct Test {
    queue: TopicQueue<Caller>,
    topic: Topic,
    backlog: Arc<Backlog>,
    when_throttled: WhenThrottled,
    nonces: u128,
    streams: u64,
    now: Instant,
}

impl Test {
    fn new() -> Self {
        let topic = "news".parse().unwrap();
        let backlog = Arc::default();
        let when_throttled = WhenThrottled::Wait;
        Self {
            queue: TopicQueue::default(),
            topic,
            backlog,
            when_throttled,
            nonces: 0,
            streams: 1,
            now: Instant::now(),
        }
    }

    fn publish(&mut self, payload: impl Into<Bytes>, token: &'static str) -> Answer {
        self.publish_within(payload, token, TIMEOUT)
    }

    fn publish_within(&mut self, payload: impl Into<Bytes>, token: &'static str, timeout: Duration) -> Answer {
        let (answer, answered) = oneshot::channel();
        self.nonces += 1;
        let content = OutgoingMessage::new(self.topic.clone(), payload).content().unwrap();
        let token = Token::Fixed(FixedToken::parse(format!("{token}..").as_bytes()).unwrap());
        let ticket =
            self.backlog.test_ticket((TenantId(0), self.topic.clone()), timeout, self.when_throttled, self.now);
        let caller = Caller::new(answer, ticket);
        self.queue.push(Pending::new(content, token, PublisherNonce(self.nonces), self.now + timeout, caller));
        answered
    }

    fn transmit(&mut self) -> Option<Transmit<Caller>> {
        self.queue.poll_transmit(&self.topic, Capacity::Probe, self.now)
    }

    /// Opens the stream that the queue wants. Returns the publisher and the last message.
    fn open(&mut self) -> (u128, u64) {
        let Some(Transmit::Open(token, operation)) = self.transmit() else { panic!("no START") };
        let Operation::Publish { nonce: Some(nonce), after, .. } = operation else { panic!("{operation:?}") };
        self.streams += 2;
        self.queue.handle_opened(StreamId::numbered(self.streams), token);
        assert!(self.transmit().is_none(), "nothing is sent before the answer");
        (nonce.0, after.map_or(0, |last| last.number))
    }

    /// The numbers and payloads of the messages that are sent now.
    fn sent(&mut self) -> Vec<(u64, String)> {
        let mut sent = Vec::new();
        while let Some(Transmit::Message(_, records)) = self.transmit() {
            let record = &records[0].head;
            let number = u64::from_be_bytes(record[1..9].try_into().unwrap());
            sent.push((number, String::from_utf8(record[11..].to_vec()).unwrap()));
        }
        sent
    }

    fn answer(&mut self, code: u16, end: bool, payload: Bytes) -> Load {
        let flags = if end { Flags::RESP | Flags::END } else { Flags::RESP };
        let frame = Frame { code, ..Frame::new(flags, AppProto::PUBSUB, TenantId(0), self.streams, payload) };
        self.queue.handle_frame(&frame, self.now).unwrap()
    }

    fn opened(&mut self) {
        self.answer(200, false, Bytes::new());
    }

    fn accept(&mut self, id: u8) -> Load {
        self.answer(200, false, Bytes::from(vec![id; 32]))
    }

    fn reject(&mut self, status: Status, end: bool) -> Load {
        let rejection = rejection::Rejection::retry_after(status, "no", 500);
        self.answer(status.code(), end, rejection.body(self.streams))
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.queue.handle_timeout(None, self.now);
    }
}

fn result(answer: &mut Answer) -> Option<Result<MessageId, PublishError>> {
    answer.try_recv().ok()
}

fn numbered<const N: usize>(from: u64, payloads: [&str; N]) -> Vec<(u64, String)> {
    (from..).zip(payloads.map(ToOwned::to_owned)).collect()
}

#[test]
fn messages_are_numbered_and_answered_in_order() {
    let mut test = Test::new();
    let mut a = test.publish("a", "t");
    let mut b = test.publish("b", "t");
    assert_eq!(test.open(), (1, 0));
    test.opened();
    assert_eq!(test.sent(), numbered(1, ["a", "b"]));
    assert_eq!(test.accept(7), Load::Accepted);
    assert_eq!((result(&mut a), result(&mut b)), (Some(Ok(MessageId([7; 32]))), None));
    test.accept(8);
    assert_eq!(result(&mut b), Some(Ok(MessageId([8; 32]))));
    assert!(test.queue.is_empty());
    assert!(test.backlog.is_empty());
}

#[test]
fn a_busy_daemon_gets_the_messages_again_in_order() {
    let mut test = Test::new();
    let _answers = ["a", "b", "c"].map(|payload| test.publish(payload, "t"));
    test.open();
    test.opened();
    assert_eq!(test.sent(), numbered(1, ["a", "b", "c"]));
    test.accept(1);
    assert_eq!(test.reject(Status::QuotaExhausted, false), Load::Busy);
    assert_eq!(test.sent(), [], "another one is in flight");
    assert_eq!(test.reject(Status::Unavailable, false), Load::Unknown);
    assert_eq!(test.sent(), [], "the daemon asked for a pause");
    test.pass(Duration::from_millis(500));
    assert_eq!(test.sent(), numbered(2, ["b", "c"]));
}

#[test]
fn a_debt_beyond_the_timeout_is_answered_at_once_with_the_time_that_is_left() {
    let mut test = Test { when_throttled: WhenThrottled::Refuse, ..Test::new() };
    let wait = |answer: &mut Answer| match result(answer)? {
        Err(PublishError::Rejected(rejection)) => rejection.retry_after.map(|wait| wait.as_secs()),
        other => panic!("{other:?}"),
    };
    let mut first = test.publish("a", "t");
    test.open();
    test.opened();
    test.sent();
    let debt = rejection::Rejection::retry_after(Status::QuotaExhausted, "no", 16_000);
    test.answer(429, false, debt.body(test.streams));
    assert_eq!((test.sent(), wait(&mut first)), (vec![], Some(16)));

    test.pass(Duration::from_secs(4));
    let mut second = test.publish("b", "t");
    assert_eq!((test.sent(), wait(&mut second)), (vec![], Some(12)));

    test.pass(Duration::from_secs(4));
    let mut patient = test.publish("c", "t");
    assert_eq!((test.sent(), wait(&mut patient)), (vec![], None));
    test.pass(Duration::from_secs(8));
    assert_eq!(test.sent(), numbered(1, ["c"]));
}

/// The number of a message that was rejected for good goes to the next one.
#[test]
fn a_message_that_is_rejected_for_good_leaves_no_hole() {
    let mut test = Test::new();
    let mut a = test.publish("a", "t");
    let _b = test.publish("b", "t");
    test.open();
    test.opened();
    test.sent();
    test.reject(Status::PayloadTooLarge, false);
    assert!(matches!(result(&mut a), Some(Err(PublishError::Rejected(r))) if r.code == 413));
    test.reject(Status::Unavailable, false);
    test.pass(Duration::from_millis(500));
    assert_eq!(test.sent(), numbered(1, ["b"]));
}

#[test]
fn unanswered_messages_are_repeated_in_another_session() {
    let mut test = Test::new();
    let _answers = ["a", "b", "c"].map(|payload| test.publish(payload, "t"));
    test.open();
    test.opened();
    test.sent();
    test.accept(1);
    test.queue.handle_disconnect();
    assert_eq!(test.open(), (1, 1), "the same publisher, after its last accepted message");
    test.opened();
    assert_eq!(test.sent(), numbered(2, ["b", "c"]));
}

#[test]
fn a_message_whose_repetition_has_no_answer_is_not_called_rejected() {
    let mut test = Test::new();
    let mut answer = test.publish("a", "t");
    test.open();
    test.opened();
    test.sent();
    test.reject(Status::QuotaExhausted, false);
    test.pass(Duration::from_secs(1));
    assert_eq!(test.sent(), numbered(1, ["a"]));
    test.pass(TIMEOUT);
    let reason = "another attempt on this topic got 429 (no)".to_owned();
    assert_eq!(result(&mut answer), Some(Err(PublishError::Unknown(reason))));
}

/// Otherwise subscribers could take another message for a repetition.
#[test]
fn a_message_that_was_given_up_keeps_its_number() {
    let mut test = Test::new();
    let mut answers = ["a", "b"].map(|payload| test.publish(payload, "t"));
    test.open();
    test.opened();
    test.sent();
    test.pass(Duration::from_secs(1));
    let mut later = test.publish("c", "t");
    assert_eq!(test.sent(), numbered(3, ["c"]));
    test.pass(Duration::from_secs(9));
    for answer in &mut answers {
        assert!(matches!(result(answer), Some(Err(PublishError::Unknown(_)))));
    }
    assert!(test.transmit().is_none() && result(&mut later).is_none(), "c has more time");
    test.pass(Duration::from_secs(1));
    assert!(matches!(result(&mut later), Some(Err(PublishError::Unknown(_)))));
    assert!(matches!(test.transmit(), Some(Transmit::Close(_))));
    let _next = test.publish("d", "t");
    assert_eq!(test.open(), (4, 0), "a new publisher");
}

#[test]
fn after_an_accepted_message_a_timeout_skips_numbers_and_keeps_the_publisher() {
    let mut test = Test::new();
    let _answers = ["a", "b", "c"].map(|payload| test.publish(payload, "t"));
    test.open();
    test.opened();
    test.sent();
    test.accept(1);
    for (payload, number) in [("d", 4), ("e", 5)] {
        test.pass(TIMEOUT);
        assert!(matches!(test.transmit(), Some(Transmit::Close(_))));
        let _next = test.publish(payload, "t");
        assert_eq!(test.queue.last(), Some(LastMessage { number: number - 1, id: MessageId::given_up(1) }));
        assert_eq!(test.open(), (1, number - 1));
        test.opened();
        assert_eq!(test.sent(), numbered(number, [payload]));
    }
}

#[test]
fn a_message_that_was_refused_for_certain_takes_no_number() {
    let mut test = Test::new();
    let _answers = ["a", "b"].map(|payload| test.publish(payload, "t"));
    test.open();
    test.opened();
    test.sent();
    test.accept(1);
    test.reject(Status::QuotaExhausted, false);
    test.pass(TIMEOUT);
    assert_eq!(test.queue.last(), Some(LastMessage { number: 1, id: MessageId([1; 32]) }));
}

/// A daemon that is busy says nothing about what an earlier one has accepted.
#[test]
fn a_message_that_may_be_accepted_is_never_published_anew() {
    let mut test = Test::new();
    let _a = test.publish("a", "t");
    test.pass(Duration::from_secs(5));
    let _b = test.publish("b", "t");
    test.open();
    test.opened();
    test.sent();
    test.queue.handle_disconnect();
    test.open();
    test.opened();
    test.sent();
    test.reject(Status::QuotaExhausted, false);
    test.queue.handle_disconnect();
    test.pass(Duration::from_secs(5));
    assert_eq!(test.open(), (1, 0), "the same publisher");
    test.opened();
    assert_eq!(test.sent(), numbered(1, ["a", "b"]));
}

#[test]
fn without_a_token_no_number_is_used_twice() {
    let mut test = Test::new();
    let mut answers = ["a", "b"].map(|payload| test.publish(payload, "t"));
    test.open();
    test.opened();
    test.sent();
    test.queue.handle_disconnect();
    assert!(matches!(test.transmit(), Some(Transmit::Open(..))));
    test.queue.handle_token_error("no such file");
    for answer in &mut answers {
        assert!(matches!(result(answer), Some(Err(PublishError::Unknown(reason))) if reason == "no such file"));
    }
    let _next = test.publish("c", "t");
    assert_eq!(test.open(), (3, 0), "a new publisher");
}

#[test]
fn an_expired_token_is_read_again() {
    let mut test = Test::new();
    let mut answers = ["a", "b"].map(|payload| test.publish(payload, "t"));
    test.open();
    test.opened();
    test.sent();
    test.accept(1);
    let rejection = rejection::Rejection::new(Status::Unauthorized, "the token has expired");
    test.answer(401, false, rejection.body(test.streams));
    assert!(matches!(test.transmit(), Some(Transmit::Close(_))));
    assert_eq!(test.open(), (1, 1));
    test.opened();
    assert_eq!(test.sent(), numbered(2, ["b"]));
    test.accept(2);
    assert!(answers.iter_mut().all(|answer| matches!(result(answer), Some(Ok(_)))));
}

/// Nobody waits for it, and no daemon has it.
#[test]
fn a_message_that_was_given_up_and_then_rejected_is_gone() {
    let mut test = Test::new();
    let mut hasty = test.publish("a", "t");
    let mut patient = test.publish_within("b", "t", 2 * TIMEOUT);
    test.open();
    test.opened();
    test.sent();
    test.pass(TIMEOUT);
    assert!(matches!(result(&mut hasty), Some(Err(PublishError::Unknown(_)))));
    test.reject(Status::QuotaExhausted, false);
    test.reject(Status::QuotaExhausted, false);
    test.pass(Duration::from_secs(5));
    assert_eq!(test.sent(), numbered(1, ["b"]));
    assert_eq!(result(&mut patient), None);
}

#[test]
fn every_message_has_its_own_deadline() {
    let mut test = Test::new();
    let mut patient = test.publish_within("a", "t", 2 * TIMEOUT);
    let mut hasty = test.publish("b", "t");
    assert_eq!(test.queue.poll_timeout(), Some(test.now + TIMEOUT));
    test.pass(TIMEOUT);
    assert!(matches!(result(&mut hasty), Some(Err(PublishError::Unavailable(_)))));
    assert_eq!(result(&mut patient), None);
}

/// It was never sent, so nobody else can have its number.
#[test]
fn a_message_that_was_not_sent_is_given_up_with_the_reason() {
    let mut test = Test::new();
    let mut answer = test.publish("a", "t");
    test.open();
    test.reject(Status::Unavailable, true);
    test.pass(TIMEOUT);
    let Some(Err(PublishError::Unavailable(reason))) = result(&mut answer) else { panic!("not given up") };
    assert!(reason.contains("503"), "{reason}");
    let _next = test.publish("b", "t");
    assert_eq!(test.open(), (1, 0));
}

#[test]
fn closing_tells_which_messages_a_daemon_may_have() {
    let mut test = Test::new();
    let mut sent = test.publish("a", "t");
    test.open();
    test.opened();
    test.sent();
    let mut unsent = test.publish("b", "t");
    test.queue.handle_close();
    assert!(matches!(result(&mut sent), Some(Err(PublishError::Unknown(_)))));
    assert_eq!(result(&mut unsent), Some(Err(PublishError::Closed)));
}

#[test]
fn each_message_is_published_with_its_own_token() {
    let mut test = Test::new();
    let mut answers = [("a", "good"), ("b", "bad"), ("c", "bad"), ("d", "good")].map(|(p, t)| test.publish(p, t));
    test.open();
    test.opened();
    assert_eq!(test.sent(), numbered(1, ["a"]));
    test.accept(1);
    assert!(matches!(test.transmit(), Some(Transmit::Close(_))));
    assert_eq!(test.open(), (1, 1));
    let rejection = rejection::Rejection::new(Status::Forbidden, "no");
    test.answer(403, true, rejection.body(test.streams));
    for rejected in &mut answers[1..3] {
        assert!(matches!(result(rejected), Some(Err(PublishError::Rejected(r))) if r.code == 403));
    }
    assert_eq!(test.open(), (1, 1));
    test.opened();
    assert_eq!(test.sent(), numbered(2, ["d"]));
}
