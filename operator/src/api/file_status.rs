//! `status.configMaps` and `status.files`: whether the mesh has each ConfigMap, and which pods have their files.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use overlay_core::identity::TopicFilter;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::files::ConfigMapSource;
use super::rollout::{RolloutState, RolloutStatus};

/// An entry of spec.values.configMaps that is in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConfigMapStatus {
    /// The name of the ConfigMap.
    pub name: String,
    /// The key or the prefix to which it is written.
    #[schemars(with = "String")]
    pub target: TopicFilter,
    /// Written, Pending or Failed. With a rollout, a version is written once it is stable.
    #[schemars(with = "String")]
    pub state: ConfigMapState,
    /// The version of the ConfigMap that was last written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
    /// Why it is not written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Its rollout, if it has one.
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
    /// The key.
    #[schemars(with = "String")]
    pub key: TopicFilter,
    /// Whether the application starts without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// Whether the program is notified, and so can refuse a version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub notify: bool,
    /// Identifies what a running pod does with the key.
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
    /// The index of the entry.
    pub entry: usize,
    /// The ConfigMap of that volume.
    pub config_map: String,
    /// The ConfigMap from which the pod starts. With a rollout, it is the operator's copy of the stable content.
    pub original: String,
    /// With newTemplates: Latest, the operator's ConfigMap that lists the pod templates which start with the stable version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template_list: Option<String>,
    /// Where the pod must mount the volume, if that matters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount_path: Option<String>,
}

/// Who sends the signals in a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignalSender {
    /// The follower's user, unless the pod decides it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<i64>,
}

/// A key that applications have in their files, and the pods that have its present content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileStatus {
    /// The key.
    #[schemars(with = "String")]
    pub key: TopicFilter,
    /// The BLAKE3 hash of its present content, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// Applied: every pod has applied it. Refused: at least one that is not being replaced has refused it.
    /// Otherwise Pending.
    #[schemars(with = "String")]
    pub state: FileState,
    /// The running pods that should have it.
    pub pods: i32,
    /// How many of them have applied it.
    pub applied: i32,
    /// How many of them have refused it.
    pub refused: i32,
    /// How many of them crash or are unready since the change, and are not being replaced. They don't count as applied.
    #[serde(default)]
    pub unhealthy: i32,
    /// How many have applied it without notify, so that their program could not have refused it. The programs of the other
    /// applied pods have answered with 2xx.
    #[serde(default)]
    pub unasked: i32,
    /// Why the operator can't tell who has it, or why there is nothing to have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Up to three pods that have not applied it. Those that have failed come first, and those being replaced last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<PodBehind>,
    /// What some pods do that a change may not reach, such as variables from the ConfigMap. It does not affect the state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The last change of the content. It stays while the mesh is unreachable.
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

/// A pod that has not applied the present content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodBehind {
    /// Its name, or NAMESPACE/NAME if it is in another namespace.
    pub pod: String,
    /// The rest of a sentence about the pod. It may quote the application.
    pub reason: String,
}

/// A change of the content of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileChange {
    /// The BLAKE3 hash of the new content.
    pub content: String,
    /// When the mesh got it. The health of pods is judged from then on.
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub time: Time,
    /// The applications whose pods have failed on it. An entry stays until one of their pods has applied it and none fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<FileFailure>,
}

impl FileChange {
    /// How the pods of this application have failed, if they have.
    #[must_use]
    pub fn failure_of(&self, application: &str) -> Option<&FileFailure> {
        self.failures.iter().find(|failure| failure.application == application)
    }
}

/// How a pod has failed on a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileFailure {
    /// The name of its application.
    pub application: String,
    /// True if it has refused the content, and false if it was unhealthy.
    pub refused: bool,
    /// The pod and its reason.
    pub message: String,
}
