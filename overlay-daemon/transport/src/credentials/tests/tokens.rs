//! Verifying capability tokens.

use overlay_protocol::status::Status;
use serde_json::{Value, json};

use super::*;
use crate::testing::{DAEMON, LeafOptions, TestCa, TokenIssuer, base64url, local_claims};

/// P-4, K3, K4, K5: each token has one thing wrong.
#[test]
fn k3_k4_k5_invalid_tokens_are_rejected() {
    let issuer = TokenIssuer::new();
    let other = TokenIssuer::new();
    let files = KeyVolume::files(&TestCa::new(), &issuer, LeafOptions::default());
    let keys = load(&KeyVolume::new(&files)).unwrap();
    let verifier = keys.verifier();
    let verify = |token: &str| {
        let grant = verifier.verify(token.as_bytes(), &Principal::Local, NOW);
        grant.map(|_| "granted").map_err(|rejection| (rejection.status, rejection.message))
    };
    let header = |change: Value| {
        let mut header = issuer.header();
        header.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        issuer.sign(&header.to_string(), &local_claims().to_string())
    };
    let claims = |change: Value| {
        let mut claims = local_claims();
        claims.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        issuer.issue(&claims)
    };
    let raw = |header: &str, claims: &str| issuer.sign(header, claims);
    let good = issuer.issue(&local_claims());
    let (message, signature) = good.rsplit_once('.').unwrap();
    let text = local_claims().to_string();
    let doubled = text.replacen('{', "{\"sub\":\"local\",", 1);
    let hs256 = {
        // Algorithm confusion: the public key used as an HMAC secret.
        let header = json!({"alg": "HS256", "typ": "JWT", "kid": issuer.kid}).to_string();
        let message = format!("{}.{}", base64url(header.as_bytes()), base64url(text.as_bytes()));
        let key = jsonwebtoken::EncodingKey::from_secret(issuer.key.public_key_raw()).unwrap();
        let mac = jsonwebtoken::crypto::sign(message.as_bytes(), &key, jsonwebtoken::Algorithm::HS256).unwrap();
        format!("{message}.{mac}")
    };
    let hs256_pem = {
        let header = json!({"alg": "HS256", "typ": "JWT", "kid": issuer.kid}).to_string();
        let message = format!("{}.{}", base64url(header.as_bytes()), base64url(text.as_bytes()));
        let key = jsonwebtoken::EncodingKey::from_secret(issuer.key.public_key_pem().as_bytes()).unwrap();
        let mac = jsonwebtoken::crypto::sign(message.as_bytes(), &key, jsonwebtoken::Algorithm::HS256).unwrap();
        format!("{message}.{mac}")
    };
    let impostor = other.sign(&issuer.header().to_string(), &text);
    let deep = format!("{{\"aud\":{}{}}}", "[".repeat(600), "]".repeat(600));
    let unreadable = "the token cannot be read";
    let members = "the token's header has unsupported members";
    let unknown = "the token's claims cannot be read";
    let table = [
        ("valid", good.clone(), Ok("granted")),
        ("again, from the cache", good.clone(), Ok("granted")),
        ("no typ", raw(&json!({"alg": "EdDSA", "kid": issuer.kid}).to_string(), &text), Ok("granted")),
        ("nothing", String::new(), Err("START carries no capability token")),
        ("too long", "a".repeat(2_049), Err("the token is too long")),
        ("not a token", "a.b".into(), Err(unreadable)),
        ("alg none", raw(&json!({"alg": "none", "kid": issuer.kid}).to_string(), &text), Err(unreadable)),
        ("alg HS256 with the public key", hs256, Err("the token is not signed with EdDSA")),
        ("alg HS256 with the public key in PEM", hs256_pem, Err("the token is not signed with EdDSA")),
        ("alg ES256", header(json!({"alg": "ES256"})), Err("the token is not signed with EdDSA")),
        ("alg of no kind", header(json!({"alg": "Ed448"})), Err(unreadable)),
        ("alg in another case", header(json!({"alg": "eddsa"})), Err(unreadable)),
        ("alg None", header(json!({"alg": "None"})), Err(unreadable)),
        ("no alg", raw(&json!({"kid": issuer.kid}).to_string(), &text), Err(unreadable)),
        ("alg twice", raw(&format!(r#"{{"alg":"none",{}"#, &issuer.header().to_string()[1..]), &text), Err(unreadable)),
        ("kid twice", raw(&format!(r#"{{"kid":"x",{}"#, &issuer.header().to_string()[1..]), &text), Err(unreadable)),
        ("unsecured", format!("{}.{}.", base64url(br#"{"alg":"none"}"#), base64url(text.as_bytes())), Err(unreadable)),
        ("a token in a token", issuer.sign(&issuer.header().to_string(), &good), Err(unknown)),
        ("five parts", format!("{good}.a.b"), Err(unreadable)),
        ("white space", format!(" {good}"), Err(unreadable)),
        ("padded", format!("{good}="), Err("the token's signature is not valid")),
        ("no signature", format!("{message}."), Err("the token's signature is not valid")),
        (
            "another signature",
            format!("{message}.{}", signature.chars().rev().collect::<String>()),
            Err("the token's signature is not valid"),
        ),
        ("no key id", header(json!({"kid": null})), Err("the token's key is not known")),
        ("a foreign key id", other.issue(&local_claims()), Err("the token's key is not known")),
        ("a foreign key under our id", impostor, Err("the token's signature is not valid")),
        ("a key of its own", header(json!({"jwk": other.jwk()})), Err(members)),
        ("a key's address", header(json!({"jku": "https://example.org"})), Err(members)),
        ("crit", header(json!({"crit": ["exp"]})), Err(members)),
        ("a later restriction", header(json!({"crit": ["source"], "source": "10.0.0.0/8"})), Err(members)),
        ("crit, empty", header(json!({"crit": []})), Err(members)),
        ("a header member of its own", header(json!({"b64": false})), Err(members)),
        ("nested", header(json!({"cty": "JWT"})), Err(members)),
        ("another typ", header(json!({"typ": "at+jwt"})), Err(members)),
        ("a later claim", claims(json!({"roles": []})), Ok("granted")),
        ("a claim of the wrong type", claims(json!({"exp": "never"})), Err(unknown)),
        ("a claim less", claims(json!({"nbf": null})), Err(unknown)),
        ("tenants as a number", claims(json!({"tenants": [0]})), Err(unknown)),
        ("an impossible topic", claims(json!({"publish": ["a*b"]})), Err(unknown)),
        ("a claim twice", raw(&issuer.header().to_string(), &doubled), Err(unknown)),
        ("deep", raw(&issuer.header().to_string(), &deep), Err(unknown)),
        ("expired", claims(json!({"exp": NOW_MS / 1_000})), Err("the token has expired")),
        ("not yet", claims(json!({"nbf": NOW_MS / 1_000 + 6})), Err("the token is not valid yet")),
        (
            "another audience",
            claims(json!({"aud": "spiffe://overlay.local/ns/a/overlaynode/x"})),
            Err("the token is for another audience"),
        ),
        ("another holder", claims(json!({"sub": DAEMON})), Err("the token is for another subject")),
    ];
    for (case, token, expected) in table {
        assert_eq!(verify(&token), expected.map_err(|message| (Status::Unauthorized, message)), "{case}");
    }
}

/// K3: the signature is valid, and the header names another algorithm.
#[test]
fn k3_every_other_algorithm_is_rejected() {
    let issuer = TokenIssuer::new();
    let keys = load(&KeyVolume::new(&KeyVolume::files(&TestCa::new(), &issuer, LeafOptions::default()))).unwrap();
    let verifier = keys.verifier();
    for alg in [
        "none",
        "HS256",
        "HS384",
        "HS512",
        "RS256",
        "RS384",
        "RS512",
        "PS256",
        "PS384",
        "PS512",
        "ES256",
        "ES384",
        "ES512",
        "ES256K",
        "Ed25519",
        "Ed448",
        "ML-DSA-65",
        "dir",
        "A256GCM",
        "",
        " EdDSA",
    ] {
        let header = json!({"alg": alg, "typ": "JWT", "kid": issuer.kid}).to_string();
        let token = issuer.sign(&header, &local_claims().to_string());
        let rejection = verifier.verify(token.as_bytes(), &Principal::Local, NOW).unwrap_err();
        assert_eq!(rejection.status, Status::Unauthorized, "{alg}");
    }
}

/// M1: the cache holds tokens of up to 1 KiB, until they were not used for 20 s on the monotonic clock.
#[test]
fn m1_only_short_tokens_in_use_are_cached() {
    let issuer = TokenIssuer::new();
    let keys = load(&KeyVolume::new(&KeyVolume::files(&TestCa::new(), &issuer, LeafOptions::default()))).unwrap();
    let verifier = keys.verifier();
    let padded = |length: usize| {
        let mut claims = local_claims();
        claims["publish"] = json!(["x".repeat(200), "y".repeat(200), "z".repeat(length)]);
        issuer.issue(&claims)
    };
    let tokens: Vec<_> = (1..200).map(padded).collect();
    let longest = tokens.iter().rfind(|token| token.len() <= 1_024).unwrap();
    let longer = tokens.iter().find(|token| token.len() > 1_024).unwrap();
    let verify = |token: &str, now, unix_ms| {
        let time = Time { now: Millis(now), unix_ms };
        assert!(verifier.verify(token.as_bytes(), &Principal::Local, time).is_ok());
    };
    verify(longest, 0, NOW_MS);
    verify(longer, 0, NOW_MS);
    let is_cached = |token: &str, now| verifier.is_cached(token.as_bytes(), Millis(now));
    assert_eq!([longest, longer].map(|token| is_cached(token, 0)), [true, false]);
    verify(longest, 10_000, NOW_MS - 30_000);
    verifier.evict_unused(Millis(30_000));
    assert!(is_cached(longest, 10_000), "used 20 s ago");
    verifier.evict_unused(Millis(30_001));
    assert!(!is_cached(longest, 30_001));
}

/// K6: a token that is too long is rejected before it is parsed, even if its signature is valid.
#[test]
fn k6_a_token_that_is_too_long_is_not_parsed() {
    let issuer = TokenIssuer::new();
    let keys = load(&KeyVolume::new(&KeyVolume::files(&TestCa::new(), &issuer, LeafOptions::default()))).unwrap();
    let verifier = keys.verifier();
    let verify = |token: &str| verifier.verify(token.as_bytes(), &Principal::Local, NOW).map_err(|r| r.message);
    let padded = |claims: Value| issuer.issue(&claims);
    let with = |name: &str, value: Value| {
        let mut claims = local_claims();
        claims[name] = value;
        claims
    };
    let many: serde_json::Map<_, _> = (0..10_000).map(|n| (format!("c{n}"), json!(n))).collect();
    let deep = format!("{{\"aud\":{}{}}}", "[".repeat(20_000), "]".repeat(20_000));
    for long in [
        padded(with("publish", json!(["a".repeat(48_000)]))),
        padded(Value::Object(many)),
        issuer.sign(&issuer.header().to_string(), &deep),
        "a".repeat(65_535),
    ] {
        assert!(long.len() > overlay_protocol::frame::MAX_TOKEN_BYTES);
        assert_eq!(verify(&long).unwrap_err(), "the token is too long");
    }
    // The deepest and the widest claims that fit into 2,048 bytes.
    let nested = format!("{{\"aud\":{}{}}}", "[".repeat(650), "]".repeat(650));
    let wide = padded(with("publish", json!(vec!["a"; 200])));
    let signed = issuer.sign(&issuer.header().to_string(), &nested);
    assert!(signed.len() <= 2_048 && wide.len() <= 2_048, "{} {}", signed.len(), wide.len());
    assert_eq!(verify(&signed).unwrap_err(), "the token's claims cannot be read");
    assert_eq!(verify(&wide).unwrap_err(), "the token lists too many tenants or topics");
}

/// A token for an OverlayNode is valid at all of its pods.
#[test]
fn the_audience_does_not_name_the_pod() {
    let issuer = TokenIssuer::new();
    let pod = format!("{DAEMON}/pod/mesh-0");
    let files = KeyVolume::files(&TestCa::new(), &issuer, LeafOptions { uris: &[&pod], ..Default::default() });
    let keys = load(&KeyVolume::new(&files)).unwrap();
    assert_eq!(keys.current().identity().as_str(), pod);
    assert_eq!(keys.current().audience().as_str(), DAEMON);
    assert!(is_valid(&keys, &issuer.issue(&local_claims())));
}
