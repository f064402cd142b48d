//! The faults that lose messages are those that nobody thought of. So the random scenarios of `modes.rs` draw
//! everything from their seed: the mesh, its clients, the faults, and what the clients do meanwhile. This module has
//! their steps.

use std::ops::Range;

use super::application::PlannedLeave;
use super::ground_truth::{Gaps, RECOVERY_MS};
use super::network::{Crash, Host};
use super::publisher::{SMALL, Workload};
use super::random::Random;
use super::tables::Tables;
use super::world::{At, World};

const ALL_TOPICS: &[&str] = &["busy", "quiet", "never"];
/// The sets of topics to which an application may subscribe.
const TOPIC_SETS: [&[&str]; 5] = [&["busy"], &["quiet"], &["never"], &["quiet", "never"], ALL_TOPICS];
/// Those of the applications that restless scenes add. Most make a sidecar replace its live feed.
const FURTHER_TOPIC_SETS: [&[&str]; 6] =
    [&["busy", "a"], &["quiet", "b"], &["busy", "quiet", "c"], &["d"], &["e"], &["quiet"]];
/// The topic and the workload of each publisher.
const PUBLISHERS: [(&str, Workload); 4] = [
    ("busy", Workload { every_ms: 1_500, large_one_in: 12, sends_once: false }),
    ("busy", Workload { every_ms: 4_000, large_one_in: 12, sends_once: false }),
    ("quiet", Workload { every_ms: 30_000, large_one_in: 12, sends_once: false }),
    ("quiet", Workload { every_ms: 15_000, large_one_in: 12, sends_once: true }),
];
/// A publisher that fills the tables of flows.
const VISITOR: Workload = Workload { every_ms: 4_000, large_one_in: 12, sends_once: true };
const MAX_APPLICATIONS: usize = 8;
const MAX_RESTLESS_APPLICATIONS: usize = 12;
const MAX_MEMBERS: usize = 9;

/// Packets from these hosts do not reach those.
struct Cut {
    from: Vec<Host>,
    to: Vec<Host>,
}

/// What the applications of a scene do, besides leaving and resuming.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Temper {
    Calm,
    /// They also pause, begin at a time, and add topics while others read.
    Restless,
}

/// A world in which clients come, go and move at random.
pub(super) struct RandomScene {
    pub(super) world: World,
    sidecar: Host,
    /// How long an application stays away, at most.
    pub(super) max_away_ms: u64,
    /// Until when applications may go back to their first position.
    pub(super) rewinds_until: u64,
    /// Since when the mesh has had messages.
    began_at: u64,
    temper: Temper,
}

/// Draws the daemons of a new client. Only if `may_pin` can it be left with a single one.
fn draw_daemons(world: &mut World, may_pin: bool) -> At {
    let members = world.plan.len();
    let daemon = world.random().index(members);
    let is_pinned = may_pin && !world.random().one_in(4);
    if is_pinned { At::Only(daemon) } else { At::First(daemon) }
}

impl RandomScene {
    /// A running mesh of a random size, with publishers and applications. `configure` is called before it starts.
    pub(super) fn new(seed: u64, gaps: Gaps, configure: impl FnOnce(&mut World)) -> Self {
        Self::with_temper(seed, gaps, Temper::Calm, configure)
    }

    /// The same with restless applications, and tables that may be tiny.
    pub(super) fn restless(seed: u64, gaps: Gaps, configure: impl FnOnce(&mut World)) -> Self {
        Self::with_temper(seed, gaps, Temper::Restless, |world| {
            let random = world.random().stream("tables");
            world.truth.tables =
                if gaps == Gaps::Allowed { Tables::draw(random) } else { Tables::draw_harmless(random) };
            trace!(world.network, "{:?}", world.truth.tables);
            configure(world);
        })
    }

    fn with_temper(seed: u64, gaps: Gaps, temper: Temper, configure: impl FnOnce(&mut World)) -> Self {
        let mut random = Random::new(seed);
        let members = random.pick(&[2, 3, 3, 4, 5, 5, 5, 5, 6, 7, MAX_MEMBERS]);
        let fanout = random.pick(&[2, 4, 6]);
        let mut world = World::new(random, members, fanout, gaps);
        configure(&mut world);
        world.start_all();
        world.await_ready();
        let began_at = world.now();

        // The scenario without gaps scales the mesh, which could remove the only daemon of a pinned client.
        let may_pin = gaps != Gaps::Never && !world.random().one_in(3);
        for (topic, workload) in PUBLISHERS {
            let at = draw_daemons(&mut world, may_pin);
            world.add_publisher(topic, at, Some(workload));
        }
        if temper == Temper::Restless {
            let at = draw_daemons(&mut world, may_pin);
            world.add_publisher("busy", at, Some(VISITOR));
        }
        world.run_within(0..8_000);

        let at = draw_daemons(&mut world, may_pin);
        let sidecar = match temper {
            Temper::Calm => world.add_topic_sidecar(ALL_TOPICS, at),
            Temper::Restless => world.add_idle_sidecar(at),
        };
        for _ in 0..2 {
            let at = draw_daemons(&mut world, may_pin);
            let library_topics = world.random().pick(&TOPIC_SETS);
            let sidecar_topics = world.random().pick(&TOPIC_SETS);
            world.add_library_application(library_topics, at);
            world.add_application(sidecar, sidecar_topics);
        }
        world.run(1_000);
        Self { world, sidecar, max_away_ms: 10_000, rewinds_until: 0, began_at, temper }
    }

