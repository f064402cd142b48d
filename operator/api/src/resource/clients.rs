//! `spec.sidecar` and `spec.auth.clients`: who uses the mesh from other pods, and on which topics.

use overlay_protocol::config::{MAX_APPLICATIONS, bounds};
use overlay_protocol::grant::{ObjectRights, ValueRights};
use overlay_protocol::identity::TopicFilter;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::client_lifetime::{lifetime, protect_issued_credentials};
use super::duration::Duration;
use super::files::{FileMount, files};
use super::pod::{Resources, quantities};

/// The sidecar that gives applications access to the mesh.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = require_topics_or_applications)]
pub struct Sidecar {
    /// What pods may do whose ServiceAccount is not in `applications`.
    #[serde(flatten)]
    pub permissions: Permissions,
    /// Applications that have their own name, credentials and quota. An application is the pods that run as one
    /// ServiceAccount. At most 100. Labelled pods of this namespace that belong to no application share the permissions
    /// that you set directly in spec.sidecar. If you set no permissions there, those pods get no sidecar. Restart the
    /// pods that ran before their application was added, and restart an application's pods after you change its
    /// octetStream. Other changes need no restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "applications")]
    pub applications: Vec<Application>,
    /// The port on 127.0.0.1 at which the applications reach their sidecar. Default: 9580. Range: 1024 to
    /// 65535. `overlay-operator local` ignores it and picks a free port. A change applies to new pods, and
    /// does not restart others.
    #[serde(default = "default_port")]
    #[schemars(schema_with = "port")]
    pub port: u16,
    /// The port at which each sidecar serves /metrics to other pods, such as 9581. The applications must not use it
    /// themselves. Without it, sidecars serve no metrics. Range: 1024 to 65535. A change applies to new pods, and does
    /// not restart others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_024, max = 65_535))]
    pub metrics_port: Option<i32>,
    /// How subscribers get a payload of a binary type, such as application/octet-stream. A sidecar delivers each
    /// message as a CloudEvent in JSON. By default (Base64), such a payload is in the event's member data_base64.
    /// Choose Text if your publishers send text under a binary type. Every payload that is valid UTF-8 is then in the
    /// member data. Text also wraps every message in a new event. So if your publishers send CloudEvents of their own,
    /// keep Base64, which delivers their events unwrapped. A change applies to new pods, and does not restart others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub octet_stream: Option<OctetStream>,
    /// Compute resources of the sidecar's container. By default, the operator chooses amounts that keep the pod in its
    /// QoS class and fit the namespace's LimitRange. In a Burstable pod, for example, the sidecar requests 10m of cpu
    /// and 32Mi of memory. The manual's page "Limits" has the other cases. A change applies to new pods, and does not
    /// restart others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "resources")]
    pub resources: Option<Resources>,
}

/// A client in another pod, or outside the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = require_topics, transform = protect_issued_credentials)]
pub struct Client {
    /// The client's name. At most 63 characters.
    #[schemars(schema_with = "client_name")]
    pub name: String,
    /// How long the client's certificate and token are valid. Set this field if you copy the client's Secret to another
    /// cluster or machine. The operator renews the Secret after a third of the lifetime. Your copy stays valid for the
    /// whole lifetime, unless the operator's certificate authority (CA) expires or its keys are replaced. The operator
    /// can't change the expiry or the permissions in your copy. So once you have set a lifetime, you can't shorten it,
    /// remove it or change the client's permissions. Instead, remove the client and add it under a new name. Without
    /// this field, credentials last 24h. Range: 24h to 8760h, which is a year.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "lifetime")]
    pub lifetime: Option<Duration>,
    /// The client's permissions for topics, objects and values.
    #[serde(flatten)]
    pub permissions: Permissions,
}

