//! `status.configMaps` and `status.files`: whether the mesh has each ConfigMap, and which pods have their files.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use overlay_protocol::identity::TopicFilter;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::files::ConfigMapSource;
use super::rollout::{RolloutState, RolloutStatus};
use super::warning::Warning;

/// An entry of spec.values.configMaps that is in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConfigMapStatus {
    /// The name of the ConfigMap.
    pub name: String,
    /// The key, or the prefix of keys, under which the operator writes the ConfigMap to the mesh's key-value store.
    #[schemars(with = "String")]
    pub target: TopicFilter,
    /// Whether the operator has written the ConfigMap to the mesh: Written, Pending or Failed. After a failure, the
    /// operator tries again. With a rollout, a version counts as written only once it has been rolled out successfully.
    #[schemars(with = "String")]
    pub state: ConfigMapState,
    /// The resourceVersion of the ConfigMap that the operator last wrote to the mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
    /// Why the ConfigMap is not written to the mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// LookupFailed, if the message says that the operator cannot resolve the names of the mesh. Otherwise it is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub message_kind: Option<MessageKind>,
    /// The progress of the ConfigMap's rollout, which tests each change on canary pods first. It is present if the
    /// ConfigMap's item in spec.values.configMaps sets rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
}

impl ConfigMapStatus {
    /// The entry of the spec that it describes.
    #[must_use]
    pub fn source(&self) -> ConfigMapSource {
        let name = self.name.clone();
        let rollout = self.rollout.as_ref().map(|rollout| rollout.settings.clone());
        match self.target.prefix() {
            Some(_) => ConfigMapSource { name, key: None, keys: Some(self.target.clone()), rollout },
            None => ConfigMapSource { name, key: Some(self.target.clone()), keys: None, rollout },
        }
    }

    /// The rollout that keeps the ConfigMap's content from most pods, unless something else is wrong.
    #[must_use]
    pub fn trial(&self) -> Option<&RolloutStatus> {
        self.rollout.as_ref().filter(|rollout| rollout.candidate.is_some() && rollout.message == self.message)
    }

    /// The state of [`Self::trial`].
    #[must_use]
    pub fn trial_state(&self) -> Option<RolloutState> {
        self.trial().map(|trial| trial.state)
    }

    /// Says in one sentence why the mesh lacks the ConfigMap.
    #[must_use]
    pub fn problem(&self) -> String {
        let reason = self.message.as_deref().unwrap_or("the operator has not read this version yet");
        match self.trial() {
            Some(_) => format!("ConfigMap {}: {reason}", self.name),
            None => format!("ConfigMap {} is not written to {}: {reason}", self.name, self.target),
        }
    }
}

/// The cause in the message of a ConfigMap or key, where a program has to know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageKind {
    /// The operator cannot resolve the names of the mesh's Services.
    LookupFailed,
    /// A kind that a later operator has written.
    #[serde(other)]
    Unknown,
}

/// How the last attempt to write a ConfigMap has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigMapState {
    /// The mesh has accepted it.
    Written,
    /// It has failed, and the operator tries again.
    Failed,
    /// There has been none.
    #[serde(other)]
    Pending,
}

/// An entry of an application's files that new pods get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileEntry {
    /// The key in the mesh whose value the pods get as files.
    #[schemars(with = "String")]
    pub key: TopicFilter,
    /// Whether the application's pods start even if these files are missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// Whether the program in the pod is notified of each new version of the files, and so can refuse it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub notify: bool,
    /// A hash of the settings that decide what a running pod does with this key.
    pub hash: String,
}

impl FileEntry {
    /// What stands before each entry's hash in the annotation of a pod.
    pub const SEPARATOR: &str = "+";

    /// Whether a pod with this annotation was created with this entry.
    #[must_use]
    pub fn is_in(&self, annotation: &str) -> bool {
        self.index_in(annotation).is_some()
    }

    /// The index that the entry had then.
    #[must_use]
    pub fn index_in(&self, annotation: &str) -> Option<usize> {
        annotation.split(Self::SEPARATOR).skip(1).position(|hash| hash == self.hash)
    }
}

/// An entry of files that takes the place of a pod's own volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Takeover {
    /// The index of the item in the application's files that replaces the pod's own ConfigMap volume.
    pub entry: usize,
    /// The ConfigMap that the replaced volume names.
    pub config_map: String,
    /// The ConfigMap that the pod mounts in order to have files at its start. With a rollout, it is the operator's copy
    /// of the stable version, the last one that was rolled out successfully. With newTemplates: Latest, the pods of a
    /// new pod template also mount that copy, but start with what your own ConfigMap holds now.
    pub original: String,
    /// The name of the operator's ConfigMap that lists the pod templates whose pods start with the stable version, the
    /// last one that was rolled out successfully. It is present only with newTemplates: Latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template_list: Option<String>,
    /// The path at which the pod must mount the ConfigMap's volume for it to be replaced. If absent, the path does not
    /// matter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount_path: Option<String>,
}

