//! K6: tokens that are expensive to verify.

use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{Flags, MAX_TOKEN_BYTES};
use overlay_protocol::grant::{Claims, LOCAL_SUBJECT};
use overlay_tests::oap::{LocalClient, request};
use overlay_tests::profile;
use overlay_tests::trust::{Authority, forge};
use serde_json::{Map, Value, json};

use super::honest_client::HonestClient;
use super::soak::scale;
use super::target::Target;

/// Makes the token of an attempt. No two are equal, so that none is found in the daemon's cache.
type MakeToken<'a> = Box<dyn Fn(u64) -> Result<Bytes> + 'a>;

/// Opens a stream with each of the tokens `numbers`. Each must get `code`.
fn open_streams(target: &Target, what: &str, numbers: Range<u64>, code: u16, make: &MakeToken<'_>) -> Result<()> {
    let count = (numbers.end - numbers.start) as usize;
    let tokens = numbers.map(make).collect::<Result<Vec<_>>>()?;
    let mut client = LocalClient::local(&target.socket())?;
    let publish = Operation::publish("t".parse()?);
    target.measure_cpu(&format!("k6: {what}"), count, || {
        for (corr_id, token) in (3..).step_by(2).zip(tokens) {
            let got = client.start(corr_id, &publish, token)?;
            ensure!(got == code, "got {got}, not {code}");
            if got == 200 {
                client.send(&request(corr_id, Flags::END, Bytes::new()))?;
                ensure!(client.receive_code()? == 200);
            }
        }
        Ok(())
    })
}

/// K6, P-2: tokens that are huge, deeply nested, long lists, or forged are rejected, and the session goes
/// on. What each costs the daemon is a figure of the soak.
#[test]
#[ignore = "loads the machine: tests/run attacks"]
fn k6_expensive_tokens_are_rejected() -> Result<()> {
    // Fewer than a session may have rejected at once.
    let count = scale(100, 700) as u64;
    let target = Target::start(profile::secondary(), |config| {
        config.overlay.rps = 1_000_000;
        config.overlay.per_peer_rps = 1_000_000;
    })?;
    let honest = HonestClient::start(&target)?;
    let authority = Arc::clone(&target.authority);
    let header = json!({"alg": "EdDSA", "typ": "JWT", "kid": authority.kid()});
    let claims = |n: u64| -> Result<Claims> {
        let mut claims = Authority::claims(LOCAL_SUBJECT)?;
        claims.nbf -= n;
        Ok(claims)
    };
    let nested = |depth: usize, n: u64| {
        let text = format!("{{\"n\":{n},\"aud\":{}{}}}", "[".repeat(depth), "]".repeat(depth));
        // As text: serde_json would refuse to build this depth.
        authority.sign_text(&header.to_string(), &text)
    };
    let valid: MakeToken<'_> = Box::new(|n| authority.token(&claims(n)?));
    let too_long: [(&str, MakeToken<'_>); 3] = [
        ("64 KiB that are no token", Box::new(|n| Ok(format!("{n:065535}").into()))),
        (
            "4,000 claims",
            Box::new(|n| {
                let many: Map<String, Value> = (0..4_000).map(|c| (format!("{c:x}"), json!(n % 10))).collect();
                authority.sign(&header, &Value::Object(many))
            }),
        ),
        ("claims nested 20,000 deep", Box::new(|n| nested(20_000, n))),
    ];
    let within_the_bound: [(&str, MakeToken<'_>); 3] = [
        ("claims nested 650 deep", Box::new(|n| nested(650, n))),
        (
            "200 topics",
            Box::new(|n| {
                let mut claims = serde_json::to_value(claims(n)?)?;
                claims["publish"] = json!(vec!["a"; 200]);
                authority.sign(&header, &claims)
            }),
        ),
        ("a forged signature", Box::new(|n| Ok(forge(&authority.token(&claims(n)?)?)))),
    ];
    open_streams(&target, "a valid token", 0..count, 200, &valid)?;
    for (tokens, is_too_long) in [(&too_long, true), (&within_the_bound, false)] {
        for (what, make) in tokens {
            let size = make(0)?.len();
            ensure!((size > MAX_TOKEN_BYTES) == is_too_long, "{what}: {size} bytes");
            open_streams(&target, what, 0..count, 401, make).with_context(|| (*what).to_owned())?;
        }
    }
    target.finish("k6", honest)
}
