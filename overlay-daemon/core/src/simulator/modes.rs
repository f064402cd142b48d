//! Random scenarios. Each test asserts how much its seeds have checked together.

use std::ops::Range;

use super::ledger::{Gaps, RECOVERY_MS, Tally};
use super::network::{Host, MAX_DAEMONS};
use super::publisher::{Habit, SMALL};
use super::random::{Random, for_each_seed};
use super::scaling::LINGER_MS;
use super::world::{At, World};

const ALL_TOPICS: &[&str] = &["busy", "quiet", "never"];
const INTERESTS: [&[&str]; 5] = [&["busy"], &["quiet"], &["never"], &["quiet", "never"], ALL_TOPICS];
const MAX_APPLICATIONS: usize = 8;
/// With fewer seeds, as when one is repeated, the totals say nothing.
const MIN_SEEDS: u64 = 10;

/// A world in which clients come, go and move at random.
struct Scene {
    world: World,
    sidecar: Host,
    max_away_ms: u64,
    /// Until when applications may go back to their first position.
    rewinds_until: u64,
}

impl Scene {
    fn new(seed: u64, gaps: Gaps, configure: impl FnOnce(&mut World)) -> Self {
        let mut random = Random::new(seed);
        let members = random.pick(&[2, 3, 3, 4, 5, 5, 5, 5, 6, 7, 9]);
        let fanout = random.pick(&[2, 4, 6]);
        let mut world = World::new(random, members, fanout, gaps);
        configure(&mut world);
        world.start_all();
        world.await_ready();
        // A client with only one daemon would be left without any by scaling.
        let has_pinned = gaps != Gaps::Never && !world.random().one_in(3);
        let place = |world: &mut World| {
            let daemon = world.random().index(members);
            if has_pinned && !world.random().one_in(4) { At::Only(daemon) } else { At::First(daemon) }
        };
        let habits =
            [("busy", 1_500, false), ("busy", 4_000, false), ("quiet", 30_000, false), ("quiet", 15_000, true)];
        for (topic, every_ms, sends_once) in habits {
            let at = place(&mut world);
            world.add_publisher(topic, at, Some(Habit { every_ms, large_one_in: 12, sends_once }));
        }
        world.run_within(0..8_000);
        let at = place(&mut world);
        let sidecar = world.add_subscriber(Some(ALL_TOPICS), at);
        for _ in 0..2 {
            let at = place(&mut world);
            let topics = [0; 2].map(|_| world.random().pick(&INTERESTS));
            world.add_follower(topics[0], at);
            world.add_application(sidecar, topics[1]);
        }
        world.run(1_000);
        Self { world, sidecar, max_away_ms: 10_000, rewinds_until: 0 }
    }

    fn any_member(&mut self) -> Host {
        let members = self.world.plan.len();
        self.world.random().index(members)
    }

    fn clients(&self) -> Vec<Host> {
        self.world.publishers.keys().chain(self.world.subscribers.keys()).copied().collect()
    }

    /// Lets some time pass, in which the clients do things.
    fn stir(&mut self, ms: Range<u64>) {
        let until = self.world.now() + self.world.random().within(ms);
        loop {
            let pause = self.world.random().within(0..5_000);
            let left = until - self.world.now();
            self.world.run(pause.min(left));
            if pause >= left {
                return;
            }
            self.act();
        }
    }

    fn act(&mut self) {
        let daemon = self.any_member();
        let clients = self.clients();
        let applications = self.world.applications();
        let world = &mut self.world;
        let client = world.random().pick(&clients);
        let id = world.random().pick(&applications);
        let away_ms = world.random().within(0..self.max_away_ms);
        let topics = world.random().pick(&INTERESTS);
        let has_room = applications.len() < MAX_APPLICATIONS;
        match world.random().index(10) {
            0 | 1 => world.move_client(client, daemon),
            2 => world.leave(id, 0),
            3 => world.leave(id, away_ms),
            4 => {
                // It leaves again while it catches up.
                world.leave(id, away_ms);
                world.application(id).leaves_after = Some((1 + away_ms % 4, 0));
            }
            5 if world.now() < self.rewinds_until && world.application(id).feed().is_some() => {
                world.application(id).rewinds = true;
                world.leave(id, 0);
            }
            6 => world.jump_clock(daemon),
            7 => world.jump_clock(client),
            8 if has_room => drop(world.add_application(self.sidecar, topics)),
            9 if has_room => drop(world.add_follower(topics, At::First(daemon))),
            _ => {}
        }
    }

    fn restart_in_turn(&mut self) {
        let mut members = self.world.members();
        self.world.random().shuffle(&mut members);
        for host in members.into_iter().take(5) {
            self.world.terminate(host);
            self.stir(4_000..5_000);
            self.world.stop(host);
            self.stir(0..3_000);
            self.world.start(host);
            self.world.await_ready();
            self.stir(0..2_000);
        }
    }

