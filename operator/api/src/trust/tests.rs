use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::encoding::AsDer;
use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use overlay_protocol::grant::{Claims, Grant, Principal, SignedBy, TokenKey};
use overlay_protocol::identity::{SpiffeId, TenantId};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use super::token_pair::{local_claims, peer_claims};
use super::*;

const ID: &str = "spiffe://overlay.local/ns/default/overlaynode/mesh";
const HOUR: Duration = Duration::from_secs(3600);

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_800_000_000) + Duration::from_millis(700)
}

fn id() -> SpiffeId {
    ID.parse().unwrap()
}

fn leaf(ca: &Ca) -> Leaf {
    ca.issue_leaf(&id(), now(), LEAF_LIFETIME).unwrap()
}

#[test]
fn a_certificate_has_identity_usage_and_lifetime_and_verifies() {
    let ca = Ca::generate(now()).unwrap();
    let leaf = leaf(&ca);
    let (_, block) = parse_x509_pem(leaf.cert_pem.as_bytes()).unwrap();
    let cert = block.parse_x509().unwrap();

    let names = cert.subject_alternative_name().unwrap().unwrap();
    assert_eq!(names.value.general_names, [GeneralName::URI(ID)]);
    let usage = cert.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.server_auth && usage.client_auth && !usage.any);
    assert!(!cert.is_ca());
    assert_eq!(cert.signature_algorithm.algorithm.to_id_string(), "1.3.101.112", "Ed25519");
    assert_eq!(cert.public_key().algorithm.algorithm.to_id_string(), "1.3.101.112", "Ed25519");
    assert_eq!(cert.validity().not_after.timestamp(), 1_800_086_400);
    assert_eq!(leaf.not_after, UNIX_EPOCH + Duration::from_secs(1_800_086_400));
    assert!(cert.validity().not_before.timestamp() <= 1_800_000_000);

    let (_, block) = parse_x509_pem(ca.cert_pem().as_bytes()).unwrap();
    let authority = block.parse_x509().unwrap();
    assert!(authority.is_ca());
    assert_eq!(cert.issuer(), authority.subject());
    assert!(cert.verify_signature(Some(authority.public_key())).is_ok());
    assert!(ca.has_issued(&leaf.cert_pem));
    assert!(!Ca::generate(now()).unwrap().has_issued(&leaf.cert_pem), "another CA");
    assert!(!ca.has_issued("rubbish"));
}

#[test]
fn a_certificate_is_parsed() {
    let ca = Ca::generate(now()).unwrap();
    let leaf = leaf(&ca);
    let info = LeafInfo::parse(&leaf.cert_pem).unwrap();
    assert_eq!(info.identity, Some(id()));
    assert_eq!(info.not_after, leaf.not_after);
    assert_eq!(LeafInfo::parse(ca.cert_pem()).unwrap().identity, None);
    assert!(LeafInfo::parse("-----BEGIN CERTIFICATE-----").is_err());
}

#[test]
fn a_stored_ca_issues_certificates() {
    let ca = Ca::generate(now()).unwrap();
    let kept = ca.to_pem();
    let again = Ca::from_pem(&kept.cert, &kept.key).unwrap();
    assert!(ca.has_issued(&leaf(&again).cert_pem));

    let other = Ca::generate(now()).unwrap().to_pem();
    let leaf = leaf(&ca);
    for (case, cert, key) in [
        ("another's key", &kept.cert, &other.key),
        ("no authority", &leaf.cert_pem, &leaf.key_pem),
        ("no key", &kept.cert, &other.cert.clone().into()),
    ] {
        assert!(Ca::from_pem(cert, key).is_err(), "{case}");
    }
}

/// PEM with lines of 64 characters, as openssl writes it.
fn pem(label: &str, der: &[u8]) -> String {
    let base64 = serde_json::to_value(k8s_openapi::ByteString(der.to_vec())).unwrap();
    let lines: Vec<&[u8]> = base64.as_str().unwrap().as_bytes().chunks(64).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", String::from_utf8(lines.join(&b'\n')).unwrap())
}

/// The certificate of a CA with this key, as cert-manager or openssl create it.
fn ca_certificate(key: &rcgen::KeyPair) -> String {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.self_signed(key).unwrap().pem()
}

