//! A daemon returns from a pause or a cut, and it knows other origins than the rest of the mesh.

use overlay_protocol::counts::Cause;

use super::{await_sessions, mesh, slow_down, subscribe_with_library};
use crate::simulator::application::UNTIL_RESUMED;
use crate::simulator::clients::ApplicationId;
use crate::simulator::directed::{NEWS, assert_cause, assert_got, assert_got_with_gap, started};
use crate::simulator::ground_truth::{CURRENT_MS, Gaps, RECOVERY_MS};
use crate::simulator::network::Crash;
use crate::simulator::publisher::{LARGE, SMALL};
use crate::simulator::world::{At, World};

/// Only a paused daemon has an old message, and a new one that an application lacks. The others have restarted, and the
/// application has just been told that its position is unknown.
fn with_paused_survivor() -> (World, ApplicationId) {
    let mut world = started(mesh(3, Gaps::Allowed));
    let old = world.add_publisher("news", At::Only(0), None);
    world.publish(old, 1, SMALL);
    world.run(5_000);
    let application = subscribe_with_library(&mut world, At::Only(1));
    world.leave(application, UNTIL_RESUMED);
    let new = world.add_publisher("news", At::Only(2), None);
    world.publish(new, 1, LARGE);
    world.run(1_000);
    world.stop(0);
    world.stop(1);
    world.run(1_000);
    world.pause(2);
    world.run(CURRENT_MS);
    world.start_all();
    world.resume(application);
    let is_unknown = |world: &World| world.application_ref(application).cause() == Some(Cause::UnknownPosition);
    world.run_until("the position is unknown", is_unknown);
    assert_got(&mut world, [application], 0);
    (world, application)
}

/// The paused daemon goes on. It names its origins at once, but its large message takes seconds.
fn unpause_behind_slow_links(world: &mut World) {
    slow_down(world, &[2], &[0, 1], 20);
    world.unpause(2);
    await_sessions(world, 2);
    world.run(1_000);
    assert_eq!(world.daemons[&1].core.doubt(), None, "only the subscription may be behind");
}

#[test]
fn an_unknown_position_becomes_current_only_after_the_messages_of_a_daemon_that_returns() {
    let (mut world, application) = with_paused_survivor();
    unpause_behind_slow_links(&mut world);
    assert_cause(&mut world, [application], Some(Cause::Behind));
    world.finish();
    assert_got(&mut world, [application], 1);
}

#[test]
fn an_application_that_resumes_just_after_a_daemon_has_returned_is_current_only_after_its_messages() {
    let (mut world, application) = with_paused_survivor();
    world.leave(application, UNTIL_RESUMED);
    unpause_behind_slow_links(&mut world);
    world.resume(application);
    world.run(300);
    assert_cause(&mut world, [application], Some(Cause::Behind));
    world.finish();
    assert_got(&mut world, [application], 1);
}

/// These are limits of the promise: see `Loss::SurvivorUnknown` and `Checker::narrow_history`.
#[test]
fn the_messages_of_a_daemon_that_all_others_have_forgotten_are_reported_and_then_come_as_new() {
    let (mut world, application) = with_paused_survivor();
    world.run_until("the application is current", |world| world.application_ref(application).checker.is_current);
    assert_got_with_gap(&mut world, [application], 0);
    assert_eq!(world.truth.coverage.reported, 1);
    assert_eq!(world.finish().history, 1);
    assert_got_with_gap(&mut world, [application], 2);
}

/// An application waits at daemon 3, which is cut off. Its position leaves out a retired origin, whose message that
/// daemon would deliver as long as it does not know of the retirement.
fn with_unknown_retirement(gaps: Gaps) -> (World, ApplicationId) {
    let mut world = started(mesh(4, gaps));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.publish(publisher, 1, SMALL);
    world.run(5_000);
    let application = subscribe_with_library(&mut world, At::First(1));
    let first_counts = world.position(application).counts.unwrap();
    let origin = first_counts.iter().find(|serial| serial.number == 1).unwrap().origin;
    world.cut(&[0, 1, 2], &[3]);
    world.stop(0);
    world.start(0);
    let is_left_out = |world: &World| world.position(application).counts.is_some_and(|counts| !counts.lists(origin));
    world.run_until("the position leaves out the first origin", is_left_out);

    for feed in world.subscribers.get_mut(&application.host).unwrap().upstream.feeds.values_mut() {
        feed.connection.addresses = vec![3];
    }
    world.move_client(application.host, 3);
    world.run(2_000);
    assert_cause(&mut world, [application], Some(Cause::Isolated));
    (world, application)
}

