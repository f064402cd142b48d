//! `spec.values`: room for values, and which of them have a source.

use overlay_core::config::{MAX_SOURCES, bounds};
use overlay_core::identity::TopicFilter;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::duration::{Duration, within};
use super::size::{Size, from_one_mebibyte};

/// Limits for values. Every daemon has all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Values {
    /// The part of limits.memory that values may take, at most a quarter. Without it, a sixteenth. A key takes 139 bytes
    /// besides its name, content type and content. Range: 1Mi to 999Gi. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "from_one_mebibyte")]
    pub memory: Option<Size>,
    /// The most keys, including those that were deleted within tombstoneLifetime. Default: 100000. Range: 1 to 10000000. A
    /// change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::VALUE_KEYS.min, max = bounds::VALUE_KEYS.max))]
    pub max_keys: Option<u32>,
    /// The longest lifetime, which a value has unless its writer gives one. With amnesia it is at most 720h, and that is its
    /// default. Otherwise there is no limit by default. Range: 10s to 87600h. A change applies to later writes, without a
    /// restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "within::<{ bounds::VALUE_LIFETIME_MS.min }, { bounds::VALUE_LIFETIME_MS.max }>")]
    pub max_lifetime: Option<Duration>,
    /// How long a deletion is remembered. If daemons are apart for longer, deleted keys can return. Default: 24h. Range: 10s
    /// to 720h. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "within::<{ bounds::TOMBSTONE_MS.min }, { bounds::TOMBSTONE_MS.max }>")]
    pub tombstone_lifetime: Option<Duration>,
    /// Prefixes such as revoked/*, whose original lives with a writer. Until that has filled one and marked it as complete, a
    /// key in it is unknown instead of absent. At most 64. A change applies without a restart.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "sources")]
    pub sources: Vec<TopicFilter>,
}

fn sources(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "maxItems": MAX_SOURCES, "x-kubernetes-list-type": "set",
        "items": {
            "type": "string", "minLength": 1, "maxLength": 255,
            "x-kubernetes-validations": [{
                "rule": r"size(bytes(self)) <= 255 && self.matches('^[^*\\p{Cc}]*[*]$')",
                "message": "must be the beginning of keys followed by '*', such as revoked/*, in at most 255 bytes",
            }],
        },
        "x-kubernetes-validations": [{
            "rule": "self.all(a, self.all(b, a == b || size(b) == 0 || !a.startsWith(b.substring(0, size(b) - 1))))",
            "message": "must not list a prefix within another one, since a key has only one source",
        }],
    })
}
