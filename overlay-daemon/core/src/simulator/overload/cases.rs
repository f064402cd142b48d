//! Each cap and each kind of link is the bottleneck once.

use overlay_protocol::config::Profile;

use super::figures::Figures;
use super::judge::Bounds;
use super::scene::{Impairment, MBIT, MIB, Mesh, Role, Scene, directed};
use crate::simulator::load::Load;
use crate::simulator::world::At;

fn one_publisher(mesh: Mesh, sizes: &'static [usize], ms: u64, useful_percent: f64) {
    let mut scene = directed(mesh);
    scene.add_greedy([0], sizes);
    scene.run(10_000);
    scene.measure(ms);
    // The messages in flight, 32 at most, must still cross the link when the load ends.
    let drain_ms = mesh.link.map_or(0, |link| (Load::greedy(sizes).concurrency.min(32) * sizes[0]) as u64 / link);
    let recovery_ms = Bounds::OVERLOAD.recovery_ms.max(drain_ms);
    scene.judge(Bounds { useful_percent, copies_in: 1.2, recovery_ms, ..Bounds::OVERLOAD });
}

fn thin_pair() -> Mesh {
    Mesh { link: Some(2 * MBIT), ..Mesh::of(2) }
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn one_publisher_fills_a_cap_that_is_below_its_window() {
    one_publisher(Mesh { profile: Profile::Macronode, ..Mesh::of(2).with_cap(32) }, &[5_000], 60_000, 85.0);
}

#[test]
fn one_publisher_fills_a_link_with_small_messages() {
    // A session may send 200 messages a second, which would not fill 2 Mbit/s.
    one_publisher(Mesh { link: Some(MBIT / 2), ..Mesh::of(2) }, &[1_024], 30_000, 75.0);
}

#[test]
fn one_publisher_fills_a_link_with_medium_messages() {
    one_publisher(thin_pair(), &[60_000], 60_000, 85.0);
}

#[test]
fn one_publisher_fills_a_link_with_large_messages() {
    one_publisher(thin_pair(), &[MIB], 120_000, 85.0);
}

/// The messages need half of the link, so catching up takes as long as the outage, once the sessions are back.
fn outage_of_a_half_used_link(mbit: u64) {
    let mut scene = directed(Mesh::of(5));
    scene.world.network.shape(4, mbit * MBIT);
    scene.add(Role::Steady, At::Only(0), Load::paced(&[MIB], 16_000 / mbit));
    scene.run(10_000);
    scene.separate(&[4]);
    scene.run(10_000);
    scene.world.heal();
    scene.run(40_000);
    scene.measure(40_000);
    scene.judge(Bounds { copies_in: 1.2, lag_ms: 10_000, ..Bounds::WITHIN_CAPACITY });
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_daemon_behind_a_half_used_link_catches_up_after_an_outage() {
    outage_of_a_half_used_link(20);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_daemon_behind_a_thinner_half_used_link_catches_up_after_an_outage() {
    outage_of_a_half_used_link(5);
}

#[test]
fn a_large_message_crosses_a_thin_uplink_once_for_each_peer() {
    let mut scene = directed(Mesh::of(5));
    scene.world.network.shape(4, 5 * MBIT);
    scene.add(Role::Large, At::Only(4), Load { count: 6, ..Load::paced(&[MIB], 15_000).with_default_timeout() });
    scene.measure(90_000);
    scene.judge(Bounds { copies_out: 4.6, ..Bounds::WITHIN_CAPACITY });
}

#[test]
fn values_and_large_messages_pass_beside_small_ones_that_use_up_the_cap() {
    let mut scene = directed(Mesh::of(2).with_cap(32));
    scene.add_greedy([0], &[100]);
    scene.run(6_000);
    scene.add_values(0);
    scene.add_large(0);
    scene.add_quiet(0);
    scene.measure(30_000);
    scene.judge(Bounds::OVERLOAD);
}

fn nine() -> Mesh {
    Mesh::of(9).with_cap(16)
}

/// Adds a quiet publisher and values to the load. `rate` counts only the messages of the others.
fn judge_crowd(mut scene: Scene, ms: u64, rate: f64) -> Figures {
    scene.run(15_000);
    scene.add_quiet(0);
    scene.add_values(0);
    scene.measure(ms);
    let unready = scene.mesh.daemons / 2;
    scene.judge(Bounds { rate: rate + 1.0, unready, ..Bounds::OVERLOAD })
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn publishers_at_all_daemons_are_slowed_down() {
    let mut scene = directed(nine());
    scene.add_greedy(0..9, &[40_000]);
    judge_crowd(scene, 45_000, 25.0);
}

/// Each of the four has a peer that keeps up.
#[test]
#[ignore = "takes long: tests/run cores"]
fn publishers_on_one_side_of_a_ring_are_slowed_down() {
    let mut scene = directed(Mesh { fanout: 2, ..nine() });
    scene.add_greedy(scene.chain(4), &[60_000]);
    judge_crowd(scene, 75_000, 14.0);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn publishers_of_large_messages_are_slowed_down() {
    let mut scene = directed(nine());
    scene.add_greedy(0..9, &[500_000]);
    let figures = judge_crowd(scene, 45_000, 1.8);
    assert!(figures.probes > 0, "no throttled message has asked before its upload");
}

/// Each offers only 7 kB a second. Together, they offer twice what the two sessions to the rest of the ring carry, even
/// if those pack the messages into frames of 64 KiB.
#[test]
#[ignore = "takes long: tests/run cores"]
fn many_small_publishers_are_slowed_down() {
    let mut scene = directed(Mesh { fanout: 2, log_bytes: Some(8 << 20), ..Mesh::of(9).with_cap(4) });
    for daemon in scene.chain(4).repeat(36) {
        scene.add(Role::Bulk, At::Only(daemon), Load::paced(&[14_000], 2_000));
        scene.world.run(14);
    }
    scene.run(15_000);
    scene.add_quiet(0);
    scene.measure(45_000);
    // At the cap, one message of each publisher takes 36 s.
    scene.judge(Bounds { stall_ms: u64::MAX, ..Bounds::OVERLOAD });
}

/// The third daemon lags alone, although its link is as good as the others'.
#[test]
#[ignore = "takes long: tests/run cores"]
fn two_publishers_among_three_equal_daemons_wait_for_the_third() {
    let mut scene = directed(Mesh { link: Some(4 * MBIT), log_bytes: Some(8 << 20), ..Mesh::of(3) });
    scene.add_greedy(0..2, &[34_000]);
    judge_crowd(scene, 45_000, 0.0);
}

/// One message fills the window, and its publisher is the first to know when it is confirmed.
#[test]
#[ignore = "takes long: tests/run cores"]
fn publishers_of_large_messages_at_one_daemon_take_turns() {
    let mut scene = directed(Mesh { log_bytes: Some(7 << 20), ..Mesh::of(2).with_cap(16) });
    scene.add_greedy([0, 0, 0], &[MIB]);
    scene.measure(40_000);
    scene.judge(Bounds { stall_ms: 15_000, ..Bounds::OVERLOAD });
}

/// The slow daemon leaves its neighbour one useful session, which must carry the messages of all three publishers.
#[test]
#[ignore = "takes long: tests/run cores"]
fn publishers_in_a_ring_wait_for_the_neighbour_of_a_slow_daemon() {
    let mut scene = directed(Mesh { fanout: 2, log_bytes: Some(10 << 20), ..Mesh::of(6).with_cap(16) });
    let ring = scene.chain(6);
    scene.impair(ring[0], Impairment::Thin { bytes_per_ms: 320 });
    scene.add_greedy([ring[2], ring[3], ring[5]], &[200_000]);
    scene.measure(60_000);
    scene.judge(Bounds::OVERLOAD);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn publishers_beside_a_frozen_daemon_are_slowed_down() {
    let mut scene = directed(nine());
    scene.impair(8, Impairment::Frozen);
    scene.add_greedy(0..8, &[40_000]);
    judge_crowd(scene, 45_000, 0.0);
}

#[test]
#[ignore = "it takes a minute"]
fn publishers_in_a_mesh_of_100_daemons_are_slowed_down() {
    let mut scene = directed(Mesh { log_bytes: Some(16 << 20), ..Mesh::of(100).with_cap(16) });
    scene.add_greedy((0..100).step_by(10), &[34_000]);
    judge_crowd(scene, 45_000, 0.0);
}
