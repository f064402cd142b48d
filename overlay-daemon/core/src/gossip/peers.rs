//! Links come and go, and fall silent. This is what a ledger learns of that, and how a daemon leaves the mesh.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::compat::version::PeerVersion;
use super::exchange::{Exchange, SyncState};
use super::ledger::{REMOVED, Surroundings};
use super::link_id::LinkId;
use super::links::{Link, Remote, exchange_mut, exchanges, free_id};
use super::{ANNOUNCE_MS, CONTROL, Engine, LinkOutboxes, PeerKind};
use crate::counts::Serial;
use crate::identity::{Incarnation, TenantId};
use crate::record::{Contact, Label, Name, Record, Stage};
use crate::time::Millis;

impl Engine {
    /// Sets the names of the configured peers.
    pub fn handle_peers(&mut self, peers: Vec<Name>, now: Millis) {
        self.tenants.values_mut().for_each(|tenant| tenant.kinds.retain(|name, _| peers.contains(name)));
        self.peers = peers;
        self.timers.review.by(now);
    }

    /// Sets the names of the daemons that are being added to the mesh. This daemon's own counts only at its start.
    pub fn handle_newcomers(&mut self, names: &[String], now: Millis) {
        let names: BTreeSet<Name> = names.iter().map(|name| name.as_str().into()).collect();
        for tenant in self.tenants.values_mut() {
            tenant.ledger.set_newcomers(names.clone());
        }
        self.timers.review.by(now);
    }

    /// A link is up. None if [`super::MAX_LINKS`] are.
    pub fn handle_link_up(&mut self, remote: Remote, now: Millis) -> Option<LinkId> {
        let id = free_id(&self.links)?;
        let mut link = Link::new(remote, now);
        for (tenant_id, tenant) in &mut self.tenants {
            if remote.version == PeerVersion::Counting {
                tenant.kinds.remove(&remote.name);
                link.exchanges.insert(*tenant_id, Exchange::default());
            } else {
                tenant.kinds.insert(remote.name, PeerKind::Older);
            }
        }
        link.older = self.new_older_link(&remote, now);
        self.links.insert(id, link);
        self.timers.review.by(now);
        Some(id)
    }

    /// A link carries one more tenant, or has dropped some of what it was sent. It is told everything again.
    pub fn handle_tenant_up(&mut self, id: LinkId, tenant_id: TenantId, now: Millis) {
        let (Some(link), Some(tenant)) = (self.links.get_mut(&id), self.tenants.get_mut(&tenant_id)) else { return };
        if let Some(older) = &mut link.older {
            older.restart();
            tenant.kinds.insert(link.remote.name, PeerKind::Older);
        } else if let Some(exchange) = link.exchanges.get_mut(&tenant_id) {
            tenant.kinds.remove(&link.remote.name);
            (exchange.untold, exchange.state) = (tenant.ledger.everything(), SyncState::Down);
            exchange.their_sync.1 = exchange.their_sync.0 != 0;
        }
        self.announcements.handle_changed_links(now);
        self.handle_streams(now);
    }

    /// A peer has opened a gossip stream.
    pub fn handle_streams(&mut self, now: Millis) {
        self.timers.review.by(now);
    }

    /// The peer of a link does not carry a tenant, so it can't confirm its messages.
    pub fn handle_tenant_refused(&mut self, link: LinkId, tenant: TenantId, now: Millis) {
        if let (Some(link), Some(tenant)) = (self.links.get(&link), self.tenants.get_mut(&tenant)) {
            tenant.kinds.insert(link.remote.name, PeerKind::Foreign);
            self.timers.review.by(now);
        }
    }

    /// Replaces [`Remote::silence_timeout_ms`].
    pub fn set_silence_timeout(&mut self, link: LinkId, silence_timeout_ms: u64) {
        self.links.entry(link).and_modify(|link| link.remote.silence_timeout_ms = silence_timeout_ms);
    }

    /// A frame has come from a link.
    pub fn handle_activity(&mut self, id: LinkId, now: Millis) {
        let Some(link) = self.links.get_mut(&id) else { return };
        // This daemon may have been paused itself, and read what has waited since.
        let was_silent = link.silent_at().is_none_or(|at| at <= now);
        (link.heard_at, link.is_silent) = (now, false);
        if was_silent {
            self.tenant_ids().into_iter().for_each(|tenant| self.lose_contact(id, tenant, now));
            self.timers.review.by(now);
        }
    }

