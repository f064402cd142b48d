use serde_json::Value;

use super::*;

const COMMITTED: &str = include_str!("../../../../crds/overlaynodes.overlay.rustyonions.io.yaml");
/// As JSON, a definition must stay below what `kubectl apply` can store in an annotation.
const MAX_BYTES: usize = 200_000;
/// Fields of the spec whose schema is that of Kubernetes. It has neither bounds nor, here, descriptions.
const KUBERNETES: [&str; 4] = ["affinity", "podOverrides", "tolerations", "topologySpreadConstraints"];

#[test]
fn the_committed_definition_is_the_generated_one() {
    let now = crd_yaml().unwrap();
    assert!(now == COMMITTED, "run deploy/generate\n{now}");
    let json = crd_json().unwrap().to_string();
    assert!(json.len() < MAX_BYTES, "{} bytes", json.len());
}

#[test]
fn the_committed_schema_is_the_generated_one() {
    let generated = &crd_json().unwrap()["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    assert!(crd_schema().unwrap() == *generated, "run deploy/generate");
}

#[test]
fn the_committed_definition_reads_back() {
    let read: Value = serde_saphyr::from_str(COMMITTED).unwrap();
    assert_eq!(read, crd_json().unwrap());
}

/// An API server accepts only schemas with a type everywhere. It estimates the cost of rules from the
/// maximum of every list, map and string.
#[test]
fn every_field_is_typed_bounded_and_described() {
    fn walk(path: &str, schema: &Value, spec: bool) {
        let kind = schema.get("type").and_then(Value::as_str);
        let is_quantity = schema.get("pattern").is_some_and(|pattern| pattern == QUANTITY_PATTERN);
        let is_int_or_string = schema.get("x-kubernetes-int-or-string").is_some();
        assert!(kind.is_some() || is_quantity || is_int_or_string, "{path} has no type");
        for forbidden in ["nullable", "$ref", "allOf", "oneOf", "title"] {
            assert!(schema.get(forbidden).is_none(), "{path} has {forbidden}");
        }
        assert!(schema.get("format").and_then(Value::as_str).is_none_or(|f| !f.starts_with('u')), "{path}'s format");
        if spec {
            let has = |key: &str| schema.get(key).is_some();
            match kind {
                Some("array") => assert!(has("maxItems"), "{path} is unbounded"),
                Some("string") => assert!(has("maxLength") || has("enum"), "{path} is unbounded"),
                Some("integer") => assert!(has("minimum") && has("maximum"), "{path} is unbounded"),
                Some("object") if has("additionalProperties") => assert!(has("maxProperties"), "{path} is unbounded"),
                _ => {}
            }
        }
        for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
            let described = property.get("description").is_some() || path.contains("conditions");
            assert!(described, "{path}.{name} is not described");
            if !KUBERNETES.contains(&name.as_str()) {
                walk(&format!("{path}.{name}"), property, spec);
            }
        }
        if let Some(items) = schema.get("items") {
            walk(&format!("{path}[]"), items, spec);
        }
        if let Some(values) = schema.get("additionalProperties") {
            walk(&format!("{path}.*"), values, spec);
        }
    }
    let crd = crd_json().unwrap();
    let schema = crd.pointer("/spec/versions/0/schema/openAPIV3Schema/properties").unwrap();
    walk("spec", &schema["spec"], true);
    walk("status", &schema["status"], false);
}

/// `kubectl explain` shows neither defaults nor bounds, so the descriptions state them. They also say
/// whether a change restarts the pods.
#[test]
fn descriptions_state_default_range_and_effect() {
    fn walk(path: &str, schema: &Value, in_list: bool) {
        for (name, field) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
            let path = format!("{path}.{name}");
            if !KUBERNETES.contains(&name.as_str()) {
                walk(&path, field, in_list);
                walk(&path, &field["items"], true);
            }
            let text = field["description"].as_str().unwrap();
            let states = |part: &str| assert!(text.contains(part), "{path} does not state {part:?}: {text}");
            match field.get("default") {
                Some(Value::String(default)) => states(&format!("Default: {default}.")),
                Some(default @ (Value::Bool(_) | Value::Number(_))) => states(&format!("Default: {default}.")),
                _ => {}
            }
            if let (Some(min), Some(max)) = (field.get("minimum"), field.get("maximum")) {
                states(&format!("Range: {min} to {max}"));
            }
            let rules = field.get("x-kubernetes-validations").and_then(Value::as_array).into_iter().flatten();
            for message in rules.filter_map(|rule| rule["message"].as_str()) {
                if let Some(range) = message.strip_prefix("must be a duration from ") {
                    states(&format!("Range: {}", range.split(',').next().unwrap()));
                }
            }
            // The description of a list also covers its elements.
            let is_leaf = field.get("properties").is_none() && !in_list;
            if is_leaf {
                states("restart");
            }
        }
    }
    let crd = crd_json().unwrap();
    walk("", crd.pointer("/spec/versions/0/schema/openAPIV3Schema/properties/spec").unwrap(), false);
}

