//! The settings for values. An unset one is not written, so the configuration's hash stays the same.

use serde::Serialize;

use super::{DaemonConfig, bounds};
use crate::identity::{MAX_TOPIC_BYTES, TopicFilter};

/// The most prefixes and keys with a source.
pub const MAX_SOURCES: usize = 64;

/// `[values]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Values {
    /// The part of `overlay.memory_bytes` that values may take. By default it is a sixteenth, and at most a quarter.
    pub memory_bytes: Option<u64>,
    /// The most keys, including deleted ones. The default is 100,000.
    pub max_keys: Option<u64>,
    /// The longest lifetime, which a value has unless its writer gives one. With amnesia, it is at most 30 days (I-8).
    pub max_lifetime_ms: Option<u64>,
    /// How long a deletion is remembered. The default is a day.
    pub tombstone_lifetime_ms: Option<u64>,
    /// Prefixes whose keys are unknown until a writer has marked them as complete, and single keys that are unknown until
    /// they are written.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<TopicFilter>,
}

/// The settings of [`Values`], with their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ValueLimits {
    pub memory_bytes: u64,
    pub max_keys: u64,
    pub max_ttl_ms: u64,
    /// The lifetime that amnesia imposes. A key whose value ends by it is unknown for as long again. None if
    /// `max_lifetime_ms` is set, which accepts the end of all values.
    pub imposed_ttl_ms: Option<u64>,
    pub tombstone_ms: u64,
    pub sources: Vec<TopicFilter>,
}

impl ValueLimits {
    /// The sources that are prefixes. Only these have a mark.
    pub fn source_prefixes(&self) -> impl Iterator<Item = &TopicFilter> {
        self.sources.iter().filter(|source| source.prefix().is_some())
    }
}

impl Values {
    /// The longest lifetime with amnesia.
    pub const AMNESIA_MS: u64 = *crate::object::TTL_MS.end();

    pub(super) fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    /// What values may take of a memory budget. After a partition they can take twice as much.
    #[must_use]
    pub fn max_memory_bytes(budget: u64) -> u64 {
        budget / 4
    }

    /// Says what is wrong with a list of sources.
    #[must_use]
    pub fn check_sources(sources: &[TopicFilter]) -> Option<String> {
        if let Some(source) = sources.iter().find(|source| source.as_str().len() > MAX_TOPIC_BYTES) {
            return Some(format!("\"{source}\" must have at most {MAX_TOPIC_BYTES} bytes, with its '*'"));
        }
        let mut pairs = sources.iter().flat_map(|outer| sources.iter().map(move |inner| (outer, inner)));
        let (outer, inner) = pairs.find(|(outer, inner)| outer != inner && outer.covers(inner))?;
        Some(format!("\"{inner}\" is within \"{outer}\", and a key has only one source: remove one of them"))
    }
}

impl DaemonConfig {
    /// The same configuration without the sources that are single keys, which a daemon of 0.12 refuses.
    pub(super) fn without_source_keys(&self) -> Self {
        let mut config = self.clone();
        config.values.sources.retain(|source| source.prefix().is_some());
        config
    }

    /// The limits for values.
    #[must_use]
    pub fn value_limits(&self) -> ValueLimits {
        let Values { memory_bytes, max_keys, max_lifetime_ms, tombstone_lifetime_ms, sources } = self.values.clone();
        ValueLimits {
            memory_bytes: memory_bytes.unwrap_or((self.overlay.memory_bytes / 16).max(bounds::VALUE_BYTES.min)),
            max_keys: max_keys.unwrap_or(100_000),
            max_ttl_ms: max_lifetime_ms.unwrap_or(if self.overlay.amnesia { Values::AMNESIA_MS } else { u64::MAX }),
            // Even without amnesia, values from before that was turned off have this lifetime.
            imposed_ttl_ms: max_lifetime_ms.is_none().then_some(Values::AMNESIA_MS),
            tombstone_ms: tombstone_lifetime_ms.unwrap_or(86_400_000),
            sources,
        }
    }
}
