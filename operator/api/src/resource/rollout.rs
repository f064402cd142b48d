//! `rollout` in an entry of `spec.values.configMaps`, and its status.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use overlay_files::rollout::{Policy, Step};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::duration::{Duration, within};

/// Annotation of a ConfigMap. A new value makes its content stable at once.
pub const SKIP_ROLLOUT: &str = "overlay.rustyonions.io/skip-rollout";
/// Annotation of a ConfigMap. A new value gives a version that was rolled back another attempt.
pub const RETRY_ROLLOUT: &str = "overlay.rustyonions.io/retry-rollout";

/// The value of one of these annotations, unless it says no. A chart may well render `skip-rollout: "false"`.
#[must_use]
pub fn requested<'a>(annotations: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    let value = annotations.get(name)?.trim();
    ["", "false", "no", "off", "0"].iter().all(|no| !value.eq_ignore_ascii_case(no)).then_some(value)
}

/// A warning for each annotation of a ConfigMap that has our prefix and no effect.
pub fn mistyped(annotations: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    let ours = annotations.keys().filter(|name| name.starts_with(super::GROUP));
    let unknown = ours.filter(|name| ![SKIP_ROLLOUT, RETRY_ROLLOUT].contains(&name.as_str()));
    unknown.map(|name| format!("the annotation {name} has no effect: did you mean {SKIP_ROLLOUT} or {RETRY_ROLLOUT}?"))
}

/// How a change reaches the pods in steps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    /// Which version of the ConfigMap new pods get after you change a workload's pod template, or run
    /// `kubectl rollout restart`. With Latest, the pods get what the ConfigMap holds now, as with a plain volume.
    /// Choose Latest if a new image may need its new configuration. With Stable, the pods get the last version that
    /// passed a rollout. You must set this field when you add a rollout. An existing rollout without it uses Stable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_templates: Option<NewTemplates>,
    /// The total number of canaries in each step of a rollout, such as `[1, 10%, 50%]`. Canaries are the running pods
    /// that test a new version of the ConfigMap before the others get it. The steps must rise, and numbers of pods (up
    /// to 100) must come before percentages. After the last step, all pods get the version. Canaries are counted for
    /// each workload, or for each pod template if newTemplates is Latest. Default: `[1, 25%]`. At most 10 steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "steps")]
    pub steps: Vec<IntOrString>,
    /// How long the canaries of each step must stay ready before the rollout goes on. Canaries are the pods that test a
    /// new version of the ConfigMap first. Default: as long as their probes take to fail, plus 30s. Range: 1s to 24h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "within::<1_000, 86_400_000>")]
    pub observe: Option<Duration>,
}

impl Eq for Rollout {}

/// The version with which the pods of a new pod template start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs)] // the field describes them
pub enum NewTemplates {
    Stable,
    Latest,
}

impl NewTemplates {
    /// Explains the choice to somebody who has not made it.
    pub const ADVICE: &str = "choose Latest to start the pods of a release with the changed ConfigMap, as a plain volume \
                              does, or Stable to start them with the last version that was rolled out successfully, even \
                              if their image needs the change";
}

impl Rollout {
    /// Whether the pods of a new template start with the user's ConfigMap.
    #[must_use]
    pub fn starts_with_latest(&self) -> bool {
        self.new_templates == Some(NewTemplates::Latest)
    }

    /// The same with the defaults.
    #[must_use]
    pub fn policy(&self) -> Policy {
        let steps: Vec<Step> = self.steps.iter().filter_map(step).collect();
        let steps = if steps.is_empty() { Policy::default().steps } else { steps };
        Policy { steps, observe: self.observe.map(Duration::get), starts_with_latest: self.starts_with_latest() }
    }
}

fn step(step: &IntOrString) -> Option<Step> {
    Some(match step {
        IntOrString::Int(pods) => Step::Pods(usize::try_from(*pods).ok()?),
        IntOrString::String(share) => Step::Percent(share.strip_suffix('%')?.parse().ok()?),
    })
}

/// The rule looks each step up in tables. The API server takes an int-or-string for a text of 3 MB, and would find parsing
/// it too costly, and the library with which `local` evaluates rules has no `type()`. Percentages rank above all numbers.
/// Neighbours are compared by index, because Kubernetes 1.29 takes the result of `map` for unbounded, and refuses the CRD.
fn steps(_: &mut SchemaGenerator) -> Schema {
    const MAX_STEPS: u8 = 10;
    let ranks: Vec<String> = (1..=100).map(|percent| format!("'{percent}%':{}", 100 + percent)).collect();
    let ranks = format!("{{{}}}", ranks.join(","));
    let numbers: Vec<u8> = (1..=100).collect();
    let indexes: Vec<u8> = (1..MAX_STEPS).collect();
    let [earlier, later] =
        ["self[i - 1]", "self[i]"].map(|step| format!("({step} in ranks ? ranks[{step}] : int({step}))"));
    json_schema!({
        "type": "array", "minItems": 1, "maxItems": MAX_STEPS, "items": { "x-kubernetes-int-or-string": true },
        "x-kubernetes-validations": [{
            "rule": format!(
                "[{ranks}].all(ranks, self.all(s, s in ranks || s in {numbers:?}) && \
                 {indexes:?}.all(i, i >= size(self) || {earlier} <= {later}))"
            ),
            "message": "must be rising numbers of pods from 1 to 100, and then rising whole percentages from 1% to 100%, \
                        such as [1, 10%, 50%]. All pods follow after the last step",
        }],
    })
}

/// Where the rollout of a ConfigMap stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutStatus {
    /// The state of the rollout. Stable: the ConfigMap holds the stable version (the last one that was rolled out
    /// successfully), so there is nothing to roll out. Observing: canary pods have the new version, and the operator
    /// watches their health. Waiting: the rollout cannot go on yet, and message says why. RolledBack: the version that
    /// the ConfigMap holds has failed its rollout.
    #[schemars(with = "String")]
    pub state: RolloutState,
    /// The resourceVersion of the ConfigMap that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
    /// The BLAKE3 hash of the ConfigMap's stable version, which is the last one that was rolled out successfully. New
    /// pods start with this version, except that with newTemplates: Latest, the pods of a new pod template start with
    /// what the ConfigMap holds now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable: Option<String>,
    /// The BLAKE3 hash of the ConfigMap's new version, which is being rolled out or has been rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub candidate: Option<String>,
    /// The number of the rollout's current step. The first step is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<u32>,
    /// How many seconds in total the canary pods of the current step must stay ready. It is present only while state is
    /// Observing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observe_seconds: Option<u32>,
    /// What the rollout is doing or waiting for, or why the new version was rolled back. If state is Stable, a message
    /// is a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The rollout settings that are in force for this ConfigMap, from its item in spec.values.configMaps.
    #[schemars(schema_with = "any_object")]
    pub settings: Rollout,
}

impl RolloutStatus {
    /// The first digits of the stable content's hash, for people.
    #[must_use]
    pub fn short_stable(&self) -> String {
        self.stable.as_ref().and_then(|name| name.parse().ok()).map(overlay_files::short_name).unwrap_or_default()
    }
}

fn any_object(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
}

/// See [`RolloutStatus::state`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // that field describes them
pub enum RolloutState {
    Stable,
    Observing,
    RolledBack,
    #[serde(other)]
    Waiting,
}

/// What people can do about a version that was rolled back.
#[must_use]
pub fn ways_on() -> String {
    format!(
        "revert or correct the ConfigMap, or give one of its annotations a new value: {RETRY_ROLLOUT} to try again, or \
         {SKIP_ROLLOUT} to apply it everywhere"
    )
}
