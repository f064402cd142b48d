//! Finds the ConfigMaps that OverlayNodes name among the manifests, and checks them as an API server would.
//!
//! A local run has no API server, but should refuse the same ConfigMaps as a cluster. For example, if `data` is
//! indented below `metadata`, then the ConfigMap looks empty, and applying it would delete the application's files. So
//! unknown fields are errors, and each message guesses the mistake.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use hyper::body::Bytes;
use overlay_api::build::names::DEFAULT_NAMESPACE;
use overlay_api::manifest::{self, ManifestError, Object};
use serde_json::Value;

/// The most bytes of all entries of a ConfigMap.
const MAX_BYTES: usize = 1 << 20;
const MAX_ENTRY_NAME: usize = 253;
const FIELDS: [&str; 6] = ["apiVersion", "kind", "metadata", "data", "binaryData", "immutable"];
/// Base64 as Kubernetes reads it.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// The files in the `data` and `binaryData` of a ConfigMap, by name.
pub(super) type Entries = BTreeMap<String, Bytes>;

/// The entries of the ConfigMap `name`, if `objects` have it. As with kubectl, the last one of that name counts.
pub(super) fn find(objects: &[Object], namespace: &str, name: &str) -> Result<Option<Entries>, ManifestError> {
    let is_named = |object: &&Object| mismatches(object, namespace, name).is_empty();
    objects.iter().rfind(is_named).map(|object| parse_entries(object, name)).transpose()
}

/// Returns advice for a ConfigMap that [`find`] does not find. It points to a manifest with the same name, or with no
/// name.
pub(super) fn advice(objects: &[Object], namespace: &str, name: &str) -> String {
    let may_be_meant = |object: &&Object| object.value["metadata"]["name"].as_str().is_none_or(|own| own == name);
    match objects.iter().rfind(may_be_meant) {
        Some(object) => {
            format!("if you mean {}, set {}", object.location, mismatches(object, namespace, name).join(" and "))
        }
        None => "add its file to the command".to_owned(),
    }
}

/// Lists the fields to set so that `object` is the ConfigMap `name`, such as "kind to ConfigMap". Empty if `object` is
/// that ConfigMap.
fn mismatches(object: &Object, namespace: &str, name: &str) -> Vec<String> {
    let metadata = &object.value["metadata"];
    let own_namespace = metadata["namespace"].as_str().filter(|own| !own.is_empty()).unwrap_or(DEFAULT_NAMESPACE);
    let fields = [
        ("apiVersion", object.value["apiVersion"].as_str(), "v1"),
        ("kind", object.value["kind"].as_str(), "ConfigMap"),
        ("metadata.name", metadata["name"].as_str(), name),
        ("metadata.namespace", Some(own_namespace), namespace),
    ];
    let wrong = fields.into_iter().filter(|(_, found, wanted)| *found != Some(wanted));
    wrong.map(|(field, _, wanted)| format!("{field} to {wanted}")).collect()
}

struct FieldError {
    /// The path of the field, such as `metadata.data`.
    field: String,
    message: String,
}

/// Finds a field that a ConfigMap can't have.
fn misplaced_field(config_map: &Value) -> Option<FieldError> {
    const OUTDENT: &str = "is indented too far: align it with metadata";
    let metadata = &config_map["metadata"];
    for (parent, object, known) in
        [("", config_map, FIELDS.map(str::to_owned).to_vec()), ("metadata.", metadata, manifest::metadata_fields())]
    {
        let Some((name, value)) = members(object).find(|(name, _)| !known.contains(name)) else { continue };
        let message = if FIELDS.contains(&name.as_str()) {
            OUTDENT.to_owned()
        } else if manifest::metadata_fields().contains(name) {
            "unknown field: indent it below metadata".to_owned()
        } else if parent.is_empty() && value.is_string() {
            "unknown field: if it is a file, indent it below data".to_owned()
        } else {
            format!("unknown field{}", manifest::suggestion(name, &known))
        };
        return Some(FieldError { field: format!("{parent}{name}"), message });
    }
    // Labels and annotations may have any name, so only a map as a value shows wrong indentation there.
    for parent in ["labels", "annotations"] {
        if let Some((name, _)) = members(&metadata[parent]).find(|(_, value)| value.is_object()) {
            let message = if FIELDS.contains(&name.as_str()) { OUTDENT } else { "must be text" };
            return Some(FieldError { field: format!("metadata.{parent}.{name}"), message: message.to_owned() });
        }
    }
    if members(&config_map["immutable"]).next().is_some() {
        return Some(FieldError { field: "immutable".to_owned(), message: "must be true or false".to_owned() });
    }
    None
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The bytes of an entry of `data` or `binaryData`, or the rule that it breaks.
fn decode(field: &str, content: &Value) -> Result<Bytes, &'static str> {
    match content {
        Value::Null => Ok(Bytes::new()),
        Value::String(text) if field == "data" => Ok(text.clone().into()),
        // Like Go, this skips line breaks, but no other white space.
        Value::String(text) => {
            let decoded = BASE64.decode(text.replace(['\r', '\n'], ""));
            decoded.map(Bytes::from).map_err(|_| "must be base64 without spaces: put '|' before several lines")
        }
        Value::Object(_) | Value::Array(_) => Err("must be text: put '|' after its name, or correct the indentation"),
        Value::Bool(_) | Value::Number(_) => Err("must be text: put it in quotes"),
    }
}

