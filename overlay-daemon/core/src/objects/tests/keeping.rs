//! What is accepted is kept, until its lifetime ends or it is removed.

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::control::Put;
use overlay_protocol::object::{ObjectName, ObjectRecord};

use super::mesh::{LIMITS, Mesh, Shape, at_once, code, content};
use crate::objects::Purpose;
use crate::seeds::for_each_seed;

/// Puts twelve objects of different sizes, at one member after the other.
pub(super) fn put_many(mesh: &mut Mesh, members: usize) -> Vec<ObjectName> {
    let mut names = Vec::new();
    for number in 0..12 {
        names.push(mesh.put(number % members, 60_000 * number));
    }
    names
}

#[test]
fn a_put_is_answered_once_two_daemons_have_it() {
    let mut mesh = Mesh::new(Shape::mesh(3), 1, LIMITS);
    let name = mesh.put(0, 3_000_000);
    assert_eq!(mesh.keepers(name).len(), 2);
    mesh.disconnect(0);
    assert_eq!(code(mesh.try_put(0, 10, Put::default())), 503);
    assert_eq!(mesh.stats(0).kept, 1, "what was refused takes no room");
    Mesh::new(Shape::mesh(1), 1, LIMITS).put(0, 10);
}

/// A mesh whose members are on these nodes.
fn on_nodes(nodes: &[usize], seed: u64) -> Mesh {
    let mut mesh = Mesh::new(Shape::mesh(nodes.len() as u32), seed, LIMITS);
    mesh.nodes = nodes.to_vec();
    mesh.crash_and_restart(0..nodes.len());
    mesh.run(100);
    mesh
}

#[track_caller]
fn assert_kept_on_two_nodes(mesh: &Mesh, names: &[ObjectName]) {
    for name in names {
        let nodes: Vec<usize> = mesh.keepers(*name).into_iter().map(|member| mesh.nodes[member]).collect();
        assert!(nodes.len() == 2 && nodes[0] != nodes[1], "{nodes:?}");
    }
}

#[test]
fn the_keepers_of_an_object_are_on_two_nodes_through_restarts() {
    for_each_seed(0..8, |seed| {
        let nodes: &[usize] = if seed % 2 == 0 { &[0, 0, 1, 1, 2] } else { &[0, 0, 1] };
        let mut mesh = on_nodes(nodes, seed);
        let names = put_many(&mut mesh, nodes.len());
        assert_kept_on_two_nodes(&mesh, &names);
        for member in 0..nodes.len() {
            mesh.drain(&[member]);
            mesh.run(1_000);
            assert!(names.iter().all(|name| mesh.keepers(*name).len() >= 2), "seed {seed}, member {member}");
            mesh.start(member);
            mesh.run(5_000);
            assert_kept_on_two_nodes(&mesh, &names);
        }
    });
}

#[test]
fn a_node_that_is_cut_off_accepts_an_object_only_in_a_mesh_on_two_nodes() {
    for (nodes, status) in [([0, 0, 1, 1], 200), ([0, 0, 1, 2], 503)] {
        let mut mesh = on_nodes(&nodes, 1);
        for member in 2..4 {
            mesh.disconnect(member);
        }
        assert_eq!(code(mesh.try_put(0, 10, Put::default())), status);
    }
}

#[test]
fn rolling_restarts_without_a_pause_lose_nothing() {
    let shapes = [Shape::mesh(2), Shape::mesh(3), Shape::ring(6), Shape::mesh(12)];
    for_each_seed(0..12, |seed| {
        let shape = shapes[seed as usize % shapes.len()];
        let members = shape.members as usize;
        let mut mesh = Mesh::new(shape, seed, LIMITS);
        let names = put_many(&mut mesh, members);
        for member in (0..members).cycle().take(2 * members) {
            mesh.drain(&[member]);
            let min_keepers = if members == 2 { 1 } else { 2 };
            assert!(names.iter().all(|name| mesh.keepers(*name).len() >= min_keepers), "seed {seed}, member {member}");
            mesh.start(member);
        }
        mesh.run(3_000);
        assert!(names.iter().all(|name| mesh.keepers(*name).len() == 2), "seed {seed}");
    });
}

