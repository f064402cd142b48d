//! A simulated mesh with clients of values. Tests drive it, and whenever time passes, the checker judges everything
//! that the applications were told. So each test checks the promises too, besides what it asserts itself.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use overlay_protocol::client::values::Mode;
use overlay_protocol::config::Values;
use overlay_protocol::values::{Entry, Kind, ValueStats};

use super::allowed_losses::AllowedLosses;
use super::history::{History, MeshFacts};
use crate::simulator::audit::CATCH_UP_MS;
use crate::simulator::connection::Connection;
use crate::simulator::ground_truth::Gaps;
use crate::simulator::network::{Crash, Host, Network};
use crate::simulator::random::Random;
use crate::simulator::value_client::ValueClient;
use crate::simulator::value_client::job::{Job, Outcome, REVOKED};
use crate::simulator::world::{At, World};

/// After this time, every reader that is current must have a write, and the checker has compared them.
pub(super) const PAST_PROMISE_MS: u64 = 12_000;
/// The seed of the tests that need no variety.
const FIXED_SEED: u64 = 1;
/// The checker runs at least this often.
const JUDGE_INTERVAL_MS: u64 = 100;

/// The size of a mesh, and the number of peers that its topology aims at. A fanout of 2 makes a ring.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) daemons: usize,
    pub(super) fanout: u32,
}

pub(super) struct Scene {
    world: World,
    history: History,
    allowed_losses: AllowedLosses,
    /// When each client was added.
    added_at: BTreeMap<Host, u64>,
}

impl Deref for Scene {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl DerefMut for Scene {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}

pub(super) fn draft(key: &str, content: &str) -> Entry {
    Entry::new(Kind::Bytes, key, "", content.as_bytes(), None).unwrap()
}

/// A key with the content `yes` for each number.
pub(super) fn drafts(prefix: &str, numbers: std::ops::Range<usize>) -> Vec<Entry> {
    numbers.map(|number| draft(&format!("{prefix}{number}"), "yes")).collect()
}

pub(super) fn deletion(key: &str) -> Entry {
    Entry::new(Kind::Deleted, key, "", &[], None).unwrap()
}

fn pin_to(daemon: Host, connection: &mut Connection, network: &mut Network) {
    connection.addresses = vec![daemon];
    connection.move_to(daemon, network);
}

impl Scene {
    /// A running mesh in which each daemon has up to six peers.
    pub(super) fn mesh(daemons: usize) -> Self {
        Self::mesh_with(daemons, Values::default())
    }

    /// Like [`Self::mesh`], with other limits.
    pub(super) fn mesh_with(daemons: usize, values: Values) -> Self {
        Self::new(FIXED_SEED, Shape { daemons, fanout: 6 }, values)
    }

    /// A running mesh in which each daemon has two peers.
    pub(super) fn ring(daemons: usize) -> Self {
        Self::new(FIXED_SEED, Shape { daemons, fanout: 2 }, Values::default())
    }

    /// A running mesh whose clocks are right within a quarter of a second.
    pub(super) fn new(seed: u64, shape: Shape, values: Values) -> Self {
        Self::with_clocks(seed, shape, values, 250)
    }

    /// A running mesh with clocks that are wrong by at most `max_error_ms`.
    pub(super) fn with_clocks(seed: u64, shape: Shape, values: Values, max_error_ms: u64) -> Self {
        let world = World::new(Random::new(seed), shape.daemons, shape.fanout, Gaps::Allowed);
        Self::in_world(world, values, max_error_ms)
    }

    /// Like [`Self::with_clocks`], for a prepared world whose daemons have not started yet.
    pub(super) fn in_world(mut world: World, values: Values, max_error_ms: u64) -> Self {
        for daemon in 0..world.configs.len() {
            world.configs[daemon].values = values.clone();
            world.configs[daemon].values.sources.push(REVOKED.parse().unwrap());
            let error_ms = world.random().within(0..2 * max_error_ms + 1).cast_signed() - max_error_ms.cast_signed();
            world.clock_errors.push(error_ms);
        }
        world.start_all();
        world.await_ready();
        let mesh = MeshFacts {
            skew_ms: 2 * max_error_ms,
            max_lifetime_ms: values.max_lifetime_ms,
            amnesia_ms: world.amnesia_ms,
        };
        let allowed_losses = AllowedLosses::new(&world, max_error_ms);
        Self { world, history: History::new(mesh), allowed_losses, added_at: BTreeMap::new() }
    }

