//! Collects the entries of a client's write, and works out what storing them would change.
//!
//! A write is stored as a whole or not at all. So a daemon first stages its drafts, and then makes a plan of all that
//! storing them would change. The caller applies the plan only if it fits into the limits.

use overlay_protocol::identity::TopicFilter;
use overlay_protocol::values::model::entry::{Entry, Kind, Version};
use overlay_protocol::values::model::marks;
use overlay_protocol::values::model::reports::{WrittenKeys, is_report};
use overlay_protocol::values::records::client_record::Scope;
use overlay_protocol::values::records::write_record::{Stamping, Tagger};

use crate::values::storage::capacity::{Growth, Usage};
use crate::values::storage::notes::{Note, PrefixClocks};
use crate::values::storage::table::{TableContext, ValueTable};

/// The clocks with which a write is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteClocks {
    /// The write wins over what is older than this.
    pub(crate) order: u64,
    /// The write's entries get this clock. It is later than `order` only for a lifted replace: one whose own clock
    /// has become too old to be stored. See "Slow replaces" in `versioning`.
    pub(crate) stored: u64,
}

impl WriteClocks {
    /// The clocks of a write that is not lifted.
    pub(crate) fn at(clock: u64) -> Self {
        Self { order: clock, stored: clock }
    }
}

/// What storing a write would do to a table.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// In the order in which peers must get them: the values, the tombstones of what is left out, and the marks.
    entries: Vec<Entry>,
    /// The write's cutoff and receipt: see `StagedWrite::notes`.
    notes: Vec<Note>,
    /// How the table's usage would change. The caller compares this with the limits.
    pub(crate) growth: Growth,
    /// Counts the keys that the write lists, and those that it deletes by leaving them out, for the statistics.
    pub(crate) written: WrittenKeys,
}

impl Plan {
    pub(crate) fn apply(self, table: &mut ValueTable, cx: TableContext<'_>) {
        for entry in self.entries {
            table.insert(entry, cx);
        }
        for note in self.notes {
            table.add_note(note, cx);
        }
    }

    /// Adds an entry. `held` is the table's present entry for that key, whose memory is freed.
    fn add(&mut self, entry: Entry, held: Option<&Entry>) {
        self.growth.count(&entry, held);
        self.entries.push(entry);
    }
}

/// A write whose drafts are being collected, or are waiting to be stored.
#[derive(Debug)]
pub(crate) struct StagedWrite {
    pub(crate) scope: Scope,
    /// A fill deletes the keys that it leaves out if they were set until this time. It is 0 for other writes, and if
    /// the prefix is complete.
    pub(crate) stale_ms: u64,
    /// Whether daemons must recognise the request if it is repeated without its version.
    pub(crate) needs_receipt: bool,
    /// Whether reports of another application have been evicted for this write, which is a single report. The evicted
    /// reports take capacity until they are purged, so only the hard cap then applies to this write.
    pub(crate) may_exceed_limit: bool,
    drafts: Vec<Entry>,
    /// The capacity that the drafts take.
    usage: Usage,
    /// Hashes the request's id, prefix and drafts into its tag. A repeated request gets the same tag.
    tagger: Tagger,
}

impl StagedWrite {
    /// Starts a write without drafts. `id` is the client's number for the request.
    pub(crate) fn new(id: u64, scope: Scope, stale_ms: u64) -> Self {
        let mut tagger = Tagger::new(id);
        if let Some(prefix) = scope.prefix() {
            tagger.add_text(prefix.as_str());
        }
        Self {
            scope,
            stale_ms,
            needs_receipt: false,
            may_exceed_limit: false,
            drafts: Vec::new(),
            usage: Usage::default(),
            tagger,
        }
    }

    pub(crate) fn push(&mut self, draft: Entry) {
        // The exception was granted for a single report, and does not cover further drafts.
        self.may_exceed_limit = false;
        self.tagger.add(&draft);
        self.usage += Usage::of(&draft);
        self.drafts.push(draft);
    }

    /// Frees the memory of a write that is stored.
    pub(crate) fn free_drafts(&mut self) {
        self.drafts = Vec::new();
        self.usage = Usage::default();
    }

    pub(crate) fn drafts(&self) -> &[Entry] {
        &self.drafts
    }

    /// The report, if the write sets one and does nothing else. Only such a write may evict other applications'
    /// reports.
    pub(crate) fn single_report(&self) -> Option<&Entry> {
        let [draft] = self.drafts.as_slice() else { return None };
        (self.scope == Scope::Keys && is_report(draft) && !draft.is_tombstone()).then_some(draft)
    }

    pub(crate) fn usage(&self) -> Usage {
        self.usage
    }

    /// Identifies the request, and is the tag of its first entry.
    pub(crate) fn tag(&self) -> u64 {
        self.tagger.tag()
    }

    fn key_at(&self, index: usize) -> &[u8] {
        self.drafts[index].key_bytes()
    }

