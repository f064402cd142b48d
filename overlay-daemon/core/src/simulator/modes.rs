//! The random scenarios. The more a scenario may break, the less the mesh promises, so there are three modes:
//!
//! | Faults | Gaps |
//! | --- | --- |
//! | rolling restarts, scaling, and one crash at a time | none |
//! | cuts that are shorter than the retention | only after a publisher has moved across a cut, or has given up a message |
//! | any, also while the mesh grows or tokens fail, and freezes that outlast the ids | allowed, but each needs [a cause](super::gap_causes) |
//!
//! In all of them, applications are restless, and each seed draws [the sizes of the tables](super::tables).
//! Each test also asserts how much its seeds have checked together, and that few losses were exempt.

use std::ops::Range;

use super::coverage::Coverage;
use super::ground_truth::Gaps;
use super::network::MAX_GROWN_DAEMONS;
use super::publisher::{LARGE, SMALL};
use super::random_scene::RandomScene;
use super::scaling::LINGER_MS;
use super::world::World;
use crate::seeds::for_each_seed;

/// With fewer seeds, as when one is repeated, the total coverage says nothing.
pub(super) const MIN_SEEDS: u64 = 10;

/// What the seeds of a test have checked together.
#[derive(Debug, Default)]
pub(super) struct Total {
    pub(super) seeds: u64,
    /// How many of the seeds had a loss without a gap.
    seeds_with_exemptions: u64,
    pub(super) coverage: Coverage,
}

impl Total {
    pub(super) fn add(&mut self, coverage: Coverage) {
        self.seeds += 1;
        self.seeds_with_exemptions += u64::from(coverage.exempt > 0);
        self.coverage += coverage;
    }

    /// An exemption lets a loss pass without a gap, so one that applied often would hide real faults.
    ///
    /// Each ceiling is a share, which decides for thousands of seeds, and an allowance, since a few seeds may include an
    /// unlucky one. The losses come in bursts: one unheard pair loses all that it has accepted, for each application.
    pub(super) fn are_exemptions_rare(&self) -> bool {
        let Coverage { delivered, reported, exempt, .. } = self.coverage;
        let max_seeds = 2 + self.seeds / 50;
        let max_messages = 200 + (delivered + reported + exempt) / 100;
        self.seeds_with_exemptions <= max_seeds && exempt <= max_messages
    }
}

#[test]
fn the_ceiling_on_exemptions_allows_an_unlucky_seed_and_no_habit() {
    for (seeds, unlucky_seeds, exempt, is_rare, case) in [
        (10, 1, 150, true, "one of a few seeds loses a burst"),
        (10, 3, 1, false, "a third of a few seeds lose something"),
        (5_000, 50, 20, true, "one of a hundred seeds loses something"),
        (5_000, 125, 1, false, "one of forty seeds loses something"),
        (5_000, 100, 100, false, "few seeds lose a large share"),
    ] {
        let mut total = Total::default();
        for seed in 0..seeds {
            let exempt = if seed < unlucky_seeds { exempt } else { 0 };
            total.add(Coverage { delivered: 100, exempt, ..Coverage::default() });
        }
        assert_eq!(total.are_exemptions_rare(), is_rare, "{case}");
    }
}

/// Runs a scenario with each seed, and finishes it. Returns the total, if there were enough seeds to judge it.
fn run_seeds(seeds: Range<u64>, scenario: impl Fn(u64) -> RandomScene) -> Option<Total> {
    let mut total = Total::default();
    for_each_seed(seeds, |seed| total.add(scenario(seed).world.finish()));
    eprintln!("{total:?}");
    let Total { seeds, coverage, .. } = total;
    if seeds < MIN_SEEDS {
        return None;
    }
    assert!(total.are_exemptions_rare(), "too many losses are exempt: {total:?}");
    assert!(coverage.delivered >= 30 * seeds, "{total:?}");
    assert!(coverage.current >= 30 * seeds, "{total:?}");
    assert!(coverage.resumptions >= seeds, "{total:?}");
    assert!(coverage.history > 0, "{total:?}");
    assert!(coverage.short_positions > 0, "{total:?}");
    assert!(coverage.idle_pings > 0, "{total:?}");
    assert!(coverage.beyond_full_table > 0, "{total:?}");
    assert!(coverage.shared_feeds > 0, "{total:?}");
    Some(total)
}

