//! One measurement: messages at a fixed pace from the first host to the last, which is behind a thin link.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::{try_join, try_join_all};
use overlay_tests::network::{Host, Network};
use overlay_tests::wait::DEADLINE;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::history::{History, Message};
use super::systems::{Caller, Kind, System};
use crate::wire::{Wire, payload};

/// The number of the messages that test the path before the load begins.
const PROBE: usize = 999_999_999;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After the load, the link is so many times faster, so that long queues empty soon.
const DRAIN_FACTOR: u32 = 10;
/// The messages that are still missing count as lost when none of them has arrived for this long.
const LOST_AFTER: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    pub(super) servers: usize,
    pub(super) link_mbit: u32,
    pub(super) message_bytes: usize,
    /// The offered payload, in percent of the link's rate.
    pub(super) offered_percent: u32,
    pub(super) warm_up: Duration,
    /// How long the link is down after the warm-up.
    pub(super) outage: Option<Duration>,
    /// The measured time, which comes last.
    pub(super) span: Duration,
}

impl Scenario {
    /// The messages a second that the link would carry if there were no headers.
    pub(super) fn capacity(&self) -> f64 {
        f64::from(self.link_mbit) * 1e6 / 8.0 / self.message_bytes as f64
    }

    fn interval(&self) -> Duration {
        Duration::from_secs_f64(100.0 / f64::from(self.offered_percent) / self.capacity())
    }

    fn duration(&self) -> Duration {
        self.warm_up + self.outage.unwrap_or_default() + self.span
    }

    /// Runs it in a new network.
    pub(super) fn run(self, kind: Kind) -> Result<History> {
        Network::run(|mut network| {
            let hosts = (0..self.servers).map(|_| network.add_host()).collect::<Result<Vec<_>>>()?;
            let (&far, near) = hosts.split_last().context("no servers")?;
            network.use_cubic()?;
            network.limit_rate(far, self.link_mbit)?;
            let system = System::start(kind, &network, &hosts)?;

            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let mut callers = network.on(near[0], || runtime.block_on(system.callers()))?;
            let mut subscriber = network.on(far, || runtime.block_on(system.subscriber()))?;
            let measurement = async {
                timeout(DEADLINE, probe(&mut callers[0], &mut subscriber)).await.context("no message arrives")??;
                let history = RefCell::default();
                let run = Run { scenario: self, network: &network, near, far, began: Instant::now(), history };
                tokio::select! {
                    Err(error) = run.receive(&mut subscriber) => return Err(error),
                    ended = run.offer(&mut callers) => ended?,
                }
                Ok(run.history.into_inner())
            };
            network.on(near[0], || runtime.block_on(measurement))
        })
    }
}

/// Publishes until a message arrives. nats-server drops messages until it has learned of the subscription.
async fn probe(caller: &mut Caller, subscriber: &mut Wire) -> Result<()> {
    loop {
        caller.publish(&payload(PROBE, 0)).await?;
        if let Ok(arrived) = timeout(POLL_INTERVAL, subscriber.number()).await {
            return arrived.map(drop);
        }
    }
}

struct Run<'a> {
    scenario: Scenario,
    network: &'a Network,
    near: &'a [Host],
    /// The host behind the thin link.
    far: Host,
    began: Instant,
    history: RefCell<History>,
}

impl Run<'_> {
    /// Offers the load, and waits until each accepted message has arrived or is lost.
    async fn offer(&self, callers: &mut [Caller]) -> Result<()> {
        let publishing = try_join_all(callers.iter_mut().map(|caller| self.publish(caller)));
        try_join(publishing, self.control_link()).await?;

        let count_missing = || self.history.borrow().missing();
        let mut last_progress = Instant::now();
        while count_missing() > 0 && last_progress.elapsed() < LOST_AFTER {
            let before = count_missing();
            sleep(POLL_INTERVAL).await;
            if count_missing() < before {
                last_progress = Instant::now();
            }
        }
        Ok(())
    }

    /// While all callers wait for answers, the load falls behind its pace. No message is repeated.
    async fn publish(&self, caller: &mut Caller) -> Result<()> {
        loop {
            let number = self.history.borrow().messages.len();
            let due = self.scenario.interval() * u32::try_from(number)?;
            if due.max(self.began.elapsed()) >= self.scenario.duration() {
                return Ok(());
            }
            self.history.borrow_mut().messages.push(Message { due, answer: None, arrival: None });
            sleep_until(self.began + due).await;
            let answer = caller.publish(&payload(number, self.scenario.message_bytes)).await?;
            self.history.borrow_mut().messages[number].answer = Some(answer);
        }
    }

    async fn receive(&self, subscriber: &mut Wire) -> Result<Infallible> {
        loop {
            let number = subscriber.number().await?;
            if number != PROBE {
                let mut history = self.history.borrow_mut();
                let message = history.messages.get_mut(number).context("a message that nobody has published")?;
                message.arrival.get_or_insert(self.began.elapsed());
            }
        }
    }

    async fn control_link(&self) -> Result<()> {
        sleep(self.scenario.warm_up).await;
        if let Some(outage) = self.scenario.outage {
            self.network.cut(self.near, &[self.far])?;
            sleep(outage).await;
            self.network.heal()?;
        }

        let start = self.began.elapsed();
        let bytes_before = self.network.bytes_to(self.far)?;
        sleep_until(self.began + self.scenario.duration()).await;
        let mut history = self.history.borrow_mut();
        history.measured = start..self.began.elapsed();
        history.link_bytes = self.network.bytes_to(self.far)? - bytes_before;
        self.network.limit_rate(self.far, DRAIN_FACTOR * self.scenario.link_mbit)
    }
}
