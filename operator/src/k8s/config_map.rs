//! The entries of a ConfigMap as files.

use std::collections::BTreeMap;

use hyper::body::Bytes;
use k8s_openapi::api::core::v1::ConfigMap;
use overlay_client::ObjectName;
use overlay_files::source::{Snapshot, SyncError};

/// The entries of `data` and `binaryData`, by their names.
pub(crate) fn files(config_map: ConfigMap) -> BTreeMap<String, Bytes> {
    let texts = config_map.data.into_iter().flatten().map(|(name, text)| (name, Bytes::from(text)));
    let binaries = config_map.binary_data.into_iter().flatten().map(|(name, bytes)| (name, Bytes::from(bytes.0)));
    texts.chain(binaries).collect()
}

/// The version of these files: their hash, by which the mesh names them too.
pub(crate) fn content(files: &BTreeMap<String, Bytes>) -> Result<ObjectName, SyncError> {
    Snapshot::of_files(files.clone())?.content_name()
}
