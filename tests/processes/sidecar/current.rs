//! Whether subscriptions are current: in events, in a header, at `/readyz`, in the gauge and in the log.

use overlay_tests::{http, status};
use rustix::process::{Signal, kill_process};

use super::*;

/// The data of the next `position` event.
fn next_state(lines: &mut impl Iterator<Item = Result<String>>) -> Result<Value> {
    loop {
        let event: Value = lines.next().context("the response has ended")??.parse()?;
        if event["type"] == "io.rustyonions.overlay.position" {
            return Ok(event["data"].clone());
        }
    }
}

fn wait_for(lines: &mut impl Iterator<Item = Result<String>>, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    std::iter::repeat_with(|| next_state(lines))
        .find(|state| state.as_ref().map_or(true, &is_wanted))
        .context("no state")?
}

#[test]
fn a_subscription_says_when_its_daemon_is_silent_and_when_it_is_back() -> Result<()> {
    let daemon = overlay_tests::daemon::Daemon::start(profile::primary(), |_| {})?;
    let sidecar = Sidecar::at(&daemon.socket(), &daemon.folder().join("sidecar"))?;
    let token = format!("Bearer {}", str::from_utf8(&daemon.local_token()?)?);
    let subscribe = || {
        let headers = [("authorization", token.as_str()), ("accept", "application/x-ndjson")];
        sidecar.send("GET", "/messages?topic=news&positions=true", "", &headers)
    };
    let readyz = || anyhow::Ok(sidecar.send("GET", "/readyz", "", &[])?.status());
    let log = sidecar.process.log();
    let metrics = log.lines().find_map(|line| line.strip_prefix("metrics on http://")?.strip_suffix("/metrics"));
    let metrics: SocketAddr = metrics.context("no address in the log")?.parse()?;
    let not_current = || anyhow::Ok(http::get(metrics, "/metrics")?.body);
    ensure!(readyz()? == 200);

    let mut lines = BufReader::new(subscribe()?.into_body().into_reader()).lines().map(|line| Ok(line?));
    wait_for(&mut lines, |state| *state == json!({"current": true}))?;
    let second = subscribe()?;
    ensure!(second.headers()["overlay-current"] == "true", "{second:?}");
    ensure!(second.headers()["overlay-position"].to_str()?.starts_with("v2."), "{second:?}");
    ensure!(readyz()? == 200);

    daemon.process.signal(Signal::STOP);
    let state = wait_for(&mut lines, |state| state["current"] == false);
    let during = (readyz(), subscribe(), not_current());
    daemon.process.signal(Signal::CONT);
    let state = state?;
    ensure!(state["reason"] == "disconnected" && state["since"].is_string() && state["detail"].is_string(), "{state}");
    ensure!(during.0? == 503 && during.1?.headers()["overlay-current"] == "false");
    let gauge = http::metric_sum(&during.2?, "overlay_sidecar_subscriptions_not_current");
    ensure!(gauge >= Some(1.0), "{gauge:?}");

    wait_for(&mut lines, |state| state["current"] == true)?;
    wait::until_true("/readyz to succeed", || Ok(readyz()? == 200))?;
    wait::until_true("the log to say so", || Ok(sidecar.process.log().contains("are current again")))?;
    let log = sidecar.process.log();
    ensure!(log.contains("subscriptions are not current since"), "{log}");
    Ok(())
}

/// The publisher and the subscription each choose a daemon of their own, so the test silences those in turn. Meanwhile,
/// a message can only pass through the others.
#[test]
fn publishers_and_subscriptions_leave_a_silent_daemon() -> Result<()> {
    let spec = r#"replicas: 3, readiness: {minPeers: 2}, sidecar: {publish: ["*"], subscribe: ["*"]}"#;
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), spec))?;
    let daemons = mesh.whole()?;
    let ready = mesh.event("ready")?;
    let [url, token] = ["url", "token_file"].map(|key| ready["sidecars"][0][key].as_str().context("no sidecar"));
    let url = url?;
    let token = format!("Bearer {}", fs::read_to_string(token?)?.trim());
    let request = agent().get(format!("{url}/messages?topic=news&positions=true"));
    let response = request.header("authorization", &token).header("accept", "application/x-ndjson").call()?;
    let mut lines = BufReader::new(response.into_body().into_reader()).lines().map(|line| Ok(line?));
    wait_for(&mut lines, |state| state["current"] == true)?;
    let deliver = |message: &str, lines: &mut dyn Iterator<Item = Result<String>>| {
        let answer = agent().post(format!("{url}/topics/news")).header("authorization", &token).send(message)?;
        ensure!(answer.status() == 200, "{answer:?}");
        loop {
            let line = lines.next().context("the response has ended")??;
            if !line.contains("overlay.position") {
                ensure!(line.parse::<Value>()?["data"] == message, "{line}");
                return Ok(());
            }
        }
    };
    deliver("before", &mut lines)?;

    let mut used = Vec::new();
    for daemon in &daemons {
        let report = status::report(&daemon.socket, None)?;
        let mut sessions = report["sessions"].as_array().into_iter().flatten();
        if sessions.any(|session| session["kind"] == "client" && session["streams"] != 0) {
            used.push(daemon);
        }
    }
    ensure!(!used.is_empty(), "no daemon has a session of the sidecar");
    for daemon in used {
        // The other two must be able to confirm each other.
        mesh.whole()?;
        let process = mesh.process_of(daemon)?;
        kill_process(process, Signal::STOP)?;
        let delivered = deliver(&format!("without {}", daemon.name), &mut lines);
        let result = delivered.and_then(|()| wait_for(&mut lines, |state| state["current"] == true));
        kill_process(process, Signal::CONT)?;
        result?;
    }
    Ok(())
}
