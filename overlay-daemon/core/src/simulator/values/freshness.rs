//! A frame shows nothing about the present, however recently it has arrived. These tests make frames late, and the
//! checkers of values and of messages judge what applications are told meanwhile.

use overlay_protocol::config::Values;
use overlay_protocol::counts::Cause;
use overlay_protocol::freshness::PING_MS;

use super::scene::{PAST_PROMISE_MS, Scene, Shape, draft};
use crate::seeds::for_each_seed;
use crate::simulator::bottleneck::Bottleneck;
use crate::simulator::clients::ApplicationId;
use crate::simulator::directed::{NEWS, subscribe};
use crate::simulator::ground_truth::{CURRENT_MS, RECOVERY_MS};
use crate::simulator::network::Host;
use crate::simulator::random::Random;
use crate::simulator::world::{At, World};

/// The time between two rounds of writes.
const ROUND_MS: u64 = 500;
/// How long a fault lasts.
const FAULT_MS: u64 = 30_000;

/// A mesh whose first daemon takes writes and messages, and whose last daemon has readers of every kind.
struct Run {
    scene: Scene,
    writer: Host,
    publisher: Host,
    /// The daemon of the readers.
    daemon: Host,
    /// A watch and a copy.
    watchers: [Host; 2],
    applications: [ApplicationId; 2],
}

impl Run {
    fn new(mut scene: Scene) -> Self {
        let daemon = scene.members().len() - 1;
        let writer = scene.writer(0);
        let publisher = scene.add_publisher(NEWS[0], At::Only(0), None);
        let watchers = [scene.watcher("flags/*", daemon), scene.add_sidecar("flags/*", At::Only(daemon))];
        let applications = subscribe(&mut scene, NEWS, At::Only(daemon));
        let mut run = Self { scene, writer, publisher, daemon, watchers, applications };
        run.scene.pass(PAST_PROMISE_MS);
        assert_eq!(run.causes(), [None; 4]);
        run
    }

    fn readers(&self) -> Vec<Host> {
        self.watchers.into_iter().chain(self.applications.map(|id| id.host)).collect()
    }

    fn other_daemons(&self) -> Vec<Host> {
        (0..self.daemon).collect()
    }

    /// Why each reader is not current.
    fn causes(&mut self) -> [Option<Cause>; 4] {
        let doubts = self.watchers.map(|host| self.scene.client(host).state().unwrap().doubt);
        let [watch, copy] = doubts.map(|doubt| doubt.map(|doubt| doubt.cause));
        let [library, sidecar] = self.applications.map(|id| self.scene.application(id).cause());
        [watch, copy, library, sidecar]
    }

    /// Writes a value and publishes a message of this size in each round. Returns the last cause of doubt that each
    /// reader had meanwhile.
    fn load(&mut self, size: usize, ms: u64) -> [Option<Cause>; 4] {
        let mut last_causes = [None; 4];
        for round in 0..ms / ROUND_MS {
            if self.scene.client(self.writer).is_idle() {
                let content = format!("{:>size$}", self.scene.now());
                self.scene.send(self.writer, vec![draft(&format!("flags/{}", round % 4), &content)]);
            }
            World::send(&mut self.scene, self.publisher, size);
            self.scene.pass(ROUND_MS);
            for (last, cause) in last_causes.iter_mut().zip(self.causes()) {
                *last = cause.or(*last);
            }
        }
        last_causes
    }

    fn bottleneck(&self, bytes_per_ms: u64, queue_bytes: u64) -> Bottleneck {
        Bottleneck { bytes_per_ms, queue_bytes, until: self.scene.now() + FAULT_MS }
    }

    /// Ends the fault. All readers must become current, and then have everything.
    fn recover(&mut self) {
        self.scene.mend();
        self.scene.pass(RECOVERY_MS);
        assert_eq!(self.causes(), [None; 4]);
        assert!(self.scene.checked() > 0);
        assert!(self.scene.truth.coverage.delivered > 0);
    }
}

