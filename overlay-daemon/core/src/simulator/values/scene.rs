//! A world with clients of values, whose history is judged at all times.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use super::ValueClient;
use super::excuses::Excuses;
use super::history::{History, Rules};
use super::job::{Job, Outcome};
use crate::config::Values;
use crate::simulator::ledger::Gaps;
use crate::simulator::network::{Crash, Host};
use crate::simulator::random::Random;
use crate::simulator::world::{At, World};
use crate::values::{Entry, Kind, Mode};

/// The prefix with a source.
pub(super) const REVOKED: &str = "revoked/*";

pub(super) struct Scene {
    world: World,
    history: History,
    excuses: Excuses,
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

impl Scene {
    /// A running mesh whose clocks are right within a quarter of a second.
    pub(super) fn new(seed: u64, (members, fanout): (usize, u32), values: Values) -> Self {
        Self::with_clocks(seed, (members, fanout), values, 250)
    }

    /// The same with clocks that are wrong by at most `max_error_ms`.
    pub(super) fn with_clocks(seed: u64, (members, fanout): (usize, u32), values: Values, max_error_ms: u64) -> Self {
        let mut world = World::new(Random::new(seed), members, fanout, Gaps::Allowed);
        for daemon in 0..world.configs.len() {
            world.configs[daemon].values = Values { sources: vec![REVOKED.parse().unwrap()], ..values.clone() };
            let error_ms = world.random().within(0..2 * max_error_ms + 1).cast_signed() - max_error_ms.cast_signed();
            world.clock_errors.push(error_ms);
        }
        world.start_all();
        world.await_ready();
        let rules = Rules { skew_ms: 2 * max_error_ms, max_lifetime_ms: values.max_lifetime_ms };
        let excuses = Excuses::new(&world, max_error_ms);
        Self { world, history: History::new(rules), excuses }
    }

    /// Adds a client that watches a prefix.
    pub(super) fn add(&mut self, prefix: &'static str, at: At) -> Host {
        self.add_with(prefix, Mode::Fixed, at)
    }

    /// The same for one that also reads other keys from its copy.
    pub(super) fn add_sidecar(&mut self, prefix: &'static str, at: At) -> Host {
        self.add_with(prefix, Mode::Changing, at)
    }

    fn add_with(&mut self, prefix: &'static str, mode: Mode, at: At) -> Host {
        let settings = self.settings(at);
        let host = settings.host;
        let client = ValueClient::new(settings, prefix, mode, &mut self.network);
        self.value_clients.insert(host, client);
        self.history.add_watcher(host, prefix);
        self.wake(host);
        host
    }

    /// The same, once it has been told its state.
    pub(super) fn watcher(&mut self, prefix: &'static str, daemon: Host) -> Host {
        let host = self.add(prefix, At::Only(daemon));
        self.until("a watcher has its state", |scene| scene.client(host).state.is_some());
        host
    }

    pub(super) fn client(&self, host: Host) -> &ValueClient {
        &self.value_clients[&host]
    }

    pub(super) fn move_to(&mut self, client: Host, daemon: Host, is_watching: bool) {
        self.world.value_clients.get_mut(&client).unwrap().move_to(daemon, is_watching, &mut self.world.network);
        self.wake(client);
    }

    /// Gives a client a job, without waiting for anything.
    pub(super) fn queue(&mut self, client: Host, job: Job) {
        self.value_clients.get_mut(&client).unwrap().jobs.push_back(job);
        self.wake(client);
    }

    /// The same for a write that the application repeats until it is accepted.
    pub(super) fn send(&mut self, client: Host, drafts: Vec<Entry>, is_complete: bool) {
        let job = if is_complete { Job::fill(drafts, REVOKED) } else { Job::write(drafts) };
        self.queue(client, job.until_accepted());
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
        self.client(client).last_outcome.clone().unwrap()
    }

    pub(super) fn write(&mut self, client: Host, draft: Entry) {
        self.send(client, vec![draft], false);
        self.await_accepted(client);
    }

    /// Sets these keys below [`REVOKED`], and marks that as complete.
    pub(super) fn fill(&mut self, client: Host, keys: std::ops::Range<usize>) {
        self.send(client, drafts("revoked/", keys), true);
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

    /// Kills a daemon, as [`World::crash`] does.
    pub(super) fn crash(&mut self, daemon: Host, is_silent: bool) {
        self.excuses.handle_crash(daemon);
        self.world.crash(daemon, if is_silent { Crash::Machine } else { Crash::Process });
    }

    pub(super) fn restart_all(&mut self) {
        self.members().into_iter().for_each(|daemon| self.crash(daemon, false));
        self.pass(1_000);
        self.start_all();
    }

    /// Ends all faults.
    pub(super) fn mend(&mut self) {
        self.heal();
        self.members().into_iter().for_each(|daemon| self.unpause(daemon));
        self.start_all();
    }

    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.now() + ms;
        while self.now() < end {
            self.excuses.observe(&self.world);
            self.world.run(100.min(end - self.now()));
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
        self.excuses.observe(&self.world);
        let mut observations = Vec::new();
        for client in self.world.value_clients.values_mut() {
            observations.append(&mut client.observations);
        }
        observations.sort_by_key(|observation| observation.at);
        for observation in observations {
            self.history.advance(observation.at, &self.world.ledger);
            self.history.observe(observation, &self.excuses);
        }
        self.history.advance(self.world.now(), &self.world.ledger);
    }

    /// New watchers at all daemons get the same entries. Returns their values.
    #[track_caller]
    pub(super) fn assert_equal(&mut self) -> BTreeMap<String, String> {
        let watchers: Vec<Host> = self.members().into_iter().map(|daemon| self.add("*", At::Only(daemon))).collect();
        let is_current = |client: &ValueClient| client.state.as_ref().is_some_and(|state| state.doubt.is_none());
        self.until("all daemons are current", |scene| watchers.iter().all(|host| is_current(scene.client(*host))));
        let distinct: BTreeSet<String> = watchers.iter().map(|host| format!("{:?}", self.client(*host).held)).collect();
        assert_eq!(distinct.len(), 1, "{distinct:#?}");
        self.client(watchers[0]).values().into_iter().map(|(key, content)| (key.into(), content.into())).collect()
    }

    pub(super) fn stats(&self, daemon: Host) -> crate::values::ValueStats {
        self.daemons[&daemon].node.value_stats()
    }
}
