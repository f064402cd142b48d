//! Judges watches and reads by the history of requests and answers in true time, as etcd's robustness tests do. It
//! knows no versions, since the product chooses those.
//!
//! A write *precedes* another if it had its answer before the other began. A reader is *owed* its own accepted writes
//! at once, and those of others after 10 s, as long as it says that it is current. What a reader has for a key must
//! come from some write, and that write must not precede one that the reader is owed.
//!
//! For example, `a = 1` is answered at 0 s, and `a = 2` runs from 1 s to 2 s. Another client that is current may have
//! either until 12 s, and must have 2 from then on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_protocol::client::values::State;
use overlay_protocol::counts::Cause;
use overlay_protocol::values::{Entry, Unknown};

use super::allowed_losses::AllowedLosses;
use crate::simulator::clock::UNIX_MS;
use crate::simulator::ground_truth::GroundTruth;
use crate::simulator::network::Host;
use crate::simulator::value_client::job::{CONFIG_KEY, Event, Job, JobKind, Observation, Outcome, REVOKED};

/// The most by which a client misjudges the time of its daemon.
const CLIENT_ERROR_MS: u64 = 25;

/// What the checker knows of the mesh.
#[derive(Clone, Copy)]
pub(super) struct MeshFacts {
    /// The most by which two daemons' clocks differ.
    pub(super) skew_ms: u64,
    pub(super) max_lifetime_ms: Option<u64>,
    /// The lifetime that amnesia imposes, if the run is long enough to see its end.
    pub(super) amnesia_ms: Option<u64>,
}

/// What a write gives a key.
#[derive(Clone, Debug, Default)]
struct KeyEffect {
    /// The key's new content. None deletes the key.
    content: Option<Vec<u8>>,
    lifetime_ms: Option<u64>,
    is_large: bool,
}

struct RecordedWrite {
    client: Host,
    began_at: u64,
    /// A write that begins after this time must win over this one. It is the time of the answer, except for a replace,
    /// where it is the time at which the source began to read.
    ordered_at: Option<u64>,
    outcome: Option<Outcome>,
    /// When it had that outcome.
    ended_at: u64,
    listed: BTreeMap<String, KeyEffect>,
    kind: JobKind,
    idempotency_key: Option<u64>,
    /// Since when all readers that are current must have it.
    due_since: Option<u64>,
}

impl RecordedWrite {
    /// Whether it may have deleted a key that it does not list.
    fn may_delete(&self, key: &str) -> bool {
        match self.kind {
            JobKind::Write | JobKind::Get => false,
            JobKind::Fill(prefix) | JobKind::Replace { prefix, .. } | JobKind::DeletePrefix(prefix) => {
                is_within(key, prefix)
            }
        }
    }

    /// Whether it surely sets or deletes a key, once it is accepted. A fill only may delete the keys that it leaves
    /// out.
    fn decides(&self, key: &str) -> bool {
        let surely_deletes = self.may_delete(key) && !matches!(self.kind, JobKind::Fill(_));
        self.listed.contains_key(key) || surely_deletes
    }

    fn describe(&self, key: &str) -> String {
        let content = self.listed.get(key).and_then(|effect| effect.content.as_deref()).map(shorten);
        format!(
            "{content:?} of client {} from {} to {} ({:?})",
            self.client, self.began_at, self.ended_at, self.outcome
        )
    }
}

#[derive(Default)]
struct RecordedWatcher {
    prefix: &'static str,
    contents: BTreeMap<String, Vec<u8>>,
    state: Option<State>,
}

/// The circumstances of one answer: who has asked and when, and how far the answer says that it can be trusted.
#[derive(Clone, Copy)]
struct Reading<'a> {
    reader: Host,
    state: &'a State,
    asked_at: u64,
}

