//! Who is out of reach, and what that means. An accepted message has two holders, its origin and a peer that confirmed
//! it. So a message can be hidden only while two peers of each other are both out of reach, and lost only if both ended.
//! Peers that share a node and say that they don't confirm each other are no such pair.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::identity::Incarnation;
use crate::record::{Contact, Name, Row, Stage};

/// Pairs of peers that are looked at, at most. With more, the mesh counts as split.
const MAX_PAIRS: usize = 65_536;

/// The name under which a row has a session with a daemon that is stopping, and is not in the peers file any more.
pub(in crate::gossip) const REMOVED: Name = Name(u64::MAX - 1);

/// The latest row of each origin that is not retired.
pub(super) type Rows = BTreeMap<Incarnation, Row>;

/// What the rows say, as seen from one origin.
#[derive(Debug, Default)]
pub(super) struct View {
    /// The origins from which a chain of live sessions leads here.
    pub(super) reachable: BTreeSet<Incarnation>,
    /// One of them has a peer that does not count.
    pub(super) has_older: bool,
    /// Two peers of each other are out of reach, and may be running.
    pub(super) is_split: bool,
    /// A peer of one of them has never been heard of.
    pub(super) has_stranger: bool,
    /// The origins that are out of reach and replaced, or no longer anybody's peer.
    pub(super) ended: BTreeSet<Incarnation>,
    /// The origins that are out of reach and not replaced, and may have been lost together with others on their node.
    pub(super) stranded: BTreeSet<Incarnation>,
    /// The origins for which a peer has not told everything that it confirmed, and still may.
    pub(super) awaited: BTreeSet<Incarnation>,
    /// Those that ended together with a peer, so that messages of both may be lost.
    pub(super) unreported: BTreeSet<Incarnation>,
    /// How many running origins within reach have a lower id.
    pub(super) rank: u64,
    /// Whether a peer that is stopping too needs this daemon to pass on its last word.
    pub(super) has_dependant: bool,
    /// Whether a peer runs, and is within reach only through others.
    pub(super) lacks_session: bool,
}

impl View {
    pub(super) fn new(rows: &Rows, own: Incarnation, is_retired: impl Fn(Incarnation) -> bool) -> Self {
        let reachable: BTreeSet<_> = distances(rows, [own]).into_keys().collect();
        let (near, far): (Vec<&Row>, Vec<&Row>) = rows.values().partition(|row| reachable.contains(&row.origin));
        let mut far_by_name: BTreeMap<Name, Vec<&Row>> = BTreeMap::new();
        far.iter().for_each(|row| far_by_name.entry(row.name).or_default().push(row));
        let (absent, are_peers) = absent_names(&near, &far_by_name);
        let strangers = absent.iter().filter(|name| !far_by_name.contains_key(name)).count();
        let running = || near.iter().filter(|row| row.stage == Stage::Running).map(|row| row.origin);
        let (missing, ended): (Vec<&Row>, Vec<&Row>) = far.iter().partition(|row| absent.contains(&row.name));
        let mut view = Self {
            has_older: near.iter().flat_map(|row| &row.peers).any(|(_, contact)| *contact == Contact::Older),
            is_split: are_peers || strangers > 1,
            has_stranger: strangers > 0,
            ended: ended.iter().map(|row| row.origin).collect(),
            stranded: missing.iter().filter(|row| row.excluded_node.is_some()).map(|row| row.origin).collect(),
            rank: running().filter(|origin| *origin < own).count() as u64,
            has_dependant: rows.get(&own).is_some_and(|row| has_dependant(rows, row, running())),
            lacks_session: rows.get(&own).is_some_and(|row| lacks_session(row, &near)),
            reachable,
            ..Self::default()
        };
        let named = rows.values().flat_map(|row| row.peers.iter().map(move |(name, _)| (row, name)));
        let mut pairs =
            named.flat_map(|(row, name)| far_by_name.get(name).into_iter().flatten().map(move |far| (row, *far)));
        pairs.by_ref().take(MAX_PAIRS).for_each(|(row, far)| view.add_pair(row, far));
        view.is_split |= pairs.next().is_some();
        let is_unknown = |origin| !rows.contains_key(&origin) && !is_retired(origin);
        for row in far.iter().filter(|row| row.stage != Stage::Done) {
            let unknown = row.peers.iter().filter(|peer| session(peer).is_some_and(is_unknown));
            unknown.for_each(|(name, _)| view.add_unknown_pair(row.origin, !absent.contains(name)));
        }
        view
    }

    /// `far` is out of reach, and `row` names it as a peer: either may have confirmed the other's messages.
    ///
    /// | The two | Result |
    /// | --- | --- |
    /// | one has said its last word, or has outlived the other | what they confirmed is in the counts |
    /// | both have ended without that | `unreported`: a gap is due |
    /// | `row` is within reach | `awaited`: it will report once it meets the successor |
    /// | neither is within reach, and one may be running | `awaited`, and the mesh is split |
    fn add_pair(&mut self, row: &Row, far: &Row) {
        let has_reported = |row: &Row, peer: &Row| row.stage == Stage::Done || self.has_outlived(row, peer);
        if row.origin == far.origin || !row.may_confirm(far) || has_reported(row, far) || has_reported(far, row) {
            return;
        }
        let both = [row.origin, far.origin];
        if both.iter().all(|origin| self.ended.contains(origin)) {
            self.unreported.extend(both);
        } else {
            self.awaited.extend(both);
            self.is_split |= !self.reachable.contains(&row.origin);
        }
    }

