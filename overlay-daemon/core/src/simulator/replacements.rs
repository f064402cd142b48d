//! Peers replace their session before a certificate expires, and when both have dialed. Applications must not notice
//! that, and a fault that comes at the same time must break no promise.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::limits::CONFIRM_MS;

use super::credentials::is_daemon;
use super::dialer::LONG_LIFETIME_MS;
use super::directed::{FANOUT, NEWS, started, subscribe};
use super::ground_truth::Gaps;
use super::network::Socket;
use super::publisher::Workload;
use super::random::Random;
use super::random_scene::RandomScene;
use super::world::{At, World};
use crate::seeds::for_each_seed;

/// Lets every running daemon dial its peers, at the same moment or one after the other.
fn redial_all(world: &mut World) {
    let max_pause_ms = world.random().pick(&[1, 20, 500]);
    for host in world.shuffled(world.members()) {
        if !world.paused.contains_key(&host)
            && let Some(daemon) = world.daemons.get_mut(&host)
        {
            daemon.redial(&mut world.network);
        }
        world.run_within(0..max_pause_ms);
    }
}

fn sockets_between_daemons(world: &World) -> BTreeSet<Socket> {
    let sockets = world.daemons.values().flat_map(|daemon| daemon.sockets());
    sockets.filter(|(_, remote)| is_daemon(*remote)).map(|(socket, _)| socket).collect()
}

/// Sets the lifetime of the sessions that daemons dial from now on, and replaces the present ones.
fn replace_certificates(world: &mut World, lifetime_ms: u64) {
    for daemon in world.daemons.values_mut() {
        daemon.session_lifetime_ms = lifetime_ms;
    }
    redial_all(world);
    world.run(5_000);
}

#[test]
fn no_application_notices_that_sessions_are_replaced() {
    for_each_seed(0..16, |seed| {
        assert_unnoticed(seed, |world| {
            for _ in 0..5 {
                let before = sockets_between_daemons(world);
                redial_all(world);
                world.run_within(5_000..10_000);
                assert_replaced(world, &before);
            }
        });
    });
}

#[test]
fn daemons_replace_each_session_before_its_certificates_expire() {
    const LIFETIME_MS: u64 = 30_000;
    for_each_seed(0..8, |seed| {
        assert_unnoticed(seed, |world| {
            replace_certificates(world, LIFETIME_MS);
            let mut first_seen = BTreeMap::new();
            for _ in 0..3 * LIFETIME_MS / 100 {
                for socket in sockets_between_daemons(world) {
                    let seen_at = *first_seen.entry(socket).or_insert(world.now());
                    assert!(
                        world.now() < seen_at + LIFETIME_MS,
                        "{}: a session outlasts its certificates",
                        world.now()
                    );
                }
                world.run(100);
            }
            // Each link has had its first session, and one more after every 70 to 80 % of a lifetime.
            assert!(first_seen.len() <= 6 * link_ends(world), "daemons dial without need: {}", first_seen.len());
            let before = sockets_between_daemons(world);
            replace_certificates(world, LONG_LIFETIME_MS);
            world.run(LIFETIME_MS);
            assert_replaced(world, &before);
        });
    });
}

/// How many sockets the daemons have with one session for each link.
fn link_ends(world: &World) -> usize {
    world.plan.iter().map(BTreeSet::len).sum()
}

fn assert_replaced(world: &World, before: &BTreeSet<Socket>) {
    let after = sockets_between_daemons(world);
    assert!(after.is_disjoint(before), "an old session is still open");
    assert_eq!(after.len(), link_ends(world));
}

/// Runs `replace` in a mesh with a publisher and subscribers, and asserts that none of them notices it.
fn assert_unnoticed(seed: u64, replace: impl FnOnce(&mut World)) {
    let mut random = Random::new(seed);
    let members = random.pick(&[2, 3, 3, 5, 8]);
    let fanout = random.pick(&[2, FANOUT]);
    let mut world = started(World::new(random, members, fanout, Gaps::Never));
    let mut applications = subscribe(&mut world, NEWS, At::Only(0)).to_vec();
    applications.extend(subscribe(&mut world, NEWS, At::Only(members - 1)));
    let every_ms = world.random().pick(&[50, 5_000]);
    let workload = Workload { every_ms, large_one_in: u64::MAX, sends_once: false };
    world.add_publisher("news", At::Only(0), Some(workload));
    // Each subscription was in doubt while it began, which does not count.
    for id in &applications {
        world.application(*id).causes.clear();
    }
    replace(&mut world);
    world.finish();
    for id in applications {
        let application = world.application(id);
        assert!(application.causes.is_empty(), "{} was told {:?}", application.checker.name, application.causes);
    }
    for message in &world.truth.messages {
        let waited_ms = message.accepted_at.unwrap() - message.sent_at.unwrap();
        assert!(waited_ms < CONFIRM_MS, "a confirmation was lost: {message:?}");
    }
}

#[test]
fn whatever_fails_while_sessions_are_replaced_an_application_has_everything_or_knows() {
    for_each_seed(0..8, |seed| {
        let mut scene = RandomScene::new(seed, Gaps::Allowed, |_| {});
        for _ in 0..6 {
            redial_all(&mut scene.world);
            scene.world.run_within(0..300);
            scene.cause_any_fault();
            redial_all(&mut scene.world);
            let max_ms = scene.world.random().pick(&[100, 3_000, 15_000]);
            scene.run_clients(0..max_ms);
        }
        scene.world.finish();
    });
}
