//! Values over HTTP and on the command line, in a mesh of three daemons.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::sanitizer::clear_environment;
use overlay_tests::{http, profile, programs, wait};
use rustix::process::Signal;
use serde_json::{Value, json};
use ureq::Body;
use ureq::http::{Request, Response};

use super::{agent, validate};

mod backup;
mod commands;
mod json;
mod refusals;
mod replace;
mod text;

const RIGHTS: &str =
    r#"values: {read: ["flags/*", "revoked/*", "models/*"], write: ["flags/*", "revoked/*", "models/*"]}"#;

fn manifest(values: &str) -> String {
    let spec = format!(
        r#"replicas: 3, values: {{sources: ["revoked/*"], {values}}}, sidecar: {{publish: [news], subscribe: [other], {RIGHTS}}}"#
    );
    one_mesh("mesh", profile::primary(), &spec)
}

/// A mesh, and the two variables of an application.
struct Application {
    mesh: Mesh,
    daemons: Vec<Daemon>,
    url: String,
    token_file: PathBuf,
}

impl Application {
    fn start(values: &str) -> Result<Self> {
        Self::of(&manifest(values))
    }

    fn of(manifest: &str) -> Result<Self> {
        let mesh = Mesh::start(manifest)?;
        let daemons = mesh.ready()?;
        let ready = mesh.event("ready")?;
        let [url, token_file] =
            ["url", "token_file"].map(|name| ready["sidecars"][0][name].as_str().context("no sidecar"));
        Ok(Self { url: url?.to_owned(), token_file: token_file?.into(), mesh, daemons })
    }

    fn send(&self, method: &str, path: &str, body: &[u8], headers: &[(&str, &str)]) -> Result<Response<Body>> {
        let token = format!("Bearer {}", std::fs::read_to_string(&self.token_file)?.trim());
        let request =
            Request::builder().method(method).uri(format!("{}{path}", self.url)).header("authorization", token);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        Ok(if matches!(method, "PUT" | "POST") {
            agent().run(request.body(body)?)?
        } else {
            agent().run(request.body(())?)?
        })
    }

    /// The status and the body of an answer.
    fn answer(&self, method: &str, path: &str, body: &str) -> Result<(u16, String)> {
        let mut response = self.send(method, path, body.as_bytes(), &[])?;
        Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
    }

    fn expect(&self, method: &str, path: &str, body: &str, (status, text): (u16, &str)) -> Result<()> {
        let answer = self.answer(method, path, body)?;
        ensure!(answer.0 == status && answer.1.contains(text), "{method} {path}: {answer:?}");
        Ok(())
    }

    fn watch(&self, query: &str) -> Result<impl FnMut() -> Result<Value> + use<>> {
        let response = self.send("GET", &format!("/values?{query}"), b"", &[("accept", "application/x-ndjson")])?;
        let mut lines = BufReader::new(response.into_body().into_reader()).lines();
        Ok(move || Ok(serde_json::from_str(&lines.next().context("the watch has ended")??)?))
    }

    /// Runs a client command where it finds no daemon's socket, as in an application's pod.
    fn command(&self, arguments: &str) -> Result<Output> {
        Ok(self.prepare(arguments)?.output()?)
    }

    fn prepare(&self, arguments: &str) -> Result<Command> {
        let mut command = programs::daemon()?;
        command.args(arguments.split(' ')).current_dir(self.mesh.folder()).stdin(Stdio::null());
        clear_environment(&mut command).env("OVERLAY_URL", &self.url).env("OVERLAY_TOKEN_FILE", &self.token_file);
        Ok(command)
    }
}

