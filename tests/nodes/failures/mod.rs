//! The product on three Kubernetes nodes, with a DNS cache of 30 s. The cases share one cluster, and each has a mesh of
//! its own.

mod scheduling;
mod check;
mod gate;
mod values;
mod load;
mod losses;
mod zones;
mod status;

use std::collections::BTreeMap;

use anyhow::Result;
use overlay_protocol::config::Profile::{Macronode, Micronode};
use overlay_tests::cases::{Case, Suite};
use overlay_tests::cluster::footprint::Footprint;
use overlay_tests::cluster::world::{APPS, SYSTEM, World};

const CASES: &[Case<World>] = &[
    ("scheduling_daemons_spread_with_and_without_zones", scheduling::daemons_spread_with_and_without_zones),
    ("scheduling_a_node_gets_no_more_storage_than_it_has", scheduling::a_node_gets_no_more_storage_than_it_has),
    ("status_a_replacement_without_a_node_is_a_loss", status::a_replacement_without_a_node_is_a_loss),
    ("check_reads_daemons_behind_a_network_policy", check::reads_daemons_behind_a_network_policy),
    ("gate_restarts_and_rotations_wait_for_slow_copies", gate::restarts_and_rotations_wait_for_slow_copies),
    ("gate_a_single_daemon_with_objects_stays", gate::a_single_daemon_with_objects_is_neither_restarted_nor_evicted),
    ("gate_scaling_down_waits_for_room_or_tells_of_the_loss", gate::scaling_down_waits_for_room_or_tells_of_the_loss),
    ("values_troubles_are_reported", values::troubles_are_reported_once_and_while_they_last),
    ("values_a_restart_waits_for_room", values::a_restart_waits_until_new_daemons_have_room),
    ("values_overloaded_daemons_stay", values::overloaded_daemons_are_neither_evicted_nor_restarted_together),
    ("values_a_tenant_with_values_is_not_removed", values::a_tenant_with_values_is_not_removed),
    ("three_micronodes_hide_every_fault_of_one_node", |world| losses::three_daemons(world, Micronode)),
    ("three_macronodes_hide_every_fault_of_one_node", |world| losses::three_daemons(world, Macronode)),
    ("five_micronodes_lose_nothing_with_any_node", |world| losses::five_daemons(world, Micronode)),
    ("five_macronodes_lose_nothing_with_any_node", |world| losses::five_daemons(world, Macronode)),
];

/// These get a cluster of their own, because three zones with two nodes in one need a fourth node.
const ZONE_CASES: &[Case<World>] = &[
    ("a_lost_zone_harms_no_other", zones::a_lost_zone_harms_no_other),
    ("a_lost_zone_is_reported_until_it_is_repaired", status::a_lost_zone_is_reported_until_it_is_repaired),
];

pub(crate) fn suite() -> Suite {
    suite_on_nodes("failures", 3, CASES)
}

pub(crate) fn zone_suite() -> Suite {
    suite_on_nodes("failures::zones", 4, ZONE_CASES)
}

fn suite_on_nodes(name: &'static str, nodes: u8, cases: &[Case<World>]) -> Suite {
    let before = Footprint::take();
    Suite::new(name, move || start(nodes), cases)
        .followed_by("the_cluster_leaves_nothing_behind", || before?.wait_for_return())
}

fn start(nodes: u8) -> Result<World> {
    let world = World::start_with_nodes(nodes)?;
    let chart = World::file("charts/overlay-operator");
    world.cluster.helm(&["install", "overlay-operator", &chart, "--namespace", SYSTEM, "--wait"])?;
    load::load_image(&world)?;
    Ok(world)
}

/// Runs `test` with a mesh of this spec. Also after a failure, the nodes are then mended and the mesh is deleted.
fn with_mesh(world: &World, spec: &str, test: impl FnOnce() -> Result<()>) -> Result<()> {
    world.apply_node(APPS, "mesh", spec)?;
    let result = test();
    let clean_up = || {
        for node in world.cluster.nodes() {
            world.cluster.mend(node)?;
            world.kubectl(&format!("uncordon {}", node.name()))?;
        }
        world.kubectl(&format!("delete -n {APPS} overlaynode mesh --cascade=foreground --timeout=300s")).map(drop)
    };
    result.and(clean_up())
}

/// The number of daemons on each node that has any.
fn daemons_by_node(world: &World) -> Result<BTreeMap<String, usize>> {
    let names = "-l overlay.rustyonions.io/name=mesh -o jsonpath={.items[*].spec.nodeName}";
    let mut counts = BTreeMap::new();
    for node in world.kubectl(&format!("get pods -n {APPS} {names}"))?.split_whitespace() {
        *counts.entry(node.to_owned()).or_default() += 1;
    }
    Ok(counts)
}
