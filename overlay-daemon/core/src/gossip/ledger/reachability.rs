//! Counts show only the messages that a daemon has heard of. This module decides whether there may be others, from the
//! rows in which the origins name their peers.
//!
//! An accepted message has two holders: its origin, and a peer that confirmed it. Whoever reaches one of them hears of
//! it. So a message can be hidden only while two peers of each other are both out of reach.
//!
//! For example, take the ring A–B–C–D–E–A as A sees it. If only C is out of reach, nothing is hidden, because B or D
//! has whatever C has accepted. If D is out of reach too, C may be accepting messages that only D confirms. The mesh is
//! then *split*.
//!
//! If a new process of D comes within reach, the old one has ended, and the pair can accept nothing more. What it has
//! accepted is at best with C, which may never return. So a gap is due, and the mesh is no longer split.
//! That also holds if nobody has heard of C's process, since C may have started behind the cut.
//!
//! Two peers that share a node, and say that they don't confirm each other's messages, do not count as such a pair.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use foldhash::fast::RandomState;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Contact, Name, Row, Stage};

use super::rows::{
    REMOVED, Rows, UNMET, distances, has_live_contact, live_peers, names_another_process, process_of, processes_named,
};

/// The most pairs of peers that are examined. With more, the mesh counts as split.
const MAX_PAIRS: usize = 65_536;

/// Rows by the name of their daemon. A name has several rows if its daemon has restarted.
type RowsByName<'a> = BTreeMap<Name, Vec<&'a Row>>;

/// The names of the reachable origins. Every peer of every row is looked up in them.
type PresentNames = HashSet<Name, RandomState>;

/// What follows from the rows, as one daemon sees it.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// The origins to which a chain of live sessions leads.
    pub(super) reachable: BTreeSet<Incarnation>,
    /// Whether two daemons are out of reach that may be running, and may be peers of each other.
    pub(super) is_split: bool,
    /// Whether the mesh has a daemon whose row has never come.
    pub(super) has_unknown_daemon: bool,
    /// The unreachable origins whose name another process has taken, or that are nobody's peer any more.
    pub(super) ended: BTreeSet<Incarnation>,
    /// Those of them whose name a reachable process has.
    replaced: BTreeSet<Incarnation>,
    /// The unreachable origins that have not ended. They may be dead or only cut off.
    pub(super) missing: BTreeSet<Incarnation>,
    /// The origins of which a peer may still report confirmed messages.
    pub(super) report_pending: BTreeSet<Incarnation>,
    /// The origins that have ended while a peer was out of reach too, so that messages which only those two had may be
    /// lost. Their retirement comes with a gap.
    pub(super) gap_due: BTreeSet<Incarnation>,
    /// Those of them that are only named in the row of a missing origin. They may have no count yet.
    pub(super) only_named: BTreeSet<Incarnation>,
    /// The ended origins that can't have met an unheard process. Daemons that go missing or are added later don't change that.
    accounted_for: BTreeSet<Incarnation>,
    /// This daemon's turn to retire an origin. `Membership` sets it, from the rows with their zones.
    pub(super) rank: u64,
    /// Whether this daemon is stopping, but must stay to forward the last row of a peer that is stopping too.
    pub(super) has_dependant: bool,
    /// If this daemon is stopping, its peers that are running or are fewer hops away from a running daemon.
    pub(super) closer_peers: BTreeSet<Incarnation>,
    /// Whether a peer is running, but is reachable only through other daemons.
    pub(super) lacks_session: bool,
}

