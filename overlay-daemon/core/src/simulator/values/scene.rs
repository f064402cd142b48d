//! A world with clients of values, and the invariant that holds in it at all times.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use super::ValueClient;
use super::client::Write;
use crate::config::Values;
use crate::simulator::ledger::Gaps;
use crate::simulator::network::Host;
use crate::simulator::random::Random;
use crate::simulator::world::{At, World};
use crate::values::{Entry, Kind};

/// The prefix with a source.
pub(super) const REVOKED: &str = "revoked/*";

pub(super) struct Scene {
    world: World,
    /// The prefix of each watcher.
    prefixes: BTreeMap<Host, &'static str>,
    /// How often a watcher that said that it is synced was compared with a write.
    pub(super) checked: u64,
    /// The scenario separates daemons for longer than deletions are remembered, or lets values expire.
    pub(super) is_exempt: bool,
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

pub(super) fn deletion(key: &str) -> Entry {
    Entry::new(Kind::Deleted, key, "", &[], None).unwrap()
}

impl Scene {
    /// A running mesh whose clocks are right within a quarter of a second.
    pub(super) fn new(seed: u64, (members, fanout): (usize, u32), values: Values) -> Self {
        let mut world = World::new(Random::new(seed), members, fanout, Gaps::Allowed);
        world
            .configs
            .iter_mut()
            .for_each(|config| config.values = Values { sources: vec![REVOKED.parse().unwrap()], ..values.clone() });
        world.clock_errors =
            (0..world.configs.len()).map(|_| world.network.random.within(0..500) as i64 - 250).collect();
        world.start_all();
        world.await_ready();
        Self { world, prefixes: BTreeMap::new(), checked: 0, is_exempt: false }
    }

    /// Adds a client that watches a prefix.
    pub(super) fn add(&mut self, prefix: &'static str, at: At) -> Host {
        let settings = self.settings(at);
        let (host, client) = (settings.host, ValueClient::new(settings, prefix, &mut self.network));
        self.value_clients.insert(host, client);
        self.prefixes.insert(host, prefix);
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

    pub(super) fn queue(&mut self, client: Host, write: Write) {
        self.value_clients.get_mut(&client).unwrap().writes.push_back(write);
        self.wake(client);
    }

    /// Gives a client a write, without waiting for anything.
    pub(super) fn send(&mut self, client: Host, drafts: Vec<Entry>, is_complete: bool) {
        let id = self.random().within(0..u64::MAX);
        self.queue(client, Write { drafts, id, complete: is_complete.then(|| REVOKED.parse().unwrap()) });
    }

    pub(super) fn await_accepted(&mut self, client: Host) {
        self.until("a write is accepted", |scene| scene.client(client).writes.is_empty());
    }

    pub(super) fn write(&mut self, client: Host, draft: Entry) {
        self.send(client, vec![draft], false);
        self.await_accepted(client);
    }

    /// Sets these keys below [`REVOKED`], and marks that as complete.
    pub(super) fn fill(&mut self, client: Host, keys: std::ops::Range<usize>) {
        self.send(client, keys.map(|key| draft(&format!("revoked/{key}"), "yes")).collect(), true);
        self.await_accepted(client);
    }

    /// Sends a write that must be refused. Returns the reason.
    pub(super) fn refusal(&mut self, client: Host, draft: Entry) -> String {
        self.send(client, vec![draft], false);
        self.pass(1_000);
        assert!(self.value_clients.get_mut(&client).unwrap().writes.pop_front().is_some(), "the write was accepted");
        self.pass(100);
        self.client(client).refusal().unwrap()
    }

    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.now() + ms;
        while self.now() < end {
            self.world.run(100.min(end - self.now()));
            self.check_watchers();
        }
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

    /// A watcher that says that it is synced has every write that is old enough, or a later version of its key. Without a
    /// source, that goes back as far as the mesh says that it remembers.
    fn check_watchers(&mut self) {
        let (now, clients, ledger) = (self.world.now(), &self.world.value_clients, &self.world.ledger);
        for (host, watcher) in clients.iter().filter(|(_, watcher)| watcher.is_synced() && !self.is_exempt) {
            let (prefix, since_ms) =
                (self.prefixes[host].parse().unwrap(), watcher.state.as_ref().unwrap().remembers_since_ms);
            let accepted = clients.values().flat_map(|client| &client.accepted);
            for (at, entry) in accepted.filter(|(at, entry)| ledger.noticed_by(*at) < now && entry.matches(&prefix)) {
                let held = watcher.held.get(entry.key());
                let has_it = if entry.key().starts_with("revoked/") && !entry.is_tombstone() {
                    // The source may have set it again, with another version.
                    held.is_some_and(|held| {
                        !held.is_tombstone() || held.supersedes(entry) && self.was_deleted(entry.key())
                    })
                } else if Some(entry.version().unix_ms()) > since_ms.map(|ms| ms + 500) {
                    held.is_some_and(|held| !entry.supersedes(held))
                } else {
                    continue;
                };
                assert!(has_it, "{now}: watcher {host} is synced with {held:?}, but {entry:?} was accepted at {at}");
                self.checked += 1;
            }
        }
    }

    fn was_deleted(&self, key: &str) -> bool {
        self.value_clients
            .values()
            .flat_map(|client| &client.accepted)
            .any(|(_, it)| it.key() == key && it.is_tombstone())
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
