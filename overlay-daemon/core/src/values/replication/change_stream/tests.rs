use overlay_protocol::config::ValueLimits;
use overlay_protocol::values::model::entry::{Kind, NEVER, Stamp, Version};

use super::*;
use crate::values::records::hop_countdown::HopCountdown;
use crate::values::records::peer_record::{Availability, PeerRecord};
use crate::values::storage::capacity::Usage;
use crate::values::storage::table::TableContext;

struct Sender {
    table: ValueTable,
    change_stream: ChangeStream,
}

impl Sender {
    /// A change stream that has the keys `a`, `b` and `c` to offer.
    fn new() -> Self {
        let table = ValueTable::new();
        let change_stream = ChangeStream::new(0, None, Checkpoint::default(), table.store());
        let mut sender = Self { table, change_stream };
        for key in ["a", "b", "c"] {
            sender.set(key);
        }
        sender.change_stream.offer_until(sender.table.store().head());
        sender
    }

    /// Sets a key to a value that takes a record of its own.
    fn set(&mut self, key: &str) {
        let limits = ValueLimits {
            memory_bytes: 1 << 20,
            max_keys: 9,
            max_ttl_ms: NEVER,
            imposed_ttl_ms: None,
            tombstone_ms: 1,
            sources: Vec::new(),
        };
        let stamp = Stamp { version: Version { clock: self.table.store().head(), tag: 1 }, at_ms: NEVER };
        let entry = Entry::new(Kind::Bytes, key, "", &vec![0; 40_000], None).unwrap().stamped(stamp);
        self.table.insert(entry, TableContext { limits: &limits, others: Usage::default(), now_ms: 0 });
    }

    fn want(&mut self, number: u64, indexes: &[usize]) {
        let mut want = Want::nothing(number);
        for index in indexes {
            want.insert(*index);
        }
        self.change_stream.handle_want(&want);
    }

    /// The keys, offers and progresses in the records that are due.
    fn sent(&mut self) -> Vec<String> {
        let progress = ReplicaStatus {
            round: 0,
            echo: 0,
            hops: 0,
            backlog: HopCountdown::OFF,
            horizon: self.table.horizon,
            availability: Availability::default(),
        };
        let outgoing = Outgoing {
            table: &self.table,
            write_counts: &WriteCounts::default(),
            status: OwnStatus { progress, purge: self.table.purge() },
            awaited_position: 0,
            unix_ms: 0,
            working: LinkSet::default(),
            is_load_arriving: false,
        };
        let mut sent = Vec::new();
        while let Some(bytes) = self.change_stream.poll(outgoing) {
            let Some(PeerRecord::Entries(record)) = PeerRecord::decode(&bytes) else { panic!("not a valid record") };
            sent.extend(record.entries.iter().map(|entry| entry.key().to_owned()));
            sent.extend(record.offer.map(|offer| format!("offer of {}", offer.summaries.len())));
            sent.extend(record.progress.map(|_| "progress".to_owned()));
        }
        sent
    }
}

#[test]
fn neither_a_progress_nor_a_confirmation_overtakes_wanted_entries() {
    let mut sender = Sender::new();
    assert_eq!(sender.sent(), ["offer of 3"]);
    sender.want(7, &[]);
    assert!(sender.sent().is_empty(), "the answer to another offer has counted");
    sender.want(0, &[0, 2, 99]);
    assert_eq!(sender.sent(), ["a", "c", "progress"]);
    assert!(sender.change_stream.handle_ack(1).is_none());
    assert!(sender.change_stream.handle_ack(2).is_some());
}

#[test]
fn a_key_that_changes_after_its_offer_is_sent_once_whether_or_not_it_was_wanted() {
    let mut sender = Sender::new();
    assert_eq!(sender.sent(), ["offer of 3"]);
    sender.set("a");
    sender.set("b");
    sender.want(0, &[0, 2]);
    assert_eq!(sender.sent(), ["c", "a", "b", "progress"]);
}
