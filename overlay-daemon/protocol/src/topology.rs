//! Which daemons of a mesh are peers.
//!
//! The daemons discover nothing (I-1): the operator, and `overlay-operator local`, plan who has a
//! session with whom, as a pure function of the number of members. The plan is a random regular
//! graph, built by adding one member after another (the pegging algorithm of Gao and Wormald, 2008):
//! few peers for each member, few hops between any two, and no small set of failures that cuts
//! the mesh in two.

use std::collections::BTreeSet;

use crate::backoff::Jitter;

/// The most daemons of a mesh that the operator runs. [`plan`] itself has no limit.
pub const MAX_MEMBERS: u32 = 1_000;
/// The first members rank all connections, as released versions do: an upgrade must not rewire a mesh. That takes
/// quadratic time, so later members draw theirs.
const RANKED_MEMBERS: u32 = 100;

/// The peers of each member, by ordinal.
///
/// Up to `fanout + 1` members, everyone is everyone's peer. Each further member takes
/// `fanout / 2` connections of others apart, no two of the same member, and stands between their
/// ends. So every member has `fanout` peers, and one that joins or leaves last changes
/// `fanout * 3 / 2` connections. An odd `fanout` counts as the even number below it, at least 2.
///
/// ```
/// let peers = overlay_protocol::topology::plan(32, 6);
/// assert!(peers.iter().all(|of_one| of_one.len() == 6));
/// ```
#[must_use]
pub fn plan(members: u32, fanout: u32) -> Vec<BTreeSet<u32>> {
    let fanout = degree(members, fanout);
    let mut peers: Vec<BTreeSet<u32>> =
        (0..members.min(fanout + 1)).map(|own| (0..members.min(fanout + 1)).filter(|n| *n != own).collect()).collect();
    for new in fanout + 1..members {
        let edges = if new < RANKED_MEMBERS { ranked_edges(new, &peers) } else { Vec::new() };
        let mut edges = edges.into_iter();
        let mut random = Jitter::new(new.into());
        let mut own = BTreeSet::new();
        // A member outside `own` has more peers than `own` has members, so there is always another edge to take.
        while own.len() < fanout as usize
            && let Some((a, b)) = edges.next().or_else(|| random_edge(&peers, &mut random))
        {
            if !own.contains(&a) && !own.contains(&b) {
                own.extend([a, b]);
                for (end, other) in [(a, b), (b, a)] {
                    if let Some(of_end) = peers.get_mut(end as usize) {
                        of_end.remove(&other);
                        of_end.insert(new);
                    }
                }
            }
        }
        peers.push(own);
    }
    peers
}

/// The peers of each member of a growing mesh. The ordinals from `first_newcomer` up are newcomers, which may not run yet.
///
/// The final [`plan`] puts newcomers between earlier members, and may leave some of those connected only through
/// newcomers. So the connections of the smaller mesh are kept too, and a member has up to twice as many peers as usual.
#[must_use]
pub fn plan_with_newcomers(members: u32, fanout: u32, first_newcomer: Option<u32>) -> Vec<BTreeSet<u32>> {
    let mut peers = plan(members, fanout);
    let Some(first_newcomer) = first_newcomer else { return peers };
    let earlier_plan = plan(first_newcomer.min(members), fanout);
    for (of_member, earlier_peers) in peers.iter_mut().zip(earlier_plan) {
        of_member.extend(earlier_peers);
    }
    peers
}

/// How many peers each member has in the [`plan`].
#[must_use]
pub fn degree(members: u32, fanout: u32) -> u32 {
    (fanout - fanout % 2).max(2).min(members.saturating_sub(1))
}

/// All connections, in the order in which `new` tries them.
fn ranked_edges(new: u32, peers: &[BTreeSet<u32>]) -> Vec<(u32, u32)> {
    let mut edges: Vec<_> = (0..).zip(peers).flat_map(|(a, of_a)| of_a.range(a + 1..).map(move |b| (a, *b))).collect();
    edges.sort_by_cached_key(|(a, b)| order(new, *a, *b));
    edges
}

/// One of the connections. All are equally likely, since all members have as many.
fn random_edge(peers: &[BTreeSet<u32>], random: &mut Jitter) -> Option<(u32, u32)> {
    let a = u32::try_from(random.below(peers.len() as u64)).ok()?;
    let of_a = peers.get(a as usize)?;
    let b = of_a.iter().nth(usize::try_from(random.below(of_a.len() as u64)).ok()?)?;
    Some((a, *b))
}

