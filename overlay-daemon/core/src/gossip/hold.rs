//! Messages that came before the one that they follow: whether they wait here, or are asked for again later.

use super::assembly::Assemblies;
use super::history::History;
use super::links::{LinkId, LinkSet, Links};
use super::log::Message;
use super::missing::MissingMessages;
use super::order::{Order, Turn};
use super::{CONFIRM_MS, Engine};
use crate::status::Reason;
use crate::time::Millis;

/// Where the message before a held one may come from.
struct Sources<'a> {
    missing: &'a MissingMessages,
    assemblies: &'a Assemblies,
    links: &'a Links,
    history: &'a History,
    /// See [`Engine::unread_before`].
    unread_before: Option<Millis>,
    is_starting: bool,
}

impl Sources<'_> {
    fn may_bring_previous(&self, message: &Message, now: Millis) -> bool {
        let (tenant, previous) = (message.tenant, message.envelope.previous);
        let key = (tenant, previous);
        // Unread history finds its place whenever it comes. But a daemon waits for the recent part, while it isn't ready
        // anyway: if that lacks something, the hole can't be filled once later messages are logged.
        let is_unread = self.missing.published_at(&key).is_some_and(|at| Some(at) < self.unread_before);
        self.is_starting && self.unread_before.is_some()
            || !is_unread && self.missing.may_come(&key, now)
            || self.assemblies.contains(tenant, previous)
            || self.links.may_announce(message.published_at, self.history.read_until(), now)
    }
}

impl Engine {
    fn order_and_sources(&mut self, now: Millis) -> (&mut Order, Sources<'_>) {
        let (unread_before, is_starting) = (self.unread_before(), self.is_starting(now));
        let Self { order, missing, assemblies, links, history, .. } = self;
        (order, Sources { missing, assemblies, links, history, unread_before, is_starting })
    }

    /// Delivers the messages whose predecessor can't come any more.
    pub(super) fn deliver_overdue(&mut self, now: Millis) {
        let (order, sources) = self.order_and_sources(now);
        for entry in order.take_due(now, |message| sources.may_bring_previous(message, now)) {
            self.deliver(entry, now);
        }
    }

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
        if let Some(link) = from.filter(|_| is_missing || self.missing.contains(&(message.tenant, previous))) {
            self.ask_for_previous(message, link, now);
        }
        if self.make_room(message, from, now) {
            return Ok(Turn::Later { missing: is_missing });
        }
        let (order, sources) = self.order_and_sources(now);
        if !order.holds(&previous) && !order.holds_earlier(message) && !sources.may_bring_previous(message, now) {
            return Ok(Turn::Now);
        }
        self.postpone(message, known, now);
        Err(Reason::Overflow)
    }

    /// The sender of a message had the one before it, or is about to ask for it too.
    pub(super) fn ask_for_previous(&mut self, message: &Message, sender: LinkId, now: Millis) {
        let previous = message.envelope.previous;
        if self.assemblies.shared_mut(previous).is_none() {
            let due_at = now.after(self.links.timeout_ms(sender));
            self.missing.add((message.tenant, previous), sender, message.published_at, due_at, now);
        }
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