    /// Adds a client that watches a prefix.
    pub(super) fn add(&mut self, prefix: &'static str, at: At) -> Host {
        self.add_with(prefix, Mode::Fixed, at)
    }

    /// Adds a client that watches a prefix, and reads other keys from its copy.
    pub(super) fn add_sidecar(&mut self, prefix: &'static str, at: At) -> Host {
        self.add_with(prefix, Mode::Changing, at)
    }

    fn add_with(&mut self, prefix: &'static str, mode: Mode, at: At) -> Host {
        let settings = self.settings(at);
        let host = settings.host;
        let client = ValueClient::new(settings, prefix, mode, &mut self.network);
        self.value_clients.insert(host, client);
        self.history.add_watcher(host, prefix);
        self.added_at.insert(host, self.world.now());
        self.wake(host);
        host
    }

    /// Adds a client that watches a prefix at one daemon, and waits until it has been told its state.
    pub(super) fn watcher(&mut self, prefix: &'static str, daemon: Host) -> Host {
        let host = self.add(prefix, At::Only(daemon));
        self.until("a watcher has its state", |scene| scene.client(host).state().is_some());
        host
    }

    /// Adds a [`Self::watcher`] at each of these daemons.
    pub(super) fn watchers<const N: usize>(&mut self, prefix: &'static str, daemons: [Host; N]) -> [Host; N] {
        let mut clients = [0; N];
        for (client, daemon) in clients.iter_mut().zip(daemons) {
            *client = self.watcher(prefix, daemon);
        }
        clients
    }

    /// Adds a client at one daemon whose watch asks for keys that nobody writes.
    pub(super) fn writer(&mut self, daemon: Host) -> Host {
        self.watcher("none/*", daemon)
    }

    pub(super) fn client(&self, host: Host) -> &ValueClient {
        &self.value_clients[&host]
    }

    pub(super) fn client_mut(&mut self, host: Host) -> &mut ValueClient {
        self.value_clients.get_mut(&host).unwrap()
    }

    /// Ends the session of a client's watch, which goes on at this daemon only.
    pub(super) fn move_watch(&mut self, client: Host, daemon: Host) {
        let connection = &mut self.world.value_clients.get_mut(&client).unwrap().watch.connection;
        pin_to(daemon, connection, &mut self.world.network);
        self.wake(client);
    }

    /// Ends the session for a client's jobs, which go on at this daemon only.
    pub(super) fn move_jobs(&mut self, client: Host, daemon: Host) {
        let connection = &mut self.world.value_clients.get_mut(&client).unwrap().jobs.connection;
        pin_to(daemon, connection, &mut self.world.network);
        self.wake(client);
    }

    /// Gives a client a job, without waiting for anything.
    pub(super) fn queue(&mut self, client: Host, job: Job) {
        self.client_mut(client).jobs.queue.push_back(job);
        self.wake(client);
    }

    /// Queues a write that the application repeats until it is accepted.
    pub(super) fn send(&mut self, client: Host, drafts: Vec<Entry>) {
        self.queue(client, Job::write(drafts).until_accepted());
    }

    /// Queues a fill of [`REVOKED`] with these keys, which the application repeats until it is accepted.
    pub(super) fn send_fill(&mut self, client: Host, keys: std::ops::Range<usize>) {
        self.queue(client, Job::fill(drafts("revoked/", keys), REVOKED).until_accepted());
    }

    /// Lets a client do a job, which must be accepted.
    #[track_caller]
    pub(super) fn accept(&mut self, client: Host, job: Job) {
        self.queue(client, job);
        self.await_accepted(client);
    }

    #[track_caller]
    pub(super) fn await_accepted(&mut self, client: Host) {
        assert_eq!(self.outcome(client), Outcome::Accepted);
    }

    /// Waits until a client has done all its jobs. Returns how the last one has ended.
    pub(super) fn outcome(&mut self, client: Host) -> Outcome {
        self.until("a write is answered", |scene| scene.client(client).is_idle());
        self.client(client).jobs.last_outcome.clone().unwrap()
    }

    /// Writes one key, and waits until that is accepted.
    pub(super) fn write(&mut self, client: Host, draft: Entry) {
        self.send(client, vec![draft]);
        self.await_accepted(client);
    }

    /// Fills [`REVOKED`] with these keys, and waits until that is accepted.
    pub(super) fn fill(&mut self, client: Host, keys: std::ops::Range<usize>) {
        self.send_fill(client, keys);
        self.await_accepted(client);
    }

