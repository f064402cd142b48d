//! One peer that floods the mesh could fill every outbox, and leave no room for the messages of the others. To prevent
//! that, a daemon must know whether one sender brings most of the new messages.

use std::collections::BTreeMap;

use crate::gossip::links::LinkId;

/// When the counts add up to this, they are halved, so that recent messages weigh most.
const RECENT_MESSAGES: u32 = 1_024;

/// How many of the recent new messages each sender has brought. A sender is a link, or None for local publishers.
#[derive(Debug, Default)]
pub(super) struct Senders {
    counts: BTreeMap<Option<LinkId>, u32>,
    total: u32,
}

impl Senders {
    pub(super) fn handle_new(&mut self, from: Option<LinkId>) {
        *self.counts.entry(from).or_default() += 1;
        self.total += 1;
        if self.total >= RECENT_MESSAGES {
            for count in self.counts.values_mut() {
                *count /= 2;
            }
            self.total = self.counts.values().sum();
        }
    }

    /// Whether a link brings more than all other senders together.
    pub(super) fn is_heaviest(&self, link: LinkId) -> bool {
        self.counts.get(&Some(link)).is_some_and(|count| count * 2 > self.total)
    }
}
