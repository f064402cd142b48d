//! A write that a daemon has received and not stored yet. It is stored as a whole or not at all.

use super::capacity::{Growth, Usage};
use super::client_record::Scope;
use super::entry::{Entry, Kind, Version};
use super::marks;
use super::notes::{Note, PrefixClocks};
use super::table::{Rules, Table};
use super::write_record::{Stamping, Tagger};
use crate::identity::TopicFilter;

/// The clocks with which a write is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    /// The write wins over what is older than this.
    pub(super) order: u64,
    /// Its entries get this one. It is later only for a replace that a purge has overtaken: see `versioning`.
    pub(super) stored: u64,
}

impl Clocks {
    pub(super) fn at(clock: u64) -> Self {
        Self { order: clock, stored: clock }
    }
}

/// What storing a write would do to a table.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// In the order in which peers must get them: the values, the tombstones of what is left out, and the marks.
    pub(super) entries: Vec<Entry>,
    pub(super) notes: Vec<Note>,
    pub(super) growth: Growth,
}

impl Plan {
    pub(super) fn apply(self, table: &mut Table, rules: Rules<'_>) {
        for entry in self.entries {
            table.insert(entry, rules);
        }
        for note in self.notes {
            table.add_note(note, rules);
        }
    }

    fn add(&mut self, entry: Entry, held: Option<&Entry>) {
        self.growth.count(&entry, held);
        self.entries.push(entry);
    }
}

#[derive(Debug)]
pub(super) struct Stage {
    pub(super) scope: Scope,
    /// If the scope is a complete prefix: keys that were set until this time, and are left out, are deleted.
    pub(super) stale_ms: u64,
    /// Whether daemons must recognise the request if it is repeated without its version.
    pub(super) needs_receipt: bool,
    drafts: Vec<Entry>,
    usage: Usage,
    tagger: Tagger,
}

impl Stage {
    pub(super) fn new(id: u64, scope: Scope, stale_ms: u64, needs_receipt: bool) -> Self {
        let mut tagger = Tagger::new(id);
        if let Some(prefix) = scope.prefix() {
            tagger.add_text(prefix.as_str());
        }
        Self { scope, stale_ms, needs_receipt, drafts: Vec::new(), usage: Usage::default(), tagger }
    }

    pub(super) fn push(&mut self, draft: Entry) {
        self.tagger.add(&draft);
        self.usage += Usage::of(&draft);
        self.drafts.push(draft);
    }

    pub(super) fn drafts(&self) -> &[Entry] {
        &self.drafts
    }

    pub(super) fn usage(&self) -> Usage {
        self.usage
    }

    /// Identifies the request, and is the tag of its first entry.
    pub(super) fn tag(&self) -> u64 {
        self.tagger.tag()
    }

    /// The index of the last draft of each key, in the order of the keys.
    fn distinct(&self) -> Vec<usize> {
        let mut indexes: Vec<usize> = (0..self.drafts.len()).collect();
        indexes.sort_by_key(|index| self.drafts[*index].key_bytes());
        indexes.dedup_by(|later, kept| {
            let is_same = self.drafts[*later].key_bytes() == self.drafts[*kept].key_bytes();
            if is_same {
                *kept = *later;
            }
            is_same
        });
        indexes
    }

    /// `stamping` has the clock `clocks.stored`.
    pub(super) fn plan(&self, clocks: Clocks, stamping: Stamping, table: &Table, rules: Rules<'_>) -> Plan {
        let mut plan = Plan::default();
        let distinct = self.distinct();
        for &index in &distinct {
            let draft = &self.drafts[index];
            let held = table.store().get(draft.key_bytes());
            let version = Version { clock: clocks.order, ..stamping.version(index) };
            let is_cut_off = clocks.order < table.notes().cutoff(draft.key_bytes());
            if !is_cut_off && held.is_none_or(|held| version > held.version()) {
                plan.add(stamping.entry(index, draft), held);
            }
        }
        if let Some(prefix) = self.scope.prefix() {
            let is_listed =
                |key: &[u8]| distinct.binary_search_by(|index| self.drafts[*index].key_bytes().cmp(key)).is_ok();
            for held in table.store().matching(prefix) {
                let Some(tombstone) = self.sweep(held, clocks, rules) else { continue };
                if !is_listed(held.key_bytes()) {
                    plan.growth.count_swept(&tombstone, held);
                    plan.entries.push(tombstone);
                }
            }
        }
        for source in rules.limits.sources.iter().filter(|source| self.completes(source)) {
            let version = Version { clock: clocks.order, ..stamping.first };
            let Some(mark) = marks::draft(source) else { continue };
            let mark = mark.written(version, stamping.start_ms, stamping.max_ttl_ms);
            let held = table.store().get(mark.key_bytes());
            if held.is_none_or(|held| mark.supersedes(held)) {
                plan.add(mark, held);
            }
        }
        if let Scope::Replace(prefix) | Scope::Delete(prefix) = &self.scope {
            let lifted_ms = if clocks.stored > clocks.order { Version::ms_of(clocks.stored) } else { 0 };
            plan.notes.push(Note::Prefix(
                prefix.clone(),
                PrefixClocks { cutoff: clocks.order, lifted_ms, ..PrefixClocks::default() },
            ));
        }
        if self.needs_receipt {
            plan.notes.push(Note::Receipt { tag: stamping.first.tag, clock: clocks.stored });
        }
        plan
    }

    /// The tombstone that an entry under the prefix gets if the write leaves its key out.
    fn sweep(&self, held: &Entry, clocks: Clocks, rules: Rules<'_>) -> Option<Entry> {
        match self.scope {
            Scope::Keys => None,
            Scope::Replace(_) | Scope::Delete(_) => held.cut_off(clocks.order, rules.now_ms),
            Scope::Complete(_) => {
                let is_stale = match held.kind() {
                    Kind::Bytes | Kind::Object => held.version().unix_ms() <= self.stale_ms,
                    kind => kind == Kind::Forgotten,
                };
                is_stale.then(|| held.superseding_tombstone(Kind::Deleted, clocks.order, rules.now_ms))
            }
        }
    }

    /// Whether the write has all keys of a source.
    pub(super) fn completes(&self, source: &TopicFilter) -> bool {
        match &self.scope {
            Scope::Complete(prefix) => prefix == source,
            Scope::Replace(prefix) => prefix.covers(source),
            Scope::Keys | Scope::Delete(_) => false,
        }
    }
}
