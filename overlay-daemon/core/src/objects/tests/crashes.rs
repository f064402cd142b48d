//! A crash or a full disk may cost a copy, but never changes an object or breaks a promise.

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::control::Put;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::object::ObjectName;
use overlay_protocol::time::Time;

use super::memory_disk::Files;
use super::mesh::{LIMITS, Mesh, Rejected, Shape, code, content};
use crate::objects::{Engine, Event, Peers, Purpose};

const ON_DISK: ObjectLimits = ObjectLimits { memory_bytes: 100_000, disk_bytes: 1 << 30, ..LIMITS };

/// The number of the first file that a daemon writes.
const FIRST_FILE: u64 = 1;

/// Damages a file from the offset `at` on. An even offset fills the rest with zeros, and an odd one cuts it off.
fn damage_from(file: &mut Vec<u8>, at: usize) {
    if at.is_multiple_of(2) {
        file[at..].fill(0);
    } else {
        file.truncate(at);
    }
}

fn restart_with(mesh: &mut Mesh, files: Files) {
    mesh.kill(0);
    *mesh.disks[0].files() = files;
    mesh.start(0);
}

#[track_caller]
fn assert_no_trace(mesh: &mut Mesh, name: ObjectName) {
    assert_ne!(code(mesh.request(0, Purpose::Get(name))), 200);
    assert!(mesh.disks[0].files().bytes.is_empty());
    assert_eq!(mesh.stats(0).disk_bytes, 0);
}

#[test]
fn a_crash_at_any_byte_leaves_the_whole_object_or_none() {
    let mut mesh = Mesh::new(Shape::mesh(1), 1, ON_DISK);
    let name = mesh.put(0, 131_100);
    let intact = mesh.disks[0].files().clone();
    for at in 0..intact.manifests[&FIRST_FILE].len() {
        let mut files = intact.clone();
        damage_from(files.manifests.get_mut(&FIRST_FILE).unwrap(), at);
        restart_with(&mut mesh, files);
        assert_no_trace(&mut mesh, name);
    }
    for at in (0..131_100).rev().step_by(997) {
        let mut files = intact.clone();
        damage_from(files.bytes.get_mut(&FIRST_FILE).unwrap(), at);
        restart_with(&mut mesh, files);
        assert_no_trace(&mut mesh, name);
    }
    restart_with(&mut mesh, intact);
    mesh.get([0], name);
    assert_eq!(mesh.keepers(name), [0]);
}

#[test]
fn a_keeper_replaces_its_damaged_copy_although_nobody_reads_it() {
    let mut mesh = Mesh::new(Shape::mesh(2), 1, ON_DISK);
    let name = mesh.put(0, 6_000_000);
    mesh.kill(0);
    mesh.disks[0].files().bytes.get_mut(&FIRST_FILE).unwrap()[5] ^= 1;
    mesh.start(0);
    mesh.run(3_000);
    mesh.kill(1);
    mesh.get([0], name);
}

#[test]
fn a_put_that_fails_leaves_the_last_copy() {
    let mut mesh = Mesh::new(Shape::mesh(3), 1, LIMITS);
    let name = mesh.put(0, 100_000);
    let keepers = mesh.keepers(name);
    let reader = mesh.non_keeper(name);
    mesh.get([reader], name);
    let put = mesh.send_object(reader, &content(100_000), Put::default());
    for member in &keepers {
        mesh.kill(*member);
    }
    assert_eq!(code(mesh.answer(put)), 503);
    mesh.run(2_000);
    mesh.get([reader], name);
}

#[test]
fn a_disk_that_fails_accepts_nothing_and_recovers() {
    let mut mesh = Mesh::new(Shape::mesh(2), 1, ON_DISK);
    mesh.disks[0].files().fails_writes = true;
    assert_eq!(code(mesh.try_put(0, 200_000, Put::default())), 503);
    assert_eq!(code(mesh.try_put(1, 200_000, Put::default())), 429);
    assert_eq!(mesh.sum(|stats| stats.disk_bytes), 0);
    mesh.disks[0].files().fails_writes = false;
    mesh.put(1, 200_000);
}

