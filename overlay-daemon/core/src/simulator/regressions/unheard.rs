//! Two daemons, usually 2 and 3, accept a message behind a cut, and crash. Whether an application gets a gap depends on
//! what the others have heard of their processes.

use super::{await_sessions, is_starting, mesh, subscribe_with_library};
use crate::simulator::application::UNTIL_RESUMED;
use crate::simulator::directed::{
    ApplicationPair, NEWS, assert_cause, assert_got, assert_got_with_gap, started, subscribe,
};
use crate::simulator::excuses::Exemption;
use crate::simulator::ground_truth::{CURRENT_MS, Gaps, RECOVERY_MS};
use crate::simulator::network::Crash;
use crate::simulator::process_set::ProcessSet;
use crate::simulator::publisher::SMALL;
use crate::simulator::world::{At, World};

fn with_applications(members: usize) -> (World, ApplicationPair) {
    let mut world = started(mesh(members, Gaps::Allowed));
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    (world, applications)
}

/// Lets the pair lose a message, and finishes. Returns why an application may lack it without a gap.
fn lose_message(world: &mut World) -> Option<Exemption> {
    world.run_until("daemon 3 is ready", |world| !is_starting(world, 3));
    let publisher = world.add_publisher("news", At::Only(2), None);
    world.publish(publisher, 1, SMALL);
    world.crash_together(&[2, 3], Crash::Process);
    let coverage = world.finish();
    assert_eq!(coverage.reported + coverage.exempt, 2);
    world.truth.exemption(0, ProcessSet::EMPTY)
}

#[test]
fn a_daemon_that_ends_with_a_peer_of_which_only_its_row_has_told_causes_a_gap() {
    let (mut world, applications) = with_applications(4);
    world.stop(3);
    world.run(1_000);
    world.cut(&[0, 1], &[3]);
    // The row of daemon 2 names the new process, whose own row stays behind a cut.
    world.start(3);
    await_sessions(&mut world, 2);
    world.cut_one_way(&[3], &[2]);
    world.run(1_500);
    world.heal();
    world.cut(&[0, 1], &[2, 3]);
    // Nothing that the new process has sent has crossed the cut, so the checker alone would not insist on a gap.
    assert_eq!(lose_message(&mut world), Some(Exemption::ReplacedUnheard));
    assert_got_with_gap(&mut world, applications, 0);
}

/// This is a limit of the promise.
#[test]
fn the_successor_of_a_drained_daemon_that_ends_unheard_with_its_peer_can_lose_a_message_without_a_gap() {
    let (mut world, applications) = with_applications(4);
    world.stop(3);
    world.run(1_000);
    world.cut(&[0, 1], &[2, 3]);
    world.start(3);
    assert_eq!(lose_message(&mut world), Some(Exemption::ReplacedUnheard));
    assert_got(&mut world, applications, 0);
}

#[test]
fn a_newcomer_that_ends_unheard_with_its_only_peer_causes_a_gap() {
    let (mut world, applications) = with_applications(3);
    world.announce_newcomers(4);
    world.cut(&[0, 1], &[2, 3]);
    world.start(3);
    lose_message(&mut world);
    assert_got_with_gap(&mut world, applications, 0);
}

/// The session begins just before the cut, so the newcomer's row arrives, but the newcomer is never within reach. Its peer
/// seems to be within reach for longer than the wait for a retirement. Only the daemon with the lowest id is so fast.
#[test]
fn a_newcomer_that_was_met_only_for_a_moment_and_ends_with_its_peer_causes_a_gap() {
    // How long the peer seems to be within reach depends on its last ping.
    for (survivor, peer, delay_ms) in [(0, 1, 0), (0, 1, 3_000), (1, 0, 0), (1, 0, 3_000)] {
        let mut world = started(mesh(2, Gaps::Allowed));
        let applications = subscribe(&mut world, NEWS, At::Only(survivor));
        world.run(delay_ms);
        world.announce_newcomers(3);
        world.start(2);
        let newcomer = world.truth.latest_process(2);
        while !world.daemons[&survivor].heard.overlaps(newcomer) {
            world.run(1);
        }
        world.run(20);
        world.cut(&[survivor], &[peer, 2]);
        let publisher = world.add_publisher("news", At::Only(peer), None);
        world.publish(publisher, 1, SMALL);
        world.run(CURRENT_MS);
        world.crash_together(&[peer, 2], Crash::Process);
        assert!(world.truth.messages[0].holders.overlaps(newcomer));
        assert_eq!(world.finish().reported, 2);
        assert_got_with_gap(&mut world, applications, 0);
    }
}

