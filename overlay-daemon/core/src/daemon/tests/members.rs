//! Faults at some daemons, as another daemon shows them.

use overlay_protocol::control::LaterOperation;

use super::*;
use crate::members::LinkProblem::{AtCap, LatePings, MissesPings};
use crate::members::{LinkProblem, LinkState, MemberStatus, MeshView, Trouble};

/// Starts another process in place of a daemon.
fn start(sim: &mut Sim, daemon: usize, name: &str, peers: &[usize]) {
    let peer = |n: &usize| Peer {
        name: format!("mesh-{n}"),
        address: sim::address(*n),
        identity: sim::identity(*n),
        transport: Transport::Tcp,
    };
    let peers = peers.iter().map(peer).collect();
    let peers = PeersConfig::new(name, peers);
    let incarnation = Incarnation(1 + sim.elapsed_ms() + daemon as u64);
    let config = sim.daemons[daemon].cx.config.clone();
    sim.daemons[daemon] = Daemon::new(config, &peers, sim::identity(daemon), incarnation, sim.clock().now);
}

/// A ring of five, in which mesh-0 has no link to mesh-2 and mesh-3. `prepare` runs before they connect.
fn ring(prepare: impl FnOnce(&mut Sim)) -> Sim {
    let mut sim = Sim::new(5);
    for n in 0..5 {
        start(&mut sim, n, &format!("mesh-{n}"), &[(n + 1) % 5, (n + 4) % 5]);
    }
    prepare(&mut sim);
    for n in 0..5 {
        sim.dial(n, (n + 1) % 5);
    }
    sim.run(12_000);
    sim
}

fn ask(sim: &mut Sim, daemon: usize, principal: Principal, grant: Grant) -> Frame {
    let client = sim.client_as(daemon, principal, &Hello::default());
    let start =
        Frame::new(Flags::REQ | Flags::START, AppProto::ADMIN, TenantId(0), 3, json(&LaterOperation::Members {}));
    sim.client_starts(daemon, client, start, Some(grant));
    sim.run(2);
    sim.client_frames(daemon, client).remove(1)
}

fn view(sim: &mut Sim, daemon: usize) -> MeshView {
    serde_json::from_slice(&ask(sim, daemon, Principal::Local, sim.grant()).payload).unwrap()
}

/// The links that mesh-0 shows in this way, such as "2>3".
fn links(sim: &mut Sim, state: LinkState, problems: &[LinkProblem]) -> Vec<String> {
    let mut found = Vec::new();
    for member in view(sim, 0).members {
        for link in member.peers.iter().filter(|link| link.state == state && link.problems.as_deref() == Some(problems))
        {
            let ends = [&member.name, &link.peer].map(|end| end.name.clone().unwrap());
            found.push(ends.join(">").replace("mesh-", ""));
        }
    }
    found
}

fn logged(sim: &mut Sim, daemon: usize, part: &str) -> Vec<String> {
    sim.take_log(daemon).into_iter().filter(|line| line.contains(part)).collect()
}

#[test]
fn only_a_local_administrator_sees_the_members() {
    let mut sim = Sim::new(1);
    let remote = Principal::Certificate(sim::identity(9));
    for (principal, admin, code) in [(Principal::Local, true, 200), (Principal::Local, false, 403), (remote, true, 403)]
    {
        let grant = sim.grant_with(sim::SIGNED_BY, |claims| claims.admin = admin);
        assert_eq!(ask(&mut sim, 0, principal, grant).code, code);
    }
}

#[test]
fn a_distant_cut_and_an_unreachable_daemon_are_named() {
    let mut sim = ring(|_| {});
    assert_eq!(links(&mut sim, LinkState::Up, &[]).len(), 10);
    let sent = sim.member_records.clone();
    sim.run(70_000);
    sim.cut(2, 3);
    sim.run(1_000);
    assert_eq!(links(&mut sim, LinkState::Down, &[]), ["2>3", "3>2"]);
    sim.blackhole(1, 2);
    sim.run(9_000);
    assert_eq!(links(&mut sim, LinkState::Silent, &[]), ["1>2"]);
    assert_eq!(view(&mut sim, 0).members[2].status, MemberStatus::Unreachable);
    assert!(sent.len() == 5 && sim.member_records == sent, "neither idling nor a cut needs a record");
}

#[test]
fn a_daemon_says_that_it_is_not_current() {
    let mut sim = ring(|_| {});
    let says_so = |sim: &mut Sim| view(sim, 0).members.remove(0).troubles.unwrap().contains(&Trouble::NotCurrent);
    assert!(!says_so(&mut sim));
    sim.cut(1, 2);
    sim.cut(3, 4);
    sim.run(15_000);
    assert!(says_so(&mut sim));
    assert_eq!(view(&mut sim, 0).members[1].troubles, None);
}

#[test]
fn a_link_that_is_up_shows_no_error_of_a_late_dial() {
    let mut sim = ring(|_| {});
    sim.daemons[0].handle_dial_failed(PeerIndex(0), &"cannot connect: timed out".into());
    let own: Vec<_> = view(&mut sim, 0).links.into_iter().map(|link| (link.state, link.error)).collect();
    assert_eq!(own, [(LinkState::Up, None), (LinkState::Up, None)]);
}

