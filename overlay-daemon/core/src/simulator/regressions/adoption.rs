//! A daemon has confirmed a message that is ahead of a hole, and loses its origin.

use super::{mesh, subscribe_with_library, with_retention};
use crate::simulator::clients::ApplicationId;
use crate::simulator::directed::{assert_cause, assert_got, assert_got_with_gap, started};
use crate::simulator::ground_truth::{Gaps, RECOVERY_MS};
use crate::simulator::network::{Crash, Host};
use crate::simulator::publisher::SMALL;
use crate::simulator::world::{At, World};

const ORIGIN: Host = 0;
const HOLDER: Host = 1;
const THIRD: Host = 2;

/// Lets a small message overtake a large one on its way to the holder. Returns an application there.
fn overtake(world: &mut World) -> ApplicationId {
    let at_holder = subscribe_with_library(world, At::Only(HOLDER));
    world.network.shape(HOLDER, 100);
    for size in [1_000_000, SMALL] {
        let publisher = world.add_publisher("news", At::Only(ORIGIN), None);
        world.send(publisher, size);
        world.run(500);
    }
    world.run_until("the small message arrives", |world| {
        world.application_ref(at_holder).checker.delivered.contains(&1)
    });
    assert_got(world, [at_holder], 1);
    at_holder
}

/// Makes the holder hear no peer for a while. Returns how many numbers the two messages have got.
fn numbers_after_deafness(mut world: World, peers: &[Host]) -> u64 {
    let at_origin = subscribe_with_library(&mut world, At::Only(ORIGIN));
    let at_holder = overtake(&mut world);
    world.cut_one_way(peers, &[HOLDER]);
    world.run(RECOVERY_MS);
    assert_got(&mut world, [at_holder], 1);
    assert_cause(&mut world, [at_origin], None);

    world.finish();
    assert_got(&mut world, [at_origin, at_holder], 2);
    world.position(at_origin).counts.unwrap().iter().map(|serial| serial.number).sum()
}

#[test]
fn a_daemon_with_bad_links_adopts_nothing_of_an_origin_that_others_reach() {
    let mut world = started(mesh(3, Gaps::Never));
    world.cut_one_way(&[THIRD], &[HOLDER]);
    assert_eq!(numbers_after_deafness(world, &[ORIGIN, THIRD]), 2);
}

#[test]
fn a_daemon_that_adopts_a_message_and_hears_no_peer_causes_no_gap() {
    assert_eq!(numbers_after_deafness(started(mesh(2, Gaps::Never)), &[ORIGIN]), 3);
}

/// The origin crashes, and the holder is alone for a minute. Returns an application at the daemon that it then meets.
fn crash_beside_isolated_holder(world: &mut World) -> ApplicationId {
    let at_third = subscribe_with_library(world, At::Only(THIRD));
    world.cut(&[THIRD], &[ORIGIN, HOLDER]);
    overtake(world);
    world.crash(ORIGIN, Crash::Machine);
    world.run(60_000);
    assert_got(world, [at_third], 0);
    world.heal();
    world.run(RECOVERY_MS);
    at_third
}

#[test]
fn an_isolated_daemon_adopts_a_message_once_it_learns_that_its_origin_is_gone() {
    let mut world = started(with_retention(mesh(3, Gaps::Never), 300_000));
    let at_third = crash_beside_isolated_holder(&mut world);
    assert_got(&mut world, [at_third], 1);
}

#[test]
fn a_message_that_is_evicted_before_its_adoption_is_reported() {
    let mut world = started(with_retention(mesh(3, Gaps::Allowed), 30_000));
    let at_third = crash_beside_isolated_holder(&mut world);
    assert_got_with_gap(&mut world, [at_third], 0);
}

#[test]
fn the_earlier_message_is_not_given_up_while_it_arrives() {
    let mut world = started(mesh(2, Gaps::Never));
    let at_holder = overtake(&mut world);
    world.cut(&[ORIGIN], &[HOLDER]);
    world.run(RECOVERY_MS);
    // The answer takes 20 s, and delays the pings so much that the origin goes missing again.
    world.network.shape(HOLDER, 50);
    world.is_overloaded = true;
    world.heal();
    world.run(60_000);
    assert_got(&mut world, [at_holder], 2);
}
