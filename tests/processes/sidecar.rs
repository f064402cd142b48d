//! `overlay-daemon sidecar`, with an ordinary HTTP client.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::Profile;
use overlay_tests::process::Process;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{on_both_profiles, profile, programs};
use serde_json::{Value, json};
use ureq::http::{Request, Response};
use ureq::{Agent, Body};

use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};

mod balancers;
mod calls;
mod connections;
mod copy;
mod credentials;
mod current;
mod followers;
mod full_links;
mod heartbeats;
mod kept_sessions;
mod large_values;
mod memory;
mod metrics;
mod objects;
mod packs;
mod permissions;
mod proxies;
mod publishing;
mod requests;
mod sleep;
mod starting;
mod stopping;
mod subscriptions;
mod values;

on_both_profiles!(
    every_answer_is_as_documented,
    a_subscriber_resumes_after_its_last_event,
    a_message_is_published_once_for_each_key,
    without_a_daemon_messages_are_answered_with_503,
);

/// A mesh of one daemon, and a sidecar for it.
struct Target {
    sidecar: Sidecar,
    mesh: Mesh,
    daemon: Daemon,
}

impl Target {
    fn start(profile: Profile) -> Result<Self> {
        let mesh = Mesh::start(&one_mesh("one", profile, "replicas: 1"))?;
        let daemon = mesh.ready()?.remove(0);
        let sidecar = Sidecar::start(&mesh, &daemon, "sidecar")?;
        Ok(Self { sidecar, mesh, daemon })
    }

    fn token(&self) -> Result<String> {
        Ok(format!("Bearer {}", String::from_utf8(self.daemon.token()?.to_vec())?))
    }

    fn publish(&self, topic: &str, payload: &str, headers: &[(&str, &str)]) -> Result<Response<Body>> {
        let token = self.token()?;
        self.sidecar.send(
            "POST",
            &format!("/topics/{topic}"),
            payload,
            &[headers, &[("authorization", &token)]].concat(),
        )
    }

    /// Subscribes, and returns the lines of the response.
    fn subscribe(&self, query: &str, headers: &[(&str, &str)]) -> Result<impl Iterator<Item = Result<String>> + use<>> {
        let token = self.token()?;
        let headers = [headers, &[("authorization", &token)]].concat();
        let response = self.sidecar.send("GET", &format!("/messages?{query}"), "", &headers)?;
        ensure!(response.status() == 200, "{response:?}");
        Ok(BufReader::new(response.into_body().into_reader()).lines().map(|line| Ok(line?)))
    }
}

pub(crate) struct Sidecar {
    pub(crate) process: Process,
    pub(crate) address: SocketAddr,
    agent: Agent,
}

impl Sidecar {
    fn start(mesh: &Mesh, daemon: &Daemon, name: &str) -> Result<Self> {
        Self::at(&daemon.socket, &mesh.folder().join(name))
    }

    pub(crate) fn at(socket: &Path, log: &Path) -> Result<Self> {
        Self::with_variables(socket, log, &[])
    }

    fn with_variables(socket: &Path, log: &Path, variables: &[(&str, &str)]) -> Result<Self> {
        let program = programs::built("overlay-daemon")?;
        let process = Process::start("overlay-daemon sidecar", &program, log, |command| {
            command.args(["sidecar", "--listen", "127.0.0.1:0", "--socket"]).arg(socket);
            command.env("OVERLAY_METRICS_LISTEN", "127.0.0.1:0").envs(variables.iter().copied());
        })?;
        Self::of(process)
    }

    /// Waits until a sidecar listens.
    pub(crate) fn of(mut process: Process) -> Result<Self> {
        let address = wait::until("the sidecar to listen", || {
            process.check()?;
            let log = process.log();
            let address = log.lines().find_map(|line| line.strip_prefix("listening on http://"));
            Ok(address.map_or_else(|| Poll::Pending(log.clone()), |address| Poll::Ready(address.parse())))
        })??;
        Ok(Self { process, address, agent: agent() })
    }

