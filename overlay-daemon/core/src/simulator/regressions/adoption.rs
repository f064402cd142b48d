//! A daemon adopts a message, and its peers hear of the new number but can't ask for it.

use super::{mesh, subscribe_with_library};
use crate::simulator::directed::{assert_cause, assert_got, started};
use crate::simulator::ground_truth::{Gaps, RECOVERY_MS};
use crate::simulator::publisher::SMALL;
use crate::simulator::world::At;

#[test]
fn a_daemon_that_adopts_a_message_and_hears_no_peer_causes_no_gap() {
    let mut world = started(mesh(3, Gaps::Never));
    let at_origin = subscribe_with_library(&mut world, At::Only(0));
    let at_adopter = subscribe_with_library(&mut world, At::Only(2));
    world.cut_one_way(&[1], &[2]);
    world.network.shape(2, 100);
    for size in [1_000_000, SMALL] {
        let publisher = world.add_publisher("news", At::Only(0), None);
        world.publish(publisher, 1, size);
    }
    world.run_until("the small message arrives", |world| {
        world.application_ref(at_adopter).checker.delivered.contains(&1)
    });
    world.cut_one_way(&[0, 1], &[2]);

    world.run(RECOVERY_MS);
    assert_got(&mut world, [at_adopter], 1);

    let counts = world.position(at_origin).counts.unwrap();
    assert_eq!(counts.iter().map(|serial| serial.number).sum::<u64>(), 3, "no message has a second number");
    assert_cause(&mut world, [at_origin], None);
    world.finish();
    assert_got(&mut world, [at_origin, at_adopter], 2);
}
