//! Meshes that grow and shrink by several daemons at once, as the operator scales them.

use std::ops::Range;

use super::cases::{NEWS, assert_cause, assert_seen, started, subscribe};
use super::ledger::Gaps;
use super::network::{Host, MAX_DAEMONS};
use super::publisher::{Habit, SMALL};
use super::random::{Random, for_each_seed};
use super::world::{At, World};
use crate::counts::Cause;

/// Sessions with former peers last so much longer than the recovery after which a mesh must be idle.
pub(super) const LINGER_MS: u64 = 6_000;
const OLD: &[Host] = &[0, 1, 2];
const NEW: &[Host] = &[3, 4];

impl World {
    /// Names further members as newcomers in all peers files. They don't run yet.
    pub(super) fn announce_newcomers(&mut self, members: usize) {
        self.newcomers.extend(self.plan.len()..members);
        self.replan(members);
        self.reload_all_peers();
    }

    /// Lets the running members read their peers files, one after the other.
    fn reload_all_peers(&mut self) {
        let mut running = self.members();
        running.retain(|host| self.daemons.contains_key(host));
        for host in self.shuffled(running) {
            self.reload_peers(host);
            self.run_within(0..300);
        }
    }

    fn shuffled(&mut self, hosts: impl IntoIterator<Item = Host>) -> Vec<Host> {
        let mut hosts = Vec::from_iter(hosts);
        self.random().shuffle(&mut hosts);
        hosts
    }
}

/// Starts further members at any time, often several at once.
fn grow(world: &mut World, members: usize) {
    let added = world.plan.len()..members;
    world.announce_newcomers(members);
    for host in world.shuffled(added) {
        let pending_ms = world.random().pick(&[1, 1, 100, 15_000]);
        world.run_within(0..pending_ms);
        world.start(host);
    }
    world.await_ready();
    world.newcomers.clear();
    world.reload_all_peers();
}

/// Stops the last members at once. The others read their new peers while those still drain.
fn shrink(world: &mut World, members: usize) {
    let removed = members..world.plan.len();
    world.replan(members);
    for host in world.shuffled(removed) {
        world.terminate(host);
        world.run_within(0..200);
    }
    world.reload_all_peers();
    world.run_until("the removed daemons have stopped", |world| world.daemons.len() == members);
    world.await_ready();
}

fn restart_in_turn(world: &mut World) {
    for host in world.members().into_iter().rev() {
        world.stop(host);
        world.run_within(0..3_000);
        world.start(host);
        world.await_ready();
    }
}

fn operate(seed: u64) {
    const SIZES: Range<u64> = 2..MAX_DAEMONS as u64 - 2;
    let mut random = Random::new(seed);
    let members = random.pick(&[2, 3, 3, 5, 8]);
    let mut world = started(World::new(random, members, 6, Gaps::Never));
    let mut applications = subscribe(&mut world, NEWS, At::First(0)).to_vec();
    applications.extend(subscribe(&mut world, NEWS, At::First(1)));
    let habit = Habit { every_ms: 1_000, large_one_in: 12, sends_once: false };
    world.add_publisher("news", At::First(members - 1), Some(habit));
    for id in &applications {
        world.application(*id).causes.clear();
    }
    for _ in 0..3 {
        let members = world.random().within(SIZES) as usize;
        match members.cmp(&world.plan.len()) {
            std::cmp::Ordering::Greater => grow(&mut world, members),
            std::cmp::Ordering::Less => shrink(&mut world, members),
            std::cmp::Ordering::Equal => restart_in_turn(&mut world),
        }
        world.run_within(0..10_000);
    }
    world.run(LINGER_MS);
    assert!(world.finish().delivered > 0);
    for id in applications {
        let application = world.application(id);
        assert!(application.causes.is_empty(), "{} was told {:?}", application.witness.name, application.causes);
    }
}

#[test]
fn scaling_by_any_number_and_restarts_make_no_reader_doubt() {
    for_each_seed(0..8, operate);
}

#[test]
fn rare_orders_of_scaling_make_no_reader_doubt() {
    let seeds = [
        (26, "the mesh grows again while the removed daemons are still within reach"),
        (32, "a newcomer's first session ends, because both sides have dialed"),
    ];
    for (seed, order) in seeds {
        eprintln!("{order}");
        operate(seed);
    }
}

fn mesh_of(members: usize, gaps: Gaps) -> World {
    started(World::new(Random::new(1), members, 6, gaps))
}

#[test]
fn newcomers_that_are_cut_off_accept_nothing_and_cause_no_doubt() {
    for old in [1, 3] {
        let new = [old, old + 1];
        let mut world = mesh_of(old, Gaps::Never);
        let applications = subscribe(&mut world, NEWS, At::Only(0));
        world.announce_newcomers(old + 2);
        world.cut(&OLD[..old], &new);
        world.start_all();
        let publisher = world.add_publisher("news", At::Only(old), None);
        for _ in 0..6 {
            world.send(publisher, SMALL);
            world.run(12_000);
            assert_cause(&mut world, applications, None);
        }
        assert_eq!(world.ledger.accepted.len(), 0);
        for host in new {
            let daemon = &world.daemons[&host];
            assert!(daemon.node.is_starting(daemon.clock.at(world.now()).now), "daemon {host} is ready");
        }
        world.heal();
        world.await_ready();
        world.publish(publisher, 1, SMALL);
        world.finish();
        assert_seen(&mut world, applications, 1, false);
    }
}

#[test]
fn a_newcomer_that_was_introduced_causes_doubt_when_it_is_cut_off_with_one_that_was_not() {
    let mut world = mesh_of(3, Gaps::Never);
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    world.announce_newcomers(5);
    world.start(3);
    world.run(8_000);
    world.cut(OLD, NEW);
    world.start(4);
    let publisher = world.add_publisher("news", At::Only(3), None);
    world.run(5_000);
    world.publish(publisher, 2, SMALL);
    world.run(20_000);
    assert_cause(&mut world, applications, Some(Cause::Partition));
    world.finish();
    assert_seen(&mut world, applications, 2, false);
}

#[test]
fn a_member_that_is_cut_off_with_newcomers_causes_doubt() {
    let mut world = mesh_of(3, Gaps::Never);
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    world.announce_newcomers(5);
    world.cut(&[0, 1], &[2, 3, 4]);
    world.start_all();
    let publisher = world.add_publisher("news", At::Only(2), None);
    world.run(5_000);
    world.publish(publisher, 2, SMALL);
    world.run(20_000);
    assert_cause(&mut world, applications, Some(Cause::Partition));
    world.finish();
    assert_seen(&mut world, applications, 2, false);
}

#[test]
fn two_added_daemons_that_are_not_named_as_newcomers_cause_doubt_until_they_run() {
    let mut world = mesh_of(3, Gaps::Never);
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    world.replan(5);
    world.reload_all_peers();
    world.run(2_000);
    assert_cause(&mut world, applications, Some(Cause::Partition));
    world.finish();
}
