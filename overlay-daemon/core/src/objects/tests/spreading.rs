//! Any daemon finds an object, and gets it quickly, whether it asks alone or together with all others.

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::identity::TenantId;
use overlay_protocol::object::{ObjectName, ObjectRecord};

use super::mesh::{Delayed, LIMITS, Mesh, Shape, at_once, code};
use crate::objects::Purpose;
use crate::seeds::for_each_seed;

#[test]
fn objects_of_any_size_cross_a_ring_and_leave_no_way_behind() {
    let mut mesh = Mesh::new(Shape::ring(12), 1, LIMITS);
    for size in [0, 1, 1_024, 65_536, 65_537, 3_000_000] {
        let name = mesh.put(0, size);
        let farthest = mesh.farthest_from(name, 0..12);
        assert!(farthest.distance >= 5, "{}", farthest.distance);
        let elapsed_ms = mesh.get([farthest.member], name);
        assert!(elapsed_ms < 500);
        assert_eq!(mesh.request(farthest.member, Purpose::Has(name)).unwrap().distance, 0);
    }
    mesh.run(5_000);
    assert!((0..12).all(|member| mesh.engine(member).state.search.is_empty()), "I-1");
}

#[test]
fn an_object_is_found_across_the_largest_mesh() {
    let mut mesh = Mesh::new(Shape { members: overlay_protocol::topology::MAX_MEMBERS, fanout: 4 }, 1, LIMITS);
    let name = mesh.put(0, 100_000);
    let farthest = mesh.farthest_from(name, 990..1_000);
    assert!(farthest.distance >= 5, "{}", farthest.distance);
    let elapsed_ms = mesh.get([farthest.member], name);
    assert!(elapsed_ms < 500);
}

#[test]
fn what_nobody_has_in_a_tenant_is_not_found_however_many_ask() {
    let mut mesh = Mesh::new(Shape::mesh(16), 1, LIMITS);
    let name = mesh.put(0, 100);
    // Nobody has the first object, and the second exists only in another tenant.
    for (tenant, name) in [(0, ObjectName::of(b"other")), (1, name)] {
        mesh.tenant = TenantId(tenant);
        let start = mesh.now;
        let mut clients = Vec::new();
        for member in 0..16 {
            clients.push(mesh.open(member, Purpose::Get(name)));
        }
        for id in clients {
            assert_eq!(code(mesh.answer(id)), 404);
        }
        assert!(mesh.now.since(start) < 200, "all daemons have answered");
    }
    assert_eq!(code(mesh.request(0, Purpose::Remove(name))), 404);

    mesh.tenant = TenantId(0);
    mesh.get([9], name);
    let keepers = mesh.keepers(name);
    let peer = mesh.peers[0].iter().map(|member| *member as usize).find(|member| !keepers.contains(member));
    // Member 0 is frozen: nothing that it sends arrives.
    mesh.tamper = Some(Box::new(|from, record| if from == 0 { Vec::new() } else { at_once(record) }));
    assert_eq!(code(mesh.request(peer.unwrap(), Purpose::Has(ObjectName::of(b"x")))), 503, "one is frozen");
    mesh.tamper = None;

    let isolated = 3;
    mesh.disconnect(isolated);
    let start = mesh.now;
    assert_eq!(code(mesh.request(11, Purpose::Has(ObjectName::of(b"y")))), 404);
    assert!(mesh.now.since(start) >= 5_000, "a daemon that is missing may return with it");
    assert_eq!(code(mesh.request(isolated, Purpose::Get(ObjectName::of(b"other")))), 503, "it can't know");
}

#[test]
fn an_object_is_not_denied_while_its_offer_is_on_a_slow_way() {
    let mut mesh = Mesh::new(Shape::ring(12), 1, LIMITS);
    let name = mesh.put(0, 100);
    let is_offer = |record: &ObjectRecord| matches!(record, ObjectRecord::Offer(_));
    mesh.tamper = Some(Box::new(move |_, record| {
        let delay_ms = if is_offer(&record) { 300 } else { 0 };
        vec![Delayed { delay_ms, record }]
    }));
    mesh.get((0..12).rev(), name);
}

