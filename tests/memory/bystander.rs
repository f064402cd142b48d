//! A quiet application that uses the loaded program, and a probe of that program's `/healthz`.

use std::net::SocketAddr;
use std::slice;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_tests::{http, wait};

use crate::bodies::{Events, Tally};
use crate::count::is_undercounted;
use crate::exchange::Exchange;
use crate::pace::{self, Client};
use crate::programs::Sidecar;
use crate::publisher::Publisher;
use crate::sessions::{Dialer, Reader};

const TOPIC: &str = "bystander";
const MESSAGE_BYTES: usize = 20;
const INTERVAL: Duration = Duration::from_millis(250);

/// Runs `load` while a bystander subscribes at a sidecar.
pub(crate) fn at_sidecar(sidecar: &Sidecar, dialer: &Dialer, load: impl FnOnce() -> Result<()>) -> Result<()> {
    let subscriber = subscribe(sidecar)?;
    ensure!(subscriber.is_admitted(), "an idle sidecar has refused the bystander");
    let subscriber = Subscriber { sidecar, exchange: subscriber };
    let tally = |subscriber: &Subscriber| subscriber.exchange.body.tally;
    Bystander { publisher: Publisher::new(dialer)?, subscriber, tally, probe: sidecar.address, sent: 0 }.beside(load)
}

fn subscribe(sidecar: &Sidecar) -> Result<Exchange<Events>> {
    let mut subscriber = sidecar.begin(&format!("GET /messages?topic={TOPIC}"), Bytes::new(), Events::default())?;
    let has_answer = |it: &Exchange<Events>| it.body.position.is_some() || it.has_ended();
    pace::promptly_until("an answer", slice::from_mut(&mut subscriber), has_answer)?;
    Ok(subscriber)
}

/// The bystander's subscription at a sidecar.
struct Subscriber<'a> {
    sidecar: &'a Sidecar,
    exchange: Exchange<Events>,
}

impl Client for Subscriber<'_> {
    /// A sidecar whose count is wrong admits too much, and may then end any work. The bystander resumes, and must lack nothing.
    fn advance(&mut self, max_bytes: usize) -> Result<()> {
        let outcome = self.exchange.advance(max_bytes);
        if !is_undercounted() || (outcome.is_ok() && !self.exchange.has_ended()) {
            return outcome;
        }
        let events = self.exchange.body.resumed();
        let header = format!("Last-Event-ID: {}\r\n", events.position.as_deref().context("no position")?);
        let request = format!("GET /messages?topic={TOPIC}");
        self.exchange = self.sidecar.begin_as(&self.sidecar.token, &request, &header, Bytes::new(), events)?;
        Ok(())
    }
}

/// Runs `load` while a bystander subscribes at the daemon whose admin server is at `probe`.
pub(crate) fn at_daemon(probe: SocketAddr, dialer: &Dialer, load: impl FnOnce() -> Result<()>) -> Result<()> {
    let session =
        dialer.try_subscribe(&[TOPIC.to_owned()])?.ok().context("an idle daemon has refused the bystander")?;
    let subscriber = Reader::new(session)?;
    let tally = |subscriber: &Reader| subscriber.tally;
    Bystander { publisher: Publisher::new(dialer)?, subscriber, tally, probe, sent: 0 }.beside(load)
}

struct Bystander<S> {
    publisher: Publisher,
    subscriber: S,
    tally: fn(&S) -> Tally,
    probe: SocketAddr,
    /// The messages that the daemon has accepted.
    sent: usize,
}

impl<S: Client + Send> Bystander<S> {
    /// Under the load, the daemon may refuse the bystander's messages. Once the load is gone, it must accept one.
    fn beside(mut self, load: impl FnOnce() -> Result<()>) -> Result<()> {
        pace::repeat_beside(INTERVAL, || self.step().context("the bystander"), load)?;
        let sent_under_load = self.sent;
        wait::until_true("the daemon to accept a message of the bystander after the load", || {
            self.step().context("the bystander")?;
            Ok(self.sent > sent_under_load)
        })
    }

    /// Checks that the probe succeeds, and that an accepted message arrives once and without a gap.
    fn step(&mut self) -> Result<()> {
        let health = http::get(self.probe, "/healthz")?;
        ensure!(health.status == 200, "/healthz has answered {health:?}");

        self.sent += self.publisher.offer(TOPIC, 1, MESSAGE_BYTES)?;
        let sent = self.sent;
        let tally = self.tally;
        let has_news = |subscriber: &S| tally(subscriber).messages >= sent || tally(subscriber).gaps > 0;
        pace::promptly_until("a message", slice::from_mut(&mut self.subscriber), has_news)?;
        let received = tally(&self.subscriber);
        let has_no_repetition = received.messages <= sent + self.publisher.unanswered;
        ensure!(received.gaps == 0 && has_no_repetition, "of {sent} messages, it got {received:?}");
        Ok(())
    }
}