#[test]
fn readers_behind_a_congested_link_say_that_they_are_behind() {
    // With the short queue, the backlog is in the daemon, where the answer to a ping could overtake it.
    for queue_bytes in [4_000, 1_000_000] {
        let mut run = Run::new(Scene::mesh(3));
        let bottleneck = run.bottleneck(4, queue_bytes);
        let readers = run.readers();
        run.scene.congest(&[run.daemon], &readers, bottleneck);
        assert_eq!(run.load(6_000, FAULT_MS), [Some(Cause::Behind); 4], "{bottleneck:?}");
        run.recover();
    }
}

#[test]
fn the_answer_to_a_ping_overtakes_no_backlog() {
    // The link takes 30 s for the messages, but only 2 s for a batch. They wait in the outbox, or with short lanes in the
    // log.
    for lane_depth_frames in [256, 8] {
        let mut scene = Scene::mesh(3);
        scene.configs[2].gossip.lane_depth_frames = lane_depth_frames;
        scene.reload_config(2);
        let mut run = Run::new(scene);
        let bottleneck = run.bottleneck(120, 4_000);
        let readers = run.readers();
        run.scene.congest(&[run.daemon], &readers, bottleneck);
        run.scene.publish(run.publisher, 60, 60_000);
        let [.., library, sidecar] = run.load(100, FAULT_MS);
        assert_eq!([library, sidecar], [Some(Cause::Behind); 2]);
        run.recover();
    }
}

#[test]
fn a_daemon_behind_a_congested_link_says_that_it_is_not_current() {
    let mut run = Run::new(Scene::mesh(3));
    let bottleneck = run.bottleneck(2, 1_000_000);
    let others = run.other_daemons();
    run.scene.congest(&others, &[run.daemon], bottleneck);
    assert!(run.load(4_000, FAULT_MS).iter().all(Option::is_some));
    run.recover();
}

/// Leaves the last daemon no link to the first two, so that it gets all data from those between.
fn add_hop(scene: &mut Scene) {
    let last = scene.members().len() - 1;
    scene.cut(&[0, 1], &[last]);
    scene.pass(RECOVERY_MS);
}

/// One frame blocks the links to daemon 2 for 6 s. The announcements and the answer to a ping come next, so the links
/// stay fresh although the data is still far behind. With four daemons, that of the readers has no slow link itself.
#[test]
#[ignore = "takes long: tests/run cores"]
fn an_announcement_that_has_waited_in_a_fresh_link_gets_no_new_time() {
    for daemons in [3, 4] {
        let mut fresh_runs = 0;
        for phase_ms in (0..PING_MS).step_by(500) {
            let mut scene = Scene::mesh(daemons);
            if daemons > 3 {
                add_hop(&mut scene);
            }
            let mut run = Run::new(scene);
            run.scene.pass(phase_ms);
            let bottleneck = run.bottleneck(2, 1_000);
            run.scene.congest(&[0, 1], &[2], bottleneck);
            // With stale links, the cause would be `Isolated` or `Partition`.
            if run.load(12_000, CURRENT_MS) == [Some(Cause::Behind); 4] {
                fresh_runs += 1;
            }
            run.load(12_000, FAULT_MS - CURRENT_MS);
            run.recover();
        }
        assert!(fresh_runs > 0, "no link has stayed fresh with {daemons} daemons");
    }
}

#[test]
fn a_daemon_behind_a_congested_link_puts_no_other_in_doubt() {
    for bytes_per_ms in [2, 8, 16] {
        let mut run = Run::new(Scene::mesh(4));
        let bottleneck = run.bottleneck(bytes_per_ms, 1_000);
        run.scene.congest(&[0, 1, 3], &[2], bottleneck);
        assert_eq!(run.load(12_000, FAULT_MS), [None; 4], "{bottleneck:?}");
        assert!(run.scene.daemons[&2].core.doubt().is_some(), "{bottleneck:?}");
    }
}