    /// The index of the last draft of each key, in the order of the keys.
    fn last_drafts(&self) -> Vec<usize> {
        // The sort is stable, so each key's last draft comes first, and that is the one that `dedup` keeps.
        let mut indexes: Vec<usize> = (0..self.drafts.len()).rev().collect();
        indexes.sort_by_key(|index| self.key_at(*index));
        indexes.dedup_by_key(|index| self.key_at(*index));
        indexes
    }

    /// Works out what storing this write would change. `stamping` must have the clock `clocks.stored`.
    pub(crate) fn plan(
        &self,
        clocks: WriteClocks,
        stamping: Stamping,
        table: &ValueTable,
        cx: TableContext<'_>,
    ) -> Plan {
        let mut plan = Plan::default();
        // First the listed keys. If a key has several drafts, the last one counts.
        let last_drafts = self.last_drafts();
        for &index in &last_drafts {
            let draft = &self.drafts[index];
            if self.scope.ignores(draft) {
                continue;
            }
            plan.written.count(draft);
            let held = table.store().get(draft.key_bytes());
            // The draft competes with the clock `order`, even if it is stored with a later one. It loses to a later
            // entry of its key, and to a later replace or deletion of its prefix, which has left a cutoff.
            let version = Version { clock: clocks.order, ..stamping.version(index) };
            let wins = held.is_none_or(|held| version > held.version()) && !table.is_cut_off(draft, clocks.order);
            if wins {
                plan.add(stamping.entry(index, draft), held);
            }
        }
        // Then the keys under the prefix that the write leaves out.
        if let Some(prefix) = self.scope.prefix() {
            let is_listed = |key: &[u8]| last_drafts.binary_search_by_key(&key, |index| self.key_at(*index)).is_ok();
            for held in table.store().replaceable(prefix).filter(|held| !is_listed(held.key_bytes())) {
                if let Some(tombstone) = self.tombstone_for_left_out(held, clocks, cx) {
                    // Unlike `Plan::add`, this counts the tombstone only against the hard cap. The limits apply to the
                    // result of a replace.
                    plan.growth.count_left_out(&tombstone, held);
                    plan.written.count(&tombstone);
                    plan.entries.push(tombstone);
                }
            }
        }
        // The marks come last, so that a peer gets all keys of a prefix before it learns that the prefix is complete.
        for mark in self.marks(clocks, stamping, cx) {
            let held = table.store().get(mark.key_bytes());
            if held.is_none_or(|held| mark.supersedes(held)) {
                plan.add(mark, held);
            }
        }
        plan.notes = self.notes(clocks, stamping);
        plan
    }

    /// A mark for each source of which this write has all keys.
    fn marks(&self, clocks: WriteClocks, stamping: Stamping, cx: TableContext<'_>) -> Vec<Entry> {
        let version = Version { clock: clocks.order, ..stamping.first };
        let drafts = cx.limits.source_prefixes().filter(|source| self.completes(source)).filter_map(marks::draft);
        drafts.map(|draft| draft.written(version, stamping.start_ms, stamping.max_ttl_ms)).collect()
    }

    /// The cutoff and the receipt that this write leaves.
    fn notes(&self, clocks: WriteClocks, stamping: Stamping) -> Vec<Note> {
        let mut notes = Vec::new();
        if let Some(prefix) = self.scope.replaced_prefix() {
            // Record the time of a lift, so that an overlapping replace that began up to that time is refused.
            let lifted_ms = if clocks.stored > clocks.order { Version::ms_of(clocks.stored) } else { 0 };
            let cutoff = PrefixClocks { cutoff: clocks.order, lifted_ms, ..PrefixClocks::default() };
            notes.push(Note::Prefix(prefix.clone(), cutoff));
        }
        if self.needs_receipt {
            notes.push(Note::Receipt { tag: stamping.first.tag, clock: clocks.stored });
        }
        notes
    }

    /// The tombstone for an entry under the prefix whose key the write leaves out. None if that entry stays.
    fn tombstone_for_left_out(&self, held: &Entry, clocks: WriteClocks, cx: TableContext<'_>) -> Option<Entry> {
        match self.scope {
            Scope::Keys => None,
            Scope::Replace(_) | Scope::Delete(_) => held.cut_off(clocks.order, cx.now_ms),
            Scope::Complete(_) => {
                let is_stale = match held.kind() {
                    Kind::Bytes | Kind::Object => held.version().unix_ms() <= self.stale_ms,
                    // The mesh has lost this value, but watchers may still have it. They must learn of the deletion.
                    Kind::Forgotten => true,
                    // Readers already know that this key has no value.
                    Kind::Deleted | Kind::Expired => false,
                };
                is_stale.then(|| held.superseding_tombstone(Kind::Deleted, clocks.order, cx.now_ms))
            }
        }
    }

    /// Whether the write has all keys of a source.
    fn completes(&self, source: &TopicFilter) -> bool {
        match &self.scope {
            Scope::Complete(prefix) => prefix == source,
            Scope::Replace(prefix) => prefix.covers(source),
            Scope::Keys | Scope::Delete(_) => false,
        }
    }
}
