//! Bursts, idempotency keys, and what publishers and subscribers of earlier versions rely on.

use overlay_tests::daemon::{Daemon, raise_open_files_limit};
use rustix::process::Signal;

use super::*;

/// P-2: the burst is larger than the room for waiting messages, and than what the quota admits in 10 s.
#[test]
fn a_burst_gets_429_and_leaves_other_topics_their_turn() -> Result<()> {
    raise_open_files_limit()?;
    let daemon = Daemon::start(profile::primary(), |config| config.overlay.per_peer_rps = 10)?;
    let sidecar = Sidecar::at(&daemon.socket(), &daemon.folder().join("sidecar"))?;
    let token = format!("Bearer {}", str::from_utf8(&daemon.local_token()?)?);
    let mut requests = (0..=600).map(|_| RawRequest::connect(&sidecar)).collect::<Result<Vec<_>>>()?;
    // The requests arrive at the same moment, however slowly this test writes them.
    sidecar.process.signal(Signal::STOP);
    for (number, request) in requests.iter_mut().enumerate() {
        let key = if number % 2 == 0 { String::new() } else { format!("idempotency-key: {number}\r\n") };
        request.begin(if number < 600 { "cache" } else { "revoked" }, &token, &key)?;
        request.send_body()?;
    }
    sidecar.process.signal(Signal::CONT);
    let (status, answer) = requests.pop().context("no request")?.answer()?;
    ensure!(status == 200, "{answer}");
    let mut waits = Vec::new();
    // The first ones wait for the quota. The test doesn't.
    for request in requests.split_off(200) {
        let (status, answer) = request.answer()?;
        ensure!(
            status == 200 || (status == 429 && answer.contains("spec.limits.perPeerRequestsPerSecond")),
            "{answer}"
        );
        waits.extend(answer.lines().find_map(|line| line.strip_prefix("retry-after: ")?.parse::<u32>().ok()));
    }
    // At 10 a second, they can't all return at once.
    ensure!(waits.len() > 200 && waits.iter().any(|seconds| *seconds > 20), "{waits:?}");
    Ok(())
}

#[test]
fn the_log_names_the_cap_that_slows_a_loop_of_writes_once() -> Result<()> {
    const WARNING: &str = "holds requests back";
    let daemon = Daemon::start(profile::primary(), |config| config.overlay.per_peer_rps = 3)?;
    let token = format!("Bearer {}", str::from_utf8(&daemon.local_token()?)?);
    for (method, path) in [("POST", "/topics/news"), ("PUT", "/values/flag"), ("PUT", "/objects")] {
        let sidecar = Sidecar::at(&daemon.socket(), &daemon.folder().join(path.replace('/', "-")))?;
        let write = || {
            let response = sidecar.send(method, path, "on", &[("authorization", &token)])?;
            ensure!(response.status().is_success(), "{response:?}");
            Ok(())
        };
        wait::until_true(&format!("a warning for {path}"), || {
            (0..3).try_for_each(|_| write())?;
            Ok(sidecar.process.log().contains(WARNING))
        })?;
        (0..4).try_for_each(|_| write())?;
        let log = sidecar.process.log();
        let warnings: Vec<&str> = log.lines().filter(|line| line.contains(WARNING)).collect();
        ensure!(matches!(warnings[..], [only] if only.contains("spec.limits.perPeerRequestsPerSecond")), "{log}");
    }
    Ok(())
}

#[test]
fn the_log_names_the_history_that_slows_a_loop_of_large_messages() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |config| config.gossip.store_bytes = 1 << 20)?;
    let token = format!("Bearer {}", str::from_utf8(&daemon.local_token()?)?);
    let sidecar = Sidecar::at(&daemon.socket(), &daemon.folder().join("sidecar"))?;
    let message = "x".repeat(600_000);
    wait::until_true("a warning", || {
        let response = sidecar.send("POST", "/topics/news", &message, &[("authorization", &token)])?;
        ensure!(response.status() == 200, "{response:?}");
        let is_warning = |line: &str| line.contains("holds requests back") && line.contains("gossip.store_bytes");
        Ok(sidecar.process.log().lines().any(is_warning))
    })
}

/// The mesh is away, and other requests have all the room for messages.
#[test]
fn a_repeated_request_needs_no_room() -> Result<()> {
    raise_open_files_limit()?;
    let mut target = Target::start(profile::primary())?;
    let token = target.token()?;
    let repeat = |sidecar: &Sidecar| {
        let headers = [("authorization", token.as_str()), ("idempotency-key", "a")];
        anyhow::Ok(sidecar.send("POST", "/topics/news", "hello", &headers)?.status())
    };
    ensure!(repeat(&target.sidecar)? == 200);
    target.mesh.operator.stop()?;
    let _waiting = (0..256).map(|_| RawRequest::begun(&target.sidecar, &token)).collect::<Result<Vec<_>>>()?;
    ensure!(repeat(&target.sidecar)? == 200);
    Ok(())
}

