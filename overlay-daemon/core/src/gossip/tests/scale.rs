//! Large meshes, a tenth of whose daemons fail at once. `tests/bench scale` prints their figures.

use super::*;

const MESSAGE_BYTES: usize = 1_024;
const PUBLISHERS: usize = 3;
/// Messages of each publisher in a phase, and the time between them.
const ROUNDS: usize = 4;
const ROUND_MS: u64 = 100;
/// Virtual time after which a message counts as lost.
const DEADLINE_MS: u64 = 30_000;

/// What the messages of one phase took.
#[derive(Debug)]
struct Figures {
    phase: &'static str,
    /// The daemons that run and are not cut off.
    daemons: usize,
    /// The longest time and the longest path of any message to any daemon.
    slowest_ms: u64,
    hops: u16,
    /// What a daemon received for each message, on average.
    copies: f64,
    bytes: u64,
    /// The memory of the fullest engine.
    memory: Memory,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Memory {
    /// What an engine counts against its budget.
    bytes: u64,
    /// The messages in its log.
    messages: usize,
}

/// A mesh with a few steady publishers.
struct Scenario {
    mesh: Mesh,
    publishers: Vec<Publisher>,
    /// For each daemon, the messages that were published before it started.
    published_before: Vec<usize>,
    /// Gets the figures of each phase.
    report: Box<dyn FnMut(Figures)>,
}

impl Scenario {
    fn new(members: u32, seed: u64, report: Box<dyn FnMut(Figures)>) -> Self {
        let mut mesh = Mesh::new(members, seed);
        mesh.settle();
        mesh.run(1_000);
        let publishers = publishers(PUBLISHERS, members as usize);
        let published_before = vec![0; members as usize];
        Self { mesh, publishers, published_before, report }
    }

    fn member(&self, index: usize) -> &Member {
        self.mesh.members[index].as_ref().unwrap()
    }

    /// The daemons that have a path of running daemons to the first publisher.
    fn reachable(&self) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        let mut next = vec![self.publishers[0].at];
        while let Some(index) = next.pop() {
            if !self.mesh.paused.contains(&index) && found.insert(index) {
                next.extend(self.member(index).links.keys());
            }
        }
        found
    }

    fn is_near_publisher(&self, index: usize) -> bool {
        self.publishers
            .iter()
            .any(|publisher| publisher.at == index || self.member(publisher.at).links.contains_key(&index))
    }

    /// A tenth of the daemons, without publishers: all peers of one daemon, and others at random.
    fn choose_failures(&mut self) -> BTreeSet<usize> {
        let members = self.mesh.members.len();
        let cut_off = (0..members).rfind(|index| !self.is_near_publisher(*index)).unwrap();
        let mut failures: BTreeSet<usize> = self.member(cut_off).links.keys().copied().collect();
        while failures.len() < members / 10 {
            let index = self.mesh.random.below(members as u64) as usize;
            if index != cut_off && self.publishers.iter().all(|publisher| publisher.at != index) {
                failures.insert(index);
            }
        }
        failures
    }

    /// Publishes the messages of a phase. `fault` strikes while the first ones are under way.
    fn publish(&mut self, fault: impl FnOnce(&mut Mesh)) {
        let mut fault = Some(fault);
        for _ in 0..ROUNDS {
            for publisher in self.publishers.iter_mut() {
                self.mesh.publish_traced(publisher);
            }
            self.mesh.run(8);
            if let Some(fault) = fault.take() {
                fault(&mut self.mesh);
            }
            self.mesh.run(ROUND_MS - 8);
            for publisher in self.publishers.iter_mut() {
                self.mesh.confirm(publisher);
            }
        }
    }

    /// Runs until every reachable daemon has every message since its start, and has announced them.
    fn await_delivery(&mut self) {
        let deadline = self.mesh.now.after(DEADLINE_MS);
        for index in self.reachable() {
            let due = self.mesh.published.len() - self.published_before[index];
            while self.member(index).received.len() < due && self.mesh.now < deadline {
                self.mesh.run(10);
            }
            let member = self.member(index);
            assert_eq!(member.received.len(), due, "member {index}");
        }
        self.rest();
    }

    /// Five seconds pass in large steps, so that the next phase finds a calm mesh.
    fn rest(&mut self) {
        self.mesh.run(20);
        for _ in 0..25 {
            self.mesh.now = self.mesh.now.after(199);
            self.mesh.run(1);
        }
    }

