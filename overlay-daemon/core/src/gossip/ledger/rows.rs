//! Reads the sessions in rows, and follows them from one origin to the next.

use std::collections::{BTreeMap, HashMap, VecDeque};

use foldhash::fast::RandomState;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Contact, Name, Row};

/// The name that a row gives to every newcomer that the mesh has not met. No daemon has this name.
pub(crate) const UNMET: Name = Name(u64::MAX);
/// The name that a row gives to a peer that is stopping and is no longer in the peers file. No daemon has this name.
pub(crate) const REMOVED: Name = Name(u64::MAX - 1);

/// The latest row of each origin that is not retired.
pub(super) type Rows = BTreeMap<Incarnation, Row>;

/// The process with which there is a session. None without a session.
pub(super) fn process_of(contact: Contact) -> Option<Incarnation> {
    match contact {
        Contact::Open(origin) | Contact::Live(origin) => Some(origin),
        Contact::None => None,
    }
}

/// The processes of this name with which `row` has a session.
pub(super) fn processes_named(row: &Row, name: Name) -> impl Iterator<Item = Incarnation> {
    row.peers.iter().filter(move |(peer, _)| *peer == name).filter_map(|(_, contact)| process_of(*contact))
}

/// Whether `row` has a session with a process that has the name of `peer`, but none with `peer` itself.
pub(super) fn names_another_process(row: &Row, peer: &Row) -> bool {
    let has_session = processes_named(row, peer.name).next().is_some();
    has_session && processes_named(row, peer.name).all(|origin| origin != peer.origin)
}

/// The peers with which an origin has a live session, by its own row.
pub(super) fn live_contacts(row: &Row) -> impl Iterator<Item = Incarnation> {
    row.peers.iter().filter_map(|(_, contact)| match contact {
        Contact::Live(origin) => Some(*origin),
        Contact::None | Contact::Open(_) => None,
    })
}

pub(super) fn has_live_contact(row: &Row, peer: Incarnation) -> bool {
    live_contacts(row).any(|contact| contact == peer)
}

/// The peers of an origin whose session with it is live at both ends.
pub(super) fn live_peers<'a>(rows: &'a Rows, row: &'a Row) -> impl Iterator<Item = &'a Row> {
    let live_here = live_contacts(row).filter_map(|origin| rows.get(&origin));
    live_here.filter(|peer| has_live_contact(peer, row.origin))
}

/// The hops from the nearest of `starts` to each origin that can be reached, by a breadth-first search.
pub(super) fn distances(rows: &Rows, starts: &[Incarnation]) -> BTreeMap<Incarnation, u32> {
    // Most sessions lead to a visited origin, and then cost only one lookup in this table.
    let mut unvisited: HashMap<Incarnation, &Row, RandomState> = rows.values().map(|row| (row.origin, row)).collect();
    let mut distances = Vec::with_capacity(rows.len());
    let mut queue = VecDeque::new();
    for &origin in starts {
        distances.push((origin, 0));
        if let Some(row) = unvisited.remove(&origin) {
            queue.push_back((row, 0));
        }
    }
    while let Some((row, distance)) = queue.pop_front() {
        for origin in live_contacts(row) {
            let Some(&peer) = unvisited.get(&origin) else { continue };
            if has_live_contact(peer, row.origin) {
                unvisited.remove(&origin);
                distances.push((origin, distance + 1));
                queue.push_back((peer, distance + 1));
            }
        }
    }
    distances.into_iter().collect()
}
