//! A position must be enough to resume a subscription, even in a new process. So between two subscriptions, a simulated
//! application remembers nothing but the text of a position. It passes all that it is told to its [`Checker`].

use std::collections::BTreeSet;

use overlay_protocol::client::feeds::Subscription;
use overlay_protocol::client::subscriber::{Item, Position, Start};
use overlay_protocol::counts::Cause;
use overlay_protocol::doubt::Doubt;

use super::checker::Checker;
use super::clock::{Jump, set_ahead_ms};
use super::ground_truth::{GroundTruth, MessageIndex};
use super::network::Network;
use super::pause::Pause;
use super::upstream::SharedFeed;

/// The most bytes that the text of any position has.
const MAX_POSITION_BYTES: usize = 2_048;
/// An application that leaves for this long comes back only when the scenario resumes it.
pub(super) const UNTIL_RESUMED: u64 = u64::MAX;

/// Where an application gets its events from.
pub(super) enum Source {
    /// It has no subscription.
    Away { returns_at: u64 },
    /// It uses the library, and has a feed to itself.
    Library { feed: usize },
    /// It waits for the answer of its sidecar.
    Requested { subscription: Box<Subscription<SharedFeed>> },
    /// It reads the response of its sidecar.
    Sidecar { subscription: Box<Subscription<SharedFeed>> },
}

/// An application's plan to leave in the middle of its events.
#[derive(Clone, Copy)]
pub(super) struct PlannedLeave {
    pub(super) after_items: u64,
    pub(super) away_ms: u64,
}

#[derive(Clone)]
struct SavedPosition {
    text: String,
    /// See [`Application::timed_at`].
    timed_at: u64,
}

impl SavedPosition {
    /// Until a daemon that has finished its start gives it counts, a position is only a time.
    fn has_counts(&self) -> bool {
        self.text.starts_with("v2.")
    }
}

pub(super) struct Application {
    pub(super) checker: Checker,
    pub(super) source: Source,
    pub(super) subscribed_at: u64,
    /// Why its subscription is not current.
    pub(super) doubt: Option<Doubt>,
    /// The causes of all doubts that it was told.
    pub(super) causes: BTreeSet<Cause>,
    /// When its last doubt ended.
    pub(super) current_since: u64,
    pub(super) planned_leave: Option<PlannedLeave>,
    /// Whether its next subscription begins at its first position.
    pub(super) rewinds: bool,
    /// The history that its first subscription asks for.
    pub(super) since_ms: Option<u64>,
    pub(super) pause: Pause,
    /// The feed that the trace has last named.
    pub(super) last_feed: Option<usize>,
    clock_jumps: Vec<Jump>,
    /// When the wall clock was read for the time of its position. A subscription that resumes at a time inherits that.
    timed_at: u64,
    first_position: Option<SavedPosition>,
    last_position: Option<SavedPosition>,
}

impl Application {
    pub(super) fn new(checker: Checker) -> Self {
        Self {
            checker,
            source: Source::Away { returns_at: 0 },
            subscribed_at: 0,
            doubt: None,
            causes: BTreeSet::new(),
            current_since: 0,
            planned_leave: None,
            rewinds: false,
            since_ms: None,
            pause: Pause::default(),
            last_feed: None,
            clock_jumps: Vec::new(),
            timed_at: 0,
            first_position: None,
            last_position: None,
        }
    }

    /// The number of its feed, if it has a subscription.
    pub(super) fn feed(&self) -> Option<usize> {
        match &self.source {
            Source::Away { .. } | Source::Requested { .. } => None,
            Source::Library { feed } => Some(*feed),
            Source::Sidecar { subscription } => Some(subscription.feed().number),
        }
    }

    /// Since when it has been reading its subscription.
    pub(super) fn reads_since(&self) -> u64 {
        self.subscribed_at.max(self.pause.ends_at)
    }

    /// Its sidecar answers its request.
    pub(super) fn handle_answer(&mut self) {
        let away = Source::Away { returns_at: UNTIL_RESUMED };
        if let Source::Requested { subscription } = std::mem::replace(&mut self.source, away) {
            self.source = Source::Sidecar { subscription };
        }
    }

    /// Stops reading its subscription for this long, if it has one.
    pub(super) fn pause(&mut self, ms: u64, network: &Network, truth: &mut GroundTruth) {
        self.pause = match self.source {
            Source::Away { .. } | Source::Requested { .. } => return,
            Source::Library { .. } => Pause::with_library(network.now + ms),
            Source::Sidecar { .. } => Pause::at_sidecar(network.now + ms),
        };
        trace!(network, "{} pauses for {ms} ms", self.checker.name);
        self.checker.handle_pause(network.now, truth);
    }

    /// It has read all that its sidecar has.
    pub(super) fn handle_caught_up(&mut self, network: &Network, truth: &mut GroundTruth) {
        let had_backlog = self.pause.handle_caught_up();
        if had_backlog {
            self.handle_doubt(self.doubt, network, truth);
        }
    }

    /// Whether the wall clock of its process was set ahead at `since` or later.
    pub(super) fn was_clock_set_ahead(&self, since: u64) -> bool {
        set_ahead_ms(&self.clock_jumps, since) > 0
    }

    /// The wall clock of its process is set. A sidecar may resume at a position that is only a time at any moment.
    pub(super) fn handle_jump(&mut self, jump: Jump) {
        self.clock_jumps.push(jump);
        if let Source::Requested { subscription } | Source::Sidecar { subscription } = &self.source
            && subscription.position().counts.is_none()
        {
            self.checker.handle_clock_set_ahead(set_ahead_ms(&self.clock_jumps, self.subscribed_at));
        }
    }

