//! Subscribers get the events of a pack one by one.

use super::*;

const PACK: (&str, &str) = ("content-type", "application/vnd.rustyonions.overlay.pack+json");
const LINES: (&str, &str) = ("accept", "application/x-ndjson");

fn publish_pack(target: &Target, pack: &str) -> Result<String> {
    let key = blake3::hash(pack.as_bytes()).to_hex();
    let headers = [PACK, ("idempotency-key", &key), ("overlay-sender", "shop")];
    let answer: Value = target.publish("packs", pack, &headers)?.body_mut().read_json()?;
    Ok(answer["id"].as_str().context("no id")?.to_owned())
}

/// The next messages of a response in either format, with their positions in `overlayposition`.
fn take(lines: &mut impl Iterator<Item = Result<String>>, count: usize) -> Result<Vec<Value>> {
    let mut events = Vec::new();
    let mut position = None;
    while events.len() < count {
        let line = lines.next().context("the response has ended")??;
        if let Some(id) = line.strip_prefix("id: ") {
            position = Some(id.to_owned());
        }
        let json = line.strip_prefix("data: ").unwrap_or(line.trim_start());
        if json.starts_with('{') {
            let mut event: Value = serde_json::from_str(json)?;
            if let Some(position) = position.take() {
                event["overlayposition"] = position.into();
            }
            events.push(event);
        }
    }
    Ok(events)
}

fn members<'a>(events: &'a [Value], name: &str) -> Vec<&'a Value> {
    events.iter().map(|event| &event[name]).collect()
}

#[test]
fn a_pack_arrives_as_its_events_unless_it_is_asked_for_whole() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let document: Value = target.sidecar.send("GET", "/openapi.json", "", &[])?.body_mut().read_json()?;
    let mut whole = target.subscribe("topic=packs", &[LINES, ("overlay-packs", "whole")])?;
    let formats = [target.subscribe("topic=packs", &[LINES])?, target.subscribe("topic=packs", &[])?];
    // The first is written in pieces, since it is three times as long in a line. The second is shared with the feed.
    let large = ["\u{85}".repeat(100_000), "a".repeat(100_000)];
    let id = publish_pack(&target, "\u{feff}[{\"order\":\n7}, [8], null]")?;
    publish_pack(&target, "[]")?;
    publish_pack(&target, r#"{"no": "array"}"#)?;
    for text in &large {
        publish_pack(&target, &format!("\u{feff}{}", json!([text, 1, text])))?;
    }

    let pack = take(&mut whole, 1)?.remove(0);
    ensure!(pack["id"] == id && pack["datacontenttype"] == PACK.1, "{pack}");
    ensure!(pack["data"] == json!([{"order": 7}, [8], null]), "{pack}");
    validate(&document, "Pack", &pack["data"])?;
    for mut lines in formats {
        for (index, event) in take(&mut lines, 3)?.into_iter().enumerate() {
            ensure!(event["id"] == format!("{id}.{index}") && event["data"] == pack["data"][index], "{event}");
            ensure!(event["datacontenttype"] == "application/json" && event.get("data_base64").is_none(), "{event}");
            ensure!(event["overlaysender"] == "shop" && event["time"] == pack["time"], "{event}");
            validate(&document, "CloudEvent", &event)?;
        }
        ensure!(take(&mut lines, 1)?[0]["data"] == json!({"no": "array"}));
        for text in &large {
            let events = take(&mut lines, 3)?;
            ensure!(members(&events, "data") == [&json!(text), &json!(1), &json!(text)]);
            let positions = members(&events, "overlayposition");
            ensure!(positions[0] == positions[1] && positions[1] != positions[2], "{positions:?}");
        }
    }
    Ok(())
}

#[test]
fn a_pack_that_arrives_as_one_event_gets_a_warning() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let with_charset = format!("{}; charset=utf-8", PACK.1);
    for (content_type, body, has_warning) in
        [(PACK.1, "[1]", false), (&with_charset, "[1]", true), (PACK.1, "{}", true), (PACK.1, "[1e999]", true)]
    {
        let answer: Value = target.publish("packs", body, &[("content-type", content_type)])?.body_mut().read_json()?;
        ensure!(answer["warnings"][0].is_string() == has_warning, "{content_type} {body}: {answer}");
    }
    Ok(())
}

#[test]
fn an_empty_pack_is_a_sign_of_life() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let lines = target.subscribe("topic=packs&positions=true", &[LINES])?;
    publish_pack(&target, "[]")?;
    publish_pack(&target, "[1]")?;
    let events = lines.map_while(|line| serde_json::from_str::<Value>(&line.ok()?).ok());
    let notices = events.take_while(|event| event["data"] != 1).count();
    ensure!(notices >= 2, "only the first position came");
    Ok(())
}

#[test]
fn a_subscriber_that_resumes_within_a_pack_loses_no_event() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let formats = [target.subscribe("topic=packs", &[LINES])?, target.subscribe("topic=packs", &[])?];
    for pack in ["[0,1]", "[2,3,4]", "[5]"] {
        publish_pack(&target, pack)?;
    }
    for mut lines in formats {
        let events = take(&mut lines, 6)?;
        // After the last event of a pack, the next pack follows. After any other, its own pack comes again.
        for (had, next) in [(0, 0), (1, 2), (2, 2), (3, 2), (4, 5)] {
            let position = events[had]["overlayposition"].as_str().context("no position")?;
            let mut resumed = target.subscribe("topic=packs", &[LINES, ("last-event-id", position)])?;
            let rest = take(&mut resumed, 6 - next)?;
            ensure!(members(&rest, "id") == members(&events[next..], "id"), "after event {had}: {rest:?}");
        }
    }
    Ok(())
}
