//! Peers that are silent, refuse messages, or are not who they seem: each is noticed, reported once, and recovers.

use super::*;

/// The identity that all daemons of a mesh share on older clusters.
fn shared_identity() -> SpiffeId {
    sim::identity(0).without_pod()
}

/// A peer whose entry has only the shared identity.
fn peer(name: &str, daemon: usize) -> Peer {
    Peer { name: name.into(), address: sim::address(daemon), identity: shared_identity(), transport: Transport::Tcp }
}

/// Replaces a daemon's list of peers, as a reload does.
fn set_peers(sim: &mut Sim, daemon: usize, peers: &[Peer]) {
    let mut table = sim.daemons[daemon].cx.peers.clone();
    table.update(peers);
    let clock = sim.clock();
    sim.daemons[daemon].handle_peers(table, clock);
}

fn ready_peers(sim: &Sim) -> Vec<u32> {
    sim.daemons.iter().map(Daemon::ready_peers).collect()
}

fn report(sim: &Sim, daemon: usize) -> serde_json::Value {
    serde_json::from_slice(&sim.daemons[daemon].report(sim.clock().now)).unwrap()
}

/// The system of a frozen peer still takes what is sent. Either side notices, whichever dialed.
#[test]
fn a_frozen_peer_loses_its_session_while_messages_flow() {
    let mut sim = Sim::new(2);
    sim.half_open = true;
    sim.dial(0, 1);
    sim.run(100);
    let publishers = [sim.publisher(0), sim.publisher(1)];
    sim.blackhole(0, 1);
    for n in 0..16 {
        assert_eq!(ready_peers(&sim), if n < 15 { [1, 1] } else { [0, 0] }, "after {n} s");
        for (daemon, publisher) in publishers.iter().enumerate() {
            publish(&mut sim, daemon, *publisher, 1, &message(format!("m{n}")));
        }
        sim.run(1_000);
    }
    for daemon in 0..2 {
        let other = format!("mesh-{}", 1 - daemon);
        let lost = format!("{other}: the session ended: it does not answer");
        assert_eq!(sim.take_log(daemon), [format!("{other} is ready"), lost], "daemon {daemon}");
    }
}

/// Peers that have nothing to say answer pings. A client may only listen, or only send, and answer none.
#[test]
fn quiet_peers_and_one_sided_clients_stay_connected() {
    let mut sim = Sim::new(2);
    sim.dial(0, 1);
    sim.run(120_000);
    assert_eq!(ready_peers(&sim), [1, 1]);
    assert_eq!((sim.take_log(0).len(), sim.take_log(1).len()), (1, 1), "the session never ended");
    let listener = sim.subscriber(1);
    let publisher = sim.publisher(0);
    for n in 0..60 {
        publish(&mut sim, 0, publisher, 1, &message(format!("m{n}")));
        sim.run(1_000);
    }
    assert_eq!(texts(&sim.client_frames(1, listener)).len(), 60);
    for (daemon, client) in [(1, listener), (0, publisher)] {
        let frames = sim.client_frames(daemon, client);
        assert!(frames.iter().all(|frame| frame.app != AppProto::CONTROL), "a client gets no pings");
    }
    sim.run(14_000);
    assert!(!sim.daemons[1].cx.sessions.is_closing(listener));
    sim.run(2_000);
    assert!(sim.daemons[1].cx.sessions.is_closing(listener), "nothing went in either direction");
}

/// Neither side can send, and both say why, once. A new token is presented at once.
#[test]
fn a_rejected_token_is_reported_on_both_sides() {
    let mut sim = Sim::new(2);
    sim.reject_starts = true;
    sim.dial(0, 1);
    sim.run(250_000);
    assert_eq!((sim.daemons[0].connected_peers(), ready_peers(&sim)), (1, vec![0, 0]));
    for daemon in 0..2 {
        let other = format!("mesh-{}", 1 - daemon);
        let mut log = sim.take_log(daemon);
        log.sort();
        assert_eq!(log.len(), 2, "{log:?}");
        assert!(log[0].starts_with(&format!("{other}: it rejects this daemon's token")), "{log:?}");
        assert!(log[1].starts_with(&format!("{other}: this daemon rejects its token")), "{log:?}");
    }
    let peer = &report(&sim, 0)["peers"][0];
    assert!(peer["ready"] == false && peer["problem"].as_str().unwrap().contains("the token's key is not known"));
    sim.reject_starts = false;
    (0..2).for_each(|daemon| sim.daemons[daemon].handle_token(PeerToken("new".into())));
    sim.run(10);
    assert_eq!(ready_peers(&sim), [1, 1], "without the rest of the delay");
    assert_eq!([sim.take_log(0), sim.take_log(1)], [["mesh-1 is ready"], ["mesh-0 is ready"]]);
    assert_eq!(report(&sim, 0)["peers"][0]["problem"], serde_json::Value::Null);
}