impl Reachability {
    /// `previous` is what followed from the rows before they changed.
    pub(super) fn new(
        rows: &Rows,
        own: Incarnation,
        is_retired: impl Fn(Incarnation) -> bool,
        previous: &Self,
    ) -> Self {
        let reachable: BTreeSet<Incarnation> = distances(rows, &[own]).into_keys().collect();
        let (reachable_rows, unreachable_rows): (Vec<&Row>, Vec<&Row>) =
            rows.values().partition(|row| reachable.contains(&row.origin));
        let running_rows = reachable_rows.iter().filter(|row| row.stage == Stage::Running);
        let running: Vec<Incarnation> = running_rows.map(|row| row.origin).collect();

        let mut unreachable = RowsByName::new();
        for row in &unreachable_rows {
            unreachable.entry(row.name).or_default().push(row);
        }
        let present: PresentNames = reachable_rows.iter().map(|row| row.name).collect();
        let absent = AbsentNames::find(&reachable_rows, &present, &unreachable);
        let has_unknown_daemon = absent.names.iter().any(|name| !unreachable.contains_key(name));
        // A daemon without a row may be a peer of any other absent one, whose row may be from before the mesh grew.
        let may_have_unknown_pair = has_unknown_daemon && absent.names.len() > 1;

        let own_row = rows.get(&own);
        let mut result = Self {
            reachable,
            is_split: absent.has_confirming_pair || may_have_unknown_pair,
            has_unknown_daemon,
            has_dependant: own_row.is_some_and(|row| has_dependant(rows, row, &running)),
            closer_peers: own_row.map(|row| closer_peers(rows, row, &running)).unwrap_or_default(),
            lacks_session: own_row.is_some_and(|row| lacks_session(row, &reachable_rows)),
            ..Self::default()
        };
        for row in &unreachable_rows {
            if absent.names.contains(&row.name) {
                result.missing.insert(row.origin);
            } else {
                result.ended.insert(row.origin);
            }
            if present.contains(&row.name) {
                result.replaced.insert(row.origin);
            }
        }
        result.judge_pairs(rows, &unreachable);
        for row in &reachable_rows {
            result.judge_unmet_peers(row, rows);
        }
        let is_unknown = |origin| !rows.contains_key(&origin) && !is_retired(origin);
        for row in &unreachable_rows {
            result.judge_unknown_peers(row, &present, &absent.names, is_unknown);
            result.judge_unheard_peers(row, &absent.names, &unreachable, previous);
        }
        result
    }

    /// Whether there may be accepted messages that no reachable daemon has heard of, and no gap stands for them yet.
    pub(super) fn may_hide_messages(&self) -> bool {
        self.is_split || !self.gap_due.is_empty()
    }

    /// Judges every pair of peers of which at least one is unreachable.
    fn judge_pairs(&mut self, rows: &Rows, unreachable: &RowsByName<'_>) {
        let mut pairs = 0;
        for row in rows.values() {
            let unreachable_peers = row.peers.iter().filter_map(|(name, _)| unreachable.get(name)).flatten();
            for peer in unreachable_peers {
                if pairs == MAX_PAIRS {
                    self.is_split = true;
                    return;
                }
                pairs += 1;
                self.judge_pair(row, peer);
            }
        }
    }

    /// Judges two origins that may have confirmed each other's messages. `peer` is unreachable, and `row` names it.
    ///
    /// | The two origins | Result |
    /// | --- | --- |
    /// | One has drained, or has outlived the other | The counts include everything that they confirmed |
    /// | `row` is reachable | `report_pending`: it will report once it meets the successor of `peer` |
    /// | One is replaced, or both have ended | `gap_due`: they can accept nothing more |
    /// | Both may be running | `report_pending`, and the mesh is split |
    ///
    /// It is not enough that one is nobody's peer any more, since the last row of the other may be too old to name it.
    fn judge_pair(&mut self, row: &Row, peer: &Row) {
        if row.origin == peer.origin || !row.may_confirm(peer) {
            return;
        }
        if self.has_reported(row, peer) || self.has_reported(peer, row) {
            return;
        }
        let both = [row.origin, peer.origin];
        let is_one_replaced = both.iter().any(|origin| self.replaced.contains(origin));
        let have_both_ended = both.iter().all(|origin| self.ended.contains(origin));
        if self.reachable.contains(&row.origin) {
            self.report_pending.extend(both);
        } else if is_one_replaced || have_both_ended {
            self.gap_due.extend(both.iter().filter(|origin| self.ended.contains(origin)));
        } else {
            self.report_pending.extend(both);
            self.is_split = true;
        }
    }

    /// Judges the sessions of a reachable origin with newcomers that are out of reach. Its row does not name them, so they
    /// seem to be nobody's peers, although they may be confirming its messages. A retirement would remove their rows,
    /// which alone show the pair if that origin goes out of reach too.
    fn judge_unmet_peers(&mut self, row: &Row, rows: &Rows) {
        for peer in processes_named(row, UNMET).filter_map(|origin| rows.get(&origin)) {
            if !self.reachable.contains(&peer.origin) {
                self.judge_pair(row, peer);
            }
        }
    }

