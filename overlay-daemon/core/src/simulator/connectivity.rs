//! A subscription must stop saying that it is current when messages could be accepted where its daemon cannot hear of
//! them. This module works out from the real faults since when that has been so.
//!
//! Accepting a message takes two daemons: its origin, and a peer that confirms it. If five daemons are cut into three
//! and two, each side can accept messages, so each is a blind spot of the other. If one daemon is cut off alone, it is
//! no blind spot of the other four, since nobody can confirm its messages.

use std::collections::{BTreeMap, BTreeSet};

use super::daemon::{SimulatedDaemon, Stage};
use super::ground_truth::{CURRENT_MS, GroundTruth, RECOVERY_MS};
use super::network::{Host, Network};

/// Daemons that could accept a message without a certain other daemon hearing of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BlindSpot {
    /// It hears no other daemon at all, so it can't know which of them run.
    AllOthers,
    Pair {
        origin: Host,
        confirmer: Host,
    },
}

/// No path leads from one running daemon to another.
struct Unreachable {
    from: Host,
    to: Host,
}

/// The parts of the world that decide who hears whom.
pub(super) struct MeshView<'a> {
    pub(super) network: &'a Network,
    pub(super) daemons: &'a BTreeMap<Host, SimulatedDaemon>,
    /// The peers of each member of the mesh.
    pub(super) plan: &'a [BTreeSet<Host>],
    pub(super) newcomers: &'a BTreeSet<Host>,
    /// The Kubernetes node of each daemon that has one.
    pub(super) nodes: &'a [usize],
    pub(super) zones: &'a [usize],
    /// Whether anything is cut or paused.
    pub(super) has_faults: bool,
}

impl MeshView<'_> {
    /// The running daemons from which no path leads to this one.
    fn unheard_by(&self, host: Host) -> Vec<Host> {
        if !self.daemons.contains_key(&host) {
            return Vec::new();
        }
        let mut unheard: Vec<Host> = self.daemons.keys().copied().filter(|other| *other != host).collect();
        let mut to_visit = vec![host];
        while let Some(to) = to_visit.pop() {
            let (senders, others): (Vec<Host>, Vec<Host>) = unheard.iter().partition(|from| self.has_link(**from, to));
            to_visit.extend(senders);
            unheard = others;
        }
        unheard
    }

    /// Whether one running daemon can send directly to another.
    fn has_link(&self, from: Host, to: Host) -> bool {
        let are_peers = self.daemons[&from].is_linked_with(to) || self.daemons[&to].is_linked_with(from);
        let is_paused = self.network.is_paused(from) || self.network.is_paused(to);
        are_peers && self.network.reaches(from, to) && !is_paused
    }

    /// Whether a daemon lets a peer confirm its messages, even after it has met all its peers.
    fn may_confirm(&self, origin: Host, peer: Host) -> bool {
        // Two newcomers may do so only after an introduction. The applications' checkers judge what they accept.
        let are_newcomers = self.newcomers.contains(&origin) && self.newcomers.contains(&peer);
        let share_node = self.nodes.get(origin).is_some_and(|node| self.nodes.get(peer) == Some(node));
        let has_three_nodes = self.nodes.iter().any(|node| *node >= 2);
        let needs_other_node = share_node && has_three_nodes;
        let share_zone = self.zones.get(origin).is_some_and(|zone| self.zones.get(peer) == Some(zone));
        let needs_other_zone = share_zone && self.daemons.values().any(SimulatedDaemon::excludes_own_zone);
        !are_newcomers && !needs_other_node && !needs_other_zone
    }

    /// The blind spots of a daemon that does not hear the daemons `unheard`.
    fn blind_spots(&self, host: Host, unheard: &[Host]) -> Vec<BlindSpot> {
        let is_accepting = |other: &Host| unheard.contains(other) && self.daemons[other].stage == Stage::Running;
        let mut spots = Vec::new();
        for origin in unheard.iter().copied().filter(is_accepting) {
            for confirmer in self.daemons[&origin].peers().filter(is_accepting) {
                if self.may_confirm(origin, confirmer) {
                    spots.push(BlindSpot::Pair { origin, confirmer });
                }
            }
        }
        let hears_nobody = !unheard.is_empty() && unheard.len() + 1 == self.daemons.len();
        if hears_nobody && self.could_accept_without(host) {
            spots.push(BlindSpot::AllOthers);
        }
        spots
    }

    /// Whether the plan has two other members that could accept a message. In a mesh of two, it has not.
    fn could_accept_without(&self, host: Host) -> bool {
        let has_confirmer =
            |origin: Host| self.plan[origin].iter().any(|peer| *peer != host && self.may_confirm(origin, *peer));
        (0..self.plan.len()).any(|origin| origin != host && has_confirmer(origin))
    }

    /// The members that don't run.
    fn down(&self) -> BTreeSet<Host> {
        (0..self.plan.len()).filter(|host| !self.daemons.contains_key(host)).collect()
    }

    /// Whether at least two members don't run, and not all of those are newcomers.
    fn has_two_down(&self) -> bool {
        let down = self.down();
        down.len() >= 2 && !down.is_subset(self.newcomers)
    }

    /// The only member that is down, if the others run and nothing is cut or paused. At least two must be left, since a
    /// daemon that starts alone can't know what it lacks.
    fn only_absent_member(&self) -> Option<Host> {
        let absent = (0..self.plan.len()).find(|host| !self.daemons.contains_key(host))?;
        let others = (0..self.plan.len()).filter(|host| *host != absent);
        let runs_others = self.daemons.len() >= 2 && self.daemons.keys().copied().eq(others);
        let none_stops = self.daemons.values().all(|daemon| daemon.stage == Stage::Running);
        (runs_others && none_stops && !self.has_faults).then_some(absent)
    }

    /// Whether exactly the members run, and nothing is cut or paused.
    fn is_whole(&self) -> bool {
        let runs_members = self.daemons.keys().copied().eq(0..self.plan.len());
        let none_stops = self.daemons.values().all(|daemon| daemon.stage == Stage::Running);
        runs_members && none_stops && !self.has_faults
    }
}

