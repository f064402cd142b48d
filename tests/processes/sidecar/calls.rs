//! `POST /calls`: each call gets what it would get alone.

use std::collections::BTreeMap;

use overlay_protocol::grant::Claims;
use overlay_tests::daemon::Daemon;
use overlay_tests::http;
use overlay_tests::trust::Authority;
use tempfile::TempDir;

use super::credentials::{CLIENT, start_client};
use super::*;

/// A sidecar whose token may publish only on `news`.
struct Pod {
    sidecar: Sidecar,
    token: String,
    daemon: Daemon,
    _folder: TempDir,
}

#[derive(Debug)]
struct Answer {
    line: Value,
    body: String,
}

fn call(request: &str, headers: Value, body: &str) -> String {
    let (method, path) = request.split_once(' ').unwrap_or_default();
    format!("{}\n{body}", json!({"method": method, "path": path, "headers": headers, "length": body.len()}))
}

fn read(key: &str) -> String {
    call(&format!("GET /values/{key}"), json!({}), "")
}

fn next_answer(response: &mut impl BufRead) -> Result<Option<Answer>> {
    let Some(line) = response.by_ref().lines().next() else { return Ok(None) };
    let line: Value = serde_json::from_str(&line?)?;
    let mut body = String::new();
    response.take(line["length"].as_u64().context("no length")?).read_to_string(&mut body)?;
    Ok(Some(Answer { line, body }))
}

