//! A keeper evicts an object that it kept only for a former value, and no other.

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::control::Put;
use overlay_protocol::object::{LEASE_MS, ObjectName};

use super::mesh::{LIMITS, Mesh, Shape, code, content};
use crate::objects::{Event, Purpose};

const SIZE: usize = 300_000;
/// Three objects fit.
const MEMORY: ObjectLimits = ObjectLimits { memory_bytes: 1_000_000, ..LIMITS };
const DISK: ObjectLimits = ObjectLimits { memory_bytes: 100_000, disk_bytes: 1_000_000, ..LIMITS };

/// How an object gets a lifetime of its own, besides being the content of a value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    PutBeforeWrite,
    PutAfterWrite,
    Extended,
}

/// A mesh whose members know that there are no values yet.
fn mesh(members: u32, limits: ObjectLimits) -> Mesh {
    let mut mesh = Mesh::new(Shape::mesh(members), members.into(), limits);
    for member in 0..members as usize {
        mesh.load_values(member, &[]);
    }
    mesh
}

/// A mesh of two with two live values, and so with room for one more object.
fn nearly_full(limits: ObjectLimits) -> (Mesh, [ObjectName; 2]) {
    let mut mesh = mesh(2, limits);
    let live = [1, 2].map(|number| mesh.write(0, SIZE + number));
    (mesh, live)
}

/// Asserts that no daemon of a nearly full mesh gives up its third object for another.
#[track_caller]
fn assert_stays(mesh: &mut Mesh, name: ObjectName) {
    for member in 0..2 {
        assert_eq!(code(mesh.try_upload(member, SIZE + 9)), 429, "at {member}");
    }
    assert_eq!(mesh.keepers(name), [0, 1]);
}

#[test]
fn one_key_is_rewritten_without_a_refusal() {
    for (members, limits) in [(1, MEMORY), (2, MEMORY), (3, MEMORY), (3, DISK), (9, MEMORY)] {
        let mut mesh = mesh(members, limits);
        let other_key = mesh.write(0, SIZE);
        let mut previous = None;
        for number in 1..=40 {
            let writer = mesh.random.below(members.into()) as usize;
            let reader = mesh.random.below(members.into()) as usize;
            let name = mesh.upload(writer, SIZE + number);
            mesh.set(name, previous);
            previous = Some(name);
            assert!(mesh.is_readable(reader, name));
            assert!(mesh.is_readable(reader, other_key));
            mesh.run(5);
        }
        mesh.run(3_000);
        let sent = mesh.sum(|stats| stats.sent_bytes);
        mesh.run(20_000);
        assert_eq!(mesh.sum(|stats| stats.sent_bytes), sent, "former objects are still being copied");
        assert_eq!(mesh.sum(|stats| stats.unpaired), 0);
        assert!(mesh.lost.is_empty());
    }
}

#[test]
fn the_least_recently_used_goes_first_and_the_others_allow_a_rollback() {
    let mut mesh = mesh(2, MEMORY);
    let [first, second, third] = [1, 2, 3].map(|number| mesh.write(0, SIZE + number));
    for name in [first, second, third] {
        mesh.delete(name);
    }
    mesh.get(0..2, first);
    mesh.write(0, SIZE + 4);
    for (name, expected_code) in [(first, 200), (second, 404), (third, 200)] {
        assert_eq!(mesh.request_with_retries(1, &Purpose::Claim(name)), expected_code);
    }
    assert_stays(&mut mesh, first);
    mesh.set(first, None);
    mesh.delete(first);
    mesh.write(0, SIZE + 5);
}

#[test]
fn a_rollback_gives_the_last_copy_a_second_keeper() {
    for last_copy_is_cache in [false, true] {
        let mut mesh = mesh(4, MEMORY);
        let name = mesh.write(0, SIZE);
        let keepers = mesh.keepers(name);
        let reader = mesh.non_keeper(name);
        if last_copy_is_cache {
            mesh.get([reader], name);
        }
        mesh.delete(name);
        // The last copy is the cache if both keepers evict theirs, and otherwise that of the second keeper.
        let evicting = if last_copy_is_cache { &keepers[..2] } else { &keepers[..1] };
        for keeper in evicting {
            mesh.tell(*keeper, 1, Event::Limits(ObjectLimits { memory_bytes: 1, ..MEMORY }));
            mesh.tell(*keeper, 500, Event::Limits(MEMORY));
        }
        mesh.run(5_000);
        assert_eq!(mesh.keepers(name).len(), 2 - evicting.len());
        assert_eq!(mesh.request_with_retries(reader, &Purpose::Claim(name)), 200);
        assert_eq!(mesh.keepers(name).len(), 2);
    }
}

#[test]
fn lifetimes_from_put_and_extend_stay_until_they_end() {
    let put = |mesh: &mut Mesh| {
        mesh.try_put(1, SIZE, Put { ttl_ms: Some(60_000), ..Put::default() }).unwrap();
    };
    for case in [Lifetime::PutBeforeWrite, Lifetime::PutAfterWrite, Lifetime::Extended] {
        let (mut mesh, _) = nearly_full(MEMORY);
        if case == Lifetime::PutBeforeWrite {
            put(&mut mesh);
        }
        let name = mesh.write(0, SIZE);
        match case {
            Lifetime::PutAfterWrite => put(&mut mesh),
            Lifetime::Extended => assert_eq!(code(mesh.request(1, Purpose::Extend(name, 60_000))), 200),
            Lifetime::PutBeforeWrite => {}
        }
        mesh.delete(name);
        assert_stays(&mut mesh, name);
        mesh.run(60_000);
        mesh.write(0, SIZE + 3);
    }
}

