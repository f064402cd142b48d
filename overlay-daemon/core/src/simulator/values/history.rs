//! Judges watchers and reads by the history of requests and answers in true time, as etcd's robustness tests do. It knows no
//! versions, since the product chooses those.
//!
//! A write *precedes* another if it had its answer before the other began. What a watcher holds must come from some write,
//! and that write must not precede one which the watcher is *owed*. It is owed its own accepted writes at once, and those of
//! others after 10 s, while it says that it is current.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::excuses::Excuses;
use super::job::{Event, Job, Observation, Outcome, Scope};
use super::scene::REVOKED;
use crate::simulator::clock::UNIX_MS;
use crate::simulator::ledger::Ledger;
use crate::simulator::network::Host;
use crate::values::{Entry, State, Unknown};

/// How well a client knows the time of its daemon.
const CLIENT_ERROR_MS: u64 = 25;

/// What the checker knows of the mesh.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    /// The most by which two daemons' clocks differ.
    pub(super) skew_ms: u64,
    pub(super) max_lifetime_ms: Option<u64>,
}

/// What a write gives a key.
#[derive(Clone, Debug, Default)]
struct Effect {
    /// None deletes the key.
    content: Option<Vec<u8>>,
    lifetime_ms: Option<u64>,
}

struct Write {
    client: Host,
    began: u64,
    /// What begins after this time wins over it. For a replace, that is when its source began to read.
    answered: Option<u64>,
    outcome: Option<Outcome>,
    /// When it had that outcome.
    ended: u64,
    listed: BTreeMap<String, Effect>,
    scope: Scope,
    idempotency_key: Option<u64>,
    /// Since when all readers that are current must have it.
    due_since: Option<u64>,
}

impl Write {
    /// Whether it may have deleted a key that it does not list.
    fn may_delete(&self, key: &str) -> bool {
        match self.scope {
            Scope::Keys | Scope::Get => false,
            Scope::Complete(prefix) | Scope::Replace { prefix, .. } | Scope::Delete(prefix) => is_within(key, prefix),
        }
    }

    /// Whether it must have decided about a key, once it is accepted.
    fn decides(&self, key: &str) -> bool {
        self.listed.contains_key(key) || !matches!(self.scope, Scope::Complete(_)) && self.may_delete(key)
    }

    fn describe(&self, key: &str) -> String {
        let content = self.listed.get(key).and_then(|effect| effect.content.as_deref()).map(shorten);
        format!("{content:?} of client {} from {} to {} ({:?})", self.client, self.began, self.ended, self.outcome)
    }
}

#[derive(Default)]
struct Watcher {
    prefix: &'static str,
    contents: BTreeMap<String, Vec<u8>>,
    state: Option<State>,
}

/// Who has asked and when, and how far the answer says that it can be trusted.
#[derive(Clone, Copy)]
struct Answer<'a> {
    reader: Host,
    state: &'a State,
    asked_at: u64,
}

pub(super) struct History {
    rules: Rules,
    writes: Vec<Write>,
    /// The writes that list each key, and those that concern a whole prefix.
    by_key: BTreeMap<String, Vec<usize>>,
    of_prefixes: Vec<usize>,
    /// The write that each client waits for.
    open: BTreeMap<Host, usize>,
    /// Accepted writes that are not due yet, the oldest first.
    accepted: VecDeque<usize>,
    watchers: BTreeMap<Host, Watcher>,
    /// The pairs of a watcher and a write of another client that were compared.
    checked: BTreeSet<(Host, usize)>,
    now: u64,
}

fn is_within(key: &str, prefix: &str) -> bool {
    key.starts_with(prefix.trim_end_matches('*'))
}

fn shorten(content: &[u8]) -> String {
    String::from_utf8_lossy(&content[..content.len().min(24)]).into_owned()
}

