use super::*;
use crate::mesh::daemons::MAX_READYZ_BYTES;

/// A target whose daemons have these names and these hashes of their peers files.
fn target(peers: &[(&str, &str)]) -> TargetConfig {
    let peers = peers.iter().map(|(name, hash)| (name.to_string(), hash.to_string())).collect();
    TargetConfig { config: "c".into(), peers }
}

#[test]
fn the_progress_counts_current_and_unreachable_daemons() {
    use DaemonState::{Current, Outdated, Unreachable};
    let target = target(&[("m-0", "p0"), ("m-1", "p1"), ("m-2", "p2")]);
    for (states, current, unreachable) in [
        (vec![], 0, vec![]),
        (vec![("m-0", Current), ("m-1", Current), ("m-2", Current)], 3, vec![]),
        (vec![("m-0", Outdated), ("m-1", Outdated), ("m-2", Current)], 1, vec![]),
        (vec![("m-0", Current), ("m-1", Unreachable), ("m-9", Unreachable)], 1, vec!["m-1".to_owned()]),
    ] {
        let states = states.into_iter().map(|(name, state)| (name.to_owned(), state)).collect();
        let progress = summarize(&target, &states);
        assert_eq!(progress.current, current);
        assert_eq!(progress.unreachable, unreachable);
        assert_eq!(progress.is_complete(), current == 3);
    }
}

/// A pod may run any image, so its response may be anything.
#[tokio::test]
async fn only_a_matching_response_counts_as_current() {
    let target = target(&[("m-0", "p0")]);
    let long = format!("{{\"config\":\"{}\",\"peers\":\"p0\"}}", "c".repeat(2 * MAX_READYZ_BYTES));
    for (body, expected) in [
        (r#"{"ready":true,"config":"c","peers":"p0"}"#, DaemonState::Current),
        (r#"{"config":"other","peers":"p0"}"#, DaemonState::Outdated),
        (r#"{"config":"c","peers":"other"}"#, DaemonState::Outdated),
        ("{\"config\":\"c\"}", DaemonState::Unreachable),
        ("hello", DaemonState::Unreachable),
        (long.as_str(), DaemonState::Unreachable),
    ] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin = listener.local_addr().unwrap();
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            assert!(tokio::io::AsyncReadExt::read(&mut stream, &mut request).await.unwrap() > 0);
            tokio::io::AsyncWriteExt::write_all(&mut stream, response.as_bytes()).await.ok();
        };
        let (response, ()) =
            tokio::join!(overlay_api::daemon_admin::admin_client::get(admin, "/readyz", MAX_READYZ_BYTES), serve);
        let state = response.and_then(|(_, body)| target.state_of("m-0", &body)).unwrap_or(DaemonState::Unreachable);
        assert_eq!(state, expected, "{}", &body[..body.len().min(40)]);
    }
}

#[test]
fn the_annotation_counts_refreshes_per_target() {
    for (annotation, expected) in [(None, 0), (Some("h.1"), 1), (Some("h.12"), 12), (Some("g.1"), 0), (Some("h.x"), 0)]
    {
        let mut pod = Pod::default();
        let pair = |value: &str| [(labels::CONFIG_HASH.to_owned(), value.to_owned())].into();
        pod.metadata.annotations = annotation.map(pair);
        assert_eq!(refresh_count(&pod, "h"), expected, "{annotation:?}");
    }
}

#[test]
fn the_hash_covers_every_part_of_the_target() {
    let base = target(&[("m-0", "p0"), ("m-1", "p1")]);
    let others = [
        TargetConfig { config: "d".into(), ..base.clone() },
        target(&[("m-0", "p0")]),
        target(&[("m-0", "p0"), ("m-1", "x")]),
        target(&[("m-0", "p0"), ("m-2", "p1")]),
    ];
    assert!(others.iter().all(|other| other.hash() != base.hash()));
    assert_eq!(base.hash().len(), 16);
}