/// One member is down, and nothing else is wrong.
#[derive(Clone, Copy)]
struct Absence {
    member: Host,
    /// Since when the mesh has been unchanged.
    since: u64,
}

/// Who hears whom, and since when.
#[derive(Default)]
pub(super) struct Connectivity {
    /// Since when the mesh has been whole and unchanged.
    whole_since: Option<u64>,
    absence: Option<Absence>,
    /// The peers of each member at the last change.
    plan: Vec<BTreeSet<Host>>,
    /// Whether they have changed since the mesh was last settled.
    is_scaling: bool,
    /// The blind spots of each daemon, and since when it has had each.
    blind_spots: Vec<BTreeMap<BlindSpot, u64>>,
    unreachable: Vec<Unreachable>,
    /// Whether the first start of the mesh is over.
    was_whole: bool,
    /// The members that don't run, after that start.
    down: BTreeSet<Host>,
    /// The last time at which each member was among those.
    down_at: BTreeMap<Host, u64>,
}

impl Connectivity {
    /// Takes a change of the daemons or of the network into account.
    pub(super) fn update(&mut self, mesh: &MeshView, truth: &mut GroundTruth) {
        let now = mesh.network.now;
        // The daemons that were apart before this change have been so until now.
        self.record_unreachable(now, truth);
        let unreachable_before = std::mem::take(&mut self.unreachable);
        let hosts = self.blind_spots.len().max(mesh.plan.len());
        let mut spots_before = std::mem::replace(&mut self.blind_spots, vec![BTreeMap::new(); hosts]);
        spots_before.resize(hosts, BTreeMap::new());
        for host in 0..hosts {
            let unheard = mesh.unheard_by(host);
            let unheard_before = unreachable_before.iter().filter(|pair| pair.to == host).map(|pair| pair.from);
            let regained: Vec<Host> =
                unheard_before.filter(|other| mesh.daemons.contains_key(other) && !unheard.contains(other)).collect();
            for spot in mesh.blind_spots(host, &unheard) {
                let own_since = spots_before[host].get(&spot).copied().unwrap_or(now);
                // A daemon that comes back within reach passes on what it has heard. It may have lost sight of the spot
                // later than this one did.
                let since_of_regained = regained.iter().filter_map(|other| spots_before[*other].get(&spot).copied());
                self.blind_spots[host].insert(spot, since_of_regained.fold(own_since, u64::max));
            }
            for from in unheard {
                self.unreachable.push(Unreachable { from, to: host });
            }
        }
        self.was_whole |= mesh.is_whole();
        if self.was_whole {
            self.down = mesh.down();
        }
        self.record_unreachable(now, truth);
        if mesh.has_faults || !self.unreachable.is_empty() {
            truth.disturbed_since.get_or_insert(now);
        }
        // Before the first message, the mesh is only starting.
        if mesh.has_two_down() && !truth.messages.is_empty() {
            truth.two_down_since.get_or_insert(now);
        }
        self.update_absence(mesh);
        self.whole_since = mesh.is_whole().then_some(now);
    }