    /// `far` is out of reach, and had a session with a process whose row has never come. So that one has reported nothing.
    fn add_unknown_pair(&mut self, far: Incarnation, has_other_ended: bool) {
        if has_other_ended && self.ended.contains(&far) {
            self.unreported.insert(far);
        } else {
            self.awaited.insert(far);
            self.is_split = true;
        }
    }

    /// Whether a row was written after `peer` had ended: it has a session with the successor, and none with `peer`.
    fn has_outlived(&self, row: &Row, peer: &Row) -> bool {
        let names_another = |row: &Row, peer: &Row| {
            sessions(row, peer.name).next().is_some() && sessions(row, peer.name).all(|origin| origin != peer.origin)
        };
        // The other process may be a predecessor, and the row too old. It is not if that process still runs, or if `peer`
        // has had this origin's table, and so its row from their session. If both rows name other processes, they can't
        // both be too old, since two processes of one name never run at once.
        names_another(row, peer)
            && (sessions(row, peer.name).any(|origin| self.reachable.contains(&origin))
                || peer.peers.contains(&(row.name, Contact::Live(row.origin)))
                || names_another(peer, row))
    }
}

/// The processes of a name with which a row has a session.
fn sessions(row: &Row, name: Name) -> impl Iterator<Item = Incarnation> {
    row.peers.iter().filter(move |(own, _)| *own == name).filter_map(session)
}

fn session((_, contact): &(Name, Contact)) -> Option<Incarnation> {
    match contact {
        Contact::Open(origin) | Contact::Live(origin) => Some(*origin),
        Contact::None | Contact::Older => None,
    }
}

/// The peers of an origin whose session with it is live at both ends.
fn live_peers<'a>(rows: &'a Rows, row: &'a Row) -> impl Iterator<Item = &'a Row> {
    let peers = row.peers.iter().filter_map(|(_, contact)| match contact {
        Contact::Live(origin) => rows.get(origin),
        Contact::None | Contact::Older | Contact::Open(_) => None,
    });
    peers.filter(|peer| peer.peers.iter().any(|(_, contact)| *contact == Contact::Live(row.origin)))
}

/// How many sessions lie between each origin and the nearest of `starts`.
fn distances(rows: &Rows, starts: impl IntoIterator<Item = Incarnation>) -> BTreeMap<Incarnation, u32> {
    let mut found: BTreeMap<_, _> = starts.into_iter().map(|origin| (origin, 0)).collect();
    let mut next: VecDeque<_> = found.keys().filter_map(|origin| Some((rows.get(origin)?, 0))).collect();
    while let Some((row, distance)) = next.pop_front() {
        for peer in live_peers(rows, row) {
            found.entry(peer.origin).or_insert_with(|| {
                next.push_back((peer, distance + 1));
                distance + 1
            });
        }
    }
    found
}

fn lacks_session(own: &Row, near: &[&Row]) -> bool {
    let is_running = |name: &Name| near.iter().any(|row| row.name == *name && row.stage == Stage::Running);
    own.peers.iter().any(|(name, contact)| *contact == Contact::None && *name != own.name && is_running(name))
}

/// When many daemons stop at once, those farthest from a running one go first.
fn has_dependant(rows: &Rows, own: &Row, running: impl Iterator<Item = Incarnation>) -> bool {
    if own.stage == Stage::Running {
        return false;
    }
    let distances = distances(rows, running);
    live_peers(rows, own).any(|peer| distances.get(&peer.origin) > distances.get(&own.origin))
}

/// The origins within reach that are not being removed: they run, or are in the peers file of a member. If none runs,
/// that can't be told, and all count.
fn members(near: &[&Row]) -> BTreeSet<Incarnation> {
    let (mut next, mut stopping): (Vec<&Row>, Vec<&Row>) = near.iter().partition(|row| row.stage == Stage::Running);
    if next.is_empty() {
        next.append(&mut stopping);
    }
    let mut members = BTreeSet::new();
    while let Some(member) = next.pop() {
        members.insert(member.origin);
        next.extend(stopping.extract_if(.., |row| member.peers.iter().any(|(name, _)| *name == row.name)));
    }
    members
}

/// The names that belong to the mesh although no origin within reach has them, and whether two of them may confirm
/// each other. A process may have started under such a name without anybody here having heard of it.
fn absent_names(near: &[&Row], far: &BTreeMap<Name, Vec<&Row>>) -> (BTreeSet<Name>, bool) {
    let present: BTreeSet<Name> = near.iter().map(|row| row.name).collect();
    let absent_peers = |row: &Row| -> Vec<Name> {
        let counting = row.peers.iter().filter(|(_, contact)| *contact != Contact::Older);
        counting.map(|(name, _)| *name).filter(|name| *name != row.name && !present.contains(name)).collect()
    };
    let has_drained = |name: &Name| far.get(name).is_some_and(|rows| rows.iter().all(|row| row.stage == Stage::Done));
    let members = members(near);
    let mut next = Vec::new();
    for row in near {
        let mut peers = absent_peers(row);
        // A removed daemon has an outdated peers file, which still names those that were removed with it.
        peers.retain(|name| *name != REMOVED && (members.contains(&row.origin) || !has_drained(name)));
        next.extend(peers);
    }
    let mut absent = BTreeSet::new();
    let mut are_peers = false;
    while let Some(name) = next.pop() {
        if absent.insert(name) {
            for row in far.get(&name).into_iter().flatten() {
                let may_confirm = |rows: &Vec<&Row>| rows.iter().any(|other| row.may_confirm(other));
                let peers = absent_peers(row);
                are_peers |= peers.iter().any(|peer| far.get(peer).is_none_or(may_confirm));
                next.extend(peers);
            }
        }
    }
    (absent, are_peers)
}
