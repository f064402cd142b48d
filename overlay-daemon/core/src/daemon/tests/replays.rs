//! A subscription that begins behind many messages of other topics.

use super::*;

#[test]
fn a_replay_takes_turns_with_other_sessions_and_waits_for_no_timer() {
    const OTHERS: usize = 3_000;
    let mut sim = Sim::with(1, |config| {
        config.overlay.rps = 100_000;
        config.overlay.per_peer_rps = 100_000;
    });
    let other: overlay_protocol::identity::Topic = "other".parse().unwrap();
    let grant = sim.grant_with(sim::SIGNED_BY, |claims| {
        claims.publish = vec![(&other).into()];
        claims.subscribe = vec![(&other).into()];
    });
    let other_publisher = sim.client_with_grant(0, &Operation::publish(other.clone()), grant.clone());
    let publisher = sim.publisher(0);
    for _ in 0..OTHERS {
        publish(&mut sim, 0, other_publisher, 1, &message("x"));
        sim.run(1);
    }
    publish(&mut sim, 0, publisher, 1, &message("wanted"));
    let bystander = sim.client_with_grant(0, &Operation::subscribe(vec![(&other).into()]), grant);
    let replayer = sim.client(0);
    sim.run(100);

    // The clock stands still from here on.
    let replay = Operation::Subscribe { topics: vec![TOPIC.parse().unwrap()], since_ms: Some(4_000), after: None };
    let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), 3, json(&replay));
    sim.client_starts(0, replayer, start, Some(sim.grant()));
    let mut turns = 0;
    while texts(&sim.client_frames(0, replayer)) != ["wanted"] {
        assert!(turns < 100, "the replay waits for time to pass");
        publish(&mut sim, 0, other_publisher, 1, &message("live"));
        sim.take_turn(0);
        turns += 1;
        assert_eq!(texts(&sim.client_frames(0, bystander)).len(), turns);
    }
    assert!(turns >= 8, "the replay has kept the daemon to itself: it took {turns} turns");
    sim.take_turn(0);
    assert!(sim.daemons[0].poll_timeout() > Some(sim.clock().now), "the daemon never rests");
}