#[test]
fn the_end_of_an_object_comes_without_what_is_before_it() {
    let mut mesh = Mesh::new(Shape::ring(8), 1, ObjectLimits { bytes_per_second: 2_000_000, ..LIMITS });
    let name = mesh.put(0, 200 * CHUNK_BYTES);
    let reader = mesh.farthest_from(name, 0..8).member;
    let client = mesh.open_at(reader, name, 199);
    mesh.answer(client).unwrap();
    assert!(mesh.stats(reader).received_bytes < 60 * CHUNK_BYTES as u64, "{:?}", mesh.stats(reader));
}

/// Each daemon sends at most 20 MB/s of virtual time. The percentages compare with sending one copy at that rate.
#[test]
#[ignore = "takes long: tests/run cores"]
fn everybody_at_once_takes_little_longer_than_one() {
    for (members, size, max_percent) in [(3, 20_000_000, 120), (16, 40_000_000, 120), (100, 6_000_000, 200)] {
        let mut mesh = Mesh::new(Shape::mesh(members), 1, LIMITS);
        let name = mesh.put(0, size as usize);
        let one_copy_ms = size / 20_000;
        let elapsed_ms = mesh.get(0..members as usize, name);
        let percent = elapsed_ms * 100 / one_copy_ms;
        // The first copy went to the second keeper.
        let source_percent = mesh.stats(0).sent_bytes * 100 / size - 100;
        assert!(
            percent <= max_percent && source_percent <= max_percent,
            "{members}: {percent} %, source {source_percent} %"
        );
        assert_eq!(mesh.sum(|stats| stats.sent_bytes), u64::from(members - 1) * size, "no piece arrives twice");
    }
}

#[test]
fn a_source_without_a_rate_sends_about_one_copy() {
    let mut mesh = Mesh::new(Shape::mesh(12), 2, ObjectLimits { bytes_per_second: u64::MAX, ..LIMITS });
    let name = mesh.put(0, 20_000_000);
    mesh.get(0..12, name);
    // The first copy went to the second keeper.
    assert!(mesh.stats(0).sent_bytes < 20_000_000 + 25_000_000, "{:?}", mesh.stats(0));
}

/// The readers form three pairs, whose only connection is the source.
#[test]
fn stripes_that_are_out_of_reach_come_from_the_source() {
    let mut mesh = Mesh::new(Shape::mesh(7), 1, LIMITS);
    for member in 0..7 {
        mesh.kill(member);
    }
    let peers: [&[u32]; 7] = [&[1, 2, 3, 4, 5, 6], &[0, 2], &[0, 1], &[0, 4], &[0, 3], &[0, 6], &[0, 5]];
    mesh.peers = peers.iter().map(|of_one| of_one.iter().copied().collect()).collect();
    for member in 0..7 {
        mesh.start(member);
    }
    let name = mesh.put(0, 10_000_000);
    let elapsed_ms = mesh.get(0..7, name);
    assert!(elapsed_ms < 4_000);
}

#[test]
fn a_broken_transfer_resumes_at_another_peer() {
    for_each_seed(0..6, |seed| {
        let mut mesh = Mesh::new(Shape::ring(8), seed, LIMITS);
        let name = mesh.put(0, 8_000_000);
        let reader = mesh.farthest_from(name, 0..8).member;
        let client = mesh.open(reader, Purpose::Get(name));
        mesh.until("half has arrived", 5_000, |mesh| mesh.stats(reader).received_bytes > 4_000_000);
        let senders: Vec<usize> = (1..8).filter(|member| mesh.stats(*member).sent_bytes > 0).collect();
        mesh.kill(senders[seed as usize % senders.len()]);
        mesh.answer(client).unwrap();
        assert_eq!(mesh.stats(reader).received_bytes, 8_000_000);
    });
}
