//! Publishes messages at a daemon in batches, and repeats those that it refuses.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use bytes::Bytes;
use overlay_protocol::codec;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::Flags;
use overlay_protocol::record::Publish;
use overlay_tests::oap::{self, TlsClient};
use overlay_tests::{http, wait};

use crate::sessions::{Dialer, FIRST_STREAM, Refusal, next_frame};

/// A Micronode allows a session 32 requests in flight, and the START of each stream is one.
const MESSAGES_IN_A_STREAM: usize = 31;
const STREAMS_IN_A_BATCH: usize = 16;

/// Messages that one stream publishes.
struct Stream {
    topic: String,
    count: usize,
    bytes: usize,
}

pub(crate) struct Publisher {
    session: TlsClient,
    token: Bytes,
    next_stream: u64,
    /// The number in the next new topic.
    next_topic: usize,
    /// The messages whose streams the daemon has ended without answering them. Subscribers may still get these.
    pub(crate) unanswered: usize,
    /// The admin server of the daemon's only peer, without which it would refuse messages for ever.
    peer: Option<SocketAddr>,
}

impl Publisher {
    pub(crate) fn new(dialer: &Dialer) -> Result<Self> {
        let session = dialer.open()?;
        Ok(Self {
            session,
            token: dialer.token.clone(),
            next_stream: FIRST_STREAM,
            next_topic: 0,
            unanswered: 0,
            peer: None,
        })
    }

    /// Gives up as soon as the peer with this admin server is gone.
    pub(crate) fn depending_on(self, peer: SocketAddr) -> Self {
        Self { peer: Some(peer), ..self }
    }

    /// Publishes `count` messages of `bytes` on one topic.
    pub(crate) fn publish(&mut self, topic: &str, count: usize, bytes: usize) -> Result<()> {
        self.insist(count, |publisher, missing| publisher.offer(topic, missing.min(MESSAGES_IN_A_STREAM), bytes))
    }

    /// Publishes `count` messages, each on a new topic that begins with `prefix`. `bytes` gives the size of each.
    pub(crate) fn publish_on_new_topics(
        &mut self,
        prefix: &str,
        count: usize,
        mut bytes: impl FnMut() -> usize,
    ) -> Result<()> {
        self.insist(count, |publisher, missing| {
            let mut streams = Vec::new();
            for _ in 0..missing.min(STREAMS_IN_A_BATCH) {
                streams.push(Stream { topic: format!("{prefix}{}", publisher.next_topic), count: 1, bytes: bytes() });
                publisher.next_topic += 1;
            }
            publisher.send(&streams)
        })
    }

    /// Sends messages once, and returns how many the daemon has accepted.
    pub(crate) fn offer(&mut self, topic: &str, count: usize, bytes: usize) -> Result<usize> {
        self.send(&[Stream { topic: topic.to_owned(), count, bytes }])
    }

    /// Sends batches until `count` messages are accepted. It backs off while the daemon accepts none.
    fn insist(&mut self, count: usize, mut batch: impl FnMut(&mut Self, usize) -> Result<usize>) -> Result<()> {
        let mut missing = count;
        while missing > 0 {
            wait::until_true(&format!("the daemon to accept the last {missing} of {count} messages"), || {
                let accepted = batch(self, missing)?;
                missing -= accepted;
                if accepted == 0
                    && let Some(peer) = self.peer
                {
                    http::get(peer, "/healthz").with_context(|| format!("{missing} of {count} messages are left"))?;
                }
                Ok(accepted > 0)
            })?;
        }
        Ok(())
    }

    /// Opens the streams, sends their messages, and closes them. Returns how many messages the daemon has accepted.
    fn send(&mut self, streams: &[Stream]) -> Result<usize> {
        let mut frames = Vec::new();
        let mut missing_answers = BTreeMap::new();
        for Stream { topic, count, bytes } in streams {
            let id = self.next_stream;
            self.next_stream += 2;
            let start = oap::start(id, &Operation::publish(topic.parse()?), self.token.clone());
            let message = oap::request(id, Flags::default(), Publish::message(vec![b'x'; *bytes]).encode());
            frames.extend_from_slice(&codec::encoded(&start)?);
            frames.extend_from_slice(&codec::encoded(&message)?.repeat(*count));
            missing_answers.insert(id, 1 + count);
        }
        self.session.stream.write_all(&frames)?;

        let mut accepted = 0;
        let mut answered_streams = BTreeSet::new();
        let mut ends = Vec::new();
        while !missing_answers.is_empty() {
            let answer = next_frame(&mut self.session)?;
            let is_refused = Refusal::of(&answer)?.is_some();
            // The answers to the ENDs of the last batch arrive now.
            let Some(missing) = missing_answers.get_mut(&answer.corr_id) else { continue };
            *missing -= 1;
            let is_first_answer = answered_streams.insert(answer.corr_id);
            accepted += usize::from(!is_refused && !is_first_answer);
            if answer.flags.has(Flags::END) {
                // An END either refuses the START, or takes the place of all missing answers.
                if !is_first_answer {
                    self.unanswered += *missing + 1;
                }
                missing_answers.remove(&answer.corr_id);
            } else if *missing == 0 {
                missing_answers.remove(&answer.corr_id);
                ends.extend_from_slice(&codec::encoded(&oap::request(answer.corr_id, Flags::END, Bytes::new()))?);
            }
        }
        self.session.stream.write_all(&ends)?;
        Ok(accepted)
    }
}
