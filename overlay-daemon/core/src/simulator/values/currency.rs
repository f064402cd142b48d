//! A daemon can lack writes although the whole mesh is within its reach. It must not say that it is current then.

use super::scene::{Scene, draft, drafts};
use crate::simulator::network::Crash;

#[test]
fn a_daemon_behind_a_slow_link_says_so_however_many_hops_away_that_is() {
    let mut scene = Scene::ring(8);
    let writer = scene.writer(0);
    let large = "x".repeat(60_000);
    // The writer's daemon and one neighbour can confirm writes, but their links to all others are slow.
    let neighbour = *scene.plan[0].first().unwrap();
    let pair = [0, neighbour];
    let others: Vec<_> = (0..8).filter(|daemon| !pair.contains(daemon)).collect();
    for from in pair {
        for &to in &others {
            scene.network.slow.insert((from, to), 200);
        }
    }
    scene.send(writer, (0..120).map(|key| draft(&format!("flags/{key}"), &large)).collect());
    scene.await_accepted(writer);
    // The writer's daemon crashes. After that, only the backlog on the slow link tells the others that values are still
    // on their way.
    scene.crash(0, Crash::Process);
    scene.start_all();
    for _ in 0..2 {
        scene.pass(10_000);
        for stats in others.iter().map(|daemon| scene.stats(*daemon)) {
            assert!(stats.values < 120 && !stats.is_current, "{stats:?}");
        }
    }
    assert_eq!(scene.assert_converged().len(), 120);
    assert!(scene.all_stats().all(|stats| stats.losses == 0));
}

#[test]
fn a_daemon_that_has_loaded_its_values_from_full_peers_is_not_current() {
    let mut scene = Scene::mesh(3);
    let writer = scene.writer(0);
    scene.send(writer, drafts("flags/", 0..100));
    scene.await_accepted(writer);
    for daemon in [0, 1] {
        scene.configs[daemon].values.max_keys = Some(10);
    }
    for daemon in [0, 1, 2] {
        scene.crash(daemon, Crash::Process);
        scene.start(daemon);
        scene.pass(60_000);
    }
    let stats = scene.stats(2);
    assert!(stats.values < 100 && !stats.is_current, "{stats:?}");
}
