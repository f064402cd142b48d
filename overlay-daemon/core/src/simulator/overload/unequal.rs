//! A flood enters at a fast daemon, whose own links confirm it at once, while other daemons are slow. Quiet
//! applications are the bystanders.

use overlay_protocol::config::Profile;

use super::figures::Figures;
use super::judge::{Bounds, judge_seeds};
use super::scene::{Impairment, MBIT, MIB, Mesh, Role, Scene, ZONES, directed};
use crate::simulator::load::{DEFAULT_TIMEOUT_MS, Load};
use crate::simulator::network::Host;
use crate::simulator::random::Random;
use crate::simulator::world::At;

/// How long slow links may need for what the mesh has accepted. The history lasts 120 s.
const MAX_DRAIN_MS: u64 = 90_000;
/// A daemon lags once it has lacked a message for so long (`docs/design/flow-control.md`).
const LAG_MS: u64 = 2_000;
const SLOW: Bounds =
    Bounds { recovery_ms: MAX_DRAIN_MS, stall_ms: MAX_DRAIN_MS, steady_lag_ms: 10_000, ..Bounds::OVERLOAD };

#[test]
fn small_messages_pass_the_bulk_on_their_way_to_a_slow_daemon() {
    for bulk in [Load { count: 20, ..Load::paced(&[MIB], 200) }, Load { count: 350, ..Load::greedy(&[60_000]) }] {
        let mut scene = directed(Mesh::of(3));
        scene.impair(2, Impairment::Thin { bytes_per_ms: 5 * MBIT });
        scene.add_quiet(0);
        scene.run(3_000);
        scene.add(Role::Bulk, At::Only(0), bulk);
        scene.measure(45_000);
        let mut slow = Figures::default();
        scene.add_delays(2, &scene.marks[0], &mut slow);
        assert!(slow.lag_ms > 20_000, "the daemon has not fallen behind: {slow}");
        assert!(slow.steady_lag_ms < 3_000, "{slow}");
        scene.judge(Bounds::WITHIN_CAPACITY);
    }
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn forty_small_events_a_second_pass_the_bulk_too() {
    let mut scene = directed(Mesh::of(3));
    scene.impair(2, Impairment::Thin { bytes_per_ms: 5 * MBIT });
    scene.add(Role::Steady, At::Only(0), Load::paced(&[100], 25));
    scene.run(8_000);
    scene.add(Role::Bulk, At::Only(0), Load { count: 20, ..Load::paced(&[MIB], 200) });
    scene.measure(45_000);
    let mut slow = Figures::default();
    scene.add_delays(2, &scene.marks[0], &mut slow);
    assert!(slow.lag_ms > 20_000 && slow.steady_lag_ms < 6_000, "{slow}");
}

fn judge_burst(mut scene: Scene, slow: &[Host]) {
    scene.slow_down(slow, 2 * MBIT);
    scene.add_quiet(0);
    scene.add(Role::Bulk, At::Only(0), Load { count: 64, concurrency: 4, ..Load::greedy(&[MIB]) });
    scene.measure(180_000);
    scene.judge(Bounds { useful_percent: 70.0, ..SLOW });
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_burst_does_not_outrun_three_slow_daemons_of_five() {
    for profile in [Profile::Micronode, Profile::Macronode] {
        judge_burst(directed(Mesh { profile, ..Mesh::of(5) }), &[2, 3, 4]);
    }
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_burst_does_not_outrun_the_far_side_of_a_ring() {
    let scene = directed(Mesh { fanout: 2, ..Mesh::of(9) });
    let ring = scene.chain(9);
    judge_burst(scene, &ring[3..7]);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_quiet_publisher_of_large_messages_does_not_wait_for_a_flood() {
    let one_at_a_time = Load { concurrency: 1, ..Load::paced(&[MIB], 200) };
    for (quiet_daemon, flood) in [(0, one_at_a_time), (1, one_at_a_time), (0, Load::greedy(&[60_000]))] {
        let mut scene = directed(Mesh::of(5));
        scene.slow_down(&[3, 4], 4 * MBIT);
        scene.add(Role::Bulk, At::Only(0), flood);
        scene.run(5_000);
        scene.add(Role::Large, At::Only(quiet_daemon), Load::paced(&[150_000], 5_000));
        scene.measure(90_000);
        scene.judge(Bounds { large_ms: 1_000, ..SLOW });
    }
}

fn draw_mesh(random: &mut Random) -> Mesh {
    let mut mesh = Mesh::of(random.pick(&[4, 5, 5, 5, 6, 6, 7, 9]));
    mesh.fanout = random.pick(&[2, 4, 6, 6]);
    mesh.max_latency_ms = random.pick(&[1, 5, 40]);
    // A mesh in which not all are peers could fall apart without a zone.
    mesh.has_zones = mesh.daemons >= 5 && mesh.peers() + 1 == mesh.daemons as u64 && random.one_in(2);
    mesh.log_bytes = Some(random.pick(&[16 << 20, 32 << 20]));
    mesh
}

/// How many slow links a message must cross from `origin` to the daemon that is furthest from it.
fn most_slow_hops(scene: &Scene, origin: Host, slow: &[Host]) -> usize {
    let plan = &scene.world.plan;
    let mut hops = vec![plan.len(); plan.len()];
    hops[origin] = 0;
    for _ in 0..plan.len() {
        for (daemon, peers) in plan.iter().enumerate() {
            for &peer in peers {
                let is_slow = slow.contains(&daemon) || slow.contains(&peer);
                hops[peer] = hops[peer].min(hops[daemon] + usize::from(is_slow));
            }
        }
    }
    hops.into_iter().max().unwrap()
}

fn run(seed: u64) -> Figures {
    let mut root = Random::new(seed);
    let random = root.stream("unequal");
    let mesh = draw_mesh(random);
    let sizes = random.pick::<&[usize]>(&[&[60_000], &[200_000], &[MIB], &[1_024, 60_000, 500_000]]);
    let mbit = random.pick(&[2, 3, 5]);
    let is_lost = |daemon: &Host| mesh.has_zones && daemon % ZONES == ZONES - 1;
    let (lost, mut others): (Vec<Host>, Vec<Host>) = (0..mesh.daemons).partition(is_lost);
    random.shuffle(&mut others);
    let (slow, fast) = others.split_at(mesh.daemons / 3 + 1 + random.index(2) * usize::from(lost.is_empty()));
    let floods: Vec<Host> = (0..random.pick(&[1, 1, 2, 3])).map(|_| random.pick(fast)).collect();

    let name = format!("seed {seed}, {mesh:?}, {floods:?} of {sizes:?}, {slow:?} at {mbit} Mbit/s");
    let mut scene = Scene::new(name, Random::new(seed), mesh);
    scene.slow_down(slow, mbit * MBIT);
    scene.add_quiet(random.pick(fast));
    let slow_hops = floods.iter().map(|origin| most_slow_hops(&scene, *origin, slow)).max().unwrap();
    scene.add_greedy(floods, sizes);
    scene.measure(random.within(0..10_000));
    if mesh.has_zones {
        scene.lose(&lost);
    }
    scene.add_large(random.pick(fast));
    let writing_daemon = random.pick(fast);
    scene.add_values(writing_daemon);
    scene.measure(30_000);
    if mesh.has_zones {
        scene.world.heal();
    }
    scene.measure(30_000);
    // If only slow peers can confirm, a small message waits behind the first windows, which are not measured yet.
    let steady_ms = DEFAULT_TIMEOUT_MS + mesh.log_bytes.unwrap() / 4 / (mbit * MBIT);
    let mut bounds = Bounds::drawn(mesh);
    // The first windows can also make a daemon with only slow peers shed writes, and then its values wait as long.
    let has_fast_peer = scene.world.plan[writing_daemon].iter().any(|peer| fast.contains(peer));
    if !has_fast_peer {
        bounds.value_ms = steady_ms;
    }
    // Messages that make each slow daemon lag may cross a chain of them one at a time.
    let causes_lag = sizes.iter().any(|size| *size as u64 / (mbit * MBIT) > LAG_MS);
    if causes_lag {
        bounds.useful_percent = bounds.useful_percent.min(100.0 / slow_hops as f64);
    }
    scene.judge(Bounds {
        recovery_ms: MAX_DRAIN_MS,
        stall_ms: MAX_DRAIN_MS,
        large_ms: MAX_DRAIN_MS,
        steady_ms,
        ..bounds
    })
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn the_mesh_waits_for_many_slow_daemons_and_serves_quiet_applications() {
    judge_seeds(0..10, run);
}
