//! Reloading: when a new key set replaces the old one.

use rustls::Side;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::json;

use super::*;
use crate::testing::{LeafOptions, TestCa, TokenIssuer, local_claims};

/// One wrong file keeps all old keys. Tokens of a removed key are rejected, cached or not.
#[test]
fn a_reload_replaces_all_keys_or_none() {
    let ca = TestCa::new();
    let issuer = TokenIssuer::new();
    let next = TokenIssuer::new();
    let first = KeyVolume::files(&ca, &issuer, LeafOptions::default());
    let mut volume = KeyVolume::new(&first);
    let keys = load(&volume).unwrap();
    let trusts = |issuer: &TokenIssuer| is_valid(&keys, &issuer.issue(&local_claims()));
    assert!(trusts(&issuer) && !trusts(&next));
    assert!(matches!(keys.reload(NOW_MS), Reload::Unchanged));

    let mut mixed = KeyVolume::files(&ca, &next, LeafOptions::default());
    mixed[1] = first[1].clone();
    volume.replace(&mixed);
    let Reload::Rejected(errors) = keys.reload(NOW_MS) else { panic!("accepted another certificate's key") };
    assert!(errors.len() == 1 && errors[0].to_string().starts_with("tls.key: "), "{errors:?}");
    assert!(matches!(keys.reload(NOW_MS), Reload::StillRejected));
    assert!(keys.current().generation() == 1 && trusts(&issuer) && keys.are_outdated());

    volume.replace(&KeyVolume::files(&ca, &next, LeafOptions::default()));
    assert!(matches!(keys.reload(NOW_MS), Reload::Replaced));
    assert!(keys.current().generation() == 2 && trusts(&next) && !trusts(&issuer) && !keys.are_outdated());
    assert!(matches!(keys.reload(NOW_MS), Reload::Unchanged));

    std::fs::remove_file(volume.path("..data")).unwrap();
    assert!(matches!(keys.reload(NOW_MS), Reload::Rejected(_)));
    assert!(matches!(keys.reload(NOW_MS), Reload::StillRejected));
    assert!(trusts(&next));
}

/// T6: with any one file broken, the old keys stay in use and the error is reported once, with the
/// field. The next valid files are loaded.
#[test]
fn t6_a_broken_file_keeps_the_old_keys() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let issuer = TokenIssuer::new();
    let good = KeyVolume::files(&ca, &issuer, LeafOptions::default());
    let expired = KeyVolume::files(&ca, &issuer, LeafOptions { until_year: 2020, ..Default::default() });
    let half = |text: &str| text[..text.len() / 2].to_owned();
    let with = |index: usize, text: String| {
        let mut files = good.clone();
        files[index] = text;
        files
    };
    let private = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "x", "x": "AAAA", "d": "AAAA"}]});
    for (case, files, field) in [
        ("half a certificate", with(0, half(&good[0])), "tls.certificate: "),
        ("no certificate", with(0, String::new()), "tls.certificate: "),
        ("an expired certificate", expired, "tls.certificate: "),
        ("another CA's certificate", with(0, other.issue(LeafOptions::default()).0), "tls.certificate: "),
        ("half a key", with(1, half(&good[1])), "tls.key: "),
        ("another's key", with(1, other.issue(LeafOptions::default()).1), "tls.key: "),
        ("a certificate for a key", with(1, good[0].clone()), "tls.key: "),
        ("half a bundle", with(2, half(&good[2])), "tls.ca: "),
        ("an empty bundle", with(2, String::new()), "tls.ca: "),
        ("a bundle without our CA", with(2, other.pem.clone()), "tls.certificate: "),
        ("half a key set", with(3, half(&good[3])), "token.keys: "),
        ("an empty key set", with(3, r#"{"keys":[]}"#.into()), "token.keys: "),
        ("a private key", with(3, private.to_string()), "token.keys: "),
        ("half a token", with(4, half(&good[4])), "token.file: "),
        ("no token", with(4, String::new()), "token.file: "),
    ] {
        let mut volume = KeyVolume::new(&good);
        let keys = load(&volume).unwrap();
        let before = keys.current();
        let token_is_valid = || is_valid(&keys, good[4].trim());
        volume.replace(&files);
        let Reload::Rejected(errors) = keys.reload(NOW_MS) else { panic!("{case}") };
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert!(errors.len() == 1 && errors[0].starts_with(field), "{case}: {errors:?}");
        assert!(matches!(keys.reload(NOW_MS), Reload::StillRejected), "{case}: reported once");
        assert!(std::sync::Arc::ptr_eq(&before, &keys.current()) && token_is_valid(), "{case}");
        volume.replace(&good);
        assert!(matches!(keys.reload(NOW_MS), Reload::Unchanged), "{case}");
        volume.replace(&KeyVolume::files(&ca, &issuer, LeafOptions::default()));
        assert!(matches!(keys.reload(NOW_MS), Reload::Replaced) && token_is_valid(), "{case}");
    }
}

#[test]
fn a_chain_is_not_trusted_after_its_ca_was_removed() {
    let ca = TestCa::new();
    let next = TestCa::new();
    let issuer = TokenIssuer::new();
    let mut files = KeyVolume::files(&ca, &issuer, LeafOptions::default());
    let (old, _) = ca.issue(LeafOptions::default());
    let chain = [CertificateDer::from_pem_slice(old.as_bytes()).unwrap()];
    let mut volume = KeyVolume::new(&files);
    let keys = load(&volume).unwrap();
    let first = keys.current().trust_digest();
    let is_trusted = || [Side::Server, Side::Client].map(|side| keys.current().trusts(&chain, side, NOW_MS));
    assert_eq!(is_trusted(), [true, true]);
    files[2] = format!("{}{}", ca.pem, next.pem);
    volume.replace(&files);
    assert!(matches!(keys.reload(NOW_MS), Reload::Replaced));
    assert!(keys.current().trust_digest() != first && is_trusted() == [true, true], "both CAs are in the bundle");
    (files[0], files[1]) = next.issue(LeafOptions::default());
    files[2] = next.pem.clone();
    volume.replace(&files);
    assert!(matches!(keys.reload(NOW_MS), Reload::Replaced));
    assert_eq!(is_trusted(), [false, false]);
    assert!(!keys.current().trusts(&[], Side::Server, NOW_MS));
}

/// A client's certificate is no daemon's. A certificate of another daemon has to wait for a restart, since peers and clients
/// know this one by its identity.
#[test]
fn a_daemon_keeps_its_identity() {
    let ca = TestCa::new();
    let issuer = TokenIssuer::new();
    let files = |uri: &str| KeyVolume::files(&ca, &issuer, LeafOptions { uris: &[uri], ..Default::default() });
    let client = files("spiffe://example.org/ns/a/client/laptop");
    let errors = load(&KeyVolume::new(&client)).err().unwrap();
    assert!(errors[0].to_string().contains("is a client's"), "{errors:?}");

    let mut volume = KeyVolume::new(&files("spiffe://example.org/ns/a/overlaynode/mesh"));
    let keys = load(&volume).unwrap();
    for other in [client, files("spiffe://example.org/ns/a/overlaynode/other")] {
        volume.replace(&other);
        let Reload::Rejected(errors) = keys.reload(NOW_MS) else { panic!("took another identity") };
        assert!(errors[0].to_string().contains("restart it"), "{errors:?}");
    }
    volume.replace(&files("spiffe://example.org/ns/a/overlaynode/mesh/pod/mesh-0"));
    assert!(matches!(keys.reload(NOW_MS), Reload::Replaced));
}
