//! Findings outlast a new leader, a rollback to 0.11, and a CRD that prunes them.

use super::*;
use crate::api::FindingKind::*;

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
fn messages_begin_with_the_words_that_the_operator_of_0_11_reads() {
    let warnings = troubled(slow_and_incomplete()).warnings;
    assert_eq!(warnings.len(), 3);
    for (warning, headline) in warnings.iter().zip(["links are missing", "daemons lag", "publishers are throttled"]) {
        assert!(warning.starts_with(headline), "{warning}");
    }
    let cut = troubled(partitioned());
    assert!(cut.condition("Degraded").unwrap().message.starts_with("the mesh is partitioned"));
}

#[test]
fn a_status_without_its_typed_findings_loses_none() {
    for (links, of_links) in
        [(partitioned(), &[Partitioned][..]), (slow_and_incomplete(), &[LinksMissing, DaemonsLagging, GossipThrottled])]
    {
        let written = troubled(links);
        let kinds: Vec<_> = written.findings.iter().map(|finding| finding.kind).collect();
        assert_eq!(kinds, [of_links, &[ValuesFull, WrongClock, SourceUnknown, ContentLost, ValuesLost]].concat());

        let pruned = stored(&OverlayNodeStatus { findings: Vec::new(), ..written.clone() });
        assert_eq!(pruned, written);
        // A new leader has no verdicts yet.
        let new_leader = || facts(Some(&pruned), pods(3, 3, 3, true), 9);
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
