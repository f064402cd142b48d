//! Validates an object against the CRD, as an API server does: defaults, schema, then rules.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jsonschema::Validator;
use kube::core::cel;
use serde_json::{Map, Value, json};

use super::error::Violation;
use super::message;
use crate::resource::{self, ObjectRule};

/// The schema of the CRD in the forms that validation needs.
struct Schema {
    /// As in the CRD, with defaults and rules.
    crd: Value,
    /// As JSON Schema, with what an API server checks besides.
    strict: Value,
    /// `strict`, compiled.
    validator: Validator,
}

/// `None` if the CRD is not a valid schema. Tests rule that out.
static SCHEMA: LazyLock<Option<Schema>> = LazyLock::new(|| {
    let mut crd = resource::crd_schema().ok()?;
    crd.get_mut("properties")?.as_object_mut()?.remove("status");
    // Whether a rollout is new depends on the command, so `local` checks that itself. The library can't parse the rule.
    let rules = crd.pointer_mut("/properties/spec/properties/values/x-kubernetes-validations")?.as_array_mut()?;
    rules.retain(|rule| rule["optionalOldSelf"] != true);
    let mut strict = crd.clone();
    let properties = strict.get_mut("properties")?.as_object_mut()?;
    properties.insert("metadata".into(), metadata_schema());
    for name in ["apiVersion", "kind"] {
        properties.insert(name.into(), json!({ "type": "string" }));
    }
    strict.as_object_mut()?.insert("required".into(), json!(["apiVersion", "kind", "metadata", "spec"]));
    make_strict(&mut strict);
    Some(Schema { validator: jsonschema::draft202012::new(&strict).ok()?, strict, crd })
});

/// Fills in defaults and validates the result.
///
/// # Errors
/// Returns all violations.
pub(super) fn validate(object: Value) -> Result<Value, Vec<Violation>> {
    let Some(schema) = SCHEMA.as_ref() else {
        return Err(vec![Violation::new("", "this program's schema of OverlayNode is damaged")]);
    };
    let object = cel::apply_defaults(&schema.crd, &without_nulls(object, &schema.strict));
    let mut violations = Vec::new();
    for error in schema.validator.iter_errors(&object) {
        message::describe(&error, &schema.strict, &mut violations);
    }
    find_duplicate_keys(&object, &schema.crd, "", &mut violations);
    let structural = violations.len();
    for error in cel::Validator::new().validate(&schema.crd, &object, None).err().into_iter().flatten() {
        // A rule that cannot be evaluated fails because of a violation that is already listed.
        let evaluated = error.kind == cel::ErrorKind::ValidationFailure;
        let listed = violations[..structural].iter().any(|v| v.field == error.field_path);
        if !listed && (evaluated || structural == 0) {
            violations.push(from_rule(error));
        }
    }
    if violations.is_empty() { Ok(object) } else { Err(violations) }
}

/// Finds the elements of a list of the type `map` that repeat the key of an earlier one. JSON Schema can't express that.
fn find_duplicate_keys(value: &Value, schema: &Value, path: &str, violations: &mut Vec<Violation>) {
    for (name, field) in value.as_object().into_iter().flatten() {
        if let Some(field_schema) = schema["properties"].get(name) {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            find_duplicate_keys(field, field_schema, &path, violations);
        }
    }
    let keys: Vec<&str> =
        schema["x-kubernetes-list-map-keys"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let mut first_with_key = BTreeMap::new();
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        let item_path = format!("{path}[{index}]");
        find_duplicate_keys(item, &schema["items"], &item_path, violations);
        let key: Vec<String> = keys.iter().filter_map(|key| item.get(key)).map(Value::to_string).collect();
        if key.is_empty() {
            continue;
        }
        let first = *first_with_key.entry(key).or_insert(index);
        if first != index {
            let message = format!("has the same {} as {path}[{first}]: rename or remove one", keys.join(" and "));
            violations.push(Violation::new(item_path, message));
        }
    }
}

fn from_rule(error: cel::ValidationError) -> Violation {
    match ObjectRule::find(&error.rule) {
        Some(rule) if error.kind == cel::ErrorKind::ValidationFailure => Violation::new(rule.field, rule.message),
        _ => Violation::new(error.field_path, error.message),
    }
}

/// Drops fields and map entries that are null, because no field is nullable. Keeps null elements of lists
/// and unknown fields, which validation rejects.
fn without_nulls(value: Value, schema: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let entry = schema.get("additionalProperties").filter(|s| s.is_object());
            let field = |key: &str| schema.get("properties").and_then(|p| p.get(key)).or(entry);
            let kept = map.into_iter().filter(|(key, value)| !(value.is_null() && field(key).is_some()));
            Value::Object(
                kept.map(|(key, value)| {
                    let value = without_nulls(value, field(&key).unwrap_or(&Value::Null));
                    (key, value)
                })
                .collect(),
            )
        }
        Value::Array(items) => {
            let schema = schema.get("items").unwrap_or(&Value::Null);
            Value::Array(items.into_iter().map(|item| without_nulls(item, schema)).collect())
        }
        other => other,
    }
}

