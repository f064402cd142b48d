//! Loading key files: which are rejected, and with which message.

use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::testing::{DAEMON, FILE_NAMES, LeafOptions, TestCa, TokenIssuer};

/// The errors of a failed load, without the folder's name.
fn errors(volume: &KeyVolume) -> Vec<String> {
    let folder = format!("{}/", volume.folder().display());
    load(volume).err().expect("loaded").iter().map(|e| e.to_string().replace(&folder, "")).collect()
}

/// Errors name the field and the file, and never quote the file.
#[test]
fn each_wrong_file_is_rejected_with_its_reason() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let issuer = TokenIssuer::new();
    let good = KeyVolume::files(&ca, &issuer, LeafOptions::default());
    let leaf = |options| KeyVolume::files(&ca, &issuer, options);
    let with = |index: usize, text: &str| {
        let mut files = good.clone();
        files[index] = text.to_owned();
        files
    };
    let jwks = |keys: Value| with(3, &json!({ "keys": keys }).to_string());
    let jwk = |change: Value| {
        let mut jwk = issuer.jwk();
        jwk.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        jwks(json!([jwk]))
    };
    let twice = [DAEMON, "spiffe://overlay.local/ns/a/overlaynode/other"];
    let canary = "-----BEGIN PRIVATE KEY-----\nCANARY!\n-----END PRIVATE KEY-----\n";
    let kind = "token.keys: token-keys.json: key 1: must have kty OKP, crv Ed25519, alg EdDSA and use sig";
    let table = [
        (with(0, ""), "tls.certificate: tls.crt: is empty, must hold a PEM certificate"),
        (
            with(0, &other.issue(LeafOptions::default()).0),
            "tls.certificate: tls.crt: is not signed by a CA in tls.ca: there, \"CN=a test CA\" has another key",
        ),
        (
            leaf(LeafOptions { until_year: 2020, ..Default::default() }),
            "tls.certificate: tls.crt: has expired (Jan  1 00:00:00 2020 +00:00): renew it",
        ),
        (
            leaf(LeafOptions { uris: &[], ..Default::default() }),
            "tls.certificate: tls.crt: the certificate has 0 URI SANs, must have exactly one, such as URI:spiffe://example.org/ns/default/overlaynode/mesh. 'openssl x509 -req' drops those of the request without -copy_extensions copy",
        ),
        (
            leaf(LeafOptions { uris: &twice, ..Default::default() }),
            "tls.certificate: tls.crt: the certificate has 2 URI SANs, must have exactly one",
        ),
        (
            leaf(LeafOptions { uris: &["https://example.org"], ..Default::default() }),
            "tls.certificate: tls.crt: the certificate's URI SAN is not spiffe://TRUST-DOMAIN/ns/NAMESPACE/overlaynode/NAME[/pod/POD] or …/client/NAME",
        ),
        (
            with(1, &other.issue(LeafOptions::default()).1),
            "tls.key: tls.key: is not the private key of tls.certificate",
        ),
        (with(1, "nothing"), "tls.key: tls.key: holds no PEM private key"),
        (
            with(1, canary),
            "tls.key: tls.key: is not PEM: the text between -----BEGIN …----- and -----END …----- is not base64",
        ),
        (with(2, &good[1]), "tls.ca: ca.crt: holds no PEM certificate, but a private key"),
        (
            with(3, "{"),
            "token.keys: token-keys.json: is not a JSON Web Key Set (line 1, column 1), as 'overlay-operator token keys' prints",
        ),
        (jwks(json!([])), "token.keys: token-keys.json: holds 0 keys, must hold 1 to 64"),
        (
            jwks(json!([issuer.jwk(), issuer.jwk()])),
            "token.keys: token-keys.json: key 2: another key has the same \"kid\"",
        ),
        (jwk(json!({"kty": "RSA"})), kind),
        (jwk(json!({"alg": "HS256"})), kind),
        (jwk(json!({"x": "AAAA"})), "token.keys: token-keys.json: key 1: \"x\" must be 32 bytes in base64url"),
        (jwk(json!({"kid": null})), "token.keys: token-keys.json: key 1: \"kid\" must be 1 to 128 bytes"),
        (
            jwk(json!({"d": "CANARY"})),
            "token.keys: token-keys.json: key 1: is a private key; a daemon accepts public keys only",
        ),
        (with(4, " \n"), "token.file: peer: is empty, must hold a token"),
        (with(4, "CANARY CANARY"), "token.file: peer: does not hold a token (three base64url parts joined by dots)"),
        (with(4, &"a".repeat(2_049)), "token.file: peer: holds 2049 bytes, a token has at most 2048"),
    ];
    for (files, expected) in table {
        assert_eq!(errors(&KeyVolume::new(&files)), [expected]);
    }
}

#[test]
fn all_missing_files_are_reported_at_once() {
    let volume = KeyVolume::new(&Default::default());
    std::fs::remove_file(volume.path("..data")).unwrap();
    let found = errors(&volume);
    assert_eq!(found.len(), FILE_NAMES.len(), "{found:?}");
    assert!(
        found.iter().zip(FILE_NAMES).all(|(error, name)| error.contains(&format!("cannot read {name}: No such file")))
    );
}

