//! The rows of `charts/overlay-operator/docs/production.md#many-sidecars`, while one daemon restarts. Each case is one of
//! the remaining daemons, with its share of all pods. A subscription stands for the one session of a folder too.

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{DaemonConfig, Profile};
use overlay_protocol::control::Operation;

use crate::container::Container;
use crate::programs::{confined_daemon_with, recommended_container};
use crate::publisher::Publisher;
use crate::sessions::{Dialer, FIRST_STREAM, Reader};
use crate::{MIB, bystander, pace};

const TOPIC: &str = "news";

struct Row {
    profile: Profile,
    container_bytes: usize,
    daemons: usize,
    subscribers: usize,
    publishers: usize,
}

impl Row {
    fn of_subscribers(subscribers: usize, daemons: usize, profile: Profile) -> Result<Self> {
        Ok(Self { profile, container_bytes: recommended_container(profile)?, daemons, subscribers, publishers: 0 })
    }

    fn run(&self, limits: impl FnOnce(&mut DaemonConfig)) -> Result<()> {
        Container::run(self.container_bytes, |container| {
            let mut daemon = confined_daemon_with(container, self.profile, limits)?;
            let dialer = Dialer::new(&daemon)?;
            bystander::at_daemon(daemon.admin, &dialer, || self.serve_share(&dialer))?;
            daemon.assert_alive()
        })
    }

    fn serve_share(&self, dialer: &Dialer) -> Result<()> {
        let remaining_daemons = self.daemons - 1;
        // This fills the history and the ids of a Micronode.
        let mut publisher = Publisher::new(dialer)?;
        publisher.publish("earlier", 150_000, 256)?;

        let mut subscribers = Vec::new();
        for number in 0..self.subscribers / remaining_daemons {
            let session = dialer.try_subscribe(&[TOPIC.to_owned()])?.ok();
            subscribers.push(Reader::new(session.with_context(|| format!("subscriber {number} is refused"))?)?);
        }
        let mut publishers = Vec::new();
        for number in 0..self.publishers / remaining_daemons {
            let mut session = dialer.open()?;
            let code = session.start(FIRST_STREAM, &Operation::publish(TOPIC.parse()?), dialer.token.clone())?;
            ensure!(code == 200, "publisher {number} got {code}");
            publishers.push(session);
        }

        publisher.publish(TOPIC, 10, 256)?;
        pace::promptly_until("all messages", &mut subscribers, |subscriber| subscriber.tally.messages == 10)
    }
}

#[test]
fn two_of_three_micronodes_serve_2000_pods() -> Result<()> {
    Row::of_subscribers(2_000, 3, Profile::Micronode)?.run(|_| ())
}

#[test]
fn two_of_three_macronodes_serve_5000_pods() -> Result<()> {
    Row::of_subscribers(5_000, 3, Profile::Macronode)?.run(|_| ())
}

#[test]
fn four_of_five_micronodes_serve_10000_subscribers() -> Result<()> {
    Row::of_subscribers(10_000, 5, Profile::Micronode)?.run(|config| config.overlay.max_sessions = 4_000)
}

#[test]
fn four_of_five_larger_micronodes_serve_10000_pods_that_also_publish() -> Result<()> {
    let subscribers = Row::of_subscribers(10_000, 5, Profile::Micronode)?;
    Row { publishers: 10_000, container_bytes: 288 * MIB, ..subscribers }.run(|config| {
        config.overlay.max_sessions = 8_000;
        config.overlay.memory_bytes = 256 * MIB as u64;
    })
}
