//! The checks that need the whole world: when a subscription must say that it is current or that it is not, the size
//! of positions, and what an idle mesh sends.

use std::collections::BTreeMap;

use super::application::text;
use super::daemon::{Stage, Traffic};
use super::ledger::{CURRENT_MS, RECOVERY_MS, Tally};
use super::network::{Host, MAX_DAEMONS};
use super::world::World;

const INTERVAL_MS: u64 = 1_000;
/// A subscription that has just come to a daemon may still say for this long what was true before.
const ARRIVAL_MS: u64 = 2_000;
/// In a whole mesh, a new subscription is current after this time.
const CATCH_UP_MS: u64 = 15_000;
const MAX_SETTLED_POSITION_BYTES: usize = 200;
const IDLE_MS: u64 = 11_000;

#[derive(Default)]
pub(super) struct Audit {
    /// Since when all members run, and nothing is cut or paused.
    whole_since: Option<u64>,
    /// For each daemon, since when it cannot know what a pair of others accepts. None stands for all others.
    blind_since: [BTreeMap<Option<(Host, Host)>, u64>; MAX_DAEMONS],
    /// Pairs of running daemons: nothing gets from the first to the second, by any path.
    hidden: Vec<(Host, Host)>,
}

impl Audit {
    /// When to check next: each second, and at each deadline.
    pub(super) fn next_at(&self, now: u64) -> u64 {
        let deadlines =
            self.blind_since.iter().filter_map(|pairs| pairs.values().min()).map(|since| since + CURRENT_MS);
        let deadlines = deadlines.chain(self.whole_since.map(|since| since + RECOVERY_MS));
        deadlines.filter(|at| *at > now).fold(now - now % INTERVAL_MS + INTERVAL_MS, u64::min)
    }
}

impl World {
    /// Works out what a change of the daemons or the network means for the checks.
    pub(super) fn survey(&mut self) {
        let now = self.now();
        self.note_hidden();
        self.audit.hidden.clear();
        for host in 0..MAX_DAEMONS {
            let hidden = self.hidden_from(host);
            let is_accepting = |other: Host| hidden.contains(&other) && self.daemons[&other].stage == Stage::Running;
            let confirms = |one: Host, peer: Host| is_accepting(peer) && self.may_confirm(one, peer);
            let pairs = hidden.iter().copied().filter(|one| is_accepting(*one)).flat_map(|one| {
                self.daemons[&one].peers().filter(move |peer| confirms(one, *peer)).map(move |peer| Some((one, peer)))
            });
            // In a mesh of two, nothing is accepted without this daemon.
            let has_pair =
                |one: &Host| self.plan[*one].iter().any(|peer| *peer != host && self.may_confirm(*one, *peer));
            let is_isolated = self.members().iter().any(|one| *one != host && has_pair(one))
                && !hidden.is_empty()
                && hidden.len() + 1 == self.daemons.len();
            let since = |pair| (pair, self.audit.blind_since[host].get(&pair).copied().unwrap_or(now));
            self.audit.blind_since[host] = pairs.chain(is_isolated.then_some(None)).map(since).collect();
            self.audit.hidden.extend(hidden.iter().map(|other| (*other, host)));
        }
        self.note_hidden();
        let has_faults = self.is_cut || !self.paused.is_empty();
        if has_faults || !self.audit.hidden.is_empty() {
            self.ledger.disturbed_since.get_or_insert(now);
        }
        let all_run = self.daemons.keys().copied().eq(self.members())
            && self.daemons.values().all(|daemon| daemon.stage == Stage::Running);
        self.audit.whole_since = (all_run && !has_faults).then_some(now);
        self.ledger.heard_by_survivors = self.daemons.values().fold(0, |heard, daemon| heard | daemon.heard);
    }

    fn note_hidden(&mut self) {
        for (from, to) in &self.audit.hidden {
            self.ledger.hidden_at[*from][*to] = Some(self.network.now);
        }
    }

    /// The running daemons from which no path leads to this one.
    fn hidden_from(&self, host: Host) -> Vec<Host> {
        if !self.daemons.contains_key(&host) {
            return Vec::new();
        }
        let mut hidden: Vec<Host> = self.daemons.keys().copied().filter(|other| *other != host).collect();
        let mut reached = vec![host];
        while let Some(to) = reached.pop() {
            let lists = |one: Host, other: Host| self.daemons[&one].is_linked_with(other);
            let is_frozen = |from: Host| self.network.is_paused(from) || self.network.is_paused(to);
            let is_linked = |from: Host| (lists(from, to) || lists(to, from)) && self.network.reaches(from, to);
            reached.extend(hidden.extract_if(.., |from| is_linked(*from) && !is_frozen(*from)));
        }
        hidden
    }

