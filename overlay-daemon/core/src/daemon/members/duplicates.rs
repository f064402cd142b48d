//! Finds running daemons that have the same name. The mesh takes such daemons for restarts of each other, so it would
//! not miss one of them.

use std::collections::BTreeMap;

use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Name, Row, Stage};
use overlay_protocol::time::Millis;

/// A crashed process counts as reachable beside its successor until its links fall silent, which takes 15 s over Tor.
const WARN_AFTER_MS: u64 = 30_000;

/// Two processes of one name. Each restart makes another pair, so a crash loop never makes one that lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub(super) name: Name,
    pub(super) incarnations: [Incarnation; 2],
}

/// The present pairs, which are fewer than the rows. Each has the time of its warning, or None after that.
#[derive(Debug, Default)]
pub(super) struct Duplicates(BTreeMap<Pair, Option<Millis>>);

impl Duplicates {
    /// Returns the pairs whose warning is due.
    pub(super) fn review<'a>(&mut self, reachable: impl Iterator<Item = &'a Row>, now: Millis) -> Vec<Pair> {
        let mut running: Vec<&Row> = reachable.filter(|row| row.stage == Stage::Running).collect();
        running.sort_unstable_by_key(|row| (row.name, row.origin));
        running.dedup_by_key(|row| row.origin);

        let before = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for rows in running.windows(2).filter(|rows| rows[0].name == rows[1].name) {
            let pair = Pair { name: rows[0].name, incarnations: [rows[0].origin, rows[1].origin] };
            let mut warn_at = before.get(&pair).copied().unwrap_or(Some(now.after(WARN_AFTER_MS)));
            if warn_at.is_some_and(|at| at <= now) {
                warn_at = None;
                due.push(pair);
            }
            self.0.insert(pair, warn_at);
        }
        due
    }

    /// Whether two processes have lastingly had this name.
    pub(super) fn contains(&self, name: Name) -> bool {
        self.0.iter().any(|(pair, warn_at)| pair.name == name && warn_at.is_none())
    }
}
