//! Whose writes a daemon has, and whose it has only heard of.
//!
//! Gossip's tables can overtake entries. They may say that a daemon has handed everything over, while its writes are still
//! on their way or have ended with their last holder. So the tables also carry the number of each origin's last accepted
//! write, and the same numbers follow the entries. A daemon lacks a write while the two differ.

use std::collections::BTreeMap;

use crate::counts::Serial;
use crate::gossip::{MAX_ORIGINS, Pursuit};
use crate::identity::Incarnation;
use crate::time::Millis;

/// Writes count as lost if their origin is out of reach, and no peer brings them within this time.
const GIVE_UP_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug)]
struct Lack {
    heard: u64,
    /// Since when nothing is known that could still bring the writes.
    hopeless_since: Option<Millis>,
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The position in `raised` of each origin that has written, at most [`MAX_ORIGINS`].
    positions: BTreeMap<Incarnation, u64>,
    /// The last write up to which the daemon has everything of each origin, in the order in which these were raised.
    raised: BTreeMap<u64, Serial>,
    head: u64,
    /// Only origins that gossip knows are in here.
    lacking: BTreeMap<Incarnation, Lack>,
    pursuit: Pursuit,
}

impl Tally {
    /// The position of the last change.
    pub(super) fn head(&self) -> u64 {
        self.head
    }

    /// The numbers that were raised after a position, each with its own.
    pub(super) fn after(&self, position: u64) -> impl Iterator<Item = (u64, Serial)> {
        self.raised.range(position + 1..).map(|(position, write)| (*position, *write))
    }

    fn have(&self, origin: Incarnation) -> u64 {
        self.positions.get(&origin).and_then(|position| self.raised.get(position)).map_or(0, |write| write.number)
    }

    /// The daemon has everything that an origin has written up to this number.
    pub(super) fn raise(&mut self, write: Serial) {
        if write.number <= self.have(write.origin) {
            return;
        }
        self.head += 1;
        self.positions.insert(write.origin, self.head).and_then(|before| self.raised.remove(&before));
        self.raised.insert(self.head, write);
        if self.lacking.get(&write.origin).is_some_and(|lack| lack.heard <= write.number) {
            self.lacking.remove(&write.origin);
        }
        if self.raised.len() > MAX_ORIGINS {
            self.raised.pop_first().and_then(|(_, oldest)| self.positions.remove(&oldest.origin));
        }
    }

    /// Gossip has heard that a write was accepted. The number 0 says that it has forgotten the origin.
    pub(super) fn hear(&mut self, write: Serial) {
        if write.number == 0 {
            self.positions.remove(&write.origin).and_then(|position| self.raised.remove(&position));
            self.lacking.remove(&write.origin);
        } else if write.number > self.have(write.origin) {
            self.lacking.insert(write.origin, Lack { heard: write.number, hopeless_since: None });
        }
    }

    /// Whether the daemon has what it had heard of a moment ago. After gossip's doubt, it must have all of it once.
    pub(super) fn keeps_up(&mut self, is_in_doubt: bool, now: Millis) -> bool {
        let lacking = self.lacking.iter().map(|(origin, lack)| Serial { origin: *origin, number: lack.heard });
        let mut pursuit = std::mem::take(&mut self.pursuit);
        let keeps_up =
            !is_in_doubt && pursuit.update(lacking.collect(), |write| self.have(write.origin) >= write.number, now);
        self.pursuit = if is_in_doubt { Pursuit::default() } else { pursuit };
        keeps_up
    }

    /// Gives up the writes that have had no reason to come for long. Returns whether there were any.
    pub(super) fn give_up(&mut self, may_come: impl Fn(Incarnation) -> bool, now: Millis) -> bool {
        let mut lost = Vec::new();
        for (origin, lack) in &mut self.lacking {
            lack.hopeless_since = lack.hopeless_since.or(Some(now)).filter(|_| !may_come(*origin));
            if lack.hopeless_since.is_some_and(|since| now.since(since) >= GIVE_UP_MS) {
                lost.push(Serial { origin: *origin, number: lack.heard });
            }
        }
        lost.iter().for_each(|write| self.raise(*write));
        !lost.is_empty()
    }
}