#[test]
fn a_mesh_that_shrinks_at_once_loses_nothing() {
    for_each_seed(0..6, |seed| {
        let mut mesh = Mesh::new(Shape::mesh(7), seed, LIMITS);
        let names = put_many(&mut mesh, 7);
        mesh.drain(&[2, 3, 4, 5, 6]);
        mesh.run(3_000);
        assert!(names.iter().all(|name| mesh.keepers(*name) == [0, 1]), "seed {seed}");
        let start = mesh.now;
        mesh.drain(&[0, 1]);
        assert!(mesh.now.since(start) < 100, "nobody is left to wait for");
    });
}

#[test]
fn kills_and_broken_links_neither_lose_nor_multiply_keepers() {
    for_each_seed(0..8, |seed| {
        let disk_bytes = if seed % 2 == 0 { 0 } else { 1 << 30 };
        let mut mesh = Mesh::new(Shape::mesh(7), seed, ObjectLimits { disk_bytes, ..LIMITS });
        let names = put_many(&mut mesh, 7);
        for _ in 0..10 {
            let member = mesh.random.below(7) as usize;
            let away_ms = mesh.random.below(1_500);
            let is_killed = mesh.random.below(2) == 0;
            if is_killed {
                mesh.kill(member);
                mesh.run(away_ms);
                mesh.start(member);
            } else {
                mesh.disconnect(member);
                mesh.run(away_ms);
                mesh.connect(member);
            }
            mesh.run(3_000);
            assert_eq!(mesh.sum(|stats| stats.unpaired), 0, "seed {seed}");
            assert!(names.iter().all(|name| mesh.keepers(*name).len() >= 2), "seed {seed}");
        }
        assert_eq!(mesh.sum(|stats| stats.kept), 2 * names.len() as u64, "seed {seed}");
    });
}

#[test]
fn the_same_object_may_be_put_everywhere_at_once() {
    for (members, seed) in (2..8).zip(0..) {
        let mut mesh = Mesh::new(Shape::mesh(members), seed, LIMITS);
        let bytes = content(200_000);
        let mut puts = Vec::new();
        for member in 0..members as usize {
            puts.push(mesh.send_object(member, &bytes, Put::default()));
        }
        for id in puts {
            mesh.answer(id).unwrap();
        }
        assert!(mesh.keepers(ObjectName::of(&bytes)).len() >= 2);
    }
}

/// The third daemon takes longer to copy the first put's object than the second put would wait for room.
#[test]
fn two_slow_puts_of_the_same_object_both_succeed() {
    for_each_seed(0..3, |seed| {
        let mut mesh = Mesh::new(Shape::mesh(3), seed, ObjectLimits { bytes_per_second: 1_000_000, ..LIMITS });
        let first = mesh.send_object(0, &content(12_000_000), Put::default());
        let second = mesh.send_object(1, &content(12_000_000), Put::default());
        assert_eq!(code(mesh.answer(first)), 200);
        assert_eq!(code(mesh.answer(second)), 200);
    });
}

#[test]
fn a_put_whose_client_leaves_is_not_kept() {
    let mut mesh = Mesh::new(Shape::mesh(2), 1, LIMITS);
    mesh.kill(1);
    let id = mesh.send_object(0, &content(10), Put::default());
    mesh.tell(0, 100, crate::objects::Event::Closed(id));
    mesh.run(1_000);
    assert_eq!(mesh.stats(0).memory_bytes, 0);
}

#[test]
fn caches_end_before_the_lifetime_which_another_put_extends() {
    for second_put_at in 0..3 {
        let mut mesh = Mesh::new(Shape::mesh(3), 1, ObjectLimits { ttl_ms: 2_000, ..LIMITS });
        let put = |ttl_ms| Put { ttl_ms: Some(ttl_ms), ..Put::default() };
        let name = mesh.try_put(0, 100, put(5_000)).unwrap().description.layout.name;
        mesh.get(0..3, name);
        mesh.run(3_000);
        assert_eq!(mesh.sum(|stats| stats.kept), 2);
        assert_eq!(mesh.sum(|stats| stats.cached), 0);
        for ttl_ms in [10_000, 1_000] {
            mesh.try_put(second_put_at, 100, put(ttl_ms)).unwrap();
        }
        mesh.run(9_000);
        assert_eq!(mesh.keepers(name).len(), 2);
        mesh.run(5_000);
        for member in 0..3 {
            assert_eq!(mesh.stats(member).memory_bytes, 0);
            assert!(mesh.engine(member).poll_timeout().is_none());
        }
    }
}

