//! What a daemon presents to its peers, as they see it.

use overlay_protocol::config::Peer;
use overlay_protocol::identity::TenantId;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use serde_json::{Value, json};

use super::*;
use crate::testing::{DAEMON, LeafOptions, TestCa, TokenIssuer, local_claims};

fn peer(identity: &str) -> Peer {
    Peer {
        name: "b".into(),
        address: "b:9500".into(),
        identity: identity.parse().unwrap(),
        transport: Default::default(),
    }
}

/// Each token is one that a peer rejects.
#[test]
fn a_token_that_peers_reject_is_found() {
    let ca = TestCa::new();
    let issuer = TokenIssuer::new();
    let other = TokenIssuer::new();
    let problems = |token: String, peers: &[Peer], tenants: &[TenantId]| -> Vec<String> {
        let mut files = KeyVolume::files(&ca, &issuer, LeafOptions::default());
        files[4] = token;
        let problems = load(&KeyVolume::new(&files)).unwrap().check_for_peers(peers, tenants, NOW_MS);
        problems.iter().map(ToString::to_string).collect()
    };
    let claims = |change: Value| {
        let mut claims = local_claims();
        claims["sub"] = DAEMON.into();
        claims.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        claims
    };
    let good = issuer.issue(&claims(json!({})));
    let pod = format!("{DAEMON}/pod/b");
    let foreign = "spiffe://overlay.local/ns/a/overlaynode/other";
    let own = [peer(&pod)];
    let tenants = [TenantId(0)];
    for peers in [&[][..], &own] {
        assert_eq!(problems(good.clone(), peers, &tenants), [""; 0]);
    }
    for (token, peers, tenants, reason) in [
        (issuer.issue(&claims(json!({"exp": NOW_MS / 1_000}))), &own, &tenants[..], "the token has expired"),
        (issuer.issue(&claims(json!({"nbf": NOW_MS / 1_000 + 60}))), &own, &tenants, "the token is not valid yet"),
        (issuer.issue(&claims(json!({"aud": foreign}))), &own, &tenants, "the token is for another audience"),
        (good.clone(), &[peer(foreign)], &tenants, "the token is for another audience"),
        (issuer.issue(&local_claims()), &own, &tenants, "the token is for another subject"),
        (other.issue(&claims(json!({}))), &own, &tenants, "the token's key is not known"),
        (issuer.issue(&claims(json!({"publish": ["news.*"]}))), &own, &tenants, "the token does not allow this topic"),
        (good, &own, &[TenantId(0), TenantId(5)], "the token is for another tenant"),
    ] {
        let found = problems(token, peers, tenants);
        let [problem] = &found[..] else { panic!("{reason}: {found:?}") };
        assert!(
            problem.starts_with("token.file: ") && problem.contains(&format!("peers reject it: {reason}. It must")),
            "{problem}"
        );
    }
}

/// Such a daemon still accepts connections, so it is loaded.
#[test]
fn a_certificate_for_servers_only_cannot_dial_peers() {
    let issuer = TokenIssuer::new();
    let mut files =
        KeyVolume::files(&TestCa::new(), &issuer, LeafOptions { usages: vec![ServerAuth], ..Default::default() });
    let mut claims = local_claims();
    claims["sub"] = DAEMON.into();
    files[4] = issuer.issue(&claims);
    let problems = load(&KeyVolume::new(&files)).unwrap().check_for_peers(&[], &[TenantId(0)], NOW_MS);
    let [problem] = &problems[..] else { panic!("{problems:?}") };
    assert!(
        problem.to_string().starts_with("tls.certificate: ")
            && problem.to_string().ends_with("must include clientAuth")
    );
}
