//! History over links without log pages: to and from daemons whose records have version 1 or 2.
//!
//! There, a daemon that starts asks for each message, the oldest first. In a busy mesh it chases what its neighbours
//! are just evicting, while new messages wait for minutes. So only the recent part of a busy log crosses such a link:
//! enough for subscriptions that resume. Those that ask for more are told that it is missing.

use std::collections::{BTreeMap, VecDeque};

use super::links::{LinkId, MAX_LINKS};
use crate::identity::Incarnation;
use crate::message::MessageId;
use crate::record::MAX_IHAVE_IDS;
use crate::time::Millis;

/// Subscriptions that resume ask for less than this. A mesh is busy if that much doesn't fit into one IHAVE.
pub(super) const RECENT_MS: u64 = 30_000;

/// Where history is cut off, in both directions.
#[derive(Debug)]
pub(super) struct Backlog {
    started_at: Millis,
    /// Whether a neighbour has announced a busy log.
    is_busy: bool,
    /// The processes that had a link last. One that returns hasn't just started, and hears of all that it missed.
    daemons: VecDeque<(Incarnation, Millis)>,
    /// Each link is told of what was published since then.
    links: BTreeMap<LinkId, Millis>,
}

impl Backlog {
    pub(super) fn new(now: Millis) -> Self {
        Self { started_at: now, is_busy: false, daemons: VecDeque::new(), links: BTreeMap::new() }
    }

    /// A link without log pages is up. The log has `recent` messages of the last [`RECENT_MS`].
    pub(super) fn add_link(&mut self, link: LinkId, daemon: Incarnation, recent: u64, now: Millis) {
        let known = self.daemons.iter().position(|(known, _)| *known == daemon).and_then(|at| self.daemons.remove(at));
        let first = if recent > MAX_IHAVE_IDS as u64 { now.before(RECENT_MS) } else { Millis(0) };
        let since = known.map_or(first, |(_, since)| since);
        self.daemons.push_front((daemon, since));
        self.daemons.truncate(2 * MAX_LINKS);
        self.links.insert(link, since);
    }

    pub(super) fn remove_link(&mut self, link: LinkId) {
        self.links.remove(&link);
    }

    /// A link is told only of messages that were published since then.
    pub(super) fn tells_since(&self, link: LinkId) -> Millis {
        self.links.get(&link).copied().unwrap_or_default()
    }

    /// A link announces messages with their ages, the oldest first.
    pub(super) fn handle_ihave(&mut self, link: LinkId, messages: &[(MessageId, u32)]) {
        if let [(_, oldest), .., (_, newest)] = messages
            && messages.len() == MAX_IHAVE_IDS
            && self.links.contains_key(&link)
        {
            self.is_busy |= u64::from(oldest.abs_diff(*newest)) < RECENT_MS;
        }
    }

    /// This daemon asks only for messages that were published since then.
    pub(super) fn asks_since(&self) -> Millis {
        if self.is_busy { self.started_at.before(RECENT_MS) } else { Millis(0) }
    }
}