#[test]
fn nothing_is_promised_that_a_full_volume_would_forget() {
    for full_member in 0..2 {
        let mut mesh = Mesh::new(Shape::mesh(2), 1, ON_DISK);
        let name = mesh.put(0, 200_000);
        let week = Put { ttl_ms: Some(7 * 86_400_000), ..Put::default() };
        mesh.disks[full_member].files().fails_manifests = true;
        for size in [200_000, 200_001] {
            let Rejected { code, text } = mesh.try_put(0, size, week.clone()).unwrap_err();
            assert!(code == 429 && text.contains("storage.size"), "{full_member}, {size}: {code} {text}");
        }
        assert_eq!(code(mesh.request(0, Purpose::Extend(name, 8 * 86_400_000))), 503);
        mesh.run(1_000);
        mesh.crash_and_restart(0..2);
        assert_eq!(mesh.keepers(name), [0, 1], "what was accepted before stays");
    }
}

#[test]
fn an_object_stays_on_the_disk_when_it_is_put_again_and_goes_there_whatever_its_size() {
    let mut mesh = Mesh::new(Shape::mesh(2), 1, ObjectLimits { memory_bytes: 8 << 20, disk_bytes: 1 << 20, ..LIMITS });
    let on_disk = [mesh.put(0, 700_000), mesh.put(0, 0), mesh.put(0, 100)];
    let before = mesh.stats(0);
    for (member, size) in [(0, None), (0, Some(700_000)), (1, None)] {
        mesh.try_put(member, 700_000, Put { size, ..Put::default() }).unwrap();
    }
    assert_eq!(mesh.stats(0), before);
    // This upload begins on the disk, and moves when it outgrows that.
    let in_memory = mesh.put(0, 2_000_000);
    mesh.get(0..2, in_memory);
    assert_eq!(mesh.stats(0).disk_bytes, before.disk_bytes);
    assert_eq!(mesh.stats(0).memory_bytes, mesh.stats(1).memory_bytes);
    mesh.crash_and_restart(0..2);
    assert!(on_disk.iter().all(|name| mesh.keepers(*name) == [0, 1]));
}

/// The bytes are spelled out: a change of the format must raise its version, and still read these.
#[test]
fn format_1_is_read_and_a_later_one_is_named() {
    let manifest = |format: u8| {
        let magic = b"overlay object\n";
        let tenant = [0; 16];
        let is_keeper = [1];
        let name = blake3::hash(b"hi");
        let size_and_times = [2, 5, u64::MAX].map(u64::to_be_bytes);
        let parts = [
            magic,
            &[0, format][..],
            &tenant,
            &is_keeper,
            name.as_bytes(),
            size_and_times.as_flattened(),
            b"\0\x03a/b\0\x02hi",
        ];
        let content = parts.concat();
        let checksum = blake3::hash(&content);
        [&content[..], checksum.as_bytes()].concat()
    };
    let mut engine = Engine::new(Incarnation(1), 0, ON_DISK, None, Time::default());
    engine.load(1, &manifest(1)).unwrap();
    assert_eq!(engine.stats().kept, 1);
    assert!(engine.load(2, &manifest(2)).unwrap_err().to_string().starts_with("has format 2"));
}

/// The denials are older than the news that the partition has ended.
#[test]
fn a_lookup_that_has_met_a_partition_does_not_call_an_object_absent() {
    let mut mesh = Mesh::new(Shape { members: 4, fanout: 6 }, 1, LIMITS);
    let name = mesh.put(0, 1_000);
    mesh.run(2_000);
    let reader = mesh.non_keeper(name);
    for keeper in mesh.keepers(name) {
        mesh.disconnect(keeper);
    }
    let peers = |may_be_partitioned| Event::Peers(Peers { count: 3, may_be_partitioned, ..Peers::default() });
    mesh.tell(reader, 1, peers(true));
    mesh.tell(reader, 4_900, peers(false));
    assert_eq!(code(mesh.request(reader, Purpose::Has(name))), 503);
    assert_eq!(code(mesh.request(reader, Purpose::Has(name))), 404);
}
