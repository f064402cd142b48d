//! Many short subscriptions come, leave and resume at other sidecars, while sessions are cut and single daemons restart.
//! Nothing is lost then. So no application may get a gap, or a new message after a later one of the same publisher.

use std::collections::{BTreeMap, BTreeSet};

use super::clients::ApplicationId;
use super::credentials::is_daemon;
use super::directed::{FANOUT, NEWS, started};
use super::ground_truth::Gaps;
use super::network::{Crash, Host, Input};
use super::publisher::Workload;
use super::random::Random;
use super::world::{At, World};
use crate::seeds::for_each_seed;

const DAEMONS: usize = 3;
/// The topics of each sidecar's feed. A feed with fewer topics learns later how far the origins have counted.
const FEEDS: [&[&str]; 4] = [NEWS, NEWS, &["news", "prices"], &["news", "prices"]];

/// Ends the subscription of an application, which resumes at any sidecar.
fn move_visitor(world: &mut World, sidecars: &[Host]) {
    let applications = world.applications();
    let id = world.random().pick(&applications);
    let away_ms = world.random().within(1..6_000);
    world.leave(id, away_ms);
    let sidecar = world.random().pick(sidecars);
    world.move_application(id, sidecar);
}

/// Ends one session, which is as often one with a peer as one with a client.
fn cut_session(world: &mut World) {
    let is_with_peer = world.random().one_in(2);
    let mut sessions = Vec::new();
    for (host, daemon) in &world.daemons {
        let sockets = daemon.sockets().filter(|(_, remote)| is_daemon(*remote) == is_with_peer);
        sessions.extend(sockets.map(|(socket, _)| (*host, socket)));
    }
    if !sessions.is_empty() {
        let (host, socket) = world.random().stream("cut sessions").pick(&sessions);
        world.dispatch(host, Input::Closed(socket));
    }
}

/// For two seconds, visitors move. One is new, and one session is cut.
fn visit(world: &mut World, sidecars: &[Host]) {
    let sidecar = world.random().pick(sidecars);
    let id = world.add_application(sidecar, NEWS);
    world.application(id).checker.name = format!("application {} {NEWS:?}", world.applications().len());
    cut_session(world);
    for _ in 0..10 {
        world.run(200);
        move_visitor(world, sidecars);
    }
}

/// The checker judges the order within one subscription. This judges it across all of an application's subscriptions.
fn assert_in_order(world: &World, id: ApplicationId) {
    let checker = &world.application_ref(id).checker;
    let mut delivered = BTreeSet::new();
    let mut last_by_publisher = BTreeMap::new();
    for &(index, at) in &checker.arrivals {
        let is_new = delivered.insert(index);
        if is_new {
            let last = last_by_publisher.insert(world.truth.messages[index].publisher, index);
            assert!(last < Some(index), "{at}: {} gets {index} after {last:?}", checker.name);
        }
    }
}

#[test]
fn subscribers_that_resume_at_other_sidecars_get_everything_in_order() {
    for_each_seed(0..16, |seed| {
        let mut world = started(World::new(Random::new(seed), DAEMONS, FANOUT, Gaps::Never));
        let mut sidecars = Vec::new();
        for (index, topics) in FEEDS.into_iter().enumerate() {
            let at = At::First(index % DAEMONS);
            let sidecar = world.add_topic_sidecar(topics, at);
            // The time in a position means the same at every sidecar.
            world.subscribers.get_mut(&sidecar).unwrap().clock.set_error(0);
            sidecars.push(sidecar);
            let (topic, every_ms) = if index % 2 == 0 { ("news", 500) } else { ("prices", 140) };
            world.add_publisher(topic, at, Some(Workload { every_ms, large_one_in: 200, sends_once: false }));
        }
        world.run(5_000);
        for restarted in [1, 2, 1] {
            for _ in 0..10 {
                visit(&mut world, &sidecars);
            }
            if world.random().one_in(2) {
                world.crash(restarted, Crash::Process);
            } else {
                world.terminate(restarted);
            }
            visit(&mut world, &sidecars);
            while world.daemons.contains_key(&restarted) {
                visit(&mut world, &sidecars);
            }
            world.start(restarted);
        }
        assert!(world.finish().resumptions > 100);
        for id in world.applications() {
            assert_in_order(&world, id);
        }
    });
}