#[test]
fn a_daemon_that_was_cut_off_reads_a_position_only_once_a_peer_has_told_it_the_retirements() {
    let (mut world, application) = with_unknown_retirement(Gaps::Never);
    assert_eq!(world.finish().history, 1);
    assert_got(&mut world, [application], 0);
}

#[test]
fn a_first_peer_that_has_just_started_gets_time_to_learn_the_retirements() {
    let (mut world, application) = with_unknown_retirement(Gaps::Allowed);
    world.crash_together(&[1, 2], Crash::Process);
    world.heal();
    world.cut(&[0], &[1, 3]);
    world.start(1);
    world.run(400);
    assert_cause(&mut world, [application], Some(Cause::Partition));
    // Only daemon 2 leads to the retirement.
    world.start(2);
    assert_eq!(world.finish().history, 1);
    assert!(world.application(application).checker.delivered.is_empty());
}

/// A cut hides the only holder of a missing daemon's message. Returns how long it has taken to notice that cut.
fn hide_last_holder(after_ms: u64) -> u64 {
    let mut world = started(mesh(4, Gaps::Never));
    let application = subscribe_with_library(&mut world, At::Only(0));
    let publisher = world.add_publisher("news", At::Only(3), None);
    world.cut(&[0], &[2, 3]);
    world.cut(&[1], &[3]);
    world.run(CURRENT_MS + after_ms);
    slow_down(&mut world, &[2], &[1], 1_000);
    world.publish(publisher, 1, 1_000_000);
    world.crash(3, Crash::Process);
    world.run(500);
    world.cut(&[1], &[2]);
    let cut_at = world.now();
    world.run_until("the cut is noticed", |world| world.application_ref(application).cause() == Some(Cause::Partition));
    let unnoticed_ms = world.now() - cut_at;
    assert_got(&mut world, [application], 0);
    world.heal();
    world.run(RECOVERY_MS);
    world.finish();
    assert_got(&mut world, [application], 1);
    unnoticed_ms
}

#[test]
fn the_message_of_a_missing_daemon_is_not_given_up_before_a_cut_can_be_noticed() {
    // The time depends on when the last ping was sent.
    let unnoticed_ms = [0, 1_000, 2_000, 3_000, 4_000].map(hide_last_holder);
    assert!(unnoticed_ms.iter().any(|ms| *ms > 6_000), "{unnoticed_ms:?}");
}

/// This is a limit of the promise.
#[test]
fn an_old_message_comes_as_new_if_only_a_daemon_that_missed_the_retirement_of_its_origin_survives() {
    let mut world = started(mesh(3, Gaps::Allowed));
    let publisher = world.add_publisher("news", At::Only(2), None);
    world.publish(publisher, 1, SMALL);
    world.run(1_000);
    world.crash(2, Crash::Process);
    world.start(2);
    world.run(3_000);
    world.cut(&[1], &[0, 2]);
    world.run(45_000);
    let application = subscribe_with_library(&mut world, At::Only(0));
    assert_got(&mut world, [application], 0);
    world.crash_together(&[0, 2], Crash::Process);
    world.finish();
    assert_got_with_gap(&mut world, [application], 1);
}

/// This is a limit of the promise.
#[test]
fn an_old_message_comes_as_new_if_a_subscription_begins_while_only_a_paused_daemon_has_it() {
    let mut world = started(mesh(4, Gaps::Allowed));
    let publisher = world.add_publisher("news", At::Only(2), None);
    world.publish(publisher, 1, LARGE);
    world.run(5_000);
    world.pause(2);
    // The new daemons hear of the message, but do not get it.
    world.crash_together(&[0, 3], Crash::Process);
    slow_down(&mut world, &[1], &[0, 3], 20);
    world.start(0);
    world.start(3);
    world.run(1_000);
    world.crash(1, Crash::Process);
    let application = world.add_library_application(NEWS, At::Only(0));
    world.run_until("the cut is noticed", |world| world.application_ref(application).cause() == Some(Cause::Partition));
    assert_eq!(world.finish().history, 1);
    assert_got_with_gap(&mut world, [application], 1);
}