    /// A link is closed, with everything that it had queued. The others push again what they only announced: this link
    /// may have been a branch of their trees.
    pub fn handle_link_down(&mut self, id: LinkId, out: &mut impl LinkOutboxes) {
        let Some(heard_at) = self.links.get(&id).map(|link| link.heard_at) else { return };
        self.tenant_ids().into_iter().for_each(|tenant| self.lose_contact(id, tenant, heard_at));
        self.links.remove(&id);
        self.trees.reset_link(id);
        self.confirmations.remove_link(id);
        self.timers.review.by(heard_at);
        for other in self.link_ids() {
            if let Some(tenant) = self.tenant_ids().into_iter().find(|tenant| out.has_stream(other, *tenant)) {
                self.send(other, tenant, CONTROL, Record::GraftAll.encode(), out);
            }
        }
    }

    /// Nothing more may come from a link. Of the messages that one of the two has confirmed to the other, this daemon may
    /// now be the only holder, so its counts must cover them.
    fn lose_contact(&mut self, id: LinkId, tenant_id: TenantId, now: Millis) {
        let (Some(link), Some(tenant)) = (self.links.get_mut(&id), self.tenants.get_mut(&tenant_id)) else { return };
        let Some(exchange) = link.exchanges.get_mut(&tenant_id) else { return };
        (exchange.state, exchange.request) = (SyncState::Down, None);
        tenant.ledger.vouch(tenant.confirmed);
        tenant.lagging.check.by(now);
        let origin = link.remote.daemon;
        self.adopt(tenant_id, origin, now);
    }

    /// Counts the messages of an origin that are ahead of a hole under this daemon's own too. The hole may never be
    /// filled: a small message can overtake a large one that is never accepted.
    fn adopt(&mut self, tenant: TenantId, origin: Incarnation, now: Millis) {
        let ahead =
            self.ledger(tenant).and_then(|ledger| ledger.sequence(origin)).into_iter().flat_map(|it| it.ahead());
        for message in ahead.map(|(_, stored)| Arc::clone(&stored.message)).collect::<Vec<_>>() {
            let (own, Some(ledger)) = (self.daemon, self.ledger(tenant)) else { return };
            let serial = ledger.next_serial();
            let is_counted = self.log.get_mut(&message.id).is_none_or(|it| it.serials().any(|it| it.origin == own));
            if !is_counted && self.add_alias(tenant, message.id, Label { serial, continues: false }, now) {
                self.tenants.entry(tenant).and_modify(|tenant| tenant.ledger.vouch(serial.number));
            }
        }
    }

    /// Lets every ledger draw its conclusions.
    pub(super) fn review(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        for link in self.links.values_mut() {
            match link.silent_at() {
                Some(at) if at <= now => link.is_silent = true,
                Some(at) if at < self.timers.tick => self.timers.review.by(at),
                Some(_) | None => {}
            }
        }
        for id in self.tenant_ids() {
            self.link_ids().into_iter().for_each(|link| self.review_contact(link, id, now, out));
            let around = self.surroundings(id, out);
            let Some(ledger) = self.tenants.get_mut(&id).map(|tenant| &mut tenant.ledger) else { continue };
            let was_starting = ledger.is_starting();
            ledger.review(&around, now);
            if ledger.is_starting() && around.is_connected || !around.offers.is_empty() && ledger.doubt().is_some() {
                self.timers.review.by(now.after(ANNOUNCE_MS));
            }
            if was_starting && !ledger.is_starting() {
                self.release_history(id, now);
                self.release_due(now);
                self.timers.review.by(now);
            }
            self.log_losses(id, now);
            match self.ledger(id).map(|ledger| ledger.changes()).filter(|changes| !changes.is_empty()) {
                Some(changes) if changes.has_only_counts() => self.announcements.handle_change(0, now),
                Some(_) => self.announcements.schedule_soon(now),
                None => {}
            }
        }
    }

    /// A link that works again must tell what has changed meanwhile, before it counts as live.
    fn review_contact(&mut self, link: LinkId, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) {
        let works = self.links.get(&link).is_some_and(|it| !it.is_silent) && out.is_exchanging(link, tenant);
        let Some(exchange) = exchange_mut(&mut self.links, link, tenant) else { return };
        match (works, exchange.state) {
            (true, SyncState::Down) => {
                exchange.sync = exchange.sync.checked_add(1).unwrap_or(1);
                if out.send(link, tenant, CONTROL, Record::Sync(exchange.sync).encode()) {
                    exchange.state = SyncState::Syncing(now);
                    self.stats.tx += 1;
                }
            }
            (false, SyncState::Syncing(_) | SyncState::Live) => self.lose_contact(link, tenant, now),
            (true, _) | (false, SyncState::Down) => {}
        }
    }

