//! Whatever peers and daemons send about values, nothing panics, a daemon stays within its hard cap, and a reader
//! gets only valid keys.

use bytes::Bytes;
use overlay_core::failure_domain::Proximity;
use overlay_core::gossip::{self, LinkId, LinkOutboxes, Remote};
use overlay_core::objects::StreamId;
use overlay_core::outbox::{Source, TrafficClass};
use overlay_core::values::{Engine, Outboxes, RECORD_KIND};
use overlay_protocol::client::values::{Change, Mirror, Mode, View};
use overlay_protocol::config::{Gossip, Profile, ValueLimits};
use overlay_protocol::identity::{Incarnation, TenantId, Topic, TopicFilter};
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::values::{KeyChange, Update};

const TENANT: TenantId = TenantId(0);
const MAX_KEYS: u64 = 4;

/// Outboxes that take everything, and keep what is for the peer.
#[derive(Default)]
struct Sent(Vec<Bytes>);

impl LinkOutboxes for Sent {
    fn has_stream(&self, _: LinkId, _: TenantId) -> bool {
        true
    }

    fn is_exchanging(&self, _: LinkId, _: TenantId) -> bool {
        true
    }

    fn capacity(&self, _: LinkId, _: TenantId, _: TrafficClass, _: Source) -> usize {
        1
    }

    fn is_busy(&self, _: LinkId, _: TenantId, _: TrafficClass) -> bool {
        false
    }

    fn send(&mut self, _: LinkId, _: TenantId, _: TrafficClass, _: Source, payload: Bytes) -> bool {
        self.0.push(payload);
        true
    }

    fn has_memory(&self, _: u64) -> bool {
        true
    }
}

impl Outboxes for Sent {
    fn has_room(&self, _: StreamId) -> bool {
        true
    }

    fn send_update(&mut self, _: StreamId, _: Bytes) {}
}

/// The bytes are parts, each after a byte with its length. A daemon gets each as a peer's record, and a client as an update.
/// After an empty part, the daemon gets its own records back, and time passes.
pub fn values(data: &[u8]) {
    let sources = "r*".parse().into_iter().collect();
    let limits = ValueLimits {
        memory_bytes: 1 << 20,
        max_keys: MAX_KEYS,
        max_ttl_ms: 60_000,
        imposed_ttl_ms: Some(60_000),
        tombstone_ms: 10_000,
        sources,
    };
    let mut engine = Engine::new(Incarnation(1), limits, &[TENANT]);
    let mut sent = Sent::default();
    let mut view = View::default();
    let mut gossip = gossip::Engine::new(
        Incarnation(1),
        "a".into(),
        Gossip::defaults(Profile::Micronode),
        &[TENANT],
        vec!["b".into()],
        Millis(0),
    );
    let remote = Remote {
        daemon: Incarnation(2),
        name: "b".into(),
        proximity: Proximity::Apart,
        silence_timeout_ms: u64::MAX,
        fresh_ms: u64::MAX,
    };
    let Some(link) = gossip.handle_link_up(remote, Millis(0)) else { return };
    let mut time = Time { now: Millis(0), unix_ms: 1 << 16 };
    let mirror = view.add_mirror(time.now);
    let mut reader = view.open(mirror, vec![TopicFilter::all()], time.now);
    view.mirror(mirror).map(|mirror| mirror.handle_start(None, Mode::Changing, time.now));
    let mut rest = data;
    engine.tick(time);
    engine.handle_stream_up(link, TENANT, time);
    while let Some((length, after)) = rest.split_first() {
        let (part, after) = after.split_at(after.len().min((*length).into()));
        rest = after;
        if part.is_empty() {
            time = Time { now: time.now.after(7_000), unix_ms: time.unix_ms + 7_000 };
            engine.tick(time);
            sent.0.drain(..).for_each(|own| assert!(engine.handle_record(link, TENANT, &own, time)));
        }
        engine.handle_record(link, TENANT, &[&[RECORD_KIND], part].concat(), time);
        engine.flush(&mut gossip, time.now, &mut sent);
        assert!(engine.stats().values + engine.stats().tombstones <= 2 * MAX_KEYS);

        if let Some(change) = KeyChange::decode(part) {
            assert_eq!(KeyChange::decode(&change.encode()), Some(change));
        }
        if Update::decode(part).is_some_and(|update| view.handle_update(mirror, update, time).is_err()) {
            view.mirror(mirror).map(|mirror| mirror.handle_start(None, Mode::Fixed, time.now));
        }
        view.mirror(mirror).and_then(Mirror::poll_step);
        let read =
            view.mirror(mirror).zip(reader.as_mut()).and_then(|(mirror, reader)| mirror.read(reader, usize::MAX).ok());
        for change in read.into_iter().flatten() {
            assert!(!matches!(change, Change::Entry(entry) if entry.key().parse::<Topic>().is_err()));
        }
    }
}
