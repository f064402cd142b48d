//! A server-side apply that removes the last field of an object, as Flux does after an edit.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::world::World;

const NAMESPACE: &str = "emptied";

/// Returns the stored spec.
fn apply(world: &World, name: &str, spec: &Value) -> Result<Value> {
    let version = "overlay.rustyonions.io/v1alpha1";
    let mut node = json!({ "apiVersion": version, "kind": "OverlayNode", "metadata": { "name": name }, "spec": spec });
    node["spec"]["replicas"] = json!(0);
    let arguments = ["apply", "--server-side", "-n", NAMESPACE, "-o", "jsonpath={.spec}", "-f", "-"];
    Ok(world.admin().run_with(&arguments, Some(&node.to_string()))?.parse()?)
}

pub(crate) fn keep_the_network_policy(world: &World) -> Result<()> {
    world.namespace(NAMESPACE)?;
    let rules = |spec: Value| {
        apply(world, "mesh", &spec)?;
        world.observed(NAMESPACE, "mesh")?;
        anyhow::Ok(world.admin().get(NAMESPACE, "netpol", "mesh")?.unwrap_or_default()["spec"].to_string())
    };
    let by_default = rules(json!({ "networkPolicy": {} }))?;
    ensure!(by_default.contains("prometheus"), "{by_default}");
    let edge = json!([{ "namespace": "edge" }]);
    for (before, after) in [
        (json!({ "clients": edge }), json!({})),
        (json!({ "monitoring": edge }), json!({})),
        // No default is left to keep the object, so the manual advises this.
        (json!({ "clients": edge, "monitoring": edge }), json!({ "clients": [] })),
    ] {
        ensure!(rules(json!({ "networkPolicy": before }))?.contains("edge"));
        assert_eq!(rules(json!({ "networkPolicy": after }))?, by_default, "after {before}");
    }
    assert_eq!(rules(json!({}))?, "null");
    world.admin().run(&["delete", "-n", NAMESPACE, "overlaynode", "mesh"]).map(drop)
}

pub(crate) fn get_their_defaults(world: &World) -> Result<()> {
    world.namespace(NAMESPACE)?;
    let labels = json!({ "a": "b" });
    let resources = json!({ "limits": { "cpu": "1" }, "requests": { "cpu": "1" } });
    let filled = json!({
        "auth": { "clients": [{ "name": "a", "publish": ["a"], "values": { "read": ["a"] } }] },
        "cache": { "ttl": "1m" },
        "drain": { "delay": "1s", "timeout": "9s" },
        "image": { "tag": "a" },
        "nodeSelector": labels,
        "podMetadata": { "labels": labels, "annotations": labels },
        "resources": resources,
        "service": { "type": "NodePort", "annotations": labels },
        "sidecar": { "publish": ["a"], "subscribe": ["a"], "resources": resources, "values": { "read": ["a"] } },
        "values": { "sources": ["a/*"] },
    });
    let outer = json!({
        "auth": {}, "cache": {}, "drain": {}, "image": {}, "nodeSelector": {}, "podMetadata": {}, "resources": {},
        "service": {}, "values": {}, "sidecar": { "publish": ["a"], "resources": { "limits": {} } },
    });
    let inner = json!({
        "auth": { "clients": [{ "name": "a", "publish": ["a"] }] },
        "podMetadata": { "labels": {}, "annotations": {} },
        "resources": { "limits": {}, "requests": {} },
        "service": { "annotations": {} },
        "sidecar": { "publish": ["a"], "resources": { "limits": {}, "requests": {} }, "values": {} },
    });
    for (name, emptied) in [("outer", outer), ("inner", inner)] {
        let as_created = apply(world, name, &emptied)?;
        assert_ne!(apply(world, name, &filled)?, as_created);
        assert_eq!(apply(world, name, &emptied)?, as_created);
    }

    // The API server merges these lists item by item too.
    apply(world, "lists", &filled)?;
    let sidecar = json!({ "publish": ["a"], "subscribe": [], "values": { "read": [] } });
    apply(world, "lists", &json!({ "auth": { "clients": [] }, "sidecar": sidecar, "values": { "sources": [] } }))?;
    world.admin().run(&["delete", "-n", NAMESPACE, "overlaynodes", "--all"]).map(drop)
}