    /// Adds or removes the last member. The others read their new peers one after the other.
    fn scale(&mut self) {
        let before = self.world.plan.len();
        let grows = before == 2 || (before < 9 && self.world.random().one_in(2));
        let mut others: Vec<Host> = (0..before - usize::from(!grows)).collect();
        self.world.random().shuffle(&mut others);
        if !grows {
            self.world.stop(before - 1);
        }
        self.world.replan(if grows { before + 1 } else { before - 1 });
        if grows {
            others.insert(self.world.random().index(before + 1), before);
        }
        for host in others {
            if host == before {
                self.world.start(host)
            } else {
                self.world.reload_peers(host)
            }
            self.stir(0..1_500);
        }
        self.world.await_ready();
        self.stir(0..15_000);
    }

    fn crash_one(&mut self) {
        let host = self.any_member();
        let is_silent = self.world.random().one_in(2);
        self.world.crash(host, is_silent);
        if self.world.plan.len() > 2 && self.world.random().one_in(2) {
            self.stir(RECOVERY_MS..RECOVERY_MS + 1);
            self.world.run(10_000);
            self.world.assert_current(true);
        } else {
            self.stir(0..20_000);
        }
        self.world.start(host);
        self.world.await_ready();
        self.stir(1_000..10_000);
    }

    /// Fills the logs with messages that nobody subscribes to, and keeps them full.
    fn fill_logs(&mut self) {
        let habit = Habit { every_ms: 400, large_one_in: u64::MAX, sends_once: false };
        let bulk = self.world.add_publisher("bulk", At::First(0), Some(habit));
        for _ in 0..self.world.configs[0].gossip.dedupe_entries / 16 {
            (0..16).for_each(|_| _ = self.world.send(bulk, SMALL));
            self.world.run(200);
        }
    }

    /// Cuts the daemons into two sides, or only one link. Each client is on one side, or reaches both.
    fn cut(&mut self) {
        let mut side = self.world.members();
        self.world.random().shuffle(&mut side);
        let mut other = side.split_off(1 + self.world.random().index(side.len() - 1));
        if self.world.random().one_in(8) {
            (side, other) = (vec![side[0]], vec![other[0]]);
        }
        let mut cuts = vec![(side.clone(), other.clone())];
        for client in self.clients() {
            match self.world.random().index(4) {
                0 => cuts.push((vec![client], other.clone())),
                1 => cuts.push((side.clone(), vec![client])),
                _ => {}
            }
        }
        let is_one_way = self.world.random().one_in(4);
        for (from, to) in cuts {
            if is_one_way { self.world.cut_one_way(&from, &to) } else { self.world.cut(&from, &to) }
        }
    }

    fn cause_any_fault(&mut self) {
        let host = self.any_member();
        let is_silent = self.world.random().one_in(3);
        match self.world.random().index(20) {
            0..4 => self.cut(),
            4..7 => {
                self.world.heal();
                self.world.members().into_iter().for_each(|host| self.world.unpause(host));
            }
            7..9 => self.world.pause(host),
            9..11 => self.world.terminate(host),
            11..13 => match self.world.nodes.get(host).filter(|_| is_silent) {
                Some(node) => self.world.on_node(*node).into_iter().for_each(|host| self.world.crash(host, true)),
                None => self.world.crash(host, is_silent),
            },
            13..15 => {
                self.world.crash(host, is_silent);
                self.world.run_within(0..2_000);
                self.world.start(host);
            }
            15 => {
                for host in self.world.members() {
                    if is_silent { self.world.terminate(host) } else { self.world.crash(host, false) }
                }
                self.stir(0..10_000);
                self.world.start_all();
            }
            _ => self.world.start_all(),
        }
    }
}

/// Runs a scenario with each seed. Returns the tally and the number of seeds, if they are enough to judge.
fn total(seeds: Range<u64>, scenario: impl Fn(u64) -> Scene) -> Option<(Tally, u64)> {
    let mut total = Tally::default();
    let mut count = 0;
    for_each_seed(seeds, |seed| {
        total += scenario(seed).world.finish();
        count += 1;
    });
    eprintln!("{count} seeds: {total:?}");
    if count < MIN_SEEDS {
        return None;
    }
    assert!(total.delivered >= 30 * count, "{total:?}");
    assert!(total.current >= 30 * count && total.resumptions >= count, "{total:?}");
    assert!(total.history > 0 && total.short_positions > 0 && total.idle_pings > 0, "{total:?}");
    Some((total, count))
}

fn with_harmless_faults(seed: u64) -> Scene {
    let has_full_logs = seed.is_multiple_of(5);
    let mut scene = Scene::new(seed, Gaps::Never, |world| {
        world.configs.iter_mut().filter(|_| has_full_logs).for_each(|config| config.gossip.dedupe_entries = 192);
    });
    if has_full_logs {
        scene.fill_logs();
        scene.world.run(2_000);
    } else {
        scene.rewinds_until = 90_000;
    }
    for _ in 0..2 {
        match scene.world.random().index(3) {
            0 => scene.restart_in_turn(),
            1 => scene.scale(),
            _ => scene.crash_one(),
        }
    }
    scene
}