    fn any_member(&mut self) -> Host {
        let members = self.world.plan.len();
        self.world.random().index(members)
    }

    /// Draws a kind of crash. One in `cases` is that of a machine.
    fn any_crash(&mut self, cases: u64) -> Crash {
        if self.world.random().one_in(cases) { Crash::Machine } else { Crash::Process }
    }

    fn clients(&self) -> Vec<Host> {
        self.world.publishers.keys().chain(self.world.subscribers.keys()).copied().collect()
    }

    /// Lets a random time pass, during which the clients act every few seconds.
    pub(super) fn run_clients(&mut self, ms: Range<u64>) {
        let until = self.world.now() + self.world.random().within(ms);
        loop {
            let pause_ms = self.world.random().within(0..5_000);
            let remaining_ms = until - self.world.now();
            self.world.run(pause_ms.min(remaining_ms));
            if pause_ms >= remaining_ms {
                return;
            }
            if self.temper == Temper::Restless && self.world.random().one_in(2) {
                self.let_any_application_stir();
            } else {
                self.let_any_client_act();
            }
        }
    }

    fn let_any_client_act(&mut self) {
        let daemon = self.any_member();
        let clients = self.clients();
        let applications = self.world.applications();
        let world = &mut self.world;
        let client = world.random().pick(&clients);
        let id = world.random().pick(&applications);
        let away_ms = world.random().within(0..self.max_away_ms);
        let topics = world.random().pick(&TOPIC_SETS);
        let may_rewind = world.now() < self.rewinds_until && world.application(id).feed().is_some();
        let may_add = applications.len() < MAX_APPLICATIONS;
        match world.random().index(10) {
            0 | 1 => world.move_client(client, daemon),
            2 => world.leave(id, 0),
            3 => world.leave(id, away_ms),
            4 => {
                // The application leaves a second time while it catches up.
                world.leave(id, away_ms);
                world.application(id).planned_leave = Some(PlannedLeave { after_items: 1 + away_ms % 4, away_ms: 0 });
            }
            5 if may_rewind => {
                world.application(id).rewinds = true;
                world.leave(id, 0);
            }
            6 => world.jump_clock(daemon),
            7 => world.jump_clock(client),
            8 if may_add => {
                world.add_application(self.sidecar, topics);
            }
            9 if may_add => {
                world.add_library_application(topics, At::First(daemon));
            }
            _ => {}
        }
    }

    /// Does one of the things that only restless applications do.
    fn let_any_application_stir(&mut self) {
        let daemon = self.any_member();
        let applications = self.world.applications();
        let world = &mut self.world;
        let id = world.random().pick(&applications);
        let ms = world.random().within(0..self.max_away_ms);
        let topics = world.random().pick(&FURTHER_TOPIC_SETS);
        let may_ask_for_history = world.now() < self.rewinds_until;
        let since_ms = may_ask_for_history.then_some(ms.min((world.now() - self.began_at) / 2));
        let may_add = applications.len() < MAX_RESTLESS_APPLICATIONS;
        match world.random().index(8) {
            0..3 => world.pause_application(id, ms),
            // It stays away after its next message, whichever that is.
            3 | 4 => world.application(id).planned_leave = Some(PlannedLeave { after_items: 1, away_ms: ms }),
            5 if may_add => {
                world.add_application(self.sidecar, topics);
            }
            6 if may_add => {
                world.add_application_since(self.sidecar, topics, since_ms);
            }
            7 if may_add => {
                let host = world.add_library_process(At::First(daemon));
                world.add_application_since(host, topics, since_ms);
            }
            _ => {}
        }
    }

    /// Freezes a member for longer than the others keep the ids of messages. What publishers have sent to it meanwhile then
    /// looks new.
    pub(super) fn freeze_for_long(&mut self) {
        let host = self.any_member();
        let ids_kept_ms = 2 * self.world.configs[host].gossip.dedupe_window_ms;
        self.world.pause(host);
        self.run_clients(ids_kept_ms + 5_000..ids_kept_ms + 15_000);
        self.world.unpause(host);
    }

    /// Restarts up to five members, one after the other.
    pub(super) fn rolling_restart(&mut self) {
        let members = self.world.shuffled(self.world.members());
        for host in members.into_iter().take(5) {
            self.world.terminate(host);
            self.run_clients(4_000..5_000);
            self.world.stop(host);
            self.run_clients(0..3_000);
            self.world.start(host);
            self.world.await_ready();
            self.run_clients(0..2_000);
        }
    }

