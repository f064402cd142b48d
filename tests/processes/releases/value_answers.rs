//! Requests about values get the answers and events that they got in the previous release.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use overlay_tests::local_mesh::Mesh;
use overlay_tests::programs::of_previous_release;
use overlay_tests::wait::DEADLINE;
use serde_json::Value;
use ureq::Agent;
use ureq::http::{HeaderMap, Request};

#[derive(serde::Deserialize)]
struct Exchange {
    method: String,
    path: String,
    headers: BTreeMap<String, String>,
    body_base64: String,
    answer: Answer,
}

#[derive(serde::Deserialize)]
struct Answer {
    status: u16,
    headers: BTreeMap<String, String>,
    body: String,
}

/// Headers that depend on the connection, on the wording of the body, or on whether the request had to wait.
const INCIDENTAL_HEADERS: [&str; 5] =
    ["connection", "content-length", "date", "preference-applied", "transfer-encoding"];
/// Headers and members whose text differs each time, or is written for people.
const VARYING_HEADERS: [&str; 3] = ["overlay-expires", "overlay-remembers-since", "overlay-version"];
const VARYING_MEMBERS: [&str; 5] = ["detail", "expires", "remembers_since", "unknown", "version"];

#[test]
fn requests_about_values_get_the_same_answers_and_events() -> Result<()> {
    let file = of_previous_release("values/http.json");
    let mesh = Mesh::start_file(&file.with_file_name("mesh.yaml"))?;
    let sidecar = &mesh.event("ready")?["sidecars"][0];
    let url = sidecar["url"].as_str().context("no url")?;
    let token = fs::read_to_string(sidecar["token_file"].as_str().context("no token file")?)?;
    let config = Agent::config_builder().proxy(None).http_status_as_error(false);
    let agent: Agent = config.timeout_global(Some(DEADLINE)).build().into();

    let exchanges: Vec<Exchange> = serde_json::from_slice(&fs::read(&file)?)?;
    ensure!(exchanges.len() >= 26, "{}", file.display());
    for Exchange { method, path, headers, body_base64, answer } in exchanges {
        let mut request = Request::builder().method(method.as_str()).uri(format!("{url}{path}"));
        request = request.header("authorization", format!("Bearer {}", token.trim()));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let mut response = agent.run(request.body(STANDARD.decode(body_base64)?)?)?;
        let body = response.body_mut().read_to_string()?;
        let place = format!("{method} {path}");
        ensure!(response.status() == answer.status, "{place}: {}, not {}: {body}", response.status(), answer.status);
        ensure_same_headers(&answer.headers, response.headers()).context(place.clone())?;
        ensure_same_lines(&answer.body, &body).context(place)?;
    }
    Ok(())
}

fn ensure_same_headers(before: &BTreeMap<String, String>, today: &HeaderMap) -> Result<()> {
    for (name, value) in before.iter().filter(|(name, _)| !INCIDENTAL_HEADERS.contains(&name.as_str())) {
        let found = today.get(name).with_context(|| format!("the header {name} is missing"))?.to_str()?;
        let is_same = found == value || VARYING_HEADERS.contains(&name.as_str());
        ensure!(is_same, "the header {name} was {value}, and is {found}");
    }
    Ok(())
}

/// Compares two bodies or outputs. A line with JSON, also that of a server-sent event, may have gained members.
pub(crate) fn ensure_same_lines(before: &str, today: &str) -> Result<()> {
    // Heartbeats are comments or spaces.
    let lines = |text: &str| -> Vec<String> {
        let lines = text.lines().map(str::trim);
        lines.filter(|line| !line.is_empty() && !line.starts_with(':')).map(str::to_owned).collect()
    };
    let json = |line: &str| line.trim_start_matches("data: ").parse::<Value>().ok();
    ensure!(lines(before).len() == lines(today).len(), "it was\n{before}\nand is\n{today}");
    for (before, today) in lines(before).iter().zip(lines(today)) {
        let is_same = match json(before).zip(json(&today)) {
            Some((old, new)) => is_kept(&old, &new) && before.starts_with("data: ") == today.starts_with("data: "),
            None => *before == today,
        };
        ensure!(is_same, "a line was {before}, and is {today}");
    }
    Ok(())
}

/// Whether today's JSON says everything that the recorded one said.
fn is_kept(before: &Value, today: &Value) -> bool {
    match (before, today) {
        (Value::Object(before), Value::Object(today)) => before.iter().all(|(name, value)| {
            let is_varying = VARYING_MEMBERS.contains(&name.as_str());
            today.get(name).is_some_and(|found| if is_varying { found.is_string() } else { is_kept(value, found) })
        }),
        (Value::Array(before), Value::Array(today)) => {
            before.len() == today.len() && before.iter().zip(today).all(|(before, today)| is_kept(before, today))
        }
        _ => before == today,
    }
}