/// Starts daemon 3 behind the cut, and lets it confirm a message of daemon 2.
fn accept_with_unheard_daemon(world: &mut World) {
    world.start(3);
    world.run_until("daemon 3 is ready", |world| !is_starting(world, 3));
    let publisher = world.add_publisher("news", At::Only(2), None);
    world.publish(publisher, 1, SMALL);
    let unheard = world.truth.latest_process(3);
    assert!(world.truth.messages[0].holders.overlaps(unheard));
    assert!(!world.daemons[&0].heard.overlaps(unheard));
}

/// Replaces daemon 2 on this side of the cut, while daemon 3 stays away.
fn replace_crashed_peer(world: &mut World) {
    world.crash(2, Crash::Process);
    world.heal_except(3);
    world.start(2);
    world.run(RECOVERY_MS);
}

#[test]
fn a_crash_beside_an_unheard_daemon_that_stays_away_causes_a_gap() {
    let cut = |world: &mut World| world.cut(&[0, 1], &[2, 3]);
    // Each leaves the others with another last row of daemon 2.
    type Beginning<'a> = (usize, &'a dyn Fn(&mut World));
    let beginnings: [Beginning<'_>; 4] = [
        // It has a newcomer.
        (3, &|world| {
            world.announce_newcomers(4);
            world.run(1_000);
            cut(world);
        }),
        // It is from before the mesh grew.
        (3, &|world| {
            cut(world);
            world.announce_newcomers(4);
        }),
        // It has a peer without a session.
        (4, &|world| {
            world.stop(3);
            world.run(1_000);
            cut(world);
        }),
        // It has a session with a process that has drained since.
        (4, &|world| {
            world.cut(&[2], &[0, 1, 3]);
            world.stop(3);
            world.heal();
            cut(world);
        }),
    ];
    for (members, begin) in beginnings {
        for cut_ms in [0, 15_000] {
            let (mut world, applications) = with_applications(members);
            begin(&mut world);
            accept_with_unheard_daemon(&mut world);
            world.run(cut_ms);
            replace_crashed_peer(&mut world);
            assert_cause(&mut world, applications, None);
            assert_got_with_gap(&mut world, applications, 0);
            assert_eq!(world.finish().exempt, 0);
            assert_got_with_gap(&mut world, applications, 1);
        }
    }
}

#[test]
fn a_daemon_that_crashes_with_an_unheard_newcomer_and_is_removed_with_it_causes_a_gap() {
    let (mut world, applications) = with_applications(3);
    world.announce_newcomers(4);
    world.run(1_000);
    world.cut(&[0, 1], &[2, 3]);
    accept_with_unheard_daemon(&mut world);
    world.crash_together(&[2, 3], Crash::Process);
    world.newcomers.clear();
    world.replan(2);
    world.reload_all_peers();
    world.run(RECOVERY_MS);
    assert_cause(&mut world, applications, None);
    assert_got_with_gap(&mut world, applications, 0);
}

/// This is a limit of the promise.
#[test]
fn a_message_of_an_unheard_successor_and_an_unheard_newcomer_comes_when_the_newcomer_returns() {
    let (mut world, applications) = with_applications(3);
    world.announce_newcomers(4);
    world.stop(2);
    world.run(1_000);
    world.cut(&[0, 1], &[2, 3]);
    world.start(2);
    accept_with_unheard_daemon(&mut world);
    replace_crashed_peer(&mut world);
    assert_cause(&mut world, applications, None);
    assert_got(&mut world, applications, 0);
    assert_eq!(world.application_ref(applications[0]).checker.postponed, [0]);
    world.finish();
    assert_got(&mut world, applications, 1);
}

/// This is a limit of the promise.
#[test]
fn an_earlier_position_gets_no_gap_for_a_pair_that_only_the_application_has_met() {
    let mut world = started(mesh(4, Gaps::Allowed));
    let application = subscribe_with_library(&mut world, At::First(0));
    world.stop(2);
    world.stop(3);
    world.run(1_000);
    world.cut(&[0, 1], &[2, 3]);
    world.start_all();
    world.run_until("the pair is ready", |world| !is_starting(world, 2) && !is_starting(world, 3));
    let publisher = world.add_publisher("news", At::Only(2), None);
    world.publish(publisher, 1, SMALL);
    world.move_client(application.host, 2);
    world.run_until("it has the message", |world| !world.application_ref(application).checker.delivered.is_empty());
    world.leave(application, UNTIL_RESUMED);
    world.application(application).rewinds = true;
    world.crash_together(&[2, 3], Crash::Process);
    assert_eq!(world.finish().exempt, 1);
}
