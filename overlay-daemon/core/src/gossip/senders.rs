//! Who sends most of the new messages, and must leave a part of each lane to the others.

use std::collections::BTreeMap;

use super::link_id::LinkId;

/// After so many new messages, those before them count half.
const RECENT_MESSAGES: u32 = 1_024;

/// Who brought the last new messages: a link, or none for local publishers.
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
            self.counts.values_mut().for_each(|count| *count /= 2);
            self.total = self.counts.values().sum();
        }
    }

    /// Whether one brings more than all others together.
    pub(super) fn is_heaviest(&self, from: Option<LinkId>) -> bool {
        self.counts.get(&from).is_some_and(|count| count * 2 > self.total)
    }
}
