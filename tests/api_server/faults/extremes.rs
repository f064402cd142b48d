//! Extreme values for every field that the CRD has.

use anyhow::{Context, Result, ensure};
use overlay_tests::{operator, programs};
use serde_json::{Value, json};

use super::proxy::State;
use super::soak::{Share, is_soak};
use super::world::{World, object};

pub(crate) fn settings(world: &World) -> Result<()> {
    are_refused_or_reported(world, |field| !is_of_pod(field), 7)
}

pub(crate) fn pod_fields(world: &World) -> Result<()> {
    are_refused_or_reported(world, is_of_pod, 97)
}

fn is_of_pod(field: &str) -> bool {
    field.starts_with(".podOverrides") || field.starts_with(".affinity")
}

/// Each spec is refused by the API server, or gets a status. Another mesh is not written to, and is served afterwards.
/// Only a soak tries all: `stride` is a prime, so that the sample has every kind of value.
fn are_refused_or_reported(world: &World, is_chosen: fn(&str) -> bool, stride: usize) -> Result<()> {
    let crd: Value = serde_saphyr::from_str(&std::fs::read_to_string(programs::repository().join(operator::CRD))?)?;
    let schema = crd.pointer("/spec/versions/0/schema/openAPIV3Schema/properties/spec").context("no schema")?;
    let mut specs = extremes(schema);
    specs.retain(|(field, _)| is_chosen(field));
    // The sidecar's resources are copied to the status, and so can keep it from being written.
    let share = Share::chosen()?;
    let is_due = |index: usize, field: &str| {
        is_soak() && share.has_index(index)
            || index.is_multiple_of(stride)
            || field.starts_with(".sidecar.resources.limits =")
    };
    let specs: Vec<_> =
        (0..).zip(specs).filter(|(index, (field, _))| is_due(*index, field)).map(|(_, spec)| spec).collect();
    world.reset(State::default())?;
    for name in ["mesh", "extreme"] {
        world.create_node(name, &json!({ "replicas": 0 }))?;
        ensure!(is_reported(world, name)?);
    }
    let before = world.writes().len();

    let mut accepted = 0;
    let mut ignored = Vec::new();
    for (field, spec) in &specs {
        let mut spec = spec.clone();
        spec["replicas"] = spec.get("replicas").cloned().unwrap_or(0.into());
        let patch = json!([{ "op": "replace", "path": "/spec", "value": spec }]);
        let answer = world.api.try_send("PATCH", &object("overlaynodes", "extreme"), &patch)?;
        if answer["status"] != "Failure" {
            accepted += 1;
            ignored.extend((!is_reported(world, "extreme").context(field.clone())?).then_some(field));
        }
    }
    println!("       {accepted} of {} were accepted", specs.len());
    ensure!(ignored.is_empty(), "accepted, but the operator cannot read them: {ignored:#?}");
    ensure!(accepted > specs.len() / 10, "hardly a value reached the operator");

    let mut writes = world.writes().split_off(before);
    writes.retain(|write| write.path.contains("/mesh") && !write.path.ends_with("/status"));
    ensure!(writes.is_empty(), "{writes:?}");
    world.api.send("PATCH", &object("overlaynodes", "mesh"), &json!({ "spec": { "replicas": 1 } }))?;
    ensure!(is_reported(world, "mesh")? && world.api.get(&object("statefulsets", "mesh"))?["spec"]["replicas"] == 1);
    Ok(())
}

/// Waits until the status is about the latest spec. False if the operator logs that it cannot read that.
fn is_reported(world: &World, name: &str) -> Result<bool> {
    let mut is_observed = false;
    world.until("a status", || {
        let node = world.api.get(&object("overlaynodes", name))?;
        let generation = &node["metadata"]["generation"];
        is_observed = node["status"]["observedGeneration"] == *generation;
        let complaint = format!("\"generation\":{generation},");
        let is_unreadable =
            || world.operator.borrow().process().is_ok_and(|process| process.log_tail().contains(&complaint));
        Ok((!is_observed && !is_unreadable()).then(|| node["status"].to_string()))
    })?;
    Ok(is_observed)
}

/// Values of `schema` in each of which one field is extreme, with the path of that field.
fn extremes(schema: &Value) -> Vec<(String, Value)> {
    let mut all: Vec<_> =
        own_extremes(schema).into_iter().map(|value| (format!(" = {:.40}", value.to_string()), value)).collect();
    let properties = schema["properties"].as_object().into_iter().flatten().map(|(name, field)| (name.as_str(), field));
    for (name, field) in properties.chain(schema.get("additionalProperties").map(|field| ("memory", field))) {
        all.extend(extremes(field).into_iter().map(|(path, value)| {
            let mut parent = ordinary(schema);
            parent[name] = value;
            (format!(".{name}{path}"), parent)
        }));
    }
    let items = schema.get("items").into_iter().flat_map(extremes);
    all.into_iter().chain(items.map(|(path, value)| (format!("[0]{path}"), json!([value])))).collect()
}

fn own_extremes(schema: &Value) -> Vec<Value> {
    let most = |bound: &str, default| schema[bound].as_u64().map_or(default, |most| most as usize);
    let numbers = || {
        let bound = |name: &str, default: i32| schema[name].as_f64().map_or(default.into(), |bound| bound as i64);
        [bound("minimum", i32::MIN), bound("maximum", i32::MAX), i64::MAX].map(Value::from).to_vec()
    };
    let texts = || {
        let longest = "a".repeat(most("maxLength", 20_000));
        ["", &longest, "\"\n\0\u{202e}$(A)", "9999999999999h", "9999999999Ei"].map(Value::from).to_vec()
    };
    match schema["type"].as_str() {
        _ if schema["enum"].is_array() => schema["enum"].as_array().cloned().unwrap_or_default(),
        Some("boolean") => vec![true.into(), false.into()],
        Some("integer") => numbers(),
        Some("string") => texts(),
        Some("array") => {
            let item = ordinary(&schema["items"]).to_string();
            let distinct = (0..most("maxItems", 200)).map(|n| item.replace("\"a\"", &format!("\"a{n}\"")));
            vec![distinct.filter_map(|item| item.parse::<Value>().ok()).collect()]
        }
        Some("object") if schema["additionalProperties"].is_object() => {
            let full = (0..most("maxProperties", 200)).map(|n| (format!("a{n}"), "1"));
            vec![json!({ "": "1" }), json!({ "a".repeat(20_000): "1" }), full.collect()]
        }
        Some(_) => vec![json!({})],
        None => [numbers(), texts(), vec![json!(1e308)]].concat(),
    }
}

/// A value that is likely to be valid.
fn ordinary(schema: &Value) -> Value {
    match schema["type"].as_str() {
        Some("object") => {
            let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            // Rules ask for topics.
            let names = required.chain(schema["properties"].get("publish").map(|_| "publish"));
            let value =
                |name| if name == "address" { json!("127.0.0.1:1") } else { ordinary(&schema["properties"][name]) };
            names.map(|name| (name, value(name))).collect()
        }
        Some("array") => json!([ordinary(&schema["items"])]),
        Some("integer") => json!(1),
        _ => json!("a"),
    }
}
