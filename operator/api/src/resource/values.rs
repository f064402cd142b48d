//! `spec.values`: room for values, and which of them have a source.

use overlay_protocol::config::{MAX_SOURCES, bounds};
use overlay_protocol::identity::TopicFilter;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::duration::{Duration, within};
use super::files::{ConfigMapSource, MAX_CONFIG_MAPS, config_maps, is_within};
use super::rollout::NewTemplates;
use super::size::{Size, from_one_mebibyte};

/// Limits and sources of values. Every daemon has all values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = require_one_source_per_key, transform = require_new_templates)]
pub struct Values {
    /// How much of limits.memory each daemon may use for the key-value store: at most a quarter, and by default a
    /// sixteenth. Each key takes 139 bytes in addition to its name, its content type and its value. Range: 1Mi to
    /// 999Gi. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "from_one_mebibyte")]
    pub memory: Option<Size>,
    /// The maximum number of keys in the key-value store. Keys that were deleted within tombstoneLifetime count too.
    /// Default: 100000. Range: 1 to 10000000. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::VALUE_KEYS.min, max = bounds::VALUE_KEYS.max))]
    pub max_keys: Option<u32>,
    /// How long a value lasts if its writer sets no ttl. A writer can't set a longer ttl. With amnesia (daemons keep
    /// everything in memory), values expire after 720h (30 days) by default, which is also the maximum. Without
    /// amnesia, there is no limit by default. If you want your values to expire, set this field, even to 720h. Readers
    /// then get 404 for an expired key. If you leave the field unset, a key that expires after the default 720h counts
    /// as lost, unless it has a source. Readers get 503 for a lost key. The condition ValuesReady warns you seven days
    /// before a key is lost. Range: 10s to 87600h. A change of the lifetime applies to later writes, without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "within::<{ bounds::VALUE_LIFETIME_MS.min }, { bounds::VALUE_LIFETIME_MS.max }>")]
    pub max_lifetime: Option<Duration>,
    /// How long the daemons remember that a key was deleted. If daemons are cut off from each other for longer, deleted
    /// keys can return. Default: 24h. Range: 10s to 720h. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "within::<{ bounds::TOMBSTONE_MS.min }, { bounds::TOMBSTONE_MS.max }>")]
    pub tombstone_lifetime: Option<Duration>,
    /// Prefixes of keys, such as revoked/*, that have a source: a program of yours that has the data outside the mesh,
    /// and writes it again after data loss. Until the source has filled a prefix and marked it as complete, the mesh
    /// can't tell whether a missing key exists, so readers get 503 for it instead of 404. At most 64. A change applies
    /// without a restart.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "sources")]
    pub sources: Vec<TopicFilter>,
    /// ConfigMaps that the operator copies to the mesh's key-value store. It writes each one after every change, after
    /// the mesh has lost it, and before it expires there. If a ConfigMap is missing, the mesh keeps its last version.
    /// At most 32. A change applies without a restart.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "config_maps")]
    pub config_maps: Vec<ConfigMapSource>,
}

impl Values {
    /// All prefixes that have a source: those of `sources`, and those of ConfigMaps.
    #[must_use]
    pub fn source_prefixes(&self) -> Vec<TopicFilter> {
        let of_config_maps = self.config_maps.iter().filter_map(|config_map| config_map.keys.as_ref());
        let unlisted = of_config_maps.filter(|prefix| !self.sources.contains(prefix));
        self.sources.iter().chain(unlisted).cloned().collect()
    }

    /// Those prefixes, and the single keys of ConfigMaps.
    #[must_use]
    pub fn all_sources(&self) -> Vec<TopicFilter> {
        let mut sources = self.source_prefixes();
        for key in self.config_maps.iter().filter_map(|config_map| config_map.key.as_ref()) {
            // A daemon refuses a key that has two sources.
            if !sources.iter().any(|source| source.covers(key)) {
                sources.push(key.clone());
            }
        }
        sources
    }
}

fn require_one_source_per_key(schema: &mut Schema) {
    let overlap = format!(
        "has(c.key) && {} || has(c.keys) && c.keys != s && ({} || {})",
        is_within("c.key", "s"),
        is_within("c.keys", "s"),
        is_within("s", "c.keys"),
    );
    let has_one = "!has(self.configMaps) || !has(self.sources)";
    let rules = json!([
        {
            "rule": format!("{has_one} || !self.configMaps.exists(c, self.sources.exists(s, {overlap}))"),
            "message": "must not overlap with a prefix of sources, since a key has only one source: use another key, or \
                        remove that prefix from sources",
            "fieldPath": ".configMaps",
        },
        {
            "rule": format!("{has_one} || size(self.configMaps) + size(self.sources) <= {MAX_SOURCES}"),
            "message": format!("must have at most {MAX_SOURCES} entries together with sources"),
            "fieldPath": ".configMaps",
        },
    ]);
    schema.insert("x-kubernetes-validations".to_owned(), rules);
}

/// Adds the rule that a new rollout sets `newTemplates`. A rollout is new unless the stored object has one for the same
/// key that lacks the field too.
///
/// Kubernetes 1.29 has no `optionalOldSelf`, and so checks only updates. The rule selects with `.?`, which compiles whether
/// `oldSelf` is optional or not. It visits the stored list by index, because the API server takes the result of `orValue`
/// for unbounded.
fn require_new_templates(values: &mut Schema) {
    let Some(Value::Array(rules)) = values.get_mut("x-kubernetes-validations") else { return };
    let indexes: Vec<usize> = (0..MAX_CONFIG_MAPS).collect();
    let stored = "oldSelf.?configMaps[?i]";
    rules.push(json!({
        "rule": format!(
            "!has(self.configMaps) || self.configMaps.all(c, !has(c.key) || !has(c.rollout) || has(c.rollout.newTemplates) || \
             {indexes:?}.exists(i, {stored}.?key.orValue('') == c.key && {stored}.?rollout.hasValue() && \
             !{stored}.?rollout.?newTemplates.hasValue()))"
        ),
        "optionalOldSelf": true,
        "fieldPath": ".configMaps",
        "message": format!("must set rollout.newTemplates in each new rollout: {}", NewTemplates::ADVICE),
    }));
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
