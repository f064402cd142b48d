//! The names of the daemon's metrics that the operator reads, and of their labels.
//!
//! The operator decides by them whether a daemon may stop. It also reads the daemons of the last release, so a name
//! can't change. A metric that only people and alerts read is named where the daemon registers it.

#![allow(missing_docs, reason = "the help texts of the metrics describe them")]

pub const BUILD_INFO: &str = "overlay_build_info";
pub const PEERS_CONFIGURED: &str = "overlay_peers_configured";
pub const PEERS_CONNECTED: &str = "overlay_peers_connected";
pub const NOT_CURRENT: &str = "overlay_not_current";
pub const INFLIGHT: &str = "overlay_inflight";
pub const SESSIONS_ACTIVE: &str = "overlay_sessions_active";
pub const GOSSIP_THROTTLED_TIME_RATIO: &str = "overlay_gossip_throttled_time_ratio";
pub const ZONE_KNOWN: &str = "overlay_zone_known";
pub const CERTIFICATE_EXPIRY_TIMESTAMP_SECONDS: &str = "overlay_certificate_expiry_timestamp_seconds";
pub const TOKEN_EXPIRY_TIMESTAMP_SECONDS: &str = "overlay_token_expiry_timestamp_seconds";

pub const OBJECTS: &str = "overlay_objects";
pub const OBJECTS_UNPAIRED: &str = "overlay_objects_unpaired";
pub const OBJECTS_KEPT_FOR_VALUES: &str = "overlay_objects_kept_for_values";
pub const OBJECTS_SPARE: &str = "overlay_objects_spare";

pub const VALUES: &str = "overlay_values";
pub const VALUES_WITHOUT_SOURCE: &str = "overlay_values_without_source";
pub const VALUE_TARGETS: &str = "overlay_value_targets";
pub const VALUE_TOMBSTONES: &str = "overlay_value_tombstones";
pub const VALUE_BYTES: &str = "overlay_value_bytes";
pub const VALUE_TOMBSTONE_BYTES: &str = "overlay_value_tombstone_bytes";
pub const VALUE_KEYS_LIMIT: &str = "overlay_value_keys_limit";
pub const VALUE_BYTES_LIMIT: &str = "overlay_value_bytes_limit";
pub const VALUES_REMEMBERS_SINCE_SECONDS: &str = "overlay_values_remembers_since_seconds";
pub const VALUE_UNKNOWN_SOURCES: &str = "overlay_value_unknown_sources";
pub const VALUES_LOST_CONTENTS: &str = "overlay_values_lost_contents";
pub const VALUES_DEFAULT_EXPIRY_SECONDS: &str = "overlay_values_default_expiry_seconds";
pub const VALUES_CURRENT: &str = "overlay_values_current";
pub const VALUES_FULL: &str = "overlay_values_full";
pub const VALUES_WRONG_CLOCK: &str = "overlay_values_wrong_clock";

/// The label of [`BUILD_INFO`].
pub const VERSION_LABEL: &str = "version";
/// The label of [`NOT_CURRENT`].
pub const REASON_LABEL: &str = "reason";
/// The label of [`INFLIGHT`].
pub const PEER_LABEL: &str = "peer";
/// The value of [`PEER_LABEL`] for the sessions that don't belong to a configured peer.
pub const OTHER_PEER: &str = "other";
/// The label of [`OBJECTS`].
pub const ROLE_LABEL: &str = "role";
/// The value of [`ROLE_LABEL`] for the objects that a daemon keeps for their lifetime.
pub const KEPT_ROLE: &str = "kept";