fn header<'a>(response: &'a Response<Body>, name: &str) -> &'a str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[test]
fn every_answer_about_values_is_as_documented() -> Result<()> {
    let app = Application::start("maxKeys: 6, maxLifetime: 720h")?;
    let document: Value = app.send("GET", "/openapi.json", b"", &[])?.body_mut().read_json()?;
    let one = "/values/{key}";
    let many = "/values";
    for (operation, method, path, body, status, schema) in [
        (one, "PUT", "/values/flags/a", "on", 200, "Value"),
        (one, "PUT", "/values/flags/%C3%A4%20b?ttl=1h", "", 200, "Value"),
        (one, "PUT", "/values/flags/a?ttl=31d", "on", 400, "Problem"),
        (one, "PUT", "/values/flags/a?tll=1h", "on", 400, "Problem"),
        (one, "PUT", "/values/flags/*", "on", 400, "Problem"),
        (one, "PUT", "/values/other", "on", 403, "Problem"),
        (one, "PUT", &format!("/values/models/a?object=b3:{}", "0".repeat(64)), "", 404, "Problem"),
        (one, "GET", "/values/other", "", 403, "Problem"),
        (one, "GET", "/values/flags/none", "", 404, "Problem"),
        (one, "GET", "/values/revoked/1", "", 503, "Problem"),
        (many, "GET", "/values?key=revoked/*", "", 503, "Problem"),
        (many, "POST", "/values", "[1]", 400, "Problem"),
        (many, "POST", "/values", r#"{"flags/b": 1, "other": 1}"#, 403, "Problem"),
        (many, "POST", "/values?complete=flags/*", "{}", 400, "Problem"),
        (many, "POST", "/values?complete=revoked/*", r#"{"flags/b": 1}"#, 400, "Problem"),
        (many, "POST", "/values?complete=revoked/*", "\u{feff}{\r\n\t\"revoked/1\": {\"a\":\r\n1}}", 200, "Filled"),
        (one, "GET", "/values/revoked/2", "", 404, "Problem"),
        (many, "GET", "/values?key=revoked/*&key=flags/*", "", 200, "ValueList"),
        (many, "GET", "/values?key=*", "", 403, "Problem"),
        (many, "GET", "/values?key=*&watch", "", 403, "Problem"),
        (many, "GET", "/values?key=flags/*&until=unknown", "", 400, "Problem"),
        (many, "GET", "/values", "", 400, "Problem"),
        ("/versions", "POST", "/versions?prefix=flags/*", "", 200, "Version"),
        ("/versions", "POST", "/versions?prefix=flags/", "", 400, "Problem"),
        ("/versions", "POST", "/versions?prefix=other/*", "", 403, "Problem"),
        (many, "PUT", "/values?prefix=flags/*", "{}", 400, "Problem"),
        (many, "DELETE", "/values?prefix=other/*", "", 403, "Problem"),
        (many, "POST", "/values", r#"{"flags/c": 1, "flags/d": 1, "flags/e": 1}"#, 429, "Problem"),
    ] {
        let (code, text) = app.answer(method, path, body)?;
        let documented = &document["paths"][operation][method.to_lowercase()]["responses"][status.to_string()];
        ensure!(code == status && documented.is_object(), "{method} {path}: {code} {text}");
        validate(&document, schema, &serde_json::from_str(&text)?)?;
    }
    ensure!(
        app.send("PUT", "/values/flags/a", b"", &[("if-match", "\"a\"")])?.status() == 400,
        "a condition was ignored"
    );

    // The fill that did not fit has left its room free.
    app.expect("POST", "/values", r#"{"flags/c": 1, "flags/d": 1}"#, (200, ""))?;
    app.expect("PUT", "/values/flags/e", "1", (429, "raise values.maxKeys"))?;
    app.mesh.edit(&manifest("maxKeys: 7, maxLifetime: 720h"))?;
    app.mesh.event("changed")?;
    assert_eq!(app.answer("PUT", "/values/flags/e", "1")?.0, 200);
    let mut next = app.watch("key=flags/a&key=revoked/*&watch")?;
    for data in [json!("on"), json!({"a": 1}), Value::Null] {
        let event = next()?;
        validate(&document, "ValueEvent", &event)?;
        ensure!(event["data"] == data, "{event}");
    }
    Ok(())
}

#[test]
fn a_watcher_gets_the_present_state_and_then_each_change_once_through_restarts() -> Result<()> {
    let app = Application::start("")?;
    ["1", "2"].into_iter().try_for_each(|content| app.expect("PUT", "/values/flags/a", content, (200, "")))?;
    let mut watch = app.watch("key=flags/*&watch")?;
    let mut expect = |expected: Value| loop {
        let event = watch()?;
        // A daemon that has just started is not current for a moment.
        if event.get("key").is_some() || event["type"] == expected["type"] {
            let members = expected.as_object().context("no object")?;
            ensure!(members.iter().all(|(name, value)| event[name] == *value), "{event} came instead of {expected}");
            return Ok(());
        }
    };
    expect(json!({"type": "set", "key": "flags/a", "data": "2"}))?;
    expect(json!({"type": "synced", "current": true, "complete": true}))?;
    for (number, daemon) in app.daemons.iter().enumerate() {
        app.mesh.restart_daemon(daemon, Signal::KILL)?;
        app.expect("PUT", "/values/flags/b", &number.to_string(), (200, ""))?;
        expect(json!({"key": "flags/b", "data": number.to_string()}))?;
    }
    app.expect("DELETE", "/values/flags/a", "", (204, ""))?;
    expect(json!({"type": "delete", "key": "flags/a"}))?;
    app.send("PUT", "/values/flags/c", &[0xff], &[])?;
    expect(json!({"type": "set", "data_base64": "/w=="}))?;
    app.send("PUT", "/values/flags/c?ttl=1s", &[0xff], &[])?;
    wait::until_true("it to expire", || Ok(app.send("GET", "/values/flags/c", b"", &[])?.status() == 404))?;
    // So brief a value may expire before the watcher gets it.
    wait::until_true("the event", || watch().map(|event| event["type"] == "expire" && event["key"] == "flags/c"))
}

#[test]
fn plain_clients_get_tags_and_wait_for_changes() -> Result<()> {
    let app = Application::start("")?;
    let put = |content: &str, key| {
        app.send(
            "PUT",
            "/values/flags/a",
            content.as_bytes(),
            &[("content-type", "a/b; x=1"), ("idempotency-key", key)],
        )
    };
    let tag = header(&put("old", "1")?, "etag").to_owned();
    let head = app.send("HEAD", "/values/flags/a", b"", &[])?;
    ensure!(
        ["etag", "content-type", "content-length", "overlay-current"].map(|it| header(&head, it))
            == [&tag, "a/b; x=1", "3", "true"]
    );
    ensure!(header(&put("old", "2")?, "etag") == tag, "the tag depends on more than the content");
    let poll = |wait| app.send("GET", "/values/flags/a", b"", &[("if-none-match", &tag), ("prefer", wait)]);
    // A request that waits is still open when a shorter one beside it has ended.
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| poll("modes=snapshot,delta;wait=600"));
        ensure!(poll("wait=1")?.status() == 304 && !waiting.is_finished());
        put("new", "3")?;
        ensure!(waiting.join().ok().context("it panicked")??.body_mut().read_to_string()? == "new");
        Ok(())
    })?;
    std::thread::scope(|scope| {
        // So asks Open Policy Agent for its first bundle.
        let first = |wait| app.send("GET", "/values/flags/first", b"", &[("if-none-match", ""), ("prefer", wait)]);
        let waiting = scope.spawn(move || first("wait=600"));
        ensure!(first("wait=1")?.status() == 404 && !waiting.is_finished());
        app.expect("PUT", "/values/flags/first", "1", (200, ""))?;
        ensure!(waiting.join().ok().context("it panicked")??.status() == 200);
        Ok(())
    })?;
    put("old", "2")?;
    app.expect("GET", "/values/flags/a", "", (200, "new"))
}

#[test]
fn a_sidecar_that_the_daemons_shut_out_stops_reading_its_copy() -> Result<()> {
    let app = Application::start("")?;
    app.expect("PUT", "/values/flags/a", "on", (200, ""))?;
    app.expect("GET", "/values/flags/a", "", (200, "on"))?;
    for daemon in &app.daemons {
        let file = daemon.file("overlay.toml");
        let config = std::fs::read_to_string(&file)?;
        overlay_tests::files::replace(&file, config.replace("/client/mesh.sidecar", "/client/other"))?;
    }
    wait::until_true("reads to stop", || Ok(app.answer("GET", "/values/flags/a", "")?.0 == 503))?;
    app.expect("GET", "/values?key=flags/a", "", (503, ""))
}

#[test]
fn a_large_value_is_an_object_without_any_right_for_objects() -> Result<()> {
    let app = Application::start("")?;
    let models = [1, 2].map(|byte| vec![byte; 3_000_000]);
    let put =
        |path: &str, model: &[u8]| anyhow::Ok(app.send("PUT", path, model, &[])?.body_mut().read_json::<Value>()?);
    let get = |headers| anyhow::Ok(app.send("GET", "/values/models/prod", b"", headers)?.body_mut().read_to_vec()?);
    let first = put("/values/models/prod", &models[0])?["object"].as_str().context("no object")?.to_owned();
    put("/values/models/prod", &models[1])?;
    ensure!(header(&app.send("HEAD", "/values/models/prod", b"", &[])?, "accept-ranges") == "bytes");
    ensure!(get(&[])? == models[1] && get(&[("range", "bytes=-3")])? == [2; 3]);
    app.expect("GET", &format!("/objects/{first}"), "", (403, ""))?;
    app.expect("DELETE", &format!("/objects/{first}"), "", (403, ""))?;
    ensure!(put(&format!("/values/models/prod?object={first}"), b"")?["size"] == 3_000_000);
    ensure!(get(&[])? == models[0] && app.command("value get models/prod")?.stdout == models[0]);
    ensure!(
        put("/values/models/edge", &[0; 65_536])?["object"].is_null()
            && put("/values/models/edge", &[0; 65_537])?["size"] == 65_537
    );

    overlay_tests::objects::lose_content(&app.daemons[0].socket, "models/prod")?;
    wait::until_true("the content to be unknown", || {
        Ok(app.send("GET", "/values/models/prod", b"", &[])?.status() == 503)
    })
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn commands_need_only_the_two_variables_and_tell_absent_from_unknown() -> Result<()> {
    let app = Application::start("")?;
    let file = app.mesh.folder().join("keys.json");
    // Under the sanitizer, 10,000 keys keep a daemon busy beyond its timeouts. 2,000 still take several batches.
    let count = if overlay_tests::sanitizer::is_active() { 2_000 } else { 10_000 };
    let keys: serde_json::Map<_, _> = (0..count).map(|key| (format!("revoked/{key}"), json!(key))).collect();
    std::fs::write(&file, Value::Object(keys).to_string())?;
    for (arguments, code, text) in [
        ("pub news hello", 0, ""),
        ("status", 0, "The sidecar reaches a daemon"),
        ("sub news", 1, "403"),
        ("value set flags/a on --content-type text/plain", 0, ""),
        ("value get flags/a", 0, "on"),
        ("value list flags/*", 0, "text/plain"),
        ("value watch flags/* --until synced", 0, r#""type":"synced""#),
        ("value delete flags/a", 0, ""),
        ("value get flags/a", 3, "has no value"),
        ("value get flags/*", 2, "without control characters and '*'"),
        ("value set other 1", 1, "token inspect"),
        ("value get revoked/none", 1, "unknown until"),
        ("value watch revoked/* --until unknown", 0, r#""complete":false"#),
        (&format!("value fill {} --complete revoked/*", file.display()), 0, ""),
        ("value list revoked/* -o json", 0, &format!(r#""data":{}}}"#, count - 1)),
        ("value get revoked/none", 3, "has no value"),
    ] {
        // On a busy machine, a daemon may take too long for all keys. The command says so, and may be repeated.
        let (status, output) = wait::until(arguments, || {
            let Output { status, stdout, stderr } = app.command(arguments)?;
            let output = String::from_utf8([stdout, stderr].concat())?;
            let timeouts = ["no peer has confirmed the write in time", "the daemon did not answer a write within"];
            let is_unconfirmed = timeouts.iter().any(|timeout| output.contains(timeout));
            Ok(if is_unconfirmed { wait::Poll::Pending(output) } else { wait::Poll::Ready((status, output)) })
        })?;
        ensure!(status.code() == Some(code) && output.contains(text), "{arguments}: {status}: {output:.2000}");
    }
    Ok(())
}