    /// Judges the sessions of an unreachable origin with processes whose rows have never come. Such a process has
    /// reported nothing. So either a gap is due or the mesh is split, by the rules of [`Self::judge_pair`].
    fn judge_unknown_peers(
        &mut self,
        row: &Row,
        present: &PresentNames,
        absent: &BTreeSet<Name>,
        is_unknown: impl Fn(Incarnation) -> bool,
    ) {
        if row.stage == Stage::Done {
            return;
        }
        for (name, contact) in &row.peers {
            let Some(peer) = process_of(*contact).filter(|peer| is_unknown(*peer)) else { continue };
            let has_ended = self.ended.contains(&row.origin);
            let is_one_replaced = self.replaced.contains(&row.origin) || present.contains(name);
            let have_both_ended = has_ended && !absent.contains(name);
            if !is_one_replaced && !have_both_ended {
                self.report_pending.insert(row.origin);
                self.is_split = true;
                continue;
            }
            // The retirement of either ends this finding, so each must come with the gap.
            self.gap_due.insert(peer);
            if has_ended {
                self.gap_due.insert(row.origin);
            } else {
                self.only_named.insert(peer);
            }
        }
    }

    /// Judges an origin that has ended without a drain. After its last known row, it may have met a process of which
    /// nothing has been heard, such as a newcomer that started behind a cut. A gap is due unless that is ruled out.
    fn judge_unheard_peers(
        &mut self,
        row: &Row,
        absent: &BTreeSet<Name>,
        unreachable: &RowsByName<'_>,
        previous: &Self,
    ) {
        if !self.ended.contains(&row.origin) || row.stage == Stage::Done {
            return;
        }
        // A newcomer that no daemon within reach has met can only have met one that is missing now. This origin has no
        // successor yet, so only a split leaves that open.
        if absent.contains(&UNMET) && !self.replaced.contains(&row.origin) {
            if !self.is_split {
                self.accounted_for.insert(row.origin);
            }
            return;
        }
        let may_be_unheard = |&(name, contact): &(Name, Contact)| {
            if name == UNMET {
                // The row does not say which newcomer it means, so the name of none can rule this out.
                return contact == Contact::None;
            }
            absent.contains(&name) && may_confirm_each_other(row, name, unreachable)
        };
        // The row may be from before the mesh grew, and so lack the name of the unknown daemon.
        let may_have_met = self.has_unknown_daemon || row.peers.iter().any(may_be_unheard);
        if may_have_met && !previous.accounted_for.contains(&row.origin) {
            self.gap_due.insert(row.origin);
        } else {
            self.accounted_for.insert(row.origin);
        }
    }

    /// Whether the author of `row` has announced everything that it and `peer` have confirmed to each other.
    fn has_reported(&self, row: &Row, peer: &Row) -> bool {
        row.stage == Stage::Done || self.has_outlived(row, peer)
    }

    /// Whether `row` was written after `peer` had ended.
    fn has_outlived(&self, row: &Row, peer: &Row) -> bool {
        if !names_another_process(row, peer) {
            return false;
        }
        // The other process is either the successor of `peer`, or its predecessor in a row that is too old. Each of the
        // following rules out the predecessor.
        let other_is_running = processes_named(row, peer.name).any(|origin| self.reachable.contains(&origin));
        // `peer` has had the whole table of this origin, and with it a row from the time of their session.
        let peer_has_synced = peer.peers.contains(&(row.name, Contact::Live(row.origin)));
        // Two processes of one name never run at once, so the two rows can't both be too old.
        let both_name_others = names_another_process(peer, row);
        other_is_running || peer_has_synced || both_name_others
    }
}

fn lacks_session(own: &Row, reachable: &[&Row]) -> bool {
    let is_running = |name: Name| reachable.iter().any(|row| row.name == name && row.stage == Stage::Running);
    own.peers.iter().any(|&(name, contact)| contact == Contact::None && name != own.name && is_running(name))
}

/// When many daemons stop at once, those farthest from a running one must go first, or their last rows would reach
/// nobody. So a daemon waits for every peer that is farther away than itself.
fn has_dependant(rows: &Rows, own: &Row, running: &[Incarnation]) -> bool {
    if own.stage == Stage::Running {
        return false;
    }
    let distances = distances(rows, running);
    live_peers(rows, own).any(|peer| distances.get(&peer.origin) > distances.get(&own.origin))
}

/// The peers that outlast a stopping daemon, by the rule of [`has_dependant`].
fn closer_peers(rows: &Rows, own: &Row, running: &[Incarnation]) -> BTreeSet<Incarnation> {
    if own.stage == Stage::Running {
        return BTreeSet::new();
    }
    let distances = distances(rows, running);
    let distance = |origin| distances.get(&origin).copied().unwrap_or(u32::MAX);
    live_peers(rows, own).map(|peer| peer.origin).filter(|peer| distance(*peer) < distance(own.origin)).collect()
}