    pub(super) fn check(&mut self) {
        let now = self.now();
        self.note_hidden();
        let is_settled = self.audit.whole_since.is_some_and(|since| since + RECOVERY_MS <= now);
        if is_settled {
            self.ledger.disturbed_since = None;
        }
        for subscriber in self.subscribers.values_mut() {
            for index in 0..subscriber.applications.len() {
                let application = &mut subscriber.applications[index];
                let Some(feed) = application.feed() else { continue };
                application.witness.judge(now, &mut self.ledger);
                let application = &subscriber.applications[index];
                let connection = &subscriber.feeds[&feed].connection;
                let name = &application.witness.name;
                let is_current = application.witness.is_current;
                let daemon = connection.daemon().filter(|_| connection.started_at + ARRIVAL_MS <= now);
                let blind_since =
                    daemon.and_then(|daemon| self.audit.blind_since[daemon].values().min()).map_or(now, |it| *it);
                if self.ledger.noticed_by(blind_since).min(connection.received_at + CURRENT_MS) <= now {
                    assert!(!is_current, "{now}: {name} at daemon {daemon:?} is still current");
                    self.ledger.tally.not_current += 1;
                }
                if !is_settled || now < application.subscribed_at + CATCH_UP_MS {
                    continue;
                }
                assert!(is_current, "{now}: {name} at daemon {daemon:?} is not current: {:?}", application.doubt);
                self.ledger.tally.current += 1;
                let position = subscriber.position(index, now).unwrap();
                let bytes = text(&position).len();
                if self.plan.len() == 5 {
                    assert!(bytes <= MAX_SETTLED_POSITION_BYTES, "{now}: {name} has {bytes} bytes: {position:?}");
                    self.ledger.tally.short_positions += 1;
                }
            }
        }
    }

    /// Checks that no daemon counts a loss where the scenario explains none.
    pub(super) fn check_lost(&self) {
        for (host, daemon) in self.daemons.iter().filter(|_| !self.ledger.explains_gap(|_| true)) {
            assert_eq!(daemon.node.gossip_stats().lost, 0, "{}: daemon {host} counts losses", self.now());
        }
    }

    /// Checks the applications that have been subscribed for a while.
    pub(super) fn assert_current(&mut self, is_current: bool) {
        let now = self.now();
        for id in self.applications() {
            let application = self.application(id);
            if application.feed().is_some() && application.subscribed_at + CATCH_UP_MS <= now {
                let witness = &application.witness;
                let doubt = application.doubt;
                assert_eq!(witness.is_current, is_current, "{now}: is {} current? {doubt:?}", witness.name);
                *if is_current { &mut self.ledger.tally.current } else { &mut self.ledger.tally.not_current } += 1;
            }
        }
    }

    /// Mends everything, lets the mesh settle, and checks every message and the idle mesh.
    pub(super) fn finish(&mut self) -> Tally {
        trace!(self.network, "everything is mended");
        self.heal();
        self.members().into_iter().for_each(|host| self.unpause(host));
        self.publishers.values_mut().for_each(|publisher| publisher.habit = None);
        self.run_until("no daemon drains", |world| world.daemons.values().all(|one| one.stage == Stage::Running));
        self.start_all();
        for id in self.applications() {
            self.application(id).leaves_after = None;
            self.resume(id);
        }
        self.run(RECOVERY_MS);
        self.check_idle();
        self.check_lost();
        let now = self.now();
        assert!(self.ledger.messages.iter().all(|message| message.accepted_at.unwrap_or(0) + CURRENT_MS < now));
        for id in self.applications() {
            assert!(self.application(id).witness.is_current, "{now}: application {id:?} is not current at the end");
            self.subscribers.get_mut(&id.0).unwrap().applications[id.1].witness.handle_end(now, &mut self.ledger);
        }
        self.ledger.tally
    }

    fn check_idle(&mut self) {
        self.daemons.values_mut().for_each(|daemon| daemon.traffic = Traffic::default());
        self.run(IDLE_MS);
        for (host, daemon) in &self.daemons {
            let traffic = daemon.traffic;
            assert!(traffic.others == 0 && traffic.pings > 0, "{}: idle daemon {host} sends {traffic:?}", self.now());
            self.ledger.tally.idle_pings += traffic.pings;
        }
    }
}