/// The pods with a sidecar that run as one ServiceAccount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = require_topics_or_files)]
pub struct Application {
    /// The ServiceAccount of the pods. It is the application's name in messages and metrics. At most 63 characters.
    #[schemars(schema_with = "service_account")]
    pub service_account: String,
    /// The namespace of the pods, if it is not that of the OverlayNode. The pods' label must then name the
    /// OverlayNode's namespace too: for the OverlayNode mesh in the namespace infra, its value is mesh.infra. The
    /// application's name includes its own namespace, such as shop/web for the ServiceAccount web in shop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "dns_label")]
    pub namespace: Option<String>,
    /// The application's permissions for topics, objects and values.
    #[serde(flatten)]
    pub permissions: Permissions,
    /// How many requests per second each daemon accepts from all the application's pods together. The daemon reserves
    /// this rate out of limits.requestsPerSecond. Applications without this field get equal shares of the unreserved
    /// rate, and may use more while the daemon is lightly loaded. Range: 1 to 10000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = bounds::RATE.min, max = bounds::RATE.max))]
    pub requests_per_second: Option<u32>,
    /// Overrides sidecar.octetStream for this application's pods. A change applies to new pods, and does not restart
    /// others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub octet_stream: Option<OctetStream>,
    /// Folders in the application's pods that are kept up to date with a key of the mesh. The pods also get the
    /// permissions that they need for that. At most 16, and at most 128 in all applications together. A change applies
    /// to new pods, and does not restart others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "files")]
    pub files: Vec<FileMount>,
    /// Compute resources of the container overlay-files, which keeps the files. They are fitted to the pod like
    /// sidecar.resources, and what you leave out keeps its default. With amnesia, the files count as its memory. A change
    /// applies to new pods, and does not restart others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "follower_resources")]
    pub follower_resources: Option<Resources>,
}

/// How subscribers get text that was published as `application/octet-stream`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs)] // they would become alternatives in the schema
pub enum OctetStream {
    Base64,
    Text,
}

/// What a client or an application may do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Permissions {
    /// Topics on which publishing is allowed. Each item is a topic, or a prefix followed by `*`, such as orders.*. At
    /// most 64. A change issues new tokens, which reach running pods without a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "topics")]
    pub publish: Vec<TopicFilter>,
    /// Topics to which subscribing is allowed, written as for publish. At most 64. A change issues new tokens, which reach
    /// running pods without a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "topics")]
    pub subscribe: Vec<TopicFilter>,
    /// The permissions for objects, which are blobs that are stored in the mesh under their hash. With get, the holder
    /// may read any object whose name it knows. With put, it may store objects, and remove those that no value uses. A
    /// change issues new tokens, which reach running pods without a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2))]
    pub objects: Vec<ObjectAction>,
    /// The permissions for the mesh's key-value store. They also cover the objects in which large values are stored. A
    /// change issues new tokens, which reach running pods without a restart.
    #[serde(default, skip_serializing_if = "ValuePermissions::is_empty")]
    pub values: ValuePermissions,
}

/// The keys that a client or an application may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ValuePermissions {
    /// Keys that may be read and watched. Each item is a key, or a prefix followed by `*`, such as flags/*. At most 64.
    /// A change issues new tokens, which reach running pods without a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "keys")]
    pub read: Vec<TopicFilter>,
    /// Keys that may be set and deleted, written as for read. At most 64. A change issues new tokens, which reach running pods
    /// without a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "keys")]
    pub write: Vec<TopicFilter>,
}

impl ValuePermissions {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The claims of a token that allows these.
    #[must_use]
    pub fn rights(&self) -> ValueRights {
        ValueRights { read: self.read.clone(), write: self.write.clone() }
    }
}

/// Something to do with objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // they would become alternatives in the schema
pub enum ObjectAction {
    Get,
    Put,
}

impl ObjectAction {
    /// The claims of a token that allows these.
    #[must_use]
    pub fn rights(actions: &[Self]) -> ObjectRights {
        ObjectRights { get: actions.contains(&Self::Get), put: actions.contains(&Self::Put) }
    }
}

impl Permissions {
    /// The opposite of [`Self::is_empty`], in CEL.
    const ANY: &str = "(has(self.publish) && size(self.publish) > 0) || (has(self.subscribe) && size(self.subscribe) > 0) || (has(self.objects) && size(self.objects) > 0) || (has(self.values) && (has(self.values.read) && size(self.values.read) > 0 || has(self.values.write) && size(self.values.write) > 0))";

    /// Whether nothing is allowed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn applications(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "array", "maxItems": MAX_APPLICATIONS, "items": generator.subschema_for::<Application>() })
}

fn service_account(_: &mut SchemaGenerator) -> Schema {
    name(
        "^[a-z0-9]+((-+|[.])[a-z0-9]+)*$",
        "must be the name of a ServiceAccount: lowercase letters, digits, '-' and '.'",
    )
}