/// Validates the ConfigMap `object`, and decodes its files.
fn parse_entries(object: &Object, name: &str) -> Result<Entries, ManifestError> {
    let invalid = |field: String, message: &str| ManifestError {
        source: format!("{}: ConfigMap {name}", object.location),
        document: 0,
        line: None,
        field,
        message: message.to_owned(),
    };
    if let Some(FieldError { field, message }) = misplaced_field(&object.value) {
        return Err(invalid(field, &message));
    }
    let mut entries = Entries::new();
    for field in ["data", "binaryData"] {
        let listed = &object.value[field];
        if !listed.is_null() && !listed.is_object() {
            return Err(invalid(field.to_owned(), "must be a map from the names of files to their contents"));
        }
        for (entry, content) in members(listed) {
            let invalid = |message| invalid(format!("{field}.{entry}"), message);
            if !is_entry_name(entry) {
                return Err(invalid(
                    "must have a name of letters, digits, '-', '_' and '.' that does not begin with '..'",
                ));
            }
            if entries.contains_key(entry) {
                return Err(invalid("is in data too: remove one of them"));
            }
            entries.insert(entry.clone(), decode(field, content).map_err(invalid)?);
        }
    }
    if entries.values().map(Bytes::len).sum::<usize>() > MAX_BYTES {
        return Err(invalid("data".to_owned(), "must have at most 1 MiB: use `overlay-daemon value sync` for more"));
    }
    Ok(entries)
}

fn is_entry_name(name: &str) -> bool {
    let has_valid_characters = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    has_valid_characters && (1..=MAX_ENTRY_NAME).contains(&name.len()) && name != "." && !name.starts_with("..")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn find_in(mut value: Value) -> Result<Option<Entries>, ManifestError> {
        value["apiVersion"] = json!("v1");
        value["kind"] = json!("ConfigMap");
        value["metadata"] = json!({ "name": "settings" });
        find(&[Object { location: "a.yaml, line 1".to_owned(), value }], "default", "settings")
    }

    #[test]
    fn entries_are_text_or_base64() {
        let found = find_in(json!({ "data": { "a": "text", "empty": null }, "binaryData": { "b": "AP\r\n9=\n" } }));
        let expected = [("a", &b"text"[..]), ("b", b"\x00\xff"), ("empty", b"")];
        assert_eq!(found.unwrap().unwrap(), expected.map(|(name, bytes)| (name.to_owned(), Bytes::from(bytes))).into());
    }

    #[test]
    fn what_a_cluster_refuses_is_named() {
        for (value, message) in [
            (json!({ "data": { "port": 80 } }), "data.port: must be text"),
            (json!({ "data": { "a/b": "" } }), "data.a/b: must have a name"),
            (json!({ "data": ["a"] }), "data: must be a map"),
            (json!({ "binaryData": { "a": "?" } }), "binaryData.a: must be base64"),
            (json!({ "data": { "a": "" }, "binaryData": { "a": "" } }), "is in data too"),
            (json!({ "data": { "a": "x".repeat(MAX_BYTES), "b": "x" } }), "at most 1 MiB"),
        ] {
            let error = find_in(value).unwrap_err().to_string();
            assert!(error.starts_with("a.yaml, line 1: ConfigMap settings") && error.contains(message), "{error}");
        }
    }
}