#[test]
fn uploads_await_their_values_until_the_lease_ends() {
    let (mut mesh, _) = nearly_full(MEMORY);
    let name = mesh.upload(0, SIZE);
    mesh.run(LEASE_MS - 20_000);
    assert_stays(&mut mesh, name);
    mesh.run(20_000);
    mesh.write(0, SIZE + 3);
}

#[test]
fn an_upload_awaits_its_own_value_although_another_one_with_that_content_ends() {
    let (mut mesh, _) = nearly_full(MEMORY);
    let name = mesh.write(0, SIZE);
    mesh.upload(1, SIZE);
    mesh.delete(name);
    assert_stays(&mut mesh, name);
}

#[test]
fn an_upload_makes_way_once_its_write_has_lost_at_any_daemon() {
    let mut mesh = Mesh::new(Shape::ring(8), 1, MEMORY);
    for number in 0..20 {
        let name = mesh.upload(0, SIZE + number);
        mesh.tell(4, 1, Event::Superseded(vec![(mesh.tenant, name)]));
        mesh.run(20);
    }
}

#[test]
fn a_keeper_that_lacks_the_value_keeps_the_object_until_its_partner_has_seen_the_end() {
    let (mut mesh, _) = nearly_full(MEMORY);
    let name = mesh.upload(0, SIZE);
    mesh.name_at(0, &[name]);
    mesh.run(20_000);
    assert_stays(&mut mesh, name);
    mesh.unname_at(0, name);
    mesh.run(5);
    mesh.upload(1, SIZE + 3);
}

#[test]
fn a_new_keeper_that_lacks_the_value_keeps_an_object_that_was_released_once() {
    let (mut mesh, live) = nearly_full(MEMORY);
    let name = mesh.write(0, SIZE);
    mesh.delete(name);
    mesh.name_at(0, &[name]);
    mesh.kill(1);
    mesh.start(1);
    mesh.load_values(1, &live);
    mesh.run(3_000);
    assert_stays(&mut mesh, name);
}

#[test]
fn a_daemon_that_starts_gives_up_nothing_until_it_has_the_values() {
    let mut mesh = mesh(1, DISK);
    let [live, named_again, replaced] = [1, 2, 3].map(|number| mesh.write(0, SIZE + number));
    mesh.delete(named_again);
    mesh.kill(0);
    mesh.now = mesh.now.after(2 * LEASE_MS);
    mesh.start(0);
    mesh.run(1_000);
    assert_eq!(code(mesh.try_upload(0, SIZE + 4)), 429);
    mesh.load_values(0, &[live, named_again]);
    mesh.write(0, SIZE + 4);
    assert_eq!(code(mesh.try_upload(0, SIZE + 5)), 429);
    assert!(mesh.is_readable(0, live));
    assert!(mesh.is_readable(0, named_again));
    assert!(!mesh.is_readable(0, replaced));
}

#[test]
fn promises_and_awaited_uploads_outlast_a_restart() {
    let mut mesh = mesh(1, DISK);
    let [extended, replaced] = [1, 2].map(|number| mesh.write(0, SIZE + number));
    let awaited = mesh.upload(0, SIZE + 3);
    mesh.request(0, Purpose::Extend(extended, 60_000)).unwrap();
    mesh.kill(0);
    mesh.start(0);
    mesh.load_values(0, &[]);
    mesh.write(0, SIZE + 4);
    assert_eq!(code(mesh.try_upload(0, SIZE + 5)), 429);
    assert!(mesh.is_readable(0, extended));
    assert!(mesh.is_readable(0, awaited));
    assert!(!mesh.is_readable(0, replaced));
}

#[test]
fn a_download_that_has_begun_ends() {
    const LARGE: usize = 3_000_000;
    // The reader's daemon has the room for a copy, or passes the pieces through.
    for reader_memory in [4_000_000, 1] {
        let mut mesh = mesh(3, ObjectLimits { memory_bytes: 4_000_000, ..LIMITS });
        let name = mesh.write(0, LARGE);
        let keepers = mesh.keepers(name);
        let reader = mesh.non_keeper(name);
        mesh.tell(reader, 1, Event::Limits(ObjectLimits { memory_bytes: reader_memory, ..LIMITS }));
        let download = mesh.open(reader, Purpose::Get(name));
        mesh.until("it has begun", 1_000, |mesh| mesh.stats(reader).received_bytes > 0);
        mesh.paused.insert(reader);
        mesh.delete(name);
        mesh.run(3_000);
        for keeper in &keepers {
            let put = Put { size: Some(LARGE as u64 + 1), ..Put::default() };
            mesh.send_for(*keeper, &content(LARGE + 1), Purpose::Upload(put));
        }
        mesh.run(100);
        mesh.paused.clear();
        assert_eq!(code(mesh.answer(download)), 200);
        mesh.run(5_000);
        mesh.write(keepers[1], LARGE + 1);
    }
}

#[test]
fn former_objects_are_handed_over_where_there_is_room_and_hold_no_drain_up() {
    let mut mesh = mesh(3, MEMORY);
    let name = mesh.write(0, SIZE);
    mesh.delete(name);
    for member in 0..3 {
        mesh.drain(&[member]);
        mesh.start(member);
        mesh.run(100);
    }
    assert_eq!(mesh.request_with_retries(0, &Purpose::Claim(name)), 200);

    let (mut mesh, _) = nearly_full(MEMORY);
    let name = mesh.write(0, SIZE);
    mesh.delete(name);
    mesh.tell(1, 1, Event::Limits(ObjectLimits { memory_bytes: 700_000, ..MEMORY }));
    mesh.run(1_000);
    assert_eq!(mesh.keepers(name), [0]);
    assert_eq!(mesh.stats(0).unpaired, 0);
    mesh.drain(&[0]);
    mesh.run(10);
    assert_eq!(mesh.stats(1).abandoned, 0);
}
