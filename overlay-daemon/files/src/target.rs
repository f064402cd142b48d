//! The *target*: a value in which the operator tells followers which version of a ConfigMap they should have.
//!
//! A pod gets its ConfigMap from a key of the mesh, and from the kubelet's volume. The key goes stale while no operator
//! runs, and the volume lags. If the key has version A and the volume has B, no timestamp says which is newer.
//!
//! So the operator asks the API server and writes a target at least every [`RENEWAL_INTERVAL`]. A follower that gets no
//! target for [`LAPSE`] trusts the kubelet. During a rollout, the target also names the new version and its canaries.

use std::collections::BTreeSet;

use overlay_client::{ObjectName, Topic, TopicFilter, decode_claims};
use overlay_protocol::grant::TARGET_PREFIX;
use serde::{Deserialize, Serialize};

pub use crate::timing::{LAPSE, RENEWAL_INTERVAL};

/// The format number of [`Target`]. Adding a member does not change the number.
const FORMAT: u32 = 1;

/// The two keys that accompany a ConfigMap's key. They are named after its hash, since that key may already have the
/// maximum length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetKeys {
    /// The key of the [`Target`].
    pub target: Topic,
    /// The key from which canaries get the user's ConfigMap, while the followed key has the stable version.
    pub new_version: Topic,
    /// The filter that matches both keys.
    pub both: TopicFilter,
}

impl TargetKeys {
    /// The keys that accompany `key`. None does not occur in practice.
    #[must_use]
    pub fn of(key: &str) -> Option<Self> {
        let target = format!("{TARGET_PREFIX}{:012x}", short_hash(key));
        Some(Self {
            new_version: format!("{target}/candidate").parse().ok()?,
            both: format!("{target}*").parse().ok()?,
            target: target.parse().ok()?,
        })
    }

    /// Whether a token names exactly this prefix. That is how the operator tells a follower to expect targets.
    pub(crate) fn are_granted_by(&self, token: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Claims {
            read: Vec<TopicFilter>,
        }
        decode_claims(token).is_some_and(|claims: Claims| claims.read.contains(&self.both))
    }
}

/// A hash of a follower's name. A target may list a thousand canaries, whose names would be too large.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FollowerId(u64);

impl FollowerId {
    /// The follower that reports with this application and name.
    #[must_use]
    pub fn of(application: &str, name: &str) -> Self {
        Self(short_hash(&format!("{}/{name}", application.trim_end_matches('/'))))
    }
}

/// Identifies a pod template by the label in which its controller puts the template's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TemplateHash(pub(crate) u64);

impl TemplateHash {
    /// None for an empty label, which is what the downward API gives for a missing one.
    #[must_use]
    pub fn of(label: &str) -> Option<Self> {
        (!label.is_empty()).then(|| Self(short_hash(label)))
    }
}

/// With `newTemplates: Latest`, the pod templates whose pods start with the stable version.
///
/// A release may change an image and its configuration together. So the pods of a new, *unlisted* template start with
/// the latest version, which is the user's ConfigMap.
///
/// Pods mount the list as a ConfigMap, so a follower chooses its first version without the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateList {
    /// The hash of the stable version. It tells an empty ConfigMap from a missing optional volume, which
    /// looks the same.
    pub(crate) stable: ObjectName,
    pub(crate) listed: BTreeSet<TemplateHash>,
}

impl TemplateList {
    /// The key of the ConfigMap under which the list is stored as JSON. An incompatible format would get another key.
    pub const FILE: &str = "templates.json";
}

/// A hash of 48 bits, which every JSON parser represents exactly.
pub(crate) fn short_hash(text: &str) -> u64 {
    ObjectName::of(text.as_bytes()).0.iter().take(6).fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// The versions that the followers of a key should have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    format: u32,
    /// The hash of the stable version.
    pub(crate) content: ObjectName,
    /// The name of the ConfigMap that has the stable version.
    #[serde(rename = "original")]
    pub(crate) config_map: String,
    #[serde(rename = "candidate", default, skip_serializing_if = "Option::is_none")]
    pub(crate) new_version: Option<NewVersion>,
    /// Whether `config_map` is immutable. The kubelet never updates such a volume, even if the ConfigMap is replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) immutable: bool,
    /// The version that was rolled back, while the user's ConfigMap still has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failed: Option<ObjectName>,
    /// None unless the pods of new templates may have another version than the stable one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) new_templates: Option<NewTemplates>,
}

/// The part of a target for the pods of unlisted templates. See [`TemplateList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewTemplates {
    pub(crate) listed: BTreeSet<TemplateHash>,
    pub(crate) latest: ObjectName,
    /// The pods that are still starting, and so switch to `latest`. The others keep their version.
    pub(crate) starting: BTreeSet<FollowerId>,
}

/// The version that a rollout is trying, and the followers that should have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewVersion {
    pub(crate) content: ObjectName,
    #[serde(rename = "chosen")]
    pub(crate) canaries: BTreeSet<FollowerId>,
}

impl Target {
    /// A target that gives all followers the version `content`, which is in the ConfigMap named `config_map`.
    #[must_use]
    pub fn new(content: ObjectName, config_map: &str) -> Self {
        Self {
            format: FORMAT,
            content,
            config_map: config_map.to_owned(),
            new_version: None,
            immutable: false,
            failed: None,
            new_templates: None,
        }
    }

    /// Says whether the ConfigMap is immutable.
    #[must_use]
    pub fn with_immutable(self, immutable: bool) -> Self {
        Self { immutable, ..self }
    }

    /// Parses a target. None for an invalid value or an unknown format, which a follower treats as if no
    /// target had come.
    pub(crate) fn decode(content: &[u8]) -> Option<Self> {
        serde_json::from_slice(content).ok().filter(|target: &Self| target.format == FORMAT)
    }

    /// The new version, if this follower is a canary.
    pub(crate) fn new_version_for(&self, follower: FollowerId) -> Option<ObjectName> {
        let new_version = self.new_version.as_ref()?;
        new_version.canaries.contains(&follower).then_some(new_version.content)
    }
}
