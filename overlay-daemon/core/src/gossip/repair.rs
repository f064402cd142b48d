//! Everything that is not pushed: questions, answers, and what times out.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::assembly::{Assembly, Begun, Key as AssemblyKey};
use super::links::{LinkId, LinkSet};
use super::missing::{Action, Key};
use super::{CONFIRM_MS, CONTROL, Engine, HISTORY_MS, LinkOutboxes, STALL_MS, WHOLE};
use crate::identity::TenantId;
use crate::message::{Envelope, MessageId, Origin};
use crate::record::{Chunk, Record};
use crate::status::Reason;
use crate::time::Millis;

/// Times that a message's missing chunks are asked for in vain before it is given up.
const MAX_ATTEMPTS: u8 = 10;

impl Engine {
    /// A deadline passed.
    pub fn handle_timeout(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        if self.announcements.take_due(now) {
            self.announce(now, out);
        }
        self.look_for_history(now, out);
        self.serve_readers(now, out);
        self.ask_for_messages(now, out);
        self.ask_for_chunks(now, out);
        self.deliver_overdue(now);
        self.deliver_sequences(now);
        self.give_up_unconfirmed(now);
        if now >= self.purge_at {
            self.log.purge(now);
            self.purge_at = now.next_tick();
        }
    }

    /// When [`Self::handle_timeout`] has something to do next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let unconfirmed = self.unconfirmed_since.front().map(|(since, _)| since.after(CONFIRM_MS));
        let stall = self.assemblies.next_stall(STALL_MS);
        [
            self.announcements.poll_timeout(),
            self.history.poll_timeout(),
            self.readers.poll_timeout(),
            self.missing.poll_timeout(),
            stall,
            self.bridge.poll_timeout(),
            self.order.poll_timeout(),
            unconfirmed,
            Some(self.purge_at),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn give_up_unconfirmed(&mut self, now: Millis) {
        while let Some((since, id)) = self.unconfirmed_since.front().copied()
            && now.since(since) >= CONFIRM_MS
        {
            self.unconfirmed_since.pop_front();
            if self.unconfirmed.get(&id) == Some(&since) {
                self.unconfirmed.remove(&id);
                self.confirmations.push_back((id, false));
            }
        }
    }

    /// A link has a message.
    pub(super) fn handle_ihave(&mut self, id: MessageId, age_ms: u32, link: LinkId, tenant: TenantId, now: Millis) {
        let published_at = Millis(now.0.saturating_sub(age_ms.into()));
        self.links.hear(link, published_at, now);
        if self.log.seen(&id).is_some() {
            if let Some(entry) = self.entry_mut(&id) {
                entry.known.insert(link);
            }
        } else if let Some(assembly) = self.assemblies.shared_mut(id).filter(|assembly| assembly.tenant == tenant) {
            assembly.holders.insert(link);
        } else if !self.assemblies.is_alone(id, link)
            && !self.history.is_too_old(published_at)
            && published_at >= self.backlog.asks_since()
        {
            if self.missing.is_half_full(link) && Some(published_at) < self.unread_before() {
                return; // most likely it is in the log that this daemon reads
            }
            // Nobody pushes an old message, so there is nothing to wait for.
            let grace = if u64::from(age_ms) < HISTORY_MS { self.links.timeout_ms(link) } else { 0 };
            self.missing.add((tenant, id), link, published_at, now.after(grace), now);
            self.missing.handle_announced(&(tenant, id), link);
        }
    }

    fn ask_for_messages(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        let mut queues = BTreeMap::new();
        let mut due = self.missing.take_due(now);
        due.sort_by_key(|(_, id)| !self.order.awaits(id));
        for key in due {
            let (tenant, id) = key;
            if self.history.is_comparing() {
                self.missing.postpone(key, 0, now);
                continue;
            }
            let published_at = self.missing.published_at(&key).unwrap_or(now);
            if self.history.is_too_old(published_at) {
                self.missing.give_up(key); // neighbours have evicted it, or this log has no room for it
                continue;
            }
            if Some(published_at) < self.unread_before() {
                self.missing.ask_later(key, now); // it is in the log that this daemon reads, most likely
                continue;
            }
            match self.missing.action(key, self.config.dedupe_window_ms, now) {
                Action::Ask(link) if self.holds_much_of(link) && !self.order.awaits(&id) => {
                    let ahead = self.missing.enqueue(key, &mut queues);
                    self.missing.postpone(key, ahead, now);
                }
                Action::Ask(link) => {
                    if self.send(link, tenant, CONTROL, Record::Graft { id, chunks: 0 }.encode(), out) {
                        self.stats.grafts += 1;
                        self.announcements.handle_disturbance(now);
                        self.missing.handle_asked(key, link, self.links.timeout_ms(link), now);
                    } else {
                        self.missing.postpone(key, 0, now);
                    }
                }
                Action::Wait => {
                    let ahead = self.missing.enqueue(key, &mut queues);
                    self.missing.postpone(key, ahead, now);
                }
                Action::GiveUp => {
                    self.missing.give_up(key);
                    self.stats.lost += 1;
                }
            }
        }
        self.finish_sync();
    }

    /// A link asks for a message. If its lane has no room, it asks again.
    pub(super) fn handle_graft(
        &mut self,
        (id, chunks): (MessageId, u32),
        link: LinkId,
        tenant: TenantId,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        self.links.handle_graft(link, now);
        self.announcements.handle_disturbance(now);
        let Some(entry) = self.entry_mut(&id).filter(|entry| entry.message.tenant == tenant) else { return };
        let message = Arc::clone(&entry.message);
        let may_answer = entry.may_answer(link, now);
        if chunks == 0 {
            self.trees.handle_graft(message.origin.daemon, link, now);
        }
        if may_answer
            && self.push(link, &message, if chunks == 0 { WHOLE } else { chunks }, out)
            && let Some(entry) = self.entry_mut(&id)
        {
            entry.handle_answer(link);
        }
    }

    pub(super) fn handle_begin(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        (origin, envelope, frame): (Origin, Arc<Envelope>, Bytes),
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let id = envelope.id(tenant);
        if self.log.seen(&id).is_some() {
            self.handle_duplicate((tenant, id), origin, link, now, out);
            return Ok(());
        }
        let key = match self.assemblies.handle_begin(id, link) {
            Begun::Rejected => return Err(Reason::Protocol),
            Begun::New(key) => key,
            Begun::Duplicate => {
                self.stats.duplicates += 1;
                if self.trees.handle_duplicate(origin.daemon, link, now) {
                    self.send(link, tenant, CONTROL, Record::Prune(origin.daemon).encode(), out);
                }
                return Ok(());
            }
        };
        let size = envelope.size;
        let assembly = Assembly::new(tenant, (origin, envelope), frame, link, now);
        self.start_assembly(key, assembly, out.has_memory(size.into()), now);
        Ok(())
    }

    fn start_assembly(&mut self, key: AssemblyKey, mut assembly: Assembly, has_memory: bool, now: Millis) {
        let (id, tenant, link) = (key.0, assembly.tenant, assembly.from);
        if key.1.is_none() {
            let (holders, published_at) = self.handle_answer((tenant, id), link, now);
            assembly.holders = assembly.holders.union(holders);
            assembly.published_at = published_at.unwrap_or(now);
        }
        let (holders, published_at) = (assembly.holders, assembly.published_at);
        match if has_memory { self.assemblies.begin(key, assembly) } else { Err(()) } {
            Ok(Some((id, evicted))) => {
                self.missing.add_again((evicted.tenant, id), evicted.holders, evicted.published_at, now);
            }
            Ok(None) => {}
            Err(()) => {
                let mut holders = holders;
                holders.insert(link);
                self.missing.add_again((tenant, id), holders, published_at, now);
                self.missing.ask_later((tenant, id), now);
            }
        }
    }

    pub(super) fn handle_chunk(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        chunk: (&Chunk, &Bytes),
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let mut result = Ok(());
        for complete in self.assemblies.handle_chunk(link, tenant, chunk, now) {
            match complete {
                Ok(complete) => self.handle_arrival(complete, now, out)?,
                // One of several links sent a false chunk. The others have the message.
                Err((id, holders, published_at)) => {
                    result = Err(Reason::Protocol);
                    self.missing.add_again((tenant, id), holders, published_at, now);
                }
            }
        }
        result
    }

    fn ask_for_chunks(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        let Some(before) = now.0.checked_sub(STALL_MS).map(Millis) else { return };
        let mut questions = Vec::new();
        let mut given_up = Vec::new();
        for (key, assembly) in self.assemblies.stalled(before) {
            assembly.progress_at = now;
            assembly.asked += 1;
            let holders: Vec<LinkId> = assembly.holders.iter().collect();
            if holders.is_empty() || assembly.asked > MAX_ATTEMPTS {
                let mut others = assembly.holders;
                others.remove(assembly.from);
                given_up.push((key, assembly.tenant, others, assembly.published_at));
            } else {
                let link = holders[usize::from(assembly.asked) % holders.len()];
                questions.push((link, assembly.tenant, Record::Graft { id: key.0, chunks: assembly.missing() }));
            }
        }
        for (key, tenant, others, published_at) in given_up {
            self.assemblies.remove(key);
            if !others.is_empty() {
                // Whoever began it doesn't get to begin it for the others again.
                self.assemblies.poison(key.0, now);
                self.missing.add_again((tenant, key.0), others, published_at, now);
            } else if key.1.is_none() {
                self.stats.lost += 1;
            }
        }
        for (link, tenant, question) in questions {
            self.stats.grafts += 1;
            self.send(link, tenant, CONTROL, question.encode(), out);
        }
    }

    /// A message arrives from a link. Returns who else has it, and when it was published if that link was asked for it.
    pub(super) fn handle_answer(&mut self, key: Key, link: LinkId, now: Millis) -> (LinkSet, Option<Millis>) {
        if let Some((_, asked_at)) = self.missing.asked_of(&key).filter(|(asked, _)| *asked == link) {
            self.links.handle_round_trip(link, now.since(asked_at));
        }
        self.missing.handle_arrival(key, link)
    }
}