#[test]
fn restarts_scaling_and_one_crash_cause_no_gap() {
    total(0..15, with_harmless_faults);
}

#[test]
fn a_new_daemon_does_not_spread_old_messages_that_it_has_given_up() {
    // One was half fetched by then, and the others come from a peer that keeps more.
    for seed in [9_873_378_997_240, 34_410_082_958_100] {
        with_harmless_faults(seed).world.finish();
    }
}

#[test]
fn cuts_shorter_than_the_retention_cause_no_gap_unless_a_publisher_moves() {
    let total = total(0..15, |seed| {
        let mut scene = Scene::new(seed, Gaps::AfterMoves, |_| {});
        // With the time to dial again and the time for which an application is away, this is within the retention.
        let rounds = scene.world.random().within(1..4);
        for _ in 0..rounds {
            scene.stir(0..5_000);
            scene.cut();
            scene.stir(0..70_000 / rounds);
            scene.world.heal();
        }
        scene.rewinds_until = 90_000;
        scene.stir(0..20_000);
        scene
    });
    assert!(total.is_none_or(|(total, seeds)| total.not_current >= 5 * seeds), "{total:?}");
}

fn with_any_faults(seed: u64) -> Scene {
    let mut scene = Scene::new(seed, Gaps::Allowed, |world| {
        if seed.is_multiple_of(3) && world.plan.len() >= 5 {
            world.place(&[0, 0, 1, 1, 2, 2, 0, 1, 2]);
        }
        let retention_ms = world.random().pick(&[10_000, 30_000, 120_000]);
        let has_small_stores = world.random().one_in(3);
        let are_equal = world.random().one_in(2);
        for host in 0..MAX_DAEMONS {
            let is_small = has_small_stores && (are_equal || world.random().one_in(2));
            let gossip = &mut world.configs[host].gossip;
            gossip.dedupe_window_ms = retention_ms;
            if is_small {
                (gossip.dedupe_entries, gossip.store_bytes) = (64, 1 << 20);
            }
        }
    });
    (scene.max_away_ms, scene.rewinds_until) = (45_000, u64::MAX);
    for _ in 0..scene.world.random().within(3..12) {
        scene.cause_any_fault();
        let max_ms = scene.world.random().pick(&[100, 3_000, 15_000, 50_000]);
        scene.stir(0..max_ms);
    }
    scene
}

/// Faults strike while newcomers wait for their start or their introduction.
#[test]
fn whatever_fails_while_a_mesh_grows_an_application_has_everything_or_knows() {
    total(0..10, |seed| {
        let mut scene = Scene::new(seed, Gaps::Allowed, |_| {});
        let members = scene.world.plan.len() + 2 + scene.world.random().index(2);
        scene.world.announce_newcomers(members);
        for _ in 0..scene.world.random().within(2..6) {
            match scene.world.random().index(3) {
                0 => scene.cut(),
                _ => scene.cause_any_fault(),
            }
            let newcomer = members - 1 - scene.world.random().index(2);
            scene.world.start(newcomer);
            let max_ms = scene.world.random().pick(&[100, 3_000, 30_000]);
            scene.stir(0..max_ms);
        }
        scene.world.run(LINGER_MS);
        scene
    });
}

#[test]
fn whatever_fails_an_application_has_everything_or_knows() {
    let total = total(0..25, with_any_faults);
    let has_seen_losses = |(total, seeds): (Tally, u64)| total.reported >= seeds && total.not_current >= 5 * seeds;
    assert!(total.is_none_or(has_seen_losses), "{total:?}");
}

/// Each seed leads to a fault that few others do.
#[test]
fn rare_faults_break_no_promise() {
    let seeds = [
        (15_604_883, "a message follows a lost one in a mesh that is whole again"),
        (15_605_118, "a subscription resumes at a daemon whose first peer after a cut has not told its table yet"),
        (15_605_703, "a publisher repeats a message at the other daemon of a node that is cut off"),
        (22_985_202_822_747, "a subscription begins at a new daemon where an old message waits for its turn"),
        (141_950_263, "a paused daemon returns with messages of an origin that all others have forgotten"),
        (2_359, "older messages from the other side of a cut evict a message, long after the mesh is whole"),
        (11_840_364_674_386, "a daemon ends with a new peer, of which the others know only from its row"),
        (11_840_364_673_778, "a daemon crashes with a peer that nobody else has met, and whose predecessor drained"),
    ];
    for (seed, fault) in seeds {
        eprintln!("{fault}");
        with_any_faults(seed).world.finish();
    }
}
