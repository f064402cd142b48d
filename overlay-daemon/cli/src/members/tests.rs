use overlay_core::members::{LinkProblem, LinkState, Member, MemberLink, MemberName, MemberStatus, OwnLink, Traffic};

use super::*;

/// A healthy ring. The first peer of a daemon is its predecessor.
fn ring(prefix: &str, size: usize) -> MeshView {
    let name = |n: usize| MemberName { name: Some(format!("{prefix}-{}", n % size)), id: (n % size).to_string() };
    let link = |n| MemberLink { peer: name(n), state: LinkState::Up, problems: Some(Vec::new()) };
    let member = |n| Member {
        name: name(n),
        status: MemberStatus::Alive,
        lagging: Some(false),
        peers: vec![link(n + size - 1), link(n + 1)],
        ..Member::default()
    };
    let own = OwnLink {
        name: format!("{prefix}-1"),
        state: LinkState::Silent,
        transport: "tcp+tls".to_owned(),
        round_trip_ms: Some(12_345),
        traffic: Some(Traffic {
            sent_bytes_per_second: 1_023 << 10,
            received_bytes_per_second: 1_000 << 20,
            cap_percent: 100,
        }),
        missed_pings: 3,
        error: None,
    };
    MeshView {
        daemon: format!("{prefix}-0"),
        members: (0..size).map(member).collect(),
        links: vec![own],
        ..MeshView::default()
    }
}

fn cut_after(view: &mut MeshView, n: usize) {
    view.members[n].peers[1].state = LinkState::Down;
    view.members[n + 1].peers[0].state = LinkState::Down;
}

#[test]
fn trouble_comes_first_and_is_explained() {
    let mut view = ring("mesh", 5);
    cut_after(&mut view, 1);
    view.members[4].lagging = Some(true);
    view.members[3].peers[1].problems = Some(vec![LinkProblem::AtCap]);
    let expected = "\
mesh-0 sees 5 daemons: 1 lagging, 4 alive. 2 links are in trouble.

NAME    STATUS   LINKS  PEERS
mesh-4  lagging  2/2    mesh-0 mesh-3
mesh-1  alive    1/2    down: mesh-2; up: mesh-0
mesh-2  alive    1/2    down: mesh-1; up: mesh-3
mesh-3  alive    2/2    at cap: mesh-4; up: mesh-2
mesh-0  alive    2/2    mesh-1 mesh-4

LINK TO  STATE   TRANSPORT  RTT    OUT/S        IN/S         CAP   MISSED
mesh-1   silent  tcp+tls    12.3s  1023.00 KiB  1000.00 MiB  100%  3

lagging: it can't keep up. Unless a link is at cap, check its CPU and network.
down: no session. If both ends run, `overlay-daemon status` there says why.
at cap: raise spec.gossip.burstFrames (gossip.burst_frames), or publish less.
";
    assert_eq!(table::fit(&view, usize::MAX), expected);
    let graph = dot::render(&view);
    assert_eq!(graph.matches(" -- ").count(), 5, "{graph}");
    assert!(graph.contains(r#""1" -- "2" [label="down", color=red"#) && graph.contains(r#""0" -- "1";"#), "{graph}");
}

#[test]
fn one_screen_shows_a_cut_link_and_a_slow_daemon_among_many_dead_ones() {
    for prefix in ["mesh", &"x".repeat(59)] {
        let mut view = ring(prefix, 250);
        for n in (4..104).step_by(4) {
            cut_after(&mut view, n - 1);
            cut_after(&mut view, n);
            view.members[n].status = MemberStatus::Unreachable;
            view.members[n].peers.clear();
        }
        cut_after(&mut view, 200);
        for link in &mut view.members[240].peers {
            link.problems = Some(vec![LinkProblem::MissesPings]);
        }
        let text = table::fit(&view, 24);
        assert!(text.lines().count() <= 24 && text.lines().all(|line| line.len() <= 80), "{text}");
        for part in ["25 unreachable", "-240 ", " slow ", "-200 ", "-201 "] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let all = table::render(&view, Detail::ALL);
        assert!((0..250).all(|n| all.contains(&format!("\n{prefix}-{n} "))), "{all}");
    }
}

#[test]
fn names_stay_text() {
    let view = ring("\x1b[2J\n\t\u{202e}\"\\N&lt;", 3);
    assert!(table::fit(&view, 24).contains("\n?[2J???\"\\N&lt;-2  alive"));
    assert!(dot::render(&view).contains(r#"label="?[2J???\"\\N&amp;lt;-2""#));
}

#[test]
fn a_daemon_is_slow_if_only_its_peers_notice() {
    let mut view = ring("mesh", 5);
    view.members[1].peers[1].problems = Some(vec![LinkProblem::LatePings]);
    view.members[3].peers[0].problems = Some(vec![LinkProblem::LatePings]);
    assert_eq!(words::Condition::all_of(&view.members[2], &view), [words::Condition::Slow]);
}

#[test]
fn zones_get_a_column_if_any_daemon_has_one() {
    let mut view = ring("mesh", 3);
    view.members[0].zone = Some("eu-west-1a".to_owned());
    view.members[1].zone = Some("\x1b[2J\t".to_owned());
    let expected = "\
NAME    STATUS  LINKS  ZONE        PEERS
mesh-0  alive   2/2    eu-west-1a  mesh-1 mesh-2
mesh-1  alive   2/2    ?[2J?       mesh-0 mesh-2
mesh-2  alive   2/2    -           mesh-0 mesh-1
";
    let text = table::fit(&view, 24);
    assert!(text.contains(expected), "{text}");
}