    fn surroundings(&self, id: TenantId, out: &impl LinkOutboxes) -> Surroundings {
        let Some(tenant) = self.tenants.get(&id) else { return Surroundings::default() };
        let kind = |name: &Name| tenant.kinds.get(name).copied();
        let linked = self.links.values().map(|link| {
            let contact = match link.exchanges.get(&id).map(|exchange| exchange.state) {
                None => Contact::Older,
                Some(SyncState::Live) => Contact::Live(link.remote.daemon),
                Some(SyncState::Down | SyncState::Syncing(_)) => Contact::Open(link.remote.daemon),
            };
            let is_stopping = tenant.ledger.stage_of(link.remote.daemon).is_some_and(|stage| stage != Stage::Running);
            let is_removed = is_stopping && !self.peers.contains(&link.remote.name);
            (if is_removed { REMOVED } else { link.remote.name }, contact)
        });
        let unlinked = self.peers.iter().filter(|name| self.links.values().all(|link| link.remote.name != **name));
        let unlinked = unlinked.map(|name| (*name, kind(name).map_or(Contact::None, |_| Contact::Older)));
        let mut peers: Vec<_> =
            linked.chain(unlinked).filter(|(name, _)| kind(name) != Some(PeerKind::Foreign)).collect();
        peers.sort_unstable();
        let offers = tenant.lagging.origins().map(|origin| (origin, self.offered(id, origin)));
        Surroundings {
            peers,
            has_outsider: !tenant.kinds.is_empty(),
            reads_older: self.reads_older(),
            is_connected: self.links.iter().any(|(link, it)| !it.is_silent && out.is_exchanging(*link, id)),
            offers: offers.filter(|(origin, offered)| *offered > tenant.ledger.have(*origin)).collect(),
        }
    }

    /// The daemon will stop soon.
    pub fn handle_leaving(&mut self) {
        for tenant in self.tenants.values_mut().filter(|tenant| tenant.ledger.stage() == Stage::Running) {
            tenant.ledger.set_stage(Stage::Leaving);
            self.timers.review.by(Millis(0));
        }
    }

    /// The daemon accepts and confirms nothing more. It says its last word once peers have what it has, so that nobody needs to wonder
    /// what it took with it. Returns whether it has.
    pub fn leave(&mut self, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        if self.has_left() {
            return true;
        }
        self.handle_leaving();
        for id in self.tenant_ids() {
            if self.tenants.get(&id).is_some_and(|tenant| tenant.handover.is_none()) {
                let peers: Vec<_> = self.links.values().map(|link| link.remote.daemon).collect();
                peers.into_iter().for_each(|origin| self.adopt(id, origin, now));
                self.tenants.entry(id).and_modify(|tenant| tenant.handover = Some(tenant.ledger.counts()));
            }
        }
        if self.unconfirmed() > 0 || !self.tenants.keys().all(|tenant| self.is_handed_over(*tenant)) {
            return false;
        }
        self.flush(out);
        for tenant in self.tenants.values_mut() {
            tenant.ledger.vouch(tenant.confirmed);
            tenant.ledger.set_stage(Stage::Done);
        }
        self.announce(now, out);
        true
    }

    /// Whether the daemon has said its last word.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.tenants.values().all(|tenant| tenant.ledger.stage() == Stage::Done)
    }

    fn is_handed_over(&self, id: TenantId) -> bool {
        let Some(tenant) = self.tenants.get(&id) else { return true };
        let stays = |link: &Link| tenant.ledger.stage_of(link.remote.daemon) != Some(Stage::Done);
        let heirs = || exchanges(&self.links, id).filter(|(_, link, it)| it.state == SyncState::Live && stays(link));
        let is_taken = |last: &Serial| {
            !tenant.ledger.is_of_interest(last.origin, 0) || heirs().any(|(.., exchange)| exchange.has(*last))
        };
        !tenant.ledger.has_dependant() && (heirs().next().is_none() || tenant.handover.iter().flatten().all(is_taken))
    }
}
