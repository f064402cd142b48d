//! Where the rule for zones begins and ends.

use overlay_protocol::counts::Cause;

use super::site::{Site, in_zones};
use crate::seeds::for_each_seed;
use crate::simulator::directed::{FANOUT, SEED, assert_cause};
use crate::simulator::ground_truth::RECOVERY_MS;
use crate::simulator::network::Crash;
use crate::simulator::publisher::SMALL;
use crate::simulator::random::Random;
use crate::simulator::values::scene::draft;

fn site(sizes: &[usize]) -> Site {
    Site::start(in_zones(Random::new(SEED), sizes, FANOUT))
}

fn with_rule() -> Site {
    let mut site = site(&[2, 2, 1]);
    site.set_rule(true);
    site.work(4_000);
    site
}

fn assert_writable(site: &mut Site, zone: usize) {
    site.scene.publish(site.clients[zone].publisher, 1, SMALL);
    site.scene.write(site.clients[zone].values, draft("flags/a", "1"));
}

#[test]
fn a_zone_that_is_cut_off_keeps_the_rule_although_its_peers_files_drop_it() {
    let mut site = with_rule();
    site.cut_off(0);
    site.scene.excludes_own_zone = false;
    for host in site.daemons_in(0) {
        site.scene.reload_peers(host);
    }
    site.scene.pass(RECOVERY_MS);
    let reason = site.scene.refusal(site.clients[0].values, draft("flags/a", "1"));
    assert!(reason.contains("no peer in another zone"), "{reason}");
    site.work(RECOVERY_MS);
    site.assert_unharmed_outside(0);
    site.recover();
    site.finish();
}

#[test]
fn a_restart_without_the_rule_during_a_cut_makes_the_other_zones_doubt() {
    let mut site = with_rule();
    site.cut_off(0);
    site.set_rule(false);
    for host in site.daemons_in(0) {
        site.scene.crash(host, Crash::Process);
    }
    site.scene.start_all();
    site.work(RECOVERY_MS);
    assert_writable(&mut site, 0);
    assert_cause(&mut site.scene, site.clients[1].subscribers, Some(Cause::Partition));
    site.recover();
    site.finish();
}

#[test]
fn the_rule_ends_once_all_daemons_have_dropped_it() {
    let mut site = with_rule();
    site.set_rule(false);
    site.work(2_000);
    site.cut_off(0);
    assert_writable(&mut site, 0);
    site.recover();
    site.finish();
}

#[test]
fn in_one_zone_a_daemon_that_starts_while_two_peers_are_down_accepts_writes() {
    let mut site = site(&[5]);
    site.scene.crash_together(&[0, 3, 4], Crash::Process);
    site.scene.start(0);
    assert_writable(&mut site, 0);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_peer_without_the_rule_reports_no_gap_for_a_lost_zone() {
    for_each_seed(0..8, |seed| {
        let mut site = Site::start(in_zones(Random::new(seed), &[2, 1, 1, 3], FANOUT));
        site.clients.truncate(3);
        site.scene.excludes_own_zone = true;
        for host in site.daemons_outside(3) {
            site.scene.reload_peers(host);
        }
        site.work(4_000);
        let lost = site.daemons_in(0);
        site.scene.crash_together(&lost, Crash::Machine);
        site.work(RECOVERY_MS);
        site.recover();
        site.assert_unharmed_outside(0);
    });
}

#[test]
fn a_mesh_that_shrinks_by_its_lost_zone_reports_no_gap() {
    let mut world = in_zones(Random::new(SEED), &[2, 1, 2], FANOUT);
    world.zones = vec![0, 1, 0, 2, 2];
    world.excludes_own_zone = true;
    let mut site = Site::start(world);
    site.work(4_000);
    site.scene.crash_together(&[3, 4], Crash::Machine);
    site.work(RECOVERY_MS);
    site.scene.subscribers.retain(|_, subscriber| subscriber.upstream.settings.addresses != [3]);
    site.scene.replan(3);
    site.set_rule(false);
    site.work(RECOVERY_MS);
    site.assert_unharmed_outside(2);
}

#[test]
fn the_last_row_of_a_daemon_from_before_the_rule_causes_no_doubt() {
    let mut site = site(&[2, 2, 1]);
    site.work(4_000);
    let lost = site.daemons_in(0);
    site.scene.stop(lost[1]);
    site.scene.start(lost[1]);
    site.scene.await_ready();
    site.set_rule(true);
    site.work(500);
    // The drained process is not retired yet.
    site.scene.crash_together(&lost, Crash::Process);
    site.work(RECOVERY_MS);
    site.assert_unharmed_outside(0);
}
