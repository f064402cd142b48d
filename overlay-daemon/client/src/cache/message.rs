//! The messages on a cache's topic.

use overlay_protocol::pack::CONTENT_TYPE as PACK;
use serde_json::Value;

use crate::cache_registry::Invalidation;

pub(super) const JSON: &str = "application/json";
const HEARTBEAT: &str = "application/vnd.rustyonions.overlay.heartbeat+json";
const CLOUD_EVENT: &str = "application/cloudevents+json";
/// The message that empties all caches.
pub(super) const CLEAR: &str = r#"{"clear":true}"#;

/// What a message tells a cache.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Notice {
    Invalidation(Invalidation),
    /// A relay has passed on every change up to a moment ago.
    Heartbeat,
}

/// Reads a message. None if it is not understood, and so may mean any key.
pub(super) fn parse(content_type: Option<&str>, payload: &[u8]) -> Option<Notice> {
    let essence = content_type.and_then(|text| text.split(';').next()).unwrap_or_default().trim();
    let has_type = |name: &str| essence.eq_ignore_ascii_case(name);
    let mut data: Value = serde_json::from_slice(payload).ok()?;
    if has_type(CLOUD_EVENT) {
        data = data.get_mut("data")?.take();
    }
    match data {
        Value::Array(items) if items.is_empty() && has_type(HEARTBEAT) => Some(Notice::Heartbeat),
        Value::Array(items) => {
            let items = if has_type(PACK) { items.into_iter().flat_map(unpack).collect() } else { items };
            let keys = serde_json::from_value(Value::Array(items)).ok()?;
            Some(Notice::Invalidation(Invalidation::Keys(keys)))
        }
        other => (other == serde_json::json!({"clear": true})).then_some(Notice::Invalidation(Invalidation::All)),
    }
}

/// An event of a pack is a key, or an array of keys.
fn unpack(event: Value) -> Vec<Value> {
    match event {
        Value::Array(keys) => keys,
        key => vec![key],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_a_clear_and_a_heartbeat_are_understood() {
        let keys = |keys: &[&str]| {
            let keys = keys.iter().map(ToString::to_string).collect();
            Some(Notice::Invalidation(Invalidation::Keys(keys)))
        };
        for (content_type, payload, want) in [
            (JSON, r#"["a","b"]"#, keys(&["a", "b"])),
            (JSON, "[]", keys(&[])),
            (PACK, r#"["a",["b","c"]]"#, keys(&["a", "b", "c"])),
            (CLOUD_EVENT, r#"{"id":"1","data":["a"]}"#, keys(&["a"])),
            (JSON, CLEAR, Some(Notice::Invalidation(Invalidation::All))),
            (HEARTBEAT, "[]", Some(Notice::Heartbeat)),
            ("Application/VND.rustyonions.overlay.heartbeat+json ; charset=utf-8", "[]", Some(Notice::Heartbeat)),
            (HEARTBEAT, r#"["a"]"#, keys(&["a"])),
            (JSON, r#"[["a"]]"#, None),
            (JSON, "[42]", None),
            (JSON, r#"{"clear":false}"#, None),
            (PACK, r#"[[["a"]]]"#, None),
            ("text/plain", "a", None),
        ] {
            assert_eq!(parse(Some(content_type), payload.as_bytes()), want, "{content_type} {payload}");
        }
    }
}
