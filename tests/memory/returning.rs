//! A sidecar ends work to stay within its limit. Its clients come back at once, and lose nothing.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_tests::wait;
use serde_json::Value;

use crate::bodies::{Events, Tally};
use crate::count::{Figures, is_undercounted};
use crate::exchange::{Body, Exchange};
use crate::pace::{self, Client};
use crate::programs::Sidecar;
use crate::sidecar::{SMALL_LIMIT, run};
use crate::stored::{KEYS_IN_A_BATCH, batch_of_values};

const SUBSCRIBERS: usize = 500;
const WATCHERS: usize = 4;
const TOPICS_IN_A_ROUND: usize = 20;
const ROUNDS: usize = 12;

/// What an application makes of server-sent events.
trait Application {
    /// Begins a request, which goes on where the last one has ended.
    fn connect(&mut self, sidecar: &Sidecar) -> Result<Exchange<Vec<u8>>>;

    fn handle_event(&mut self, event: &str) -> Result<()>;
}

/// A client that connects again whenever it is refused, or its response ends.
struct Returning<'a, A> {
    sidecar: &'a Sidecar,
    exchange: Exchange<Vec<u8>>,
    application: A,
    /// How many of its responses have ended after their admission.
    returns: usize,
}

impl<'a, A: Application> Returning<'a, A> {
    fn new(sidecar: &'a Sidecar, mut application: A) -> Result<Self> {
        Ok(Self { sidecar, exchange: application.connect(sidecar)?, application, returns: 0 })
    }
}

impl<A: Application> Client for Returning<'_, A> {
    fn advance(&mut self, max_bytes: usize) -> Result<()> {
        let is_cut = self.exchange.advance(max_bytes).is_err();
        let received = &mut self.exchange.body;
        if let Some(end) = memchr::memmem::rfind(received, b"\n\n") {
            for event in str::from_utf8(&received[..end + 2])?.split_inclusive("\n\n") {
                self.application.handle_event(event)?;
            }
            received.drain(..end + 2);
        }
        if is_cut || self.exchange.has_ended() {
            self.returns += usize::from(self.exchange.is_admitted());
            self.exchange = self.application.connect(self.sidecar)?;
        }
        Ok(())
    }
}

#[derive(Default)]
struct Subscriber {
    position: Option<String>,
    events: Events,
}

impl Application for Subscriber {
    fn connect(&mut self, sidecar: &Sidecar) -> Result<Exchange<Vec<u8>>> {
        let header = self.position.as_ref().map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
        sidecar.begin_as(&sidecar.token, "GET /messages?topic=orders.*", &header, Bytes::new(), Vec::new())
    }

    fn handle_event(&mut self, event: &str) -> Result<()> {
        if let Some(id) = event.lines().find_map(|line| line.strip_prefix("id: ")) {
            self.position = Some(id.to_owned());
        }
        // An error ends the response, and the client comes back.
        if event.lines().any(|line| line == "event: error") { Ok(()) } else { self.events.extend(event.as_bytes()) }
    }
}

#[derive(Default)]
struct Watcher {
    keys: BTreeSet<String>,
    is_synced: bool,
}

impl Application for Watcher {
    fn connect(&mut self, sidecar: &Sidecar) -> Result<Exchange<Vec<u8>>> {
        *self = Self::default();
        sidecar.begin("GET /values?key=k/*&watch", Bytes::new(), Vec::new())
    }

    fn handle_event(&mut self, event: &str) -> Result<()> {
        let Some(data) = event.strip_prefix("data: ") else { return Ok(()) };
        let event: Value = serde_json::from_str(data)?;
        match (event["type"].as_str().context("an event without a type")?, event["key"].as_str()) {
            ("delete", Some(key)) => drop(self.keys.remove(key)),
            (_, Some(key)) => drop(self.keys.insert(key.to_owned())),
            (kind, None) => self.is_synced = kind == "synced",
        }
        // The first batch was there before any watch.
        ensure!(!self.is_synced || self.keys.len() >= KEYS_IN_A_BATCH, "a watch is synced while it lacks keys");
        Ok(())
    }
}

/// Each subscription remembers more and more topics, while the watched values grow to nearly half of the limit.
#[test]
fn subscribers_and_watchers_that_outgrow_the_budget_come_back_and_lack_nothing() -> Result<()> {
    run(SMALL_LIMIT, |mut pod| {
        let writer = Sidecar::unconfined(pod.daemon)?;
        writer.insist("POST /values", &batch_of_values(0, 1_000)?)?;
        let watcher = |_| Returning::new(pod.sidecar, Watcher::default());
        let mut watchers = (0..WATCHERS).map(watcher).collect::<Result<Vec<_>>>()?;
        pace::promptly_until("their values", &mut watchers, |it| it.application.is_synced)?;
        let mut subscribers = Vec::new();
        while subscribers.len() < SUBSCRIBERS {
            for _ in 0..50 {
                subscribers.push(Returning::new(pod.sidecar, Subscriber::default())?);
            }
            pace::promptly_until("a position", &mut subscribers, |it| it.application.position.is_some())?;
        }
        let figures = Figures::of(pod.sidecar)?;
        ensure!(is_undercounted() == (figures.held > 2.0 * figures.counted), "this is another build: {figures:?}");

        for round in 1..=ROUNDS {
            pod.publisher.publish_on_new_topics("orders.", TOPICS_IN_A_ROUND, || 20)?;
            writer.insist("POST /values", &batch_of_values(round, 1_000)?)?;
            for _ in 0..3 {
                pace::prompt_round(&mut subscribers)?;
                pace::steady_round(&mut watchers)?;
            }
        }
        let returns = |subscribers: &[Returning<Subscriber>], watchers: &[Returning<Watcher>]| {
            subscribers.iter().map(|it| it.returns).chain(watchers.iter().map(|it| it.returns)).sum::<usize>()
        };
        wait::until_true("work to be ended", || {
            pace::prompt_round(&mut subscribers)?;
            pace::prompt_round(&mut watchers)?;
            Ok(returns(&subscribers, &watchers) > 0)
        })?;

        // Both kinds don't fit at once, so each subscriber leaves when it has all messages.
        let all = Tally { messages: ROUNDS * TOPICS_IN_A_ROUND, gaps: 0 };
        wait::until_true("the subscribers to have all messages", || {
            pace::prompt_round(&mut subscribers)?;
            pace::prompt_round(&mut watchers)?;
            let mut tallies = subscribers.iter().map(|it| it.application.events.tally);
            let wrong = tallies.find(|tally| tally.gaps > 0 || tally.messages > all.messages);
            ensure!(wrong.is_none(), "of {all:?}, a subscriber got {wrong:?}");
            subscribers.retain(|it| it.application.events.tally != all);
            Ok(subscribers.is_empty())
        })?;
        let keys = (ROUNDS + 1) * KEYS_IN_A_BATCH;
        let has_all = |it: &Returning<Watcher>| it.application.is_synced && it.application.keys.len() == keys;
        pace::promptly_until("all values", &mut watchers, has_all)?;
        println!("{} responses were ended", Figures::of(pod.sidecar)?.disconnects);
        wait::until_text("the memory budget has room again", || Ok(pod.sidecar.process.log()))
    })
}