    /// Why its subscription is not current.
    pub(super) fn cause(&self) -> Option<Cause> {
        self.doubt.map(|doubt| doubt.cause)
    }

    pub(super) fn has_begun(&self) -> bool {
        self.first_position.is_some()
    }

    /// Takes its first position, from a feed that was last up to date at `up_to_date_at`.
    pub(super) fn begin(
        &mut self,
        position: &Position,
        up_to_date_at: u64,
        network: &Network,
        truth: &mut GroundTruth,
    ) {
        trace!(network, "{} begins at {position:?}", self.checker.name);
        self.first_position = Some(self.save(position));
        self.checker.handle_first_position(up_to_date_at, self.since_ms.unwrap_or(0), network.now, truth);
        if matches!(self.source, Source::Sidecar { .. }) && position.counts.is_none() {
            // The sidecar read its clock when the request came.
            self.checker.handle_clock_set_ahead(set_ahead_ms(&self.clock_jumps, self.subscribed_at));
        }
        self.handle_position(position, truth);
    }

    fn save(&self, position: &Position) -> SavedPosition {
        SavedPosition { text: checked_text(position), timed_at: self.timed_at }
    }

    pub(super) fn handle_position(&mut self, position: &Position, truth: &GroundTruth) {
        let Some(first_position) = &self.first_position else { return };
        if position.counts.is_none() {
            return;
        }
        let may_lack_history = || self.cause() == Some(Cause::Isolated) || self.checker.is_cut_off_from_history(truth);
        if !first_position.has_counts() && may_lack_history() {
            self.checker.handle_counts_without_history();
        } else {
            self.checker.handle_counts(truth);
        }
    }

    /// Begins a subscription, and returns where.
    pub(super) fn subscribe(&mut self, network: &Network, truth: &mut GroundTruth) -> Start {
        self.subscribed_at = network.now;
        self.timed_at = network.now;
        if self.rewinds {
            self.rewind();
        }
        let Some(saved) = &self.last_position else { return self.since_ms.map_or(Start::Now, Start::Since) };
        let position: Position = saved.text.parse().unwrap();
        trace!(network, "{} resumes at {position:?}", self.checker.name);
        truth.coverage.resumptions += 1;
        if !saved.has_counts() {
            self.checker.handle_resumption_by_time(network.now);
            self.timed_at = saved.timed_at;
            self.checker.handle_clock_set_ahead(set_ahead_ms(&self.clock_jumps, saved.timed_at));
            if position.last.is_some() {
                self.checker.handle_resumption_after_message(truth);
            }
        }
        if position.is_exact {
            self.checker.handle_exact_resumption();
        } else {
            self.checker.handle_inexact_resumption();
        }
        Start::After(position)
    }

    fn rewind(&mut self) {
        self.rewinds = false;
        self.last_position.clone_from(&self.first_position);
        self.checker.rewind();
    }

    /// Ends its subscription at this position.
    pub(super) fn leave(&mut self, position: &Position, away_ms: u64, network: &Network, truth: &mut GroundTruth) {
        trace!(network, "{} leaves", self.checker.name);
        self.last_position = self.has_begun().then(|| self.save(position));
        self.checker.handle_end(network.now, truth);
        self.source = Source::Away { returns_at: network.now.saturating_add(away_ms) };
        self.planned_leave = None;
        self.pause = Pause::default();
    }

    pub(super) fn handle_item(&mut self, item: Item<MessageIndex>, network: &Network, truth: &mut GroundTruth) {
        trace!(network, "{} gets {item:?}", self.checker.name);
        match item {
            Item::Message { body: index, serial, .. } => {
                // A message comes without its serial if it has overtaken another.
                if serial.is_none() {
                    self.checker.handle_overtaking(truth.messages[index].topic, network.now);
                }
                self.checker.handle_message(index, network.now, truth);
            }
            Item::Gap { missed, topic } => {
                let topic = topic.map(|topic| topic.as_str().to_owned());
                self.checker.handle_gap(topic, missed.into(), network.now, truth);
            }
        }
        if let Some(plan) = &mut self.planned_leave {
            plan.after_items -= 1;
        }
    }

    /// Its plan to leave, if it has had all the items that the plan waits for.
    pub(super) fn due_leave(&self) -> Option<PlannedLeave> {
        self.planned_leave.filter(|plan| plan.after_items == 0)
    }

    pub(super) fn handle_doubt(&mut self, doubt: Option<Doubt>, network: &Network, truth: &mut GroundTruth) {
        let cause_before = self.cause();
        self.doubt = doubt;
        if self.cause() != cause_before {
            self.current_since = network.now;
            trace!(network, "{} has the doubt {:?}", self.checker.name, self.cause());
        }
        match self.cause() {
            Some(cause) => {
                self.causes.insert(cause);
                self.checker.handle_not_current(network.now, truth);
                if cause == Cause::UnknownPosition {
                    self.checker.handle_unknown_position(truth);
                }
            }
            None if self.pause.excuses(network.now) => {}
            None => self.checker.handle_current(network.now, truth),
        }
    }
}

/// The text of a position. Checks that it is within its limit.
pub(super) fn checked_text(position: &Position) -> String {
    let text = position.to_string();
    assert!(text.len() <= MAX_POSITION_BYTES, "a position has {} bytes", text.len());
    text
}
