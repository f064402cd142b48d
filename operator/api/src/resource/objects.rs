//! `spec.cache` and `spec.storage`: room for objects.

use overlay_protocol::config::bounds;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::{Duration, within};
use super::size::{Size, from_one_mebibyte};

/// Limits for objects, of each daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Cache {
    /// How much of limits.memory each daemon may use for objects (stored blobs). You may set up to three quarters, but
    /// more than half can shorten the history of messages. The default is a quarter. If limits.memory is below 86Mi
    /// (683Mi with profile Macronode), the default shrinks to as little as an eighth, to leave room for messages.
    /// Range: 1Mi to 999Gi. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "from_one_mebibyte")]
    pub memory: Option<Size>,
    /// How long a cached copy of an object stays after its last use. The object's keepers, the two daemons that store
    /// it, ignore this field. They keep the object for the lifetime that it got when it was stored. Default: 10m.
    /// Range: 1s to 720h. A change applies without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "within::<{ bounds::CACHE_TTL_MS.min }, { bounds::CACHE_TTL_MS.max }>")]
    pub ttl: Option<Duration>,
    /// The maximum size of one object. By default, an object may be as large as the daemons have capacity for. Range:
    /// 1Mi to 999Gi, but a setting above 256Gi acts as 256Gi. A change applies without a restart.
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
    /// The capacity for objects (stored blobs) on the volume of each daemon. Each Gi in use also takes 2.5Mi of
    /// cache.memory. Range: 8Mi to 999Gi. A change restarts the pods.
    pub size: Size,
    /// The StorageClass of a claim that is created and deleted with each pod, and is about a tenth larger than size.
    /// Without it, the volume is an emptyDir on the node's disk, which the pods request as ephemeral-storage. At most 253
    /// characters. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9]+((-+|[.])[a-z0-9]+)*$"))]
    pub storage_class_name: Option<String>,
}