/// Tokens expire while their streams are open.
#[test]
fn an_expired_token_makes_a_peer_unready() {
    let mut sim = Sim::new(2);
    sim.peers_expire = sim::UNIX_MS / 1_000 + 60;
    sim.dial(0, 1);
    sim.run(59_000);
    assert_eq!(ready_peers(&sim), [1, 1]);
    sim.reject_starts = true;
    sim.run(2_000);
    assert_eq!(ready_peers(&sim), [0, 0]);
    let log = sim.take_log(0).join("\n");
    assert!(log.contains("rejects this daemon's token (token.file): the token has expired"), "{log}");
    assert!(log.contains("this daemon rejects its token: the token has expired"), "{log}");
}

/// A daemon that was configured a moment before its peer exchanges messages as soon as both know each other.
#[test]
fn a_peer_that_only_one_side_lists_is_reported() {
    let mut sim = Sim::new(2);
    let everyone: Vec<Peer> = sim.daemons[1].cx.peers.iter().map(|(_, peer)| peer.clone()).collect();
    set_peers(&mut sim, 1, &[]);
    sim.dial(0, 1);
    sim.run(55_000);
    assert_eq!(ready_peers(&sim), [0, 0]);
    let not_listed = format!("mesh-1: {}", PeerProblem::NotListed);
    assert_eq!([sim.take_log(0), sim.take_log(1)], [[not_listed], ["mesh-0 is not listed".to_owned()]]);
    for expected in [&["mesh-0 is still not listed"][..], &[]] {
        sim.run(100_000);
        assert_eq!(sim.take_log(1), expected);
    }
    assert_eq!(report(&sim, 1)["sessions"][0]["daemon"], "mesh-0");
    set_peers(&mut sim, 1, &everyone);
    sim.run(10);
    assert_eq!(ready_peers(&sim), [1, 1], "without the rest of the delay");
}

/// All daemons of a mesh may share an identity. Then the name says who it is.
#[test]
fn another_daemon_is_not_taken_for_a_peer_that_is_down() {
    let mut sim = Sim::new(3);
    set_peers(&mut sim, 0, &[peer("mesh-1", 1)]);
    sim.dial(2, 0);
    sim.run(1_000);
    assert_eq!((sim.daemons[0].connected_peers(), ready_peers(&sim)), (0, vec![0, 0, 0]));
    assert_eq!(sim.take_log(0), ["mesh-2 is not listed"]);
    sim.dial(1, 0);
    sim.run(1_000);
    assert_eq!(ready_peers(&sim), [1, 1, 0]);
    assert!(sim.daemons[0].is_peer_connected(PeerIndex(0)));
}

/// The other peer with the same identity is down, as it may be for good.
#[test]
fn a_removed_peer_is_closed_whoever_shares_its_identity() {
    let mut sim = Sim::new(3);
    let down = peer("mesh-1", 1);
    let removed = peer("mesh-2", 2);
    set_peers(&mut sim, 0, &[down.clone(), removed]);
    sim.dial(2, 0);
    sim.run(1_000);
    assert_eq!(ready_peers(&sim), [1, 0, 1]);
    set_peers(&mut sim, 0, &[down]);
    sim.run(30_000);
    assert_eq!(ready_peers(&sim), [1, 0, 1], "it may drain");
    sim.run(10_000);
    sim.dial(2, 0);
    sim.run(1_000);
    assert_eq!(ready_peers(&sim), [0, 0, 0]);
}

