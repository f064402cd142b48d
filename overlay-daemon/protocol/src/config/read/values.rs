//! Validates `[values]`.

use super::super::{MAX_SOURCES, Overlay, Values, bounds};
use super::table::{self, Errors, TomlTable};

/// Parses `[values]`. `overlay` is given if it is valid.
pub(super) fn values(mut t: TomlTable<'_, '_>, overlay: Option<&Overlay>, e: &mut Errors<'_>) -> Option<Values> {
    let memory_bytes = t.optional_integer("memory_bytes", bounds::VALUE_BYTES.range(), e);
    let max = overlay.map(|overlay| Values::max_memory_bytes(overlay.memory_bytes));
    if let Some(max) = max.filter(|max| memory_bytes.flatten() > Some(*max)) {
        t.error("memory_bytes", format!("must be at most {max}, a quarter of overlay.memory_bytes"), e);
    }
    let max_keys = t.optional_integer("max_keys", bounds::VALUE_KEYS.range(), e);
    let max_lifetime_ms = t.optional_integer("max_lifetime_ms", bounds::VALUE_LIFETIME_MS.range(), e);
    if overlay.is_some_and(|overlay| overlay.amnesia) && max_lifetime_ms.flatten() > Some(Values::AMNESIA_MS) {
        t.error("max_lifetime_ms", format!("must be at most {} (30 days) with overlay.amnesia", Values::AMNESIA_MS), e);
    }
    let tombstone_lifetime_ms = t.optional_integer("tombstone_lifetime_ms", bounds::TOMBSTONE_MS.range(), e);
    let source = |value: &_| table::parse(value, "a prefix that ends with '*', or a key");
    let sources = t.list("sources", 0..=MAX_SOURCES, Vec::new(), source, e);
    if let Some(problem) = sources.as_deref().and_then(Values::check_sources) {
        t.error("sources", problem, e);
    }
    t.finish(e);
    Some(Values {
        memory_bytes: memory_bytes?,
        max_keys: max_keys?,
        max_lifetime_ms: max_lifetime_ms?,
        tombstone_lifetime_ms: tombstone_lifetime_ms?,
        sources: sources?,
    })
}