#[test]
fn a_sidecar_without_room_for_a_key_forgets_none() -> Result<()> {
    let mut target = Target::start(profile::primary())?;
    let log = target.mesh.folder().join("small-sidecar");
    target.sidecar = Sidecar::with_variables(&target.daemon.socket, &log, &[("OVERLAY_MAX_IDEMPOTENCY_KEYS", "2")])?;
    let subscriber = target.mesh.subscribe(&target.daemon, "news", 3)?;
    for (key, status) in [("a", 200), ("b", 200), ("c", 429), ("a", 200)] {
        let mut answer = target.publish("news", key, &[("idempotency-key", key)])?;
        let text = answer.body_mut().read_to_string()?;
        ensure!(answer.status() == status && text.contains("--max-idempotency-keys") == (status == 429), "{text}");
    }
    target.publish("news", "end", &[])?;
    ensure!(subscriber.finish()? == b"a\nb\nend\n");
    Ok(())
}

#[test]
fn what_version_0_1_accepted_is_accepted_with_a_warning() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let event = |id| {
        [("idempotency-key", "a"), ("ce-specversion", "1.0"), ("ce-source", "/a"), ("ce-type", "a"), ("ce-id", id)]
    };
    let long = "x".repeat(1_024);
    for (headers, warning) in [
        (&[("ce-type", "order")][..], "specversion"),
        (&[("content-type", "application/cloudevents-batch+json")], "overlay.pack+json"),
        (&[("content-disposition", &long)], "content-disposition"),
        (&[("content-digest", &format!("sha-256=:{}:", "A".repeat(43)))], "doesn't match"),
        (&event("1"), "null"),
        (&event("2"), "other ce- headers"),
    ] {
        let answer: Value = target.publish("news", "[]", headers)?.body_mut().read_json()?;
        ensure!(answer["id"].is_string() && answer["warnings"].to_string().contains(warning), "{answer}");
    }
    target.subscribe("topic=news&topic=caf%e9", &[]).map(drop)
}

/// The headers fit until the daemon adds the name.
#[test]
fn a_trace_state_makes_room_for_the_name_of_an_application() -> Result<()> {
    let spec = r#"replicas: 1, sidecar: {applications: [{serviceAccount: cart, publish: ["*"]}]}"#;
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), spec))?;
    let sidecar = &mesh.event("ready")?["sidecars"][0];
    let (url, file) = sidecar["url"].as_str().zip(sidecar["token_file"].as_str()).context("no sidecar")?;
    let state = format!("a={0},b={0},c={0},d={0}", "x".repeat(248));
    let request = agent().post(format!("{url}/topics/news")).header("tracestate", state);
    let request = request.header("authorization", format!("Bearer {}", fs::read_to_string(file)?.trim()));
    let answer: Value = request.send("hello")?.body_mut().read_json()?;
    ensure!(answer["warnings"].to_string().contains("tracestate"), "{answer}");
    Ok(())
}

#[test]
fn an_administrator_chooses_how_text_in_an_octet_stream_arrives() -> Result<()> {
    let mut target = Target::start(profile::primary())?;
    for (form, member, data) in
        [("text", "data", "hello"), ("base64", "data_base64", "aGVsbG8="), ("", "data_base64", "aGVsbG8=")]
    {
        let log = target.mesh.folder().join(format!("sidecar-{form}"));
        target.sidecar = Sidecar::with_variables(&target.daemon.socket, &log, &[("OVERLAY_OCTET_STREAM", form)])?;
        let mut lines = target.subscribe("topic=news", &[("accept", "application/x-ndjson")])?;
        target.publish("news", "hello", &[("content-type", "application/octet-stream")])?;
        let event: Value = lines.next().context("no event")??.parse()?;
        ensure!(event[member] == data && event["datacontenttype"] == "application/octet-stream", "{form}: {event}");
    }
    Ok(())
}

#[test]
fn a_403_names_the_application() -> Result<()> {
    let spec = "replicas: 1, sidecar: {applications: [{serviceAccount: cart, publish: [news]}]}";
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), spec))?;
    let sidecar = &mesh.event("ready")?["sidecars"][0];
    let (url, file) = sidecar["url"].as_str().zip(sidecar["token_file"].as_str()).context("no sidecar")?;
    let request = agent().post(format!("{url}/topics/prices"));
    let request = request.header("authorization", format!("Bearer {}", fs::read_to_string(file)?.trim()));
    let answer: Value = request.send("hello")?.body_mut().read_json()?;
    let detail = answer["detail"].as_str().unwrap_or_default();
    ensure!(detail.contains("Topic: prices. Application: ") && detail.ends_with("cart"), "{answer}");
    Ok(())
}