pub(super) struct History {
    mesh: MeshFacts,
    writes: Vec<RecordedWrite>,
    /// The indexes of the writes that list each key.
    by_key: BTreeMap<String, Vec<usize>>,
    /// The indexes of the writes that concern a whole prefix.
    of_prefixes: Vec<usize>,
    /// The write that each client waits for.
    open: BTreeMap<Host, usize>,
    /// Accepted writes that are not due yet, the oldest first.
    accepted: VecDeque<usize>,
    watchers: BTreeMap<Host, RecordedWatcher>,
    /// The pairs of a watcher and a write of another client that were compared.
    checked: BTreeSet<(Host, usize)>,
    now: u64,
}

fn is_within(key: &str, prefix: &str) -> bool {
    key.starts_with(prefix.trim_end_matches('*'))
}

fn has_source(key: &str) -> bool {
    is_within(key, REVOKED) || key == CONFIG_KEY
}

fn shorten(content: &[u8]) -> String {
    String::from_utf8_lossy(&content[..content.len().min(24)]).into_owned()
}

impl History {
    pub(super) fn new(mesh: MeshFacts) -> Self {
        Self {
            mesh,
            writes: Vec::new(),
            by_key: BTreeMap::new(),
            of_prefixes: Vec::new(),
            open: BTreeMap::new(),
            accepted: VecDeque::new(),
            watchers: BTreeMap::new(),
            checked: BTreeSet::new(),
            now: 0,
        }
    }

    pub(super) fn add_watcher(&mut self, host: Host, prefix: &'static str) {
        self.watchers.insert(host, RecordedWatcher { prefix, ..RecordedWatcher::default() });
    }

    pub(super) fn checked(&self) -> usize {
        self.checked.len()
    }

    /// Moves the time forward, and compares every watcher with the writes that become due.
    pub(super) fn advance(&mut self, now: u64, truth: &GroundTruth) {
        self.now = now;
        while let Some(&index) = self.accepted.front() {
            if truth.noticed_by(self.writes[index].ended_at) >= now {
                return;
            }
            self.accepted.pop_front();
            self.writes[index].due_since = Some(now);
            let keys = self.keys_of(index);
            for host in self.watchers.keys().copied().collect::<Vec<_>>() {
                self.judge_watcher(host, &keys);
            }
        }
    }

    pub(super) fn observe(&mut self, Observation { client, event, .. }: Observation, allowed_losses: &AllowedLosses) {
        match event {
            Event::Began(job) => self.record_begin(client, job),
            Event::SourceRead(drafts) => self.record_source_read(client, &drafts),
            Event::Ended(outcome) => self.record_end(client, outcome),
            Event::Got { key, content, state, asked_at } => {
                self.judge_remembers_since(client, &state, allowed_losses);
                self.judge_lost_key(client, &state);
                // For such an answer the library says that the key is unknown.
                let is_lost = matches!(state.unknown, Some(Unknown::LostContent(_)));
                let awaits_source = has_source(&key) && !state.is_synced();
                // A client without a daemon may end a value by its own clock. It then says "unknown" if the lifetime
                // looks like the real 30 days, which a shortened one does not. The tests of `View` cover that.
                let is_disconnected = state.doubt.is_some_and(|doubt| doubt.cause == Cause::Disconnected);
                let ends_at_client = is_disconnected && self.may_have_reached_amnesia(&key);
                let is_unknown = content.is_none() && (is_lost || awaits_source || ends_at_client);
                if !is_unknown {
                    self.judge_content(Reading { reader: client, state: &state, asked_at }, &key, content.as_deref());
                }
            }
            Event::Delivered { contents, state } => self.record_delivery(client, contents, state, allowed_losses),
        }
    }