#[test]
fn a_ca_from_elsewhere_may_use_ecdsa_or_rsa() {
    let p256 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let p384 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let rsa = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let signing = &aws_lc_rs::signature::ECDSA_P256_SHA256_ASN1_SIGNING;
    let pair = aws_lc_rs::signature::EcdsaKeyPair::from_pkcs8(signing, &p256.serialize_der()).unwrap();
    let sec1: aws_lc_rs::encoding::EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().unwrap();
    let sec1 = pem("EC PRIVATE KEY", sec1.as_ref());
    // The name of the curve, P-256.
    let parameters = pem("EC PARAMETERS", b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07");
    // A key of 2048 bits in PKCS #8 is one in PKCS #1 after a header of 26 bytes.
    let pkcs1 = pem("RSA PRIVATE KEY", &rsa.serialize_der()[26..]);
    for (case, pair, key) in [
        ("P-256, PKCS #8", &p256, p256.serialize_pem()),
        ("P-256, SEC 1", &p256, sec1.clone()),
        ("P-256, SEC 1 with parameters", &p256, parameters + &sec1),
        ("P-384, PKCS #8", &p384, p384.serialize_pem()),
        ("RSA, PKCS #8", &rsa, rsa.serialize_pem()),
        ("RSA, PKCS #1", &rsa, pkcs1),
    ] {
        let cert = ca_certificate(pair);
        let ca = Ca::from_pem(&cert, &key).unwrap_or_else(|error| panic!("{case}: {error}"));
        assert!(ca.has_issued(&leaf(&ca).cert_pem), "{case}");
        assert_eq!(ca.cert_pem(), cert, "{case}");
    }
}

#[test]
fn an_unsupported_ca_key_is_answered_with_the_accepted_ones() {
    let p521 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).unwrap();
    let encrypted = pem("ENCRYPTED PRIVATE KEY", &p521.serialize_der());
    for key in [p521.serialize_pem(), encrypted, String::new()] {
        let error = Ca::from_pem(&ca_certificate(&p521), &key).unwrap_err().to_string();
        assert!(
            ["Ed25519", "P-256", "RSA", "PKCS #8", "unencrypted"].iter().all(|part| error.contains(part)),
            "{error}"
        );
    }
}

#[test]
fn daemons_do_not_accept_the_issuers_of_an_intermediate_ca() {
    let intermediate = Ca::generate(now()).unwrap().to_pem();
    let root = Ca::generate(now()).unwrap().to_pem();
    let ca = Ca::from_pem(&format!("{}{}", intermediate.cert, root.cert), &intermediate.key).unwrap();
    assert_eq!(ca.cert_pem(), intermediate.cert);
}

#[test]
fn a_token_verifies_with_the_key_set() {
    let root = TokenRoot::generate().unwrap();
    let claims = peer_claims(&id(), &[TenantId(0), TenantId(7)], now());
    let token = root.mint(&claims).unwrap();

    let header = decode_header(token.as_str()).unwrap();
    assert_eq!((header.alg, header.typ.as_deref()), (Algorithm::EdDSA, Some("JWT")));
    let kid = header.kid.unwrap();
    assert_eq!((kid.as_str(), kid.len()), (root.kid(), 16));

    let keys: serde_json::Value = serde_json::from_str(&root.jwks()).unwrap();
    let key = &keys["keys"][0];
    assert_eq!([&key["kty"], &key["crv"], &key["alg"], &key["use"]], ["OKP", "Ed25519", "EdDSA", "sig"]);
    assert_eq!(key.as_object().unwrap().len(), 6, "no private member: {keys}");

    let set: JwkSet = serde_json::from_str(&root.jwks()).unwrap();
    let mut validation = Validation::new(Algorithm::EdDSA);
    validation.validate_exp = false;
    validation.validate_aud = false;
    let public = DecodingKey::from_jwk(set.find(&kid).unwrap()).unwrap();
    let read: Claims = decode(token.as_str(), &public, &validation).unwrap().claims;
    assert_eq!(read, claims);
    assert!(token.len() <= 2048, "{}", token.len());

    assert_eq!(root.verify(&token).unwrap(), claims);
    assert!(TokenRoot::generate().unwrap().verify(&token).is_err(), "another root");
    let again = TokenRoot::from_pem(&root.to_pem()).unwrap();
    assert_eq!((again.jwks(), again.verify(&token).unwrap()), (root.jwks(), claims));
    assert!(TokenRoot::from_pem("rubbish").is_err());
}

