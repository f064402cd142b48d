//! What a crash or a full disk leaves.

use super::mesh::{LIMITS, Mesh, code};
use crate::config::ObjectLimits;
use crate::control::Put;
use crate::time::Time;
use crate::transfer::{Engine, Purpose};

const ON_DISK: ObjectLimits = ObjectLimits { memory_bytes: 100_000, disk_bytes: 1 << 30, ..LIMITS };

/// Either file may end at any byte, or have zeros from there on.
#[test]
fn a_crash_at_any_byte_leaves_the_whole_object_or_none() {
    let mut mesh = Mesh::new((1, 6), 1, ON_DISK);
    let name = mesh.put(0, 131_100);
    let intact = mesh.disks[0].files().clone();
    let manifest = (0..intact.manifests[&1].len()).map(|at| (true, at));
    for (is_manifest, at) in manifest.chain((0..131_100).rev().step_by(997).map(|at| (false, at))) {
        let mut files = intact.clone();
        let file = if is_manifest { &mut files.manifests } else { &mut files.bytes }.get_mut(&1).unwrap();
        if at % 2 == 0 {
            file[at..].fill(0)
        } else {
            file.truncate(at)
        }
        mesh.kill(0);
        *mesh.disks[0].files() = files;
        mesh.start(0);
        assert_ne!(code(mesh.request(0, Purpose::Get(name))), 200);
        assert!(mesh.disks[0].files().bytes.is_empty() && mesh.stats(0).disk_bytes == 0);
    }
    mesh.kill(0);
    *mesh.disks[0].files() = intact;
    mesh.start(0);
    mesh.get([0], name);
    assert_eq!(mesh.keepers(name), [0]);
}

#[test]
fn a_keeper_replaces_its_damaged_copy_although_nobody_reads_it() {
    let mut mesh = Mesh::new((2, 6), 1, ON_DISK);
    let name = mesh.put(0, 6_000_000);
    mesh.kill(0);
    mesh.disks[0].files().bytes.get_mut(&1).unwrap()[5] ^= 1;
    mesh.start(0);
    mesh.run(3_000);
    mesh.kill(1);
    mesh.get([0], name);
}

#[test]
fn a_disk_that_fails_accepts_nothing_and_recovers() {
    let mut mesh = Mesh::new((2, 6), 1, ON_DISK);
    mesh.disks[0].files().fails_writes = true;
    assert_eq!([0, 1].map(|member| code(mesh.try_put(member, 200_000, Put::default()))), [503, 429]);
    assert_eq!(mesh.sum(|stats| stats.disk_bytes), 0);
    mesh.disks[0].files().fails_writes = false;
    mesh.put(1, 200_000);
}

/// The bytes are spelled out: a change of the format must raise its version, and still read these.
#[test]
fn format_1_is_read_and_a_later_one_is_named() {
    let manifest = |format: u8| {
        let times = [2, 5, u64::MAX].map(u64::to_be_bytes);
        let name = blake3::hash(b"hi");
        let parts = [
            b"overlay object\n\0",
            &[format][..],
            &[0; 16],
            &[1],
            name.as_bytes(),
            times.as_flattened(),
            b"\0\x03a/b\0\x02hi",
        ];
        [&parts.concat()[..], blake3::hash(&parts.concat()).as_bytes()].concat()
    };
    let mut engine = Engine::new(ON_DISK, false, None, Time::default());
    engine.load(1, &manifest(1)).unwrap();
    assert_eq!(engine.stats().kept, 1);
    assert!(engine.load(2, &manifest(2)).unwrap_err().to_string().starts_with("has format 2"));
}
