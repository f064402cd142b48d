//! Finds the ConfigMaps that OverlayNodes name among the manifests, and checks them as an API server would.

use std::collections::BTreeMap;

use hyper::body::Bytes;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;

use crate::build::names::DEFAULT_NAMESPACE;
use crate::config_map;
use crate::manifest::{ManifestError, Object};

/// The most bytes of all entries of a ConfigMap.
const MAX_BYTES: usize = 1 << 20;
const MAX_ENTRY_NAME: usize = 253;

/// The entries of a ConfigMap, by their names.
pub(super) type Entries = BTreeMap<String, Bytes>;

/// The entries of the ConfigMap `name`, if `objects` have it. As with kubectl, the last one of that name counts.
pub(super) fn find(objects: &[Object], namespace: &str, name: &str) -> Result<Option<Entries>, ManifestError> {
    let is_named = |object: &&Object| {
        let metadata = &object.value["metadata"];
        let own_namespace = metadata["namespace"].as_str().filter(|own| !own.is_empty()).unwrap_or(DEFAULT_NAMESPACE);
        metadata["name"] == name && own_namespace == namespace
    };
    objects.iter().rfind(is_named).map(|object| entries(object, name)).transpose()
}

fn entries(object: &Object, name: &str) -> Result<Entries, ManifestError> {
    let invalid = |field: String, message: &str| ManifestError {
        source: format!("{}: ConfigMap {name}", object.location),
        document: 0,
        line: None,
        field,
        message: message.to_owned(),
    };
    let mut entries = Entries::new();
    for (field, rule) in [("data", "must be text: put it in quotes"), ("binaryData", "must be base64")] {
        let listed = &object.value[field];
        if !listed.is_null() && !listed.is_object() {
            return Err(invalid(field.to_owned(), "must be a map from the names of files to their contents"));
        }
        for (entry, content) in listed.as_object().into_iter().flatten() {
            let invalid = |message| invalid(format!("{field}.{entry}"), message);
            if !is_entry_name(entry) {
                return Err(invalid(
                    "must have a name of letters, digits, '-', '_' and '.' that does not begin with '..'",
                ));
            }
            if entries.contains_key(entry) {
                return Err(invalid("is in data too: remove one of them"));
            }
            let content = if content.is_null() { &json!("") } else { content };
            let parsed: ConfigMap =
                serde_json::from_value(json!({ field: { entry: content } })).map_err(|_| invalid(rule))?;
            entries.extend(config_map::files(parsed));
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
    use serde_json::Value;

    use super::*;

    fn find_in(mut value: Value) -> Result<Option<Entries>, ManifestError> {
        value["metadata"] = json!({ "name": "settings" });
        find(&[Object { location: "a.yaml, line 1".to_owned(), value }], "default", "settings")
    }

    #[test]
    fn entries_are_text_or_base64() {
        let found = find_in(json!({ "data": { "a": "text", "empty": null }, "binaryData": { "b": "AP8=" } }));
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