/// A mesh that grows keeps its old connections until the new daemons are up.
#[test]
fn a_removed_peer_stays_until_the_added_one_is_there() {
    let mut sim = Sim::new(3);
    let old = peer("mesh-1", 1);
    let new = peer("mesh-2", 2);
    set_peers(&mut sim, 0, &[old]);
    sim.dial(1, 0);
    sim.run(1_000);
    set_peers(&mut sim, 0, &[new]);
    sim.run(60_000);
    assert_eq!(ready_peers(&sim), [1, 1, 0]);
    sim.dial(2, 0);
    sim.run(2_000);
    assert_eq!(ready_peers(&sim), [1, 0, 1]);
}

/// A peers file may call a peer something else than the peer does itself. The peer's address proves who it is.
#[test]
fn a_peer_with_another_name_is_known_once_it_was_dialed() {
    let mut sim = Sim::new(2);
    set_peers(&mut sim, 0, &[peer("far", 1)]);
    sim.dial(1, 0);
    sim.run(1_000);
    assert_eq!(ready_peers(&sim), [0, 0]);
    sim.dial(0, 1);
    sim.run(1_000);
    assert_eq!((ready_peers(&sim), sim.daemons[0].cx.sessions.len()), (vec![1, 1], 1));
    sim.cut(0, 1);
    sim.dial(1, 0);
    sim.run(1_000);
    assert_eq!(ready_peers(&sim), [1, 1], "its name is known now");
}

#[test]
fn an_alias_is_refused_if_its_daemon_has_a_name_that_is_taken() {
    for (other_entry, name, owner) in
        [("mesh-1", "mesh-0", "this daemon"), ("mesh-1", "mesh-1", "another peer"), ("near", "mesh-1", "another peer")]
    {
        let mut sim = Sim::new(3);
        sim.daemons[2].cx.hello.name = name.to_owned();
        set_peers(&mut sim, 0, &[peer(other_entry, 1), peer("far", 2)]);
        for other in [1, 2] {
            sim.dial(0, other);
            sim.run(1_000);
        }
        assert_eq!(ready_peers(&sim), [1, 1, 0], "{name} beside {other_entry}");
        let cause = format!("far: the daemon at its address is called {name:?}, as {owner} is");
        let log = sim.take_log(0);
        assert!(log.last().unwrap().starts_with(&cause), "{log:?}");

        sim.cut(0, 1);
        sim.dial(0, 2);
        sim.run(1_000);
        assert_eq!(ready_peers(&sim), [0, 0, 0], "{name} while {other_entry} is cut off");
    }
}

#[test]
fn an_alias_loses_its_session_when_the_mesh_grows_into_its_name() {
    let mut sim = Sim::new(3);
    set_peers(&mut sim, 0, &[peer("far", 2)]);
    sim.dial(0, 2);
    sim.run(1_000);
    assert_eq!(ready_peers(&sim), [1, 0, 1]);
    set_peers(&mut sim, 0, &[peer("far", 2), peer("mesh-2", 1)]);
    sim.run(1_000);
    assert_eq!(ready_peers(&sim), [0, 0, 0]);
}

/// Whichever side dialed.
#[test]
fn both_sides_report_the_loss_and_the_return_of_a_peer() {
    let mut sim = Sim::new(2);
    for (from, to) in [(0, 1), (1, 0)] {
        sim.dial(from, to);
        sim.run(100);
        sim.cut(0, 1);
        sim.run(100);
        for daemon in 0..2 {
            let other = format!("mesh-{}", 1 - daemon);
            let lost = format!("{other}: the session ended: the connection was lost");
            assert_eq!(sim.take_log(daemon), [format!("{other} is ready"), lost], "daemon {daemon}");
        }
    }
}

