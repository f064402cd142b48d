//! Builds the [`MeshView`] from rows, infos and this daemon's own measurements.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::config::{Peer, PeerIndex};
use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Contact, MemberInfo, Name, Row, Stage};
use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;

use super::link_monitor::LinkMonitor;
use super::{Members, newest_session};
use crate::daemon::peers::peering::Peering;
use crate::daemon::state::context::Context;
use crate::gossip::{Overview, REMOVED, UNMET};
use crate::members::{LinkProblem, LinkState, Member, MemberLink, MemberName, MemberStatus, MeshView, OwnLink};

const FORMAT: u32 = 1;

impl Members {
    pub(in crate::daemon) fn view(&self, cx: &Context, peering: &Peering, now: Millis) -> MeshView {
        let own = self.own_info(cx, peering, now);
        let mut links: Vec<_> =
            cx.peers.iter().map(|(index, peer)| self.own_link(cx, peering, index, peer, now)).collect();
        let mut names = self.directory.names();
        for name in links.iter().map(|link| &link.name).chain([&own.name]) {
            names.insert(name.as_str().into(), name);
        }
        let graph = Graph::new(cx.gossip.overview(), names);

        let mut members = Vec::new();
        for row in graph.reachable.values() {
            let info = if row.origin == own.author { Some(&own) } else { self.directory.get(row.origin) };
            members.push(Member {
                status: if row.stage == Stage::Running { MemberStatus::Alive } else { MemberStatus::Leaving },
                zone: info.and_then(|info| info.zone.clone()),
                lagging: info.map(|_| self.lagged_at.contains_key(&row.origin)),
                throttling: info.map(|info| info.is_throttling),
                duplicate: self.duplicates.contains(row.name),
                ..graph.member(row, info)
            });
        }
        for absent in graph.absent_members(cx.gossip.overview()) {
            let zone = absent.incarnation.and_then(|process| self.directory.get(process)?.zone.clone());
            members.push(Member { zone, ..absent });
        }
        members.sort_by(|left, right| left.name.cmp(&right.name));

        // After a silence, a session answers again before both ends rely on it.
        let itself = members.iter().filter(|member| member.incarnation == Some(own.author));
        for shown in itself.flat_map(|member| &member.peers) {
            if let Some(link) = links.iter_mut().find(|link| Some(&link.name) == shown.peer.name.as_ref()) {
                link.state = link.state.min(shown.state);
            }
        }
        MeshView {
            format: FORMAT,
            daemon: own.name,
            burst_frames: cx.config.gossip.burst_frames,
            excludes_own_zone: cx.gossip.exclusions().own_zone,
            members,
            links,
        }
    }

    fn own_link(&self, cx: &Context, peering: &Peering, index: PeerIndex, peer: &Peer, now: Millis) -> OwnLink {
        let monitor = self.monitors.get(&index);
        let down = OwnLink {
            name: peering.names.of(index, peer).to_owned(),
            state: LinkState::Down,
            transport: Transport::label_of(Some(peer.transport)).to_owned(),
            round_trip_ms: None,
            traffic: None,
            missed_pings: monitor.map_or(0, |monitor| monitor.missed_pings(now)),
            error: peering.health.problem(index).map(ToString::to_string),
        };
        let Some((id, state, session)) = newest_session(cx, index) else { return down };
        let is_up = cx.is_exchanging(id, state) && !cx.gossip.overview().is_silent(session.link);
        let monitor = monitor.filter(|monitor| monitor.session() == id);
        OwnLink {
            state: if is_up { LinkState::Up } else { LinkState::Silent },
            transport: Transport::label_of(state.transport).to_owned(),
            round_trip_ms: monitor.and_then(LinkMonitor::round_trip_ms).filter(|_| is_up),
            traffic: monitor.and_then(LinkMonitor::traffic),
            ..down
        }
    }
}

struct Graph<'a> {
    /// The row of each reachable daemon, with its peers of all tenants.
    reachable: BTreeMap<Incarnation, Row>,
    names: BTreeMap<Name, &'a str>,
}

impl<'a> Graph<'a> {
    fn new(gossip: Overview<'_>, names: BTreeMap<Name, &'a str>) -> Self {
        let mut reachable = BTreeMap::<Incarnation, Row>::new();
        for row in gossip.reachable_rows() {
            reachable.entry(row.origin).and_modify(|all| all.peers.extend(&row.peers)).or_insert_with(|| row.clone());
        }
        Self { reachable, names }
    }

    /// One member for each name that no reachable daemon has.
    fn absent_members(&self, gossip: Overview<'_>) -> impl Iterator<Item = Member> {
        let mut absent = BTreeMap::new();
        for row in gossip.missing_rows() {
            let status = if row.stage == Stage::Done { MemberStatus::Left } else { MemberStatus::Unreachable };
            absent.insert(row.name, Member { status, ..self.member(row, None) });
        }
        let present: BTreeSet<Name> = self.reachable.values().map(|row| row.name).collect();
        let peers = self.reachable.values().flat_map(|row| self.peers(row));
        for (name, _) in peers.filter(|(name, _)| !present.contains(name)) {
            let status = MemberStatus::Unreachable;
            absent.entry(name).or_insert_with(|| Member { name: self.name(name), status, ..Member::default() });
        }
        // A daemon may be missing in one tenant, and reachable in another.
        absent.retain(|name, _| !present.contains(name));
        absent.into_values()
    }

    /// A member with its links, and nothing about its own state.
    fn member(&self, row: &Row, info: Option<&MemberInfo>) -> Member {
        // Of several sessions with one name, the best counts.
        let mut states = BTreeMap::new();
        for (name, contact) in self.peers(row) {
            let best = states.entry(self.name(name)).or_insert(LinkState::Down);
            *best = self.link_state(row, contact).max(*best);
        }
        let mut peers = Vec::new();
        for (peer, state) in states {
            let problems = info.map(|info| problems(info, &peer));
            peers.push(MemberLink { peer, state, problems });
        }
        Member { name: self.name(row.name), incarnation: Some(row.origin), peers, ..Member::default() }
    }

    /// The peers in a row. A placeholder is replaced with the name of its process, or else left out.
    fn peers(&self, row: &Row) -> impl Iterator<Item = (Name, Contact)> {
        row.peers.iter().filter_map(|&(name, contact)| match contact {
            _ if name != UNMET && name != REMOVED => Some((name, contact)),
            Contact::Live(peer) | Contact::Open(peer) => Some((self.reachable.get(&peer)?.name, contact)),
            Contact::None => None,
        })
    }

    fn link_state(&self, row: &Row, contact: Contact) -> LinkState {
        let agrees = |peer: &Row| peer.peers.iter().any(|(_, contact)| *contact == Contact::Live(row.origin));
        match contact {
            _ if !self.reachable.contains_key(&row.origin) => LinkState::Unknown,
            Contact::None => LinkState::Down,
            Contact::Live(peer) if self.reachable.get(&peer).is_some_and(agrees) => LinkState::Up,
            Contact::Live(_) | Contact::Open(_) => LinkState::Silent,
        }
    }

    fn name(&self, name: Name) -> MemberName {
        MemberName { name: self.names.get(&name).map(|text| (*text).to_owned()), id: format!("{:016x}", name.0) }
    }
}

fn problems(info: &MemberInfo, peer: &MemberName) -> Vec<LinkProblem> {
    let told = info.peers.iter().find(|told| Some(&told.name) == peer.name.as_ref());
    LinkProblem::from_bits(told.map_or(0, |told| told.problems))
}
