//! A quiet application that uses the loaded program, and a probe of that program's `/healthz`.

use std::net::SocketAddr;
use std::slice;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use overlay_tests::{http, wait};

use crate::bodies::{Events, Tally};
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
    let mut subscriber = sidecar.subscribe(TOPIC)?;
    pace::promptly_until("an answer", slice::from_mut(&mut subscriber), |it| it.status().is_some())?;
    ensure!(subscriber.is_admitted(), "an idle sidecar has refused the bystander");
    let tally = |subscriber: &Exchange<Events>| subscriber.body.tally;
    Bystander { publisher: Publisher::new(dialer)?, subscriber, tally, probe: sidecar.address, sent: 0 }.beside(load)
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
