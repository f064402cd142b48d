//! Which watchers a flush asks, and what they are sent.

use std::cell::RefCell;

use overlay_protocol::config::ValueLimits;
use overlay_protocol::grant::{Claims, Principal, SignedBy, TokenKey};
use overlay_protocol::identity::{SpiffeId, TenantId};
use overlay_protocol::values::model::entry::{Entry, Kind, Stamp, Version};
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::gossip::LinkId;
use crate::outbox::{Source, TrafficClass};
use crate::values::storage::capacity::Usage;
use crate::values::storage::notes::PrefixClocks;
use crate::values::storage::table::TableContext;

static LIMITS: ValueLimits = ValueLimits {
    memory_bytes: 1 << 20,
    max_keys: 1_000,
    max_ttl_ms: 1_000,
    imposed_ttl_ms: None,
    tombstone_ms: 1,
    sources: Vec::new(),
};

/// The sessions of clients, in a daemon without peers.
#[derive(Default)]
struct Sessions {
    /// How many more updates they take together.
    room: usize,
    asked: RefCell<BTreeSet<u64>>,
    sent: Vec<(StreamId, Bytes)>,
}

impl Sessions {
    fn with_room(room: usize) -> Self {
        Self { room, ..Self::default() }
    }
}

impl Outboxes for Sessions {
    fn has_room(&self, stream: StreamId) -> bool {
        self.asked.borrow_mut().insert(stream.session);
        self.room > 0
    }
    fn send_update(&mut self, stream: StreamId, update: Bytes) {
        self.room -= 1;
        self.sent.push((stream, update));
    }
}

impl LinkOutboxes for Sessions {
    fn has_stream(&self, _: LinkId, _: TenantId) -> bool {
        false
    }
    fn is_exchanging(&self, _: LinkId, _: TenantId) -> bool {
        false
    }
    fn capacity(&self, _: LinkId, _: TenantId, _: TrafficClass, _: Source) -> usize {
        0
    }
    fn is_busy(&self, _: LinkId, _: TenantId, _: TrafficClass) -> bool {
        false
    }
    fn send(&mut self, _: LinkId, _: TenantId, _: TrafficClass, _: Source, _: Bytes) -> bool {
        false
    }
    fn has_memory(&self, _: u64) -> bool {
        true
    }
}

fn stream(session: u64) -> StreamId {
    StreamId { session, corr_id: 3 }
}

/// A token that may read all keys.
fn grant() -> Grant {
    let mesh: SpiffeId = "spiffe://example.org/ns/shop/overlaynode/mesh".parse().unwrap();
    let claims = json!({ "aud": mesh, "sub": "local", "tenants": ["0"], "read": ["*"], "nbf": 0, "exp": 1 });
    let claims: Claims = serde_json::from_value(claims).unwrap();
    Grant::new(claims, SignedBy { key: TokenKey([0; 32]), generation: 0 }, &mesh, &Principal::Local, 0).unwrap()
}

fn standing(is_full: bool) -> Standing {
    Standing { doubt: None, is_full, horizon: ValueTable::new().horizon, sources: Vec::new() }
}

fn at(now_ms: u64) -> TableContext<'static> {
    TableContext { limits: &LIMITS, others: Usage::default(), now_ms }
}

/// Sets a value that expires after 3 ms.
fn set(table: &mut ValueTable, key: &str, now_ms: u64) {
    let stamp = Stamp { version: Version { clock: Version::clock_at(now_ms), tag: now_ms }, at_ms: now_ms + 3 };
    table.insert(Entry::new(Kind::Bytes, key, "", b"x", None).unwrap().stamped(stamp), at(now_ms));
}

/// Otherwise a watcher that keeps up would never get the answer to its ping.
#[test]
fn an_update_is_not_withheld_if_it_has_only_filled_the_session() {
    let table = ValueTable::new();
    let mut watchers = Watchers::default();
    watchers.add_watch(stream(1), &["a".parse().unwrap()], ClientVersion::Unnamed, &grant(), &table);
    for (is_full, room, is_withheld) in [(false, 1, false), (true, 0, true), (true, 1, false)] {
        watchers.flush(&table, standing(is_full), &mut Vec::new(), &mut Sessions::with_room(room));
        assert_eq!(watchers.may_withhold_update(stream(1)), is_withheld, "room for {room}");
    }
}