    fn metrics_address(&self) -> Result<SocketAddr> {
        let log = self.process.log();
        let address = log.lines().find_map(|line| line.strip_prefix("metrics on http://")?.strip_suffix("/metrics"));
        Ok(address.context("no address in the log")?.parse()?)
    }

    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        body: &str,
        headers: &[(&str, &str)],
    ) -> Result<Response<Body>> {
        let mut request = Request::builder().method(method).uri(format!("http://{}{path}", self.address));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        Ok(if matches!(method, "GET" | "HEAD" | "DELETE") {
            self.agent.run(request.body(())?)?
        } else {
            self.agent.run(request.body(body)?)?
        })
    }
}

/// A connection on which a test writes a request itself.
struct RawRequest(TcpStream);

impl RawRequest {
    /// A request that has room, and whose body the sidecar waits for.
    fn begun(sidecar: &Sidecar, token: &str) -> Result<Self> {
        let mut request = Self::connect(sidecar)?;
        request.begin("news", token, "expect: 100-continue\r\n")?;
        let mut interim = [0; 25];
        request.0.read_exact(&mut interim)?;
        ensure!(interim.starts_with(b"HTTP/1.1 100 "));
        Ok(request)
    }

    fn connect(sidecar: &Sidecar) -> Result<Self> {
        let stream = TcpStream::connect(sidecar.address)?;
        stream.set_read_timeout(Some(wait::DEADLINE))?;
        Ok(Self(stream))
    }

    /// Sends the head of a request to publish one byte. Each of `headers` ends with a line break.
    fn begin(&mut self, topic: &str, token: &str, headers: &str) -> Result<()> {
        let fixed = "host: a\r\nconnection: close\r\ncontent-length: 1";
        let head = format!("POST /topics/{topic} HTTP/1.1\r\nauthorization: {token}\r\n{headers}{fixed}\r\n\r\n");
        Ok(self.0.write_all(head.as_bytes())?)
    }

    fn send_body(&mut self) -> Result<()> {
        Ok(self.0.write_all(b"x")?)
    }

    /// The status and the whole text of the answer.
    fn answer(mut self) -> Result<(u16, String)> {
        let mut answer = String::new();
        self.0.read_to_string(&mut answer)?;
        Ok((answer.get(9..12).context("no answer")?.parse()?, answer))
    }
}

/// A client that takes errors for answers, and uses no proxy.
fn agent() -> Agent {
    let config =
        Agent::config_builder().proxy(None).http_status_as_error(false).timeout_global(Some(2 * wait::DEADLINE));
    let config = config.timeout_await_100(Some(wait::DEADLINE));
    config.input_buffer_size(16_384).output_buffer_size(16_384).build().into()
}

/// Checks a JSON answer against a schema of the document.
fn validate(document: &Value, schema: &str, answer: &Value) -> Result<()> {
    let schema = json!({ "$ref": format!("#/components/schemas/{schema}"), "components": document["components"] });
    let validator = jsonschema::validator_for(&schema).map_err(|error| anyhow::anyhow!("{error}"))?;
    validator.validate(answer).map_err(|error| anyhow::anyhow!("{error}: {answer}"))
}

/// Each row of the manual's table, such as "`GET`, `HEAD /values/KEY`", has its operations in the document.
fn has_the_requests_of_the_manual(document: &Value) -> Result<()> {
    let manual = fs::read_to_string(programs::repository().join("overlay-daemon/docs/http.md"))?;
    let table = manual.lines().skip_while(|line| *line != "| Request | Does |").take_while(|line| !line.is_empty());
    let mut methods = Vec::new();
    let mut checked = 0;
    for request in table.filter_map(|row| row.split('|').nth(1)).flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
        let (method, url) = request.split_once(' ').unwrap_or((request, ""));
        methods.push(method.to_lowercase());
        let Some(path) = url.split('?').next().filter(|path| !path.is_empty()) else { continue };
        let path = path.replace("TOPIC", "{topic}").replace("NAME", "{name}").replace("KEY", "{key}");
        for method in methods.drain(..) {
            ensure!(document["paths"][&path][&method].is_object(), "openapi.json lacks {method} {path}");
            checked += 1;
        }
    }
    ensure!(checked >= 22, "only {checked} requests were found in the manual");
    Ok(())
}