    fn record_begin(&mut self, client: Host, job: Job) {
        let index = self.writes.len();
        let is_original = |write: &RecordedWrite| {
            let has_same_key = job.idempotency_key.is_some() && write.idempotency_key == job.idempotency_key;
            has_same_key && write.outcome == Some(Outcome::Accepted)
        };
        // The repetition of an accepted write must have no effect, so it is recorded as a write without keys.
        let is_repetition = self.writes.iter().any(is_original);
        let kind = if is_repetition { JobKind::Write } else { job.kind };
        if kind != JobKind::Write {
            self.of_prefixes.push(index);
        }
        self.writes.push(RecordedWrite {
            client,
            began_at: self.now,
            ordered_at: None,
            outcome: None,
            ended_at: 0,
            listed: BTreeMap::new(),
            kind,
            idempotency_key: job.idempotency_key,
            due_since: None,
        });
        self.open.insert(client, index);
        if !is_repetition && !matches!(kind, JobKind::Replace { .. }) {
            self.record_drafts(index, &job.drafts);
        }
    }

    fn record_drafts(&mut self, index: usize, drafts: &[Entry]) {
        for draft in drafts {
            let content = (!draft.is_tombstone()).then(|| draft.content().to_vec());
            let lifetime_ms = Some(draft.stamp().at_ms).filter(|ms| *ms > 0);
            let effect = KeyEffect { content, lifetime_ms, is_large: draft.object().is_some() };
            self.writes[index].listed.insert(draft.key().to_owned(), effect);
            self.by_key.entry(draft.key().to_owned()).or_default().push(index);
        }
    }

    fn record_source_read(&mut self, client: Host, drafts: &[Entry]) {
        let index = self.open[&client];
        self.writes[index].ordered_at = Some(self.now);
        self.record_drafts(index, drafts);
    }

    fn record_end(&mut self, client: Host, outcome: Outcome) {
        let index = self.open.remove(&client).unwrap();
        let write = &mut self.writes[index];
        write.ordered_at.get_or_insert(self.now);
        write.ended_at = self.now;
        if outcome == Outcome::Accepted {
            self.accepted.push_back(index);
        }
        write.outcome = Some(outcome);
        let keys = self.keys_of(index);
        self.judge_watcher(client, &keys);
    }

    fn record_delivery(
        &mut self,
        host: Host,
        contents: BTreeMap<String, Option<Vec<u8>>>,
        state: Option<State>,
        allowed_losses: &AllowedLosses,
    ) {
        let mut keys: Vec<String> = contents.keys().cloned().collect();
        let latest_state = state.clone().or_else(|| self.watchers[&host].state.clone());
        for (key, content) in contents {
            if content.is_none() {
                let is_deleted = self.possible_writes(&key).any(|write| self.explains(write, &key, None));
                let is_explained =
                    is_deleted || latest_state.as_ref().is_some_and(|state| self.may_be_lost(host, &key, state));
                assert!(is_explained, "{}: watcher {host} is told to drop {key}, which nobody has deleted", self.now);
            }
            let held = &mut self.watchers.get_mut(&host).unwrap().contents;
            match content {
                Some(content) => held.insert(key, content),
                None => held.remove(&key),
            };
        }
        if let Some(state) = state {
            self.judge_remembers_since(host, &state, allowed_losses);
            self.judge_lost_key(host, &state);
            self.watchers.get_mut(&host).unwrap().state = Some(state);
            // The new state may make the watcher owed any write.
            keys = self.by_key.keys().cloned().collect();
        }
        self.judge_watcher(host, &keys);
    }

    /// Whether a key has no source, and a state says that the mesh may have lost the write that a watcher holds.
    fn may_be_lost(&self, host: Host, key: &str, state: &State) -> bool {
        let held = self.watchers[&host].contents.get(key);
        let is_held = |effect: &KeyEffect| held.is_none() || effect.content.as_ref() == held;
        let is_unremembered = |write: &RecordedWrite| {
            write.listed.get(key).is_some_and(is_held) && !self.claims_to_remember(state, write)
        };
        !has_source(key) && self.possible_writes(key).any(is_unremembered)
    }

    /// Checks that a fault explains the time since which the mesh says that it remembers.
    fn judge_remembers_since(&self, host: Host, state: &State, allowed_losses: &AllowedLosses) {
        let since = state.remembers_since_ms;
        assert!(
            since.is_none_or(|since| allowed_losses.allows(since)),
            "{}: client {host} is told that the mesh remembers since {:?}, and no fault explains that",
            self.now,
            since.map(|since| since.saturating_sub(UNIX_MS)),
        );
    }