pub(super) fn dns_label(_: &mut SchemaGenerator) -> Schema {
    name("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$", "must be the name of a namespace: lowercase letters, digits and '-'")
}

fn name(pattern: &str, message: &str) -> Schema {
    json_schema!({
        "type": "string", "maxLength": 63,
        "x-kubernetes-validations": [{ "rule": format!("self.matches('{pattern}')"), "message": message }],
    })
}

const fn default_port() -> u16 {
    9580
}

fn port(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "integer", "format": "int32", "minimum": 1_024, "maximum": 65_535, "default": default_port(),
    })
}

/// The schema of [`Resources`], without what is only true of the daemons.
fn resources(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = Resources::json_schema(generator);
    for (field, text) in [
        ("limits", "The most that the container may use, such as memory: 64Mi. A change restarts no pods."),
        ("requests", "What the scheduler reserves, such as cpu: 50m. A change restarts no pods."),
    ] {
        if let Some(field) = schema.pointer_mut(&format!("/properties/{field}")) {
            field["description"] = text.into();
        }
    }
    schema
}

/// The status repeats these for each application, so only three names of resources are allowed.
fn follower_resources(generator: &mut SchemaGenerator) -> Schema {
    let quantity = quantities(generator).remove("additionalProperties").unwrap_or_default();
    let mut amounts = json!({});
    for (name, example) in [("cpu", "50m"), ("ephemeral-storage", "1Gi"), ("memory", "64Mi")] {
        amounts[name] = quantity.clone();
        amounts[name]["description"] = format!("An amount such as {example}.").into();
    }
    json_schema!({
        "type": "object",
        "properties": {
            "limits": { "type": "object", "properties": amounts, "description": "The most that the container may use." },
            "requests": { "type": "object", "properties": amounts, "description": "What the scheduler reserves." },
        },
    })
}

fn client_name(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string", "minLength": 1, "maxLength": 63,
        "x-kubernetes-validations": [
            {
                "rule": "self.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')",
                "message": "must be lowercase letters, digits and '-', and start and end with a letter or digit",
            },
            { "rule": "self != 'sidecar'", "message": "must not be sidecar, which is the name of the sidecars: see spec.sidecar" },
        ],
    })
}

/// A list of [`TopicFilter`]s. Its rules are those of the type, so that every accepted spec can be read.
fn topics(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "maxItems": 64, "x-kubernetes-list-type": "set",
        "items": {
            "type": "string", "minLength": 1, "maxLength": 255,
            "x-kubernetes-validations": [
                {
                    "rule": "!self.matches('(^|[./])[#>+][*]?([./]|$)')",
                    "message": "'#', '>' and '+' are no wildcards here: write orders.* for all topics that begin with 'orders.'",
                },
                {
                    "rule": "!self.matches('[*].')",
                    "message": "must have '*' only at its end: orders.* stands for all topics that begin with 'orders.'",
                },
                {
                    "rule": r"size(bytes(self)) <= 255 && !self.matches('\\p{Cc}')",
                    "message": "must have at most 255 bytes and no control characters",
                },
            ],
        },
    })
}

/// The same for keys.
fn keys(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "maxItems": 64, "x-kubernetes-list-type": "set",
        "items": {
            "type": "string", "minLength": 1, "maxLength": 255,
            "x-kubernetes-validations": [{
                "rule": r"size(bytes(self)) <= 255 && !self.matches('[*].|\\p{Cc}')",
                "message": "must have at most 255 bytes, no control characters, and '*' only at its end, as in flags/*",
            }],
        },
    })
}

fn require_topics(schema: &mut Schema) {
    require(schema, Permissions::ANY);
}

fn require_topics_or_files(schema: &mut Schema) {
    require(schema, &format!("{} || (has(self.files) && size(self.files) > 0)", Permissions::ANY));
}

fn require_topics_or_applications(schema: &mut Schema) {
    require(schema, &format!("{} || (has(self.applications) && size(self.applications) > 0)", Permissions::ANY));
}

fn require(schema: &mut Schema, rule: &str) {
    let rule = json!([{
        "rule": rule,
        "message": "must list topics in publish, subscribe or both, such as publish: [\"orders.*\"], or allow objects or values",
    }]);
    schema.insert("x-kubernetes-validations".to_owned(), rule);
}