/// P-4: no request but those for health and documentation works without a token.
fn every_answer_is_as_documented(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let token = target.token()?;
    let token = ("authorization", token.as_str());
    let document: Value = target.sidecar.send("GET", "/openapi.json", "", &[])?.body_mut().read_json()?;
    // Generators leave out an operation whose body has no schema.
    let bodies = &document["paths"]["/topics/{topic}"]["post"]["requestBody"]["content"];
    ensure!(bodies["application/octet-stream"]["schema"].is_object(), "{bodies}");
    has_the_requests_of_the_manual(&document)?;
    let large = "x".repeat((1 << 20) + 1);
    for (operation, method, path, body, headers, status) in [
        ("/healthz", "GET", "/healthz", "", &[][..], 200),
        ("/readyz", "GET", "/readyz", "", &[], 200),
        ("/session", "GET", "/session", "", &[], 401),
        ("/session", "GET", "/session", "", &[token], 426),
        ("/topics/{topic}", "POST", "/topics/news", "hello", &[token], 200),
        ("/topics/{topic}", "POST", "/topics/a/b%20c", "", &[token], 200),
        ("/topics/{topic}", "POST", "/topics/a*", "hello", &[token], 400),
        ("/topics/{topic}", "POST", "/topics/news", "hello", &[], 401),
        ("/topics/{topic}", "POST", "/topics/news", "hello", &[("authorization", "Bearer a.b.c")], 401),
        ("/topics/{topic}", "POST", "/topics/news", "hello", &[("authorization", "Basic YTpi")], 401),
        ("/topics/{topic}", "POST", "/topics/news", &large, &[token], 413),
        ("/calls", "POST", "/calls", "", &[], 401),
        ("/calls", "POST", "/calls", "GET /values/a\n", &[token], 400),
        ("/calls", "POST", "/calls", &large[..65_537], &[token], 413),
        ("/messages", "GET", "/messages", "", &[token], 400),
        ("/messages", "GET", "/messages?topic=news", "", &[token, ("overlay-packs", "true")], 400),
        ("/messages", "GET", "/messages?topic=news", "", &[], 401),
        ("/messages", "GET", "/messages?topic=news&since=1", "", &[token], 400),
        ("/messages", "GET", "/messages?topic=news", "", &[token, ("last-event-id", "x")], 400),
    ] {
        let mut answer = target.sidecar.send(method, path, body, headers)?;
        let documented = &document["paths"][operation][method.to_lowercase()]["responses"][status.to_string()];
        ensure!(answer.status() == status && documented.is_object(), "{method} {path}: {answer:?}");
        if !matches!(operation, "/healthz" | "/readyz") {
            let schema = if status == 200 { "Accepted" } else { "Problem" };
            validate(&document, schema, &answer.body_mut().read_json()?)?;
        }
    }
    let query = "topic=news&topic=json&since=1m";
    let mut events = target.subscribe(query, &[("accept", "application/x-ndjson")])?;
    target.publish("json", "{\"a\":1}", &[("content-type", "application/json")])?;
    // The daemon has run for less than a minute.
    for data in [json!({"missed": 0}), json!("hello"), json!({"a": 1})] {
        let event: Value = serde_json::from_str(&events.next().context("no event")??)?;
        validate(&document, "CloudEvent", &event)?;
        ensure!(event["data"] == data, "{event}");
    }
    Ok(())
}

#[test]
fn a_wildcard_of_another_system_is_a_topic_with_a_warning() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let token = target.token()?;
    let headers = [("authorization", token.as_str()), ("accept", "application/x-ndjson")];
    let plain = target.sidecar.send("GET", "/messages?topic=news", "", &headers)?;
    ensure!(!plain.headers().contains_key("overlay-warning"), "{plain:?}");
    let response = target.sidecar.send("GET", "/messages?topic=news&topic=room/%23", "", &headers)?;
    ensure!(
        response.headers().get("overlay-warning").context("no warning")?.to_str()?.contains("end a prefix with '*'")
    );
    let mut events = BufReader::new(response.into_body().into_reader()).lines();
    ensure!(target.publish("room/1", "hello", &[])?.status() == 200);
    for (path, topic) in [("room/%23", "room/#"), ("news", "news")] {
        ensure!(target.publish(path, "hello", &[])?.status() == 200);
        let event: Value = serde_json::from_str(&events.next().context("no event")??)?;
        ensure!(event["overlaytopic"] == topic, "{event}");
    }
    Ok(())
}

