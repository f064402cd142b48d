//! The rare orders of events in which random scenarios have found a fault, in the mesh or in a check.
//!
//! A seed stops leading to its order as soon as a timer or a scenario changes. So each test spells its order out, and
//! asserts that it came about.

mod adoption;
mod clocks;
mod eviction;
mod feeds;
mod growth;
mod removal;
mod restarts;
mod returns;
mod thaws;
mod timeouts;
mod unheard;
mod waiting;

use super::clients::ApplicationId;
use super::directed::{FANOUT, NEWS};
use super::ground_truth::Gaps;
use super::network::Host;
use super::random::Random;
use super::world::{At, World};

/// Daemons that are all peers of each other on a fast network, and are not started yet.
fn mesh(members: usize, gaps: Gaps) -> World {
    let mut world = World::new(Random::new(1), members, FANOUT, gaps);
    world.network.bytes_per_ms = 10_000;
    world.network.max_latency_ms = 5;
    world
}

fn with_retention(mut world: World, retention_ms: u64) -> World {
    for config in &mut world.configs {
        config.gossip.dedupe_window_ms = retention_ms;
    }
    world
}

/// Adds an application that uses the library, and runs until it is current. Unlike one with a sidecar, it leaves no
/// feed behind while it is away.
fn subscribe_with_library(world: &mut World, at: At) -> ApplicationId {
    let id = world.add_library_application(NEWS, at);
    world.run_until("the application is current", |world| world.application_ref(id).checker.is_current);
    id
}

/// Limits the bandwidth of each link from one group of daemons to another.
fn slow_down(world: &mut World, senders: &[Host], receivers: &[Host], bytes_per_ms: u64) {
    for &from in senders {
        for &to in receivers {
            world.network.slow.insert((from, to), bytes_per_ms);
        }
    }
}

/// Runs until the moment at which a daemon has a session with each of its peers.
fn await_sessions(world: &mut World, daemon: Host) {
    let deadline = world.now() + 60_000;
    while !world.daemons[&daemon].has_all_sessions() {
        assert!(world.now() < deadline, "daemon {daemon} lacks a session");
        world.run(1);
    }
}

fn is_starting(world: &World, daemon: Host) -> bool {
    world.daemons[&daemon].is_starting(world.now())
}
