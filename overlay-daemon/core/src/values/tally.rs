//! Whose writes a daemon has, and whose it has only heard of.
//!
//! Each origin numbers its writes. Gossip's tables can overtake entries, and may say that a daemon has handed everything
//! over while its writes are still on their way, or have ended with their last holder. So the tables carry the number of
//! each origin's last write, and the same numbers follow the entries. A daemon lacks a write while the number in
//! the table is the higher one.

use std::collections::BTreeMap;

use crate::counts::Serial;
use crate::gossip::{MAX_ORIGINS, Pursuit};
use crate::identity::Incarnation;
use crate::time::Millis;

/// Writes count as lost if their origin is out of reach, and no peer brings them within this time.
const GIVE_UP_MS: u64 = 5_000;
/// Room for the origins that gossip knows, and for as many that have just come. Further ones come with a comparison.
const MAX_TALLIED: usize = 2 * MAX_ORIGINS;

#[derive(Clone, Copy, Debug)]
struct Lack {
    heard: u64,
    /// Since when nothing is known that could still bring the writes.
    hopeless_since: Option<Millis>,
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The position in `raised` of each origin that has written.
    positions: BTreeMap<Incarnation, u64>,
    /// For each origin, the last write that the daemon has or has given up. The one that changed last is at the end.
    raised: BTreeMap<u64, Serial>,
    head: u64,
    /// The numbers of origins that gossip does not know, in case their counts are still to come. When it is full, it is
    /// emptied: a comparison brings back what is needed.
    aside: BTreeMap<Incarnation, u64>,
    /// Only origins that gossip knows are in here.
    lacking: BTreeMap<Incarnation, Lack>,
    pursuit: Pursuit,
}

impl Tally {
    /// The position of the last change.
    pub(super) fn head(&self) -> u64 {
        self.head
    }

    /// The numbers that have changed after a position, and their positions.
    pub(super) fn after(&self, position: u64) -> impl Iterator<Item = (u64, Serial)> {
        self.raised.range(position + 1..).map(|(position, write)| (*position, *write))
    }

    fn have(&self, origin: Incarnation) -> u64 {
        self.positions.get(&origin).and_then(|position| self.raised.get(position)).map_or(0, |write| write.number)
    }

    /// Gives a number to the next write of this daemon.
    pub(super) fn count(&mut self, origin: Incarnation) -> Serial {
        let write = Serial { origin, number: self.have(origin) + 1 };
        self.raise(write);
        write
    }

    /// The daemon has an origin's writes up to this number, or has given them up.
    pub(super) fn raise(&mut self, write: Serial) {
        let has_room = self.positions.len() < MAX_TALLIED || self.positions.contains_key(&write.origin);
        if !has_room || write.number <= self.have(write.origin) {
            return;
        }
        self.head += 1;
        self.positions.insert(write.origin, self.head).and_then(|before| self.raised.remove(&before));
        self.raised.insert(self.head, write);
        if self.lacking.get(&write.origin).is_some_and(|lack| lack.heard <= write.number) {
            self.lacking.remove(&write.origin);
        }
    }

    /// Gossip does not know an origin, or not any more. Its number is not passed on, so that it ends with the origin.
    pub(super) fn set_aside(&mut self, origin: Incarnation) {
        self.lacking.remove(&origin);
        if let Some(write) = self.positions.remove(&origin).and_then(|position| self.raised.remove(&position)) {
            self.aside.entry(origin).and_modify(|number| *number = write.number.max(*number)).or_insert(write.number);
        }
        if self.aside.len() > MAX_ORIGINS {
            self.aside.retain(|known, _| *known == origin);
        }
    }

    /// Gossip has heard that a write may have been accepted.
    pub(super) fn hear(&mut self, write: Serial) {
        if let Some(number) = self.aside.remove(&write.origin) {
            self.raise(Serial { number, ..write });
        }
        if write.number > self.have(write.origin) {
            self.lacking.insert(write.origin, Lack { heard: write.number, hopeless_since: None });
        }
    }

    /// Whether the daemon has what it had heard of a moment ago. When gossip's doubt ends, it must first get all that it
    /// has heard of until then.
    pub(super) fn keeps_up(&mut self, is_in_doubt: bool, now: Millis) -> bool {
        let lacking = self.lacking.iter().map(|(origin, lack)| Serial { origin: *origin, number: lack.heard });
        let mut pursuit = std::mem::take(&mut self.pursuit);
        let keeps_up =
            !is_in_doubt && pursuit.update(lacking.collect(), |write| self.have(write.origin) >= write.number, now);
        self.pursuit = if is_in_doubt { Pursuit::default() } else { pursuit };
        keeps_up
    }

    /// Gives up the writes of each origin for which `may_come` has been false for long. Returns whether there were any.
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

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Serial = Serial { origin: Incarnation(7), number: 3 };

    #[test]
    fn the_number_of_an_unknown_origin_is_passed_on_only_once_gossip_has_heard_of_it() {
        let mut tally = Tally::default();
        tally.raise(WRITE);
        tally.set_aside(WRITE.origin);
        assert_eq!(tally.after(0).count(), 0);
        tally.hear(WRITE);
        assert_eq!(tally.after(0).map(|(_, write)| write).collect::<Vec<_>>(), [WRITE]);
        assert!(tally.keeps_up(false, Millis(0)));
    }

    #[test]
    fn invented_origins_take_bounded_memory_and_displace_no_known_one() {
        let mut tally = Tally::default();
        tally.raise(WRITE);
        let invented = || (100..100 + 2 * MAX_TALLIED as u64).map(Incarnation);
        invented().for_each(|origin| tally.raise(Serial { origin, number: 1 }));
        assert_eq!(tally.after(0).count(), MAX_TALLIED);
        invented().for_each(|origin| tally.set_aside(origin));
        assert_eq!(tally.after(0).collect::<Vec<_>>(), [(1, WRITE)]);
        assert!(tally.aside.len() <= MAX_ORIGINS);
    }
}