    /// Notes the figures of what `run` publishes.
    fn measure(&mut self, phase: &'static str, run: impl FnOnce(&mut Self)) {
        self.mesh.copies = 0;
        self.mesh.bytes = 0;
        self.mesh.slowest_ms = 0;
        self.mesh.hops.clear();
        run(self);
        self.await_delivery();
        let mesh = &self.mesh;
        let daemons = self.reachable();
        let deliveries = mesh.hops.len() * (daemons.len() - 1);
        let engines = daemons.iter().map(|index| &self.member(*index).engine);
        let memories = engines.map(|engine| Memory { bytes: engine.memory(), messages: engine.logged_size().0 });
        let figures = Figures {
            phase,
            daemons: daemons.len(),
            slowest_ms: mesh.slowest_ms,
            hops: *mesh.hops.values().flatten().flatten().max().unwrap(),
            copies: mesh.copies as f64 / deliveries as f64,
            bytes: mesh.bytes / deliveries as u64,
            memory: memories.max().unwrap(),
        };
        (self.report)(figures);
    }

    /// Messages without a fault.
    fn steady(&mut self) {
        self.publish(|_| ());
    }

    /// A tenth of the daemons fail, and are replaced later. The daemons that they cut off then catch up.
    fn fail(&mut self, phase: &'static str, fault: fn(&mut Mesh, usize)) {
        let failures = self.choose_failures();
        let members = self.mesh.members.len();
        let strike = |mesh: &mut Mesh| {
            for index in &failures {
                fault(mesh, *index);
            }
        };
        self.measure(phase, |scenario| scenario.publish(strike));
        self.measure("5 s later", Self::steady);
        self.measure("10 s later", Self::steady);
        assert!(self.reachable().len() + failures.len() < members, "no daemon is cut off");
        for index in failures.iter() {
            self.mesh.kill(*index);
        }
        self.mesh.paused.clear();
        for index in failures {
            self.mesh.start(index);
            self.published_before[index] = self.mesh.published.len();
        }
        assert_eq!(self.reachable().len(), members);
        self.steady();
        self.await_delivery();
    }

    /// Each daemon publishes its first message, one in each millisecond.
    fn publish_everywhere(&mut self) {
        let members = self.mesh.members.len();
        for (at, publisher) in publishers(PUBLISHERS + members, members).into_iter().skip(PUBLISHERS).enumerate() {
            self.mesh.publish_traced(&mut Publisher { at, ..publisher });
            self.mesh.run(1);
        }
    }
}

impl Mesh {
    /// Publishes a message whose hops are counted.
    fn publish_traced(&mut self, publisher: &mut Publisher) {
        let last_number = publisher.last.number;
        let hops = self.hops.entry((publisher.id, last_number + 1)).or_insert_with(|| vec![None; self.members.len()]);
        hops[publisher.at] = Some(0);
        self.publish(publisher, MESSAGE_BYTES);
    }
}

/// Runs all phases, and checks that every daemon gets every message once and in order.
fn simulate(members: u32, seed: u64, report: impl FnMut(Figures) + 'static) {
    let mut scenario = Scenario::new(members, seed, Box::new(report));
    scenario.measure("first messages", Scenario::steady);
    scenario.measure("settled", Scenario::steady);
    scenario.fail("10 % crash", Mesh::kill);
    scenario.fail("10 % hang", |mesh, index| {
        mesh.paused.insert(index);
    });
    scenario.measure("all replaced", Scenario::steady);
    scenario.measure("each daemon's first message", Scenario::publish_everywhere);
    scenario.measure("after that", Scenario::steady);
    // Peers that end together may have taken messages with them, so there are gaps.
    assert_eq!(scenario.mesh.check(seed), 0);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_mesh_that_loses_a_tenth_delivers_everything_and_settles() {
    for_each_seed(0..1, |seed| {
        let (report, figures) = std::sync::mpsc::sync_channel(16);
        simulate(120, seed, move |phase| report.send(phase).unwrap());
        let last = figures.iter().last().unwrap();
        assert!(last.copies < 1.1 && last.slowest_ms < 50, "{last:?}");
    });
}

#[test]
#[ignore = "takes minutes and gigabytes of memory: run tests/bench scale"]
fn large_meshes() {
    println!(
        "\nVirtual time. Each daemon has {FANOUT} peers. A link takes 1 to 5 ms, and a daemon no time. In each phase \
         {PUBLISHERS} daemons publish {ROUNDS} messages of {MESSAGE_BYTES} bytes each, {ROUND_MS} ms apart. A daemon \
         that crashes closes its links, one that hangs does not. Time and hops are the worst of any message. Copies \
         and bytes are what a daemon receives for each message, without TLS. Memory is what the fullest engine counts.\n"
    );
    println!("| Daemons | Phase | Reachable | Last daemon | Hops | Copies | Bytes | Memory |");
    println!("| ---: | --- | ---: | ---: | ---: | ---: | ---: | --- |");
    for members in [100, topology::MAX_MEMBERS] {
        simulate(members, 1, move |Figures { phase, daemons, slowest_ms, hops, copies, bytes, memory }| {
            let memory = format!("{} KiB for {} messages", memory.bytes / 1_024, memory.messages);
            println!(
                "| {members} | {phase} | {daemons} | {slowest_ms} ms | {hops} | {copies:.2} | {bytes} | {memory} |"
            );
        });
    }
}
