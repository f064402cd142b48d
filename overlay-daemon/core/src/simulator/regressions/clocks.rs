//! A subscription without counts has only a time. No wall clock may then decide that nothing is missing.

use overlay_protocol::counts::Cause;

use super::super::application::UNTIL_RESUMED;
use super::super::clients::ApplicationId;
use super::super::directed::{NEWS, assert_cause, assert_got, assert_got_with_gap, started};
use super::super::ground_truth::Gaps;
use super::super::network::Host;
use super::super::publisher::SMALL;
use super::super::world::{At, World};
use super::{is_starting, mesh, with_retention};

const HOUR_MS: u32 = 3_600_000;
const DAEMONS: [Host; 3] = [0, 1, 2];

/// A mesh that has run for a while, a sidecar that can't reach it, and a publisher.
fn with_unreachable_sidecar() -> (World, Host, Host) {
    let mut world = started(mesh(DAEMONS.len(), Gaps::Never));
    world.run(20_000);
    let publisher = world.add_publisher("news", At::Only(1), None);
    let sidecar = world.add_topic_sidecar(NEWS, At::Only(0));
    world.cut(&[sidecar], &DAEMONS);
    (world, sidecar, publisher)
}

fn begin_without_counts(world: &mut World, sidecar: Host) -> ApplicationId {
    let id = world.add_application(sidecar, NEWS);
    world.run_until("the sidecar answers", |world| world.application_ref(id).has_begun());
    assert!(world.position(id).counts.is_none());
    id
}

fn set_clock_back(world: &mut World, host: Host) {
    let now = world.now();
    world.subscribers.get_mut(&host).unwrap().set_clock_back(HOUR_MS, now);
}

/// Publishes a message, and heals the network when no margin covers that message any more.
fn publish_and_heal(world: &mut World, publisher: Host) {
    world.run(1_000);
    world.publish(publisher, 1, SMALL);
    world.run(30_000);
    world.heal();
    world.run(30_000);
}

#[test]
fn a_clock_that_is_set_back_while_a_subscription_waits_for_the_mesh_loses_nothing() {
    let (mut world, sidecar, publisher) = with_unreachable_sidecar();
    let id = begin_without_counts(&mut world, sidecar);
    set_clock_back(&mut world, sidecar);
    publish_and_heal(&mut world, publisher);
    assert_cause(&mut world, [id], None);
    assert_got(&mut world, [id], 1);
}

#[test]
fn a_subscription_does_not_take_its_time_from_a_feed_that_is_older_than_a_step_of_the_clock() {
    let (mut world, sidecar, publisher) = with_unreachable_sidecar();
    world.run(1_000);
    set_clock_back(&mut world, sidecar);
    let id = begin_without_counts(&mut world, sidecar);
    publish_and_heal(&mut world, publisher);
    assert_cause(&mut world, [id], None);
    assert_got(&mut world, [id], 1);
}

#[test]
fn a_subscription_to_new_messages_that_waits_for_a_start_longer_than_the_history_gets_a_gap() {
    let mut world = started(with_retention(mesh(DAEMONS.len(), Gaps::Allowed), 10_000));
    let publisher = world.add_publisher("news", At::Only(1), None);
    world.stop(0);
    world.cut(&[0], &[1, 2]);
    world.start(0);
    let id = world.add_library_application(NEWS, At::Only(0));
    world.run_until("the daemon answers", |world| world.application_ref(id).has_begun());
    assert!(is_starting(&world, 0));
    publish_and_heal(&mut world, publisher);
    assert_cause(&mut world, [id], None);
    assert_got_with_gap(&mut world, [id], 0);
}

#[test]
fn a_saved_time_gets_a_gap_and_then_what_the_clock_selects() {
    for (is_set_back, messages) in [(false, 1), (true, 0)] {
        let (mut world, sidecar, publisher) = with_unreachable_sidecar();
        let id = begin_without_counts(&mut world, sidecar);
        assert_cause(&mut world, [id], Some(Cause::Disconnected));
        world.leave(id, UNTIL_RESUMED);
        publish_and_heal(&mut world, publisher);
        if is_set_back {
            set_clock_back(&mut world, sidecar);
        }
        world.resume(id);
        world.run(15_000);
        assert_cause(&mut world, [id], None);
        assert_got_with_gap(&mut world, [id], messages);
    }
}
