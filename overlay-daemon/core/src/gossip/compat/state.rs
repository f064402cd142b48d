//! What is kept for older daemons.

use super::announce::{Announcer, Returning};
use super::missing::Missing;
use super::read_log::Reader;
use super::version1::Sequences;
use crate::time::{Deadline, Millis};

/// The state of a link to an older daemon.
#[derive(Debug, Default)]
pub(in crate::gossip) struct OlderLink {
    pub(super) up_at: Millis,
    pub(super) announcer: Announcer,
    pub(super) missing: Missing,
    /// It has announced everything that it has.
    pub(super) has_told_all: bool,
    /// Its log has everything that was published since then.
    pub(super) history_since: Option<Millis>,
    /// How often this daemon has begun to read its log.
    pub(super) reads: u32,
    /// It waits for the part of this daemon's log before this position.
    pub(super) reads_before: Option<u64>,
    /// It waits to hear of the newest messages.
    pub(super) wants_newest: bool,
}

impl OlderLink {
    /// It hears of every message again.
    pub(in crate::gossip) fn restart(&mut self) {
        self.announcer.restart();
    }

    pub(in crate::gossip) fn memory(&self) -> u64 {
        self.missing.memory()
    }
}

/// What concerns all links to older daemons.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Compat {
    pub(super) returning: Returning,
    pub(super) reader: Option<Reader>,
    pub(super) sequences: Sequences,
    /// What was published earlier is not asked for.
    pub(super) horizon: Option<Millis>,
    pub(super) check: Deadline,
}

impl Compat {
    pub(in crate::gossip) fn poll_timeout(&self) -> Option<Millis> {
        self.check.get().into_iter().chain(self.sequences.poll_timeout()).min()
    }

    pub(in crate::gossip) fn memory(&self) -> u64 {
        self.sequences.bytes() + self.reader.as_ref().map_or(0, Reader::bytes)
    }
}
