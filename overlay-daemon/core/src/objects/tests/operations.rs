//! Planned operations and single crashes lose no object, also with slow peers and little capacity.

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::control::Put;
use overlay_protocol::object::ObjectName;

use super::mesh::{LIMITS, Mesh, Shape, code};
use crate::objects::Event;
use crate::objects::Purpose;
use crate::seeds::for_each_seed;

/// Copying what one daemon keeps takes several times longer than a drain.
const TIGHT: ObjectLimits = ObjectLimits { memory_bytes: 1 << 20, bytes_per_second: 400_000, ..LIMITS };
const DRAIN_MS: u64 = 400;

/// Puts objects until `percent` percent of the mesh's memory is taken. Returns those that were accepted.
fn fill(mesh: &mut Mesh, percent: u64) -> Vec<ObjectName> {
    let members = mesh.peers.len() as u64;
    let mut names = Vec::new();
    while mesh.sum(|stats| stats.memory_bytes) * 100 < TIGHT.memory_bytes * members * percent {
        let member = mesh.random.below(members) as usize;
        let size = mesh.random.below(300_000) as usize;
        if let Ok(offer) = mesh.try_put(member, size, Put::default()) {
            names.push(offer.description.layout.name);
        }
    }
    assert!(names.len() >= 3);
    names
}

/// Waits until all objects of a member have two keepers, as the operator does before it stops a daemon. Returns
/// false if that does not happen within 20 s.
fn wait_until_paired(mesh: &mut Mesh, member: usize) -> bool {
    for _ in 0..200 {
        mesh.run(100);
        if mesh.stats(member).unpaired == 0 {
            return true;
        }
    }
    false
}

#[track_caller]
fn assert_readable_everywhere(mesh: &mut Mesh, names: &[ObjectName], case: &str) {
    for member in 0..mesh.peers.len() {
        let mut clients = Vec::new();
        for name in names {
            clients.push(mesh.open(member, Purpose::Get(*name)));
        }
        for id in clients {
            assert_eq!(mesh.answer(id).err(), None, "{case}, at {member}");
        }
    }
}

#[test]
fn restarts_that_wait_for_keepers_and_single_crashes_lose_nothing() {
    let shapes = [Shape::mesh(2), Shape::mesh(3), Shape::mesh(5), Shape::ring(8)];
    for_each_seed(0..16, |seed| {
        let shape = shapes[seed as usize % shapes.len()];
        let members = shape.members;
        let mut mesh = Mesh::new(shape, seed, TIGHT);
        let case = format!("seed {seed}");
        let names = fill(&mut mesh, 55);
        let mut unpaired_before_wait = 0;
        for member in (0..members as usize).rev() {
            unpaired_before_wait += mesh.stats(member).unpaired;
            assert!(wait_until_paired(&mut mesh, member), "{case}");
            mesh.stop(member, DRAIN_MS);
            mesh.start(member);
        }
        assert!(unpaired_before_wait > 0, "{case}: the wait was never needed");
        assert_readable_everywhere(&mut mesh, &names, &case);
        for _ in 0..2 {
            mesh.until("all objects have two keepers", 60_000, |mesh| mesh.sum(|stats| stats.unpaired) == 0);
            let member = mesh.random.below(members.into()) as usize;
            mesh.kill(member);
            mesh.run(500);
            mesh.start(member);
            assert_readable_everywhere(&mut mesh, &names, &case);
        }
        assert_eq!(mesh.sum(|stats| stats.abandoned), 0, "{case}");
    });
}

#[test]
fn scaling_down_that_waits_for_keepers_ends_where_the_capacity_does() {
    for_each_seed(0..4, |seed| {
        let fits_into_two_members = seed % 2 == 0;
        let percent = if fits_into_two_members { 20 } else { 70 };
        let mut mesh = Mesh::new(Shape::mesh(7), seed, TIGHT);
        let mut members = 7;
        let names = fill(&mut mesh, percent);
        while members > 2 && wait_until_paired(&mut mesh, members - 1) {
            members -= 1;
            mesh.stop(members, DRAIN_MS);
            mesh.shrink(members as u32);
        }
        assert_eq!(members == 2, fits_into_two_members, "seed {seed}: {members} are left");
        assert_readable_everywhere(&mut mesh, &names, &format!("seed {seed}"));
    });
}

#[test]
fn peers_count_what_a_daemon_takes_with_it() {
    let mut mesh = Mesh::new(Shape::mesh(2), 1, TIGHT);
    let leaver = 0;
    let peer = 1;
    let name = mesh.put(leaver, 900_000);
    // The peer loses its copy, and the drain is too short to give it another.
    mesh.kill(peer);
    mesh.start(peer);
    mesh.run(10);
    mesh.stop(leaver, DRAIN_MS);
    mesh.start(leaver);
    assert_ne!(code(mesh.request(peer, Purpose::Get(name))), 200);
    assert_eq!(mesh.stats(peer).abandoned, 1);
}

#[test]
fn a_daemon_that_stops_does_not_count_the_objects_of_a_peer_that_still_drains() {
    let mut mesh = Mesh::new(Shape::mesh(2), 1, TIGHT);
    let slow = 0;
    let fast = 1;
    mesh.put(slow, 900_000);
    mesh.kill(fast);
    mesh.start(fast);
    mesh.run(10);
    mesh.tell(slow, 1, Event::Drain);
    mesh.tell(fast, 1, Event::Drain);
    mesh.run(100);
    let peer_streams = &mesh.engine(fast).state.cx.peer_streams;
    let [stream] = peer_streams.matching(|stream| stream.drain.peer_only_copies == 1)[..] else {
        panic!("it was not told")
    };
    mesh.tell(fast, 1, Event::Closed(stream));
    mesh.run(10);
    assert_eq!(mesh.stats(fast).abandoned, 0);
}
