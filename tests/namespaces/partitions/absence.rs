//! Two daemons accept writes behind a cut. One crashes and is replaced, and the other returns only much later.

use anyhow::{Context, Result, ensure};
use overlay_tests::http::{self, Answer};
use overlay_tests::network::Host;
use overlay_tests::wait::Poll;
use serde_json::Value;

use super::history::Content;
use super::mesh::service;
use super::world::World;

const TOPIC: &str = "revocations";

fn get(world: &World, sidecar: Host, key: &str) -> Result<Answer> {
    http::get_with(service(sidecar), &format!("/values/{key}"), &world.mesh.token)
}

/// Repeats a request until it gets this status.
fn wait_for_status(world: &mut World, status: u16, request: impl Fn(&World) -> Result<Answer>) -> Result<Answer> {
    world.wait_until(&format!("the status {status}"), |world| {
        let answer = request(world)?;
        Ok(if answer.status == status { Poll::Ready(answer) } else { Poll::Pending(format!("{answer:?}")) })
    })
}

/// Replaces `revoked/*` with the keys of a JSON object, as a source does.
fn replace(world: &mut World, sidecar: Host, keys: &str) -> Result<()> {
    let replaced = wait_for_status(world, 200, |world| {
        let token = &world.mesh.token;
        let answer = http::post(service(sidecar), "/versions?prefix=revoked/*", token, "")?;
        if answer.status != 200 {
            return Ok(answer);
        }
        let body: Value = serde_json::from_str(&answer.body)?;
        let version = body["version"].as_str().context("an answer without a version")?;
        let headers = format!("Authorization: Bearer {token}\r\nContent-Type: application/json");
        let headers = format!("Host: {}\r\n{headers}\r\nContent-Length: {}", service(sidecar), keys.len());
        let request = format!("PUT /values?prefix=revoked/*&version={version} HTTP/1.0\r\n{headers}\r\n\r\n{keys}");
        http::send(service(sidecar), &request)
    });
    replaced.map(drop)
}

fn one_is_replaced_and_the_other_returns(world: &mut World) -> Result<()> {
    let [a, b, c, d, e] = world.mesh.daemons;
    let near = world.mesh.add_sidecar(&[a])?;
    let far = world.mesh.add_sidecar(&[e])?;
    world.subscribe(far, &[TOPIC])?;
    replace(world, far, r#"{"revoked/old": true}"#)?;
    wait_for_status(world, 404, |world| get(world, far, "revoked/never"))?;

    world.say("two daemons are cut off, and accept a message and three keys");
    world.mesh.network.cut(&[a], &[c, d, e])?;
    // Unlike a cut, this ends with the loss of power.
    world.mesh.network.set_unreachable(b, &[c, d, e])?;
    let message = world.publisher(near, TOPIC).publish()?;
    let keys = r#"{"revoked/new": true, "revoked/withdrawn": true, "flags/kept": true}"#;
    wait_for_status(world, 200, |world| http::post(service(near), "/values", &world.mesh.token, keys))?;
    world.wait_for_state(&Content::NotCurrent { reason: "partition".to_owned() })?;

    world.say("one of them loses power, and starts on the other side");
    world.allow_gaps();
    world.mesh.network.cut(&[a], &[b])?;
    world.mesh.power_cycle(b)?;
    world.mesh.launch(b)?;
    world.wait_for_state(&Content::Current)?;
    ensure!(!world.subscribers[0].has(message), "the message has crossed the cut");
    world.wait_until_true("the prefix to wait for its source", |world| {
        let answer = get(world, far, "revoked/new")?;
        ensure!(answer.status == 503, "{answer:?}");
        Ok(answer.body.contains("until their source fills them"))
    })?;

    world.say("the source repairs its prefix");
    replace(world, far, r#"{"revoked/old": true, "revoked/new": true}"#)?;
    wait_for_status(world, 404, |world| get(world, far, "revoked/never"))?;

    world.say("the other daemon returns");
    world.mesh.network.heal()?;
    world.wait_for_message(message)?;
    for sidecar in [near, far] {
        wait_for_status(world, 200, |world| get(world, sidecar, "flags/kept"))?;
        wait_for_status(world, 200, |world| get(world, sidecar, "revoked/new"))?;
        wait_for_status(world, 404, |world| get(world, sidecar, "revoked/withdrawn"))?;
    }
    let counts = world.settle()?.remove(0);
    ensure!(counts.delivered == 1 && counts.gaps > 0, "{counts:?}");
    Ok(())
}

#[test]
fn the_mesh_serves_again_without_a_missing_daemon_and_takes_its_writes_when_it_returns() -> Result<()> {
    World::run(one_is_replaced_and_the_other_returns)
}
