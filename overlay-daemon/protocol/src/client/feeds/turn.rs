//! A sidecar has a limited number of sessions for replays. A replay usually ends when its readers move to the live feed,
//! but in a partition they may be unable to. So while other replays wait for a session, replays take turns.

use crate::time::Millis;

/// How long a replay may keep its session once it has caught up, or once its readers have stopped reading.
const TURN_MS: u64 = 5_000;

/// Says when a replay gives its session to one that waits. Its readers then resume in a new replay.
///
/// A replay that is still reading the daemon's log keeps its session. Its position may be only a time, from which it would
/// have to begin again in each turn.
#[derive(Debug, Default)]
pub struct ReplayTurn {
    caught_up_at: Option<Millis>,
    unread_since: Option<Millis>,
}

impl ReplayTurn {
    /// The replay has read the whole log of its daemon.
    pub fn handle_caught_up(&mut self, now: Millis) {
        self.caught_up_at.get_or_insert(now);
    }

    /// No reader waits for more.
    pub fn handle_unread(&mut self, now: Millis) {
        self.unread_since.get_or_insert(now);
    }

    /// A reader waits for more.
    pub fn handle_demand(&mut self) {
        self.unread_since = None;
    }

    /// From when on its readers count as stalled.
    #[must_use]
    pub fn stalls_at(&self) -> Option<Millis> {
        self.unread_since.map(|since| since.after(TURN_MS))
    }

    /// From when on it gives way to a replay that waits.
    #[must_use]
    pub fn ends_at(&self) -> Option<Millis> {
        let served_until = self.caught_up_at.map(|at| at.after(TURN_MS));
        served_until.into_iter().chain(self.stalls_at()).min()
    }
}