#[test]
fn debug_output_contains_no_secret() {
    let files = KeyVolume::files(&TestCa::new(), &TokenIssuer::new(), LeafOptions::default());
    let keys = load(&KeyVolume::new(&files)).unwrap();
    let printed = format!("{:?}", keys.current());
    assert_eq!(printed.matches("spiffe://").count(), 1, "{printed}");
    assert!(printed.len() < 300 && !printed.contains(files[4].trim()), "{printed}");
    assert_eq!(keys.current().peer_token().0, files[4].trim().as_bytes());
}

/// N2: a TLS configuration that outlives its key set no longer contains the private key.
#[test]
fn n2_a_replaced_key_is_removed_from_tls_configurations() {
    let volume = KeyVolume::new(&KeyVolume::files(&TestCa::new(), &TokenIssuer::new(), LeafOptions::default()));
    let (tls, token) = volume.config(KeyExchange::RequireHybrid);
    let keys = Keys::load(&tls, &token, NOW_MS).unwrap();
    let set = keys.current();
    let client = Arc::clone(set.client());
    drop(keys);
    assert!(client.client_auth_cert_resolver.has_certs(), "a handshake under way keeps the set");
    drop(set);
    assert!(!client.client_auth_cert_resolver.has_certs());
}

#[test]
fn a_client_needs_no_token_keys() {
    let files = KeyVolume::files(&TestCa::new(), &TokenIssuer::new(), LeafOptions::default());
    let volume = KeyVolume::new(&files);
    let (tls, _) = volume.config(KeyExchange::RequireHybrid);
    let ClientKeys { tls: client, identity, .. } = ClientKeys::read(&tls, NOW_MS).unwrap();
    assert_eq!((client.alpn_protocols.as_slice(), identity.as_str()), ([ALPN.to_vec()].as_slice(), DAEMON));
    assert_eq!(read_token("--token-file", &volume.path("peer")).unwrap(), files[4].trim().as_bytes());
}

#[test]
fn a_client_uses_its_last_pair_only_while_certificate_and_key_do_not_match() {
    let ca = TestCa::new();
    let files = |ca: &TestCa, name: &str| {
        KeyVolume::files(
            ca,
            &TokenIssuer::new(),
            LeafOptions { uris: &[&format!("{DAEMON}/pod/{name}")], ..Default::default() },
        )
    };
    let [old, new] = ["old", "new"].map(|name| files(&ca, name));
    let foreign = files(&TestCa::new(), "foreign");
    let garbage = ["garbage"; 5].map(String::from);
    let mut volume = KeyVolume::new(&old);
    let (tls, _) = volume.config(KeyExchange::RequireHybrid);
    let reader = ClientKeyReader::default();
    for (case, [certificate, key, bundle], expected) in [
        ("no pair has matched yet", [&new, &old, &old], None),
        ("the first pair", [&old, &old, &old], Some("old")),
        ("the certificate comes first", [&new, &old, &old], Some("old")),
        ("the key follows", [&new, &new, &new], Some("new")),
        ("a key comes first", [&new, &old, &new], Some("new")),
        ("the new bundle rejects the last pair", [&foreign, &new, &foreign], None),
        ("another mistake", [&new, &garbage, &new], None),
    ] {
        volume.replace(&[&certificate[0], &key[1], &bundle[2], &old[3], &old[4]].map(String::clone));
        let identity = reader.read(&tls, NOW_MS).ok().map(|keys| keys.identity.to_string());
        assert_eq!(identity, expected.map(|name| format!("{DAEMON}/pod/{name}")), "{case}");
    }
    std::fs::remove_file(&tls.key).unwrap();
    assert!(reader.read(&tls, NOW_MS).is_err());
}

/// The kubelet writes a pod's private key and certificate into one file, and replaces it as a whole.
#[test]
fn certificate_and_key_can_be_in_one_file() {
    let ca = TestCa::new();
    let issuer = TokenIssuer::new();
    let pod = format!("{DAEMON}/pod/mesh-0");
    let files = || {
        let mut files = KeyVolume::files(&ca, &issuer, LeafOptions { uris: &[&pod], ..Default::default() });
        files[0] = format!("{}{}", files[1], files[0]);
        files[1] = String::new();
        files
    };
    let first = files();
    let mut volume = KeyVolume::new(&first);
    let (mut tls, token) = volume.config(KeyExchange::RequireHybrid);
    tls.key = tls.certificate.clone();
    let keys = Keys::load(&tls, &token, NOW_MS).unwrap();
    assert_eq!(keys.current().identity().as_str(), pod);
    assert!(matches!(keys.reload(NOW_MS), Reload::Unchanged));
    volume.replace(&files());
    assert!(matches!(keys.reload(NOW_MS), Reload::Replaced));
    assert_eq!(keys.current().generation(), 2);

    let mut half = files();
    half[0] = first[0].split_inclusive("-----END PRIVATE KEY-----\n").next().unwrap().to_owned();
    volume.replace(&half);
    let Reload::Rejected(errors) = keys.reload(NOW_MS) else { panic!("a key without its certificate") };
    assert!(errors.len() == 1 && errors[0].to_string().contains("holds no PEM certificate"), "{errors:?}");
    assert!(!errors[0].to_string().contains("PRIVATE"));
}