/// Where the connection between `a` and `b` stands among those that `new` may take apart: an order
/// that is random, and always the same.
fn order(new: u32, a: u32, b: u32) -> u64 {
    let seed = u64::from(new) << 42 ^ u64::from(a) << 21 ^ u64::from(b);
    Jitter::new(seed).below(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MOST: u32 = 100;

    /// The farthest that any two members are apart, in hops; none if some can't reach each other.
    fn diameter(peers: &[BTreeSet<u32>]) -> Option<u32> {
        (0..peers.len()).map(|start| farthest(peers, start)).max().flatten()
    }

    fn farthest(peers: &[BTreeSet<u32>], start: usize) -> Option<u32> {
        let mut hops = vec![None; peers.len()];
        hops[start] = Some(0);
        let mut next = VecDeque::from([start]);
        while let Some(at) = next.pop_front() {
            for peer in peers[at].iter().map(|n| *n as usize) {
                if hops[peer].is_none() {
                    hops[peer] = hops[at].map(|hops| hops + 1);
                    next.push_back(peer);
                }
            }
        }
        hops.into_iter().try_fold(0, |most, hops| hops.map(|hops| most.max(hops)))
    }

    /// How many paths there are from `from` to `to` that share no member, counted up to `most`: by
    /// Menger's theorem as many members must fail to cut them from each other.
    fn disjoint_paths(peers: &[BTreeSet<u32>], (from, to): (usize, usize), most: usize) -> usize {
        // Each member is an entry (2n) and an exit (2n + 1), with one path's room between them.
        let count = peers.len();
        let mut used: BTreeSet<(usize, usize)> = BTreeSet::new();
        let arcs = |at: usize| -> Vec<usize> {
            let member = at / 2;
            let is_exit = at % 2 == 1;
            let forward = if is_exit { peers[member].iter().map(|n| 2 * *n as usize).collect() } else { vec![at + 1] };
            let backward =
                if is_exit { vec![at - 1] } else { peers[member].iter().map(|n| 2 * *n as usize + 1).collect() };
            [forward, backward].concat()
        };
        let is_forward = |a: usize, b: usize| if a % 2 == 1 { b != a - 1 } else { b == a + 1 };
        for found in 0..most {
            let mut before = vec![None; 2 * count];
            let mut next = VecDeque::from([2 * from + 1]);
            while let Some(at) = next.pop_front() {
                for to in arcs(at) {
                    let free = if is_forward(at, to) { !used.contains(&(at, to)) } else { used.contains(&(to, at)) };
                    if free && before[to].is_none() && to != 2 * from + 1 {
                        before[to] = Some(at);
                        next.push_back(to);
                    }
                }
            }
            let mut at = 2 * to;
            while let Some(previous) = before[at] {
                if is_forward(previous, at) {
                    used.insert((previous, at));
                } else {
                    used.remove(&(at, previous));
                }
                at = previous;
            }
            if at != 2 * from + 1 {
                return found;
            }
        }
        most
    }

    /// Whether the mesh stays in one piece whichever `fanout - 1` members fail (Even's algorithm).
    fn survives(peers: &[BTreeSet<u32>], fanout: usize) -> bool {
        let pairs = (0..fanout).flat_map(|a| (a + 1..peers.len()).map(move |b| (a, b)));
        let apart = |(a, b): &(usize, usize)| !peers[*a].contains(&u32::try_from(*b).unwrap());
        pairs.filter(apart).all(|pair| disjoint_paths(peers, pair, fanout) == fanout)
    }

    #[test]
    fn the_earlier_members_stay_connected_without_the_newcomers() {
        for (earlier, members, fanout) in [(5, 7, 2), (3, 30, 6), (20, MOST, 6)] {
            let mut peers = plan_with_newcomers(members, fanout, Some(earlier));
            assert!(peers.iter().all(|of_member| of_member.len() <= 2 * fanout as usize));
            peers.truncate(earlier as usize);
            for of_member in &mut peers {
                of_member.retain(|peer| *peer < earlier);
            }
            assert!(diameter(&peers).is_some(), "{earlier} of {members} members");
        }
    }

    #[test]
    fn everyone_has_as_many_peers_and_is_theirs() {
        for fanout in [2, 4, 6, 8] {
            for members in (0..=MOST + 1).chain([MAX_MEMBERS]) {
                let peers = plan(members, fanout);
                assert_eq!(peers.len(), members as usize);
                for (own, of_own) in (0..).zip(&peers) {
                    assert_eq!(of_own.len() as u32, fanout.min(members - 1), "{own} of {members}");
                    assert!(!of_own.contains(&own) && of_own.iter().all(|n| peers[*n as usize].contains(&own)));
                }
            }
        }
    }

    #[test]
    fn a_member_that_joins_changes_few_connections() {
        let edges = |members| -> BTreeSet<(u32, u32)> {
            let peers = plan(members, 6);
            (0..)
                .zip(peers)
                .flat_map(|(a, of_a)| of_a.into_iter().map(move |b| (a, b)))
                .filter(|(a, b)| a < b)
                .collect()
        };
        for members in (8..=MOST).chain([MAX_MEMBERS - 1]) {
            assert_eq!(edges(members).symmetric_difference(&edges(members + 1)).count(), 9);
        }
    }

    #[test]
    fn meshes_that_released_versions_run_keep_their_plan() {
        let plans = [(8, 6), (32, 6), (100, 2), (100, 6), (100, 64)].map(|(members, fanout)| plan(members, fanout));
        let ordinals = plans.into_iter().flatten().flatten();
        let checksum = ordinals.fold(0_u64, |sum, ordinal| sum.wrapping_mul(1_000_003).wrapping_add(ordinal.into()));
        assert_eq!(checksum, 7_198_513_938_780_082_692);
    }

    #[test]
    fn no_few_failures_cut_the_mesh() {
        for (members, fanout) in (8..=40).step_by(8).map(|members| (members, 6)).chain([(30, 4), (MOST, 6), (150, 6)]) {
            assert!(survives(&plan(members, fanout), fanout as usize), "{members} members, fanout {fanout}");
        }
    }

    #[test]
    fn any_two_members_are_few_hops_apart() {
        let largest = [(MAX_MEMBERS, 6, 6), (MAX_MEMBERS, 4, 9)];
        for (members, fanout, most) in [(7, 6, 1), (16, 6, 3), (32, 6, 3), (MOST, 6, 4)].into_iter().chain(largest) {
            let hops = diameter(&plan(members, fanout)).unwrap();
            assert!(hops <= most, "{members} members: {hops} hops");
        }
    }
}
