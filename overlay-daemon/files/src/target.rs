//! The value in which the operator tells followers which content of a ConfigMap they should have.
//!
//! A key may be stale while no operator runs, and the kubelet's volume lags behind. Their times can't be compared. So the
//! operator keeps writing a *target*, each time after it has asked the API server. A follower that hears none trusts the kubelet.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_client::{ObjectName, Topic, TopicFilter, decode_claims};
use serde::{Deserialize, Serialize};

/// The keys of all targets and candidates begin with this.
pub const PREFIX: &str = ".overlay/targets/";
/// The operator writes each target at least this often.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
/// A target is in force for this long. By then, the kubelet has caught up with it, since it syncs every 60 to 90 s.
pub const LAPSE: Duration = Duration::from_secs(120);
/// The version of [`Target`]. Members may be added without a new one.
const FORMAT: u32 = 1;

/// The keys that accompany the key of a ConfigMap. They have its hash, since the key itself may have the maximum length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetKeys {
    /// It has the [`Target`].
    pub target: Topic,
    /// With a rollout, it has the ConfigMap's content, while the key itself has the stable one.
    pub new_version: Topic,
    /// The prefix of both.
    pub both: TopicFilter,
}

impl TargetKeys {
    /// The keys that accompany `key`. None does not occur in practice.
    #[must_use]
    pub fn of(key: &str) -> Option<Self> {
        let target = format!("{PREFIX}{:012x}", short_hash(key));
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

/// Identifies a follower in a target, where a thousand names would take too much room.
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
/// Pods mount the list as a ConfigMap, so a follower chooses its first version without the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateList {
    /// A missing optional volume looks like an empty ConfigMap. This hash tells the two apart.
    pub(crate) stable: ObjectName,
    pub(crate) listed: BTreeSet<TemplateHash>,
}

impl TemplateList {
    /// The key of the ConfigMap under which the list is stored as JSON. An incompatible format would get another key.
    pub const FILE: &str = "templates.json";
}

/// It has 48 bits, which every reader of JSON represents exactly.
pub(crate) fn short_hash(text: &str) -> u64 {
    ObjectName::of(text.as_bytes()).0.iter().take(6).fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// What the followers of a key should have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    format: u32,
    pub(crate) content: ObjectName,
    /// The ConfigMap that has this content.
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

/// What a target says to the pods of unlisted templates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewTemplates {
    pub(crate) listed: BTreeSet<TemplateHash>,
    pub(crate) latest: ObjectName,
    /// The pods that are still starting, and so switch to `latest`. The others keep their version.
    pub(crate) starting: BTreeSet<FollowerId>,
}

/// A content that only some followers should have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewVersion {
    pub(crate) content: ObjectName,
    #[serde(rename = "chosen")]
    pub(crate) canaries: BTreeSet<FollowerId>,
}

impl Target {
    /// All followers should have this content, which is that of the ConfigMap `config_map`.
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

    /// None if the content is no target, or has a later format. That counts as silence.
    pub(crate) fn decode(content: &[u8]) -> Option<Self> {
        serde_json::from_slice(content).ok().filter(|target: &Self| target.format == FORMAT)
    }

    pub(crate) fn new_version_for(&self, follower: FollowerId) -> Option<ObjectName> {
        let new_version = self.new_version.as_ref()?;
        new_version.canaries.contains(&follower).then_some(new_version.content)
    }
}
