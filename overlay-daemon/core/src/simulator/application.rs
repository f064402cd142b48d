//! An application that subscribes. Between two subscriptions it remembers nothing but the text of a position.

use std::collections::BTreeSet;

use super::clock::{Drift, Jump};
use super::ledger::{Ledger, Serial};
use super::network::Network;
use super::witness::Witness;
use crate::counts::Cause;
use crate::subscriber::{Doubt, Item, Position, Reader};

/// The most bytes that the text of any position has.
const MAX_POSITION_BYTES: usize = 2_048;

/// How an application gets its events.
pub(super) enum Source {
    /// It has no subscription, and will have one at this time.
    Away(u64),
    /// It has the feed with this number to itself.
    Follower(usize),
    /// It reads the buffer of the feed with this number.
    Buffer(usize, Box<Reader>),
}

/// The text of a position.
#[derive(Clone)]
struct Saved {
    text: String,
    at: u64,
    /// When the subscription began that gave it.
    subscribed_at: u64,
}

impl Saved {
    fn has_counts(&self) -> bool {
        self.text.starts_with("v2.")
    }
}

pub(super) struct Application {
    pub(super) witness: Witness,
    pub(super) source: Source,
    pub(super) subscribed_at: u64,
    pub(super) doubt: Option<Doubt>,
    /// The causes of all doubts that it was told.
    pub(super) causes: BTreeSet<Cause>,
    /// It leaves after so many more events, for so many milliseconds.
    pub(super) leaves_after: Option<(u64, u64)>,
    /// Whether its next subscription begins at its first position.
    pub(super) rewinds: bool,
    /// The jumps of its wall clock.
    pub(super) jumps: Vec<Jump>,
    first_position: Option<Saved>,
    last_position: Option<Saved>,
}

impl Application {
    pub(super) fn new(witness: Witness) -> Self {
        Self {
            witness,
            source: Source::Away(0),
            subscribed_at: 0,
            doubt: None,
            causes: BTreeSet::new(),
            leaves_after: None,
            rewinds: false,
            jumps: Vec::new(),
            first_position: None,
            last_position: None,
        }
    }

    pub(super) fn feed(&self) -> Option<usize> {
        match self.source {
            Source::Away(_) => None,
            Source::Follower(feed) | Source::Buffer(feed, _) => Some(feed),
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.first_position.is_some()
    }

    /// It has its first position, from a feed that was last up to date at `connected_at`.
    pub(super) fn begin(&mut self, position: &Position, connected_at: u64, network: &Network, ledger: &mut Ledger) {
        trace!(network, "{} begins at {position:?}", self.witness.name);
        self.first_position = Some(self.save(position, network));
        self.witness.handle_first_position(connected_at, network.now, ledger);
        self.handle_position(position, ledger);
    }

    fn save(&self, position: &Position, network: &Network) -> Saved {
        Saved { text: text(position), at: network.now, subscribed_at: self.subscribed_at }
    }

    pub(super) fn handle_position(&mut self, position: &Position, ledger: &Ledger) {
        if self.has_begun() && position.counts.is_some() {
            let began_by_time = self.first_position.as_ref().is_some_and(|first| !first.has_counts());
            let is_isolated = self.doubt.is_some_and(|doubt| doubt.cause == Cause::Isolated);
            self.witness.handle_counts(began_by_time && is_isolated, ledger);
        }
    }

    /// Where its next subscription begins. None if it has never had a position.
    pub(super) fn resume(&mut self, network: &Network, ledger: &mut Ledger) -> Option<Position> {
        self.subscribed_at = network.now;
        if std::mem::take(&mut self.rewinds) {
            self.last_position.clone_from(&self.first_position);
            self.witness.rewind(self.first_position.as_ref().is_some_and(Saved::has_counts));
        }
        let saved = self.last_position.as_ref()?;
        let position: Position = saved.text.parse().unwrap();
        // A limit of the promise: until a daemon that has finished its start gives it counts, a position is only a time.
        if !saved.has_counts() {
            self.witness.handle_drift(Drift::of(&self.jumps, saved.subscribed_at), saved.at, network.now);
        }
        trace!(network, "{} resumes at {position:?}", self.witness.name);
        ledger.tally.resumptions += 1;
        self.witness.overtaking.retain(|_| !position.is_exact);
        self.witness.uncovered.clone_from(&self.witness.overtaking);
        Some(position)
    }

    pub(super) fn leave(&mut self, position: &Position, for_ms: u64, network: &Network, ledger: &mut Ledger) {
        trace!(network, "{} leaves", self.witness.name);
        self.last_position = self.has_begun().then(|| self.save(position, network));
        self.witness.handle_end(network.now, ledger);
        (self.source, self.leaves_after) = (Source::Away(network.now.saturating_add(for_ms)), None);
    }

    /// Returns for how long it leaves now, if it does.
    pub(super) fn handle_item(&mut self, item: Item<Serial>, network: &Network, ledger: &mut Ledger) -> Option<u64> {
        trace!(network, "{} gets {item:?}", self.witness.name);
        match item {
            Item::Message { body, serial, .. } => {
                self.witness.overtaking.extend(serial.is_none().then_some(ledger.messages[body].topic));
                self.witness.handle_message(body, network.now, ledger);
            }
            Item::Gap { missed, topic } => {
                let topic = topic.map(|topic| topic.as_str().to_owned());
                self.witness.handle_gap(topic, missed.into(), network.now, ledger);
            }
        }
        let (events, for_ms) = self.leaves_after.as_mut()?;
        *events -= 1;
        (*events == 0).then_some(*for_ms)
    }

    pub(super) fn handle_doubt(&mut self, doubt: Option<Doubt>, network: &Network, ledger: &mut Ledger) {
        let cause = doubt.map(|doubt| doubt.cause);
        if cause != self.doubt.map(|doubt| doubt.cause) {
            trace!(network, "{} has the doubt {cause:?}", self.witness.name);
        }
        self.doubt = doubt;
        self.causes.extend(cause);
        self.witness.handle_state(doubt.is_none(), network.now, ledger);
    }
}

pub(super) fn text(position: &Position) -> String {
    let text = position.to_string();
    assert!(text.len() <= MAX_POSITION_BYTES, "a position has {} bytes", text.len());
    text
}
