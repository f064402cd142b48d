//! The settings of a pod that a spec can change: image, resources and scheduling.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The daemon's image. `build::image` fills in what is missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// Registry and repository, without a tag, such as registry.example.org/overlay-daemon. A change
    /// restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "image_repository")]
    pub repository: Option<String>,
    /// The image's tag. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "image_tag")]
    pub tag: Option<String>,
    /// The image's digest: sha256: and 64 hexadecimal digits. It decides which image is pulled, whatever
    /// the tag says. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "image_digest")]
    pub digest: Option<String>,
    /// When the kubelet pulls the image. Default: the operator's setting, or else the kubelet's own rule. A change
    /// restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull_policy: Option<PullPolicy>,
}

/// When the kubelet pulls an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "the names are those of Kubernetes")]
pub enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

impl PullPolicy {
    /// The value of `imagePullPolicy` in a container.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Always => "Always",
            Self::IfNotPresent => "IfNotPresent",
            Self::Never => "Never",
        }
    }
}

impl std::str::FromStr for PullPolicy {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let all = [Self::Always, Self::IfNotPresent, Self::Never];
        all.into_iter().find(|policy| policy.as_str() == text).ok_or("must be Always, IfNotPresent or Never")
    }
}

/// A Secret in the OverlayNode's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretName {
    /// The Secret's name.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// Compute resources of the daemon's container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Resources {
    /// The most that the container may use, such as cpu: 500m, memory: 256Mi. Set memory well above the
    /// daemon's own limits.memory. A change restarts the pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "quantities")]
    pub limits: BTreeMap<String, Quantity>,
    /// What the scheduler reserves for the container, such as cpu: 100m, memory: 128Mi. A change restarts
    /// the pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "quantities")]
    pub requests: BTreeMap<String, Quantity>,
}

impl Eq for Resources {}

impl Resources {
    /// Whether it states a resource that decides a pod's QoS class.
    #[must_use]
    pub fn has_cpu_or_memory(&self) -> bool {
        self.requests.keys().chain(self.limits.keys()).any(|name| name == "cpu" || name == "memory")
    }

    /// Requests `amount` of a resource that is not stated. Kubernetes uses a limit without a request for both.
    pub fn request_by_default(&mut self, name: &str, amount: Quantity) {
        if !self.limits.contains_key(name) {
            self.requests.entry(name.to_owned()).or_insert(amount);
        }
    }

    /// Converts to the `resources` of a container.
    #[must_use]
    pub fn to_container(&self) -> core::ResourceRequirements {
        let map = |of: &BTreeMap<String, Quantity>| (!of.is_empty()).then(|| of.clone());
        core::ResourceRequirements { limits: map(&self.limits), requests: map(&self.requests), ..Default::default() }
    }
}

/// Labels and annotations of the daemons' pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PodMetadata {
    /// Labels of the pods. At most 32. A change restarts the pods.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "pod_labels")]
    pub labels: BTreeMap<String, String>,
    /// Annotations of the pods. At most 32. A change restarts the pods.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "pod_annotations")]
    pub annotations: BTreeMap<String, String>,
}

/// Settings that are merged into the pods' template, after all others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodOverrides {
    /// Fields as in `kubectl explain pod.spec`. They are merged last, like a strategic merge patch: containers,
    /// volumes and environment variables by name, volumeMounts by mountPath, ports by containerPort. The
    /// daemon's container is overlay-daemon. Overrides only add to the pods: if they would change what the
    /// operator sets, or weaken the daemon's security context, they are not applied, and the condition Stalled
    /// names the field. A change restarts the pods.
    #[serde(default)]
    #[schemars(schema_with = "overridden_pod")]
    pub spec: Map<String, Value>,
}

fn image_repository(_: &mut SchemaGenerator) -> Schema {
    let path = "[a-z0-9]+([._-]+[a-z0-9]+)*";
    json_schema!({
        "type": "string", "maxLength": 255,
        "x-kubernetes-validations": [
            {
                "rule": "!self.matches('[:@][^/]*$')",
                "message": "must not contain a tag or digest: put it in image.tag or image.digest",
            },
            {
                // Accepts a tag or digest, because the rule above reports those.
                "rule": format!("self.matches('^([a-zA-Z0-9.-]+(:[0-9]+)?/)?{path}(/{path})*([:@][^/]*)?$')"),
                "message": "must be a registry and repository, such as registry.example.org/overlay-daemon",
            },
        ],
    })
}

fn image_tag(_: &mut SchemaGenerator) -> Schema {
    checked_string(
        128,
        "^[A-Za-z0-9_][A-Za-z0-9_.-]*$",
        "must be letters, digits, '_', '.' and '-', and start with a letter, digit or '_'",
    )
}

