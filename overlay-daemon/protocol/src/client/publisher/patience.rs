//! When a publisher leaves its daemon for another one.

use std::time::Duration;

use super::waiter::Moment;
use super::window::Load;
use crate::frame::{Flags, Frame};

/// If the daemon neither sends nor reads anything for this long, while messages wait for its answers, the session has
/// failed. A daemon that no peer confirms a message to says so within 3 s.
pub const SILENCE: Duration = Duration::from_secs(5);
/// If a daemon has no time for messages for this long, the client tries another one.
const MAX_REFUSED: Duration = Duration::from_secs(1);

/// What a publisher does after an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Next {
    /// It keeps its session.
    Stay,
    /// It ends its session, and prefers other daemons for the next one.
    Leave,
}

/// For how long the daemon of one session has been silent, or has refused messages.
#[derive(Debug)]
pub struct Patience<T> {
    /// Since when messages wait for answers of the daemon.
    waiting_since: Option<T>,
    /// Since when the daemon has had no time for messages, and has accepted none.
    refused_since: Option<T>,
}

impl<T> Default for Patience<T> {
    fn default() -> Self {
        Self { waiting_since: None, refused_since: None }
    }
}

impl<T: Moment> Patience<T> {
    /// Notes whether the daemon owes any answer now.
    pub fn set_waiting(&mut self, is_waiting: bool, now: T) {
        self.waiting_since = is_waiting.then(|| self.waiting_since.unwrap_or(now));
    }

    /// When the daemon counts as failed, if it has neither sent nor read anything since `last_progress`.
    pub fn silence_deadline(&self, last_progress: T) -> Option<T> {
        Some(self.waiting_since?.max(last_progress) + SILENCE)
    }

    /// Judges an answer on a stream. Before it came, the stream had `inflight` messages without an answer.
    pub fn handle_answer(&mut self, frame: &Frame, load: Load, inflight: usize, now: T) -> Next {
        // The messages behind a 429 get 503 only to keep their order. A flood must not move to the next daemon.
        if load == Load::Accepted || frame.code == 429 {
            self.refused_since = None;
        }
        if frame.code != 503 {
            return Next::Stay;
        }
        // No peer confirms its messages, or it is under pressure: another daemon may accept them.
        let is_cut_off = frame.flags.has(Flags::END) && inflight > 0;
        let refused_since = *self.refused_since.get_or_insert(now);
        if is_cut_off || refused_since + MAX_REFUSED <= now { Next::Leave } else { Next::Stay }
    }
}