    /// Adds a member, or removes the last one.
    pub(super) fn scale_by_one(&mut self) {
        let grows = match self.world.plan.len() {
            2 => true,
            MAX_MEMBERS.. => false,
            _ => self.world.random().one_in(2),
        };
        if grows {
            self.add_member();
        } else {
            self.remove_member();
        }
        self.world.await_ready();
        self.run_clients(0..15_000);
    }

    /// The members read their new peers one after the other. The new one starts at any point of that.
    fn add_member(&mut self) {
        let added = self.world.plan.len();
        let mut order = self.world.shuffled(0..added);
        self.world.replan(added + 1);
        let start_index = self.world.random().index(added + 1);
        order.insert(start_index, added);
        for host in order {
            if host == added {
                self.world.start(host);
            } else {
                self.world.reload_peers(host);
            }
            self.run_clients(0..1_500);
        }
    }

    /// The last member stops, and then the others read their new peers one after the other.
    fn remove_member(&mut self) {
        let removed = self.world.plan.len() - 1;
        let order = self.world.shuffled(0..removed);
        self.world.stop(removed);
        self.world.replan(removed);
        for host in order {
            self.world.reload_peers(host);
            self.run_clients(0..1_500);
        }
    }

    /// Crashes a member and starts it again. Sometimes it stays away until the others must be current without it.
    pub(super) fn crash_one(&mut self) {
        let host = self.any_member();
        let crash = self.any_crash(2);
        self.world.crash(host, crash);
        let stays_away = self.world.plan.len() > 2 && self.world.random().one_in(2);
        if stays_away {
            self.run_clients(RECOVERY_MS..RECOVERY_MS + 1);
            self.world.run(10_000);
            self.world.assert_current();
        } else {
            self.run_clients(0..20_000);
        }
        self.world.start(host);
        self.world.await_ready();
        self.run_clients(1_000..10_000);
    }

    /// Ends a member in any way, and never starts it again.
    pub(super) fn end_one_for_good(&mut self, random: &mut Random) {
        let host = random.index(self.world.plan.len());
        self.world.never_returns = Some(host);
        match random.index(4) {
            0 => self.world.terminate(host),
            1 => self.world.crash(host, Crash::Process),
            _ => self.world.crash(host, Crash::Machine),
        }
    }

    /// Fills the logs with messages that nobody subscribes to, and keeps them full.
    pub(super) fn fill_logs(&mut self) {
        const BATCH: u32 = 16;
        let workload = Workload { every_ms: 400, large_one_in: u64::MAX, sends_once: false };
        let bulk = self.world.add_publisher("bulk", At::First(0), Some(workload));
        let batches = self.world.configs[0].gossip.dedupe_entries / BATCH;
        for _ in 0..batches {
            for _ in 0..BATCH {
                self.world.send(bulk, SMALL);
            }
            self.world.run(200);
        }
    }

    /// Cuts the daemons into two sides, or cuts only one link. Each client is on one side, or reaches both.
    pub(super) fn cut(&mut self) {
        let mut left = self.world.shuffled(self.world.members());
        let left_size = 1 + self.world.random().index(left.len() - 1);
        let mut right = left.split_off(left_size);
        let is_single_link = self.world.random().one_in(8);
        if is_single_link {
            left.truncate(1);
            right.truncate(1);
        }
        let mut cuts = vec![Cut { from: left.clone(), to: right.clone() }];
        for client in self.clients() {
            match self.world.random().index(4) {
                0 => cuts.push(Cut { from: vec![client], to: right.clone() }),
                1 => cuts.push(Cut { from: left.clone(), to: vec![client] }),
                _ => {}
            }
        }
        let is_one_way = self.world.random().one_in(4);
        for cut in cuts {
            if is_one_way {
                self.world.cut_one_way(&cut.from, &cut.to);
            } else {
                self.world.cut(&cut.from, &cut.to);
            }
        }
    }

    /// Causes a random fault, or ends some.
    pub(super) fn cause_any_fault(&mut self) {
        let host = self.any_member();
        let crash = self.any_crash(3);
        // The width of each range is the weight of its fault.
        match self.world.random().index(20) {
            0..4 => self.cut(),
            4..7 => {
                self.world.heal();
                self.world.unpause_all();
            }
            7..9 => self.world.pause(host),
            9..11 => self.world.terminate(host),
            11..13 => self.crash_with_node(host, crash),
            13..15 => {
                self.world.crash(host, crash);
                self.world.run_within(0..2_000);
                self.world.start(host);
            }
            15 => {
                // All daemons end. No machine crashes here: `crash` serves as a coin that decides whether they drain
                // first.
                for member in self.world.members() {
                    match crash {
                        Crash::Machine => self.world.terminate(member),
                        Crash::Process => self.world.crash(member, Crash::Process),
                    }
                }
                self.run_clients(0..10_000);
                self.world.start_all();
            }
            _ => self.world.start_all(),
        }
    }

    /// Crashes a daemon. The crash of its machine takes the other daemons on its node with it.
    fn crash_with_node(&mut self, host: Host, crash: Crash) {
        let victims = match self.world.nodes.get(host) {
            Some(node) if crash == Crash::Machine => self.world.on_node(*node),
            _ => vec![host],
        };
        self.world.crash_together(&victims, crash);
    }
}
