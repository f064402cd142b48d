//! The names and contents of a backup's files.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use overlay_client::{ObjectName, TopicFilter, Value, ValueSet};
use overlay_formats::time::rfc3339;
use overlay_protocol::config::Values;
use overlay_protocol::values::{Entry, NEVER};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The name of the index, which has the version of the format.
pub(super) const INDEX: &str = "values.v1.ndjson";
pub(super) const ORIGIN: &str = "backup.json";
pub(super) const CHECKSUMS: &str = "checksums.b3";
pub(super) const OBJECTS: &str = "objects/";
/// A restore holds the index in memory. This is enough for 256 MiB of values in base64.
pub(super) const MAX_INDEX_BYTES: u64 = 512 << 20;
/// The size of a header in tar. Contents are padded to a multiple of it.
pub(super) const BLOCK_BYTES: usize = 512;

/// What a backup was made of.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) prefix: TopicFilter,
    /// Since when the mesh had lost no write, in RFC 3339.
    pub(super) remembers_since: String,
}

/// A key that was neither absent nor had a value.
pub(super) struct UnknownKey {
    pub(super) key: String,
    /// When the mesh would have begun to call it absent.
    pub(super) until_ms: u64,
    /// Whether its value has reached the 30 days of amnesia.
    pub(super) has_expired: bool,
}

impl UnknownKey {
    /// The key of the tombstone of a lost content.
    pub(super) fn of_tombstone(tombstone: &Entry) -> Self {
        let until_ms = tombstone.lost_until_ms().unwrap_or(NEVER);
        // Only such a key is unknown for exactly that long.
        let has_expired = until_ms.saturating_sub(tombstone.stamp().at_ms) == Values::AMNESIA_MS;
        Self { key: tombstone.key().to_owned(), until_ms, has_expired }
    }

    /// The key of a large value whose content is lost, before the mesh has noticed that.
    pub(super) fn of_value(value: &Entry) -> Self {
        let mut until_ms = value.stamp().at_ms;
        if value.may_have_imposed_lifetime(Values::AMNESIA_MS) {
            until_ms = until_ms.saturating_add(Values::AMNESIA_MS);
        }
        Self { key: value.key().to_owned(), until_ms, has_expired: false }
    }
}

/// Unlike the line of a list, it has the exact bytes, and an end only if the writer has chosen one.
pub(super) fn value_line(value: &Value) -> String {
    let mut line = json!({"key": value.key()});
    if let Some(content_type) = value.content_type() {
        line["content_type"] = content_type.into();
    }
    if !value.entry().has_default_lifetime() {
        line["expires"] = rfc3339(value.entry().stamp().at_ms).into();
    }
    if let Some(name) = value.object() {
        line["object"] = name.to_string().into();
    }
    if let Some(content) = value.bytes() {
        line["data_base64"] = STANDARD.encode(content).into();
    }
    format!("{line}\n")
}

/// This is the line of a saved list for a content that is lost. So version 0.12 sets the other values, names this key,
/// and neither deletes a key nor completes a source.
pub(super) fn unknown_line(unknown: &UnknownKey) -> String {
    let mut line = json!({"key": unknown.key, "object": ValueSet::NO_OBJECT, "size": 0});
    if unknown.until_ms != NEVER {
        line["expires"] = rfc3339(unknown.until_ms).into();
    }
    format!("{line}\n")
}

pub(super) fn checksum_line(file: &str, content: &[u8]) -> String {
    format!("{}  {file}", blake3::hash(content))
}

/// tar would take a name with a colon for that of another host.
pub(super) fn object_path(name: ObjectName) -> String {
    format!("{OBJECTS}{}", name.to_string().replace(':', "-"))
}

/// The object that a file of this name holds, if any.
pub(super) fn object_of(file: &str) -> Option<ObjectName> {
    format!("b3:{}", file.strip_prefix("b3-")?).parse().ok()
}

/// Whether a file has the name of an index in any version of the format.
pub(super) fn is_any_index(file: &str) -> bool {
    file.starts_with("values.v")
}

pub(super) fn padding(size: u64) -> usize {
    let in_last_block = usize::try_from(size % BLOCK_BYTES as u64).unwrap_or(0);
    (BLOCK_BYTES - in_last_block) % BLOCK_BYTES
}

#[cfg(test)]
mod tests {
    use overlay_protocol::values::model::entry::{Kind, Version};

    use super::*;

    #[test]
    fn a_key_without_a_ttl_stays_unknown_for_30_days_after_its_end() {
        let month_ms = Values::AMNESIA_MS;
        let draft = Entry::new(Kind::Bytes, "a", "", b"1", None).unwrap();
        let value = draft.written(Version { clock: 0, tag: 0 }, 0, month_ms);
        for (unknown, has_expired) in [
            (UnknownKey::of_value(&value), false),
            (UnknownKey::of_tombstone(&value.lost(1_000, 2 * month_ms)), false),
            (UnknownKey::of_tombstone(&value.lost(month_ms, 2 * month_ms)), true),
        ] {
            assert_eq!((unknown.until_ms, unknown.has_expired), (2 * month_ms, has_expired));
        }
    }
}