/// Exactly, since it is the same daemon.
fn a_subscriber_resumes_after_its_last_event(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    // Returns id and data of the next event.
    let next = |lines: &mut dyn Iterator<Item = Result<String>>| -> Result<(String, Value)> {
        let mut id = String::new();
        loop {
            let line = lines.next().context("the response has ended")??;
            if let Some(text) = line.strip_prefix("id: ") {
                text.clone_into(&mut id);
            } else if let Some(text) = line.strip_prefix("data: ") {
                return Ok((id, serde_json::from_str::<Value>(text)?["data"].clone()));
            }
        }
    };
    let mut events = target.subscribe("topic=news", &[])?;
    for message in ["one", "two"] {
        ensure!(target.publish("news", message, &[])?.status() == 200);
    }
    let (first, data) = next(&mut events)?;
    ensure!(data == "one", "{data}");
    drop(events);
    ensure!(target.publish("news", "three", &[])?.status() == 200);
    // The first event has only an id: nothing is missed, even if there was no message yet.
    let mut quiet = target.subscribe("topic=quiet", &[])?;
    let id = quiet.next().context("the response has ended")??;
    let start = id.strip_prefix("id: ").with_context(|| id.clone())?;
    drop(quiet);
    ensure!(target.publish("quiet", "hello", &[])?.status() == 200);
    for (topic, id, expected) in [("news", first.as_str(), &["two", "three"][..]), ("quiet", start, &["hello"])] {
        let mut events = target.subscribe(&format!("topic={topic}"), &[("last-event-id", id)])?;
        for expected in expected {
            let (_, data) = next(&mut events)?;
            ensure!(data == *expected, "{data}");
        }
    }
    Ok(())
}

/// Another sidecar doesn't know the keys. But subscribers can tell a repeated message by its id.
fn a_message_is_published_once_for_each_key(profile: Profile) -> Result<()> {
    let mut target = Target::start(profile)?;
    let subscriber = target.mesh.subscribe(&target.daemon, "news", 2)?;
    let publish = |payload: &str, key: &str| target.publish("news", payload, &[("idempotency-key", key)]);
    let first: Value = publish("one", "a")?.body_mut().read_json()?;
    let again: Value = publish("one", "a")?.body_mut().read_json()?;
    ensure!(first["id"].is_string() && first == again, "{first} {again}");
    ensure!(publish("two", "a")?.status() == 422);
    ensure!(publish("two", "b")?.status() == 200);
    let received = String::from_utf8(subscriber.finish()?)?;
    ensure!(received == "one\ntwo\n", "{received}");

    target.sidecar = Sidecar::start(&target.mesh, &target.daemon, "another-sidecar")?;
    let mut events = target.subscribe("topic=news", &[("accept", "application/x-ndjson")])?;
    let publish = |payload: &str, key: &str| target.publish("news", payload, &[("idempotency-key", key)]);
    let repeated: Value = publish("one", "a")?.body_mut().read_json()?;
    let event: Value = serde_json::from_str(&events.next().context("no event")??)?;
    ensure!(repeated == first && event["id"] == first["id"], "{first} {repeated} {event}");
    Ok(())
}

/// The sidecar goes on, and so does the application.
fn without_a_daemon_messages_are_answered_with_503(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let token = target.token()?;
    let aside = target.daemon.socket.with_file_name("aside");
    fs::rename(&target.daemon.socket, &aside)?;
    let mut answer = target.sidecar.send("POST", "/topics/news", "hello", &[("authorization", &token)])?;
    let problem: Value = answer.body_mut().read_json()?;
    ensure!(answer.status() == 503 && answer.headers().contains_key("retry-after"), "{answer:?}");
    ensure!(problem["detail"].as_str().is_some_and(|detail| detail.contains("cannot connect")), "{problem}");
    ensure!(target.sidecar.send("GET", "/healthz", "", &[])?.status() == 200);
    let mut keyed = target.publish("news", "hello", &[("idempotency-key", "1")])?;
    ensure!(keyed.status() == 504 && keyed.body_mut().read_to_string()?.contains("cannot connect"), "{keyed:?}");
    let has_logged = |text| target.sidecar.process.log().contains(text);
    wait::until_true("the log to say why", || {
        Ok(has_logged("has no session: cannot connect") || target.publish("news", "hello", &[])?.status() != 503)
    })?;
    fs::rename(&aside, &target.daemon.socket)?;
    ensure!(target.publish("news", "hello", &[])?.status() == 200);
    wait::until_true("the log to say that it is over", || Ok(has_logged("has a session again")))
}
