//! Turns the entries of a ConfigMap into files, and computes the hash that identifies them.
//!
//! The operator writes a ConfigMap to the mesh as one archive of a folder, with a file for each entry. The hash of that
//! archive names the ConfigMap's *version*. Pods report the same hash for the files that they have applied, so the
//! operator can compare a ConfigMap with the mesh and with the pods.

use std::collections::BTreeMap;

use hyper::body::Bytes;
use k8s_openapi::api::core::v1::ConfigMap;
use overlay_client::ObjectName;
use overlay_files::source::{Snapshot, SyncError};

/// The entries of `data` and `binaryData`, by their names.
pub fn files(config_map: ConfigMap) -> BTreeMap<String, Bytes> {
    let texts = config_map.data.into_iter().flatten().map(|(name, text)| (name, Bytes::from(text)));
    let binaries = config_map.binary_data.into_iter().flatten().map(|(name, bytes)| (name, Bytes::from(bytes.0)));
    texts.chain(binaries).collect()
}

/// The version of these files: the hash of their archive, which the code calls `content`.
///
/// Fails if a name can't be that of a file directly in a folder.
pub fn content(files: &BTreeMap<String, Bytes>) -> Result<ObjectName, SyncError> {
    Snapshot::of_files(files.clone())?.content_name()
}