/// P-4: a daemon accepts a token only from its principal, and until it expires.
#[test]
fn daemons_accept_a_token_only_from_its_principal() {
    let ms = u64::try_from(now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    let lifetime_ms = u64::try_from(TOKEN_LIFETIME.as_millis()).unwrap();
    let peer = peer_claims(&id(), &[TenantId(0)], now());
    let local = local_claims(&id(), &[TenantId(0)], now());
    let certificate = Principal::Certificate(id());
    let by = SignedBy { key: TokenKey([0; 32]), generation: 1 };
    for (case, claims, principal, at, granted) in [
        ("peer", &peer, &certificate, ms, true),
        ("peer, later", &peer, &certificate, ms + lifetime_ms, false),
        ("peer on the socket", &peer, &Principal::Local, ms, false),
        ("local", &local, &Principal::Local, ms, true),
        ("local over TLS", &local, &certificate, ms, false),
    ] {
        assert_eq!(Grant::new(claims.clone(), by, &id(), principal, at).is_ok(), granted, "{case}");
    }
}

#[test]
fn renewal_is_after_a_third_of_the_lifetime() {
    assert_eq!(renew_at(now(), now() + 24 * HOUR), now() + 8 * HOUR);
    assert_eq!(renew_at(now(), now() - HOUR), now());
}

#[test]
fn private_keys_are_never_printed() {
    let ca = Ca::generate(now()).unwrap();
    let kept = ca.to_pem();
    let leaf = leaf(&ca);
    let root = TokenRoot::generate().unwrap();
    let printed = format!("{ca:?}{ca:#?}{kept:?}{leaf:?}{leaf:#?}{root:?}");
    assert!(!printed.contains("PRIVATE"));
    for key in [&kept.key, &leaf.key_pem, &root.to_pem()] {
        let body: Vec<&str> = key.lines().filter(|line| !line.starts_with("-----")).collect();
        assert!(!body.is_empty());
        assert!(body.iter().all(|line| !printed.contains(line)));
    }
    let bad = Ca::from_pem(&kept.cert, &kept.key[..kept.key.len() / 2]).unwrap_err();
    assert!(!format!("{bad} {bad:?}").contains(kept.key.lines().nth(1).unwrap()));
}

/// OpenSSL cannot read version 2 of PKCS #8.
#[test]
fn private_keys_use_version_1_of_pkcs8() {
    let leaf = leaf(&Ca::generate(now()).unwrap());
    let (_, block) = parse_x509_pem(leaf.key_pem.as_bytes()).unwrap();
    assert_eq!(block.label, "PRIVATE KEY");
    // PrivateKeyInfo (RFC 5208): version 0, Ed25519, 32 bytes of seed, and nothing else.
    assert_eq!(block.contents.len(), 48);
    assert_eq!(block.contents[..16], *b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20");
}

/// A request like the kubelet's: a key, its signature, nothing else.
fn request_of(key: &rcgen::KeyPair) -> Vec<u8> {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.serialize_request(key).unwrap().der().to_vec()
}

#[test]
fn a_requested_certificate_has_the_requested_key_and_lifetime() {
    let ca = Ca::generate(now()).unwrap();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let requested = RequestedKey::parse(&request_of(&key)).unwrap();
    let pod = id().pod("mesh-0").unwrap();
    let leaf = ca.issue_for_key(&requested, &pod, now(), HOUR).unwrap();
    assert_eq!(leaf.not_after.duration_since(leaf.not_before).unwrap(), HOUR);
    assert!(leaf.not_before <= now() && now() < leaf.not_after);

    let info = LeafInfo::parse(&leaf.cert_pem).unwrap();
    assert_eq!((info.identity, info.not_before, info.not_after), (Some(pod), leaf.not_before, leaf.not_after));
    let (_, block) = parse_x509_pem(leaf.cert_pem.as_bytes()).unwrap();
    let cert = block.parse_x509().unwrap();
    assert_eq!(*cert.public_key().subject_public_key.data, *key.public_key_raw());
    assert_eq!(cert.subject().iter().count(), 0);
    let usage = cert.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.server_auth && usage.client_auth && !cert.is_ca() && ca.has_issued(&leaf.cert_pem));
}