#[test]
fn a_put_at_a_third_daemon_makes_no_more_keepers() {
    let mut mesh = Mesh::new(Shape::mesh(7), 1, LIMITS);
    let name = mesh.put(0, 100_000);
    for member in 0..7 {
        assert_eq!(mesh.put(member, 100_000), name);
    }
    assert_eq!(mesh.keepers(name).len(), 2);
}

#[test]
fn an_extension_reaches_the_keepers_and_their_disks_without_a_transfer() {
    let mut mesh = Mesh::new(Shape::ring(12), 1, ObjectLimits { disk_bytes: 1 << 30, ..LIMITS });
    let name = mesh.try_put(0, 100_000, Put { ttl_ms: Some(2_000), ..Put::default() }).unwrap().description.layout.name;
    let extended = mesh.request(6, Purpose::Extend(name, 20_000)).unwrap();
    let unchanged = mesh.request(0, Purpose::Extend(name, 1_000)).unwrap();
    assert_eq!(extended.description.expires_at_ms, unchanged.description.expires_at_ms, "it is never shortened");
    assert_eq!(mesh.sum(|stats| stats.sent_bytes), 100_000);
    let keepers = mesh.keepers(name);
    mesh.crash_and_restart(keepers.iter().copied());
    mesh.run(19_000);
    assert_eq!(mesh.keepers(name), keepers);
    mesh.run(2_000);
    assert_eq!(code(mesh.request(6, Purpose::Extend(name, 1_000))), 404);
    assert_eq!(code(mesh.request(6, Purpose::Extend(name, 999))), 400);
}

#[test]
fn the_last_copy_is_kept_after_both_keepers_have_crashed() {
    for shape in [Shape::mesh(3), Shape::mesh(7), Shape::ring(12)] {
        let members = shape.members as usize;
        let mut mesh = Mesh::new(shape, 1, ObjectLimits { ttl_ms: 3_000, ..LIMITS });
        let name = mesh.put(0, 100_000);
        let keepers = mesh.keepers(name);
        let past_middle = members / 2 + 1;
        let reader = (0..=past_middle).rev().find(|member| !keepers.contains(member)).unwrap();
        mesh.get([reader], name);
        // In a ring, the daemons on the way have caches too.
        let others =
            Vec::from_iter((0..members).filter(|member| *member != reader && mesh.stats(*member).memory_bytes > 0));
        mesh.crash_and_restart(others.iter().copied());
        mesh.run(10_000);
        assert_eq!(mesh.keepers(name).len(), 2, "{members}");
    }
}

#[test]
fn a_cache_whose_distant_keepers_have_crashed_does_not_expire() {
    let mut mesh = Mesh::new(Shape::ring(12), 1, ObjectLimits { ttl_ms: 3_000, ..LIMITS });
    let name = mesh.put(0, 100_000);
    let reader = mesh.farthest_from(name, 0..12).member;
    for _ in 0..5 {
        mesh.get([reader], name);
        mesh.run(1_000);
    }
    assert_eq!(mesh.sum(|stats| stats.cached), 1, "the other caches have found the keepers, and expired");
    for member in mesh.keepers(name) {
        mesh.kill(member);
    }
    mesh.run(5_000);
    assert!(mesh.keepers(name).contains(&reader));
}

#[test]
fn an_object_that_a_census_has_counted_is_never_called_absent() {
    let mut mesh = Mesh::new(Shape::ring(12), 1, LIMITS);
    let name = mesh.put(0, 100_000);
    mesh.tamper = Some(Box::new(move |_, record| match record {
        ObjectRecord::Offer(_) => at_once(ObjectRecord::NotHere(name)),
        record => at_once(record),
    }));
    assert_eq!(code(mesh.request(6, Purpose::Has(name))), 503);
}

#[test]
fn a_removal_reaches_a_keeper_that_was_away_and_allows_another_put() {
    let mut mesh = Mesh::new(Shape { members: 12, fanout: 4 }, 1, ObjectLimits { disk_bytes: 1 << 30, ..LIMITS });
    let name = mesh.put(0, 200_000);
    mesh.get(0..11, name);
    mesh.kill(0);
    mesh.request(11, Purpose::Remove(name)).unwrap();
    mesh.run(1_000);
    mesh.start(0);
    mesh.run(1_000);
    assert!(mesh.disks.iter().all(|disk| disk.files().bytes.is_empty()));
    assert_eq!(code(mesh.request(0, Purpose::Get(name))), 404);
    mesh.put(5, 200_000);
    mesh.get(0..12, name);
}
