//! What a publisher is charged, and what the daemon reports about it.

use overlay_protocol::report::Volume;

use super::*;

const LARGE: usize = 70_000;

fn records(size: usize) -> Vec<Publish> {
    let payload = Bytes::from(vec![1; size]);
    if size < LARGE {
        return vec![message(payload)];
    }
    let hash = overlay_protocol::message::digest(&payload);
    std::iter::once(begin(size, hash)).chain(split_chunks(&payload, hash).map(Publish::Chunk)).collect()
}

#[test]
fn a_message_on_a_new_topic_counts_once_against_each_rate() {
    for (size, session_rate, daemon_rate) in [(1, 10, 500), (1, 500, 10), (LARGE, 10, 500), (LARGE, 500, 10)] {
        let mut sim = Sim::with(1, |config| {
            config.overlay.per_peer_rps = session_rate;
            config.overlay.rps = daemon_rate;
        });
        let client = sim.client(0);
        for corr_id in (3..).step_by(2).take(15) {
            let open = json(&Operation::publish(TOPIC.parse().unwrap()));
            let frame = |flags, payload| Frame::new(flags, AppProto::PUBSUB, TenantId(0), corr_id, payload);
            sim.client_sends_frame(0, client, frame(Flags::REQ | Flags::START, open), Some(sim.grant()));
            for record in records(size) {
                sim.client_sends_frame(0, client, frame(Flags::REQ, record.encode()), None);
            }
        }
        sim.run(50);
        let answers = sim.client_frames(0, client);
        let accepted = answers.iter().filter(|frame| frame.code == 200 && frame.payload.len() == 32);
        assert_eq!(accepted.count(), 10, "{size} bytes, at rates of {session_rate} and {daemon_rate}");
    }
}

#[test]
fn published_bytes_are_recent_for_half_a_minute_and_exclude_rejected_messages() {
    let mut sim = Sim::with(1, |config| config.overlay.per_peer_rps = 2);
    let client = sim.publisher(0);
    for record in [LARGE, 5, 900].into_iter().flat_map(records) {
        publish(&mut sim, 0, client, 3, &record);
    }
    let volume = Volume { bytes: 70_005, messages: 2 };
    assert_eq!(sim.daemons[0].application_stats().next().unwrap().published, volume);
    for (later_ms, recent) in [(0, volume), (30_000, volume), (60_000, Volume::default())] {
        let report = sim.daemons[0].report(sim.clock().now.after(later_ms));
        let report: serde_json::Value = serde_json::from_slice(&report).unwrap();
        assert_eq!(report["sessions"][0]["published"], serde_json::json!(volume));
        assert_eq!(report["sessions"][0]["recently_published"], serde_json::json!(recent));
    }
    sim.run(20_000);
    assert_eq!(sim.daemons[0].overload(), Overload { requests_time: 10.0 / 60.0, ..Overload::default() });
}

/// P-2.
#[test]
fn a_client_that_asks_learns_of_full_links_before_its_upload() {
    let mut sim = Sim::with(2, |config| config.gossip.burst_frames = 4);
    sim.full_mesh();
    let client = sim.publisher(0);
    let large = records(1 << 20);
    let ask = Frame::new(Flags::REQ | Flags::ACK_REQ, AppProto::PUBSUB, TenantId(0), 3, large[0].encode());

    sim.client_sends(0, client, ask.clone());
    for chunk in &large[1..] {
        publish(&mut sim, 0, client, 3, chunk);
    }
    sim.client_sends(0, client, ask);
    sim.run(6_000);
    let count = |code| sim.client_frames(0, client).iter().skip(1).filter(|frame| frame.code == code).count();
    assert_eq!([200, 206, 429].map(count), [1, 2, 1]);
}
