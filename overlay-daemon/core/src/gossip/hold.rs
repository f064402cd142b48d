//! Messages that came before the one that they follow: whether they wait here, or are asked for again later.

use super::assembly::Assemblies;
use super::history::History;
use super::links::{LinkId, LinkSet, Links};
use super::log::Message;
use super::missing::MissingMessages;
use super::order::Turn;
use super::{CONFIRM_MS, Engine};
use crate::status::Reason;
use crate::time::Millis;

/// Whether the message before this one may still come from a link.
pub(super) fn may_get_previous(
    (missing, assemblies, links, history): (&MissingMessages, &Assemblies, &Links, &History),
    message: &Message,
    now: Millis,
) -> bool {
    let (tenant, previous) = (message.tenant, message.envelope.previous);
    let key = (tenant, previous);
    // A message from before the start finds its place whenever it comes.
    let is_history = missing.published_at(&key).is_some_and(|at| history.may_bring(at));
    !is_history && missing.may_come(&key, now)
        || assemblies.contains(tenant, previous)
        || links.may_announce(message.published_at, history.read_until(), now)
}

impl Engine {
    /// When a message is delivered that must wait for the one before it. `is_missing` says that neighbours are worth
    /// asking for that.
    ///
    /// # Errors
    /// There is no room for it. It is asked for again later.
    pub(super) fn hold_or_postpone(
        &mut self,
        message: &Message,
        is_missing: bool,
        (known, from): (LinkSet, Option<LinkId>),
        now: Millis,
    ) -> Result<Turn, Reason> {
        let previous = message.envelope.previous;
        let key = (message.tenant, previous);
        if (is_missing || self.missing.contains(&key))
            && self.assemblies.shared_mut(previous).is_none()
            && let Some(link) = from
        {
            // The sender had the message before it, or is about to ask for it too.
            let due_at = now.after(self.links.timeout_ms(link));
            self.missing.add(key, link, message.published_at, due_at, now);
        }
        if self.make_room(message, from, now) {
            return Ok(Turn::Later { missing: is_missing });
        }
        let sources = (&self.missing, &self.assemblies, &self.links, &self.history);
        let may_wait = self.order.holds(&previous) || self.order.holds_earlier(message);
        if !may_wait && !may_get_previous(sources, message, now) {
            return Ok(Turn::Now);
        }
        self.postpone(message, known, now);
        Err(Reason::Overflow)
    }

    /// Whether so much of what a link sent waits for other messages that it is only asked for those.
    pub(super) fn holds_much_of(&self, link: LinkId) -> bool {
        !self.may_hold(Some(link), self.config.store_bytes / 32)
    }

    /// Whether so many bytes more from a link may wait for other messages. All take a quarter of the log's memory at most.
    fn may_hold(&self, from: Option<LinkId>, bytes: u64) -> bool {
        self.order.has_room(from, bytes, self.config.store_bytes / 4)
    }

    /// Whether a message may wait for the one before it. Later ones of its publisher make room for it, and are asked for
    /// again; not new ones, which this daemon may be the only other one to have.
    fn make_room(&mut self, message: &Message, from: Option<LinkId>, now: Millis) -> bool {
        let published_before = Millis(now.0.saturating_sub(CONFIRM_MS));
        while !self.may_hold(from, message.bytes()) {
            let Some(last) = self.order.take_last_after(message, published_before) else { return false };
            self.log.forget(&last.message.id);
            self.postpone(&last.message, last.known, now);
        }
        true
    }

    fn postpone(&mut self, message: &Message, holders: LinkSet, now: Millis) {
        let key = (message.tenant, message.id);
        self.missing.add_again(key, holders, message.published_at, now);
        self.missing.ask_later(key, now);
    }
}
