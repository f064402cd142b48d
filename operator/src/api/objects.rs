//! `spec.cache` and `spec.storage`: room for objects.

use overlay_core::config::bounds;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::{Duration, within};
use super::size::{Size, from_one_mebibyte};

/// Limits for objects, of each daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Cache {
    /// The part of limits.memory that objects may take, at most three quarters. Above half, fewer messages are kept.
    /// Without it, a quarter, or an eighth if limits.memory is lowered so far that messages need the rest. Range: 1Mi to
    /// 999Gi. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "from_one_mebibyte")]
    pub memory: Option<Size>,
    /// How long after its last use a copy stays at daemons other than its two keepers. The lifetime of an object is set
    /// when it is put. Default: 10m. Range: 1s to 720h. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "within::<{ bounds::CACHE_TTL_MS.min }, { bounds::CACHE_TTL_MS.max }>")]
    pub ttl: Option<Duration>,
    /// The size of the largest object. Without it, whatever fits; never more than 256Gi. Range: 1Mi to 999Gi. A change
    /// applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "from_one_mebibyte")]
    pub max_object_size: Option<Size>,
    /// Bytes of objects that a daemon sends to all its peers together in a second, such as 20M. Without it, 10G. Range:
    /// 1Mi to 999Gi. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "from_one_mebibyte")]
    pub rate: Option<Size>,
}

/// A volume for objects, which lasts as long as its pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Storage {
    /// What objects may take on the volume of each daemon. Each Gi in use also takes 2.5Mi of cache.memory. Range: 8Mi to
    /// 999Gi. A change restarts the pods.
    pub size: Size,
    /// The StorageClass of a claim that is created and deleted with each pod, and is about a tenth larger than size.
    /// Without it, the volume is an emptyDir on the node's disk, which the pods request as ephemeral-storage. At most 253
    /// characters. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9]+((-+|[.])[a-z0-9]+)*$"))]
    pub storage_class_name: Option<String>,
}
