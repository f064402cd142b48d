//! `status.trust`: the keys of the installation, as a mesh has them.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The keys that a mesh's credentials were last written for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrustStatus {
    /// The CA, which issues certificates.
    pub ca: KeyStatus,
    /// The token root, which signs tokens.
    pub token_root: KeyStatus,
}

/// A key of the installation, and how far its rotation is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KeyStatus {
    /// Stable: one key. Distributing: a new key is trusted too, and the old one still signs. Retiring: the new key
    /// signs, and the old one is still trusted.
    #[schemars(with = "String")]
    pub phase: RotationPhase,
    /// The id of the key that signs.
    pub signing: String,
    /// The ids of all trusted keys.
    pub trusted: Vec<String>,
    /// When the current phase of the key's rotation ends. In the phase Distributing, it is absent until every mesh has
    /// the new key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub until: Option<Time>,
}

/// How far the rotation of a key is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationPhase {
    /// A new key is trusted too.
    Distributing,
    /// An old key is still trusted.
    Retiring,
    /// There is one key.
    #[default]
    #[serde(other)]
    Stable,
}
