//! Peers files in which one entry stands for several peers.

use super::*;

const GROUP: &str = r#"format = 2
name = "mesh-0"

[[peer]]
name = "mesh"
ordinals = [17, 402]
address = "{name}.mesh-17.svc:9500"
identity = "spiffe://e/ns/a/overlaynode/mesh/pod/{name}"
"#;

#[test]
fn both_forms_of_a_file_mean_the_same() {
    let mut read = parse_peers(GROUP).unwrap();
    let last = read.peers[1].clone();
    assert_eq!(
        (last.name.as_str(), last.address.as_str(), last.identity.as_str()),
        ("mesh-402", "mesh-402.mesh-17.svc:9500", "spiffe://e/ns/a/overlaynode/mesh/pod/mesh-402")
    );
    assert_eq!(read.to_compact_toml().unwrap(), GROUP);
    for name in ["mesh-3", "mesh", "mesh-007", "mesh-4", "mesh--1", "mesh-99999999999", "far-1"] {
        read.peers.push(Peer { name: name.into(), ..last.clone() });
    }
    read.peers.push(Peer { name: "far-2".into(), transport: Transport::Quic, ..last });
    assert_eq!(parse_peers(&read.to_compact_toml().unwrap()).unwrap(), read);
    assert_eq!(parse_peers(&read.to_toml().unwrap()).unwrap(), read);
}

#[test]
fn each_peer_of_a_group_is_validated() {
    let entry = GROUP.split_once("\n\n").unwrap().1;
    let too_many = format!("\n\n{}", entry.replace("[17, 402]", &format!("{:?}", Vec::from_iter(100..163))));
    for (from, to, want) in [
        ("format = 2", "format = 1", "line 6: peer[0].ordinals: needs format = 2"),
        ("format = 2", "format = 3", "line 1: format: must be 1 to 2, is 3"),
        ("402", "17", "line 6: peer[0].ordinals[1]: is listed twice"),
        ("402", "0", "line 5: peer[0].name: must not be this daemon's own name"),
        ("17, 402", "", "line 6: peer[0].ordinals: must have 1 to 64 entries, has 0"),
        (":9500", "", "line 7: peer[0].address: must be HOST:PORT, is \"mesh-17.mesh-17.svc\""),
        ("\n\n", &too_many, "line 4: peer: must name at most 64 peers, counting each ordinal"),
    ] {
        assert_eq!(report(parse_peers(&GROUP.replacen(from, to, 1))), [want]);
    }
}

#[test]
fn newcomers_are_the_daemon_itself_or_its_peers_in_both_forms() {
    let with = |names: &str| parse_peers(&GROUP.replacen("\n\n", &format!("\nnewcomers = {names}\n\n"), 1));
    let read = with(r#"["mesh-0", "mesh-402"]"#).unwrap();
    assert_eq!(read.newcomers, ["mesh-0", "mesh-402"]);
    assert_eq!(parse_peers(&read.to_compact_toml().unwrap()).unwrap(), read);
    assert_eq!(parse_peers(&read.to_toml().unwrap()).unwrap(), read);
    let refusal = r#"line 3: newcomers: must name only this daemon and its peers, but names "mesh-4""#;
    assert_eq!(report(with(r#"["mesh-4"]"#)), [refusal]);
}

#[test]
fn newcomers_at_the_end_of_the_file_are_refused_with_their_right_place() {
    let errors = report(parse_peers(&format!("{GROUP}newcomers = [\"mesh-0\"]\n")));
    assert_eq!(errors.len(), 1, "{errors:?}");
    assert!(errors[0].ends_with("newcomers: must come before the first [[peer]]"), "{errors:?}");
}

#[test]
fn the_switch_for_zones_is_written_only_when_it_is_on() {
    let off = parse_peers(GROUP).unwrap();
    let on = parse_peers(&format!("exclude_own_zone = true\n{GROUP}")).unwrap();
    for (file, is_on) in [(off, false), (on, true)] {
        for text in [file.to_toml().unwrap(), file.to_compact_toml().unwrap()] {
            assert_eq!(text.contains("zone"), is_on, "{text}");
            assert_eq!(parse_peers(&text).unwrap().exclude_own_zone, is_on);
        }
    }
}