#[test]
fn a_change_costs_nothing_for_the_watches_of_other_keys() {
    let mut table = ValueTable::new();
    let mut watchers = Watchers::default();
    for (session, keys) in [(1, "conf"), (2, "conf"), (3, "reports/*"), (4, "*")] {
        watchers.add_watch(stream(session), &[keys.parse().unwrap()], ClientVersion::Named, &grant(), &table);
    }
    watchers.flush(&table, standing(false), &mut Vec::new(), &mut Sessions::with_room(100));
    watchers.remove(stream(4));
    for (key, expected) in [("reports/a", vec![3]), ("other", vec![]), ("conf", vec![1, 2])] {
        set(&mut table, key, 1);
        let mut sessions = Sessions::with_room(100);
        watchers.flush(&table, standing(false), &mut Vec::new(), &mut sessions);
        assert_eq!(Vec::from_iter(sessions.asked.into_inner()), expected, "{key}");
        assert_eq!(sessions.sent.len(), expected.len(), "{key}");
    }
}

#[test]
fn a_full_session_ends_only_the_watch_that_may_have_missed_a_deletion() {
    let mut table = ValueTable::new();
    let mut watchers = Watchers::default();
    for (session, key) in [(1, "changed"), (2, "other")] {
        watchers.add_watch(stream(session), &[key.parse().unwrap()], ClientVersion::Named, &grant(), &table);
    }
    watchers.flush(&table, standing(false), &mut Vec::new(), &mut Sessions::with_room(100));
    set(&mut table, "changed", 1);
    let mut commands = Vec::new();
    // The value expires, and later its tombstone is purged.
    for now_ms in 1..10 {
        table.expire(at(now_ms));
        watchers.flush(&table, standing(false), &mut commands, &mut Sessions::with_room(0));
        assert!(!watchers.may_withhold_update(stream(2)));
    }
    assert!(matches!(commands[..], [Command::Reject(ended, ..)] if ended == stream(1)), "{commands:?}");
}

#[derive(Clone, Debug)]
enum Step {
    Watch(Vec<TopicFilter>),
    Remove(u64),
    Set(String),
    Replace(TopicFilter),
    Expire,
    Flush { is_full: bool },
}

fn step() -> impl Strategy<Value = Step> {
    let filter = |pattern: &'static str| pattern.prop_map(|text| text.parse::<TopicFilter>().unwrap());
    prop_oneof![
        2 => prop::collection::vec(filter("[ab]{1,2}|[ab]\\*"), 1..4).prop_map(Step::Watch),
        1 => (1..20_u64).prop_map(Step::Remove),
        4 => "[ab]{1,2}".prop_map(Step::Set),
        1 => filter("[ab]\\*").prop_map(Step::Replace),
        4 => Just(Step::Expire),
        4 => prop::bool::weighted(0.05).prop_map(|is_full| Step::Flush { is_full }),
    ]
}

/// What a flush sends, and whom it ends.
fn flush(watchers: &mut Watchers, table: &ValueTable, is_full: bool) -> String {
    let mut sessions = Sessions::with_room(usize::MAX);
    let mut commands = Vec::new();
    watchers.flush(table, standing(is_full), &mut commands, &mut sessions);
    format!("{:?} {commands:?}", sessions.sent)
}

proptest! {
    #[test]
    fn watches_get_what_they_would_get_if_all_were_asked(steps in prop::collection::vec(step(), 0..80)) {
        let mut table = ValueTable::new();
        let mut watchers = Watchers::default();
        let mut reference = Watchers::default();
        for (now_ms, step) in (1..).zip(steps) {
            match step {
                Step::Watch(keys) => {
                    watchers.add_watch(stream(now_ms), &keys, ClientVersion::Named, &grant(), &table);
                    reference.add_watch(stream(now_ms), &keys, ClientVersion::Named, &grant(), &table);
                }
                Step::Remove(session) => {
                    watchers.remove(stream(session));
                    reference.remove(stream(session));
                }
                Step::Set(key) => set(&mut table, &key, now_ms),
                Step::Replace(prefix) => {
                    let clocks = PrefixClocks { cutoff: Version::clock_at(now_ms), ..PrefixClocks::default() };
                    table.add_note(Note::Prefix(prefix, clocks), at(now_ms));
                }
                Step::Expire => table.expire(at(now_ms)),
                Step::Flush { is_full } => {
                    reference.due.extend(reference.all_streams());
                    let expected = flush(&mut reference, &table, is_full);
                    prop_assert_eq!(flush(&mut watchers, &table, is_full), expected);
                }
            }
        }
    }
}