    /// A member that goes missing while the mesh grows or shrinks may have peers that no other daemon has. That is a
    /// limit of the promise, so it does not count as an [`Absence`].
    fn update_absence(&mut self, mesh: &MeshView) {
        let now = mesh.network.now;
        let is_replanned = self.plan != mesh.plan && !mesh.daemons.is_empty();
        let was_scaling = self.is_scaling && !self.is_settled(now);
        self.is_scaling = is_replanned || was_scaling || !mesh.newcomers.is_empty();
        self.plan = mesh.plan.to_vec();
        let member = if self.is_scaling { None } else { mesh.only_absent_member() };
        self.absence = member.map(|member| Absence { member, since: now });
    }

    /// Whether one member is down, and nothing else is wrong.
    pub(super) fn lacks_only_one(&self) -> bool {
        self.absence.is_some()
    }

    /// Whether a client that knows these daemons must be current: for [`RECOVERY_MS`], nothing has been cut or paused,
    /// at most one member has been down, and no daemon has started or ended.
    pub(super) fn must_be_current(&self, addresses: &[Host], now: u64) -> bool {
        let Some(absence) = self.absence else { return self.is_settled(now) };
        absence.since + RECOVERY_MS <= now && addresses != [absence.member]
    }

    /// Tells the ground truth that time has passed without a change.
    pub(super) fn advance(&mut self, now: u64, truth: &mut GroundTruth) {
        self.record_unreachable(now, truth);
        if self.is_settled(now) {
            truth.handle_settled(now);
        } else if truth.disturbed_since.is_some() || truth.two_down_since.is_some() {
            truth.troubled_at = Some(now);
        }
    }

    fn record_unreachable(&mut self, now: u64, truth: &mut GroundTruth) {
        for pair in &self.unreachable {
            truth.last_unreachable_at.insert((pair.from, pair.to), now);
        }
        for host in &self.down {
            self.down_at.insert(*host, now);
        }
        let away = self.down_at.values().filter(|at| now <= **at + CURRENT_MS).count();
        if away >= 2 {
            truth.two_away_at = Some(now);
        }
    }

    /// Whether the mesh has been whole for so long that it must have recovered.
    pub(super) fn is_settled(&self, now: u64) -> bool {
        self.settles_at().is_some_and(|at| at <= now)
    }

    fn settles_at(&self) -> Option<u64> {
        self.whole_since.map(|since| since + RECOVERY_MS)
    }

    /// Since when a daemon has had its oldest blind spot.
    pub(super) fn blind_since(&self, daemon: Host) -> Option<u64> {
        self.blind_spots[daemon].values().copied().min()
    }

    /// The next time at which subscriptions must have noticed a blind spot, or must have recovered.
    pub(super) fn next_deadline(&self, now: u64) -> Option<u64> {
        let blind_since = (0..self.blind_spots.len()).filter_map(|daemon| self.blind_since(daemon));
        let deadlines = blind_since.map(|since| since + CURRENT_MS).chain(self.settles_at());
        deadlines.filter(|at| *at > now).min()
    }
}
