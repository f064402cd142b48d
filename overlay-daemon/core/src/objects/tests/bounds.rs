//! A daemon stays within its limits: it evicts caches, passes pieces through, or refuses and names the limit.

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::control::Put;
use overlay_protocol::object::{ObjectName, ObjectRecord};

use super::mesh::{LIMITS, Mesh, Rejected, Shape, code};
use crate::objects::{Event, Purpose};

const SMALL: ObjectLimits = ObjectLimits { memory_bytes: 1 << 20, max_object_bytes: 2 << 20, ..LIMITS };

#[test]
fn refusals_name_the_limit() {
    let mut mesh = Mesh::new(Shape::mesh(2), 1, SMALL);
    let name = mesh.put(0, 600_000);
    let before = mesh.stats(0);
    for (size, is_announced, expected_code, limit) in [
        (500_000, true, 429, "1 MiB of cache.memory"),
        (500_000, false, 429, "1 MiB of cache.memory"),
        (1 << 20, true, 413, "1 MiB of cache.memory"),
        (3 << 20, true, 413, "cache.maxObjectSize is 2097152"),
    ] {
        let put = Put { size: is_announced.then_some(size as u64), ..Put::default() };
        let Rejected { code, text } = mesh.try_put(0, size, put).unwrap_err();
        assert!(code == expected_code && text.contains(limit), "{size}: {code} {text}");
    }
    mesh.try_put(0, 600_000, Put { size: Some(600_000), ..Put::default() }).expect("a repetition needs no room");
    assert_eq!(mesh.stats(0), before);
    mesh.request(1, Purpose::Remove(name)).unwrap();
    mesh.run(10);
    mesh.put(0, 500_000);
}

#[test]
fn caches_make_way_and_kept_objects_do_not() {
    let mut mesh = Mesh::new(Shape::mesh(5), 1, SMALL);
    let first = mesh.put(0, 600_000);
    mesh.get(0..5, first);
    let non_keeper = |mesh: &Mesh| (0..5).find(|member| mesh.stats(*member).kept == 0).unwrap();
    let second = mesh.put(non_keeper(&mesh), 600_001);
    let Rejected { code, text } = mesh.try_put(non_keeper(&mesh), 600_002, Put::default()).unwrap_err();
    assert!(code == 429 && text.contains("second copy"), "{code} {text}");
    for name in [first, second, first] {
        mesh.get([non_keeper(&mesh)], name);
    }
}

#[test]
fn pieces_pass_through_daemons_that_are_full() {
    // The daemons are ranked by their distance from the keepers, and those with these ranks are full.
    for full in [2..3, 2..4, 2..6, 6..8, 2..8] {
        let mut mesh = Mesh::new(Shape::ring(8), 1, LIMITS);
        let name = mesh.put(0, 3_000_000);
        let mut distances = Vec::new();
        for member in 0..8 {
            distances.push(mesh.request(member, Purpose::Has(name)).unwrap().distance);
        }
        let mut by_distance = Vec::from_iter(0..8);
        by_distance.sort_by_key(|member| distances[*member]);
        for &member in &by_distance[full.clone()] {
            mesh.tell(member, 1, Event::Limits(SMALL));
        }
        let farthest = by_distance[7];
        let second_farthest = by_distance[6];
        let elapsed_ms = mesh.get([farthest], name);
        assert!(elapsed_ms < 500, "{full:?}");
        let clients = [0, 20, 0].map(|first_piece| mesh.open_at(second_farthest, name, first_piece));
        assert_eq!(clients.map(|id| code(mesh.answer(id))), [200; 3]);
        mesh.get(0..8, name);
        assert!(by_distance[full].iter().all(|member| mesh.stats(*member).memory_bytes == 0));
        mesh.run(11_000);
        assert!((0..8).all(|member| mesh.engine(member).state.pass_throughs.is_empty()), "I-1");
    }
}

#[test]
fn an_object_of_unknown_size_may_be_repeated_at_a_full_daemon() {
    let mut mesh = Mesh::new(Shape::mesh(2), 1, SMALL);
    assert_eq!(mesh.put(0, 900_000), mesh.put(0, 900_000));
    assert_eq!(code(mesh.try_put(0, 899_999, Put::default())), 429);
}

#[test]
fn an_upload_that_is_wrong_or_abandoned_leaves_nothing() {
    let mut mesh = Mesh::new(Shape::mesh(1), 1, SMALL);
    let data = || ObjectRecord::Data("abc".into());
    let done = |bytes: &[u8]| ObjectRecord::Done(ObjectName::of(bytes));
    for (announced_size, records, expected_code) in [
        (None, vec![data(), done(b"abd")], 400),
        (Some(4), vec![data(), done(b"abc")], 400),
        (Some(2), vec![data()], 400),
        (None, vec![data(), data()], 400),
        (None, vec![ObjectRecord::Leaving], 400),
        (Some(u64::MAX), vec![], 413),
        (Some(500_000), vec![], 503),
    ] {
        let id = mesh.open(0, Purpose::Put(Put { size: announced_size, ..Put::default() }));
        for record in &records {
            mesh.tell(0, 1, Event::Record(id, record.encode()));
        }
        assert_eq!(code(mesh.answer(id)), expected_code, "{records:?}");
        assert_eq!(mesh.stats(0).memory_bytes, 0, "{records:?}");
    }
}
