//! A mesh that refused most messages would lose none. These are the cases in which it must not slow publishers down.

use super::judge::Bounds;
use super::scene::{Impairment, Mesh, Role, Scene, TOPICS, directed};
use crate::simulator::bottleneck::Bottleneck;
use crate::simulator::load::Load;
use crate::simulator::world::At;

/// A publisher of 20 messages a second keeps three quarters of that after a fault.
fn keeps_its_rate(mesh: Mesh, fault: impl FnOnce(&mut Scene)) {
    let mut scene = directed(Mesh { log_bytes: Some(2 << 20), ..mesh.with_cap(32) });
    scene.add(Role::Steady, At::Only(0), Load::paced(&[8_000], 50));
    scene.run(9_000);
    fault(&mut scene);
    scene.measure(39_000);
    scene.judge(Bounds { rate: 15.0, steady_ms: 5_000, ..Bounds::WITHIN_CAPACITY });
}

/// Half of what that publisher needs.
const THIN: Impairment = Impairment::Thin { bytes_per_ms: 80 };

#[test]
fn a_frozen_daemon_slows_nobody() {
    keeps_its_rate(Mesh::of(3), |scene| scene.impair(2, Impairment::Frozen));
}

#[test]
fn a_daemon_behind_a_thin_link_slows_nobody() {
    keeps_its_rate(Mesh::of(3), |scene| scene.impair(2, THIN));
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_daemon_behind_a_thin_link_slows_nobody_in_a_ring() {
    keeps_its_rate(Mesh { fanout: 2, ..Mesh::of(6) }, |scene| scene.impair(scene.chain(2)[1], THIN));
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_third_of_the_daemons_behind_thin_links_slow_nobody() {
    keeps_its_rate(Mesh::of(6), |scene| {
        scene.impair(4, THIN);
        scene.impair(5, THIN);
    });
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_daemon_behind_a_thin_link_does_not_slow_a_publisher_that_fills_the_cap() {
    let mut scene = directed(Mesh::of(3).with_cap(32));
    scene.add_greedy([0], &[8_000]);
    scene.run(9_000);
    scene.impair(2, THIN);
    scene.measure(39_000);
    scene.judge(Bounds { useful_percent: 85.0, ..Bounds::OVERLOAD });
}

#[test]
fn a_subscriber_that_hardly_reads_slows_nobody() {
    keeps_its_rate(Mesh::of(3), |scene| {
        let slow = scene.world.add_library_application(TOPICS, At::Only(1));
        let trickle = Bottleneck { bytes_per_ms: 1, queue_bytes: 64 * 1024, until: scene.world.now() + 39_000 };
        scene.world.congest(&[1], &[slow.host], trickle);
    });
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn one_publisher_at_nine_daemons_gets_the_cap() {
    let mut scene = directed(Mesh::of(9).with_cap(16));
    scene.add_greedy([0], &[40_000]);
    scene.measure(39_000);
    scene.judge(Bounds::OVERLOAD);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_burst_of_three_times_the_cap_at_each_daemon_passes() {
    let mut scene = directed(Mesh::of(9).with_cap(16));
    for daemon in 0..9 {
        scene.add(Role::Steady, At::Only(daemon), Load { count: 48, ..Load::greedy(&[4_000]).with_default_timeout() });
    }
    scene.measure(11_000);
    scene.judge(Bounds { recovery_ms: 40_000, ..Bounds::WITHIN_CAPACITY });
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn writes_go_on_in_a_partition_and_while_others_catch_up() {
    let mut scene = directed(Mesh::of(5).with_cap(16));
    for daemon in [0, 3] {
        scene.add(Role::Steady, At::Only(daemon), Load::paced(&[40_000], 200));
    }
    scene.measure(6_000);
    scene.separate(&[3, 4]);
    scene.measure(24_000);
    scene.world.heal();
    scene.measure(30_000);
    let restarted = [1, 2];
    for daemon in restarted {
        scene.world.terminate(daemon);
    }
    for daemon in restarted {
        scene.world.stop(daemon);
        scene.start(daemon);
    }
    scene.measure(18_000);
    // The restarted daemons fetch 800 messages. Through one session, that takes 50 s.
    scene.judge(Bounds { steady_ms: 5_000, recovery_ms: 40_000, ..Bounds::WITHIN_CAPACITY });
}
