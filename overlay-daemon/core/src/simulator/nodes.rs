//! Daemons on one Kubernetes node fail together, so a message needs a confirmation from another node. These directed
//! scenarios lose or cut off a whole node.

use overlay_protocol::counts::Cause;

use super::directed::{NEWS, assert_cause, assert_got, assert_got_with_gap, five, started, subscribe};
use super::ground_truth::Gaps;
use super::network::{Crash, Host};
use super::publisher::SMALL;
use super::world::{At, World};

const FIRST_NODE: &[Host] = &[0, 1];
const OTHERS: &[Host] = &[2, 3, 4];

fn on_nodes(nodes: &[usize], gaps: Gaps) -> World {
    let mut world = five(gaps);
    world.place(nodes);
    started(world)
}

fn on_three_nodes() -> World {
    on_nodes(&[0, 0, 1, 1, 2], Gaps::Never)
}

#[test]
fn the_loss_of_a_node_loses_nothing_and_leaves_the_others_current() {
    let mut world = on_three_nodes();
    let far = subscribe(&mut world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::First(0), None);
    world.publish(publisher, 3, SMALL);
    world.crash_together(FIRST_NODE, Crash::Machine);
    world.publish(publisher, 3, SMALL);
    world.run(60_000);
    assert_cause(&mut world, far, None);
    world.finish();
    assert_got(&mut world, far, 6);
}

#[test]
fn a_node_that_is_cut_off_accepts_nothing_and_says_that_it_is_not_current() {
    let mut world = on_three_nodes();
    let near = subscribe(&mut world, NEWS, At::Only(1));
    let far = subscribe(&mut world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.publish(publisher, 1, SMALL);
    world.cut(FIRST_NODE, OTHERS);
    world.send(publisher, SMALL);
    world.run(40_000);
    assert_eq!(world.truth.accepted.len(), 1);
    assert_cause(&mut world, near, Some(Cause::Partition));
    assert_cause(&mut world, far, None);
    world.finish();
    assert_got(&mut world, far, 2);
}

#[test]
fn daemons_that_start_on_a_node_that_is_cut_off_accept_nothing() {
    let mut world = on_nodes(&[0, 0, 1, 1, 2], Gaps::Allowed);
    let far = subscribe(&mut world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.cut(FIRST_NODE, OTHERS);
    world.crash_together(FIRST_NODE, Crash::Process);
    world.start_all();
    world.run(1_000);
    world.send(publisher, SMALL);
    world.run(15_000);
    assert_eq!(world.truth.accepted.len(), 0);
    assert_cause(&mut world, far, None);
    world.heal();
    world.run(15_000);
    world.publish(publisher, 1, SMALL);
    world.finish();
}

#[test]
fn a_message_that_is_repeated_on_its_own_node_is_accepted_only_once_another_node_has_it() {
    let mut world = on_three_nodes();
    let publisher = world.add_publisher("news", At::First(0), None);
    world.publish(publisher, 1, SMALL);
    world.cut(&[0, 1, publisher], OTHERS);
    world.send(publisher, SMALL);
    world.run(500);
    world.move_client(publisher, 1);
    world.cut(&[publisher], &[0]);
    world.run(2_000);
    assert_eq!(world.truth.accepted.len(), 1);
    world.heal();
    world.cut(&[publisher], &[0, 2, 3, 4]);
    world.run(7_000);
    assert_eq!(world.truth.accepted.len(), 2);
}

#[test]
fn a_number_that_only_a_lost_node_had_keeps_nobody_in_doubt() {
    let mut world = on_nodes(&[0, 0, 1, 1, 2], Gaps::Allowed);
    world.network.bytes_per_ms = 1_000;
    let far = subscribe(&mut world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.publish(publisher, 1, SMALL);
    // Only daemon 1 gets the message, and tells of it long before it has passed it on.
    world.cut(&[0], OTHERS);
    world.send(publisher, 1_000_000);
    world.run(2_700);
    world.crash_together(FIRST_NODE, Crash::Machine);
    world.run(40_000);
    assert_cause(&mut world, far, None);
    assert_got_with_gap(&mut world, far, 1);
}

#[test]
fn on_two_nodes_the_other_one_confirms_while_it_can() {
    let mut world = on_nodes(&[0, 0, 1, 1, 1], Gaps::Never);
    let far = subscribe(&mut world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.publish(publisher, 1, SMALL);
    world.cut(FIRST_NODE, OTHERS);
    world.send(publisher, SMALL);
    world.run(2_500);
    assert_eq!(world.truth.accepted.len(), 1, "it waits for the other node");
    world.run(1_000);
    assert_eq!(world.truth.accepted.len(), 2);
    world.run(10_000);
    world.send(publisher, SMALL);
    world.run(500);
    assert_eq!(world.truth.accepted.len(), 3, "the other node is known to be out of reach");
    assert_cause(&mut world, far, Some(Cause::Partition));
    world.finish();
    assert_got(&mut world, far, 3);
}

#[test]
fn a_tree_that_begins_on_its_own_node_still_reaches_another_one() {
    let mut world = five(Gaps::Never);
    world.place(&[0, 0, 0, 0, 1]);
    for config in &mut world.configs {
        config.gossip.fanout = 1;
    }
    let mut world = started(world);
    for host in 0..4 {
        let publisher = world.add_publisher("news", At::Only(host), None);
        world.run(1_000);
        world.send(publisher, SMALL);
        world.run(1_000);
        assert_eq!(world.truth.accepted.len(), host + 1);
    }
}

/// Two running daemons can lack a session if a DNS cache gives each the old address of the other.
#[test]
fn a_daemon_knows_that_it_lacks_a_session_with_a_running_peer_but_not_with_a_dead_one() {
    let mut world = started(five(Gaps::Never));
    let lacking = |world: &World| Vec::from_iter(world.daemons.values().map(|daemon| daemon.core.lacks_session()));
    world.crash(4, Crash::Process);
    world.run(15_000);
    assert_eq!(lacking(&world), [false; 4]);
    world.cut(&[3], &[4]);
    world.start(4);
    world.run(3_000);
    assert_eq!(lacking(&world), [false, false, false, true, true]);
    world.heal();
    world.run(30_000);
    assert_eq!(lacking(&world), [false; 5]);
}
