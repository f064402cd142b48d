//! Validates `[cache]` and `[storage]`.

use super::super::{Cache, Gossip, Overlay, Storage, bounds};
use super::formats::PATH;
use super::table::{Errors, TomlTable};

/// Parses `[cache]`. The other sections are given if they are valid.
pub(super) fn cache(
    mut t: TomlTable<'_, '_>,
    others: Option<(&Overlay, &Gossip)>,
    e: &mut Errors<'_>,
) -> Option<Cache> {
    let memory_bytes = t.optional_integer("memory_bytes", bounds::CACHE_BYTES.range(), e);
    let max = others.map(|(overlay, gossip)| Cache::max_memory_bytes(overlay.memory_bytes, gossip.store_bytes));
    if let Some(max) = max.filter(|max| memory_bytes.flatten() > Some(*max)) {
        let message = format!("must be at most {max}: raise overlay.memory_bytes, or lower gossip.store_bytes");
        t.error("memory_bytes", message, e);
    }
    let ttl_ms = t.optional_integer("ttl_ms", bounds::CACHE_TTL_MS.range(), e);
    let max_object_bytes = t.optional_integer("max_object_bytes", bounds::OBJECT_BYTES.range(), e);
    let bytes_per_second = t.optional_integer("bytes_per_second", bounds::TRANSFER_RATE.range(), e);
    t.finish(e);
    Some(Cache {
        memory_bytes: memory_bytes?,
        ttl_ms: ttl_ms?,
        max_object_bytes: max_object_bytes?,
        bytes_per_second: bytes_per_second?,
    })
}

/// Parses `[storage]`, which is optional.
pub(super) fn storage(
    mut t: TomlTable<'_, '_>,
    overlay: Option<&Overlay>,
    e: &mut Errors<'_>,
) -> Option<Option<Storage>> {
    let path = t.optional::<std::path::PathBuf>("path", PATH, e);
    let size_bytes = t.optional_integer("size_bytes", bounds::STORAGE_BYTES.range(), e);
    match (&path, size_bytes) {
        (Some(Some(_)), _) if overlay.is_some_and(|overlay| overlay.amnesia) => {
            t.error("path", "needs profile Macronode and overlay.amnesia = false: amnesia never writes to a disk", e);
        }
        (Some(Some(path)), _) if path.as_os_str().is_empty() => t.error("path", "must not be empty", e),
        (Some(Some(_)), Some(None)) => t.error("size_bytes", "is required with storage.path", e),
        (Some(None), Some(Some(_))) => t.error("path", "is required with storage.size_bytes", e),
        _ => {}
    }
    t.finish(e);
    Some(path?.zip(size_bytes?).map(|(path, size_bytes)| Storage { path, size_bytes }))
}
