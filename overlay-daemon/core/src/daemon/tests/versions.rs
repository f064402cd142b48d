//! Programs that are too old, and those that only look like it.

use overlay_protocol::control::{TOO_OLD, parse};
use overlay_protocol::record::{MIN_CLIENT_VERSION, MIN_DAEMON_VERSION};
use overlay_protocol::status::ErrorBody;

use super::sim::identity;
use super::*;

/// The last response that a client has got: Ok for 200, or else its code and message.
fn last_answer(sim: &Sim, client: SessionId) -> Result<(), (u16, String)> {
    let answer = sim.client_frames(0, client).into_iter().rfind(|frame| frame.flags.has(Flags::RESP)).unwrap();
    match answer.code {
        200 => Ok(()),
        code => Err((code, parse::<ErrorBody>(&answer.payload).unwrap().message)),
    }
}

fn too_old() -> Result<(), (u16, String)> {
    Err((400, TOO_OLD.message.to_owned()))
}

#[test]
fn a_client_is_refused_only_if_it_names_a_version_that_is_too_old() {
    for (records, expected) in [
        (Some(1), too_old()),
        (Some(MIN_CLIENT_VERSION - 1), too_old()),
        (Some(MIN_CLIENT_VERSION), Ok(())),
        (Some(u16::MAX), Ok(())),
        (None, Ok(())),
    ] {
        let mut sim = Sim::new(1);
        let client = sim.client_as(0, Principal::Local, &Hello { records, ..Hello::default() });
        sim.run(5);
        assert_eq!(last_answer(&sim, client), expected, "{records:?}");
        assert_eq!(sim.daemons[0].cx.sessions.get(client).is_some(), expected.is_ok(), "{records:?}");
    }
}

/// A token of version 1 is stored data, and stays valid. Only the first release presents one without naming its records.
#[test]
fn a_token_of_version_1_needs_named_records_for_messages() {
    let publish = (AppProto::PUBSUB, json(&Operation::publish(TOPIC.parse().unwrap())));
    let status = (AppProto::ADMIN, json(&Operation::Sessions {}));
    for (records, token_version, (app, operation), expected) in [
        (None, 1, publish.clone(), too_old()),
        (None, 2, publish.clone(), Ok(())),
        (Some(MIN_CLIENT_VERSION), 1, publish, Ok(())),
        (None, 1, status, Ok(())),
    ] {
        let mut sim = Sim::new(1);
        let client = sim.client_as(0, Principal::Local, &Hello { records, ..Hello::default() });
        let start = Frame::new(Flags::REQ | Flags::START, app, TenantId(0), 3, operation);
        sim.client_starts(0, client, start, Some(sim.grant().with_version(token_version)));
        sim.run(5);
        assert_eq!(last_answer(&sim, client), expected, "{records:?} {token_version} {app:?}");
    }
}

#[test]
fn a_peer_that_is_too_old_is_refused_and_named_whoever_dials() {
    for (from, to) in [(0, 1), (1, 0)] {
        let mut sim = Sim::new(2);
        sim.daemons[1].cx.hello.records = MIN_DAEMON_VERSION - 1;
        sim.dial(from, to);
        sim.run(100);
        assert_eq!(sim.daemons[0].cx.sessions.peers().count(), 0);
        let log = sim.take_log(0);
        assert!(matches!(&log[..], [line] if line.contains("mesh-1") && line.contains("0.11 first")), "{log:?}");
    }
}

#[test]
fn a_daemon_that_names_no_version_is_too_old() {
    let daemon = r#"{"name":"mesh-1","incarnation":"0000000000000063"}"#;
    let hello: Hello = parse(format!(r#"{{"daemon":{daemon}}}"#).as_bytes()).unwrap();
    let mut sim = Sim::new(2);
    let peer = sim.client_as(0, Principal::Certificate(identity(1)), &hello);
    sim.run(5);
    assert_eq!(last_answer(&sim, peer), too_old());
}
