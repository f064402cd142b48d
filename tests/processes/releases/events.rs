//! What applications send to a sidecar becomes the event that it became in the previous release. Subscribers skip repeats by
//! the id, also while the sidecars of a mesh have different versions.

use std::fs;
use std::io::{BufRead, BufReader};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use overlay_tests::local_mesh::Mesh;
use overlay_tests::programs::of_previous_release;
use overlay_tests::wait::DEADLINE;
use serde_json::{Map, Value};
use ureq::Agent;

#[derive(serde::Deserialize)]
struct Exchange {
    headers: Map<String, Value>,
    body_base64: String,
    answer: Map<String, Value>,
    event: Map<String, Value>,
}

/// The members of an event that differ each time.
const VARYING: [&str; 2] = ["time", "overlayposition"];

#[test]
fn requests_become_the_same_events_with_the_same_ids() -> Result<()> {
    let file = of_previous_release("events.json");
    let mesh = Mesh::start_file(&of_previous_release("manifests/example.yaml"))?;
    let sidecar = &mesh.event("ready")?["sidecars"][0];
    let [url, token] = ["url", "token_file"].map(|name| sidecar[name].as_str().context(name));
    let url = url?;
    let token = format!("Bearer {}", fs::read_to_string(token?)?.trim());
    let agent: Agent = Agent::config_builder().proxy(None).timeout_global(Some(DEADLINE)).build().into();
    let subscription = agent.get(format!("{url}/messages?topic=events")).header("authorization", &token);
    let response = subscription.header("accept", "application/x-ndjson").call()?;
    let mut lines = BufReader::new(response.into_body().into_reader()).lines();

    let exchanges: Vec<Exchange> = serde_json::from_slice(&fs::read(&file)?)?;
    ensure!(exchanges.len() >= 7, "{}", file.display());
    for Exchange { headers, body_base64, answer, event } in exchanges {
        let mut request = agent.post(format!("{url}/topics/events")).header("authorization", &token);
        for (name, value) in &headers {
            request = request.header(name, value.as_str().context("a header")?);
        }
        let answered: Value = request.send(STANDARD.decode(body_base64)?)?.body_mut().read_json()?;
        let received: Value = serde_json::from_str(&lines.next().context("no event")??)?;
        for (before, today) in [(answer, answered), (event, received)] {
            for (name, value) in &before {
                let is_same = if VARYING.contains(&&**name) { today[name].is_string() } else { today[name] == *value };
                ensure!(is_same, "{headers:?}: {name} was {value}, and today's is {today}");
            }
        }
    }
    Ok(())
}