/// A peer is dialed many times a minute. Each reason is reported once per outage.
#[test]
fn an_outage_is_reported_once() {
    let mut sim = Sim::new(2);
    for _ in 0..100 {
        sim.daemons[0].handle_dial_failed(PeerIndex(0), &"refused".into());
        sim.daemons[0].handle_dial_failed(PeerIndex(0), &"no certificate".into());
        sim.daemons[0].handle_dial_failed(PeerIndex(7), &"it was removed".into());
    }
    sim.run(1);
    assert_eq!(sim.take_log(0), ["mesh-1: refused", "mesh-1: no certificate"]);
    (0..100).for_each(|n| sim.daemons[0].handle_dial_failed(PeerIndex(0), &format!("error {n}").into()));
    sim.run(1);
    assert_eq!(sim.take_log(0).len(), 6, "also if each attempt fails otherwise");
}

#[test]
fn a_dial_that_fails_after_the_peer_has_connected_is_no_problem() {
    let timeout = ConnectionProblem::from("cannot connect: timed out");
    let certificate = ConnectionProblem::Certificate("it has another identity".into());
    for (failure, expected_log) in [(timeout, &[][..]), (certificate, &["mesh-1: it has another identity"])] {
        let mut sim = Sim::new(2);
        sim.dial(1, 0);
        sim.run(1_000);
        assert_eq!(sim.take_log(0), ["mesh-1 is ready"]);
        sim.daemons[0].handle_dial_failed(PeerIndex(0), &failure);
        sim.run(1_000);
        let peer = &report(&sim, 0)["peers"][0];
        assert!(peer["ready"] == true && peer["problem"].is_null(), "{peer}");
        assert_eq!(sim.take_log(0), expected_log);

        sim.cut(0, 1);
        sim.daemons[0].handle_dial_failed(PeerIndex(0), &failure);
        assert_eq!(report(&sim, 0)["peers"][0]["problem"], failure.to_string());
    }
}

#[test]
fn a_late_dial_does_not_hide_why_a_connected_peer_is_unready() {
    let mut sim = Sim::new(2);
    sim.reject_starts = true;
    sim.dial(1, 0);
    sim.run(100);
    sim.daemons[0].handle_dial_failed(PeerIndex(0), &"cannot connect: timed out".into());
    let peer = &report(&sim, 0)["peers"][0];
    assert!(peer["problem"].as_str().unwrap().contains("the token's key is not known"), "{peer}");
}

#[test]
fn a_refusal_names_the_node_if_only_peers_on_it_are_connected() {
    let mut sim = Sim::new(4);
    for daemon in &mut sim.daemons {
        daemon.set_node("the-only-one".to_owned());
    }
    sim.dial(0, 1);
    sim.run(60_000);
    let publisher = sim.publisher(0);
    publish(&mut sim, 0, publisher, 1, &message("hello"));
    sim.run(100);
    let answer = sim.client_frames(0, publisher).pop().unwrap();
    let text = String::from_utf8_lossy(&answer.payload);
    assert!(answer.code == 503 && text.contains("no peer on another node"), "{text}");
}

fn links(sim: &Sim) -> Vec<usize> {
    sim.daemons.iter().map(|daemon| daemon.cx.sessions.link_count()).collect()
}

/// Two daemons with a live session, and a replacement that can't become live.
fn with_stuck_replacement() -> Sim {
    let mut sim = Sim::new(2);
    sim.dial(0, 1);
    sim.run(1_000);
    sim.reject_starts = true;
    sim.dial(0, 1);
    sim.run(1_000);
    assert_eq!(links(&sim), [2, 2]);
    sim
}

#[test]
fn overlapping_sessions_count_as_one_peer_and_are_bounded_in_number_and_time() {
    let mut sim = with_stuck_replacement();
    for _ in 0..5 {
        sim.dial(0, 1);
        sim.run(1_000);
        assert_eq!((links(&sim), ready_peers(&sim), sim.daemons[0].connected_peers()), (vec![2, 2], vec![1, 1], 1));
    }
    sim.run(3_000);
    assert_eq!((links(&sim), ready_peers(&sim)), (vec![1, 1], vec![0, 0]));
}

#[test]
fn a_session_stays_if_its_replacement_ends_first() {
    let mut sim = with_stuck_replacement();
    let replacement = sim.daemons[0].cx.sessions.linked().into_iter().max().unwrap();
    sim.daemons[0].cx.sessions.close(replacement, None);
    sim.run(30_000);
    assert_eq!((links(&sim), ready_peers(&sim)), (vec![1, 1], vec![1, 1]));
}
