//! An object as the command line and the sidecar describe it.

use std::time::SystemTime;

use overlay_client::{ObjectInfo, ObjectName};
use serde::Serialize;

use crate::time::rfc3339;

/// The members of its JSON.
#[derive(Debug, Serialize)]
pub struct ObjectJson {
    /// Its name.
    pub name: ObjectName,
    /// Its bytes.
    pub size: u64,
    /// Its media type.
    pub content_type: String,
    /// When its lifetime ends, in RFC 3339.
    pub expires: String,
}

impl From<ObjectInfo> for ObjectJson {
    fn from(info: ObjectInfo) -> Self {
        let seconds = info.expires.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        Self {
            name: info.name,
            size: info.size,
            content_type: info.content_type.unwrap_or_else(|| mime::APPLICATION_OCTET_STREAM.to_string()),
            expires: rfc3339(seconds.saturating_mul(1_000)).unwrap_or_default(),
        }
    }
}