impl History {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            rules,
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
        self.watchers.insert(host, Watcher { prefix, ..Watcher::default() });
    }

    pub(super) fn checked(&self) -> usize {
        self.checked.len()
    }

    /// Time passes. Every watcher is compared with the writes that become due.
    pub(super) fn advance(&mut self, now: u64, ledger: &Ledger) {
        self.now = now;
        while let Some(&index) = self.accepted.front() {
            if ledger.noticed_by(self.writes[index].ended) >= now {
                return;
            }
            self.accepted.pop_front();
            self.writes[index].due_since = Some(now);
            let keys = self.keys_of(index);
            for host in self.watchers.keys().copied().collect::<Vec<_>>() {
                self.judge(host, &keys);
            }
        }
    }

    pub(super) fn observe(&mut self, Observation { client, event, .. }: Observation, excuses: &Excuses) {
        match event {
            Event::Began(job) => self.begin(client, job),
            Event::Read(drafts) => self.read(client, &drafts),
            Event::Ended(outcome) => self.end(client, outcome),
            Event::Got { key, content, state, began } => {
                self.check_memory(client, &state, excuses);
                // The library then says that the key is unknown.
                let is_unknown = content.is_none() && is_within(&key, REVOKED) && !state.is_synced();
                if !is_unknown {
                    self.compare(Answer { reader: client, state: &state, asked_at: began }, &key, content.as_deref());
                }
            }
            Event::Delivered { contents, state } => self.deliver(client, contents, state, excuses),
        }
    }

    fn begin(&mut self, client: Host, job: Job) {
        let index = self.writes.len();
        let is_original = |write: &Write| {
            write.idempotency_key.is_some_and(|key| Some(key) == job.idempotency_key)
                && write.outcome == Some(Outcome::Accepted)
        };
        // The repetition of an accepted write is no write, so it explains nothing.
        let is_repetition = self.writes.iter().any(is_original);
        let scope = if is_repetition { Scope::Keys } else { job.scope };
        if scope != Scope::Keys {
            self.of_prefixes.push(index);
        }
        self.writes.push(Write {
            client,
            began: self.now,
            answered: None,
            outcome: None,
            ended: 0,
            listed: BTreeMap::new(),
            scope,
            idempotency_key: job.idempotency_key,
            due_since: None,
        });
        self.open.insert(client, index);
        if !is_repetition && !matches!(scope, Scope::Replace { .. }) {
            self.list(index, &job.drafts);
        }
    }

    fn list(&mut self, index: usize, drafts: &[Entry]) {
        for draft in drafts {
            let content = (!draft.is_tombstone()).then(|| draft.content().to_vec());
            let lifetime_ms = Some(draft.stamp().at_ms).filter(|ms| *ms > 0);
            self.writes[index].listed.insert(draft.key().to_owned(), Effect { content, lifetime_ms });
            self.by_key.entry(draft.key().to_owned()).or_default().push(index);
        }
    }

    fn read(&mut self, client: Host, drafts: &[Entry]) {
        let index = self.open[&client];
        self.writes[index].answered = Some(self.now);
        self.list(index, drafts);
    }

    fn end(&mut self, client: Host, outcome: Outcome) {
        let index = self.open.remove(&client).unwrap();
        let write = &mut self.writes[index];
        write.answered.get_or_insert(self.now);
        write.ended = self.now;
        if outcome == Outcome::Accepted {
            self.accepted.push_back(index);
        }
        write.outcome = Some(outcome);
        let keys = self.keys_of(index);
        self.judge(client, &keys);
    }

    fn deliver(
        &mut self,
        host: Host,
        contents: BTreeMap<String, Option<Vec<u8>>>,
        state: Option<State>,
        excuses: &Excuses,
    ) {
        let mut keys: Vec<String> = contents.keys().cloned().collect();
        for (key, content) in contents {
            if content.is_none() {
                let is_explained = self.candidates(&key).any(|write| self.may_give(write, &key, None));
                assert!(is_explained, "{}: watcher {host} is told to drop {key}, which nobody has deleted", self.now);
            }
            let held = &mut self.watchers.get_mut(&host).unwrap().contents;
            match content {
                Some(content) => held.insert(key, content),
                None => held.remove(&key),
            };
        }
        if let Some(state) = state {
            self.check_memory(host, &state, excuses);
            self.watchers.get_mut(&host).unwrap().state = Some(state);
            keys = self.by_key.keys().cloned().collect();
        }
        self.judge(host, &keys);
    }

    fn check_memory(&self, host: Host, state: &State, excuses: &Excuses) {
        let since = state.remembers_since_ms;
        assert!(
            since.is_none_or(|since| excuses.allows(since)),
            "{}: client {host} is told that the mesh remembers since {:?}, and no fault explains that",
            self.now,
            since.map(|since| since.saturating_sub(UNIX_MS)),
        );
    }

    /// The known keys that a write may have changed.
    fn keys_of(&self, index: usize) -> Vec<String> {
        let write = &self.writes[index];
        match write.scope {
            Scope::Keys => write.listed.keys().cloned().collect(),
            _ => self.by_key.keys().filter(|key| write.may_delete(key)).cloned().collect(),
        }
    }

    fn indexes(&self, key: &str) -> impl Iterator<Item = usize> + use<'_> {
        self.by_key.get(key).into_iter().flatten().chain(&self.of_prefixes).copied()
    }

    /// The writes that may have had an effect on a key.
    fn candidates(&self, key: &str) -> impl Iterator<Item = &Write> + use<'_> {
        let writes = self.indexes(key).map(|index| &self.writes[index]);
        writes.filter(|write| !matches!(write.outcome, Some(Outcome::Refused(_))))
    }

    /// Whether a key may have this content now, if `write` is the last one.
    fn may_give(&self, write: &Write, key: &str, content: Option<&[u8]>) -> bool {
        let Some(effect) = write.listed.get(key) else {
            return content.is_none() && write.may_delete(key);
        };
        // Under a source, the end of the longest lifetime makes a key unknown, and not absent.
        let imposed_ms = self.rules.max_lifetime_ms.filter(|_| !is_within(key, REVOKED));
        let has_ended = |lifetime_ms| write.began + lifetime_ms <= self.now + self.rules.skew_ms + CLIENT_ERROR_MS;
        effect.content.as_deref() == content
            || content.is_none() && effect.lifetime_ms.or(imposed_ms).is_some_and(has_ended)
    }

    fn precedes(&self, first: &Write, second: &Write) -> bool {
        let margin_ms = if first.client == second.client { 0 } else { self.rules.skew_ms + CLIENT_ERROR_MS };
        !std::ptr::eq(first, second) && first.answered.is_some_and(|answered| answered + margin_ms <= second.began)
    }

    /// Whether an answer must have a write of this key, or one that may have come later.
    fn is_owed(&self, answer: Answer<'_>, write: &Write, key: &str) -> bool {
        let Answer { reader: host, state, asked_at } = answer;
        if write.outcome != Some(Outcome::Accepted) || !write.decides(key) {
            return false;
        }
        // `Excuses` has checked that time.
        let is_remembered = state.remembers_since_ms.is_some_and(|since| {
            since + self.rules.skew_ms + CLIENT_ERROR_MS < UNIX_MS + write.began || since < UNIX_MS + self.began_ms()
        });
        if write.client == host && is_remembered {
            return true;
        }
        // A prefix that waits for its source says nothing about other keys. Whatever else is unknown does.
        let is_current = state.doubt.is_none() && matches!(state.unknown, None | Some(Unknown::Unfilled(_)));
        let is_due = write.due_since.is_some_and(|since| since <= asked_at);
        is_due && if is_within(key, REVOKED) { state.is_synced() } else { is_current && is_remembered }
    }

    /// When the first write began. A mesh that remembers since before that has lost none.
    fn began_ms(&self) -> u64 {
        self.writes.first().map_or(0, |write| write.began)
    }

    /// Judges what a watcher holds of these keys.
    fn judge(&mut self, host: Host, keys: &[String]) {
        let Watcher { prefix, state, .. } = &self.watchers[&host];
        let prefix = *prefix;
        let Some(state) = state.clone() else { return };
        for key in keys.iter().filter(|key| is_within(key, prefix)) {
            let content = self.watchers[&host].contents.get(key).cloned();
            self.compare(Answer { reader: host, state: &state, asked_at: self.now }, key, content.as_deref());
        }
    }

    fn compare(&mut self, answer: Answer<'_>, key: &str, content: Option<&[u8]>) {
        let owed: Vec<usize> = self.indexes(key).filter(|at| self.is_owed(answer, &self.writes[*at], key)).collect();
        let is_replaced = |write: &Write| owed.iter().rev().any(|later| self.precedes(write, &self.writes[*later]));
        let may_show = |write: &Write| {
            self.may_give(write, key, content)
                && !is_replaced(write)
                && (content.is_none() || !self.is_over(answer, write, key))
        };
        let is_right = content.is_none() && owed.is_empty() || self.candidates(key).any(may_show);
        assert!(
            is_right,
            "{}: client {} has {key} = {:?} in the state {:?}, after these writes: {:#?}",
            self.now,
            answer.reader,
            content.map(shorten),
            answer.state,
            self.last_writes(key),
        );
        let of_others = owed.into_iter().filter(|index| self.writes[*index].client != answer.reader);
        self.checked.extend(of_others.map(|index| (answer.reader, index)));
    }

    /// Whether the lifetime that a write gave a key has ended so long ago that a current reader must know.
    fn is_over(&self, answer: Answer<'_>, write: &Write, key: &str) -> bool {
        let lifetime_ms = write.listed.get(key).and_then(|effect| effect.lifetime_ms);
        let is_over = |(ms, due_since): (u64, u64)| due_since + ms < answer.asked_at;
        answer.state.is_synced() && lifetime_ms.zip(write.due_since).is_some_and(is_over)
    }

    fn last_writes(&self, key: &str) -> Vec<String> {
        let indexes: BTreeSet<usize> = self.indexes(key).collect();
        indexes.iter().rev().take(8).rev().map(|index| self.writes[*index].describe(key)).collect()
    }
}