/// Who sends the signals in a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignalSender {
    /// The user id of the container overlay-files, which sends the signals. If absent, it comes from the pod's own
    /// settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<i64>,
}

/// A key that applications get as files, and how many pods have applied its current version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileStatus {
    /// The key in the mesh whose value the pods get as files.
    #[schemars(with = "String")]
    pub key: TopicFilter,
    /// The BLAKE3 hash of the key's current version, if the key has a value. Only its first 16 digits are shown,
    /// unless the key is written from a ConfigMap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// Whether the pods have applied the key's current version. Applied: every pod has applied it. Refused: at least
    /// one pod has refused it, not counting pods that are being replaced. Pending: neither is the case.
    #[schemars(with = "String")]
    pub state: FileState,
    /// The number of running pods that should have this key as files.
    pub pods: i32,
    /// The number of running pods that have applied the key's current version.
    pub applied: i32,
    /// The number of running pods that have refused the key's current version.
    pub refused: i32,
    /// The number of pods that have been crashing or unready since the key last changed, not counting pods that are
    /// being replaced. These pods don't count as applied.
    #[serde(default)]
    pub unhealthy: i32,
    /// How many of the pods that count as applied have no notify setting for this key. These pods have the current
    /// version, but nobody has asked their program whether it can load the files.
    #[serde(default)]
    pub unasked: i32,
    /// Why the operator can't tell which pods have the key's current version, or why the key has no version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// LookupFailed, if the message says that the operator cannot resolve the names of the mesh. Otherwise it is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub message_kind: Option<MessageKind>,
    /// Up to three pods that have not applied the key's current version. Pods that have failed come first, and pods
    /// that are being replaced come last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<PodBehind>,
    /// Warnings that a change may not reach some programs, for example because their pods read the ConfigMap into
    /// environment variables. Warnings do not affect the field state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The kind, problem and remedy of each warning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warning_details: Vec<Warning>,
    /// The last change of the key's value. It stays in the status while the mesh is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_change: Option<FileChange>,
}

impl FileStatus {
    /// Whether pods have failed on the content, even if they are gone by now.
    #[must_use]
    pub fn has_failures(&self) -> bool {
        self.last_change.as_ref().is_some_and(|change| !change.failures.is_empty())
    }

    /// Says in one line who has the content, and why the first of the others has not.
    #[must_use]
    pub fn summary(&self) -> String {
        let count = format!("{} of {} pods have applied {}", self.applied, self.pods, self.key);
        match (&self.message, self.behind.first()) {
            (Some(message), _) => format!("{count}: {message}"),
            (None, Some(PodBehind { pod, reason })) => format!("{count}. {pod} {reason}"),
            (None, None) => count,
        }
    }
}

/// What the pods make of the present content of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileState {
    /// Every running pod has applied it. That includes the case that none runs and none has failed on it.
    Applied,
    /// At least one pod that is not being replaced has refused it.
    Refused,
    /// It is too early to say, or pods are unhealthy.
    #[serde(other)]
    Pending,
}

/// A pod that has not applied the key's current version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodBehind {
    /// The pod's name, or NAMESPACE/NAME if the pod is not in the namespace of the OverlayNode.
    pub pod: String,
    /// Why the pod has not applied the key's current version, worded to follow the pod's name in a sentence. It may
    /// quote the application.
    pub reason: String,
}

/// A change of a key to a new version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileChange {
    /// The BLAKE3 hash of the key's new version, as long as that in `content`.
    pub content: String,
    /// When the mesh got the new version. The operator judges the health of the pods from this time on.
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub time: Time,
    /// The applications whose pods have refused the new version or were unhealthy with it. An application stays in this
    /// list until one of its pods has applied the version and none of them fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<FileFailure>,
}

impl FileChange {
    /// Whether the new version has this hash, of which the status may have only the beginning.
    pub fn is_to(&self, hash: &str) -> bool {
        hash.starts_with(&self.content)
    }

    /// How the pods of this application have failed, if they have.
    #[must_use]
    pub fn failure_of(&self, application: &str) -> Option<&FileFailure> {
        self.failures.iter().find(|failure| failure.application == application)
    }
}

/// How a pod has failed on a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileFailure {
    /// The name of the application whose pod has failed.
    pub application: String,
    /// True if the pod has refused the version, and false if the pod was unhealthy with it.
    pub refused: bool,
    /// The name of the pod, and why it has failed.
    pub message: String,
}