    /// Checks that a key whose content is said to be lost has had a large value, or one that amnesia has ended.
    fn judge_lost_key(&self, host: Host, state: &State) {
        let Some(Unknown::LostContent(key)) = &state.unknown else { return };
        let key = key.as_str();
        let is_large = |write: &RecordedWrite| write.listed.get(key).is_some_and(|effect| effect.is_large);
        let is_explained = self.possible_writes(key).any(is_large) || self.may_have_reached_amnesia(key);
        assert!(is_explained, "{}: client {host} is told that {key} is lost, and no write explains that", self.now);
    }

    /// Whether a key has had a value without a `ttl` that is old enough for amnesia to end it.
    fn may_have_reached_amnesia(&self, key: &str) -> bool {
        let Some(amnesia_ms) = self.mesh.amnesia_ms else { return false };
        let is_endless = |effect: &KeyEffect| effect.content.is_some() && effect.lifetime_ms.is_none();
        self.possible_writes(key)
            .any(|write| write.listed.get(key).is_some_and(is_endless) && self.may_be_older(write, amnesia_ms))
    }

    /// Whether some clock may say that a write is at least this old.
    fn may_be_older(&self, write: &RecordedWrite, age_ms: u64) -> bool {
        write.began_at + age_ms <= self.now + self.mesh.skew_ms + CLIENT_ERROR_MS
    }

    /// The known keys that a write may have changed.
    fn keys_of(&self, index: usize) -> Vec<String> {
        let write = &self.writes[index];
        match write.kind {
            JobKind::Write => write.listed.keys().cloned().collect(),
            _ => self.by_key.keys().filter(|key| write.may_delete(key)).cloned().collect(),
        }
    }