/// The reachable origins that are being removed from the mesh. An origin stays if it is running, or is in the peers file
/// of one that stays. If none is running, there is no way to tell, and all stay.
fn being_removed(reachable: &[&Row]) -> BTreeSet<Incarnation> {
    let (mut to_visit, mut stopping): (Vec<&Row>, Vec<&Row>) =
        reachable.iter().partition(|row| row.stage == Stage::Running);
    if to_visit.is_empty() {
        to_visit.append(&mut stopping);
    }
    while let Some(member) = to_visit.pop() {
        let is_its_peer = |row: &Row| member.peers.iter().any(|(name, _)| *name == row.name);
        for peer in stopping.extract_if(.., |row| is_its_peer(row)) {
            to_visit.push(peer);
        }
    }
    stopping.iter().map(|row| row.origin).collect()
}

/// The names that belong to the mesh, although no reachable origin has them. A process may be running under such a name
/// without anybody here having heard of it.
#[derive(Debug, Default)]
struct AbsentNames {
    names: BTreeSet<Name>,
    /// Whether two of them may confirm each other's messages.
    has_confirming_pair: bool,
}

impl AbsentNames {
    /// Begins with the absent peers of the reachable origins, and follows the last known rows of those peers.
    fn find(reachable: &[&Row], present: &PresentNames, unreachable: &RowsByName<'_>) -> Self {
        let removed = being_removed(reachable);
        let mut to_visit = Vec::new();
        for row in reachable {
            for name in absent_peers(row, present) {
                // A removed daemon has an outdated peers file, which still names those that were removed with it.
                let is_removed_too = removed.contains(&row.origin) && has_drained(name, unreachable);
                if name != REMOVED && !is_removed_too {
                    to_visit.push(name);
                }
            }
        }
        // An unmet newcomer has no row to follow, and the unreachable origins may all be running behind it. So the
        // search also begins at each of their peers.
        if to_visit.contains(&UNMET) {
            let undrained = unreachable.values().flatten().filter(|row| row.stage != Stage::Done);
            let their_peers = undrained.flat_map(|row| absent_peers(row, present));
            to_visit.extend(their_peers.filter(|name| *name != REMOVED));
        }

        let mut absent = Self::default();
        while let Some(name) = to_visit.pop() {
            if absent.names.contains(&name) {
                continue;
            }
            absent.names.insert(name);
            for row in unreachable.get(&name).into_iter().flatten() {
                // A removed peer counts here, since it may still be confirming messages behind the cut.
                for peer in absent_peers(row, present) {
                    absent.has_confirming_pair |= may_confirm_each_other(row, peer, unreachable);
                    to_visit.push(peer);
                }
            }
        }
        absent
    }
}

/// The peers of a row whose names are not `present`.
fn absent_peers(row: &Row, present: &PresentNames) -> impl Iterator<Item = Name> {
    let names = row.peers.iter().map(|(name, _)| *name);
    names.filter(|name| *name != row.name && !present.contains(name))
}

/// Whether every known process of this name has published its last row.
fn has_drained(name: Name, unreachable: &RowsByName<'_>) -> bool {
    unreachable.get(&name).is_some_and(|rows| rows.iter().all(|row| row.stage == Stage::Done))
}

/// Whether an origin and its absent peer may confirm each other's messages. Without a row of the peer, they may.
fn may_confirm_each_other(row: &Row, peer: Name, unreachable: &RowsByName<'_>) -> bool {
    let Some(peer_rows) = unreachable.get(&peer) else { return true };
    let is_latest = |row: &Row| !has_drained_for_successor(row, unreachable);
    is_latest(row) && peer_rows.iter().any(|peer_row| row.may_confirm(peer_row) && is_latest(peer_row))
}

/// Whether an origin has drained, and the row of its successor is known too. Only that row says where the daemon runs,
/// and what it excludes. A peer that had synced with the first and now names the second proves their order.
fn has_drained_for_successor(row: &Row, unreachable: &RowsByName<'_>) -> bool {
    let rows_of = |name: Name| unreachable.get(&name).into_iter().flatten();
    let has_row = |origin: Incarnation| rows_of(row.name).any(|namesake| namesake.origin == origin);
    let is_witness = |peer: &&Row| {
        has_live_contact(row, peer.origin)
            && names_another_process(peer, row)
            && processes_named(peer, row.name).any(has_row)
    };
    row.stage == Stage::Done && row.peers.iter().flat_map(|(name, _)| rows_of(*name)).any(is_witness)
}
