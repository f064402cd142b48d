//! Which messages wait for a second daemon to have them.

use std::collections::{BTreeMap, VecDeque};

use super::link_id::LinkId;
use super::links::Link;
use crate::identity::TenantId;
use crate::message::MessageId;
use crate::record::Name;
use crate::time::Millis;

/// How long a peer may take to confirm a message.
pub const CONFIRM_MS: u64 = 3_000;

#[derive(Clone, Copy, Debug)]
struct Awaited {
    since: Millis,
    /// A peer on this node has confirmed it. That is enough if no other peer does in time.
    is_on_own_node: bool,
}

/// The confirmations that this daemon awaits and owes. Requests in flight bound them.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// Whether peers on this daemon's own node confirm nothing.
    pub(super) excludes_own_node: bool,
    /// That node, if the other daemons are told so.
    pub(super) excluded_node: Option<Name>,
    /// Messages published here that are not accepted yet.
    awaited: BTreeMap<MessageId, Awaited>,
    /// The same, oldest first, with some that were confirmed.
    by_age: VecDeque<(Millis, MessageId)>,
    pub(super) results: VecDeque<(MessageId, bool)>,
    pub(super) owed: BTreeMap<(LinkId, TenantId), Vec<MessageId>>,
}

impl Confirmations {
    pub(super) fn expect(&mut self, id: MessageId, now: Millis) {
        self.awaited.entry(id).or_insert_with(|| {
            self.by_age.push_back((now, id));
            Awaited { since: now, is_on_own_node: false }
        });
    }

    pub(super) fn handle_ack_on_own_node(&mut self, id: MessageId) {
        self.awaited.entry(id).and_modify(|awaited| awaited.is_on_own_node = true);
    }

    /// Accepts a message. Returns since when it has waited, unless it didn't.
    pub(super) fn confirm(&mut self, id: MessageId) -> Option<Millis> {
        let awaited = self.awaited.remove(&id)?;
        self.results.push_back((id, true));
        while self.by_age.front().is_some_and(|(_, id)| !self.awaited.contains_key(id)) {
            self.by_age.pop_front();
        }
        Some(awaited.since)
    }

    pub(super) fn awaited(&self) -> usize {
        self.awaited.len()
    }

    pub(super) fn may_confirm(&self, link: &Link) -> bool {
        !(self.excludes_own_node && link.remote.shares_node)
    }

    pub(super) fn remove_link(&mut self, link: LinkId) {
        self.owed.retain(|(of, _), _| *of != link);
    }

    /// Gives up the messages that no peer has confirmed in time.
    pub(super) fn handle_timeout(&mut self, now: Millis) {
        while let Some((since, id)) = self.by_age.front().copied().filter(|(at, _)| now.since(*at) >= CONFIRM_MS) {
            self.by_age.pop_front();
            if let Some(awaited) = self.awaited.get(&id).copied().filter(|awaited| awaited.since == since) {
                self.awaited.remove(&id);
                self.results.push_back((id, awaited.is_on_own_node));
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.by_age.front().map(|(since, _)| since.after(CONFIRM_MS))
    }
}
