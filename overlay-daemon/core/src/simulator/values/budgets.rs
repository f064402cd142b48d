//! Tests meshes with small memory budgets, whose values, objects and history are all near their limits. Under a growing
//! load, writes must fail before reads and deletions do. After the load, writes must succeed again.
//!
//! The simulator has neither objects nor read buffers. It reports their memory to the daemons, as the real shell does.

use overlay_protocol::config::{DaemonConfig, Values};
use overlay_protocol::report::ObjectStats;

use super::scene::{Scene, Shape, deletion, draft};
use crate::seeds::for_each_seed;
use crate::simulator::network::Host;
use crate::simulator::random::Random;
use crate::simulator::value_client::job::{Job, Outcome};
use crate::simulator::world::{At, World};

const MIB: u64 = 1 << 20;
/// The size of the values and messages that fill the mesh.
const PAYLOAD_BYTES: u64 = 60_000;
/// How much the load grows in one step. The shed threshold is at least two steps below a full budget.
const STEP_BYTES: u64 = 300_000;
/// How long after the end of the load writes must succeed.
const RECOVERY_MS: u64 = 35_000;

/// Draws a budget and its shares as the operator would accept them, up to the largest.
fn draw_budget(config: &mut DaemonConfig, random: &mut Random) {
    let budget = random.pick(&[8, 8, 12, 16]) * MIB;
    let for_objects = budget / 8 * random.pick(&[1, 4, 6]);
    config.overlay.memory_bytes = budget;
    config.cache.memory_bytes = Some(for_objects);
    config.values.memory_bytes = Some(random.pick(&[MIB, Values::max_memory_bytes(budget)]));
    config.gossip.store_bytes = (budget - for_objects) / 2;
    config.gossip.dedupe_window_ms = random.pick(&[10_000, 120_000, 3_600_000]);
    config.readiness.shed_at_percent = random.pick(&[40, 70, 80]);
    config.readiness.recover_at_percent = config.readiness.shed_at_percent.saturating_sub(random.pick(&[10, 20, 80]));
}

struct Run {
    scene: Scene,
    config: DaemonConfig,
    /// One client at each daemon.
    clients: Vec<Host>,
    writes: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let shape = Shape { daemons: 2 + random.index(2), fanout: 6 };
        let mut scene = Scene::new(seed, shape, Values::default());
        let mut config = scene.configs[0].clone();
        draw_budget(&mut config, &mut random);
        let mut clients = Vec::new();
        for host in scene.members() {
            scene.configs[host] = config.clone();
            scene.reload_config(host);
            scene.daemons.get_mut(&host).unwrap().track_readiness(config.readiness.clone());
            clients.push(scene.writer(host));
        }
        Self { scene, config, clients, writes: 0 }
    }

    fn fill(&mut self) {
        let content = "x".repeat(PAYLOAD_BYTES as usize);
        for number in 0..self.config.value_limits().memory_bytes * 9 / 10 / PAYLOAD_BYTES {
            self.scene.write(self.clients[0], draft(&format!("large/{number}"), &content));
        }
        let publisher = self.scene.add_publisher("bulk", At::Only(0), None);
        for _ in 0..self.config.gossip.store_bytes / PAYLOAD_BYTES {
            World::send(&mut self.scene, publisher, PAYLOAD_BYTES as usize);
            self.scene.pass(100);
        }
        let objects = ObjectStats { memory_bytes: self.config.object_limits().memory_bytes, ..ObjectStats::default() };
        for daemon in self.scene.daemons.values_mut() {
            daemon.core.handle_object_commands(Vec::new(), objects);
        }
    }

    fn set_load(&mut self, bytes: u64) {
        for daemon in self.scene.daemons.values_mut() {
            daemon.core.handle_reader_memory(bytes);
        }
        self.scene.pass(2_000);
    }

    fn outcome(&mut self, client: Host, job: Job) -> Outcome {
        self.scene.queue(client, job);
        self.scene.outcome(client)
    }

    /// An idempotent write first asks for a clock, so the daemon has to answer it twice.
    fn write(&mut self, client: Host) -> Outcome {
        self.writes += 1;
        let job = Job::write(vec![draft("flag", &self.writes.to_string())]);
        self.outcome(client, job.with_idempotency_key(self.writes))
    }

    /// Returns the first refusal of a write.
    fn raise_load_until_writes_fail(&mut self, client: Host) -> String {
        for load in (0..self.config.overlay.memory_bytes).step_by(STEP_BYTES as usize) {
            self.set_load(load);
            if let Outcome::Refused(reason) = self.write(client) {
                return reason;
            }
        }
        panic!("a load as large as the budget has shed no write");
    }
}

#[test]
fn with_any_budget_writes_fail_first_and_succeed_again_after_the_load() {
    for_each_seed(0..20, |seed| {
        let mut run = Run::new(seed);
        run.fill();
        let client = run.scene.random().pick(&run.clients);
        let reason = run.raise_load_until_writes_fail(client);
        let read = run.outcome(client, Job::get("large/0"));
        let deleted_key = run.outcome(client, Job::write(vec![deletion("large/0")]));
        let deleted_prefix = run.outcome(client, Job::delete_prefix("large/10*"));

        run.set_load(run.config.overlay.memory_bytes);
        run.set_load(0);
        run.scene.pass(RECOVERY_MS);
        for client in run.clients.clone() {
            assert_eq!(run.write(client), Outcome::Accepted, "after the load");
        }
        assert!(reason.contains("sheds writes, because memory is short"), "{reason}");
        assert_eq!([read, deleted_key, deleted_prefix], [const { Outcome::Accepted }; 3], "while writes were shed");
        assert!(run.scene.daemons.values().any(|daemon| daemon.refusals.matched > 0), "no refusal was checked");
    });
}