fn image_digest(_: &mut SchemaGenerator) -> Schema {
    checked_string(71, "^sha256:[0-9a-f]{64}$", "must be sha256: and 64 hexadecimal digits in lower case")
}

/// A string that must match `pattern`. A rule rather than `pattern`, because a rule has a message.
fn checked_string(max_length: u32, pattern: &str, message: &str) -> Schema {
    json_schema!({
        "type": "string", "maxLength": max_length,
        "x-kubernetes-validations": [{ "rule": format!("self.matches('{pattern}')"), "message": message }],
    })
}

/// Of quantities. The API server quotes it in its errors, and rules cannot read such a value, so it contains the advice.
pub const QUANTITY_PATTERN: &str =
    "^(?P<a_number_such_as_2_500m_or_64Mi>([0-9]+[.]?[0-9]*|[.][0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][+-]?[0-9]+)?)$";

/// Quantities by resource. `x-kubernetes-int-or-string` would reject fractions such as 0.5.
pub(super) fn quantities(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object", "maxProperties": 16,
        "additionalProperties": {
            "x-kubernetes-preserve-unknown-fields": true,
            "not": { "enum": [true, false, [], {}] }, "maxItems": 0, "maxProperties": 0, "minimum": 0, "maxLength": 32,
            "pattern": QUANTITY_PATTERN,
        },
    })
}

fn pod_labels(_: &mut SchemaGenerator) -> Schema {
    let value = checked_string(
        63,
        "^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$",
        "must be letters, digits, '-', '_' and '.', and start and end with a letter or digit",
    );
    pod_metadata(&value)
}

fn pod_annotations(_: &mut SchemaGenerator) -> Schema {
    pod_metadata(&json_schema!({ "type": "string", "maxLength": 65_536 }))
}

/// Labels or annotations that are not among the operator's own, which `build` sets.
fn pod_metadata(value: &Schema) -> Schema {
    json_schema!({
        "type": "object", "maxProperties": 32, "additionalProperties": value,
        "x-kubernetes-validations": [{
            "rule": "self.all(key, !key.startsWith('overlay.rustyonions.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/part-of', 'app.kubernetes.io/managed-by', 'kubectl.kubernetes.io/default-container']) && !key.startsWith('container.apparmor.security.beta.kubernetes.io/'))",
            "message": "must not contain AppArmor profiles, or keys that the operator sets: overlay.rustyonions.io/*, kubectl.kubernetes.io/default-container, and name, instance, component, part-of and managed-by of app.kubernetes.io",
        }],
    })
}

/// The schema of a pod, in which nothing is required, and with rules for the most likely mistakes. `build` checks the
/// rest. A schema that allows anything would let one OverlayNode stop the operator: a JSON parser gives up at some depth.
fn overridden_pod(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = kubernetes::<core::PodSpec>(generator);
    remove_required(&mut schema);
    let host_network = json!([{
        "rule": "!has(self.hostNetwork) || !self.hostNetwork", "fieldPath": ".hostNetwork",
        "message": "cannot be true: the daemons meet the restricted Pod Security Standard",
    }]);
    schema.insert("x-kubernetes-validations".to_owned(), host_network);
    if let Some(containers) = schema.pointer_mut("/properties/containers") {
        // The API server estimates the cost of rules from the maximum of every list and string.
        containers["maxItems"] = 32.into();
        let container = &mut containers["items"];
        container["required"] = json!(["name"]);
        container["properties"]["name"]["maxLength"] = 63.into();
        container["properties"]["image"]["maxLength"] = 1_024.into();
        container["x-kubernetes-validations"] = json!([{
            "rule": "self.name != 'overlay-daemon' || !has(self.image)",
            "message": "cannot set the image of overlay-daemon: use spec.image",
        }]);
    }
    schema
}

fn remove_required(schema: &mut Schema) {
    schema.remove("required");
    schemars::transform::transform_subschemas(&mut remove_required, schema);
}

/// The schema of a Kubernetes type, without its descriptions, which would double the CRD's size.
pub(super) fn kubernetes<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = generator.subschema_for::<T>();
    remove_descriptions(&mut schema);
    schema
}

fn remove_descriptions(schema: &mut Schema) {
    schema.remove("description");
    schemars::transform::transform_subschemas(&mut remove_descriptions, schema);
}

/// The schema of a pod's `nodeSelector`.
pub(super) fn node_selector(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object", "maxProperties": 32,
        "additionalProperties": { "type": "string", "maxLength": 63 },
    })
}
