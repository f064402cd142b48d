//! A seed draws the zones, what the mesh is doing when one of them fails, how it fails, and where its daemons return.

use super::site::{Site, in_zones, qualifies};
use crate::seeds::for_each_seed;
use crate::simulator::daemon::Stage;
use crate::simulator::directed::FANOUT;
use crate::simulator::ground_truth::RECOVERY_MS;
use crate::simulator::modes::MIN_SEEDS;
use crate::simulator::network::{Crash, Host};
use crate::simulator::random::Random;

/// The number of daemons in each zone.
const LAYOUTS: [&[usize]; 9] =
    [&[4], &[3, 2], &[1, 1, 1], &[2, 1, 1], &[2, 2, 1], &[2, 2, 1], &[3, 1, 1], &[3, 1, 1], &[3, 3, 3]];
const LARGE_LAYOUT: &[usize] = &[10, 10, 10];
/// A large mesh takes as long as all other seeds of such a series together.
const LARGE_EVERY: u64 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    None,
    Restart,
    /// The daemons restart, and get the rule afterwards.
    EnableRule,
    /// The daemons lose the rule, and restart afterwards.
    DisableRule,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Cut,
    /// Its daemons restart behind the cut.
    CutAndRestart,
    Loss,
    /// It goes on for a while without the other zones, before it is lost.
    CutAndLoss,
}

fn draw_site(seed: u64) -> (Site, Operation) {
    let mut random = Random::new(seed);
    let operation = random.pick(&[
        Operation::None,
        Operation::None,
        Operation::Restart,
        Operation::EnableRule,
        Operation::DisableRule,
    ]);
    let world = if seed.is_multiple_of(LARGE_EVERY) {
        let fanout = random.pick(&[FANOUT, 12, 12]);
        in_zones(random, LARGE_LAYOUT, fanout)
    } else {
        let sizes = random.pick(&LAYOUTS);
        in_zones(random, sizes, FANOUT)
    };
    let mut site = Site::start(world);
    site.work(2_000);
    if operation != Operation::EnableRule {
        site.set_rule(qualifies(&site.scene));
    }
    site.work(2_000);
    (site, operation)
}

/// Replaces up to five daemons, as the operator does. Returns the one that has been stopped, unless all are replaced.
fn begin(site: &mut Site, operation: Operation) -> Option<Host> {
    match operation {
        Operation::None => return None,
        Operation::Restart | Operation::EnableRule => {}
        Operation::DisableRule => site.set_rule(false),
    }
    let replaced = site.scene.random().index(6);
    for (step, host) in site.scene.members().into_iter().rev().enumerate() {
        site.scene.terminate(host);
        if step == replaced {
            let elapsed_ms = site.scene.random().within(0..8_000);
            site.work(elapsed_ms);
            return Some(host);
        }
        site.scene.until("it has stopped", |scene| !scene.daemons.contains_key(&host));
        site.scene.start(host);
        site.scene.await_ready();
        site.work(2_000);
    }
    if operation == Operation::EnableRule {
        site.set_rule(qualifies(&site.scene));
        site.work(2_000);
    }
    None
}

fn cause(site: &mut Site, fault: Fault, zone: usize) {
    let daemons = site.daemons_in(zone);
    if fault != Fault::Loss {
        site.cut_off(zone);
        let cut_ms = site.scene.random().within(0..12_000);
        site.work(cut_ms);
    }
    match fault {
        Fault::Cut => {}
        Fault::CutAndRestart => {
            site.scene.crash_together(&daemons, Crash::Process);
            site.scene.start_all();
        }
        Fault::Loss | Fault::CutAndLoss => site.scene.crash_together(&daemons, Crash::Machine),
    }
}

/// Starts the lost daemons one by one, in their zone or in the others. The rule may then have to end.
fn replace(site: &mut Site, zone: usize) {
    site.scene.heal();
    let survivors = site.daemons_outside(zone);
    let moves = !survivors.is_empty() && site.scene.random().one_in(2);
    for host in site.daemons_in(zone) {
        if site.scene.daemons.contains_key(&host) {
            continue;
        }
        let delay_ms = site.scene.random().within(0..4_000);
        site.work(delay_ms);
        if moves {
            let neighbour = site.scene.random().pick(&survivors);
            site.scene.zones[host] = site.scene.zones[neighbour];
        }
        site.scene.start(host);
    }
    site.scene.start_all();
    site.scene.await_ready();
    if !qualifies(&site.scene) {
        site.set_rule(false);
    }
}

/// Returns whether the mesh had to survive unharmed.
fn lose_a_zone(seed: u64) -> bool {
    let (mut site, operation) = draw_site(seed);
    // A larger zone is drawn more often.
    let zones = site.scene.zones.clone();
    let zone = site.scene.random().pick(&zones);
    let fault = site.scene.random().pick(&[Fault::Cut, Fault::CutAndRestart, Fault::Loss, Fault::CutAndLoss]);
    trace!(site.scene.network, "{fault:?} of zone {zone} of {:?}, during {operation:?}", site.scene.zones);
    let stopped = begin(&mut site, operation);
    let has_one_in_each_zone = zones.len() == site.clients.len();
    let is_protected = site.scene.excludes_own_zone || has_one_in_each_zone;
    // A stopped daemon in another zone is a second fault.
    let is_promised = is_protected && stopped.is_none_or(|host| site.scene.zones[host] == zone);

    cause(&mut site, fault, zone);
    site.work(RECOVERY_MS);
    if is_promised {
        site.assert_unharmed_outside(zone);
    }
    if let Some(host) = stopped {
        site.scene.until("it has stopped", |scene| {
            scene.daemons.get(&host).is_none_or(|daemon| daemon.stage == Stage::Running)
        });
    }
    replace(&mut site, zone);
    site.recover();
    if is_promised {
        site.assert_unharmed_outside(zone);
    }
    site.finish();
    is_promised
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn the_loss_of_a_zone_harms_no_other_where_that_is_promised_and_is_never_silent() {
    let mut seeds = 0;
    let mut promised = 0;
    for_each_seed(0..24, |seed| {
        seeds += 1;
        promised += u64::from(lose_a_zone(seed));
    });
    eprintln!("{promised} of {seeds} meshes had to survive unharmed");
    assert!(seeds < MIN_SEEDS || 5 * promised >= seeds);
}