impl Pod {
    fn start() -> Result<Self> {
        let daemon = Daemon::start(profile::primary(), |_| {})?;
        let folder = tempfile::tempdir()?;
        let key = rcgen::KeyPair::generate()?;
        let certificate = daemon.authority.issue(&overlay_tests::trust::leaf_params(CLIENT)?, &key)?;
        let claims = Claims { publish: vec!["news".parse()?], ..Authority::claims(CLIENT)? };
        let token = String::from_utf8(daemon.authority.token(&claims)?.to_vec())?;
        fs::write(folder.path().join("ca.crt"), daemon.authority.ca_pem())?;
        fs::write(folder.path().join("tls.crt"), certificate.pem())?;
        fs::write(folder.path().join("tls.key"), key.serialize_pem())?;
        fs::write(folder.path().join("token"), &token)?;
        let line = "sidecar --listen 127.0.0.1:0 --metrics-listen 127.0.0.1:0";
        let sidecar = Sidecar::of(start_client(&daemon, folder.path(), "sidecar", line)?)?;
        Ok(Self { sidecar, token: format!("Bearer {token}"), daemon, _folder: folder })
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Result<Response<Body>> {
        self.sidecar.send(method, path, body, &[("authorization", &self.token)])
    }

    fn begin(&self, calls: &[String]) -> Result<impl BufRead + use<>> {
        let response = self.send("POST", "/calls", &calls.concat())?;
        ensure!(response.status() == 200, "{response:?}");
        Ok(BufReader::new(response.into_body().into_reader()))
    }

    /// The answers in the order of their calls.
    fn share(&self, calls: &[String]) -> Result<Vec<Answer>> {
        let mut response = self.begin(calls)?;
        let mut answers = BTreeMap::new();
        while let Some(answer) = next_answer(&mut response)? {
            ensure!(answers.insert(answer.line["call"].as_u64(), answer).is_none(), "a call has two answers");
        }
        ensure!(answers.len() == calls.len(), "{answers:?}");
        Ok(answers.into_values().collect())
    }
}

fn statuses(answers: &[Answer]) -> Vec<u64> {
    answers.iter().filter_map(|answer| answer.line["status"].as_u64()).collect()
}

#[test]
fn each_call_has_its_own_permission_key_and_result() -> Result<()> {
    let pod = Pod::start()?;
    let events = pod.send("GET", "/messages?topic=news", "")?;
    let publish = |key, body| call("POST /topics/news", json!({"Idempotency-Key": key, "overlay-sender": "é"}), body);
    let writes = [
        publish("a", "one"),
        call("POST /topics/forbidden", json!({}), "x"),
        call("PUT /values/k?ttl=1h", json!({"content-type": "text/plain"}), "line\nbreak"),
        call("PUT /values/k?unknown=1", json!({}), ""),
        call("POST /topics/news", json!({"content-type": "application/json", "authorization": "ignored"}), "{"),
    ];
    let answers = pod.share(&writes)?;
    ensure!(statuses(&answers) == [200, 403, 200, 400, 200], "{answers:?}");
    ensure!(answers[4].body.contains("not valid JSON"), "{answers:?}");

    let later = pod.share(&[publish("a", "one"), publish("a", "other"), read("k"), read("absent"), read("/k")])?;
    ensure!(statuses(&later) == [200, 422, 200, 404, 404], "{later:?}");
    ensure!(later[0].body == answers[0].body && later[2].body == "line\nbreak", "{later:?}");
    ensure!(later[3].line["headers"]["overlay-current"] == "true" && later[4].line["warnings"][0].is_string());
    let alone = pod.send("GET", "/values/k", "")?;
    for name in ["content-type", "etag", "overlay-version", "overlay-expires", "overlay-current"] {
        ensure!(later[2].line["headers"][name] == alone.headers()[name].to_str()?, "{name}: {later:?}");
    }

    ensure!(pod.send("POST", "/topics/news", "last")?.status() == 200);
    let lines = BufReader::new(events.into_body().into_reader()).lines().map_while(Result::ok);
    let data = lines.filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
    let events: Vec<_> = data.take(3).collect();
    ensure!(
        events[0]["data"] == "one" && events[0]["overlaysender"] == "é" && events[2]["data"] == "last",
        "{events:?}"
    );
    let metrics = http::get(pod.sidecar.metrics_address()?, "/metrics")?.body;
    ensure!(metrics.contains("{result=\"denied\",route=\"publish\"} 1\n"), "{metrics}");
    Ok(())
}

#[test]
fn a_malformed_call_lets_none_begin() -> Result<()> {
    let pod = Pod::start()?;
    let set = call("PUT /values/k", json!({}), "on");
    let many_headers: serde_json::Map<_, _> = (0..17).map(|number| (format!("h{number}"), json!(""))).collect();
    for (wrong, status) in [
        (call("GET /messages?topic=news", json!({}), ""), 400),
        (call("DELETE /values/k", json!({}), ""), 400),
        (call("GET /values/a b", json!({}), ""), 400),
        (call("GET /values/k", json!({"a": "line\nbreak"}), ""), 400),
        (call("GET /values/k", many_headers.into(), ""), 400),
        (set.replace("\non", "\no"), 400),
        (format!("{}\n", json!({"method": "PUT", "path": "/values/k", "body": "off"})), 400),
        (read("k").trim_end().to_owned(), 400),
        (read("k").repeat(256), 413),
    ] {
        let mut answer = pod.send("POST", "/calls", &format!("{set}{wrong}"))?;
        let text = answer.body_mut().read_to_string()?;
        ensure!(answer.status() == status && (status == 413 || text.contains("call 1 ")), "{wrong:.100}: {text}");
    }
    ensure!(statuses(&pod.share(&vec![read("k"); 256])?) == [404; 256]);
    ensure!(statuses(&pod.share(&[format!("\r\n{set}\n\n")])?) == [200]);
    ensure!(pod.share(&[])?.is_empty());
    Ok(())
}

#[test]
fn values_that_are_too_large_for_a_shared_response_are_read_alone() -> Result<()> {
    let pod = Pod::start()?;
    for (key, bytes) in [("small", 10), ("medium", 60_000), ("large", 100_000)] {
        ensure!(pod.send("PUT", &format!("/values/{key}"), &"x".repeat(bytes))?.status() == 200);
    }
    ensure!(statuses(&pod.share(&[read("large"), read("medium"), read("small")])?) == [421, 200, 200]);
    let calls = [vec![read("medium"); 20], vec![read("small")]].concat();
    let mut got = statuses(&pod.share(&calls)?);
    ensure!(got.pop() == Some(200));
    got.sort_unstable();
    ensure!(got == [vec![200; 17], vec![421; 3]].concat(), "{got:?}");
    Ok(())
}

#[test]
fn a_call_that_waits_for_a_daemon_holds_up_no_other() -> Result<()> {
    let pod = Pod::start()?;
    ensure!(pod.send("PUT", "/values/k", "on")?.status() == 200);
    ensure!(pod.send("GET", "/values?key=k", "")?.status() == 200);
    pod.daemon.process.signal(rustix::process::Signal::STOP);
    let mut response = pod.begin(&[call("POST /topics/news", json!({"idempotency-key": "a"}), "x"), read("k")])?;
    let first = next_answer(&mut response)?.context("no answer")?;
    ensure!(first.line["call"] == 1 && first.body == "on", "{first:?}");
    pod.daemon.process.signal(rustix::process::Signal::CONT);
    let second = next_answer(&mut response)?.context("no second answer")?;
    ensure!(second.line["call"] == 0 && second.line["status"] == 200, "{second:?}");
    ensure!(next_answer(&mut response)?.is_none());
    Ok(())
}
