//! The two keepers of an object are in different zones.

use overlay_protocol::control::Put;
use overlay_protocol::object::ObjectName;

use super::keeping::put_many;
use super::mesh::{LIMITS, Mesh, Shape, code};
use crate::seeds::for_each_seed;

/// Five members, of which the first three share a zone.
fn in_three_zones(seed: u64) -> Mesh {
    let mut mesh = Mesh::new(Shape::mesh(5), seed, LIMITS);
    mesh.zones = vec![0, 0, 0, 1, 2];
    mesh.crash_and_restart(0..5);
    mesh.run(100);
    mesh
}

fn kept_in_one_zone(mesh: &Mesh, names: &[ObjectName]) -> usize {
    let share_a_zone =
        |keepers: &Vec<usize>| keepers.iter().all(|keeper| mesh.zones[*keeper] == mesh.zones[keepers[0]]);
    names.iter().map(|name| mesh.keepers(*name)).filter(share_a_zone).count()
}

#[test]
fn objects_from_before_the_rule_move_apart_and_survive_restarts_and_the_loss_of_a_zone() {
    let mut at_risk = 0;
    for_each_seed(0..6, |seed| {
        let mut mesh = in_three_zones(seed);
        let names = put_many(&mut mesh, 3);
        at_risk += kept_in_one_zone(&mesh, &names);
        mesh.exclude_own_zones();
        mesh.run(5_000);
        assert_eq!(kept_in_one_zone(&mesh, &names), 0);

        // Without the other zones, the keepers pair up within their own.
        mesh.drain(&[3, 4]);
        mesh.run(5_000);
        assert!(names.iter().all(|name| mesh.keepers(*name).len() >= 2));
        mesh.start(3);
        mesh.start(4);
        mesh.run(5_000);
        assert_eq!(kept_in_one_zone(&mesh, &names), 0);

        for member in 0..3 {
            mesh.kill(member);
        }
        for name in names {
            mesh.get(3..5, name);
        }
    });
    assert!(at_risk > 0);
}

#[test]
fn a_zone_that_is_cut_off_accepts_objects_only_without_the_rule() {
    let mut mesh = in_three_zones(1);
    mesh.disconnect(3);
    mesh.disconnect(4);
    assert_eq!(code(mesh.try_put(0, 10, Put::default())), 200);
    mesh.exclude_own_zones();
    let rejected = mesh.try_put(0, 11, Put::default()).unwrap_err();
    assert!(rejected.code == 503 && rejected.text.contains("another zone"), "{rejected:?}");
}
