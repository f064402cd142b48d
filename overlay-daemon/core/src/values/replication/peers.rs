//! All links of one tenant. Gossip knows which links work, and each link knows what its peer has said. This combines
//! the two into answers such as "has any peer confirmed this write?".

use std::collections::BTreeMap;

use overlay_protocol::identity::TenantId;
use overlay_protocol::time::Millis;

use super::change_stream::Outgoing;
use super::link::{Lanes, PeerLink};
use crate::gossip::{LinkId, LinkOutboxes, Situation};
use crate::values::freshness::clock::PeerClock;
use crate::values::records::hop_countdown::HopCountdown;
use crate::values::storage::purge::PurgeAgreement;

/// The links of one tenant to its peers. Their number is limited by that of the sessions with peers.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    links: BTreeMap<LinkId, PeerLink>,
    /// The mesh as gossip saw it at the last flush.
    pub(crate) situation: Situation,
}

impl Peers {
    /// The link with this id. It is added if it is new.
    pub(crate) fn link(&mut self, id: LinkId) -> &mut PeerLink {
        self.links.entry(id).or_default()
    }

    pub(crate) fn remove(&mut self, id: LinkId) {
        self.links.remove(&id);
    }

    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut PeerLink> {
        self.links.values_mut()
    }

    fn is_working(&self, id: LinkId, link: &PeerLink) -> bool {
        link.has_peer_greeted() && self.situation.working.contains(id)
    }

    /// The links that gossip reports as working, and whose peers have sent a Hello.
    pub(crate) fn working(&self) -> impl Iterator<Item = &PeerLink> {
        self.links.iter().filter(|(id, link)| self.is_working(**id, link)).map(|(_, link)| link)
    }

    /// The working links whose peers are not full.
    pub(crate) fn with_room(&self) -> impl Iterator<Item = &PeerLink> {
        self.working().filter(|link| !link.availability.is_full)
    }

    /// Whether there are working links, and all their peers are full. This daemon may then lack entries that its peers
    /// have dropped.
    pub(crate) fn are_all_full(&self) -> bool {
        self.working().next().is_some() && self.with_room().next().is_none()
    }

    /// The links whose peers may hold the second copy of a write.
    ///
    /// The rule is the same as for gossip's messages: the placement may exclude this daemon's own node or zone.
    /// Gossip decides whether a daemon is current by looking only at the pairs of daemons that this rule allows. With
    /// any other second holder, gossip would not notice that both copies of a write are out of reach.
    fn holders(&self) -> impl Iterator<Item = &PeerLink> {
        let may_hold =
            |id: LinkId, link: &PeerLink| self.is_working(id, link) && self.situation.confirming.contains(id);
        self.links.iter().filter(move |(id, link)| may_hold(**id, link)).map(|(_, link)| link)
    }

    /// Whether a new write could be confirmed, which needs a holder that is neither full nor draining. A daemon without
    /// configured peers needs no second copy.
    pub(crate) fn can_confirm(&self) -> bool {
        !self.situation.has_peers || self.holders().any(|link| link.availability.can_confirm())
    }

    /// Whether the writes up to `position` have their second copy, or need none. `position` is a
    /// [`total_position`](super::change_stream::total_position).
    pub(crate) fn have_confirmed(&self, position: u64) -> bool {
        !self.situation.has_peers || self.holders().any(|link| link.outbound.confirmed_position() >= position)
    }

    /// Whether every working peer has sent all its entries once. Without a working peer, that holds only if none is
    /// configured. A daemon that starts waits for this before it counts its values as loaded.
    pub(crate) fn have_sent_their_entries(&self) -> bool {
        if self.working().next().is_none() {
            return !self.situation.has_peers;
        }
        self.working().all(|link| link.inbound.progress().is_some())
    }

    /// The clocks of the peers on the working links.
    ///
    /// `answering` is a link whose peer has just answered a comparison. That round trip has measured the peer's clock,
    /// which is included even if gossip has not yet reported the link as working.
    pub(crate) fn clocks(&self, answering: Option<LinkId>) -> impl Iterator<Item = PeerClock> {
        // A peer with two links must not have two votes.
        let answering = answering.filter(|id| !self.situation.standby.contains(*id));
        let is_included = move |id: LinkId, link: &PeerLink| answering == Some(id) || self.is_working(id, link);
        self.links.iter().filter(move |(id, link)| is_included(**id, link)).map(|(_, link)| link.clock)
    }

    /// The countdown that is on while entries are queued at any link of the mesh.
    pub(crate) fn backlog(&self, now: Millis) -> HopCountdown {
        self.working().map(|link| link.backlog(now)).max().unwrap_or(HopCountdown::OFF)
    }

    /// What each peer last said about a purge. None unless every configured peer is connected and has room.
    pub(crate) fn purge_agreements(&self) -> Option<Vec<PurgeAgreement>> {
        let agreements: Vec<PurgeAgreement> = self.with_room().filter_map(|link| link.purge).collect();
        let all_take_part = self.situation.has_all_peers && agreements.len() == self.situation.working.len();
        all_take_part.then_some(agreements)
    }

    /// Sends each peer the records that are due: Hello, comparison, acknowledgement and entries.
    ///
    /// Returns false if a lane was too full for a record. The engine then flushes again when a session has sent
    /// something.
    pub(crate) fn flush(
        &mut self,
        tenant: TenantId,
        outgoing: Outgoing<'_>,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> bool {
        let mut has_sent_all = true;
        // A daemon that starts loads everything from one peer, and asks the others afterwards for what it still lacks.
        let mut is_loading = self.working().any(PeerLink::is_loading);
        for (id, link) in &mut self.links {
            // Nothing can be sent until the peer has accepted this daemon's stream for the tenant.
            if !link.is_open() || !out.has_stream(*id, tenant) {
                continue;
            }
            let mut lanes = Lanes::new(out, *id, tenant);
            link.send_hello(outgoing, &mut lanes);
            if link.have_both_greeted() {
                // The first comparison on a link waits while another link is loading, or while an empty daemon could
                // not yet load from this peer. Later comparisons, such as that after a lost record, never wait.
                let is_first_comparison = !link.inbound.has_compared();
                let may_send_first = !is_loading && link.is_ready_for_first_comparison(outgoing.table);
                let must_wait = is_first_comparison && !may_send_first;
                if link.inbound.owes_comparison() && !must_wait {
                    let is_sent = link.send_comparison(outgoing, &mut lanes, now);
                    // This link now loads, so the remaining links of this loop must wait.
                    if is_sent && link.is_loading() {
                        is_loading = true;
                    }
                }
                link.send_ack(outgoing.status.progress.availability, &mut lanes);
                link.send_entries(outgoing, &mut lanes);
            }
            has_sent_all &= !lanes.is_blocked;
        }
        has_sent_all
    }
}
