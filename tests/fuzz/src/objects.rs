//! Whatever peers and clients send about objects, in whatever order, a daemon passes on only true pieces and stays
//! within its memory.

use std::sync::LazyLock;

use bytes::Bytes;
use overlay_core::failure_domain::Proximity;
use overlay_core::objects::{Command, Engine, Event, Purpose, StreamId};
use overlay_protocol::config::ObjectLimits;
use overlay_protocol::control::Put;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::object::{
    CensusId, Claim, Counted, Description, Lease, Need, ObjectRecord, Offer, Subject, Tally, TreeBuilder,
};
use overlay_protocol::time::{Millis, Time};

const LIMITS: ObjectLimits = ObjectLimits {
    pieces_in_flight: 32,
    memory_bytes: 300_000,
    disk_bytes: 0,
    ttl_ms: 5_000,
    max_object_bytes: 1 << 20,
    bytes_per_second: 1 << 20,
};

/// An object of three pieces, and every record that an honest sender has about it.
static HONEST: LazyLock<Option<(Description, Vec<ObjectRecord>)>> = LazyLock::new(|| {
    let pieces = [vec![1; 65_536], vec![2; 65_536], vec![3; 9]].map(Bytes::from);
    let mut builder = TreeBuilder::default();
    pieces.iter().try_for_each(|piece| builder.push(piece.clone()).map(drop))?;
    let (tree, size_proof) = builder.finish()?;
    let layout = tree.layout();
    let name = tree.layout().name;
    let all = vec![0..1, 1..3];
    let description = Description {
        layout,
        size_proof,
        put_at_ms: 1,
        expires_at_ms: 100_000,
        content_type: "a/b".into(),
        lease: None,
    };
    let mut records = vec![
        ObjectRecord::Offer(Offer { description: description.clone(), distance: 0, is_keeper: true, valid_ms: 3_000 }),
        ObjectRecord::Keep(description.clone()),
        ObjectRecord::Have(name, all.clone()),
        ObjectRecord::Read(name, all),
        ObjectRecord::Stripe { name, remainder: 0, readers: 2 },
        ObjectRecord::Find(name, 3),
        ObjectRecord::Remove(name, 1),
        ObjectRecord::Leaving,
    ];
    for (index, bytes) in (0..).zip(pieces) {
        records.extend([
            ObjectRecord::Data(bytes.clone()),
            ObjectRecord::Piece { name, index, proof: tree.proof(index), bytes },
        ]);
    }
    use ObjectRecord::{Busy, Done, Gone, Kept, Refuse, Relay, Release};
    records.extend([Done, Relay, Gone, Kept, Refuse, Release, Busy].map(|record| record(name)));
    let census = |daemon| CensusId { daemon: Incarnation(daemon), number: 1 };
    let subjects =
        [Subject::Copy, Subject::Keeper, Subject::Extension(200_000), Subject::Claim(2), Subject::Superseded];
    records.extend(subjects.map(|subject| ObjectRecord::Census(census(1), name, subject)));
    records.extend([1, 9].map(|daemon| ObjectRecord::Tally(census(daemon), Tally { found: 1, state: Counted::All })));
    records.push(ObjectRecord::OnlyCopies(1));
    let lease = Lease { promised_until_ms: 0, claim: Claim { at_ms: 1, need: Need::Released } };
    records.extend([
        ObjectRecord::Keep(Description { lease: Some(lease), ..description.clone() }),
        ObjectRecord::Lease(name, lease),
        ObjectRecord::BulkCensus(census(1), vec![name]),
        ObjectRecord::Present(census(1), Counted::All, vec![name]),
    ]);
    Some((description, records))
});

/// The bytes are a record, and also steps of four bytes: a stream, what happens on it, and an offset and bits to change
/// in a record. Streams 0 to 2 are links.
pub fn objects(data: &[u8]) {
    if let Some(record) = ObjectRecord::decode(Bytes::copy_from_slice(data)) {
        assert_eq!(ObjectRecord::decode(record.encode()), Some(record));
    }
    assert!(HONEST.is_some());
    let Some((Description { layout, .. }, records)) = &*HONEST else { return };
    let time = |ms| Time { now: Millis(ms), unix_ms: ms };
    let mut engine = Engine::new(Incarnation(9), 3, LIMITS, None, time(0));
    let mut ms = 0;
    let stream = |session| StreamId { session, corr_id: 1 };
    for &[number, step, offset, bits] in data.as_chunks().0.iter().take(256) {
        let id = stream(u64::from(number % 7));
        let events = match (records.get(usize::from(step)), step) {
            (Some(record), _) => {
                let mut payload = record.encode().to_vec();
                payload.get_mut(usize::from(offset)).into_iter().for_each(|byte| *byte ^= bits);
                vec![Event::Record(id, payload.into())]
            }
            (None, 254) => vec![Event::Drain],
            (None, 255) => {
                let purpose = match id.session {
                    3 => Purpose::Get(layout.name),
                    4 => Purpose::Remove(layout.name),
                    5 => Purpose::Put(Put::default()),
                    6 => Purpose::Upload(Put::default()),
                    link => Purpose::PeerStream {
                        daemon: Incarnation(link),
                        proximity: if link % 2 == 0 { Proximity::SameNode } else { Proximity::Apart },
                    },
                };
                vec![Event::Closed(id), Event::Opened(id, TenantId(0), purpose)]
            }
            (None, _) => {
                ms += u64::from(offset) * u64::from(bits);
                Vec::new()
            }
        };
        let outcome = engine.handle(events, time(ms));
        assert!(outcome.stats.memory_bytes <= LIMITS.memory_bytes);
        for command in outcome.commands {
            let (Command::Send(_, payload) | Command::Finish(_, payload)) = command else { continue };
            match ObjectRecord::decode(payload) {
                Some(piece @ ObjectRecord::Piece { .. }) => {
                    assert!(records.contains(&piece), "a false piece was passed on")
                }
                other => assert!(other.is_some()),
            }
        }
    }
    let after_a_year = engine.handle((0..7).map(stream).map(Event::Closed), time(365 * 86_400_000));
    assert_eq!(after_a_year.stats.memory_bytes, 0);
    // What a stream has waited for expires only after that stream has closed.
    let a_day_later = engine.handle([], time(366 * 86_400_000));
    assert_eq!((a_day_later.stats.memory_bytes, engine.poll_timeout()), (0, None));
}
