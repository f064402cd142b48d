//! A daemon freezes with a message in its socket, and the publisher repeats that elsewhere. The daemon thaws after the mesh
//! has forgotten the id, and accepts the message as new.

use overlay_protocol::client::subscriber::Position;

use super::super::application::UNTIL_RESUMED;
use super::super::clients::ApplicationId;
use super::super::directed::{NEWS, started};
use super::super::faults::Timers;
use super::super::ground_truth::{Gaps, MessageIndex};
use super::super::load::DEFAULT_TIMEOUT_MS;
use super::super::network::Host;
use super::super::publisher::SMALL;
use super::super::world::{At, World};
use super::{mesh, with_retention};

const RETENTION_MS: u64 = 10_000;
const FROZEN: Host = 0;

/// A mesh with a sidecar at daemon 1, whose application has got the message that also waits at the frozen daemon.
fn with_message_in_socket(configure: impl FnOnce(&mut World)) -> (World, ApplicationId, MessageIndex) {
    let mut world = with_retention(mesh(3, Gaps::Allowed), RETENTION_MS);
    // The publisher's session outlasts the freeze.
    world.configs[FROZEN].overlay.idle_timeout_ms = 600_000;
    configure(&mut world);
    let mut world = started(world);
    let sidecar = world.add_idle_sidecar(At::Only(1));
    let application = world.add_application(sidecar, NEWS);
    let publisher = world.add_publisher("news", At::First(FROZEN), None);
    world.run(2_000);
    world.publish(publisher, 1, SMALL);
    world.pause(FROZEN);
    let message = world.send(publisher, SMALL);
    world.run_until("it is repeated", |world| world.application_ref(application).checker.delivered.contains(&message));
    (world, application, message)
}

/// Publishes one message each in so many flows.
fn publish_others(world: &mut World, flows: usize) {
    for _ in 0..flows {
        let publisher = world.add_publisher("news", At::Only(2), None);
        world.publish(publisher, 1, SMALL);
    }
}

fn times_got(world: &World, id: ApplicationId, message: MessageIndex) -> usize {
    world.application_ref(id).checker.arrivals.iter().filter(|(index, _)| *index == message).count()
}

#[test]
fn resuming_after_a_message_that_is_logged_again_skips_nothing() {
    // A daemon that has forgotten the flow can't tell that the message is a repeat.
    let (mut world, application, message) = with_message_in_socket(|world| world.truth.tables.daemon_flows = Some(2));
    // A client may name its last message beside exact counts too.
    let position = Position { is_exact: false, ..world.position(application) };
    let subscriber = world.subscribers.get_mut(&application.host).unwrap();
    subscriber.applications[application.index].leave(&position, UNTIL_RESUMED, &world.network, &mut world.truth);
    world.run(2 * RETENTION_MS + 3_000);
    let witness = world.add_library_application(NEWS, At::Only(1));
    world.run(1_000);
    publish_others(&mut world, 3);
    world.thaw(FROZEN, Timers::Last);
    world.run_until("the message is logged again", |world| times_got(world, witness, message) == 1);

    world.resume(application);
    world.finish();
    let checker = &world.application_ref(application).checker;
    assert_eq!(checker.delivered.len(), 5, "{:?}", checker.gaps);
}

#[test]
fn a_repeat_is_recognised_after_its_publisher_has_skipped_the_next_number() {
    let (mut world, application, message) = with_message_in_socket(|_| {});
    let publisher = *world.publishers.keys().next().unwrap();
    world.cut(&[publisher], &[1, 2]);
    world.send(publisher, SMALL);
    world.run(DEFAULT_TIMEOUT_MS + 1);
    world.heal();
    world.move_client(publisher, 1);
    world.publish(publisher, 1, SMALL);
    world.run(2 * RETENTION_MS + 3_000);
    assert!(
        !world.truth.given_up_at.is_empty()
            && !world.application_ref(application).checker.delivered.contains(&(message + 1))
    );
    let witness = world.add_library_application(NEWS, At::Only(1));
    world.run(1_000);
    world.thaw(FROZEN, Timers::Last);
    world.finish();
    assert_eq!(times_got(&world, witness, message), 0);
    assert!(!world.application_ref(witness).checker.gaps.is_empty(), "the repeat has not reached the mesh");
}

#[test]
fn a_repeat_from_a_frozen_daemon_becomes_a_gap_for_a_reader_that_has_forgotten_it() {
    let (mut world, application, message) =
        with_message_in_socket(|world| world.truth.tables.subscriber.reader_flows = 0);
    let first_feed = world.application_ref(application).feed();
    world.add_application(application.host, &["stock"]);
    publish_others(&mut world, 8);
    world.run(2 * RETENTION_MS + 3_000);
    assert_ne!(world.application_ref(application).feed(), first_feed);
    world.thaw(FROZEN, Timers::Last);
    world.finish();
    assert_eq!(times_got(&world, application, message), 1);
    assert_eq!(world.application_ref(application).checker.gaps.len(), 1, "the repeat has not reached the mesh");
}
