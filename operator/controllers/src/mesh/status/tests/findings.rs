//! Findings outlast a new leader, whatever their words.

use overlay_api::resource::FindingKind::*;

use super::*;

const VALUE_TROUBLES: [Trouble; 4] = [Trouble::Full, Trouble::WrongClock, Trouble::SourceUnknown, Trouble::ContentLost];

/// A status with every finding about values, and those about links that `links` has.
fn troubled(links: Verdicts) -> OverlayNodeStatus {
    let troubles = [&VALUE_TROUBLES[..], &[Trouble::Lost(at(0))]].concat();
    status(&Facts { links, values: with_troubles(&troubles), ..facts(None, pods(3, 3, 3, true), 0) })
}

fn slow_and_incomplete() -> Verdicts {
    lasting(
        r#"overlay_peers_connected 1
overlay_inflight{peer="near"} 0
overlay_inflight{peer="far"} 0
overlay_not_current{reason="behind"} 1
overlay_gossip_throttled_time_ratio 1"#,
    )
}

#[test]
fn a_new_leader_keeps_the_findings() {
    for (links, of_links) in
        [(partitioned(), &[Partitioned][..]), (slow_and_incomplete(), &[LinksMissing, DaemonsLagging, GossipThrottled])]
    {
        let written = troubled(links);
        let kinds: Vec<_> = written.findings.iter().map(|finding| finding.kind).collect();
        assert_eq!(kinds, [of_links, &[ValuesFull, WrongClock, SourceUnknown, ContentLost, ValuesLost]].concat());

        let previous = stored(&written);
        assert_eq!(previous, written);
        // A new leader has no verdicts yet.
        let new_leader = || facts(Some(&previous), pods(3, 3, 3, true), 9);
        assert_eq!(status(&new_leader()), written);
        assert_eq!(new_troubles(&Facts { values: with_troubles(&[Trouble::Lost(at(0))]), ..new_leader() }), []);
    }
}

#[test]
fn messages_are_rendered_from_the_findings() {
    let mut previous = troubled(slow_and_incomplete());
    previous.findings[0] = Finding { kind: LinksMissing, problem: "other words".into(), remedy: Some("wait".into()) };
    let next = status(&facts(Some(&stored(&previous)), pods(3, 3, 3, true), 9));
    assert_eq!(next.warnings[0], "other words: wait");
}