/// Adds what an API server checks beyond JSON Schema: unknown fields and duplicates in sets. Also adds the
/// texts for our error messages.
fn make_strict(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else { return };
    let is_closed =
        !["additionalProperties", "x-kubernetes-preserve-unknown-fields"].iter().any(|k| map.contains_key(*k));
    if map.contains_key("properties") && is_closed {
        map.insert("additionalProperties".into(), false.into());
    }
    if map.get("pattern").is_some_and(|pattern| pattern == resource::QUANTITY_PATTERN) {
        map.remove("not");
        map.insert("type".into(), json!(["number", "string"]));
        map.insert(message::EXPECTED.into(), "must be a number such as 2, 500m or 64Mi".into());
    }
    if map.contains_key("x-kubernetes-int-or-string") {
        map.insert("type".into(), json!(["integer", "string"]));
    }
    if let Some(notation) = notation(map).map(str::to_owned) {
        map.insert(message::EXPECTED.into(), notation.into());
    }
    if map.get("x-kubernetes-list-type").and_then(Value::as_str) == Some("set") {
        map.insert("uniqueItems".into(), true.into());
    }
    if let Some(properties) = map.get_mut("properties").and_then(Value::as_object_mut) {
        properties.values_mut().for_each(make_strict);
    }
    for key in ["items", "additionalProperties"] {
        map.get_mut(key).into_iter().for_each(make_strict);
    }
}

/// The message of the field's rule, if the field is a duration or a mode. That message also explains how to write one.
fn notation(schema: &Map<String, Value>) -> Option<&str> {
    let rule = schema.get("x-kubernetes-validations")?.get(0)?;
    let is_duration = rule.get("rule")?.as_str()?.contains("duration(self)");
    let is_mode = schema.get("maximum").is_some_and(|maximum| maximum == 0o777);
    if is_duration || is_mode { rule.get("message")?.as_str() } else { None }
}

/// The fields that the `metadata` of any object may have.
pub fn metadata_fields() -> Vec<String> {
    let schema = metadata_schema();
    let fields = schema["properties"].as_object().into_iter().flat_map(Map::keys);
    fields.cloned().chain(["generateName".to_owned()]).collect()
}

/// The schema of `metadata`, which a CRD does not contain.
fn metadata_schema() -> Value {
    let name = r"([A-Za-z0-9][-A-Za-z0-9_.]{0,61})?[A-Za-z0-9]";
    let key = format!(r"^([a-z0-9]([-a-z0-9.]{{0,251}}[a-z0-9])?/)?{name}$");
    let time = || json!({ "type": "string" });
    json!({
        "type": "object",
        "required": ["name"],
        "additionalProperties": false,
        "properties": {
            "name": { "type": "string", "minLength": 1 },
            "namespace": {
                "type": "string", "maxLength": 63, "pattern": "^([a-z0-9]([-a-z0-9]*[a-z0-9])?)?$",
                (message::EXPECTED): "must be lowercase letters, digits and '-', and start and end with a letter or digit",
            },
            "labels": {
                "type": "object",
                "propertyNames": { "pattern": key },
                "additionalProperties": {
                    "type": "string", "maxLength": 63, "pattern": format!("^({name})?$"),
                    (message::EXPECTED): "must be letters, digits, '-', '_' and '.', and start and end with a letter or digit",
                },
            },
            "annotations": {
                "type": "object",
                "propertyNames": { "pattern": key },
                "additionalProperties": { "type": "string" },
            },
            "finalizers": { "type": "array", "items": { "type": "string" } },
            "ownerReferences": { "type": "array", "items": { "type": "object" } },
            "managedFields": { "type": "array", "items": { "type": "object" } },
            "creationTimestamp": time(),
            "deletionTimestamp": time(),
            "deletionGracePeriodSeconds": { "type": "integer" },
            "generation": { "type": "integer" },
            "resourceVersion": { "type": "string" },
            "selfLink": { "type": "string" },
            "uid": { "type": "string" },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_modes_are_known_whatever_their_messages_say() {
        let crd = resource::crd_schema().unwrap();
        for (path, expected) in [
            ("drain/properties/timeout", Some("reworded")),
            ("sidecar/properties/applications/items/properties/files/items/properties/mode", Some("reworded")),
            ("limits/properties/memory", None),
        ] {
            let mut field = crd.pointer(&format!("/properties/spec/properties/{path}")).unwrap().clone();
            field["x-kubernetes-validations"][0]["message"] = "reworded".into();
            assert_eq!(notation(field.as_object().unwrap()), expected, "{path}");
        }
    }

    #[test]
    fn a_rule_on_the_whole_object_names_its_field_whatever_its_message_says() {
        let mut crd = SCHEMA.as_ref().unwrap().crd.clone();
        let rules = crd["x-kubernetes-validations"].as_array_mut().unwrap();
        for rule in rules {
            assert!(ObjectRule::find(rule["rule"].as_str().unwrap()).is_some(), "{rule}");
            rule["message"] = "spec: reworded".into();
        }
        let node = cel::apply_defaults(&crd, &json!({ "metadata": { "name": "a".repeat(49) }, "spec": {} }));
        let errors = cel::Validator::new().validate(&crd, &node, None).unwrap_err();
        let fields: Vec<_> = errors.into_iter().map(|error| from_rule(error).field).collect();
        assert_eq!(fields, ["metadata.name"]);
    }
}