#[test]
fn a_peer_that_has_never_run_is_named_everywhere() {
    let mut sim = ring(|sim| start(sim, 2, "mesh-2", &[1, 3, 9]));
    assert_eq!(links(&mut sim, LinkState::Down, &[]), ["2>9"]);
    let absent = view(&mut sim, 0).members.remove(5);
    assert_eq!((absent.status, absent.lagging), (MemberStatus::Unreachable, None));
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_link_with_late_or_missed_pings_is_shown_until_it_has_recovered() {
    let mut sim = ring(|_| {});
    sim.delays.insert((2, 3), 600);
    sim.run(20_000);
    assert_eq!(links(&mut sim, LinkState::Up, &[LatePings]), ["2>3", "3>2"]);
    assert_eq!(view(&mut sim, 2).links[0].round_trip_ms, Some(601));
    for _ in 0..3 {
        // The link stalls, and then delivers everything.
        for left_ms in (1..=8_000).rev() {
            sim.delays.insert((2, 3), left_ms);
            sim.run(1);
        }
        sim.run(15_000);
    }
    assert_eq!(links(&mut sim, LinkState::Up, &[MissesPings]), ["2>3", "3>2"]);
    assert_eq!(view(&mut sim, 2).links[0].missed_pings, 3);
    sim.run(300_000);
    assert_eq!(links(&mut sim, LinkState::Up, &[]).len(), 10);
}

fn offer(sim: &mut Sim, daemon: usize, per_second: u64, seconds: u64) {
    let client = sim.publisher(daemon);
    for _ in 0..per_second * seconds {
        publish(sim, daemon, client, 3, &message(vec![0; 1_000]));
        sim.run(1_000 / per_second);
    }
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_low_cap_is_shown_and_lasting_throttling_is_logged_once() {
    let mut sim = ring(|sim| sim.configure(|config| config.gossip.burst_frames = 20));
    offer(&mut sim, 2, 10, 10);
    let traffic = view(&mut sim, 2).links[0].traffic.unwrap();
    assert!((50..55).contains(&traffic.cap_percent), "{traffic:?}");
    assert!((10_000..14_000).contains(&traffic.sent_bytes_per_second), "{traffic:?}");
    assert_eq!(
        view(&mut sim, 3).links[1].traffic.unwrap().received_bytes_per_second / 4_000,
        traffic.sent_bytes_per_second / 4_000
    );

    offer(&mut sim, 2, 100, 30);
    assert!(links(&mut sim, LinkState::Up, &[AtCap]).contains(&"2>3".to_owned()));
    assert_eq!(view(&mut sim, 0).members[2].throttling, Some(true));
    let status: serde_json::Value = serde_json::from_slice(&sim.daemons[2].report(sim.clock().now)).unwrap();
    assert_eq!(status["throttling"]["reason"], "links");
    assert!(logged(&mut sim, 2, "throttling").is_empty());

    offer(&mut sim, 2, 100, 50);
    sim.run(40_000);
    assert_eq!(logged(&mut sim, 2, "throttling"), ["throttling: Some(Links)", "throttling: None"]);
    assert_eq!(links(&mut sim, LinkState::Up, &[]).len(), 10);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn a_full_cap_is_reported_although_nothing_is_rejected() {
    let mut sim = ring(|sim| sim.configure(|config| config.gossip.burst_frames = 21));
    offer(&mut sim, 2, 20, 70);
    let overload = sim.daemons[2].overload();
    assert!(overload.cap_utilization >= 0.9, "{overload:?}");
    assert_eq!((overload.gossip_time, overload.requests_time), (1.0, 0.0));
    assert_eq!(logged(&mut sim, 2, "throttling"), ["throttling: Some(Links)"]);

    // The last measurement of a lost link must not stay.
    sim.cut(1, 2);
    sim.cut(2, 3);
    sim.run(75_000);
    assert_eq!(sim.daemons[2].overload(), Overload::default());
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn only_a_name_that_stays_duplicate_is_a_warning() {
    let mut sim = ring(|_| {});
    let memory = sim.daemons[0].members.directory.memory();
    // A crash loop. The peers keep each old session until it times out.
    for _ in 0..20 {
        start(&mut sim, 2, "mesh-2", &[1, 3]);
        sim.dial(2, 1);
        sim.dial(2, 3);
        sim.run(2_000);
    }
    assert!(view(&mut sim, 0).members.len() > 5, "the processes overlap");
    sim.run(120_000);
    assert!(logged(&mut sim, 0, "twice").is_empty());
    assert_eq!(sim.daemons[0].members.directory.memory(), memory, "the old processes are forgotten");

    let mut sim = ring(|sim| start(sim, 3, "mesh-1", &[2, 4]));
    sim.run(90_000);
    for daemon in 0..5 {
        assert_eq!(logged(&mut sim, daemon, "twice"), ["mesh-1 runs twice"]);
    }
    assert_eq!(view(&mut sim, 0).members.iter().filter(|member| member.duplicate).count(), 2);
}

#[test]
fn zones_are_shown_even_after_a_loss() {
    let mut sim = ring(|sim| {
        sim.daemons[0].set_zone("a".to_owned());
        sim.daemons[2].set_zone("b".to_owned());
    });
    let zones = |view: MeshView| Vec::from_iter(view.members.into_iter().filter_map(|member| member.zone));
    assert_eq!(zones(view(&mut sim, 0)), ["a", "b"]);
    sim.cut(1, 2);
    sim.cut(2, 3);
    sim.run(3_000);
    let after = view(&mut sim, 0);
    assert_eq!(after.members[2].status, MemberStatus::Unreachable);
    assert_eq!(zones(after), ["a", "b"]);
}
