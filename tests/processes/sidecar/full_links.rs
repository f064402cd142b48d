//! Real daemons and sidecars at the gossip cap.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use overlay_tests::{http, status};

use super::*;
use crate::limits::tap::Tap;

/// A message takes five frames, so the cap passes four a second. No message expires, however long the test takes.
const SPEC: &str = r#"replicas: 3, gossip: {burstFrames: 20, dedupe: {window: 1h}},
  sidecar: {applications: [{serviceAccount: cart, publish: ["*"]}]}"#;
const SIZE: usize = 256 << 10;
/// The messages that are posted at once.
const BURST: usize = 28;

/// Posts a burst on two topics. Returns the ids of the accepted messages.
fn post_burst(target: &Target) -> Result<Vec<String>> {
    let post = |number: usize| -> Result<Option<String>> {
        let mut response = target.publish(&format!("bulk.{}", number % 2), &"x".repeat(SIZE), &[])?;
        let answer: Value = response.body_mut().read_json()?;
        // On a slow machine, a message may run out of time.
        ensure!(matches!(response.status().as_u16(), 200 | 429 | 503 | 504), "{answer}");
        Ok(answer["id"].as_str().map(str::to_owned))
    };
    thread::scope(|scope| {
        let posts: Vec<_> = (0..BURST).map(|number| scope.spawn(move || post(number))).collect();
        let mut accepted = Vec::new();
        for post in posts {
            accepted.extend(post.join().ok().context("a thread has panicked")??);
        }
        Ok(accepted)
    })
}

/// Posts five bytes as the application `cart`.
fn post_quietly(mesh: &Mesh) -> Result<String> {
    let sidecar = &mesh.event("ready")?["sidecars"][0];
    let (url, file) = sidecar["url"].as_str().zip(sidecar["token_file"].as_str()).context("no sidecar")?;
    let token = format!("Bearer {}", fs::read_to_string(file)?.trim());
    let request = agent().post(format!("{url}/topics/quiet")).header("authorization", token);
    let answer: Value = request.send("hello")?.body_mut().read_json()?;
    Ok(answer["id"].as_str().with_context(|| answer.to_string())?.to_owned())
}

/// Subscribes to all topics, and reads the events as they come. A subscriber that read only at the end could fall behind
/// the history, and would rightly get a gap.
fn subscribe(sidecar: &Sidecar, token: &str) -> Result<Receiver<String>> {
    const MAX_LINES: usize = 4_096;
    let headers = [("authorization", token), ("accept", "application/x-ndjson")];
    let response = sidecar.send("GET", "/messages?topic=*", "", &headers)?;
    ensure!(response.status() == 200, "{response:?}");
    let mut lines = BufReader::new(response.into_body().into_reader()).lines().map_while(Result::ok);
    let (sender, receiver) = sync_channel(MAX_LINES);
    // The thread ends with the sidecar.
    thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
    Ok(receiver)
}

fn receive_each_once(lines: &Receiver<String>, accepted: &BTreeSet<String>) -> Result<()> {
    let mut received = BTreeSet::new();
    while !accepted.is_subset(&received) {
        let line = lines.recv().context("the subscription has ended")?;
        if line.is_empty() {
            continue;
        }
        let event: Value = line.parse()?;
        ensure!(event["data"]["missed"].is_null(), "a gap: {event}");
        if event["overlaytopic"].is_string() {
            let id = event["id"].as_str().context("no id")?;
            ensure!(received.insert(id.to_owned()), "{id} came twice");
        }
    }
    Ok(())
}

/// P-2.
#[test]
fn at_the_cap_refusals_are_counted_and_every_accepted_message_arrives() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), SPEC))?;
    let daemons = mesh.whole()?;
    let socket = mesh.folder().join("tap");
    let tap = Tap::start(&socket, &daemons[0].socket)?;
    let sidecar = Sidecar::at(&socket, &mesh.folder().join("flooder"))?;
    let target = Target { sidecar, mesh, daemon: daemons[0].clone() };
    let mut subscribers = Vec::new();
    for daemon in &daemons[1..] {
        let sidecar = Sidecar::start(&target.mesh, daemon, &format!("reader-{}", daemon.name))?;
        subscribers.push((subscribe(&sidecar, &target.token()?)?, sidecar));
    }
    let metric = |name, label| http::sample(&target.daemon.metrics()?, name, label);
    let throttled =
        || http::metric_sum(&target.daemon.metrics()?, "overlay_gossip_throttled_total").context("no metric");

    // One burst is enough, unless the machine is slower than the cap.
    let mut accepted = BTreeSet::new();
    let mut offered_bytes = 0;
    wait::until_true("a refusal at the cap, and a probe after it", || {
        accepted.extend(post_burst(&target)?);
        offered_bytes += (BURST * SIZE) as u64;
        let has_asked = tap.frames_with(206) > 0;
        Ok(has_asked && throttled()? > 0.0 && metric("overlay_gossip_cap_utilization_ratio", "")? > 0.0)
    })?;
    let accepted_bytes = (accepted.len() * SIZE) as f64;
    ensure!(accepted_bytes > 0.0);
    wait::until_true("the time of throttling", || Ok(metric("overlay_gossip_throttled_time_ratio", "")? > 0.0))?;

    // A message is uploaded at most twice, and one chunk more for a refused probe.
    let uploaded_bytes = tap.uploaded_bytes();
    ensure!(uploaded_bytes < offered_bytes * 5 / 2, "{uploaded_bytes} bytes were uploaded for {offered_bytes}");

    wait::until_true("each refusal and each message to be counted", || {
        let refusals = f64::from(tap.frames_with(429));
        let published = metric("overlay_application_published_bytes_total", "(unnamed)")?;
        let is_counted = metric("overlay_rejected_total", "quota")? == refusals && throttled()? == refusals;
        Ok(is_counted && published >= accepted_bytes)
    })?;

    accepted.insert(post_quietly(&target.mesh)?);
    let mut sessions = Vec::new();
    for daemon in &daemons {
        sessions
            .extend(serde_json::from_value::<Vec<Value>>(status::report(&daemon.socket, None)?["sessions"].take())?);
    }
    let quiet = sessions.iter().find(|session| session["published"] == json!({"bytes": 5, "messages": 1}));
    let quiet = quiet.with_context(|| format!("{sessions:?}"))?;
    let address: SocketAddr = quiet["address"].as_str().context("no address")?.parse()?;
    ensure!(quiet["application"] == "cart" && address.ip().is_loopback(), "{quiet}");

    for (events, _sidecar) in subscribers {
        receive_each_once(&events, &accepted)?;
    }
    Ok(())
}
