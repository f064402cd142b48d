//! The parts of the status that say which daemons are lost, and whether the mesh would survive the loss of a zone.
//!
//! They are also the operator's memory of both, which outlasts edits of the spec and a change of the leader.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::timestamp::time;

/// A loss of daemons.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DaemonLoss {
    /// The pods that must be ready again, or gone, before the loss ends. They are named after a few seconds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<String>,
    /// Whether the mesh had been ready with its current spec, so that the operator has nothing left to apply.
    pub spec_was_ready: bool,
}

/// The protection of a mesh against the loss of a zone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ZoneStatus {
    /// Protected: the mesh would survive the loss of any one zone. Unprotected: it would not. Unknown: the operator
    /// cannot tell, for example while a daemon is not ready.
    #[schemars(with = "String")]
    pub protection: ZoneProtection,
    /// Why the mesh is not protected, or why that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Whether the mesh has been protected, and so gets a warning when it no longer is.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_protected: bool,
    /// When the protection ended. It is present for as long as status.warnings says so.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "time")]
    pub ended_at: Option<Time>,
}

/// Whether a mesh would survive the loss of a zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ZoneProtection {
    /// It would.
    Protected,
    /// It would not.
    Unprotected,
    /// The operator cannot tell.
    #[default]
    #[serde(other)]
    Unknown,
}