    /// Sends a write that must be refused. Returns the reason.
    #[track_caller]
    pub(super) fn refusal(&mut self, client: Host, draft: Entry) -> String {
        self.queue(client, Job::write(vec![draft]));
        match self.outcome(client) {
            Outcome::Refused(reason) => reason,
            other => panic!("the write has ended as {other:?}"),
        }
    }

    /// Kills a daemon, as [`World::crash`] does, and tells the checker.
    pub(super) fn crash(&mut self, daemon: Host, crash: Crash) {
        self.allowed_losses.handle_crash(daemon);
        self.world.crash(daemon, crash);
    }

    pub(super) fn crash_together(&mut self, daemons: &[Host], crash: Crash) {
        for daemon in daemons {
            self.crash(*daemon, crash);
        }
    }

    pub(super) fn restart_all(&mut self) {
        for daemon in self.members() {
            self.crash(daemon, Crash::Process);
        }
        self.pass(1_000);
        self.start_all();
    }

    /// Ends all faults.
    pub(super) fn mend(&mut self) {
        self.heal();
        self.unpause_all();
        self.start_all();
    }

    /// Lets time pass, and judges what happens meanwhile.
    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.now() + ms;
        while self.now() < end {
            self.allowed_losses.observe(&self.world);
            self.world.run(JUDGE_INTERVAL_MS.min(end - self.now()));
            self.judge();
        }
    }

    /// How many different pairs of a watcher and an accepted write were compared.
    pub(super) fn checked(&self) -> usize {
        self.history.checked()
    }

    /// Runs until `is_done`, which must not take longer than 90 s.
    #[track_caller]
    pub(super) fn until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now() + 90_000;
        while !is_done(self) {
            assert!(self.now() < deadline, "{}: waited in vain until {what}", self.now());
            self.pass(20);
        }
    }

    /// Judges what applications were told since the last call, in the order in which that happened.
    fn judge(&mut self) {
        self.allowed_losses.observe(&self.world);
        let mut observations = Vec::new();
        for client in self.world.value_clients.values_mut() {
            observations.append(&mut client.app.observations);
        }
        observations.sort_by_key(|observation| observation.at);
        for observation in observations {
            self.history.advance(observation.at, &self.world.truth);
            self.history.observe(observation, &self.allowed_losses);
        }
        self.history.advance(self.world.now(), &self.world.truth);
    }

    /// Checks that the watchers are current if the links have recovered and at most one daemon is away. That does not
    /// hold while a link is too slow or a daemon is full.
    pub(super) fn check_liveness(&mut self) {
        let now = self.now();
        let world = &mut self.world;
        for (host, client) in &world.value_clients {
            let has_caught_up = self.added_at[host] + CATCH_UP_MS <= now;
            if !has_caught_up || !world.connectivity.must_be_current(&client.watch.connection.addresses, now) {
                continue;
            }
            let is_current = client.state().is_some_and(|state| state.doubt.is_none());
            assert!(is_current, "{now}: watcher {host} is not current: {:?}", client.state());
            world.truth.coverage.current += 1;
            if world.connectivity.lacks_only_one() {
                world.truth.coverage.current_without_one += 1;
            }
        }
    }

    /// Whether a client knows a daemon besides the one that never returns.
    pub(super) fn has_daemon(&self, client: Host) -> bool {
        self.client(client).watch.connection.addresses.iter().any(|daemon| self.never_returns != Some(*daemon))
    }

    /// Checks that new watchers at all daemons get the same entries, apart from the daemon that never returns. Returns
    /// their values.
    #[track_caller]
    pub(super) fn assert_converged(&mut self) -> BTreeMap<String, String> {
        let mut watchers = Vec::new();
        for daemon in self.members() {
            if self.never_returns != Some(daemon) {
                watchers.push(self.add("*", At::Only(daemon)));
            }
        }
        let is_current = |client: &ValueClient| client.state().is_some_and(|state| state.doubt.is_none());
        self.until("all daemons are current", |scene| watchers.iter().all(|host| is_current(scene.client(*host))));
        let distinct: BTreeSet<String> =
            watchers.iter().map(|host| format!("{:?}", self.client(*host).app.held)).collect();
        assert_eq!(distinct.len(), 1, "{distinct:#?}");
        self.client(watchers[0]).values().into_iter().map(|(key, content)| (key.into(), content.into())).collect()
    }

    /// The figures of each daemon. All of them must be running.
    pub(super) fn all_stats(&self) -> impl Iterator<Item = ValueStats> {
        self.members().into_iter().map(|daemon| self.stats(daemon))
    }

    pub(super) fn stats(&self, daemon: Host) -> ValueStats {
        self.daemons[&daemon].core.value_stats()
    }
}