    /// The indexes of the writes that list a key, and of all that concern some prefix.
    fn writes_concerning(&self, key: &str) -> impl Iterator<Item = usize> + use<'_> {
        self.by_key.get(key).into_iter().flatten().chain(&self.of_prefixes).copied()
    }

    /// The writes that may have had an effect on a key.
    fn possible_writes(&self, key: &str) -> impl Iterator<Item = &RecordedWrite> + use<'_> {
        let writes = self.writes_concerning(key).map(|index| &self.writes[index]);
        writes.filter(|write| !matches!(write.outcome, Some(Outcome::Refused(_))))
    }

    /// Whether a key may have this content now, if `write` is the last one.
    fn explains(&self, write: &RecordedWrite, key: &str, content: Option<&[u8]>) -> bool {
        let Some(effect) = write.listed.get(key) else {
            return content.is_none() && write.may_delete(key);
        };
        // After the lifetime of amnesia, a key is unknown for as long again. Under a source, it never becomes absent.
        let absent_after_ms = self.mesh.max_lifetime_ms.or(self.mesh.amnesia_ms.map(|ms| 2 * ms));
        let imposed_ms = if has_source(key) { None } else { absent_after_ms };
        let may_have_expired = effect.lifetime_ms.or(imposed_ms).is_some_and(|ms| self.may_be_older(write, ms));
        effect.content.as_deref() == content || (content.is_none() && may_have_expired)
    }

    fn precedes(&self, first: &RecordedWrite, second: &RecordedWrite) -> bool {
        // The writes of two clients are ordered by clocks, which may differ by this much.
        let margin_ms = if first.client == second.client { 0 } else { self.mesh.skew_ms + CLIENT_ERROR_MS };
        let is_same_write = std::ptr::eq(first, second);
        !is_same_write && first.ordered_at.is_some_and(|at| at + margin_ms <= second.began_at)
    }

    /// Whether an answer for this key must have this write, or one that may have come later.
    fn is_owed(&self, reading: Reading<'_>, write: &RecordedWrite, key: &str) -> bool {
        let Reading { reader, state, asked_at } = reading;
        if write.outcome != Some(Outcome::Accepted) || !write.decides(key) {
            return false;
        }
        let is_remembered = self.claims_to_remember(state, write);
        if write.client == reader && is_remembered {
            return true;
        }
        let is_due = write.due_since.is_some_and(|since| since <= asked_at);
        if !is_due {
            return false;
        }
        if has_source(key) {
            return state.is_synced();
        }
        // A prefix that waits for its source excuses no key outside of it. Any other cause of `unknown` does.
        let is_current = state.doubt.is_none() && matches!(state.unknown, None | Some(Unknown::Unfilled(_)));
        is_current && is_remembered
    }

    /// Whether a state says that the mesh has lost nothing since this write began. [`Self::judge_remembers_since`] has
    /// checked that the time in the state is not too late.
    fn claims_to_remember(&self, state: &State, write: &RecordedWrite) -> bool {
        let Some(since) = state.remembers_since_ms else { return false };
        let is_surely_before_write = since + self.mesh.skew_ms + CLIENT_ERROR_MS < UNIX_MS + write.began_at;
        let first_write_at = self.writes.first().map_or(0, |first| first.began_at);
        let has_never_lost = since < UNIX_MS + first_write_at;
        is_surely_before_write || has_never_lost
    }

    /// Judges what a watcher holds of these keys.
    fn judge_watcher(&mut self, host: Host, keys: &[String]) {
        let RecordedWatcher { prefix, state, .. } = &self.watchers[&host];
        let prefix = *prefix;
        let Some(state) = state.clone() else { return };
        for key in keys.iter().filter(|key| is_within(key, prefix)) {
            let content = self.watchers[&host].contents.get(key).cloned();
            self.judge_content(Reading { reader: host, state: &state, asked_at: self.now }, key, content.as_deref());
        }
    }

    /// Checks that some write explains the content that a reader has for a key. None means that the key is absent.
    fn judge_content(&mut self, reading: Reading<'_>, key: &str, content: Option<&[u8]>) {
        let is_owed = |index: &usize| self.is_owed(reading, &self.writes[*index], key);
        let owed: Vec<usize> = self.writes_concerning(key).filter(is_owed).collect();
        let may_be_shown = |write: &RecordedWrite| {
            if !self.explains(write, key, content) {
                return false;
            }
            let is_outdated = owed.iter().rev().any(|later| self.precedes(write, &self.writes[*later]));
            let has_expired = content.is_some() && self.must_have_expired(reading, write, key);
            !is_outdated && !has_expired
        };
        let may_be_unwritten = content.is_none() && owed.is_empty();
        let is_right = may_be_unwritten || self.possible_writes(key).any(may_be_shown);
        assert!(
            is_right,
            "{}: client {} has {key} = {:?} in the state {:?}, after these writes: {:#?}",
            self.now,
            reading.reader,
            content.map(shorten),
            reading.state,
            self.last_writes(key),
        );
        let of_others = owed.into_iter().filter(|index| self.writes[*index].client != reading.reader);
        self.checked.extend(of_others.map(|index| (reading.reader, index)));
    }

    /// Whether the lifetime of a key has ended so long ago that a current reader must know.
    fn must_have_expired(&self, reading: Reading<'_>, write: &RecordedWrite, key: &str) -> bool {
        let own_ms = write.listed.get(key).and_then(|effect| effect.lifetime_ms);
        let Some(lifetime_ms) = own_ms.or(self.mesh.amnesia_ms) else { return false };
        let Some(due_since) = write.due_since else { return false };
        reading.state.is_synced() && due_since + lifetime_ms < reading.asked_at
    }

    fn last_writes(&self, key: &str) -> Vec<String> {
        let indexes: BTreeSet<usize> = self.writes_concerning(key).collect();
        indexes.iter().rev().take(8).rev().map(|index| self.writes[*index].describe(key)).collect()
    }
}