/// Defaults that depend on the profile are in no schema. The descriptions state both.
#[test]
fn descriptions_state_the_defaults_of_both_profiles() {
    let crd = crd_json().unwrap();
    let spec = crd.pointer("/spec/versions/0/schema/openAPIV3Schema/properties/spec").unwrap();
    let limits = |profile| {
        let node = OverlayNode::new("mesh", OverlayNodeSpec { profile, ..OverlayNodeSpec::default() });
        serde_json::to_value(crate::build::effective(&node, None).limits).unwrap()
    };
    let micronode = limits(Profile::Micronode);
    let macronode = limits(Profile::Macronode);
    for (field, effective) in [
        ("limits/properties/maxSessions", "maxSessions"),
        ("limits/properties/maxHandshakesInFlight", "maxHandshakesInFlight"),
        ("limits/properties/perPeerInflight", "perPeerInflight"),
        ("limits/properties/perPeerRequestsPerSecond", "perPeerRequestsPerSecond"),
        ("gossip/properties/laneDepthFrames", "laneDepthFrames"),
        ("gossip/properties/burstFrames", "burstFrames"),
        ("gossip/properties/dedupe/properties/entries", "dedupeEntries"),
    ] {
        let text = spec.pointer(&format!("/properties/{field}/description")).and_then(Value::as_str).unwrap();
        let small = &micronode[effective];
        let large = &macronode[effective];
        let want = if small == large {
            format!("Default: {small}.")
        } else {
            format!("Default: {small} with profile Micronode, {large} with Macronode.")
        };
        assert!(text.contains(&want), "{field} does not state {want:?}: {text}");
    }
    let memory = spec.pointer("/properties/limits/properties/memory/description").and_then(Value::as_str).unwrap();
    assert!(memory.contains("Default: 128Mi with profile Micronode, 1Gi with Macronode."), "{memory}");
    assert_eq!((&micronode["memoryBytes"], &macronode["memoryBytes"]), (&(128 << 20).into(), &(1 << 30).into()));
}

/// In the spec, the default of an object contains the defaults of its fields, so one pass fills in all of them.
#[test]
fn defaults_are_complete() {
    let crd = crd_json().unwrap();
    let schema = crd.pointer("/spec/versions/0/schema/openAPIV3Schema").unwrap();
    let once = kube::core::cel::apply_defaults(schema, &serde_json::json!({ "spec": {} }));
    assert_eq!(kube::core::cel::apply_defaults(schema, &once)["spec"], once["spec"]);
    assert_eq!(serde_json::from_value::<OverlayNodeSpec>(once["spec"].clone()).unwrap(), OverlayNodeSpec::default());
    let written = serde_json::json!({ "spec": OverlayNodeSpec::default() });
    assert_eq!(kube::core::cel::apply_defaults(schema, &written)["spec"], once["spec"]);
}

#[test]
fn the_definition_has_columns_names_and_subresources() {
    let crd = crd();
    let version = &crd.spec.versions[0];
    let columns: Vec<_> =
        version.additional_printer_columns.iter().flatten().map(|c| (c.name.as_str(), c.priority)).collect();
    let wide = ["Image", "Generation", "Observed"].map(|name| (name, Some(1)));
    let shown = ["Profile", "Desired", "Ready", "Status", "PQ", "Age", "Files", "Message"].map(|name| (name, None));
    assert_eq!(columns, [&shown[..], &wide].concat());
    assert_eq!(crd.metadata.name.as_deref(), Some("overlaynodes.overlay.rustyonions.io"));
    assert_eq!(crd.spec.names.short_names, Some(vec!["onode".to_owned()]));
    assert_eq!(crd.spec.names.categories, Some(vec!["overlay".to_owned()]));
    assert_eq!(crd.spec.scope, "Namespaced");
    let subresources = version.subresources.as_ref().unwrap();
    assert!(subresources.status.is_some());
    let scale = subresources.scale.as_ref().unwrap();
    assert_eq!(
        (scale.spec_replicas_path.as_str(), scale.status_replicas_path.as_str()),
        (".spec.replicas", ".status.replicas")
    );
    assert_eq!(scale.label_selector_path.as_deref(), Some(".status.selector"));
}

#[test]
fn a_quantity_may_be_a_number() {
    let resources: Resources =
        serde_json::from_value(serde_json::json!({ "limits": { "cpu": 0.5, "memory": "64Mi" } })).unwrap();
    let container = resources.to_container();
    let limits = container.limits.unwrap();
    assert_eq!((limits["cpu"].0.as_str(), limits["memory"].0.as_str()), ("0.5", "64Mi"));
    assert_eq!(container.requests, None);
}
