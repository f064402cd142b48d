//! TLS sessions in groups of ten. Each group has a topic, to which all of its members subscribe and publish.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::Flags;
use overlay_protocol::identity::Topic;
use overlay_protocol::record::{Publish, Record};
use overlay_tests::daemon::Daemon;
use overlay_tests::oap::{TlsClient, request};
use overlay_tests::wait::now;

/// The messages that are in flight together, each in another group.
pub(super) const MESSAGES_IN_A_ROUND: usize = 20;
const CLIENT: &str = "spiffe://overlay.test/ns/test/client/other";
const GROUP_SIZE: usize = 10;
const MESSAGE_BYTES: usize = 1024;
/// The crowd sends 400 requests a second at most, which is 80 % of a daemon's default limit.
const REQUEST_INTERVAL: Duration = Duration::from_micros(2_500);
const SUBSCRIBE_STREAM: u64 = 3;
const PUBLISH_STREAM: u64 = 5;

/// What the sessions were told.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Answers {
    pub(super) requests: u64,
    pub(super) rejected: u64,
    pub(super) deliveries: u64,
}

pub(super) struct Crowd {
    groups: Vec<Vec<TlsClient>>,
    pacer: Pacer,
    /// The number of the next message. It decides which session publishes it.
    next_message: usize,
}

impl Crowd {
    pub(super) fn connect(daemon: &Daemon, sessions: usize) -> Result<Self> {
        let options = daemon.tls_options(CLIENT)?;
        let token = daemon.token(CLIENT)?;
        let mut pacer = Pacer { next_at: now() };
        let mut groups = Vec::new();
        for number in 0..sessions / GROUP_SIZE {
            let topic: Topic = format!("group-{number}").parse()?;
            let subscribe = Operation::subscribe(vec![(&topic).into()]);
            let publish = Operation::publish(topic);
            let mut members = Vec::new();
            for _ in 0..GROUP_SIZE {
                pacer.pace(2);
                let (mut session, _) = options.open_session(daemon.address)?;
                for (stream, operation) in [(SUBSCRIBE_STREAM, &subscribe), (PUBLISH_STREAM, &publish)] {
                    let code = session.start(stream, operation, token.clone())?;
                    ensure!(code == 200, "a stream of group {number} got {code}");
                }
                members.push(session);
            }
            groups.push(members);
        }
        ensure!(groups.len() >= MESSAGES_IN_A_ROUND, "a round needs a group for each message");
        Ok(Self { groups, pacer, next_message: 0 })
    }

    /// Publishes a round of messages at once. Then checks that each accepted one reaches its whole group.
    pub(super) fn run_round(&mut self, answers: &mut Answers) -> Result<()> {
        self.pacer.pace(MESSAGES_IN_A_ROUND as u32);
        let round = self.next_message..self.next_message + MESSAGES_IN_A_ROUND;
        self.next_message = round.end;
        for number in round.clone() {
            let (group, publisher) = self.publisher_of(number);
            let message = Publish::message(payload(number)).encode();
            self.groups[group][publisher].send(&request(PUBLISH_STREAM, Flags::default(), message))?;
        }
        for number in round {
            self.await_message(number, answers)?;
        }
        Ok(())
    }

    /// The indexes of the group and of its member that publish a message.
    fn publisher_of(&self, number: usize) -> (usize, usize) {
        (number % self.groups.len(), number / self.groups.len() % GROUP_SIZE)
    }

    fn await_message(&mut self, number: usize, answers: &mut Answers) -> Result<()> {
        let (group, publisher) = self.publisher_of(number);
        let members = &mut self.groups[group];
        answers.requests += 1;

        // The publisher's own delivery may overtake the answer.
        let mut answer = members[publisher].receive()?.context("the daemon closed a publisher")?;
        let has_own_delivery = answer.corr_id == SUBSCRIBE_STREAM;
        if has_own_delivery {
            check_delivery(answer.payload, number)?;
            answer = members[publisher].receive()?.context("the daemon closed a publisher")?;
        }
        if answer.code != 200 {
            answers.rejected += 1;
            return Ok(());
        }

        for (index, member) in members.iter_mut().enumerate() {
            if index != publisher || !has_own_delivery {
                let event = member.receive()?.context("the daemon closed a subscriber")?;
                check_delivery(event.payload, number)?;
            }
            answers.deliveries += 1;
        }
        Ok(())
    }
}

fn payload(number: usize) -> Bytes {
    format!("{number:MESSAGE_BYTES$}").into()
}

fn check_delivery(record: Bytes, number: usize) -> Result<()> {
    match Record::decode(record) {
        Some(Record::Message { payload: delivered, .. }) if delivered == payload(number) => Ok(()),
        other => bail!("a subscriber got {other:?} instead of message {number}"),
    }
}

/// Keeps the load below the daemon's rate limit. It never makes up for lost time, which would exceed that limit.
struct Pacer {
    next_at: Instant,
}

impl Pacer {
    fn pace(&mut self, requests: u32) {
        while let Some(rest) = self.next_at.checked_duration_since(now()) {
            thread::park_timeout(rest);
        }
        self.next_at = now() + REQUEST_INTERVAL * requests;
    }
}
