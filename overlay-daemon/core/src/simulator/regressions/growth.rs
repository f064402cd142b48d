//! Newcomers come and go while the mesh is still busy with an earlier change.

use overlay_protocol::counts::Cause;

use super::mesh;
use crate::simulator::directed::{ApplicationPair, NEWS, assert_cause, assert_got, started, subscribe};
use crate::simulator::ground_truth::{CURRENT_MS, Gaps, RECOVERY_MS};
use crate::simulator::network::Crash;
use crate::simulator::publisher::SMALL;
use crate::simulator::scaling::LINGER_MS;
use crate::simulator::world::{At, World};

/// Starts the newcomers, and asserts that the applications have never been in doubt about the mesh.
fn finish_without_doubt(mut world: World, applications: ApplicationPair) {
    world.start_all();
    world.await_ready();
    world.promote_ready_newcomers();
    world.run(LINGER_MS);
    world.finish();
    for id in applications {
        // A subscription counts as disconnected until a daemon has accepted it.
        let causes = &world.application(id).causes;
        assert!(causes.iter().all(|cause| *cause == Cause::Disconnected), "{causes:?}");
    }
}

#[test]
fn a_mesh_that_grows_again_while_removed_daemons_still_drain_causes_no_doubt() {
    let mut world = started(mesh(5, Gaps::Never));
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    world.replan(3);
    world.terminate(3);
    world.terminate(4);
    world.reload_all_peers();
    world.announce_newcomers(5);
    assert_eq!(world.daemons.len(), 5, "the removed daemons must still run");
    world.run_until("the removed daemons have stopped", |world| world.daemons.len() == 3);
    world.run(5_000);
    finish_without_doubt(world, applications);
}

/// First sessions also end at once if both sides have dialed.
#[test]
fn a_newcomer_whose_first_sessions_end_at_once_causes_no_doubt() {
    let mut world = started(mesh(3, Gaps::Never));
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    world.announce_newcomers(5);
    world.start(3);
    world.run(700);
    assert_eq!(world.daemons[&3].core.ready_peers(), 3);
    world.crash(3, Crash::Process);
    world.run(5_000);
    finish_without_doubt(world, applications);
}

#[test]
fn a_rolling_restart_while_a_newcomer_is_pending_causes_no_gap() {
    let mut world = started(mesh(3, Gaps::Never));
    let applications = subscribe(&mut world, NEWS, At::First(0));
    world.announce_newcomers(4);
    for host in [2, 1, 0] {
        world.stop(host);
        world.start(host);
        world.run(15_000);
    }
    world.finish();
    assert_got(&mut world, applications, 0);
}

/// The other daemon is absent before the crashed process is retired, but only after that process was replaced.
#[test]
fn a_growth_or_a_restart_right_after_a_crash_causes_no_gap() {
    let absences: [fn(&mut World); 2] = [|world| world.announce_newcomers(5), |world| world.stop(3)];
    for absence in absences {
        let mut world = mesh(4, Gaps::Never);
        for config in &mut world.configs {
            config.drain.delay_ms = 500;
        }
        let mut world = started(world);
        let applications = subscribe(&mut world, NEWS, At::Only(0));
        world.crash(2, Crash::Process);
        world.start(2);
        let replaced_at = world.now();
        world.await_ready();
        absence(&mut world);
        assert!(world.now() < replaced_at + 5_000, "the crashed process must not be retired yet");
        world.run(RECOVERY_MS);
        assert_cause(&mut world, applications, None);
        world.finish();
        assert_got(&mut world, applications, 0);
    }
}

/// Daemon 0 learns what daemon 2 believes, and daemon 2 has not noticed the second cut yet. So the time in which an
/// application must be told of daemons 3 and 4 begins anew.
#[test]
fn a_newcomer_that_bridges_an_old_cut_just_after_a_second_one_leaves_the_mesh_in_doubt() {
    let mut world = started(mesh(5, Gaps::Never));
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    let publisher = world.add_publisher("news", At::Only(3), None);
    world.announce_newcomers(6);
    world.cut(&[0, 1], &[2, 3, 4]);
    world.run(20_000);
    assert_cause(&mut world, applications, Some(Cause::Partition));
    world.publish(publisher, 1, SMALL);
    world.run(100);
    world.cut(&[2, 5], &[3, 4]);
    world.start(5);
    world.run(2_000);
    assert_got(&mut world, applications, 1);
    world.run(CURRENT_MS);
    assert_cause(&mut world, applications, Some(Cause::Partition));
    world.finish();
}