fn with_harmless_faults(seed: u64) -> RandomScene {
    let has_full_logs = seed.is_multiple_of(5);
    let mut scene = RandomScene::restless(seed, Gaps::Never, |world| {
        if has_full_logs {
            for config in &mut world.configs {
                config.gossip.dedupe_entries = 192;
            }
        }
    });
    if has_full_logs {
        scene.fill_logs();
        scene.world.run(2_000);
    } else {
        scene.rewinds_until = 90_000;
    }
    for _ in 0..2 {
        match scene.world.random().index(3) {
            0 => scene.rolling_restart(),
            1 => scene.scale_by_one(),
            _ => scene.crash_one(),
        }
    }
    scene
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn restarts_scaling_and_one_crash_cause_no_gap() {
    run_seeds(0..15, with_harmless_faults);
}

#[test]
fn cuts_shorter_than_the_retention_cause_no_gap_unless_a_publisher_moves() {
    let total = run_seeds(0..15, |seed| {
        let mut scene = RandomScene::restless(seed, Gaps::AfterMoves, |_| {});
        // The cuts last 70 s at most. That leaves enough of the retention to dial again, and for an application to be
        // away.
        let rounds = scene.world.random().within(1..4);
        for _ in 0..rounds {
            scene.run_clients(0..5_000);
            scene.cut();
            scene.run_clients(0..70_000 / rounds);
            scene.world.heal();
        }
        scene.rewinds_until = 90_000;
        scene.run_clients(0..20_000);
        scene
    });
    if let Some(total) = total {
        assert!(total.coverage.not_current >= 5 * total.seeds, "{total:?}");
    }
}

/// Draws a retention for the mesh, and may give some or all of its daemons small logs.
fn draw_log_limits(world: &mut World) {
    let retention_ms = world.random().pick(&[10_000, 30_000, 120_000]);
    let has_small_logs = world.random().one_in(3);
    let are_equal = world.random().one_in(2);
    for host in 0..MAX_GROWN_DAEMONS {
        let is_small = has_small_logs && (are_equal || world.random().one_in(2));
        let gossip = &mut world.configs[host].gossip;
        gossip.dedupe_window_ms = retention_ms;
        if is_small {
            gossip.dedupe_entries = 64;
            gossip.store_bytes = 1 << 20;
        }
    }
}

fn with_any_faults(seed: u64) -> RandomScene {
    let mut scene = RandomScene::restless(seed, Gaps::Allowed, |world| {
        if seed.is_multiple_of(3) && world.plan.len() >= 5 {
            world.place(&[0, 0, 1, 1, 2, 2, 0, 1, 2]);
        }
        draw_log_limits(world);
    });
    scene.max_away_ms = 45_000;
    scene.rewinds_until = u64::MAX;
    let faults = scene.world.random().within(3..12);
    for _ in 0..faults {
        scene.cause_any_fault();
        let max_ms = scene.world.random().pick(&[100, 3_000, 15_000, 50_000]);
        scene.run_clients(0..max_ms);
    }
    scene
}

/// Faults strike while newcomers wait for their start or their introduction.
fn with_pending_newcomers(seed: u64) -> RandomScene {
    let mut scene = RandomScene::restless(seed, Gaps::Allowed, |_| {});
    let members = scene.world.plan.len() + 2 + scene.world.random().index(2);
    scene.world.announce_newcomers(members);
    let faults = scene.world.random().within(2..6);
    for _ in 0..faults {
        match scene.world.random().index(3) {
            0 => scene.cut(),
            _ => scene.cause_any_fault(),
        }
        let newcomer = members - 1 - scene.world.random().index(2);
        scene.world.start(newcomer);
        let max_ms = scene.world.random().pick(&[100, 3_000, 30_000]);
        scene.run_clients(0..max_ms);
    }
    scene.world.run(LINGER_MS);
    scene
}

#[test]
fn whatever_fails_while_a_mesh_grows_an_application_has_everything_or_knows() {
    run_seeds(0..10, with_pending_newcomers);
}

/// The peers files change during the faults: the mesh grows several times, and ready newcomers become members.
fn with_changing_peers(seed: u64) -> RandomScene {
    let mut scene = RandomScene::restless(seed, Gaps::Allowed, |_| {});
    for _ in 0..4 {
        scene.cause_any_fault();
        let world = &mut scene.world;
        let added = world.random().index(3);
        world.announce_newcomers(MAX_GROWN_DAEMONS.min(world.plan.len() + added));
        for newcomer in world.newcomers.clone() {
            if world.random().one_in(2) {
                world.start(newcomer);
            }
        }
        let max_ms = world.random().pick(&[100, 3_000, 30_000]);
        scene.run_clients(0..max_ms);
        scene.world.promote_ready_newcomers();
    }
    scene.run_clients(LINGER_MS..30_000);
    // The news that a session with a former peer has ended must cross a ring of twelve before the mesh is idle.
    scene.world.run(2_000);
    scene
}

#[test]
fn whenever_the_peers_of_a_growing_mesh_change_an_application_has_everything_or_knows() {
    run_seeds(0..50, with_changing_peers);
}

/// The publishers' tokens expire every few seconds, and at times can't be read. Their messages come in bursts.
fn with_unreliable_tokens(seed: u64) -> RandomScene {
    let mut scene = RandomScene::restless(seed, Gaps::Allowed, |_| {});
    for publisher in scene.world.publishers.values_mut() {
        publisher.has_unreliable_token = true;
    }
    let publishers: Vec<_> = scene.world.publishers.keys().copied().collect();
    for _ in 0..6 {
        let publisher = scene.world.random().pick(&publishers);
        for _ in 0..8 {
            let size = scene.world.random().pick(&[SMALL, SMALL, LARGE]);
            scene.world.send(publisher, size);
        }
        scene.world.run_within(0..100);
        scene.cause_any_fault();
        let max_ms = scene.world.random().pick(&[100, 3_000, 15_000]);
        scene.run_clients(0..max_ms);
    }
    scene
}

#[test]
fn whenever_the_tokens_of_publishers_fail_an_application_has_everything_or_knows() {
    let total = run_seeds(0..25, with_unreliable_tokens);
    if let Some(total) = total {
        assert!(total.coverage.unreadable_tokens >= total.seeds, "{total:?}");
        assert!(total.coverage.expired_tokens >= total.seeds, "{total:?}");
        assert!(total.coverage.expiries_in_flight > 0, "{total:?}");
    }
}

/// The history is short, and daemons freeze until the others have forgotten what waits in their sockets.
fn with_long_freezes(seed: u64) -> RandomScene {
    let mut scene = RandomScene::restless(seed, Gaps::Allowed, |world| {
        let ids = world.random().pick(&[16, 64, 65_536]);
        for config in &mut world.configs {
            config.gossip.dedupe_window_ms = 10_000;
            config.gossip.dedupe_entries = ids;
        }
    });
    scene.max_away_ms = 45_000;
    scene.rewinds_until = u64::MAX;
    for _ in 0..3 {
        scene.freeze_for_long();
        if scene.world.random().one_in(3) {
            scene.cause_any_fault();
        }
        scene.run_clients(0..10_000);
    }
    scene
}

#[test]
fn however_long_a_daemon_freezes_an_application_has_everything_once_or_knows() {
    let total = run_seeds(0..25, with_long_freezes);
    if let Some(total) = total {
        assert!(total.coverage.reported >= total.seeds, "{total:?}");
    }
}

#[test]
fn whatever_fails_an_application_has_everything_or_knows() {
    let total = run_seeds(0..25, with_any_faults);
    if let Some(total) = total {
        assert!(total.coverage.reported >= total.seeds, "{total:?}");
        assert!(total.coverage.not_current >= 5 * total.seeds, "{total:?}");
    }
}