#[test]
fn readers_whose_packets_are_lost_do_not_trust_what_still_arrives() {
    let mut run = Run::new(Scene::mesh(3));
    let until = run.scene.now() + FAULT_MS;
    let readers = run.readers();
    run.scene.cut_acknowledgements(&[run.daemon], &readers, until);
    assert!(run.load(2_000, FAULT_MS).iter().all(Option::is_some));
    run.recover();
}

#[test]
fn a_long_idle_timeout_does_not_delay_the_doubt_about_frozen_peers() {
    let mut scene = Scene::mesh(3);
    for daemon in scene.members() {
        scene.configs[daemon].overlay.idle_timeout_ms = 600_000;
        scene.reload_config(daemon);
    }
    let mut run = Run::new(scene);
    for peer in run.other_daemons() {
        run.scene.pause(peer);
    }
    run.scene.pass(CURRENT_MS);
    assert_eq!(run.causes(), [Some(Cause::Isolated); 4]);
}

#[test]
fn narrow_links_that_keep_up_cause_no_doubt() {
    let mut run = Run::new(Scene::mesh(3));
    let bottleneck = run.bottleneck(40, 1_000_000);
    let mut receivers = run.readers();
    receivers.push(run.daemon);
    let daemons = run.scene.members();
    run.scene.congest(&daemons, &receivers, bottleneck);
    assert_eq!(run.load(6_000, FAULT_MS), [None; 4]);
    run.recover();
}

#[test]
fn idle_peers_ping_each_other_every_five_seconds() {
    let mut scene = Scene::mesh(3);
    scene.pass(RECOVERY_MS);
    let pings = |scene: &Scene| scene.daemons.values().map(|daemon| daemon.traffic.pings).sum::<u64>();
    let before = pings(&scene);
    scene.pass(100_000);
    // Three links, each with two pings and two answers in a round.
    assert_eq!(pings(&scene) - before, 20 * 3 * 4);
}

/// Makes the frames on some links late, or cuts these links in one direction.
fn cause_random_delay(run: &mut Run, random: &mut Random) {
    let bottleneck = run.bottleneck(random.pick(&[1, 2, 4, 8, 16]), random.pick(&[4_000, 64_000, 1_000_000]));
    let mut daemons = run.scene.members();
    // The first two daemons stay together, so that writes are accepted.
    let far_daemons = daemons.split_off(2 + random.index(daemons.len() - 2));
    let (senders, receivers) =
        if random.one_in(2) { (daemons, far_daemons) } else { (vec![run.daemon], run.readers()) };
    match random.index(6) {
        0 => run.scene.cut_acknowledgements(&senders, &receivers, bottleneck.until),
        1 => run.scene.cut_one_way(&senders, &receivers),
        2 => run.scene.congest(&receivers, &senders, bottleneck),
        _ => run.scene.congest(&senders, &receivers, bottleneck),
    }
}

#[test]
fn late_frames_and_random_settings_keep_the_promises() {
    for_each_seed(0..12, |seed| {
        let mut seeded = Random::new(seed);
        let random = seeded.stream("late frames");
        let shape = Shape { daemons: 3 + random.index(3), fanout: 6 };
        let mut scene = Scene::new(seed, shape, Values::default());
        scene.draw_settings(random);
        if shape.daemons > 3 && random.stream("hops").one_in(2) {
            add_hop(&mut scene);
        }
        let mut run = Run::new(scene);
        let size = random.pick(&[100, 2_000, 6_000, 12_000]);
        assert_eq!(run.load(size, random.within(0..6_000)), [None; 4]);
        run.scene.pass(random.pick(&[0, 1_000, 4_000]));
        cause_random_delay(&mut run, random);
        run.load(size, FAULT_MS);
        run.recover();
    });
}
